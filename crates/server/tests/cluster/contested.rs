//! Transactions that Go etcd 3.5.1 executes, although the user lacks a permission that Balsa requires.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::harness::cluster::Cluster;
use crate::harness::grpc::Connection;
use crate::harness::server::eventually;
use crate::harness::{balsa, client_runtime, etcdctl, go_etcd_3_5_1, run};

const BALSA: usize = 2;

/// Starts two members of Go and one of Balsa.
fn start() -> Cluster {
    let go = go_etcd_3_5_1();
    let mut cluster = Cluster::unstarted(&[&go.etcd, &go.etcd, &balsa()], &["--bcrypt-cost=4"]);
    cluster.members[BALSA].variables.push(("ETCD_EMULATED_VERSION".into(), "3.5".into()));
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    cluster.move_leader(0);
    enable_auth(&cluster);
    cluster
}

/// The user `app` may write the key `k`, but not read it.
fn enable_auth(cluster: &Cluster) {
    for command in [
        "user add root:p",
        "user grant-role root root",
        "user add app:p",
        "role add app",
        "role grant-permission app write k",
        "user grant-role app app",
        "auth enable",
    ] {
        cluster.ctl(0, &Vec::from_iter(command.split(' ')));
    }
}

fn txn(op: Op) -> pb::TxnRequest {
    pb::TxnRequest { success: vec![pb::RequestOp { request: Some(op) }], ..Default::default() }
}

fn put(key: &'static str, prev_kv: bool) -> pb::TxnRequest {
    txn(Op::RequestPut(pb::PutRequest { key: key.into(), value: "v".into(), prev_kv, ..Default::default() }))
}

/// Sends a txn as `app`, and returns the text of its error.
fn send(cluster: &Cluster, at: usize, request: &pb::TxnRequest) -> Result<(), String> {
    client_runtime().block_on(async {
        let member = Connection::open(cluster.members[at].ports.client).await;
        let login = pb::AuthenticateRequest { name: "app".into(), password: "p".into() };
        let login =
            member.unary::<pb::AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", None, &login).await;
        let token = login.expect("a token").token;
        let response = member.unary::<pb::TxnResponse>("/etcdserverpb.KV/Txn", Some(&token), request).await;
        response.map(drop).map_err(|status| status.text)
    })
}

fn keys(cluster: &Cluster, at: usize) -> String {
    cluster.ctl(at, &["--user=root:p", "get", "--prefix", "", "--keys-only"]).trim().to_owned()
}

#[test]
#[ignore = "external: Go etcd"]
fn txn_that_balsa_refuses_is_not_executed_by_go() {
    let cluster = start();
    let denied = Err("etcdserver: permission denied".to_owned());
    for request in [put("k", true), txn(Op::RequestTxn(put("other", false)))] {
        assert_eq!(send(&cluster, BALSA, &request), denied);
    }
    assert_eq!(send(&cluster, 0, &put("other", false)), denied);
    // A read that only Go permits changes nothing, so Balsa goes on.
    let read = txn(Op::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() }));
    assert_eq!(send(&cluster, 0, &txn(Op::RequestTxn(read))), Ok(()));
    assert_eq!([0, BALSA].map(|at| keys(&cluster, at)), ["", ""]);

    assert_eq!(send(&cluster, BALSA, &txn(Op::RequestTxn(put("k", false)))), Ok(()));
    assert_eq!([0, BALSA].map(|at| keys(&cluster, at)), ["k", "k"]);
}

#[test]
#[ignore = "external: Go etcd"]
fn balsa_stops_before_a_txn_that_go_executes_and_a_rollback_loses_nothing() {
    let mut cluster = start();
    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    cluster.wait_log(BALSA, "stopped before a transaction");
    assert_eq!(cluster.wait_exit(BALSA), Some(1));
    cluster.spawn(BALSA);
    assert_eq!(cluster.wait_exit(BALSA), Some(1));

    for program in [go_etcd_3_5_1().etcd.clone(), balsa()] {
        cluster.members[BALSA].program = program;
        cluster.spawn(BALSA);
        cluster.wait(BALSA);
        assert_eq!(keys(&cluster, BALSA), "k");
        cluster.stop(BALSA);
    }
}

#[test]
#[ignore = "external: Go etcd"]
fn only_member_keeps_a_txn_that_go_has_acknowledged_just_before_it_was_killed() {
    let go = go_etcd_3_5_1();
    // With this interval, the txn is only in the log.
    let mut cluster = Cluster::start(&[&go.etcd], &["--bcrypt-cost=4", "--backend-batch-interval=1h"]);
    enable_auth(&cluster);
    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    cluster.kill(0);

    cluster.members[0].flags.retain(|flag| !flag.starts_with("--backend-batch-interval"));
    cluster.members[0].variables.push(("ETCD_EMULATED_VERSION".into(), "3.5".into()));
    cluster.members[0].program = balsa();
    for _ in 0..2 {
        cluster.spawn(0);
        assert_eq!(cluster.wait_exit(0), Some(1));
    }
    assert!(cluster.log(0).contains("Go etcd was killed"));

    for program in [go.etcd.clone(), balsa()] {
        cluster.members[0].program = program;
        cluster.restart(0);
        assert_eq!(keys(&cluster, 0), "k");
        cluster.stop(0);
    }
}

/// Lets Go etcd refuse one txn and execute `request` on the files of the only member. Then Balsa runs on them without a
/// backup, and stops.
fn execute_in_go(cluster: &mut Cluster, request: &pb::TxnRequest) {
    cluster.stop(0);
    let flags = std::mem::take(&mut cluster.members[0].flags);
    cluster.members[0].program.clone_from(&go_etcd_3_5_1().etcd);
    cluster.restart(0);
    assert_eq!(send(cluster, 0, &put("other", true)), Err("etcdserver: permission denied".to_owned()));
    assert_eq!(send(cluster, 0, request), Ok(()));
    cluster.stop(0);

    cluster.members[0].program = balsa();
    cluster.restart(0);
    cluster.stop(0);
    cluster.members[0].flags = flags;
}

#[test]
#[ignore = "external: Go etcd"]
fn backup_begins_a_new_timeline_only_after_a_txn_that_a_restore_would_refuse() {
    let etcdutl = ::cluster::reference::etcdutl(etcdctl());
    let mut cluster = Cluster::unstarted(&[&balsa()], &["--bcrypt-cost=4"]);
    let url = format!("file://{}/backup", cluster.dir.path().display());
    let snapshot = format!("{}/exported.db", cluster.dir.path().display());
    let wait_for_export = |text: &str| {
        eventually(text, || {
            let _ = std::fs::remove_file(&snapshot);
            let printed = run(&etcdutl, &["backup", "export", &url, &snapshot, "--write-out=json"], "");
            let state: serde_json::Value = serde_json::from_slice(&printed.out).unwrap_or_default();
            let warning = if printed.err.contains("writes may be missing") { " with a warning" } else { "" };
            text == format!("revision {} of timeline {}{warning}", state["revision"], state["timeline"])
        });
    };
    cluster.members[0].variables.push(("ETCD_EMULATED_VERSION".into(), "3.5".into()));
    cluster.members[0].flags.push(format!("--backup-url={url}"));
    cluster.members[0].flags.extend(["--backup-unencrypted", "--backup-interval=100ms"].map(String::from));
    cluster.restart(0);
    enable_auth(&cluster);
    wait_for_export("revision 1 of timeline 1");

    execute_in_go(&mut cluster, &txn(Op::RequestTxn(put("k", false))));
    cluster.restart(0);
    wait_for_export("revision 2 of timeline 1");

    execute_in_go(&mut cluster, &put("k", true));
    cluster.restart(0);
    wait_for_export("revision 3 of timeline 2");

    // Without its markers, the member ships such a txn, as release 0.1.2 does.
    execute_in_go(&mut cluster, &put("k", true));
    for file in std::fs::read_dir(cluster.members[0].data_dir.join("member")).unwrap() {
        let file = file.unwrap();
        if file.file_name().to_string_lossy().starts_with("data.switched.") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    cluster.restart(0);
    wait_for_export("revision 3 of timeline 2 with a warning");
}
