//! Continuous backups of real clusters.

use std::path::Path;

use cluster::{Cluster, Setup, eventually, http_get};
use serde_json::Value;

use super::fixture::{balsa, ctl, etcdutl, fill, go_etcd, hashes, run, try_run};

pub fn url(dir: &Path) -> String {
    format!("file://{}/backup", dir.display())
}

/// Runs `etcdutl backup` on the backup and the key file in `dir`.
pub fn try_tool(dir: &Path, command: &str, args: &[&str]) -> (String, String, i32) {
    try_run(etcdutl(), &[&["backup", command, &url(dir), "--key-file=key"], args].concat(), dir)
}

pub fn tool(dir: &Path, command: &str, args: &[&str]) -> Value {
    let (out, err, code) = try_tool(dir, command, &[args, &["-w=json"]].concat());
    assert_eq!(code, 0, "{out}{err}");
    serde_json::from_str(&out).unwrap()
}

/// Prepares a cluster with a backup. Go etcd ignores the variables.
pub fn prepare(dir: &Path, setup: Setup, variables: &[(&str, &str)]) -> Cluster {
    if !dir.join("key").exists() {
        run(etcdutl(), &["backup", "keygen", "key"], dir);
    }
    let (url, key) = (url(dir), dir.join("key"));
    let defaults = [
        ("ETCD_BACKUP_URL", &*url),
        ("ETCD_BACKUP_KEY_FILE", key.to_str().unwrap()),
        ("ETCD_BACKUP_INTERVAL", "100ms"),
    ];
    let mut cluster = Cluster::prepare(setup).unwrap();
    let variables =
        defaults.iter().chain(variables).map(|(name, value)| (name.to_string(), value.to_string()));
    cluster.members.iter_mut().for_each(|member| member.variables.extend(variables.clone()));
    cluster
}

pub fn start(dir: &Path, count: usize, variables: &[(&str, &str)]) -> Cluster {
    let mut cluster = prepare(dir, Setup::new(&balsa(), count, dir), variables);
    cluster.start_all().unwrap();
    cluster
}

pub fn health(cluster: &Cluster, member: usize) -> Value {
    let page = http_get(cluster.members[member].ports.client, "/health?detailed=true").unwrap_or_default();
    page.find('{')
        .map_or(Value::Null, |at| serde_json::from_str::<Value>(&page[at..]).unwrap()["backup"].take())
}

fn status(cluster: &Cluster, member: usize) -> Value {
    serde_json::from_str::<Value>(&ctl(cluster, &["endpoint", "status", "-w=json"])).unwrap()[member]["Status"].take()
}

/// Waits until the last member knows that all acknowledged writes can be restored.
pub fn wait_shipped(cluster: &Cluster) {
    let index =
        (0..cluster.members.len()).filter_map(|member| status(cluster, member)["raftIndex"].as_u64()).max();
    eventually("the backup is complete", || {
        let health = health(cluster, cluster.members.len() - 1);
        health["has_base"] == true && health["index"].as_u64() >= index && health["lag_seconds"] == 0.0
    });
}

pub fn timelines(dir: &Path) -> Vec<u64> {
    tool(dir, "list", &[]).as_array().unwrap().iter().map(|span| span["timeline"].as_u64().unwrap()).collect()
}

/// Checks that two competing timelines are whole, and that `verify` asks for one of them, as a restore does.
pub fn assert_only_the_choice_of_a_timeline_fails(dir: &Path) {
    let (out, err, code) = try_tool(dir, "verify", &[]);
    assert!(code == 1 && out.contains("choose one with --timeline"), "{out}{err}");
    assert_eq!(out.matches("problem: ").count(), 1, "{out}");
    for timeline in [1, 2] {
        assert_eq!(
            tool(dir, "verify", &[&format!("--timeline={timeline}")])["reached"]["timeline"],
            timeline
        );
    }
}

#[test]
fn backup_has_no_gap_after_crashes_and_equals_the_cluster() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, mut cluster) =
        (scratch.path(), start(scratch.path(), 3, &[("ETCD_BACKUP_BASE_INTERVAL", "1s")]));
    wait_shipped(&cluster);
    fill(&cluster);
    for member in 0..3 {
        cluster.members[member].kill();
        cluster.restart(member).unwrap();
        ctl(&cluster, &["put", "after", "crash"]);
    }
    wait_shipped(&cluster);
    assert_eq!(timelines(dir), [1]);
    tool(dir, "verify", &[]);
    tool(dir, "export", &["s.db"]);
    let hashed: Value = serde_json::from_str(&run(etcdutl(), &["hashkv", "s.db", "-w=json"], dir)).unwrap();
    assert_eq!(hashed["hash"], hashes(&cluster)[2]);
}

#[test]
#[ignore = "external: Go etcd"]
fn follower_ships_under_a_go_leader_and_go_restores_the_export() {
    let go = go_etcd();
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let setup = Setup { programs: vec![go.etcd.clone(), balsa()], ..Setup::new(&go.etcd, 2, dir) };
    let mut cluster = prepare(dir, setup, &[("ETCD_EMULATED_VERSION", &go.version())]);
    cluster.start_all().unwrap();
    ctl(
        &cluster,
        &["move-leader", &golang::hex(status(&cluster, 0)["header"]["member_id"].as_u64().unwrap())],
    );
    wait_shipped(&cluster);
    cluster.members[1].kill();
    cluster.restart(1).unwrap();
    fill(&cluster);
    wait_shipped(&cluster);
    assert_eq!(timelines(dir), [1]);
    tool(dir, "export", &["s.db"]);

    let mut restored = Cluster::prepare(Setup::new(&go.etcd, 1, &dir.join("restored"))).unwrap();
    let flags = restored.members[0].restore_flags(&restored.initial());
    let flags = Vec::from_iter(flags.iter().map(String::as_str));
    run(&go.etcdutl, &[&["snapshot", "restore", "s.db"][..], &flags].concat(), dir);
    restored.start_all().unwrap();
    for args in [&["get", "", "--prefix"][..], &["user", "list"], &["lease", "list"]] {
        assert_eq!(ctl(&restored, args), ctl(&cluster, args));
    }
}

#[test]
fn stop_ships_the_rest_and_a_clone_gets_its_own_timeline() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, mut cluster) = (scratch.path(), start(scratch.path(), 1, &[]));
    let data_dir = cluster.members[0].data_dir.clone();
    wait_shipped(&cluster);
    cluster.members[0].stop().unwrap();
    run(Path::new("cp"), &["-r", data_dir.to_str().unwrap(), "clone"], dir);
    cluster.members[0].variables.push(("ETCD_BACKUP_INTERVAL".into(), "1h".into()));
    cluster.restart(0).unwrap();
    ctl(&cluster, &["put", "original", "x"]);
    cluster.members[0].stop().unwrap();

    cluster.members[0].variables.pop();
    cluster.members[0].data_dir = dir.join("clone");
    cluster.restart(0).unwrap();
    ctl(&cluster, &["put", "clone", "x"]);
    wait_shipped(&cluster);
    assert_eq!(timelines(dir), [1, 2]);
    assert!(try_tool(dir, "export", &["s.db", "--at-revision=2"]).1.contains("choose one with --timeline"));
    assert!(try_tool(dir, "log", &["--timeline=1"]).0.ends_with("revision 2 put \"original\"\n"));
    for (timeline, has_ended) in [("--timeline=1", true), ("--timeline=2", false)] {
        let (out, err, code) = try_tool(dir, "verify", &[timeline]);
        assert_eq!((code, err.contains("seems to have ended")), (0, has_ended), "{out}{err}");
    }

    // Cluster id, term and revision are equal, so only the entries tell which timeline is the original's.
    let backup = format!("--backup-url={}", url(dir));
    let salvage = ["salvage", data_dir.to_str().unwrap(), "--dry-run", backup.as_str(), "--key-file=key"];
    let (_, err, code) = try_run(etcdutl(), &salvage, dir);
    assert!(code == 1 && err.contains("timeline 1 of the backup fits this member"), "{err}");
    for (timeline, is_replaced) in [("--timeline=1", false), ("--timeline=2", true)] {
        let (out, err, code) = try_run(etcdutl(), &[&salvage[..], &[timeline]].concat(), dir);
        assert_eq!((code, out.contains("The data is that of the backup")), (0, is_replaced), "{out}{err}");
    }
    // Whether the clone seems to continue the original depends on the moment of its first base.
    if try_tool(dir, "export", &["latest.db"]).2 == 0 {
        tool(dir, "verify", &[]);
    } else {
        assert_only_the_choice_of_a_timeline_fails(dir);
    }
}

#[test]
fn old_key_is_not_needed_after_the_retention_period() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster =
        start(dir, 1, &[("ETCD_BACKUP_BASE_INTERVAL", "200ms"), ("ETCD_BACKUP_RETENTION", "500ms")]);
    wait_shipped(&cluster);
    // The first timeline keeps the old key for good.
    cluster.members[0].kill();
    std::fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
    cluster.start_all().unwrap();
    wait_shipped(&cluster);
    run(etcdutl(), &["backup", "keygen", "new"], dir);
    run(Path::new("sh"), &["-c", "cat new key > both && mv both key"], dir);
    eventually("the new key suffices", || {
        ctl(&cluster, &["put", "key", "value"]);
        try_tool(dir, "verify", &["--key-file=new"]).2 == 0
    });
    cluster.members[0].stop().unwrap();
    assert_eq!(tool(dir, "verify", &["--key-file=new"])["retired_timelines"][0], 1);
    assert_eq!(timelines(dir), [1, 2]);
}
