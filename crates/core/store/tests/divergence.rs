//! Only the requests to which Go etcd can give another result start a comparison.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest as Request};
use proto::membershippb::ClusterVersionSetRequest;
use store::Options;

use crate::support::Machine;

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), ..Default::default() }
}

fn get_at(revision: i64) -> Op {
    Op::RequestRange(pb::RangeRequest { key: "k".into(), revision, ..Default::default() })
}

fn delete_from(key: &'static str) -> Op {
    let range_end = "\0".into();
    Op::RequestDeleteRange(pb::DeleteRangeRequest { key: key.into(), range_end, ..Default::default() })
}

/// Returns whether a txn with these operations starts a comparison in a cluster of 3.6.
fn starts_comparison(ops: Vec<Op>) -> bool {
    let mut machine = Machine::new(Options::default());
    let cluster_version_set = Some(ClusterVersionSetRequest { ver: "3.6.0".into() });
    machine.request(&Request { id: 1, cluster_version_set, ..Default::default() }).result.unwrap();

    let success = ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
    let txn = Some(pb::TxnRequest { success, ..Default::default() });
    machine.request(&Request { id: 2, txn, ..Default::default() });
    machine.store().reader().take_divergence_risk()
}

#[test]
fn everyday_txns_start_no_comparison() {
    let missing_lease = Op::RequestPut(pb::PutRequest { lease: 7, ..put("k") });
    let missing_key = Op::RequestPut(pb::PutRequest { ignore_value: true, ..put("k") });

    assert!(!starts_comparison(vec![missing_lease, get_at(0)]));
    assert!(!starts_comparison(vec![missing_key]));
    assert!(!starts_comparison(vec![delete_from("m"), Op::RequestPut(put("a"))]));
}

#[test]
fn listed_txns_start_a_comparison() {
    assert!(starts_comparison(vec![Op::RequestPut(put("k")), get_at(99)]));
    assert!(starts_comparison(vec![delete_from("m"), Op::RequestPut(put("n"))]));
}
