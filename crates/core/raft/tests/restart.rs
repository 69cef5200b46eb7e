//! Starts from a log whose last write has lost its hard state.

use raft::EntryKind::{ConfChange, Normal};
use raft::{
    ConfState, Config, Entry, EntryKind, HardState, Index, MemberId, Raft, RestoredState, Role, Term,
};

const SYNCED: HardState = HardState { term: Term(1), vote: MemberId(1), commit: Index(0) };

fn start(log: &[(u64, EntryKind)]) -> Raft {
    let entries = log.iter().zip(1..).map(|(&(term, kind), index)| Entry {
        term: Term(term),
        index: Index(index),
        kind,
        ..Entry::default()
    });
    let conf_state = ConfState { voters: (1..=3).map(MemberId).collect(), ..ConfState::default() };
    let restored = RestoredState {
        hard_state: SYNCED,
        conf_state,
        entries: entries.collect(),
        ..RestoredState::default()
    };
    Raft::new(Config::new(MemberId(2), 2), restored).expect("the log has no gap")
}

#[test]
fn member_does_not_campaign_with_a_membership_that_is_two_changes_old() {
    let mut raft = start(&[(1, Normal), (1, ConfChange), (1, ConfChange)]);
    raft.campaign();
    assert_eq!(raft.soft_state().role, Role::Follower);
    assert_eq!(raft.hard_state(), HardState { commit: Index(2), ..SYNCED });
}

#[test]
fn recovered_commit_index_is_persisted_with_the_term_of_the_last_change() {
    let mut raft = start(&[(1, Normal), (1, ConfChange), (3, Normal), (3, ConfChange)]);
    let expected = HardState { term: Term(3), vote: MemberId::NONE, commit: Index(2) };
    assert_eq!(raft.ready().persist.and_then(|write| write.hard_state), Some(expected));
}

#[test]
fn single_change_and_initial_members_stay_uncommitted() {
    assert_eq!(start(&[(1, Normal), (1, ConfChange)]).hard_state(), SYNCED);
    assert_eq!(start(&[(1, ConfChange), (1, ConfChange)]).hard_state(), SYNCED);
}
