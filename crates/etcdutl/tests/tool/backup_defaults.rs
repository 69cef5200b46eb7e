//! The variables that name the backup for `etcdutl backup`.

use std::path::Path;

use cluster::process;

use super::fixture::etcdutl;

const BACKUP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/backup-v1");

/// Checks the exit code and a part of the output, in a shell whose variables name the backup of the fixture.
#[track_caller]
fn check(dir: &Path, script: &str, code: i32, part: &str) {
    let mut command = process::command("bash");
    command.args(["-ec", &format!("etcdutl() {{ \"$UTL\" \"$@\"; }}; exec 2>&1; {script}")]);
    command.current_dir(dir).env("UTL", etcdutl());
    command.env("ETCDUTL_BACKUP_URL", format!("file://{BACKUP}/backup"));
    command.env("ETCDUTL_BACKUP_KEY_FILE", format!("{BACKUP}/key"));
    let output = process::output(&mut command, "").unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.code() == Some(code) && text.contains(part), "{script}: {}\n{text}", output.status);
}

#[test]
fn variables_are_defaults_that_arguments_override() {
    let dir = tempfile::tempdir().unwrap();
    for (script, code, part) in [
        ("etcdutl backup verify", 0, "no problems found up to revision 5"),
        ("etcdutl backup list", 0, " 1-5 "),
        ("etcdutl backup log", 0, "revision 5 delete"),
        ("etcdutl backup export s.db --at-revision=3", 0, "Exported revision 3"),
        ("etcdutl backup restore --data-dir=data", 0, "Restored revision 5"),
        ("etcdutl backup export $ETCDUTL_BACKUP_URL", 128, "name of a new file"),
        ("etcdutl backup list --key-file=", 1, "give a key file"),
        ("mkdir empty; etcdutl backup list file://$PWD/empty", 1, "no usable base"),
        ("ETCDUTL_BACKUP_URL= etcdutl backup list", 128, "or set ETCDUTL_BACKUP_URL"),
        ("ETCDUTL_BACKUP_CLOUD_METADATA=maybe etcdutl backup list", 128, "ETCDUTL_BACKUP_CLOUD_METADATA"),
    ] {
        check(dir.path(), script, code, part);
    }
}

#[test]
fn salvage_reads_no_variable() {
    let dir = tempfile::tempdir().unwrap();
    check(dir.path(), "etcdutl backup export s.db", 0, "");
    let salvage = "etcdutl salvage s.db --data-dir=new --dry-run";
    let without = format!("unset ETCDUTL_BACKUP_URL ETCDUTL_BACKUP_KEY_FILE; {salvage}");
    let with = format!("ETCDUTL_BACKUP_URL=wrong ETCDUTL_BACKUP_KEY_FILE=missing {salvage}");
    check(dir.path(), &format!("({with}) > with 2>&1; ({without}) > without 2>&1; diff with without"), 0, "");
}

#[test]
fn formats_are_supported_or_refused_before_any_change() {
    let dir = tempfile::tempdir().unwrap();
    check(dir.path(), "etcdutl backup list -w table", 0, "│ TIMELINE │");
    for line in [
        "backup verify",
        "backup log",
        "backup export s.db",
        "backup restore --data-dir=data",
        "backup keygen key",
        "audit verify log",
        "check .",
        "salvage . --data-dir=data",
    ] {
        for format in ["table", "fields", "protobuf"] {
            check(dir.path(), &format!("etcdutl {line} -w {format}"), 4, "use -w simple or -w json");
        }
    }
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
}
