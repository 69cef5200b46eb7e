//! A member asks its peers before it begins a cluster.

use std::fs;

use harness::cluster::Cluster;
use harness::{balsa, etcdctl, run};

/// Returns members that have not started, and a snapshot in which `owner` is `alice`.
fn with_snapshot(count: usize) -> (Cluster, String) {
    let cluster = Cluster::unstarted(&vec![balsa().as_path(); count], &[]);
    let snapshot = cluster.dir.path().join("snapshot").display().to_string();
    let source = Cluster::start_balsa(1, &[]);
    source.ctl(0, &["put", "owner", "alice"]);
    source.ctl(0, &["snapshot", "save", &snapshot]);
    (cluster, snapshot)
}

fn restore(snapshot: &str, flags: &[String]) {
    let args = ["snapshot", "restore", snapshot].into_iter().chain(flags.iter().map(String::as_str));
    let restored = run(etcdctl(), &Vec::from_iter(args), "");
    assert_eq!(restored.code, Some(0), "{}", restored.err);
}

fn list_only_itself(cluster: &mut Cluster, at: usize) {
    let flag = format!("--initial-cluster={}", cluster.members[at].entry());
    cluster.members[at].flags.push(flag);
}

fn owner(cluster: &Cluster, at: usize) -> String {
    cluster.ctl(at, &["get", "owner", "--print-value-only"]).trim().to_owned()
}

#[test]
fn second_node_that_was_restored_alone_waits_until_it_is_restored_with_the_first() {
    let (mut cluster, snapshot) = with_snapshot(2);
    for member in &cluster.members {
        restore(&snapshot, &[format!("--data-dir={}", member.data_dir.display())]);
    }
    list_only_itself(&mut cluster, 0);
    cluster.restart(0);
    cluster.spawn(1);
    let log = cluster.wait_log(1, "was restored as a cluster of one");
    assert!(log.contains(&cluster.initial()) && !log.contains("ready to serve client requests"), "{log}");

    // The waiting member notices its new files.
    cluster.kill(0);
    for member in &cluster.members {
        let new = member.data_dir.with_extension("new");
        let mut flags = member.restore_flags(&cluster.initial());
        flags.push(format!("--data-dir={}", new.display()));
        restore(&snapshot, &flags);
        fs::rename(&member.data_dir, member.data_dir.with_extension("old")).expect("a data directory");
        fs::rename(&new, &member.data_dir).expect("a restored directory");
    }
    cluster.restart(0);
    cluster.wait(1);
    cluster.ctl(0, &["put", "owner", "bob"]);
    assert_eq!(owner(&cluster, 1), "bob");
}

#[test]
fn empty_members_wait_beside_a_restored_one_until_they_are_restored_too() {
    let (mut cluster, snapshot) = with_snapshot(3);
    restore(&snapshot, &cluster.members[0].restore_flags(&cluster.initial()));
    cluster.spawn(0);
    cluster.wait_log(0, "serving peer traffic");
    for at in [1, 2] {
        cluster.spawn(at);
        cluster.wait_log(at, "it would bootstrap an empty cluster");
    }

    restore(&snapshot, &cluster.members[1].restore_flags(&cluster.initial()));
    cluster.wait(1);
    assert_eq!(owner(&cluster, 1), "alice");
    assert!(!cluster.members[2].wal_path().exists());
}

#[test]
fn new_replicas_wait_for_a_cluster_that_serves_without_them_and_then_join_it() {
    let mut cluster = Cluster::unstarted(&[&balsa(), &balsa()], &[]);
    list_only_itself(&mut cluster, 0);
    cluster.restart(0);
    cluster.ctl(0, &["put", "owner", "alice"]);
    cluster.spawn(1);
    cluster.wait_log(1, "etcdctl member add");

    let urls = format!("--peer-urls={}", cluster.members[1].peer_url());
    cluster.ctl(0, &["member", "add", &cluster.members[1].name, &urls]);
    cluster.wait_log(1, "has added it");
    cluster.kill(1);
    cluster.members[1].flags.push("--initial-cluster-state=existing".into());
    cluster.restart(1);
    assert_eq!(owner(&cluster, 1), "alice");
}

#[test]
fn cluster_is_recreated_one_member_at_a_time_while_its_old_members_run() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    cluster.ctl(0, &["put", "owner", "alice"]);
    for at in 0..3 {
        cluster.kill(at);
        fs::remove_dir_all(&cluster.members[at].data_dir).expect("a data directory");
        cluster.members[at].flags.push("--initial-cluster-token=second".into());
        cluster.spawn(at);
        harness::server::eventually("the member bootstraps", || cluster.members[at].wal_path().exists());
    }
    (0..3).for_each(|at| cluster.wait(at));
    assert_eq!(owner(&cluster, 2), "");
}

#[test]
fn forced_start_acts_again_after_a_join_has_failed() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    cluster.ctl(0, &["put", "owner", "alice"]);
    cluster.kill(0);
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.restart(0);
    cluster.ctl(0, &["member", "add", "mistyped", "--peer-urls=http://127.0.0.1:1"]);

    cluster.kill(0);
    cluster.restart(0);
    assert_eq!(owner(&cluster, 0), "alice");
    assert_eq!(cluster.ctl(0, &["member", "list"]).lines().count(), 1);
}

#[test]
fn first_member_beyond_loopback_creates_no_files_while_its_old_cluster_calls() {
    let mut cluster = Cluster::unstarted(&[&balsa()], &["--strict-reconfig-check=false"]);
    // Linux connects this address to loopback.
    let url = format!("http://0.0.0.0:{}", cluster.members[0].peer_port);
    let name = cluster.members[0].name.clone();
    cluster.members[0]
        .flags
        .extend([format!("--initial-advertise-peer-urls={url}"), format!("--initial-cluster={name}={url}")]);
    cluster.restart(0);
    let second = cluster.add(&balsa());
    let members = format!("--initial-cluster={name}={url},{}", cluster.members[second].entry());
    cluster.members[second].flags.push(members);
    cluster
        .ctl(0, &["member", "add", "second", &format!("--peer-urls={}", cluster.members[second].peer_url())]);
    cluster.restart(second);

    cluster.kill(0);
    fs::remove_dir_all(&cluster.members[0].data_dir).expect("a data directory");
    cluster.spawn(0);
    cluster.wait_log(0, "would bootstrap a second cluster");
    assert!(!cluster.members[0].data_dir.join("member/wal").exists());

    cluster.kill(second);
    cluster.wait(0);
}
