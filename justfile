# Shortcuts for cargo and `cargo xtask`.

# check format, lints, tidy rules, and that the fuzz targets compile
check:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --features balsa-sim/mutations,balsa-search/mutations,balsa-proto/grpc,balsa-tls/pkcs11,balsa-fuzz/check -- -D warnings
    cargo xtask tidy

# check format, lints of the changed crates, and unit tests of crates without I/O; takes less than two minutes
quick:
    #!/usr/bin/env bash
    set -euo pipefail
    cargo fmt --all --check
    base=$(git merge-base HEAD main 2>/dev/null || git rev-parse HEAD)
    files=$(git diff --name-only "$base"; git ls-files --others --exclude-standard)
    changed=$(for manifest in crates/*/Cargo.toml crates/*/*/Cargo.toml; do
        if grep -q "^${manifest%Cargo.toml}" <<< "$files"; then
            awk -F '"' '/^name = / { print "--package", $2; exit }' "$manifest"
        fi
    done)
    if [ -n "$changed" ]; then cargo clippy $changed --all-targets -- -D warnings; fi
    cargo test --lib --package balsa-audit --package balsa-golang --package balsa-http2 --package balsa-node \
        --package balsa-raft

fix:
    cargo fmt --all
    cargo clippy --workspace --all-targets --fix --allow-dirty

# run all tests but the nightly ones (needs root, and the programs that .ci/run installs)
test:
    cargo nextest run --workspace --run-ignored all
    cargo test --workspace --doc

# run the randomized tests longer, the limits on latencies, and the nightly tests (needs etcd 3.7 in ETCD_GO)
long:
    BALSA_LONG=1 RUST_TEST_THREADS=2 cargo test --workspace --all-targets --no-fail-fast -- --include-ignored

# run the tests of the memory mappings, the only unsafe code, and of the crates without I/O in Miri (needs a nightly
# toolchain with miri); takes about ten minutes. `audit` is left out, because Miri cannot run the C code of its hash
miri:
    MIRIFLAGS=-Zmiri-disable-isolation cargo +nightly miri test --package balsa-disk --test integration -- map
    PROPTEST_CASES=1 MIRIFLAGS=-Zmiri-disable-isolation cargo +nightly miri test --lib \
        --package balsa-golang --package balsa-initial --package balsa-raft --package balsa-mvcc --package balsa-http2 \
        --package balsa-proto
    PROPTEST_CASES=1 MIRIFLAGS=-Zmiri-disable-isolation cargo +nightly miri test \
        --package balsa-node --package balsa-store --package balsa-replica

# check licences, advisories and sources of dependencies (needs cargo-deny and network access)
deny:
    cargo deny check

# run a fuzz target for some time: just fuzz wal_segment 600
fuzz target seconds="600":
    cargo +nightly fuzz run --features run {{target}} -- -max_total_time={{seconds}}

# compare Balsa with another etcd: just bench put-many put-one (docs/performance.md)
bench *args:
    cargo xtask bench {{args}}

# start a local cluster of three members with a prompt for injecting faults
cluster *args:
    cargo xtask cluster {{args}}

# compare the instruction counts of hot paths with the baseline (needs valgrind); --bless updates the baseline
instructions *args:
    cargo xtask bench --instructions {{args}}

generate:
    cargo generate

ci:
    bash .ci/run

# run the checks that need builds of their own
slow:
    bash .ci/slow
