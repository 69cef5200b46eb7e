//! Restores and forced starts keep acknowledged writes, and let no watcher miss a change.

use std::fs;

use super::contradictions::join;
use harness::cluster::Cluster;
use harness::{balsa, etcdctl, run, run_until};

fn save(cluster: &Cluster, name: &str) -> String {
    let path = cluster.dir.path().join(name).display().to_string();
    cluster.ctl(0, &["snapshot", "save", &path]);
    path
}

/// Replaces the only member with a restored one, and returns its cluster id and its revision.
fn restore(cluster: &mut Cluster, snapshot: &str, flags: &[&str]) -> (u64, i64) {
    cluster.kill(0);
    fs::remove_dir_all(&cluster.members[0].data_dir).expect("a data directory");
    let identity = cluster.members[0].restore_flags(&cluster.initial());
    let args = ["snapshot", "restore", snapshot].into_iter().chain(identity.iter().map(String::as_str));
    let restored = run(etcdctl(), &Vec::from_iter(args.chain(flags.iter().copied())), "");
    assert_eq!(restored.code, Some(0), "{}", restored.err);
    assert_eq!(restored.err.contains("--bump-revision=0 keeps the history"), flags.is_empty());
    cluster.restart(0);
    header(cluster)
}

fn header(cluster: &Cluster) -> (u64, i64) {
    let response: serde_json::Value =
        serde_json::from_str(&cluster.ctl(0, &["get", "a", "-wjson"])).expect("JSON");
    let header = &response["header"];
    (header["cluster_id"].as_u64().expect("an id"), header["revision"].as_i64().expect("a revision"))
}

fn assert_canceled(cluster: &Cluster, at: usize, start_revision: i64) {
    let watched = cluster.ctl_of(&[at], &["watch", "a", &format!("--rev={start_revision}")]);
    assert!(watched.err.contains("required revision has been compacted"), "{}", watched.err);
}

#[test]
fn plain_restore_raises_the_revision_and_derives_the_cluster_id_from_the_keys() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    let (original_id, _) = header(&cluster);
    let empty = save(&cluster, "empty");
    // The snapshots have the same revision and the same last record.
    let [one, other] = ["one", "other"].map(|value| {
        restore(&mut cluster, &empty, &["--bump-revision=0"]);
        cluster.ctl(0, &["put", "a", value]);
        cluster.ctl(0, &["put", "z", "last"]);
        save(&cluster, value)
    });

    let (id, revision) = restore(&mut cluster, &one, &[]);
    assert_eq!(revision, 1_000_000_004);
    assert_canceled(&cluster, 0, 104);
    // Scripts that free space compact at the current revision, and stop at an error.
    cluster.ctl(0, &["compact", "--physical", &revision.to_string()]);
    assert_eq!(restore(&mut cluster, &one, &[]).0, id);
    assert!(![id, original_id].contains(&restore(&mut cluster, &other, &[]).0) && id != original_id);

    assert_eq!(restore(&mut cluster, &one, &["--bump-revision=7", "--mark-compacted"]), (original_id, 10));
    assert_canceled(&cluster, 0, 9);
    assert_eq!(restore(&mut cluster, &one, &["--mark-compacted=false"]), (original_id, 3));
}

#[test]
fn watcher_that_is_ahead_is_canceled_only_after_a_restore() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    let snapshot = save(&cluster, "snapshot");
    let endpoint = format!("--endpoints={}", cluster.members[0].endpoint());
    std::thread::scope(|scope| {
        let watcher = scope.spawn(|| run_until(etcdctl(), &[&endpoint, "watch", "a", "--rev=4"], 3));
        cluster.wait_log(0, "watchers wait for a revision");
        ["1", "2", "3"].into_iter().for_each(|value| drop(cluster.ctl(0, &["put", "a", value])));
        assert_eq!(watcher.join().expect("no panic").out, b"PUT\na\n3\n");
    });

    restore(&mut cluster, &snapshot, &["--bump-revision=0"]);
    cluster.ctl(0, &["put", "a", "new"]);
    assert_canceled(&cluster, 0, 5);
    cluster.kill(0);
    cluster.restart(0);
    assert_canceled(&cluster, 0, 5);
}

#[test]
fn forced_start_keeps_acknowledged_writes_and_acts_once() {
    let mut cluster = Cluster::start_balsa(3, &["--strict-reconfig-check=false"]);
    cluster.move_leader(0);
    cluster.ctl(0, &["put", "a", "acknowledged"]);
    (0..3).for_each(|at| cluster.kill(at));
    cluster.members.drain(1..).for_each(|lost| fs::remove_dir_all(&lost.data_dir).expect("a data directory"));
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.restart(0);
    assert_eq!(cluster.ctl(0, &["get", "a"]), "a\nacknowledged\n");

    let joined = join(&mut cluster, &balsa(), &[]);
    assert_canceled(&cluster, joined, 100);

    cluster.kill(0);
    cluster.kill(joined);
    cluster.spawn(0);
    cluster.wait_log(0, "there is no quorum, and --force-new-cluster is ignored");
    let diagnosis = String::from_utf8(cluster.ctl_of(&[0], &["diagnostic"]).out).expect("text");
    assert!(
        diagnosis.contains("further starts ignore it") && diagnosis.contains("etcdutl recover"),
        "{diagnosis}"
    );
    cluster.restart(joined);
    assert_eq!(cluster.ctl(0, &["member", "list"]).lines().count(), 2);
}
