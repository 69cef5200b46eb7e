# For a tag vVERSION: runs CI, builds and tries the files of each architecture, and attaches them to a draft of
# the release. Nothing reaches a registry until a maintainer publishes that draft, which starts publish.yml.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    strategy:
      matrix:
        name: [run, slow]
    uses: ./.github/workflows/ci.yml
    with:
      name: ${{ matrix.name }}
      run: bash .ci/${{ matrix.name }}

  build:
    needs: ci
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 240
    container:
      # The static programs get their C library from this Debian.
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag is the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends iproute2 jq python3-pip
          python3 -m pip install --break-system-packages ziglang==0.15.2
          rustup component add llvm-tools
          cargo install --locked cargo-deb@3.8.0 cargo-generate-rpm@0.21.1 cargo-zigbuild@0.25.1
      - uses: azure/setup-helm@v5
        with:
          version: v4.2.0
      - run: cargo xtask dist ${{ matrix.arch }}
      - run: bash .ci/shipped
      - name: Keep one copy of the files that both architectures have
        if: matrix.arch != 'amd64'
        run: rm target/dist/CHANGELOG.md target/dist/balsa-*.tgz
      - uses: actions/upload-artifact@v7
        with:
          name: dist-${{ matrix.arch }}
          path: |
            target/dist
            !target/dist/SHA256SUMS

  crates:
    needs: ci
    runs-on: ubuntu-24.04
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Only tests use the harness, so it and its dependency on the fixtures have no version to publish.
      - run: cargo package --workspace --exclude balsa-harness --locked

  products:
    uses: ./.github/workflows/ci.yml
    with:
      name: products
      run: |
        source .ci/common
        export ETCD_RELEASES=$PWD/target/releases
        .ci/releases "$ETCD_RELEASES"
        cargo xtask torture products

  draft:
    needs: [build, crates, products]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          path: .source
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: dist-*
          merge-multiple: true
      - name: Sign the checksums
        env:
          KEY: ${{ secrets.BALSA_SIGNING_KEY }}
        run: |
          (umask 077 && echo "${KEY:?put a private SSH key into the secret BALSA_SIGNING_KEY}" > "$RUNNER_TEMP/key")
          BALSA_SIGNING_KEY=$RUNNER_TEMP/key .source/crates/dev/xtask/src/dist/sign.sh
          rm "$RUNNER_TEMP/key"
      - name: Draft the release, with its section of the changelog
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '$1 == "##" {wanted = ($2 == version); next} wanted' CHANGELOG.md > .notes
          test -s .notes
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file .notes ./*
