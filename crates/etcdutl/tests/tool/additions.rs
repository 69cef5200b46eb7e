//! Commands that Go's etcdutl does not have.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, Options};
use cluster::process;
use disk::OsDisk;
use serde_json::Value;

use super::fixture::{balsa, ctl, etcdctl, etcdutl, fill, run, save, start, try_run};

/// Runs the tool with `-w json` and returns the objects of its output lines.
fn objects(args: &str, dir: &Path) -> Vec<Value> {
    let args: Vec<&str> = args.split(' ').chain(["-w", "json"]).collect();
    run(etcdutl(), &args, dir).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns one field of each object, as text.
fn column(objects: &[Value], field: &str) -> String {
    let text = |object: &Value| object[field].as_str().map_or(object[field].to_string(), str::to_owned);
    objects.iter().map(text).collect::<Vec<_>>().join(" ")
}

#[test]
fn files_of_a_member_are_checked_and_printed() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let audit = format!("--audit-log={}", dir.join("audit.log").display());
    let mut cluster = start(&balsa(), 1, dir, &[audit]);
    fill(&cluster);
    save(&cluster, &dir.join("snapshot.db"));
    ctl(&cluster, &["del", "key8", "key9"]);
    ctl(&cluster, &["put", "other", "x"]);
    ctl(&cluster, &["member", "list"]);
    cluster.members[0].stop().unwrap();

    for path in ["m1", "snapshot.db"] {
        let report = run(etcdutl(), &["check", path], dir);
        let revision = if path == "m1" { 36 } else { 34 };
        assert!(
            report.contains(&format!("revision {revision},")) && report.contains("no problems found"),
            "{report}"
        );
    }
    let log = &objects("check m1", dir)[0]["log"];
    assert!(log["last_index"].as_u64().unwrap() > 34, "{log}");

    let puts = objects("dump wal m1 --kind put --prefix key1", dir);
    assert_eq!(
        (column(&puts, "key"), column(&puts, "value")),
        ("key1 key1 key1".into(), "value1 value11 value21".into())
    );
    assert_eq!(column(&objects("dump wal m1 --from-index 4 --to-index 6", dir), "index"), "4 5 6");
    let deletes = column(&objects("dump wal m1 --kind delete_range --prefix key85", dir), "key");
    assert_eq!(deletes, "key8", "the range from key8 to key9 includes key85");
    let kinds = column(&objects("dump wal m1", dir), "kind");
    let all = format!("--kind={}", kinds.replace(' ', ","));
    assert_eq!(column(&objects(&format!("dump wal m1 {all}"), dir), "kind"), kinds);
    let (_, error, code) = try_run(etcdutl(), &["dump", "wal", "m1", "--kind=put,nosuch"], dir);
    assert!(code != 0 && error.contains("unknown kind \"nosuch\"; use alarm, "), "{error}");
    for kind in [
        "metadata",
        "state",
        "conf_change",
        "cluster_version_set",
        "compaction",
        "lease_grant",
        "auth_user_add",
    ] {
        assert!(kinds.contains(kind), "{kind}: {kinds}");
    }

    let records = objects("dump db m1 --prefix key1", dir);
    assert_eq!(
        column(&records, "mod_revision"),
        "3 13 23",
        "revision 3 was the latest one when 12 was compacted"
    );
    let records = objects("dump db snapshot.db --from-revision 32", dir);
    assert_eq!(column(&records, "key"), "key3 leased key4");
    let everything = run(etcdutl(), &["dump", "db", "m1"], dir);
    assert!(everything.contains("bucket=\"authUsers\" user=\"alice\""), "{everything}");
    assert!(!everything.contains("$2a$"), "hashes of passwords are omitted");

    let wal_dir = "restored/../restored/member/wal";
    let args = ["snapshot", "restore", "snapshot.db", "--data-dir", "restored", "--wal-dir", wal_dir];
    run(etcdutl(), &args, dir);
    run(etcdutl(), &["check", "restored"], dir);
    let snapshots = objects("dump snap restored", dir);
    assert_eq!((column(&snapshots, "index"), column(&snapshots, "term")), ("1".into(), "1".into()));
    assert_eq!(snapshots[0]["members"][0]["peerURLs"][0], "http://localhost:2380");

    let report = run(etcdutl(), &["audit", "verify", "audit.log"], dir);
    assert!(report.contains("complete and unchanged"), "{report}");
    let json = &objects("audit verify audit.log", dir)[0];
    assert!(report.contains(&format!("hash {}", json["last_hash"].as_str().unwrap())), "{json}");
    let text = std::fs::read_to_string(dir.join("audit.log")).unwrap();
    std::fs::write(dir.join("changed.log"), text.replacen("key1", "key2", 1)).unwrap();
    let (_, error, code) = try_run(etcdutl(), &["audit", "verify", "changed.log"], dir);
    assert!(code == 1 && error.contains("changed.log") && error.contains("line"), "{error}");
}

#[test]
fn data_of_etcd_3_8_is_refused_with_the_way_to_downgrade_it() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = start(&balsa(), 1, dir, &[]);
    fill(&cluster);
    cluster.members[0].stop().unwrap();
    let db = dir.join("m1/member/snap/db");
    let mut backend = Backend::open(Arc::new(OsDisk), &db, Options::default()).unwrap();
    backend.put(Bucket::Meta, "storageVersion".into(), "3.8.0".into());
    backend.put(Bucket::Cluster, "clusterVersion".into(), "3.8.0".into());
    backend.commit().unwrap();
    drop(backend);
    std::fs::copy(&db, dir.join("snapshot.db")).unwrap();

    for command in [
        "snapshot restore snapshot.db --skip-hash-check --data-dir new",
        "snapshot restore m1/member/snap/db --skip-hash-check --data-dir new",
        "salvage m1 --data-dir new",
        "check snapshot.db",
        "check m1",
    ] {
        let (out, err, code) = try_run(etcdutl(), &Vec::from_iter(command.split(' ')), dir);
        let printed = out + &err;
        assert!(code != 0 && printed.contains("'etcdctl downgrade enable 3.7'"), "{command}: {printed}");
        assert!(!dir.join("new/member").exists(), "{command}");
    }
}

#[test]
fn migrated_member_starts_with_all_data() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = start(&balsa(), 1, dir, &[]);
    fill(&cluster);
    cluster.members[0].stop().unwrap();
    let has_version = || column(&objects("dump db m1 --bucket meta", dir), "key").contains("storageVersion");
    assert!(has_version());
    run(etcdutl(), &["migrate", "--data-dir", "m1", "--target-version", "3.5"], dir);
    assert!(!has_version(), "etcd 3.5 stores no version");
    cluster.restart(0).unwrap();
    assert_eq!(ctl(&cluster, &["get", "key1", "--print-value-only"]), "value21\n");
}

#[test]
#[ignore = "external: script"]
fn long_tasks_show_their_progress_in_a_terminal_only() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let snap = dir.join("m1/member/snap");
    std::fs::create_dir_all(&snap).unwrap();
    Backend::open(Arc::new(OsDisk), &snap.join("db"), Options::default()).unwrap().commit().unwrap();
    for (line, bar) in [
        ("check m1/member/snap/db", "checking pages and records ["),
        ("hashkv m1/member/snap/db", "reading records ["),
        ("defrag --data-dir m1", "defragmenting ["),
    ] {
        // `script` runs a command in a terminal.
        let mut script = process::command("script");
        script.args(["-qec", &format!("{} {line}", etcdutl().display()), "/dev/null"]);
        let printed = process::output(script.current_dir(dir).env("TERM", "xterm"), "").unwrap();
        assert!(String::from_utf8_lossy(&printed.stdout).contains(bar), "{line}: {printed:?}");
        let (_, error, code) = try_run(etcdutl(), &line.split(' ').collect::<Vec<_>>(), dir);
        assert!(code == 0 && !error.contains(bar), "{line}: {error}");
    }
}

#[test]
fn dumps_escape_control_characters_without_changing_the_json() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let key = "a\x1b\x7f\u{9b}\u{202e}";
    let mut cluster = start(&balsa(), 1, dir, &[]);
    ctl(&cluster, &["put", key, key]);
    cluster.members[0].stop().unwrap();
    for kind in ["db", "wal"] {
        let text = run(etcdutl(), &["dump", kind, "m1"], dir);
        assert_eq!(text.matches(r"a\u001b\u007f\u009b\u202e").count(), 2, "{text}");
    }
    assert_eq!(column(&objects("dump db m1 --bucket key", dir), "key"), key);
}

#[test]
fn dumps_decode_kubernetes_values_on_request() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let pod = "k8s\0\x0a\x09\x0a\x02v1\x12\x03Pod\x12\x07\x0a\x05\x0a\x03web";
    let encrypted = "k8s:enc:aescbc:v1:key1:abc";
    let mut cluster = start(&balsa(), 1, dir, &[]);
    let mut txn = process::command(etcdctl());
    txn.args(["--endpoints", &cluster.endpoints(), "txn"]);
    process::output(&mut txn, &format!("\nput /pod {}\n\n\n", golang::quote(pod))).unwrap();
    ctl(&cluster, &["put", "/secret", encrypted]);
    cluster.members[0].stop().unwrap();

    assert_eq!(objects("dump db m1 --prefix /", dir)[0]["value"], pod);
    let db = objects("dump db m1 --prefix / --decode", dir);
    let wal = objects("dump wal m1 --prefix / --decode", dir);
    assert_eq!(db[0]["value"]["metadata"]["name"], "web");
    assert_eq!(wal[0]["success"][0]["put"]["value"], db[0]["value"]);
    for record in [&db[1], &wal[1]] {
        assert_eq!(record["value"], encrypted);
        assert_eq!(record["value_note"], r#"encrypted by the API server: provider "aescbc:v1", key "key1""#);
    }
}
