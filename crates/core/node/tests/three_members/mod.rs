//! Three members: proposals and reads across elections.

mod cluster;

mod conf_changes;
mod handover;
mod idle;
mod log_bounds;
mod returning;
mod start;

use std::collections::VecDeque;

use bytes::Bytes;
use node::{
    Ailment, Config, Input, Node, Precondition, Proposal, ProposalError, ReadSet, RestoredState, Role,
    Sickness,
};
use raft::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, Index, MemberId, Message, MessageKind, Snapshot,
    Term,
};

use cluster::Cluster;

fn proposal(id: u64) -> Input {
    Input::Propose(Proposal { id, data: Bytes::from(format!("request {id}")) })
}

#[test]
fn concurrent_reads_share_one_read_index_request() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, (0..100).map(|id| Input::ReadIndex { id }));
    // These arrive while a read index request is in progress, whose index may be too low for them.
    cluster.feed(1, (100..200).map(|id| Input::ReadIndex { id }));
    let counts = cluster.settle();
    let reads = cluster.reads(1);
    assert_eq!(reads.len(), 200);
    assert!(reads.iter().all(|(_, index)| *index == Index(1)));
    assert_eq!(counts[&MessageKind::Heartbeat], 4, "two rounds to two followers");
}

#[test]
fn reads_do_not_wait_for_earlier_rounds_but_confirmations_do() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    (0..3).for_each(|id| cluster.feed(1, [Input::ReadIndex { id }]));
    (3..9).for_each(|id| cluster.feed(1, [Input::ConfirmLeader { id }]));
    assert_eq!(cluster.network.len(), 6);
    assert_eq!((cluster.settle()[&MessageKind::Heartbeat], cluster.reads(1).len()), (8, 9));
}

#[test]
fn read_request_in_the_leaders_term_needs_no_heartbeat() {
    for (term, heartbeats) in [(None, None), (Some(0), Some(2)), (Some(2), Some(2))] {
        let mut cluster = Cluster::new();
        cluster.elect(1);
        cluster.feed(3, [Input::ReadIndex { id: 9 }]);
        term.into_iter().for_each(|term| cluster.network[0].log_term = Term(term));
        assert_eq!(cluster.settle().get(&MessageKind::Heartbeat).copied(), heartbeats);
        assert_eq!(cluster.reads(3), [(9, Index(1))]);
    }
}

#[test]
fn reads_on_a_full_link_ride_on_regular_heartbeats() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [Input::ReadIndex { id: 0 }]);
    cluster.feed(1, [Input::Tick, Input::Tick]);
    let queued = cluster.network.len();
    (1..50).for_each(|id| cluster.feed(1, [Input::ReadIndex { id }]));
    assert_eq!(cluster.network.len(), queued);
    cluster.feed(1, [Input::Tick]);
    cluster.settle();
    assert_eq!(cluster.reads(1).len(), 50);
}

#[test]
fn repeated_probe_has_no_entries_and_recovers_a_lost_one() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [Input::Unreachable { peer: MemberId(3) }, proposal(1)]);
    cluster.network.clear();
    let (kind, from, to) = (MessageKind::HeartbeatResp, MemberId(3), MemberId(1));
    cluster.feed(1, [Input::Message(Message { kind, from, to, term: Term(1), ..Message::default() })]);
    let sent: Vec<_> = cluster.network.iter().map(|message| (message.kind, message.entries.len())).collect();
    assert_eq!(sent, [(MessageKind::App, 0)]);
    cluster.settle();
    assert_eq!(cluster.applied(3), ["request 1"]);
}

#[test]
fn follower_gets_read_index_from_leader() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [proposal(1)]);
    cluster.settle();
    cluster.feed(3, [Input::ReadIndex { id: 9 }]);
    cluster.settle();
    assert_eq!(cluster.reads(3), [(9, Index(2))]);
}

#[test]
fn unanswered_read_is_sent_to_the_next_leader() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.isolated = Some(1);
    cluster.feed(3, [Input::ReadIndex { id: 9 }]);
    cluster.settle();
    assert_eq!(cluster.reads(3), []);
    cluster.tick(3, 10);
    cluster.elect(2);
    cluster.settle();
    assert_eq!(cluster.reads(3), [(9, Index(2))]);
}

#[test]
fn proposals_wait_for_a_leader_until_their_timeout() {
    let mut cluster = Cluster::new();
    cluster.feed(2, [proposal(1)]);
    cluster.elect(1);
    cluster.feed(2, [Input::Tick]);
    cluster.settle();
    assert_eq!(cluster.applied(1), ["request 1"]);
    assert_eq!(cluster.applied(2), ["request 1"]);

    let mut leaderless = Cluster::new();
    leaderless.feed(2, [proposal(2)]);
    leaderless.isolated = Some(2);
    leaderless.tick(2, 100);
    assert_eq!(leaderless.failed(2), [(2, ProposalError::NoLeader)]);
}

#[test]
fn proposal_is_dropped_if_its_client_gives_up_while_there_is_no_leader() {
    let mut cluster = Cluster::new();
    cluster.feed(2, [proposal(1), proposal(2), Input::Cancel { id: 1 }]);
    cluster.elect(1);
    cluster.feed(2, [Input::Tick]);
    cluster.settle();
    assert_eq!(cluster.applied(1), ["request 2"]);
    // The handler may report a timeout that clients repeat only if it knows that the proposal never left.
    assert_eq!(cluster.failed(2), [(1, ProposalError::NoLeader)]);
}

#[test]
fn proposals_during_leadership_transfer_wait_for_the_next_leader() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [Input::TransferLeader { to: MemberId(3) }, proposal(1)]);
    assert_eq!(cluster.nodes[&1].status().transferee, MemberId(3));
    cluster.settle();
    assert_eq!(cluster.nodes[&3].status().role, Role::Leader);
    assert_eq!(cluster.nodes[&1].status().leader, MemberId(3));
    assert_eq!(cluster.failed(1), []);
    assert_eq!(cluster.applied(3), ["request 1"]);
}

#[test]
fn forwarded_proposal_during_leadership_transfer_reaches_the_next_leader() {
    let mut cluster = Cluster { is_unbound: true, ..Cluster::new() };
    cluster.elect(1);
    // The leader starts a transfer before the forwarded proposal arrives.
    cluster.feed(2, [proposal(7)]);
    let forwarded = cluster.network.pop_front().expect("a forwarded proposal");
    assert_eq!(forwarded.kind, MessageKind::Prop);
    cluster.feed(1, [Input::TransferLeader { to: MemberId(3) }, Input::Message(forwarded)]);
    cluster.settle();
    cluster.feed(1, [Input::Tick]);
    cluster.settle();
    assert_eq!(cluster.nodes[&3].status().role, Role::Leader);
    assert_eq!(cluster.applied(2), ["request 7"]);
}

#[test]
fn large_proposals_are_forwarded_in_several_messages() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    let long = |id| Input::Propose(Proposal { id, data: Bytes::from(vec![b'x'; 600 << 10]) });
    cluster.feed(2, (1..=5).map(long));
    let forwarded = |message: &&Message| message.kind == MessageKind::Prop;
    assert_eq!(
        cluster.network.iter().filter(forwarded).count(),
        3,
        "two messages with two proposals and one with one"
    );
    cluster.settle();
    assert_eq!(cluster.applied(2).len(), 5);
}

#[test]
fn proposal_as_leader_fails_after_leader_change() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    let term = cluster.nodes[&1].status().term;
    let propose_as_leader = |id| {
        let Input::Propose(proposal) = proposal(id) else { unreachable!() };
        Input::ProposeAsLeader { proposal, precondition: Precondition::leader_in(term) }
    };
    cluster.feed(1, [propose_as_leader(1)]);
    cluster.settle();
    assert_eq!(cluster.applied(2), ["request 1"]);
    // Fails on a follower, during a leadership transfer and on the former leader.
    cluster.feed(2, [propose_as_leader(2)]);
    cluster.feed(1, [Input::TransferLeader { to: MemberId(3) }, propose_as_leader(3)]);
    cluster.settle();
    cluster.feed(1, [propose_as_leader(4)]);
    cluster.settle();
    assert_eq!(cluster.failed(2), [(2, ProposalError::Dropped)]);
    assert_eq!(
        cluster.failed(1),
        [(3, ProposalError::Dropped), (1, ProposalError::Lost), (4, ProposalError::Dropped)]
    );
    assert_eq!(cluster.applied(2), ["request 1"]);
}

#[test]
fn proposal_as_leader_fails_after_a_conflicting_entry() {
    /// Only request 2 changes this state.
    #[derive(Debug)]
    struct ReadAt(raft::Index);
    impl ReadSet for ReadAt {
        fn applied(&self) -> raft::Index {
            self.0
        }
        fn conflicts_with(&self, entry: &raft::Entry) -> bool {
            entry.data == "request 2"
        }
    }
    let mut cluster = Cluster::new();
    cluster.elect(1);
    let term = cluster.nodes[&1].status().term;
    let conditional = |id, applied| {
        let Input::Propose(proposal) = proposal(id) else { unreachable!() };
        let read_set = std::sync::Arc::new(ReadAt(applied));
        Input::ProposeAsLeader { proposal, precondition: Precondition { term, read_set: Some(read_set) } }
    };
    let before = cluster.nodes[&1].raft().last_index();
    // The conflicting request is still queued for request 3, and already applied for request 4.
    cluster.feed(1, [conditional(1, before), proposal(2), conditional(3, before)]);
    cluster.settle();
    let after = cluster.nodes[&1].raft().last_index();
    cluster.feed(1, [conditional(4, before), proposal(5), conditional(6, after)]);
    cluster.settle();
    assert_eq!(cluster.failed(1), [(3, ProposalError::Dropped), (4, ProposalError::Dropped)]);
    assert_eq!(cluster.applied(2), ["request 1", "request 2", "request 5", "request 6"]);
}

#[test]
fn proposals_continue_after_a_failed_leadership_transfer() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.isolated = Some(3);
    cluster.feed(1, [Input::TransferLeader { to: MemberId(3) }, proposal(1)]);
    cluster.settle();
    assert_eq!(cluster.applied(1), [] as [&str; 0]);
    cluster.tick(1, 11);
    assert_eq!(cluster.nodes[&1].status().role, Role::Leader);
    assert_eq!(cluster.applied(1), ["request 1"]);
}

#[test]
fn leader_status_contains_replication_progress() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.isolated = Some(3);
    cluster.feed(1, [proposal(1)]);
    cluster.settle();
    let peers = cluster.nodes[&1].status().peers;
    let matched: Vec<(u64, u64)> = peers.iter().map(|peer| (peer.id.0, peer.matched.0)).collect();
    assert_eq!(matched, [(1, 2), (2, 2), (3, 1)]);
    assert!(cluster.nodes[&2].status().peers.is_empty(), "only the leader knows the progress");
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn log_is_not_compacted_while_a_snapshot_is_sent() {
    let mut cluster = Cluster::with_catch_up_entries(10);
    cluster.elect(1);
    let propose = |cluster: &mut Cluster, count: u64| {
        for id in 0..count {
            cluster.feed(1, [proposal(id)]);
            cluster.settle();
        }
        cluster.nodes[&1].status().first_index
    };
    let snapshots = |cluster: &Cluster| {
        let outputs = cluster.out.get(&1).into_iter().flatten();
        outputs.flat_map(|output| &output.send_snapshot).filter(|message| message.to == MemberId(3)).count()
    };
    cluster.isolated = Some(3);
    assert!(propose(&mut cluster, 300) > Index(100));
    cluster.isolated = None;
    cluster.tick(1, 2);
    assert_eq!(snapshots(&cluster), 1);
    let first = cluster.nodes[&1].status().first_index;
    cluster.isolated = Some(3);
    assert_eq!(propose(&mut cluster, 300), first, "the snapshot is being sent");
    cluster.feed(1, [Input::SnapshotSent { peer: MemberId(3), ok: true }]);
    assert_eq!(propose(&mut cluster, 300), first, "the snapshot was sent recently");
    cluster.tick(1, 300);
    assert!(propose(&mut cluster, 1) > first, "the snapshot was sent long ago");
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn slow_join_under_writes_needs_one_snapshot_and_bounded_memory_unless_the_wal_is_purged() {
    for is_purged in [false, true] {
        let mut cluster = Cluster::with_config(|config| Config {
            catch_up_entries: 10,
            held_bytes_max: 3000,
            held_ticks: 5,
            message_bytes_max: 100,
            ..config
        });
        cluster.elect(1);
        cluster.feed(1, [Input::DatabaseSize { bytes: 30 << 30 }]);
        let write = |cluster: &mut Cluster, count| {
            for id in 0..count {
                cluster.feed(1, [proposal(id)]);
                cluster.tick(1, 1);
            }
        };
        let snapshots = |cluster: &Cluster| {
            Vec::from_iter(cluster.out[&1].iter().flat_map(|output| output.send_snapshot.clone()))
        };
        cluster.isolated = Some(3);
        write(&mut cluster, 200);
        cluster.isolated = None;
        write(&mut cluster, 2000);
        let status = cluster.nodes[&1].status();
        assert!(status.last_index.0 - status.first_index.0 < 30, "{status:?}");
        cluster.feed(3, [Input::Message(snapshots(&cluster).remove(0))]);
        cluster.feed(1, [Input::SnapshotSent { peer: MemberId(3), ok: true }]);
        // Loading the database takes longer than `held_ticks`, and catching up longer than loading may.
        write(&mut cluster, 100);
        for _ in 0..450 {
            let outputs = cluster.out.get_mut(&1).unwrap();
            if let Some(read) = outputs.iter_mut().rev().find_map(|output| output.read_log.pop()) {
                let held = outputs.iter().rev().find_map(|output| output.hold_log).unwrap();
                assert!(held.first.unwrap() <= read.first);
                let wal = outputs.iter().flat_map(|output| &output.apply).filter(|_| !is_purged);
                let entries =
                    wal.filter(|entry| (read.first..=read.last).contains(&entry.index)).cloned().collect();
                cluster.feed(1, [Input::LogRead { read, entries }]);
            }
            write(&mut cluster, 1);
        }
        assert_eq!(snapshots(&cluster).len(), 1 + usize::from(is_purged));
        assert_eq!(cluster.nodes[&3].status().applied < cluster.nodes[&1].status().applied, is_purged);
        let held = cluster.out[&1].iter().rev().find_map(|output| output.hold_log).unwrap();
        assert_eq!(held.first.is_some(), is_purged);
    }
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn follower_gets_a_snapshot_if_the_log_grows_faster_than_the_leader_reads_it() {
    for (writes_per_read, is_outrun) in [(1, false), (60, true)] {
        let mut cluster = Cluster::with_config(|config| Config {
            catch_up_entries: 10,
            keeps_missing_entries: true,
            held_bytes_max: 3000,
            held_ticks: 5,
            absent_ticks: 100,
            message_bytes_max: 100,
            ..config
        });
        cluster.elect(1);
        let write = |cluster: &mut Cluster, count| {
            for id in 0..count {
                cluster.feed(1, [proposal(id)]);
                cluster.settle();
            }
            cluster.tick(1, 1);
        };
        cluster.isolated = Some(3);
        write(&mut cluster, 500);
        cluster.isolated = None;
        for _ in 0..12 {
            let outputs = cluster.out.get_mut(&1).unwrap();
            if let Some(read) = outputs.iter_mut().rev().find_map(|output| output.read_log.pop()) {
                let wal = outputs.iter().flat_map(|output| &output.apply);
                let entries =
                    wal.filter(|entry| (read.first..=read.last).contains(&entry.index)).cloned().collect();
                cluster.feed(1, [Input::LogRead { read, entries }]);
            }
            write(&mut cluster, writes_per_read);
        }
        assert_eq!(cluster.out[&1].iter().any(|output| !output.send_snapshot.is_empty()), is_outrun);
    }
}

#[test]
fn conf_change_older_than_a_received_snapshot_does_not_change_membership() {
    let initial_members = ConfState { voters: vec![MemberId(1), MemberId(2)], ..ConfState::default() };
    let restored = RestoredState { conf_state: initial_members, ..RestoredState::default() };
    let mut node = Node::new(Config::new(MemberId(2), 2), restored).expect("an empty log is consistent");
    let from_leader = |message: Message| {
        let (from, to, term) = (MemberId(1), MemberId(2), Term(1));
        Input::Message(Message { from, to, term, ..message })
    };
    let change = ConfChange {
        id: 1,
        kind: ConfChangeKind::AddLearnerNode,
        node_id: MemberId(3),
        context: Bytes::new(),
    };
    let data = change.encode();
    let entry = Entry { term: Term(1), index: Index(1), kind: EntryKind::ConfChange, data };
    let (kind, commit) = (MessageKind::App, Index(1));
    node.step(from_leader(Message { kind, commit, entries: vec![entry], ..Message::default() }));
    let seq = node.take_output().persist.expect("a write with the entry").seq;
    node.step(Input::Persisted { seq });
    assert_eq!(node.take_output().apply.len(), 1);
    // Before the store has applied the change, a snapshot arrives in which member 3 is a voter.
    let voters: Vec<MemberId> = (1..=3).map(MemberId).collect();
    let conf_state = ConfState { voters, ..ConfState::default() };
    let snapshot =
        Snapshot { index: Index(9), term: Term(1), conf_state: conf_state.clone(), data: Bytes::new() };
    let snapshot = Some(Box::new(snapshot));
    node.step(from_leader(Message { kind: MessageKind::Snap, snapshot, ..Message::default() }));
    let seq = node.take_output().persist.expect("a write with the snapshot").seq;
    node.step(Input::ConfChangeApplied { index: Index(1), change: Some(change) });
    assert_eq!(node.take_output().conf_state, Some(conf_state.clone()));
    node.step(Input::Persisted { seq });
    let output = node.take_output();
    assert_eq!((output.restore.map(|s| s.index), output.conf_state), (Some(Index(9)), Some(conf_state)));
}

fn first_is_down(turn: u32) -> [Input; 1] {
    [Input::PeerDown { peer: MemberId(1), turn }]
}

fn leaders(cluster: &Cluster) -> [(u64, u64); 2] {
    [2, 3].map(|id| cluster.nodes[&id].status()).map(|status| (status.leader.0, status.term.0))
}

#[test]
fn evidence_elects_a_leader_without_a_tick_and_fails_only_forwarded_requests() {
    let mut cluster = Cluster { is_unbound: true, ..Cluster::new() };
    cluster.elect(1);
    cluster.isolated = Some(1);
    cluster.feed(3, [proposal(7)]);
    cluster.feed(3, first_is_down(0));
    cluster.feed(3, [proposal(8)]);
    cluster.feed(2, first_is_down(0));
    cluster.settle();
    assert_eq!(leaders(&cluster), [(2, 2); 2]);
    assert_eq!(cluster.failed(3), [(7, ProposalError::LeaderLost)]);
    assert_eq!(cluster.applied(3), ["request 8"]);
}

#[test]
fn next_voter_is_elected_early_if_the_first_has_a_shorter_log() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.isolated = Some(2);
    cluster.feed(1, [proposal(7)]);
    cluster.settle();
    cluster.isolated = Some(1);
    for turn in 0..2 {
        cluster.feed(2, first_is_down(turn));
        cluster.feed(3, first_is_down(turn));
        cluster.settle();
    }
    assert_eq!(leaders(&cluster), [(3, 2); 2]);
    assert_eq!(cluster.applied(2), ["request 7"]);
}

#[test]
fn early_pre_votes_that_cross_do_not_split_the_vote() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.isolated = Some(1);
    cluster.feed(3, first_is_down(0));
    cluster.feed(3, first_is_down(1));
    cluster.feed(2, first_is_down(0));
    cluster.settle();
    assert_eq!(leaders(&cluster), [(2, 2); 2]);
}

#[test]
fn false_evidence_of_a_minority_does_not_depose_the_leader() {
    for pre_vote in [true, false] {
        let mut cluster = Cluster::with_config(|config| Config { pre_vote, ..config });
        cluster.elect(1);
        for turn in 0..10 {
            cluster.feed(2, first_is_down(turn));
            cluster.settle();
        }
        cluster.feed(2, [proposal(7)]);
        cluster.tick(1, 1);
        assert_eq!(leaders(&cluster), [(1, 1); 2]);
        assert_eq!((cluster.failed(2), cluster.applied(2)), (vec![], vec!["request 7".into()]));
    }
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn leader_keeps_what_an_absent_follower_lacks_in_its_wal_for_a_time() {
    let data = Bytes::from(vec![1; 10 << 10]);
    for (count, ticks, in_memory, is_held) in
        [(50, 200, true, false), (500, 90, false, true), (500, 200, false, false)]
    {
        let mut cluster = Cluster::with_config(|config| Config {
            catch_up_entries: 10,
            compaction_step: 1,
            keeps_missing_entries: true,
            held_bytes_max: 1 << 20,
            held_ticks: 10,
            absent_ticks: 100,
            ..config
        });
        cluster.elect(1);
        cluster.isolated = Some(3);
        let missed = cluster.nodes[&1].raft().committed().next();
        for id in 0..count {
            cluster.feed(1, [Input::Propose(Proposal { id, data: data.clone() })]);
            cluster.settle();
        }
        cluster.feed(1, [Input::SnapshotSaved { index: Index(count) }]);
        cluster.tick_all(ticks);
        let raft = cluster.nodes[&1].raft();
        let held =
            cluster.out[&1].iter().rev().find_map(|output| output.hold_log).and_then(|hold| hold.first);
        assert_eq!(
            (raft.first_index() <= missed, held.is_some_and(|first| first <= missed)),
            (in_memory, is_held)
        );
        assert!(raft.first_available_index() <= missed, "the WAL may still have it");
        assert!(raft.committed().0 - raft.first_index().0 < 110, "the memory is limited");
    }
}

#[test]
fn follower_acknowledges_an_entry_once_but_answers_probes() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.feed(1, [proposal(1)]);
    let counts = cluster.settle();
    assert_eq!((counts[&MessageKind::App], counts[&MessageKind::AppResp]), (4, 2));
    cluster.feed(1, [Input::Unreachable { peer: MemberId(2) }]);
    cluster.tick(1, 1);
    assert!(cluster.nodes[&1].raft().progress().all(|peer| peer.state == "replicate"));
}

#[test]
fn evidence_after_the_election_still_fails_forwarded_requests() {
    let mut cluster = Cluster { is_unbound: true, ..Cluster::new() };
    cluster.elect(1);
    cluster.feed(3, [proposal(7)]);
    cluster.network.clear();
    cluster.feed(1, [Input::TransferLeader { to: MemberId(2) }]);
    cluster.settle();
    cluster.feed(3, [proposal(8)]);
    cluster.feed(3, first_is_down(0));
    assert_eq!(cluster.failed(3), [(7, ProposalError::LeaderLost)]);
}

const SUSPECT: [Input; 1] = [Input::Suspect { is_suspect: true }];

/// Returns a cluster in which member 1 leads and has a proposal that these logs and stores do not complete.
fn hanging(logs: &[u64], stores: &[u64]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    (cluster.hung_logs, cluster.hung_stores) = (logs.to_vec(), stores.to_vec());
    cluster.feed(1, [proposal(1)]);
    cluster
}

#[test]
fn leader_that_cannot_persist_apply_or_commit_resigns() {
    let mut committing = hanging(&[], &[]);
    committing.feed(1, [Input::Committing { commit: Some(7) }]);
    for (mut cluster, ticks) in [(hanging(&[1], &[]), 10), (hanging(&[], &[1]), 20), (committing, 100)] {
        cluster.tick_all(ticks);
        assert_eq!(leaders(&cluster), [(1, 1); 2]);
        cluster.tick_all(2);
        assert_eq!(leaders(&cluster), [(3, 2); 2]);
    }
}

#[test]
fn muted_leader_leaves_no_conditional_proposal_to_its_successor() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    let precondition = Precondition::leader_in(cluster.nodes[&1].status().term);
    (cluster.hung_logs, cluster.isolated) = (vec![1], Some(3));
    cluster.feed(1, [proposal(1)]);
    cluster.tick_all(40);
    assert_eq!(cluster.nodes[&1].status().role, Role::Leader);
    let proposal = Proposal { id: 2, data: "revocation".into() };
    cluster.feed(1, [Input::ProposeAsLeader { proposal, precondition }]);
    cluster.isolated = None;
    cluster.tick_all(30);
    assert_eq!(cluster.applied(2), ["request 1"]);
    assert!(cluster.failed(1).contains(&(2, ProposalError::Dropped)));
}

#[test]
fn early_election_does_not_split_the_votes_on_long_links() {
    for delay_turns in 1..20 {
        let mut cluster = Cluster::new();
        cluster.elect(1);
        let term = cluster.nodes[&1].status().term;
        let mut in_flight = VecDeque::from(vec![VecDeque::<Message>::new(); delay_turns]);
        for turn in 0..100 {
            let arrived = in_flight.pop_front().unwrap().into_iter().filter(|message| message.to.0 != 1);
            arrived.for_each(|message| cluster.feed(message.to.0, [Input::Message(message)]));
            (2..=3).for_each(|id| cluster.feed(id, first_is_down(turn)));
            in_flight.push_back(std::mem::take(&mut cluster.network));
        }
        let status = cluster.nodes[&2].status();
        assert_eq!((status.role, status.term.0), (Role::Leader, term.0 + 1), "{delay_turns}");
    }
}

#[test]
fn suspect_member_leads_only_if_no_other_can() {
    for (suspects, logs, expected) in
        [(&[1, 3][..], &[][..], (2, 2)), (&[1, 2, 3], &[], (1, 1)), (&[2, 3], &[1], (3, 2))]
    {
        let mut cluster = hanging(logs, &[]);
        suspects.iter().for_each(|id| cluster.feed(*id, SUSPECT));
        cluster.tick_all(300);
        assert_eq!(leaders(&cluster), [expected; 2], "{suspects:?}");
    }
}

#[test]
fn suspect_member_with_the_only_complete_log_wins_and_hands_over() {
    let mut cluster = hanging(&[], &[]);
    cluster.isolated = Some(3);
    cluster.feed(2, SUSPECT);
    cluster.settle();
    cluster.isolated = Some(1);
    cluster.tick_all(100);
    assert_eq!(leaders(&cluster), [(3, 3); 2]);
}

#[test]
fn hung_leader_that_reaches_only_one_follower_is_replaced_if_the_others_can_elect() {
    let mut cluster = hanging(&[1], &[]);
    cluster.isolated = Some(3);
    cluster.tick_all(100);
    cluster.feed(1, [Input::Persisted { seq: u64::MAX }]);
    cluster.hung_logs.clear();
    cluster.tick_all(5);
    assert_eq!(leaders(&cluster)[0], (1, 1), "the third member is down");

    let mut cluster = hanging(&[1], &[]);
    cluster.cut = [1, 3];
    cluster.tick_all(35);
    assert_eq!(leaders(&cluster), [(2, 2); 2]);
}

#[test]
fn member_with_a_hung_log_applies_beyond_the_window_and_across_a_change_of_leader() {
    for hung in [1, 2] {
        let mut cluster = hanging(&[hung], &[]);
        for id in 2..=2000 {
            cluster.feed(hung, [proposal(id)]);
            cluster.settle();
            assert_eq!(cluster.nodes[&hung].status().applied, cluster.nodes[&3].status().last_index);
            cluster.tick_all(if id == 1000 { 50 } else { 0 });
        }
        assert_eq!(cluster.applied(hung).len(), 2000);
        assert_eq!(cluster.nodes[&hung].sickness(), None);
    }
}

#[test]
fn member_sends_clients_away_before_it_can_no_longer_run_ahead() {
    let mut cluster = Cluster::with_config(|config| Config { ahead_bytes_max: 2000, ..config });
    cluster.elect(1);
    cluster.hung_logs = vec![2];
    let mut count = 0;
    while cluster.nodes[&2].sickness().is_none() {
        count += 1;
        cluster.feed(2, [proposal(count as u64)]);
        cluster.tick_all(1);
        assert_eq!(cluster.applied(2).len(), count);
    }
    assert_eq!(cluster.nodes[&2].sickness(), Some(Sickness { ailment: Ailment::Log, others_serve: true }));
    cluster.feed(2, [Input::Persisted { seq: u64::MAX }]);
    cluster.tick_all(2);
    assert_eq!(cluster.nodes[&2].sickness(), None);
}

#[test]
fn write_that_vanishes_with_its_leader_is_lost_only_if_it_was_bound() {
    for (is_unbound, error) in [(false, ProposalError::Lost), (true, ProposalError::LeaderLost)] {
        let mut cluster = Cluster { is_unbound, ..Cluster::new() };
        cluster.elect(1);
        cluster.tick_all(3);
        cluster.isolated = Some(1);
        cluster.feed(3, [proposal(7)]);
        let late = cluster.network[0].clone();
        for _ in 0..30 {
            cluster.tick_all(1);
            assert_eq!([2, 3].map(|id| cluster.nodes[&id].sickness()), [None; 2]);
        }
        assert_eq!(cluster.failed(3), [(7, error)]);
        cluster.tick_all(30);
        assert_eq!(
            cluster.nodes[&1].sickness(),
            Some(Sickness { ailment: Ailment::Link, others_serve: false })
        );
        cluster.isolated = None;
        cluster.tick_all(1);
        cluster.feed(1, [Input::Message(late)]);
        cluster.settle();
        assert!(is_unbound || cluster.applied(3).is_empty());
    }
}

#[test]
fn follower_with_a_cut_link_sends_its_clients_away_and_deposes_nobody() {
    let sick = Some(Sickness { ailment: Ailment::Link, others_serve: true });
    for writes in [0, 1] {
        let mut cluster = Cluster::new();
        cluster.elect(1);
        cluster.tick_all(3);
        cluster.cut = [1, 3];
        cluster.feed(3, (0..writes).map(proposal));
        for ticks in [25, 600] {
            cluster.tick_all(ticks);
            assert_eq!((leaders(&cluster)[0].0, cluster.nodes[&3].sickness()), (1, sick));
        }
        assert!(!cluster.failed(3).contains(&(0, ProposalError::Lost)), "nobody knows its fate");
        cluster.cut = [0, 0];
        cluster.tick_all(100);
        assert_eq!((leaders(&cluster)[0].0, cluster.nodes[&3].sickness()), (1, None));
    }
}

#[test]
fn arbiter_hands_over_once_and_only_to_a_better_member() {
    for (arbiters, logs, expected) in
        [(&[1, 3][..], &[][..], (2, 2)), (&[1, 2, 3], &[], (1, 1)), (&[1, 3], &[2], (1, 1))]
    {
        let mut cluster = Cluster::with_config(|config| Config {
            avoids_leadership: arbiters.contains(&config.id.0),
            ..config
        });
        cluster.hung_logs = logs.to_vec();
        cluster.elect(1);
        cluster.tick_all(300);
        assert_eq!(leaders(&cluster), [expected; 2], "{arbiters:?}");
    }
}

#[test]
fn arbiter_wins_only_with_the_only_complete_log() {
    for (lagging, term) in [(None, 2), (Some(3), 3)] {
        let mut cluster =
            Cluster::with_config(|config| Config { avoids_leadership: config.id.0 == 2, ..config });
        cluster.elect(1);
        cluster.isolated = lagging;
        cluster.feed(1, [proposal(1)]);
        cluster.settle();
        cluster.isolated = Some(1);
        cluster.tick_all(25);
        assert_eq!(leaders(&cluster), [(3, term); 2]);
    }
}

#[test]
fn leader_whose_appends_are_lost_resigns_and_refuses_writes_until_its_link_is_good() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.loses_large = 1;
    cluster.feed(1, [proposal(1)]);
    cluster.tick_all(23);
    assert_eq!(leaders(&cluster), [(3, 2); 2]);
    assert_eq!(cluster.failed(1), [(1, ProposalError::Lost)]);
    assert_eq!(
        cluster.nodes[&1].sickness(),
        Some(Sickness { ailment: Ailment::LargePackets, others_serve: true })
    );
    cluster.loses_large = 0;
    let large = Input::Propose(Proposal { id: 2, data: vec![0; node::LARGE_BYTES].into() });
    cluster.feed(1, [large, proposal(3)]);
    let forwarded = cluster.network.iter().filter(|message| message.kind == MessageKind::Prop);
    assert_eq!(forwarded.flat_map(|message| &message.entries).count(), 1, "only the large proposal waits");
    cluster.tick_all(31);
    assert_eq!(cluster.nodes[&1].sickness(), None);
}

#[test]
fn candidate_learns_from_one_late_vote_how_long_to_wait() {
    let mut cluster = Cluster::new();
    // Member 2 takes four election timeouts for each vote, and answers in order.
    let mut slow: VecDeque<(u64, Message)> = VecDeque::new();
    for now in 0..200 {
        cluster.feed(1, [Input::Tick]);
        while let Some(message) = cluster.network.pop_front() {
            match message.to.0 {
                1 if message.kind == MessageKind::VoteResp => slow.push_back((now + 40, message)),
                1 => slow.push_back((now, message)),
                2 => cluster.feed(2, [Input::Message(message)]),
                _ => {}
            }
        }
        while slow.front().is_some_and(|(at, _)| *at <= now) {
            cluster.feed(1, slow.pop_front().map(|(_, message)| Input::Message(message)));
        }
    }
    let state = cluster.nodes[&1].raft().soft_state();
    assert_eq!((state.role, state.term.0), (Role::Leader, 2));
}

#[test]
fn followers_do_not_send_clients_to_a_leader_that_their_large_packets_do_not_reach() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    for _ in 0..30 {
        for id in [2, 3] {
            cluster.feed(id, [Input::LinkChecked { peer: MemberId(1), loses_large: true }]);
        }
        cluster.tick_all(1);
        assert_eq!([2, 3].map(|id| cluster.nodes[&id].sickness()), [None; 2]);
    }
}

#[test]
fn small_proposals_do_not_add_up_to_a_packet_that_the_link_would_lose() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    let blocked = || Input::LinkChecked { peer: MemberId(1), loses_large: true };
    cluster.feed(2, [blocked(), Input::Tick]);
    let sized = |(bytes, id)| Input::Propose(Proposal { id, data: "x".repeat(bytes).into() });
    let proposals = [1000, 400, 400, 400].into_iter().zip(1..).map(sized);
    cluster.feed(2, [blocked()].into_iter().chain(proposals));
    for count in [2, 3, 3] {
        cluster.settle();
        assert_eq!(cluster.applied(1).len(), count);
        cluster.feed(2, [Input::Tick]);
    }
}

#[test]
fn leader_whose_appends_were_lost_does_not_take_over_from_an_arbiter() {
    let mut cluster = Cluster::with_config(|config| Config { avoids_leadership: config.id.0 != 1, ..config });
    cluster.elect(1);
    cluster.loses_large = 1;
    cluster.feed(1, [proposal(1)]);
    cluster.tick_all(300);
    assert_eq!(leaders(&cluster), [(3, 2); 2]);
}

#[test]
fn commit_index_of_the_last_write_is_synced_once() {
    let mut cluster = hanging(&[], &[]);
    cluster.settle();
    let node = cluster.nodes.get_mut(&2).expect("a member");
    let syncs = [Input::Tick, Input::SyncCommit, Input::SyncCommit].map(|input| {
        node.step(input);
        node.take_output().persist.is_some_and(|write| write.must_sync)
    });
    assert_eq!(syncs, [false, true, false]);
}

#[test]
fn leader_steps_down_if_it_comes_to_need_a_hung_follower() {
    let mut cluster = hanging(&[2], &[]);
    cluster.tick_all(30);
    cluster.isolated = Some(3);
    cluster.feed(1, [proposal(2)]);
    cluster.tick_all(45);
    assert!(cluster.nodes[&1].status().leader.is_none());
}

#[test]
fn only_a_proposal_that_never_left_fails_for_lack_of_a_leader() {
    let mut cluster = Cluster::new();
    cluster.elect(1);
    cluster.isolated = Some(2);
    cluster.feed(2, [proposal(1)]);
    cluster.tick_all(20);
    cluster.feed(2, [proposal(2), Input::Cancel { id: 1 }, Input::Cancel { id: 2 }]);
    assert_eq!(cluster.failed(2), [(2, ProposalError::NoLeader)]);
}

#[test]
fn read_does_not_wait_for_the_probe() {
    let mut cluster = hanging(&[], &[]);
    cluster.settle();
    cluster.feed(2, [Input::Tick]);
    assert_eq!(cluster.network.drain(..).filter(|message| message.kind == MessageKind::ReadIndex).count(), 1);
    cluster.feed(2, [Input::ReadIndex { id: 9 }]);
    cluster.settle();
    assert_eq!(cluster.reads(2), [(9, Index(2))]);
}

#[test]
fn without_the_policy_no_fault_moves_clients_or_a_leader_that_serves() {
    for (cut, logs) in [([1, 3], vec![]), ([0, 0], vec![1])] {
        let mut cluster = Cluster::with_config(|config| Config { avoids_sick_members: false, ..config });
        cluster.elect(1);
        cluster.tick_all(3);
        (cluster.cut, cluster.hung_logs) = (cut, logs);
        cluster.feed(3, [proposal(1)]);
        cluster.tick_all(100);
        assert_eq!((leaders(&cluster)[0], cluster.nodes[&3].sickness()), ((1, 1), None));
    }
}
