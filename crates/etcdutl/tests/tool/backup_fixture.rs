//! Reads `testdata/backup-v1`, intact and damaged. Every release must open that backup, so it must never be rewritten.
//!
//! Its revisions: 2 puts `a`, 3 puts `b` with a lease, 4 puts a key with control characters, 5 deletes all keys. The user
//! `alice` is added before revision 3. The key was rotated before revision 4, which caused a second base.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use super::backup::{tool, try_tool};
use super::fixture::{etcdutl, run, try_run};

fn copy() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    run(
        Path::new("cp"),
        &["-r", concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/backup-v1/."), "."],
        dir.path(),
    );
    dir
}

/// Checks that an export and a restore fail with `text`, and leave no file.
fn assert_refused(dir: &Path, flag: &str, text: &str) {
    let files = fs::read_dir(dir).unwrap().count();
    for (command, target) in [("export", "s.db"), ("restore", "--data-dir=new/data")] {
        let (out, err, code) = try_tool(dir, command, &[target, flag, "-w=json"]);
        assert!(code != 0 && out.is_empty() && err.contains(text), "{command} {flag}: {out}{err}");
        assert_eq!(fs::read_dir(dir).unwrap().count(), files);
    }
}

#[test]
fn backup_of_format_1_is_restored_by_revision_and_by_time() {
    let scratch = copy();
    let dir = scratch.path();
    assert_eq!(tool(dir, "verify", &[])["bases"], 2);
    let log = try_tool(dir, "log", &[]).0;
    assert!(log.ends_with("revision 5 delete \"\\x1b[2J\" \"a\" \"b\"\n"), "{log}");
    let third = tool(dir, "export", &["3.db", "--at-revision=3"]);
    let time = third["time"].as_str().unwrap();
    assert_eq!(tool(dir, "export", &["time.db", "--at-time", time]), third);
    assert_eq!(tool(dir, "log", &["--prefix=a", "--since", time])["revision"], 5);
    assert!(run(etcdutl(), &["dump", "db", "3.db", "--bucket=authUsers"], dir).contains("alice"));
    assert_eq!(tool(dir, "restore", &["--data-dir=data"])["revision"], 5);
    assert!(run(etcdutl(), &["check", "data"], dir).contains("revision 1000000006"));
}

#[test]
fn printed_bump_gives_the_same_compaction_as_the_default() {
    let scratch = copy();
    let dir = scratch.path();
    let compaction = |name: &str| {
        let db = dir.join(name).join("member/snap/db");
        let tx = backend::Reader::open(&disk::OsDisk, &db).unwrap().read();
        let stored =
            tx.get(backend::Bucket::Meta, backend::schema::meta::SCHEDULED_COMPACT).unwrap().unwrap();
        i64::from_be_bytes(stored[..8].try_into().unwrap())
    };

    assert_eq!(tool(dir, "restore", &["--data-dir=first"])["bump_revision"], 1_000_000_001);
    assert_eq!(compaction("first"), 1_000_000_005);

    tool(dir, "restore", &["--data-dir=second", "--bump-revision=1000000001"]);
    assert_eq!(compaction("second"), 1_000_000_005);

    tool(dir, "restore", &["--data-dir=other", "--bump-revision=7"]);
    assert_eq!(compaction("other"), 12);
}

#[test]
fn wrong_keys_and_uncovered_moments_are_refused() {
    let scratch = copy();
    let dir = scratch.path();
    run(etcdutl(), &["backup", "keygen", "other"], dir);
    assert_eq!(try_run(etcdutl(), &["backup", "keygen", "key"], dir).2, 1);
    assert_refused(dir, "--key-file=other", "give a key file with that key");
    assert_refused(dir, "--key-file=", "give a key file with that key");
    assert_refused(dir, "--key-file=backup/probe", "line 1 is not a key");
    assert_refused(dir, "--at-revision=6", " 1-5 ");
    assert_refused(dir, "--at-time=2001-01-01 17:00", "does not cover");
    assert_refused(dir, "--timeline=7", "no such timeline");
    assert!(try_tool(dir, "verify", &["--key-file=other"]).1.contains("check --key-file"));
}

#[test]
fn uncovered_time_is_refused_with_the_flags_of_the_nearest_state() {
    let scratch = copy();
    let dir = scratch.path();
    for (time, revision) in [("2001-01-01", 1), ("2999-01-01", 5)] {
        let err = try_tool(dir, "export", &[time, "--at-time", time]).1;
        let (_, flags) = err.lines().find_map(|line| line.split_once("use instead: ")).expect(&err);
        assert_eq!(
            tool(dir, "export", &Vec::from_iter(flags.split(' ').chain([time])))["revision"],
            revision
        );
    }
    assert!(try_tool(dir, "log", &["--since=2999-01-01"]).1.contains("no changes after"));
}

#[test]
fn missing_changed_and_foreign_objects_are_named() {
    for (damage, text) in
        [("rm $0", "is missing"), ("echo >> $0", "was changed"), ("cp ${0%1}2 $0", "was changed")]
    {
        let (scratch, name) = (copy(), "000001/log/000000000001");
        let dir = scratch.path();
        run(Path::new("sh"), &["-c", &format!("touch notes; {damage}"), name], &dir.join("backup"));
        let ((out, _, code), text) = (try_tool(dir, "verify", &[]), format!("{name} {text}"));
        assert!(code == 1 && out.contains(&text) && out.contains("notes is foreign"), "{out}");
        assert_refused(dir, "--at-revision=2", &text);
        assert_eq!(tool(dir, "export", &["s.db"])["revision"], 5, "the second base is enough");
    }
}

#[test]
fn older_base_replaces_a_damaged_one_but_a_damaged_end_is_not_skipped() {
    let scratch = copy();
    let damage = |files| {
        let script = format!("echo >> $(ls backup/000001/{files}/* | tail -n 1)");
        run(Path::new("sh"), &["-c", &script], scratch.path())
    };
    damage("parts");
    assert_eq!(tool(scratch.path(), "export", &["latest.db"])["revision"], 5);
    damage("log");
    assert_refused(scratch.path(), "--timeline=1", "choose an earlier moment");
}

#[test]
fn nested_backup_is_no_damage() {
    let scratch = copy();
    run(Path::new("sh"), &["-c", "cp -r backup events && mv events backup"], scratch.path());
    assert_eq!(tool(scratch.path(), "verify", &[])["bases"], 2);
}

#[test]
fn verify_reaches_the_state_of_a_restore_and_fails_where_that_is_refused() {
    let scratch = copy();
    let dir = scratch.path();
    let exported = tool(dir, "export", &["latest.db"]);
    assert_eq!(tool(dir, "verify", &[])["reached"], exported);

    fs::write(dir.join("backup/timelines/000002"), "").unwrap();
    let (out, _, code) = try_tool(dir, "verify", &[]);
    assert!(code == 1 && out.contains("the newest timeline has no usable base"), "{out}");
    assert_eq!(tool(dir, "verify", &["--timeline=1"])["reached"], exported);
}

#[test]
fn chosen_base_must_exist_and_precede_the_moment() {
    let scratch = copy();
    let dir = scratch.path();
    assert_refused(dir, "--base=7", "one of 1, 2");
    assert!(try_tool(dir, "export", &["s.db", "--base=2", "--at-revision=2"]).1.contains("a lower --base"));
    assert!(try_tool(dir, "restore", &["--data-dir=data", "--base=1"]).0.contains(" --base=1 "));
}

#[test]
fn snapshot_status_checks_the_hash_if_there_is_one() {
    let scratch = copy();
    let dir = scratch.path();
    tool(dir, "export", &["s.db"]);
    let status = |content: &[u8]| {
        fs::write(dir.join("copy.db"), content).unwrap();
        try_run(etcdutl(), &["snapshot", "status", "copy.db"], dir)
    };
    let mut snapshot = fs::read(dir.join("s.db")).unwrap();
    let hash_offset = snapshot.len() - 32;
    assert_eq!(status(&snapshot).2, 0);
    assert_eq!(status(&snapshot[..hash_offset]).2, 0);

    snapshot[hash_offset] ^= 1;
    let (out, err, code) = status(&snapshot);
    assert!(code == 1 && out.is_empty() && err.contains("copy.db: expected sha256"), "{out}{err}");
}

#[test]
#[ignore = "external: mkfifo"]
fn verify_passes_if_retention_removes_all_bases_that_it_has_listed() {
    let dir = copy();
    let timeline = dir.path().join("backup/000001");
    let [old_base, new_base] = ["00000001", "00000002"].map(|name| timeline.join("bases").join(name));
    let hidden = dir.path().join("hidden");
    fs::rename(&new_base, &hidden).unwrap();
    // As a pipe, the part of the old base holds the trial restore until retention has run.
    let part = timeline.join("parts/00000001-9be4bd90108be9fc-000000");
    let content = fs::read(&part).unwrap();
    fs::remove_file(&part).unwrap();
    run(Path::new("mkfifo"), &[part.to_str().unwrap()], dir.path());

    std::thread::scope(|scope| {
        let verify = scope.spawn(|| try_tool(dir.path(), "verify", &[]));
        let mut pipe = fs::File::options().write(true).open(&part).unwrap();
        fs::rename(&hidden, &new_base).unwrap();
        [&old_base, &part].into_iter().for_each(|path| fs::remove_file(path).unwrap());
        std::io::Write::write_all(&mut pipe, &content).unwrap();
        drop(pipe);

        let (out, err, code) = verify.join().unwrap();
        assert!(code == 0 && out.contains("checked bases: 1,"), "{out}{err}");
    });
}
