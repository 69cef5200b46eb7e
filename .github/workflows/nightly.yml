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

  chart:
    uses: ./.github/workflows/ci.yml
    with:
      name: chart
      run: |
        source .ci/common
        apt-get install -y -qq --no-install-recommends busybox-static containerd containernetworking-plugins crun
        from_conda coredns coredns=1.8.4
        from_conda helm kubernetes-helm=4.2.0
        from_conda kube-apiserver kubernetes-server=1.34.3
        from_conda kubectl kubernetes-client=1.34.3
        from_conda kubelet kubernetes-node=1.34.3
        .ci/releases target/releases
        cargo xtask quick
        # containerd cannot keep its layers in /tmp, which is an overlay file system here.
        TMPDIR=$RUNNER_TEMP deploy/helm/events/run target/quick --go target/releases/3.5/etcd --old target/releases/balsa

  # Each night has a new seed, which draws how the clusters have lived.
  members:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: long
            run: |
              source .ci/external
              from_conda kube-apiserver kubernetes-server=1.34.3
              export BALSA_LONG=1 ETCD_GO=$ETCD_RELEASES/3.7/etcd RUST_TEST_THREADS=2
              cargo test --workspace --all-targets --no-fail-fast -- --include-ignored
          # A chance failure under production's timers is often a real bug, which calm ones hide.
          - name: timers
            run: |
              source .ci/external
              from_conda kube-apiserver kubernetes-server=1.34.3
              export BALSA_TIMERS=production ETCD_GO=$ETCD_RELEASES/3.7/etcd
              cargo nextest run --workspace --run-ignored all --ignore-default-filter
          - name: sweep
            run: cargo xtask torture sweep --other "$ETCD_RELEASES/3.7/etcd"
          - name: products
            run: cargo xtask torture products
          - name: drill
            run: |
              from_conda kube-apiserver kubernetes=1.34
              cargo xtask torture drill
          - name: upgrade
            run: |
              failed=0
              for old in balsa 3.7 3.6 3.5; do cargo xtask torture upgrade --from "$ETCD_RELEASES/$old/etcd" || failed=1; done
              exit "$failed"
          - name: careless
            run: cargo xtask torture careless --chains 100
          - name: mixed
            run: cargo xtask torture rounds --minutes 60 --mix "$ETCD_RELEASES/3.7/etcd,$ETCD_RELEASES/balsa/etcd"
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
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: ${{ matrix.run }}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.name }}
          path: fuzz/artifacts
          if-no-files-found: ignore
