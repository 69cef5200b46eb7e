//! The log waits for snapshots that its volume depends on, and for the backup.

use node::{Input, LogBounds, Precondition, Proposal};
use raft::Index;

use super::Cluster;

/// Returns a cluster that 1 leads, in which `member` takes a snapshot after two of the entries of [`propose`].
fn bounded(member: u64) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(member, [Input::LogBounds(LogBounds { snapshot_bytes: 1500, unsaved_bytes_max: 4000 })]);
    cluster
}

fn propose(cluster: &mut Cluster, count: u64) {
    for id in 0..count {
        cluster.feed(1, [Input::Propose(Proposal { id, data: vec![0; 1000].into() })]);
        cluster.settle();
    }
}

#[test]
fn leader_holds_proposals_until_a_snapshot_is_saved() {
    let mut cluster = bounded(1);
    propose(&mut cluster, 5);
    let due = Vec::from_iter(cluster.out[&1].iter().filter_map(|output| output.snapshot_due));
    assert_eq!((due, cluster.applied(1).len()), (vec![Index(3), Index(5)], 4));

    cluster.feed(1, [Input::SnapshotSaved { index: Index(3) }]);
    cluster.settle();
    assert_eq!(cluster.applied(1).len(), 5);
}

#[test]
fn follower_drops_entries_until_a_snapshot_is_saved() {
    let mut cluster = bounded(3);
    propose(&mut cluster, 9);
    assert_eq!((cluster.applied(1).len(), cluster.nodes[&3].status().last_index), (9, Index(7)));

    cluster.feed(3, [Input::SnapshotSaved { index: Index(7) }]);
    cluster.tick(1, 2);
    assert_eq!(cluster.applied(3).len(), 9);
}

#[test]
fn snapshot_that_fails_delays_proposals_for_half_of_their_timeout() {
    let mut cluster = bounded(1);
    propose(&mut cluster, 5);
    cluster.tick_all(34);
    assert_eq!(cluster.applied(1).len(), 4);
    cluster.tick_all(1);
    assert_eq!((cluster.applied(1).len(), cluster.failed(1)), (5, vec![]));
}

#[test]
fn proposals_of_all_members_wait_for_the_backup_but_leases_expire() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [Input::WaitForBackup { ticks: 10 }]);
    propose(&mut cluster, 1);
    cluster.feed(2, [Input::Propose(Proposal { id: 1, data: "forwarded".into() })]);
    cluster.settle();
    assert_eq!(cluster.applied(1).len(), 0);

    let precondition = Precondition::leader_in(cluster.nodes[&1].status().term);
    let proposal = Proposal { id: 2, data: "revoke".into() };
    cluster.feed(1, [Input::ProposeAsLeader { proposal, precondition }]);
    cluster.settle();
    assert_eq!(cluster.applied(1).len(), 1);

    cluster.feed(1, [Input::WaitForBackup { ticks: 0 }]);
    cluster.settle();
    assert_eq!(cluster.applied(1).len(), 3);
}

#[test]
fn wait_for_the_backup_ends_by_itself() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [Input::WaitForBackup { ticks: 10 }]);
    propose(&mut cluster, 1);
    cluster.tick_all(9);
    assert_eq!(cluster.applied(1).len(), 0);
    cluster.tick_all(1);
    assert_eq!((cluster.applied(1).len(), cluster.failed(1)), (1, vec![]));
}

#[test]
fn follower_takes_entries_despite_its_backup() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(2, [Input::WaitForBackup { ticks: 10 }]);
    propose(&mut cluster, 1);
    cluster.tick_all(1);
    assert_eq!(cluster.applied(2).len(), 1);
}
