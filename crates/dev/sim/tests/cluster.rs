//! Simulates clusters with fixed seeds. `BALSA_LONG=1` adds new seeds for ten minutes, and `BALSA_SEED` selects a
//! single run.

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
/// Additional seeds, starting from 0. More follow until the runs have covered all kinds of events.
const SEEDS_MIN: u64 = 24;
const SEEDS_MAX: u64 = 400;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn run(seed: u64) -> Summary {
    Cluster::run(seed).unwrap_or_else(|failure| panic!("{failure}"))
}

/// Returns whether each kind of event has occurred often enough for a meaningful result.
fn covers_all_events(sum: &Summary) -> bool {
    sum.crashes > 50
        && sum.leaders > 50
        && sum.early_elections > 20
        && sum.replies > 1000
        && sum.reads > 100
        && sum.conf_changes > 20
        && sum.alarms_cleared > 3
        && sum.early_compactions > 3
        && sum.restores > 0
        && sum.log_reads > 20
        && sum.index_splits > 1
        && sum.deferrals > 0
        && sum.extended_compaction_turns > 20
        && sum.stream_faults > 100
        && sum.writes_after_recovery > 50
        && sum.leases_expired > 0
        && sum.forced_clusters > 5
}

#[test]
#[ignore = "slow: many seeds"]
fn clusters_stay_consistent_under_faults() {
    if let Some(seed) = number("BALSA_SEED") {
        return println!("seed {seed}: {:?}", run(seed));
    }
    let mut sum = Summary::default();
    for seed in REGRESSION_SEEDS {
        sum += run(seed);
    }
    let mut seed = 0;
    while seed < SEEDS_MIN || !covers_all_events(&sum) {
        assert!(seed < SEEDS_MAX, "too few events: {sum:?}");
        sum += run(seed);
        seed += 1;
    }
    println!("regression seeds and {seed} more: {sum:?}");

    if number("BALSA_LONG").is_some() {
        let first_new_seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64 >> 10;
        let until = Instant::now() + Duration::from_secs(600);
        for seed in (first_new_seed..).take_while(|_| Instant::now() < until) {
            sum += run(seed);
        }
        println!("with new seeds: {sum:?}");
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn healthy_majority_serves_its_clients() {
    let mut sum = Summary::default();
    for seed in 0..SEEDS_MIN {
        sum +=
            Cluster::new(seed).with_sick_minority().execute().unwrap_or_else(|failure| panic!("{failure}"));
    }
    assert!(sum.sick_minorities > 10 && sum.delayed_files > 10 && sum.locks_acquired > 50, "{sum:?}");
}

#[test]
fn runs_are_deterministic() {
    assert_eq!(Cluster::run(5).unwrap(), Cluster::run(5).unwrap());
}
