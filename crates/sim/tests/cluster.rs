//! Simulates clusters with fixed seeds, then with new ones for some time. BALSA_SEED selects a single run.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use sim::{Cluster, Summary};

/// Seeds that found a bug, each with a description. After changes to the simulator these seeds lead to other runs; the
/// regression tests of the affected crates still cover the bugs.
const REGRESSION_SEEDS: [u64; 7] = [
    // Entries replaced by a leader's snapshot reappeared in the log. Regression test: `wal/tests/rules.rs`.
    1_753_870_004_296_714,
    // A .snap file was removed before the persisted commit index reached the next one.
    62,
    // The only voter read its store without a quorum, although another member had already acknowledged a newer write.
    // Regression test: `replica/tests/local_reads.rs`.
    1_755_964_788_996_553,
    // A lease was renewed between two checkpoints and expired early. Regression test: `replica/src/leases.rs`.
    1_756_023_636_435_980,
    // A new lease got the checkpoint of a revoked lease with the same id. Regression test: `replica/src/leases.rs`.
    1_756_032_088_010_490,
    // No leader was elected, because the member with the longest log did not know that a removal was committed.
    // Regression test: `raft/testdata/commit_from_vote.txt`.
    1_756_093_163_805_869,
    // A second snapshot at the same index truncated the .snap file of the first. Regression test: `wal/tests/snap.rs`.
    1_756_105_035_289_170,
];
/// Additional seeds, starting from 0.
const SEED_COUNT: u64 = 12;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn clusters_stay_consistent_under_faults() {
    if let Some(seed) = number("BALSA_SEED") {
        let summary = Cluster::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
        return println!("seed {seed}: {summary:?}");
    }
    let first_new_seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64 >> 10;
    let seconds = if number("BALSA_LONG").is_some() { 600 } else { 25 };
    let until = Instant::now() + Duration::from_secs(seconds);
    let fixed: Vec<u64> = REGRESSION_SEEDS.into_iter().chain(0..SEED_COUNT).collect();
    let mut sum = Summary::default();
    let mut runs = 0;
    for seed in fixed.iter().copied().chain(first_new_seed..) {
        if runs >= fixed.len() && Instant::now() >= until {
            break;
        }
        sum += Cluster::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
        runs += 1;
    }
    println!("{runs} clusters: {sum:?}");
    assert!(sum.crashes > 50 && sum.leaders > 50 && sum.replies > 1000 && sum.reads > 100, "{sum:?}");
    assert!(sum.conf_changes > 20 && sum.restores > 0 && sum.leases_expired > 0, "{sum:?}");
    assert!(sum.forced_clusters > 5, "{sum:?}");
}

#[test]
fn runs_are_deterministic() {
    assert_eq!(Cluster::run(5).unwrap(), Cluster::run(5).unwrap());
}
