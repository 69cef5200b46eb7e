//! What learners can do in Balsa, but not in Go etcd.

use std::path::Path;

use crate::harness::cluster::Cluster;
use crate::harness::pki::{TestCa, Usage};
use crate::harness::server::eventually;
use crate::harness::{balsa, etcdctl, free_port, http_get, run};

/// Adds a learner without starting it. Returns its number and its id.
fn add_learner(cluster: &mut Cluster, binary: &Path) -> (usize, String) {
    let at = cluster.add(binary);
    let url = format!("--peer-urls={}", cluster.members[at].peer_url());
    cluster.ctl(0, &["member", "add", &cluster.members[at].name, "--learner", &url]);
    (at, cluster.member_id_of_url(at))
}

fn start_learner(cluster: &mut Cluster, at: usize) {
    cluster.spawn(at);
    let port = cluster.members[at].ports.client;
    eventually("the learner serves clients", || {
        http_get(port, "/metrics").is_some_and(|page| page.contains("\netcd_server_is_learner 1\n"))
    });
}

fn enable_auth(cluster: &Cluster) {
    cluster.ctl(0, &["user", "add", "root:secret"]);
    cluster.ctl(0, &["user", "grant-role", "root", "root"]);
    cluster.ctl(0, &["auth", "enable"]);
}

#[test]
fn whole_cluster_with_a_learner_is_defragmented() {
    let mut cluster = Cluster::start_balsa(1, &["--strict-reconfig-check=false"]);
    let (learner, _) = add_learner(&mut cluster, &balsa());
    start_learner(&mut cluster, learner);
    assert_eq!(cluster.ctl(0, &["defrag", "--cluster"]).matches("Finished defragmenting").count(), 2);
    enable_auth(&cluster);
    let printed = cluster.ctl(0, &["--user=root:secret", "defrag", "--cluster"]);
    assert_eq!(printed.matches("Finished defragmenting").count(), 2, "{printed}");
    assert_ne!(cluster.ctl_of(&[learner], &["defrag"]).code, Some(0), "without a user");
}

#[test]
#[ignore = "external: openssl"]
fn user_known_by_certificate_promotes_a_learner_through_a_follower() {
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 2], &["--strict-reconfig-check=false"]);
    let authority = TestCa::new(cluster.dir.path(), "authority");
    let server = authority.issue("server", Usage::Both);
    let (root, guest) = (authority.issue("root", Usage::Client), authority.issue("guest", Usage::Client));
    let secure = format!("https://127.0.0.1:{}", free_port());
    cluster.members[1].tls_flags = vec![
        format!("--listen-client-urls=http://127.0.0.1:{},{secure}", cluster.members[1].ports.client),
        format!("--cert-file={}", server.cert),
        format!("--key-file={}", server.key),
        format!("--trusted-ca-file={}", authority.file()),
        "--client-cert-auth".into(),
    ];
    (0..2).for_each(|at| cluster.spawn(at));
    (0..2).for_each(|at| cluster.wait(at));
    cluster.move_leader(0);
    let (learner, id) = add_learner(&mut cluster, &binary);
    cluster.ctl(0, &["user", "add", "guest", "--no-password"]);
    enable_auth(&cluster);
    let promote = |user: &crate::harness::pki::Identity| {
        let tls = ["--cacert", &authority.file(), "--cert", &user.cert, "--key", &user.key];
        run(etcdctl(), &[&["--endpoints", &secure, "member", "promote", &id], &tls[..]].concat(), "")
    };
    eventually("the follower requires a user", || promote(&guest).err.contains("permission denied"));
    let refused = promote(&root).err;
    assert!(refused.contains("can only promote a learner member which is in sync"), "{refused}");
    start_learner(&mut cluster, learner);
    let promoted = promote(&root);
    assert_eq!(promoted.code, Some(0), "{}", promoted.err);
    let list = cluster.ctl(1, &["--user=root:secret", "member", "list"]);
    assert_eq!(list.matches(", false").count(), 3, "{list}");
}
