//! The emulated release decides the checks of a txn, and each replay gives the same results.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use golang::Release;
use prost::Message;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest as Request};
use proto::membershippb::ClusterVersionSetRequest;
use store::Options;

use crate::support::{Machine, copy};

fn apply(machine: &mut Machine, fill: impl FnOnce(&mut Request)) -> bool {
    let mut request = Request { id: 1, ..Default::default() };
    fill(&mut request);
    machine.request(&request).result.is_ok()
}

fn set_version(machine: &mut Machine, version: &str) {
    assert!(
        apply(machine, |r| r.cluster_version_set = Some(ClusterVersionSetRequest { ver: version.into() }))
    );
}

/// Returns a member of a cluster of 3.5 with authentication.
fn member(flag: &str) -> Machine {
    let mut machine = Machine::new(Options::default());
    restart(&mut machine, flag);
    set_version(&mut machine, "3.5.0");
    let options = Some(proto::authpb::UserAddOptions { no_password: true });
    let user = pb::AuthUserAddRequest { name: "root".into(), options, ..Default::default() };
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    assert!(apply(&mut machine, |r| r.auth_user_add = Some(user)));
    assert!(apply(&mut machine, |r| r.auth_user_grant_role = Some(grant)));
    assert!(apply(&mut machine, |r| r.auth_enable = Some(Default::default())));
    machine
}

/// Crashes, and stores the choice before it replays the log, as a start does.
fn restart(machine: &mut Machine, flag: &str) {
    machine.options.emulated_release = Release::parse(flag);
    let log = std::mem::take(&mut machine.log);
    machine.reopen();
    machine.store().emulate_from(log.len() as u64 + 1);
    machine.store().commit().unwrap();
    machine.log = log;
    machine.reopen();
}

fn executes_nested_put_without_a_login(machine: &mut Machine) -> bool {
    let txn =
        |op| pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() };
    let put = Op::RequestPut(pb::PutRequest { key: "k".into(), ..Default::default() });
    apply(machine, |r| r.txn = Some(txn(Op::RequestTxn(txn(put)))))
}

#[test]
fn only_a_named_release_changes_the_checks_and_only_for_later_entries() {
    let mut machine = member("");
    let mut revision = 1;
    for (flag, executes) in
        [("", false), ("3.5.16", true), ("", true), ("3.5.28", false), ("3.5.33", false), ("", false)]
    {
        restart(&mut machine, flag);
        assert_eq!(executes_nested_put_without_a_login(&mut machine), executes, "{flag}");
        revision += i64::from(executes);
        assert_eq!(machine.store().revision(), revision, "{flag}");
    }
}

#[test]
fn higher_cluster_version_ends_the_older_checks_for_good() {
    let mut machine = member("3.5.16");
    assert!(executes_nested_put_without_a_login(&mut machine));
    for version in ["3.6.0", "3.5.0"] {
        set_version(&mut machine, version);
        assert!(!executes_nested_put_without_a_login(&mut machine));
        restart(&mut machine, "");
        assert!(!executes_nested_put_without_a_login(&mut machine));
    }
    assert_eq!(machine.store().revision(), 2);
}

#[test]
fn snapshot_changes_only_the_checks_of_a_new_member() {
    let new = Machine::new(Options::default());
    for (mut follower, of_leader, executes) in
        [(member("3.5.16"), "", true), (member(""), "3.5.16", false), (new, "3.5.16", true)]
    {
        let mut leader = member(of_leader);
        leader.store().commit().unwrap();
        let received = copy(leader.store(), &follower.disk);
        follower.store().restore(received, leader.log.len() as u64, leader.term).unwrap();
        follower.log = leader.log;
        assert_eq!(executes_nested_put_without_a_login(&mut follower), executes);
        restart(&mut follower, "");
        assert_eq!(executes_nested_put_without_a_login(&mut follower), executes);
    }
}

#[test]
fn leader_takes_reads_of_the_v2_api_only_in_a_cluster_of_3_5() {
    let request = |method: &str| -> bytes::Bytes {
        let path = Some("/1/key".into());
        pb::Request { id: Some(1), method: Some(method.into()), path, ..Default::default() }
            .encode_to_vec()
            .into()
    };
    let mut machine = member("");
    let reader = machine.store().reader();
    let taken = || ["QGET", "SYNC", "PUT"].map(|method| reader.check_proposal(&request(method)).is_ok());
    assert_eq!(taken(), [true, true, false]);
    assert!(machine.apply(request("QGET"), false).result.is_ok());

    set_version(&mut machine, "3.6.0");
    assert_eq!(taken(), [false; 3]);
}
