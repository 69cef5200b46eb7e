//! Balsa beside Go etcd and on its data. Members are replaced by Balsa, and back, with the same data directories and under load.

use cluster::http::{Request, http_get};
use harness::cluster::Cluster;
use harness::grpc::Connection;
use harness::load::Load;
use harness::replace::replace_all;
use harness::server::eventually;
use harness::{balsa, go_etcd, go_etcd_3_5_1};
use proto::etcdserverpb as pb;

#[test]
#[ignore = "external: Go etcd"]
fn members_of_a_go_cluster_are_replaced_by_balsa_and_back() {
    let go = go_etcd();
    let (ours, theirs) = (balsa(), go.etcd.clone());
    let mut cluster = Cluster::start(&[theirs.as_path(); 3], &[]);
    let load = Load::start(&cluster.endpoints());
    replace_all(&mut cluster, &load, &ours, &go.emulation_flags());
    replace_all(&mut cluster, &load, &theirs, &[]);
    load.wait_for_total(500);
    let done = load.finish();
    cluster.wait_converged();
    println!("{} writes acknowledged, {} reads: linearizable", done.acknowledged, done.reads);
}

#[test]
#[ignore = "external: Go etcd"]
fn simple_tokens_are_accepted_by_members_of_both_implementations() {
    let go = go_etcd();
    let cluster = Cluster::start(&[&go.etcd, &balsa()], &["--bcrypt-cost=4"]);
    cluster.ctl(0, &["user", "add", "root:p"]);
    cluster.ctl(0, &["user", "grant-role", "root", "root"]);
    cluster.ctl(0, &["auth", "enable"]);
    // Balsa issues tokens in the form of etcd 3.7, which 3.5.1 does not accept.
    let directions: &[_] = if go.version() == "3.5" { &[(0, 1)] } else { &[(0, 1), (1, 0)] };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    for &(issuer, verifier) in directions {
        runtime.block_on(async {
            let open = |at: usize| Connection::open(cluster.members[at].ports.client);
            let (issuer, verifier) = (open(issuer).await, open(verifier).await);
            // A linearizable read waits until the member has enabled auth. It is refused afterwards.
            let read = pb::RangeRequest { key: "a".into(), ..Default::default() };
            let range = "/etcdserverpb.KV/Range";
            let _ = issuer.unary::<pb::RangeResponse>(range, None, &read).await;
            let login = pb::AuthenticateRequest { name: "root".into(), password: "p".into() };
            let path = "/etcdserverpb.Auth/Authenticate";
            let token =
                issuer.unary::<pb::AuthenticateResponse>(path, None, &login).await.expect("a token").token;
            // Go etcd does not wait for the entry that creates the token.
            let _ = verifier.unary::<pb::RangeResponse>(range, None, &read).await;
            verifier
                .unary::<pb::RangeResponse>(range, Some(&token), &read)
                .await
                .expect("the token is valid");
        });
    }
}

#[test]
#[ignore = "external: Go etcd 3.5.1"]
fn voter_that_differs_from_a_quorum_of_go_voters_stops_serving() {
    let go = go_etcd_3_5_1();
    let mut cluster = Cluster::unstarted(&[&go.etcd, &go.etcd, &balsa()], &[]);
    cluster.members[2].flags.extend(go.emulation_flags());
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    let post = |path: &str, body: &str| {
        Request::new("POST", path)
            .close()
            .send(cluster.members[0].ports.client, body.as_bytes())
            .expect("a response")
    };
    post("/v3/maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE","memberID":1}"#);
    post("/v3/kv/txn", r#"{"success":[{"request_txn":{"success":[{"request_put":{"key":"YQ=="}}]}}]}"#);
    assert_eq!(cluster.ctl(0, &["get", "a", "--keys-only"]).trim(), "a");

    cluster.wait_log(2, "Replace it before you switch another member");
    assert_ne!(cluster.ctl_of(&[2], &["get", "a"]).code, Some(0));
}

#[test]
#[ignore = "external: Go etcd"]
fn data_of_go_etcd_gets_checksums_unasked() {
    let mut cluster = Cluster::start(&[&go_etcd().etcd], &[]);
    cluster.put_long(0, "key", 200, 300);
    cluster.stop(0);
    cluster.members[0].program = balsa();
    cluster.restart(0);
    cluster.wait_log(0, "finished automatic defragmentation");
    eventually("all pages have checksums", || {
        let metrics = http_get(cluster.members[0].ports.client, "/metrics").unwrap_or_default();
        metrics.contains("\nbalsa_data_checksummed_ratio 1\n")
    });
}
