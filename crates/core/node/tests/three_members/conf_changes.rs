//! Changes of the membership that follow each other closely.

use bytes::Bytes;
use node::Input;
use raft::{ConfChange, ConfChangeKind, MemberId};

use super::{Cluster, proposal};

fn update(id: u64) -> ConfChange {
    ConfChange { id, kind: ConfChangeKind::UpdateNode, node_id: MemberId(2), context: Bytes::new() }
}

#[test]
fn conf_change_waits_until_the_leader_has_applied_the_committed_one() {
    for proposer in [1, 2] {
        let mut cluster = Cluster::new();
        cluster.elect(1);
        cluster.feed(2, [Input::ProposeConfChange { id: 1, change: update(1) }]);
        cluster.settle();
        let index = cluster.nodes[&1].status().committed;

        cluster.feed(proposer, [Input::ProposeConfChange { id: 2, change: update(2) }, proposal(3)]);
        cluster.settle();
        assert_eq!(cluster.applied(1), [update(1).encode(), Bytes::from("request 3")]);

        cluster.feed(1, [Input::ConfChangeApplied { index, change: Some(update(1)) }]);
        cluster.settle();
        assert_eq!(cluster.applied(1).last(), Some(&update(2).encode()));
        assert!(cluster.failed(proposer).is_empty());
    }
}
