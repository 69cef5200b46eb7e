# For a tag such as v0.1.2: runs CI, builds and tries the files of each architecture, pushes one signed image for both,
# and attaches the files to a draft of the release.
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
      image: rust:1.95.0-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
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
      - run: cargo xtask dist ${{ matrix.arch }}
      - run: bash .ci/shipped
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: |
            target/dist
            !target/dist/SHA256SUMS

  crates:
    needs: ci
    runs-on: ubuntu-24.04
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo package --workspace --locked

  publish:
    needs: [build, crates]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
      # The signature of the image is bound to this workflow, and needs no stored key.
      id-token: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          path: .source
          persist-credentials: false
      - uses: actions/download-artifact@v4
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
      - uses: sigstore/cosign-installer@v3
      - name: Push and sign the image
        shell: bash
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          # kubeadm needs a name that ends in /etcd.
          for image in "ghcr.io/${GH_REPO,,}"{,/etcd}; do
            for arch in amd64 arm64; do
              skopeo copy "oci-archive:balsa-v$version-linux-$arch.oci.tar:$version" "docker://$image:$version-$arch"
            done
            long=$(tar -xOf ./*-amd64.oci.tar index.json | jq -r '.manifests[1].annotations["org.opencontainers.image.ref.name"]')
            docker buildx imagetools create --tag "$image:$version" --tag "$image:$long" "$image:$version"-{amd64,arm64}
            cosign sign --yes --recursive "$image@$(skopeo inspect --format '{{.Digest}}' "docker://$image:$version")"
          done
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes ./*
