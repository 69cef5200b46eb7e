//! Replaces the members of a cluster by another binary, with the same data directories and under load.
use std::path::Path;
use std::time::{Duration, Instant};

use super::cluster::Cluster;
use super::load::Load;
use super::{WAIT_MAX, long_tests_enabled};

/// Maximum time without an acknowledged write while a member is replaced, checked with `BALSA_LONG=1`. An election in
/// Go etcd takes about as long.
const GAP_MAX: Duration = Duration::from_secs(5);

/// Replaces all members one after the other, transfers leadership to each new one, and compares the data of all
/// members.
#[allow(clippy::print_stdout, reason = "shown if the test fails")]
pub fn replace_all(cluster: &mut Cluster, load: &Load, by: &Path, flags: &[String]) {
    for at in 0..cluster.members.len() {
        let from = Instant::now();
        cluster.stop(at);
        cluster.members[at].program = by.to_owned();
        cluster.members[at].flags = flags.to_vec();
        cluster.restart(at);
        cluster.move_leader(at);
        load.wait_for_writes(cluster);
        let gap = load.longest_gap(from);
        let by = by.display();
        println!("member {at} replaced by {by} {flags:?}: {:.2} s without a write", gap.as_secs_f64());
        assert!(!long_tests_enabled() || gap < GAP_MAX, "no write for {gap:?}\n{}", cluster.logs());
        assert_hashes_equal(cluster);
    }
}

/// Asserts that all members have the same hash at a revision that all have reached.
pub fn assert_hashes_equal(cluster: &Cluster) {
    let start = Instant::now();
    let (revision, _) = cluster.hash(cluster.leader()).expect("a response of the leader");
    let hash = |at: usize| loop {
        match cluster.hash_at(at, revision) {
            Some((_, hash)) => return hash,
            None => {
                assert!(start.elapsed() < WAIT_MAX, "member {at} lags\n{}", cluster.logs())
            }
        }
    };
    let hashes: Vec<i64> = (0..cluster.members.len()).map(hash).collect();
    assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?} at revision {revision}");
}
