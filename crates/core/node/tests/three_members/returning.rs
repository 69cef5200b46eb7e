//! What a follower gets when it returns.

use super::*;

/// Returns a cluster whose third member has missed about 500 small entries, and has answered again.
fn after_an_absence(database_bytes: u64) -> Cluster {
    let mut cluster = Cluster::with_config(|config| Config {
        catch_up_entries: 10,
        keeps_missing_entries: true,
        held_bytes_max: 3000,
        ..config
    });
    cluster.elect(1);
    cluster.feed(1, [Input::DatabaseSize { bytes: database_bytes }]);
    cluster.isolated = Some(3);
    cluster.feed(1, [Input::Unreachable { peer: MemberId(3) }]);
    for id in 0..500 {
        cluster.feed(1, [proposal(id)]);
        cluster.settle();
    }
    let held = cluster.out[&1].iter().rev().find_map(|output| output.hold_log).expect("a hold");
    assert_eq!(held.bytes_max, 3 * database_bytes);

    cluster.isolated = None;
    cluster.tick(1, 3);
    cluster
}

fn snapshots_and_reads(cluster: &Cluster) -> (usize, usize) {
    let outputs = || cluster.out[&1].iter();
    let snapshots = outputs().map(|output| output.send_snapshot.len()).sum();
    (snapshots, outputs().map(|output| output.read_log.len()).sum())
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn follower_gets_the_smaller_of_log_and_database() {
    assert_eq!(snapshots_and_reads(&after_an_absence(100)), (1, 0));
    assert_eq!(snapshots_and_reads(&after_an_absence(1 << 20)), (0, 1));
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn new_leader_serves_what_it_has_compacted_as_a_follower() {
    let mut cluster = Cluster::with_config(|config| Config {
        catch_up_entries: 10,
        compaction_step: 10,
        keeps_missing_entries: true,
        ..config
    });
    cluster.elect(2);
    cluster.feed(2, [proposal(1000)]);
    cluster.settle();
    cluster.feed(1, [Input::DatabaseSize { bytes: 1 << 20 }]);
    cluster.isolated = Some(3);
    for id in 0..500 {
        cluster.feed(2, [proposal(id)]);
        cluster.settle();
    }
    cluster.feed(2, [Input::TransferLeader { to: MemberId(1) }]);
    cluster.settle();
    cluster.isolated = None;
    cluster.tick(1, 3);
    assert_eq!(snapshots_and_reads(&cluster), (0, 1));
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn follower_that_refuses_the_snapshot_gets_the_log() {
    let mut cluster = after_an_absence(100);
    cluster.feed(1, [Input::SnapshotSent { peer: MemberId(3), ok: false }]);
    cluster.tick(1, 3);
    assert_eq!(snapshots_and_reads(&cluster), (1, 1));
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn leader_lacks_no_quorum_that_has_come_back_since_the_last_tick() {
    for is_back in [false, true] {
        let mut cluster = Cluster::with_config(|config| Config { catch_up_entries: 10, ..config });
        cluster.elect(1);
        cluster.isolated = Some(3);
        cluster.feed(1, [Input::Unreachable { peer: MemberId(3) }]);
        for id in 0..500 {
            cluster.feed(1, [proposal(id)]);
            cluster.settle();
        }

        // The second member answers heartbeats, but gets no entries.
        cluster.loses_large = 1;
        cluster.feed(1, [proposal(500)]);
        cluster.tick(1, 15);
        cluster.loses_large = if is_back { 0 } else { 1 };
        cluster.tick(1, 1);
        assert_eq!(cluster.applied(1).len(), 500 + usize::from(is_back));

        let (from, to, term) = (MemberId(3), MemberId(1), cluster.nodes[&1].status().term);
        let answer = Message { kind: MessageKind::HeartbeatResp, from, to, term, ..Message::default() };
        cluster.feed(1, [Input::Message(answer)]);
        let sent =
            cluster.out[&1].iter().find(|output| !output.send_snapshot.is_empty()).expect("a snapshot");
        assert_eq!(sent.lacks_quorum, !is_back);
    }
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn old_segments_serve_after_a_refused_snapshot_if_they_lead_to_the_log() {
    for (is_same_history, reads) in [(true, 1), (false, 0)] {
        let mut cluster =
            Cluster::with_config(|config| Config { catch_up_entries: 10, compaction_step: 10, ..config });
        cluster.elect(1);
        cluster.isolated = Some(3);
        let (first, term) = (cluster.nodes[&1].raft().committed(), cluster.nodes[&1].status().term);
        for id in 0..500 {
            cluster.feed(1, [proposal(id)]);
            cluster.settle();
        }
        cluster.isolated = None;
        cluster.tick(1, 3);
        assert_eq!(snapshots_and_reads(&cluster), (1, 0));

        let last = (
            cluster.nodes[&1].raft().committed(),
            if is_same_history { term } else { raft::Term(term.0 + 1) },
        );
        cluster.feed(
            1,
            [Input::DatabaseSize { bytes: 1 << 30 }, Input::OlderEntries(vec![(first, term), last])],
        );
        cluster.feed(1, [Input::SnapshotSent { peer: MemberId(3), ok: false }]);
        cluster.tick(1, 3);
        assert_eq!(snapshots_and_reads(&cluster).1, reads);
    }
}
