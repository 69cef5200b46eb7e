//! A single-member cluster: bootstrap, proposals, snapshots and restart.

use bytes::Bytes;
use node::{Config, Input, Node, Output, Proposal, ProposalError, RestoredState, Role};
use raft::{ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, MemberId, Term};

const ID: MemberId = MemberId(7);

fn conf_change(kind: ConfChangeKind, node_id: MemberId) -> ConfChange {
    ConfChange { id: 0, kind, node_id, context: Bytes::new() }
}

/// Returns the state that bootstrap writes before the node is created: a committed conf change that adds this member.
fn bootstrap_state() -> RestoredState {
    let data = conf_change(ConfChangeKind::AddNode, ID).encode();
    RestoredState {
        hard_state: HardState { term: Term(1), vote: MemberId::NONE, commit: Index(1) },
        entries: vec![Entry { term: Term(1), index: Index(1), kind: EntryKind::ConfChange, data }],
        ..RestoredState::default()
    }
}

/// Persists and applies the output of a node immediately, and collects the other parts of the output in `output`.
struct Server {
    node: Node,
    applied: Vec<Entry>,
    log: Vec<Entry>,
    hard_state: HardState,
    output: Output,
}

impl Server {
    fn start(config: Config, restored: RestoredState) -> Server {
        let log = restored.entries.clone();
        let node = Node::new(config, restored).expect("restored state is consistent");
        let mut server = Server {
            node,
            applied: vec![],
            log,
            hard_state: HardState::default(),
            output: Output::default(),
        };
        server.run();
        server
    }

    fn step(&mut self, input: Input) -> &mut Self {
        self.node.step(input);
        self.run();
        self
    }

    fn run(&mut self) {
        loop {
            let output = self.node.take_output();
            self.node.assert_invariants();
            if output.is_empty() {
                return;
            }
            if let Some(persist) = output.persist {
                self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
                self.log.extend(persist.entries);
                self.node.step(Input::Persisted { seq: persist.seq });
            }
            for entry in output.apply {
                let index = entry.index;
                if entry.kind == EntryKind::ConfChange {
                    let change = ConfChange::decode(&entry.data);
                    self.node.step(Input::ConfChangeApplied { index, change });
                }
                self.node.step(Input::Applied { index });
                self.applied.push(entry);
            }
            self.output.reads.extend(output.reads);
            self.output.failed.extend(output.failed);
            self.output.leadership = output.leadership.or(self.output.leadership);
            self.output.conf_state = output.conf_state.or(self.output.conf_state.take());
            self.output.snapshot_due = output.snapshot_due.or(self.output.snapshot_due);
        }
    }
}

fn proposal(id: u64) -> Input {
    Input::Propose(Proposal { id, data: Bytes::from(format!("request {id}")) })
}

#[test]
fn new_single_voter_becomes_leader_without_ticks() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    let state = server.output.leadership.expect("a change of leadership");
    assert_eq!((state.leader, state.role, state.term), (ID, Role::Leader, Term(2)));
    assert_eq!(server.output.conf_state.take().map(|state| state.voters), Some(vec![ID]));
    assert_eq!(server.applied.len(), 2, "the conf change and the empty entry of the new leader");

    server.step(proposal(1)).step(Input::ReadIndex { id: 5 });
    assert_eq!(server.applied[2].data, "request 1");
    assert_eq!(server.output.reads, [node::ReadState { id: 5, index: Index(3) }]);
    let status = server.node.status();
    assert_eq!((status.committed, status.applied, status.last_index), (Index(3), Index(3), Index(3)));
}

#[test]
fn proposals_are_persisted_in_one_write_before_they_are_applied() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    for id in 0..100 {
        server.node.step(proposal(id));
    }
    let output = server.node.take_output();
    let persist = output.persist.expect("one write");
    assert_eq!((persist.entries.len(), persist.must_sync), (100, true));
    assert!(output.apply.is_empty());
    assert!(server.node.take_output().is_empty());
    server.node.step(Input::Persisted { seq: persist.seq });
    assert_eq!(server.node.take_output().apply.len(), 100);
    // A new commit index alone causes no write. The next tick persists it, without a sync.
    server.node.step(Input::Tick);
    let persist = server.node.take_output().persist.expect("the commit index");
    assert_eq!((persist.must_sync, persist.hard_state.map(|state| state.commit)), (false, Some(Index(102))));
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn no_proposal_is_rejected_while_there_is_a_leader() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    for id in 0..12_000 {
        server.node.step(proposal(id));
    }
    let output = server.node.take_output();
    assert_eq!(output.failed, []);
    assert_eq!(output.persist.expect("one write").entries.len(), 12_000);
}

#[test]
fn restarted_member_applies_entries_after_the_applied_index() {
    let mut before = Server::start(Config::new(ID, 1), bootstrap_state());
    for id in 0..5 {
        before.step(proposal(id));
    }
    let restored = RestoredState {
        hard_state: before.hard_state,
        conf_state: ConfState { voters: vec![ID], ..ConfState::default() },
        entries: before.log,
        applied: Index(4),
        ..RestoredState::default()
    };
    let after = Server::start(Config::new(ID, 2), restored);
    let indexes: Vec<u64> = after.applied.iter().map(|entry| entry.index.0).collect();
    assert_eq!(indexes, [5, 6, 7, 8], "8 is the empty entry of the new term");
    assert_eq!(after.node.status().term, Term(3));
}

#[test]
fn applied_index_beyond_the_log_is_an_error() {
    let restored = RestoredState { applied: Index(2), ..bootstrap_state() };
    assert!(Node::new(Config::new(ID, 1), restored).is_err());
}

#[test]
fn apply_gap_is_left_to_the_caller_who_knows_the_priority() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    (0..6000).for_each(|id| server.node.step(proposal(id)));
    let seq = server.node.take_output().persist.expect("a write").seq;
    server.node.step(Input::Persisted { seq });
    assert_eq!(server.node.take_output().apply.len(), 6000);
    server.node.step(proposal(6000));
    assert!(server.node.take_output().failed.is_empty());
}

#[test]
fn snapshot_is_requested_once_and_log_is_compacted_when_it_is_saved() {
    let config = Config { snapshot_count: 10, catch_up_entries: 4, ..Config::new(ID, 1) };
    let mut server = Server::start(config, bootstrap_state());
    for id in 0..9 {
        server.step(proposal(id));
    }
    assert_eq!(server.output.snapshot_due.take(), Some(Index(11)));
    server.step(proposal(9));
    assert_eq!(server.output.snapshot_due, None);
    server.step(Input::SnapshotSaved { index: Index(12) });
    assert_eq!(
        (server.node.status().first_index, server.node.status().snapshot_index),
        (Index(9), Index(12))
    );

    server.step(Input::ForceSnapshot);
    assert_eq!(server.output.snapshot_due, None, "no entry since the last snapshot");
    server.step(proposal(10));
    assert_eq!(server.output.snapshot_due, Some(Index(13)));
}

#[test]
fn size_of_entries_causes_snapshots_and_compaction_if_it_is_limited() {
    let run = |log_bytes_max| {
        let mut server = Server::start(Config { log_bytes_max, ..Config::new(ID, 1) }, bootstrap_state());
        let mut due = Vec::new();
        for id in 0..10 {
            server.step(Input::Propose(Proposal { id, data: vec![0; 1000].into() }));
            due.extend(server.output.snapshot_due.take());
        }
        (due, server.node.status().first_index)
    };
    assert_eq!(run(None), (vec![], Index(1)));
    // The proposals have the indexes 3 to 12.
    assert_eq!(run(Some(3500)), (vec![Index(6), Index(10)], Index(10)));
}

#[test]
fn snapshot_is_due_with_the_batch_that_exceeds_the_snapshot_count() {
    let config = Config { snapshot_count: 5, ..Config::new(ID, 1) };
    let mut node = Node::new(config, bootstrap_state()).expect("restored state is consistent");
    let mut due = Vec::new();
    for id in 0..40 {
        node.step(proposal(id));
        loop {
            let output = node.take_output();
            if output.is_empty() {
                break;
            }
            if let Some(persist) = output.persist {
                node.step(Input::Persisted { seq: persist.seq });
            }
            let last = output.apply.last().map(|entry| entry.index);
            assert!(output.snapshot_due.is_none() || output.snapshot_due == last);
            due.extend(output.snapshot_due.map(|index| index.0));
            for entry in &output.apply {
                if entry.kind == EntryKind::ConfChange {
                    let change = ConfChange::decode(&entry.data);
                    node.step(Input::ConfChangeApplied { index: entry.index, change });
                }
            }
            // The store may report applied entries much later.
            if id % 10 == 0
                && let Some(index) = last
            {
                node.step(Input::Applied { index });
            }
        }
    }
    assert_eq!(due, [6, 12, 18, 24, 30, 36, 42]);
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn log_in_memory_is_compacted_to_catch_up_entries() {
    let mut server = Server::start(Config { catch_up_entries: 50, ..Config::new(ID, 1) }, bootstrap_state());
    for id in 0..400 {
        server.step(proposal(id));
    }
    let status = server.node.status();
    let kept = status.last_index.0 - status.first_index.0;
    assert!((50..=151).contains(&kept), "{kept} entries are kept");
    assert_eq!(server.applied.len(), 402);
}

#[test]
fn second_conf_change_fails_until_the_first_is_applied() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    let learner = |id| conf_change(ConfChangeKind::AddLearnerNode, MemberId(id));
    server.node.step(Input::ProposeConfChange { id: 1, change: learner(8) });
    server.node.step(Input::ProposeConfChange { id: 2, change: learner(9) });
    server.run();
    assert_eq!(server.output.failed, [(2, ProposalError::ConfChangePending)]);
    assert_eq!(server.output.conf_state.take().map(|state| state.learners), Some(vec![MemberId(8)]));
    server.step(Input::ProposeConfChange { id: 3, change: learner(9) });
    assert_eq!(server.output.conf_state.take().map(|state| state.learners.len()), Some(2));
}

#[test]
fn conf_change_is_accepted_as_soon_as_the_last_one_has_its_result() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    let change = conf_change(ConfChangeKind::AddLearnerNode, MemberId(9));
    server.node.step(Input::ProposeConfChange { id: 1, change: change.clone() });
    let seq = server.node.take_output().persist.expect("a write").seq;
    server.node.step(Input::Persisted { seq });
    let index = server.node.take_output().apply[0].index;
    server.node.step(Input::ConfChangeApplied { index, change: None });
    server.node.step(Input::ProposeConfChange { id: 2, change });
    assert_eq!(server.node.take_output().failed, []);
}

#[test]
fn leader_is_the_only_member_until_a_learner_joins() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    assert!(server.node.leads_single_member_cluster() && !server.node.waits_for_apply());
    let change = conf_change(ConfChangeKind::AddLearnerNode, MemberId(9));
    server.node.step(Input::ProposeConfChange { id: 1, change: change.clone() });
    let seq = server.node.take_output().persist.expect("a write").seq;
    server.node.step(Input::Persisted { seq });
    let index = server.node.take_output().apply[0].index;
    assert!(server.node.leads_single_member_cluster() && server.node.waits_for_apply());
    server.node.step(Input::ConfChangeApplied { index, change: Some(change) });
    server.node.step(Input::Applied { index });
    assert!(!server.node.leads_single_member_cluster() && !server.node.waits_for_apply());
}

#[test]
fn conf_change_counts_as_applied_only_after_the_store_has_confirmed_it() {
    let mut node = Node::new(Config::new(ID, 1), bootstrap_state()).expect("restored state is consistent");
    assert_eq!(node.take_output().apply.len(), 1);
    node.step(Input::Applied { index: Index(1) });
    assert_eq!(node.status().applied, Index(0));
    assert!(node.take_output().is_empty());
    node.step(Input::ConfChangeApplied {
        index: Index(1),
        change: Some(conf_change(ConfChangeKind::AddNode, ID)),
    });
    assert_eq!((node.status().applied, node.status().role), (Index(1), Role::Candidate));
}

#[test]
fn stop_rejects_proposals_and_persists_the_commit_index() {
    let mut server = Server::start(Config::new(ID, 1), bootstrap_state());
    server.step(proposal(1)).step(Input::Stop).step(proposal(2));
    assert_eq!(server.output.failed, [(2, ProposalError::Stopped)]);
    assert_eq!(server.hard_state.commit, Index(3));
}
