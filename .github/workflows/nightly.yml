# The checks that take too long for each change, or whose result changes without one.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  slow:
    uses: ./.github/workflows/ci.yml
    with:
      name: slow
      run: bash .ci/slow

  # Each night has a new seed, which draws how the clusters have lived.
  members:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: sweep
            run: cargo xtask torture --sweep --other "$ETCD_RELEASES/3.7/etcd"
          - name: drill
            run: |
              from_conda kube-apiserver kubernetes=1.34
              cargo xtask drill
          - name: mixed
            run: cargo xtask torture --minutes 60 --mix "$ETCD_RELEASES/3.7/etcd,$ETCD_RELEASES/balsa/etcd"
    uses: ./.github/workflows/ci.yml
    with:
      name: ${{ matrix.name }}
      run: |
        source .ci/common
        export ETCD_RELEASES=$PWD/target/releases
        .ci/releases "$ETCD_RELEASES"
        ${{ matrix.run }}

  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: soak
            run: cargo xtask soak --minutes 60
          - name: fuzzers
            run: |
              rustup toolchain install nightly --profile minimal
              cargo install --locked cargo-fuzz
              for target in $(cargo fuzz list); do
                cargo +nightly fuzz run --features run "$target" -- -max_total_time=300
              done
          - name: advisories
            run: cargo install --locked cargo-deny && cargo deny check advisories
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: ${{ matrix.run }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.name }}
          path: fuzz/artifacts
          if-no-files-found: ignore
