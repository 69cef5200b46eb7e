//! What learners can do in Balsa, but not in Go etcd.

use std::path::Path;

use harness::cluster::Cluster;
use harness::health::details;
use harness::pki::{TestCa, Usage};
use harness::server::eventually;
use harness::{PATIENT, balsa, etcdctl, free_port, go_etcd, http_get, run};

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
    let promote = |user: &harness::pki::Identity| {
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

#[test]
fn promotion_warns_if_the_data_of_the_learner_is_unknown() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    let (learner, id) = add_learner(&mut cluster, &balsa());
    start_learner(&mut cluster, learner);
    let endpoint = cluster.members[learner].ports.endpoint();
    eventually("the learner has published its URL", || {
        cluster.ctl(0, &["member", "list"]).contains(&endpoint)
    });
    cluster.signal(learner, "STOP");
    let printed = cluster.ctl_of(&[0], &["--dial-timeout=60s", "member", "promote", &id]);
    assert!(printed.err.contains("has not reported the state of its data"), "{printed:?}");
}

/// Returns the exit code and all output of a comparison.
fn explain(cluster: &Cluster) -> (Option<i32>, String) {
    let printed = cluster.ctl_of(&[0], &[PATIENT, "endpoint", "hashkv", "--cluster", "--explain"]);
    (printed.code, format!("{}{}", String::from_utf8_lossy(&printed.out), printed.err))
}

/// Starts a voter with etcd's corruption checks, and an equal learner whose quota is exceeded. They have revision 2.
fn voter_and_learner(voter: &Path, is_3_5: bool) -> (Cluster, usize, String) {
    let checks = match is_3_5 {
        true => ["--experimental-corrupt-check-time=1s", "--experimental-initial-corrupt-check"],
        false => ["--corrupt-check-time=1s", "--feature-gates=InitialCorruptCheck=true"],
    };
    let mut cluster = Cluster::unstarted(&[voter], &["--strict-reconfig-check=false"]);
    cluster.members[0].flags.extend(checks.map(String::from));
    cluster.restart(0);
    cluster.ctl(0, &["put", "fixed", "precious"]);

    let (learner, id) = add_learner(&mut cluster, &balsa());
    cluster.members[learner].flags.push("--quota-backend-bytes=1".into());
    if is_3_5 {
        cluster.members[learner].flags.push("--emulated-version=3.5".into());
    }
    start_learner(&mut cluster, learner);
    eventually("the learner is equal", || explain(&cluster).0 == Some(0));
    (cluster, learner, id)
}

fn go_voter_and_learner() -> (Cluster, usize, String) {
    let go = go_etcd();
    let version = run(&go.etcd, &["--version"], "").out;
    voter_and_learner(&go.etcd, version.starts_with(b"etcd Version: 3.5."))
}

/// Gives a stopped learner another value at revision 2, with valid checksums.
fn falsify(cluster: &Cluster, learner: usize) {
    let path = cluster.members[learner].data_dir.join("member/snap/db");
    let mut db = std::fs::read(&path).expect("the database");
    while let Some(at) = db.windows(8).position(|bytes| bytes == b"precious") {
        db[at] ^= 1;
    }
    backend::bolt::reseal(&mut db);
    std::fs::write(path, db).expect("a write");
}

/// Gives the learner another value. Checks that the tools notice it, and that the voter goes on.
fn check_differing_learner(cluster: &mut Cluster, learner: usize, id: &str, state: &str) {
    cluster.stop(learner);
    assert_eq!(explain(cluster).0, Some(1));
    falsify(cluster, learner);
    start_learner(cluster, learner);

    eventually("the learner notices the difference", || details(cluster, learner)["data"]["state"] == state);
    let (code, text) = explain(cluster);
    assert!(code == Some(1) && text.contains("\"fixed\" differs in value"), "{text}");
    assert!(!text.contains("equal in"), "{text}");
    let refused = cluster.ctl_of(&[0], &[PATIENT, "member", "promote", id]);
    assert!(refused.err.contains("the data of this learner is damaged or differs"), "{refused:?}");

    let checks = || cluster.log(0).matches("finished peer corruption check").count();
    let before = checks();
    eventually("the voter checks its peers", || checks() >= before + 2);
    cluster.ctl(0, &["put", "after", "1"]);
    assert_eq!(cluster.ctl(0, &["alarm", "list"]), "");
}

#[test]
fn differing_learner_is_reported_and_raises_no_alarm() {
    let (mut cluster, learner, id) = voter_and_learner(&balsa(), false);
    check_differing_learner(&mut cluster, learner, &id, "disputed");
}

#[test]
#[ignore = "external: Go etcd"]
fn learner_compares_itself_with_go_etcd_and_cannot_stop_it() {
    let (mut cluster, learner, id) = go_voter_and_learner();
    eventually("the learner has compared", || explain(&cluster).1.contains(", up to revision 2\n"));

    cluster.ctl(0, &["put", "other", "1"]);
    cluster.ctl(0, &["compaction", "--physical", "3"]);
    eventually("the learner compares at the compact revision", || {
        explain(&cluster).1.contains(" comparisons, up to revision 3\n")
    });

    cluster.ctl(0, &["put", "other", "2"]);
    check_differing_learner(&mut cluster, learner, &id, "damaged");
    cluster.stop(0);
    cluster.restart(0);
    cluster.ctl(0, &["put", "after", "2"]);
}

#[test]
#[ignore = "external: Go etcd"]
fn differing_hash_of_a_compacted_store_counts_only_once_it_has_a_key() {
    let (mut cluster, learner, _) = go_voter_and_learner();
    // The deleted value stays in the history, and so in the hash.
    cluster.ctl(0, &["compaction", "--physical", "1"]);
    cluster.ctl(0, &["del", "fixed"]);
    eventually("the learner has no key", || matches!(cluster.hash(learner), Some((3, _))));
    cluster.stop(learner);
    falsify(&cluster, learner);
    start_learner(&mut cluster, learner);

    eventually("the learner is undecided", || {
        let data = details(&cluster, learner)["data"].take();
        assert_ne!(data["state"], "damaged", "{data}");
        data["go_comparisons"]["problem"].to_string().contains("a compacted store without keys")
    });

    cluster.ctl(0, &["put", "other", "1"]);
    eventually("the difference counts", || details(&cluster, learner)["data"]["state"] == "damaged");
}

#[test]
fn comparison_skips_a_learner_that_has_not_started() {
    let binary = balsa();
    let mut cluster = Cluster::start(&[binary.as_path(); 2], &["--strict-reconfig-check=false"]);
    add_learner(&mut cluster, &binary);
    let (code, text) = explain(&cluster);
    assert!(code == Some(0) && text.contains(": the learner has not started"), "{text}");
}

#[test]
#[ignore = "external: Go etcd"]
fn comparison_skips_a_go_learner() {
    let go = go_etcd();
    let mut cluster = Cluster::start(&[go.etcd.as_path(); 2], &["--strict-reconfig-check=false"]);
    let (learner, _) = add_learner(&mut cluster, &go.etcd);
    // Go etcd exits if the voter that it asks does not list it yet. A linearizable read waits for that entry.
    cluster.ctl(1, &["get", "key"]);
    cluster.spawn(learner);
    eventually("the learner is skipped", || {
        let (code, text) = explain(&cluster);
        code == Some(0) && text.contains(": learners do not return hashes")
    });
}
