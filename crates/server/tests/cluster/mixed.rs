//! Replaces the members of a Go etcd cluster by Balsa, and back, with the same data directories and under load.

use crate::harness::cluster::Cluster;
use crate::harness::grpc::Connection;
use crate::harness::load::Load;
use crate::harness::replace::replace_all;
use crate::harness::{balsa, go_etcd};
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
