//! A member without a leader queues a limited number of requests.

use node::{Config, Input, Node, Proposal, ProposalError, RestoredState};
use raft::{ConfState, MemberId};

/// Returns how many requests a member without a leader accepts before it rejects one.
fn accepted(request: fn(u64) -> Input) -> u64 {
    let conf_state = ConfState { voters: vec![MemberId(1), MemberId(2)], ..ConfState::default() };
    let restored = RestoredState { conf_state, ..RestoredState::default() };
    let mut node = Node::new(Config::new(MemberId(1), 1), restored).expect("the state is consistent");
    (0..20_000).for_each(|id| node.step(request(id)));
    let (id, reason) = *node.take_output().failed.first().expect("a rejected request");
    assert_eq!(reason, ProposalError::TooManyRequests);
    id
}

#[test]
fn proposals_beyond_the_limit_are_rejected() {
    assert_eq!(accepted(|id| Input::Propose(Proposal { id, data: "x".into() })), 5000);
}

#[test]
fn reads_beyond_the_limit_are_rejected() {
    assert_eq!(accepted(|id| Input::ReadIndex { id }), 10_000);
}
