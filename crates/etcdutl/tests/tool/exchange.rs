//! Snapshots of Balsa and Go etcd, restored with either etcdutl for either server.

use std::fs::File;
use std::path::Path;

use cluster::{Cluster, Member, Setup, process};
use serde_json::Value;

use super::fixture::{balsa, ctl, etcdctl, etcdutl, fill, go_etcd, hashes, run, save, start, try_run};

/// Restores a snapshot to a new cluster and starts it.
fn restore(tool: &Path, snapshot: &Path, setup: Setup) -> Cluster {
    let mut cluster = Cluster::prepare(setup).unwrap();
    let keep_history = if tool == etcdutl() { &["--bump-revision=0"][..] } else { &[] };
    for member in &cluster.members {
        restore_member(tool, snapshot, member, &cluster.initial(), keep_history);
    }
    cluster.start_all().unwrap();
    cluster
}

fn restore_member(tool: &Path, snapshot: &Path, member: &Member, initial: &str, flags: &[&str]) {
    let mut args = vec!["snapshot", "restore", snapshot.to_str().unwrap()];
    let place = member.restore_flags(initial);
    args.extend(place.iter().map(String::as_str));
    args.extend(flags);
    run(tool, &args, Path::new("."));
}

#[test]
#[ignore = "external: Go etcd"]
fn snapshots_are_restored_by_each_tool_for_each_server() {
    let go = go_etcd();
    let balsa = balsa();
    let scratch = tempfile::tempdir().unwrap();
    let flags = |server: &Path| if server == balsa { go.emulation_flags() } else { Vec::new() };
    for source in [&balsa, &go.etcd] {
        let dir = scratch.path().join("source");
        let original = start(source, 1, &dir, &flags(source));
        fill(&original);
        let snapshot = scratch.path().join("snapshot.db");
        save(&original, &snapshot);
        let expected = (hashes(&original)[0], ctl(&original, &["get", "", "--prefix", "-w", "fields"]));
        let records =
            |text: &str| text.lines().filter(|line| !line.contains("ID")).collect::<Vec<_>>().join("\n");
        drop(original);
        let cases = [
            (etcdutl(), &balsa, 1),
            (etcdutl(), &balsa, 3),
            (etcdutl(), &go.etcd, 1),
            (etcdutl(), &go.etcd, 3),
            (&*go.etcdutl, &balsa, 1),
            (&*go.etcdutl, &balsa, 3),
            (&*go.etcdutl, &go.etcd, 3),
        ];
        let is_balsa = |program: &Path| program == balsa || program == etcdutl();
        for (tool, server, count) in cases {
            if ![source, tool, server].into_iter().any(is_balsa) {
                continue;
            }
            let case = format!("{} {} {} {count}", source.display(), tool.display(), server.display());
            let dir = scratch.path().join("restored");
            let mut cluster =
                restore(tool, &snapshot, Setup { flags: flags(server), ..Setup::new(server, count, &dir) });
            assert_eq!(hashes(&cluster), vec![expected.0; count], "{case}");
            let found = ctl(&cluster, &["get", "", "--prefix", "-w", "fields"]);
            assert_eq!(records(&found), records(&expected.1), "{case}");
            ctl(&cluster, &["put", "new", "value"]);
            ctl(&cluster, &["user", "get", "alice"]);
            for member in &mut cluster.members {
                member.stop().unwrap();
            }
            drop(cluster);
            std::fs::remove_dir_all(&dir).unwrap();
        }
        std::fs::remove_dir_all(&dir).unwrap();
    }
}

#[test]
fn watchers_see_no_revision_twice_after_a_restore_with_a_higher_revision() {
    watch_across_a_restore(&balsa());
}

#[test]
#[ignore = "external: Go etcd"]
fn watchers_of_go_etcd_see_no_revision_twice_after_a_restore_with_a_higher_revision() {
    watch_across_a_restore(&go_etcd().etcd);
}

fn watch_across_a_restore(server: &Path) {
    let scratch = tempfile::tempdir().unwrap();
    let etcdctl = etcdctl();
    let dir = scratch.path().join("cluster");
    let mut cluster = start(server, 1, &dir, &[]);
    fill(&cluster);
    let snapshot = dir.join("snapshot.db");
    save(&cluster, &snapshot);
    let seen = dir.join("events");
    let mut watch = process::command(&etcdctl);
    let args = ["--endpoints", &cluster.endpoints(), "watch", "late", "-w", "json"];
    let output = File::create(&seen).unwrap();
    let watcher = process::capture_in_process_group(watch.args(args)).stdout(output).spawn().unwrap();
    // These revisions are lost by the restore.
    let seen = || revisions(&std::fs::read_to_string(&seen).unwrap());
    while seen().len() < 10 {
        ctl(&cluster, &["put", "late", "x"]);
    }

    let member = &mut cluster.members[0];
    member.stop().unwrap();
    std::fs::remove_dir_all(&member.data_dir).unwrap();
    restore_member(
        etcdutl(),
        &snapshot,
        &cluster.members[0],
        &cluster.initial(),
        &["--bump-revision", "1000", "--mark-compacted"],
    );
    cluster.restart(0).unwrap();

    let error = String::from_utf8(process::finish(watcher).unwrap().stderr).unwrap();
    assert!(error.contains("required revision has been compacted"), "{}: {error}", server.display());
    // The watcher must read all keys again, and continue after the revision of the response.
    let keys: Value = serde_json::from_str(&ctl(&cluster, &["get", "", "--prefix", "-w", "json"])).unwrap();
    let next = (keys["header"]["revision"].as_i64().unwrap() + 1).to_string();
    ctl(&cluster, &["put", "late", "y"]);
    // `false` ends the command after the first event.
    let args =
        ["watch", "late", "-w", "json", "--rev", &next, "--endpoints", &cluster.endpoints(), "--", "false"];
    let (new, _, _) = try_run(&etcdctl, &args, &dir);
    let revisions = [seen(), revisions(&new)].concat();
    assert!(revisions.len() > 10 && revisions.is_sorted_by(|a, b| a < b), "{revisions:?}");
    assert_eq!(ctl(&cluster, &["get", "leased", "--print-value-only"]).trim(), "x");
}

/// Returns the revisions of the events that `watch -w json` has printed.
fn revisions(lines: &str) -> Vec<i64> {
    let responses = lines.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let events = responses.flat_map(|response| response["Events"].as_array().cloned().unwrap_or_default());
    events.filter_map(|event| event["kv"]["mod_revision"].as_i64()).collect()
}
