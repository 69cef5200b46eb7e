//! Transactions that Go etcd 3.5.1 executes, although the user lacks a permission that Balsa requires.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use harness::cluster::Cluster;
use harness::grpc::Connection;
use harness::server::eventually;
use harness::{balsa, client_runtime, etcdctl, go_etcd_3_5_1, run};

const BALSA: usize = 2;

/// Starts two members of Go and one of Balsa.
fn start() -> Cluster {
    let go = go_etcd_3_5_1();
    let mut cluster = Cluster::unstarted(&[&go.etcd, &go.etcd, &balsa()], &["--bcrypt-cost=4"]);
    switch(&mut cluster, BALSA, "3.5.1");
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    cluster.move_leader(0);
    enable_auth(&cluster);
    cluster
}

/// Lets a member run Balsa from its next start.
fn switch(cluster: &mut Cluster, at: usize, emulated: &str) {
    cluster.members[at].program = balsa();
    cluster.members[at].variables = vec![("ETCD_EMULATED_VERSION".into(), emulated.into())];
}

/// Starts a member, which must exit and ask for the emulated `release`.
fn assert_asks_for(cluster: &mut Cluster, at: usize, release: &str) {
    cluster.spawn(at);
    assert_eq!(cluster.wait_exit(at), Some(1));
    assert!(cluster.log(at).contains(&format!("--emulated-version={release}")), "{}", cluster.log(at));
}

/// The user `app` may write the key `k`, but not read it, and may read `r`.
fn enable_auth(cluster: &Cluster) {
    for command in [
        "user add root:p",
        "user grant-role root root",
        "user add app:p",
        "role add app",
        "role grant-permission app write k",
        "role grant-permission app read r",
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

/// Other members of Go etcd skip the get, and so its checks.
fn put_and_get(key: &'static str, revision: i64) -> pb::TxnRequest {
    let mut request =
        txn(Op::RequestRange(pb::RangeRequest { key: key.into(), revision, ..Default::default() }));
    request.success.extend(put("k", false).success);
    request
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
    for request in [put("k", true), txn(Op::RequestTxn(put("other", false))), put_and_get("other", 0)] {
        assert_eq!(send(&cluster, BALSA, &request), denied);
    }
    assert!(send(&cluster, BALSA, &put_and_get("r", 99)).is_err_and(|text| text.contains("future revision")));
    assert_eq!(send(&cluster, 0, &put("other", false)), denied);
    let read = txn(Op::RequestRange(pb::RangeRequest { key: "k".into(), ..Default::default() }));
    assert_eq!(send(&cluster, 0, &txn(Op::RequestTxn(read))), Ok(()));
    assert_eq!([0, BALSA].map(|at| keys(&cluster, at)), ["", ""]);

    assert_eq!(send(&cluster, BALSA, &txn(Op::RequestTxn(put("k", false)))), Ok(()));
    assert_eq!([0, BALSA].map(|at| keys(&cluster, at)), ["k", "k"]);
    let unused_branch = pb::TxnRequest { failure: put_and_get("r", 99).success, ..put("k", false) };
    assert_eq!(send(&cluster, BALSA, &unused_branch), Ok(()));
}

#[test]
#[ignore = "external: Go etcd"]
fn nested_put_that_balsa_refuses_for_lack_of_space_is_not_executed_by_go() {
    let cluster = start();
    client_runtime().block_on(async {
        let member = Connection::open(cluster.members[0].ports.client).await;
        let login = pb::AuthenticateRequest { name: "root".into(), password: "p".into() };
        let login =
            member.unary::<pb::AuthenticateResponse>("/etcdserverpb.Auth/Authenticate", None, &login).await;
        let nospace = pb::AlarmRequest { action: 1, member_id: 7, alarm: 1 };
        let token = login.expect("a token").token;
        let raised =
            member.unary::<pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm", Some(&token), &nospace);
        raised.await.expect("an alarm");
    });

    let refused = send(&cluster, BALSA, &txn(Op::RequestTxn(put("k", false))));
    assert_eq!(refused, Err("etcdserver: mvcc: database space exceeded".to_owned()));
    assert_eq!([0, BALSA].map(|at| keys(&cluster, at)), ["", ""]);
}

#[test]
#[ignore = "external: Go etcd"]
fn balsa_executes_what_the_emulated_release_executes_also_after_a_crash_without_the_flag() {
    let mut cluster = start();
    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    assert_eq!(keys(&cluster, BALSA), "k");

    cluster.kill(BALSA);
    assert_eq!(send(&cluster, 0, &txn(Op::RequestTxn(put("other", false)))), Ok(()));
    switch(&mut cluster, BALSA, "3.5");
    for program in [balsa(), go_etcd_3_5_1().etcd.clone()] {
        cluster.members[BALSA].program = program;
        cluster.restart(BALSA);
        assert_eq!(keys(&cluster, BALSA), "k\n\nother");
        cluster.stop(BALSA);
    }
}

#[test]
#[ignore = "external: Go etcd"]
fn wrong_release_stops_a_switch_and_a_new_voter_but_no_member_that_has_run() {
    let mut cluster = start();
    cluster.stop(1);
    let database = cluster.members[1].data_dir.join("member/snap/db");
    let before = std::fs::read(&database).unwrap();
    switch(&mut cluster, 1, "3.5");
    assert_asks_for(&mut cluster, 1, "3.5.1,");
    assert!(std::fs::read(&database).unwrap() == before);
    switch(&mut cluster, 1, "3.5.1");
    cluster.restart(1);

    let new = cluster.add(&balsa());
    let url = format!("--peer-urls={}", cluster.members[new].peer_url());
    eventually("the new member", || {
        cluster.ctl_of(&[0], &["--user=root:p", "member", "add", "m4", &url]).code == Some(0)
    });
    (0..3).for_each(|at| drop(keys(&cluster, at)));
    switch(&mut cluster, new, "3.5");
    assert_asks_for(&mut cluster, new, "3.5.1,");

    cluster.stop(1);
    switch(&mut cluster, 1, "3.5.33");
    cluster.members[1].log = cluster.dir.path().join("wrong-release.log");
    cluster.restart(1);
    let warning = cluster.wait_log(1, "--emulated-version=3.5.1,");
    assert_eq!(warning.matches("could diverge").count(), 1, "only member 0 runs Go etcd");
    assert!(!cluster.log(BALSA).contains("could diverge"));
    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    cluster.wait_log(1, "refused a transaction that Go etcd before 3.5.30");
    assert!(cluster.is_running(1));
}

#[test]
#[ignore = "external: Go etcd"]
fn only_member_keeps_a_txn_that_go_has_acknowledged_just_before_it_was_killed() {
    let go = go_etcd_3_5_1();
    // With this interval, the txn is only in the log.
    let mut cluster = Cluster::start(&[&go.etcd], &["--bcrypt-cost=4", "--backend-batch-interval=1h"]);
    enable_auth(&cluster);
    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    let status = cluster::http::Request::new("POST", "/v3/maintenance/status")
        .send(cluster.members[0].ports.client, b"{}");
    let status: serde_json::Value = serde_json::from_slice(&status.unwrap().body).unwrap();
    let index: u64 = status["raftIndex"].as_str().unwrap().parse().unwrap();
    cluster.kill(0);

    cluster.members[0].flags.retain(|flag| !flag.starts_with("--backend-batch-interval"));
    // Release 0.1.3 leaves such a marker when it stops before an entry.
    let marker = cluster.members[0].data_dir.join(format!("member/data.contested.{index:x}"));
    std::fs::write(marker, "").unwrap();
    switch(&mut cluster, 0, "3.5");
    assert_asks_for(&mut cluster, 0, "3.5.16");

    switch(&mut cluster, 0, "3.5.1");
    for program in [balsa(), go.etcd.clone()] {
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

#[test]
#[ignore = "external: Go etcd"]
fn backup_follows_a_release_that_was_chosen_after_its_base() {
    let mut cluster = start();
    let url = format!("file://{}/backup", cluster.dir.path().display());
    let snapshot = format!("{}/exported.db", cluster.dir.path().display());
    let exported_revision = || {
        let _ = std::fs::remove_file(&snapshot);
        let etcdutl = ::cluster::reference::etcdutl(etcdctl());
        let printed = run(&etcdutl, &["backup", "export", &url, &snapshot, "--write-out=json"], "");
        serde_json::from_slice::<serde_json::Value>(&printed.out).ok()?["revision"].as_i64()
    };
    let flags = [&format!("--backup-url={url}"), "--backup-unencrypted", "--backup-interval=100ms"];
    cluster.members[BALSA].flags.extend(flags.map(String::from));
    for release in ["3.5.33", "3.5.1"] {
        cluster.stop(BALSA);
        switch(&mut cluster, BALSA, release);
        cluster.restart(BALSA);
        eventually("a base", || exported_revision() == Some(1));
    }

    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    eventually("the txn is restored", || exported_revision() == Some(2));
}

#[test]
#[ignore = "external: Go etcd"]
fn member_that_joins_after_the_switch_gives_old_entries_their_old_results() {
    let mut cluster = Cluster::start(&[&go_etcd_3_5_1().etcd], &["--bcrypt-cost=4"]);
    enable_auth(&cluster);
    assert_eq!(send(&cluster, 0, &put("k", true)), Ok(()));
    for emulated in ["3.5.1", "3.7"] {
        cluster.stop(0);
        switch(&mut cluster, 0, emulated);
        cluster.restart(0);
    }
    let version = || cluster::http_get(cluster.members[0].ports.client, "/version").unwrap_or_default();
    eventually("the cluster version rises", || version().contains(r#""etcdcluster":"3.7.0""#));

    let new = cluster.add(&balsa());
    let url = format!("--peer-urls={}", cluster.members[new].peer_url());
    cluster.ctl(0, &["--user=root:p", "member", "add", "m2", &url]);
    cluster.restart(new);
    assert_eq!(keys(&cluster, new), "k");
}
