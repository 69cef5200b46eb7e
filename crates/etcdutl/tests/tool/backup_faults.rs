//! Continuous backups with stores that lose data, and restores that could go wrong. The simulator has the wrong clocks.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket};
use cluster::eventually;
use cluster::namespace::Namespace;
use cluster::{Cluster, Setup, process};
use prost::Message;
use proto::mvccpb::KeyValue;

use super::backup::{
    assert_only_the_choice_of_a_timeline_fails, health, prepare, start, timelines, tool, try_tool, url,
    wait_shipped,
};
use super::fixture::{balsa, ctl, etcdutl, run};

fn wait_logged(cluster: &Cluster, member: usize, text: &str) {
    eventually(text, || fs::read_to_string(&cluster.members[member].log).unwrap().contains(text));
}

/// Starts a member whose revision 3 is in the backup, with a log object for each revision.
fn start_filled(dir: &Path) -> Cluster {
    let cluster = start(dir, 1, &[("ETCD_BACKUP_RETENTION", "7d")]);
    wait_shipped(&cluster);
    for key in ["a", "b"] {
        ctl(&cluster, &["put", key, "x"]);
        wait_shipped(&cluster);
    }
    cluster
}

/// Restores a member and starts it.
fn restore(dir: &Path, cluster: &mut Cluster, index: usize, flag: &str) {
    cluster.members[index].kill();
    let member = &cluster.members[index];
    let _ = fs::remove_dir_all(&member.data_dir);
    let flags = member.restore_flags(&cluster.initial());
    tool(dir, "restore", &Vec::from_iter(flags.iter().map(String::as_str).chain([flag])));
    cluster.spawn(index).unwrap();
}

#[test]
fn idle_member_reports_and_heals_each_loss() {
    let check = |damage, warning| {
        let scratch = tempfile::tempdir().unwrap();
        let (dir, cluster) = (scratch.path(), start_filled(scratch.path()));
        run(Path::new("sh"), &["-c", damage], &dir.join("backup/000001"));
        wait_logged(&cluster, 0, warning);
        eventually(damage, || try_tool(dir, "export", &["3.db", "--at-revision=3"]).2 == 0);
        eventually(damage, || health(&cluster, 0)["restorable"]["revision"] == 3);
        assert_eq!(tool(dir, "export", &["latest.db"])["revision"], 3, "{damage}");
    };
    std::thread::scope(|scope| {
        for (damage, warning) in [
            ("rm log/*01", "000000000001 is missing"),
            ("truncate -s 60 log/*01", "was changed"),
            ("rm $(ls log/* | tail -n 1)", "emptied, reset or exchanged"),
            ("printf 12345678 | dd bs=8 seek=1 conv=notrunc of=$(ls log/* | tail -n 1)", "was changed"),
            ("rm parts/*", "-000000 is missing"),
            ("rm bases/*", "bases/00000001 is missing"),
            ("mv ../../backup ../../gone", "emptied, reset or exchanged"),
        ] {
            scope.spawn(move || check(damage, warning));
        }
    });
}

#[test]
fn store_that_was_emptied_during_a_stop_is_reported() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, mut cluster) = (scratch.path(), start_filled(scratch.path()));
    cluster.members[0].stop().unwrap();
    fs::remove_dir_all(dir.join("backup")).unwrap();
    cluster.restart(0).unwrap();
    wait_logged(&cluster, 0, "emptied, reset or exchanged");
    wait_shipped(&cluster);
    assert_eq!(timelines(dir), [2]);
}

/// Prepares a member that sees `source`, a name in `dir`, at `target`.
fn prepare_with_mount(dir: &Path, source: &str, target: &Path) -> Cluster {
    cluster::external::require_program("unshare");
    let script = format!(
        "#!/bin/sh\nexec unshare -rm sh -c 'mount --bind {} {} && exec \"$@\"' sh {} \"$@\"",
        dir.join(source).display(),
        target.display(),
        balsa().display()
    );
    run(
        Path::new("sh"),
        &["-c", "mkdir share backup; echo \"$0\" > mounted; chmod +x mounted", &script],
        dir,
    );
    prepare(dir, Setup::new(&dir.join("mounted"), 1, dir), &[])
}

#[test]
#[ignore = "external: user namespaces"]
fn new_member_waits_for_a_share_in_fstab() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    fs::write(dir.join("fstab"), format!("nas:/etcd {}/backup nfs nofail\n", dir.display())).unwrap();
    let mut cluster = prepare_with_mount(dir, "fstab", Path::new("/etc/fstab"));
    cluster.start_all().unwrap();
    wait_logged(&cluster, 0, "but is not mounted; mount it");
    assert!(health(&cluster, 0)["restorable"].is_null());
    assert_eq!(fs::read_dir(dir.join("backup")).unwrap().count(), 0);

    fs::write(dir.join("fstab"), "").unwrap();
    wait_shipped(&cluster);
}

#[test]
fn member_that_starts_without_the_share_reports_it_in_its_first_check() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = start(dir, 3, &[]);
    wait_shipped(&cluster);
    cluster.members[2].stop().unwrap();
    cluster.members[2].variables.push(("ETCD_BACKUP_URL".into(), url(&dir.join("bare"))));
    // The second check follows only after five minutes.
    cluster.members[2].variables.push(("ETCD_BACKUP_INTERVAL".into(), "10s".into()));
    cluster.restart(2).unwrap();
    eventually("the problem shows", || health(&cluster, 2)["problem"].to_string().contains("the same store"));
}

#[test]
#[ignore = "external: user namespaces"]
fn disk_below_a_missing_mount_gets_no_backup() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = prepare_with_mount(dir, "share", &dir.join("backup"));
    cluster.start_all().unwrap();
    wait_shipped(&cluster);
    cluster.members[0].kill();
    cluster.members[0].program = balsa();
    cluster.restart(0).unwrap();
    wait_logged(&cluster, 0, "backup is not mounted");
    assert!(health(&cluster, 0)["restorable"].is_null());
    assert_eq!(fs::read_dir(dir.join("backup")).unwrap().count(), 0);
}

#[test]
#[ignore = "external: user namespaces"]
fn disk_below_a_share_that_is_unmounted_during_a_step_does_not_replace_it() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    // The first step finds the share mounted, and then reads /etc/fstab. A pipe in its place pauses the step there.
    let namespace = Namespace::unprivileged(
        "cd \"$1\" && mkdir share backup && mkfifo pipe && mount --bind share backup && mount --bind pipe /etc/fstab",
        dir,
    );
    let shell = |command: &str| {
        let script = format!("cd \"$0\" && {command}");
        process::run(namespace.enter("timeout").args(["120", "sh", "-c", &script]).arg(dir)).unwrap();
    };
    let mut cluster = prepare(dir, Setup::new(&balsa(), 1, dir), &[]);
    // A member without data reads /etc/fstab at its start, so this one gets its data outside of the namespace.
    let variables = std::mem::take(&mut cluster.members[0].variables);
    cluster.start_all().unwrap();
    cluster.members[0].stop().unwrap();
    cluster.members[0].variables = variables;
    cluster.members[0].wrapper = namespace.wrapper();
    cluster.start_all().unwrap();

    // The redirection waits until the step has opened the pipe. The step continues when `umount` exits.
    shell("LIBMOUNT_FSTAB=/dev/null umount --lazy backup /etc/fstab 3> pipe");
    wait_logged(&cluster, 0, "backup is not mounted");
    assert!(dir.join("backup/timelines/000001").exists(), "the step has not written below the share");
    eventually("later steps fail too", || health(&cluster, 0)["failures"].as_u64() >= Some(3));
    assert!(health(&cluster, 0)["restorable"].is_null());

    shell("mount --bind share backup");
    wait_shipped(&cluster);
    assert!(dir.join("share/timelines").exists());
}

#[test]
#[ignore = "slow: waits for timers"]
fn members_notice_that_they_do_not_share_the_directory() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = prepare(dir, Setup::new(&balsa(), 2, dir), &[]);
    cluster.spawn(0).unwrap();
    cluster.members[1].variables.push(("ETCD_BACKUP_URL".into(), url(&dir.join("other"))));
    cluster.spawn(1).unwrap();
    for member in 0..2 {
        eventually("the problem shows", || {
            health(&cluster, member)["problem"].to_string().contains("the same store")
        });
    }
}

#[test]
fn member_that_came_back_empty_is_not_the_latest() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, mut cluster) = (scratch.path(), start_filled(scratch.path()));
    cluster.members[0].kill();
    fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
    cluster.start_all().unwrap();
    wait_logged(&cluster, 0, "restore it with --timeline=1");
    wait_shipped(&cluster);
    let (_, err, code) = try_tool(dir, "export", &["s.db"]);
    assert!(code == 1 && err.contains("choose one with --timeline") && err.contains(" 1-3 "), "{err}");
    assert_only_the_choice_of_a_timeline_fails(dir);
}

#[test]
fn drill_beside_an_idle_cluster_is_not_the_latest() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, cluster) = (scratch.path(), start_filled(scratch.path()));
    let mut drill = prepare(dir, Setup::new(&balsa(), 1, &dir.join("drill")), &[]);
    restore(dir, &mut drill, 0, "--at-revision=2");
    wait_logged(&drill, 0, "the backup has a base");
    wait_logged(&cluster, 0, "timeline 2 of the backup has another history");
    assert!(try_tool(dir, "export", &["s.db"]).1.contains("choose one with --timeline"));
    assert!(try_tool(dir, "log", &["--one-history"]).1.contains("choose one with --timeline"));
    assert_only_the_choice_of_a_timeline_fails(dir);
}

#[test]
fn bases_that_expire_too_early_are_reported() {
    let scratch = tempfile::tempdir().unwrap();
    let (dir, cluster) =
        (scratch.path(), start(scratch.path(), 1, &[("ETCD_BACKUP_BASE_INTERVAL", "200ms")]));
    eventually("a second base", || {
        ctl(&cluster, &["put", "a", "x"]);
        dir.join("backup/000001/bases/00000002").exists()
    });
    fs::remove_file(dir.join("backup/000001/bases/00000001")).unwrap();
    wait_logged(&cluster, 0, "gone before the end of the retention period");
}

#[test]
fn members_restored_to_different_states_refuse_each_other() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    drop(start_filled(dir));
    let mut cluster = prepare(dir, Setup::new(&balsa(), 2, &dir.join("new")), &[]);
    restore(dir, &mut cluster, 0, "--at-revision=3");
    for (flag, text) in
        [("--at-revision=2", "revision 2 from --timeline=1"), ("--bump-revision=7", "--bump-revision=7")]
    {
        restore(dir, &mut cluster, 1, flag);
        (0..2).for_each(|member| wait_logged(&cluster, member, text));
    }
    restore(dir, &mut cluster, 1, "--at-revision=3");
    cluster.members.iter_mut().for_each(|member| member.wait_healthy().unwrap());
    wait_shipped(&cluster);
    assert_eq!(tool(dir, "export", &["s.db"])["revision"], 1_000_000_004);
}

/// Starts a member whose backup has the key `original`, but whose database calls it `damaged`, with valid checksums.
fn start_with_unnoticed_damage(dir: &Path) -> Cluster {
    let mut cluster = start_filled(dir);
    ctl(&cluster, &["put", "original", "x"]);
    wait_shipped(&cluster);
    cluster.members[0].stop().unwrap();

    let db = cluster.members[0].data_dir.join("member/snap/db");
    let mut backend = Backend::open(Arc::new(disk::OsDisk), &db, Default::default()).unwrap();
    let (revision, record) = backend.range(Bucket::Key, &[], None).last().unwrap().unwrap();
    let damaged = KeyValue { key: "damaged".into(), ..KeyValue::decode(&record[..]).unwrap() };
    backend.put(Bucket::Key, revision.to_vec().into(), damaged.encode_to_vec().into());
    backend.commit().unwrap();
    drop((revision, record, backend));

    cluster.restart(0).unwrap();
    cluster
}

/// Lets the member upload at least two more bases, and stops it.
fn add_bases(dir: &Path, cluster: &mut Cluster) {
    cluster.members[0].stop().unwrap();
    cluster.members[0].variables.push(("ETCD_BACKUP_BASE_INTERVAL".into(), "200ms".into()));
    cluster.restart(0).unwrap();
    eventually("a third base", || {
        ctl(cluster, &["put", "a", "x"]);
        dir.join("backup/000001/bases/00000003").exists()
    });
    cluster.members[0].stop().unwrap();
}

#[test]
fn older_base_and_its_log_replace_bases_with_the_damage_of_the_member() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    add_bases(dir, &mut start_with_unnoticed_damage(dir));
    let keys = |file| run(etcdutl(), &["dump", "db", file, "--bucket=key"], dir);
    assert!(try_tool(dir, "verify", &[]).0.contains("bases/00000002 differs in keys"));

    let (_, err, code) = try_tool(dir, "restore", &["--data-dir=data", "--bump-revision=0"]);
    assert!(code == 0 && err.contains("using base 1 and its log"), "{err}");
    assert!(keys("data/member/snap/db").contains("original"));

    tool(dir, "export", &["chosen.db", "--base=3"]);
    assert!(keys("chosen.db").contains("damaged"));
}

#[test]
fn replay_that_misses_a_write_fails_verify_and_replaces_no_base() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = start_with_unnoticed_damage(dir);
    ctl(&cluster, &["del", "damaged"]);
    wait_shipped(&cluster);
    let (out, _, code) = try_tool(dir, "verify", &[]);
    assert!(code == 1 && out.contains("reaches revision 4 ") && out.contains("had revision 5 "), "{out}");

    add_bases(dir, &mut cluster);
    // A fourth base may have been uploaded before the stop, and gives the same state a later time.
    let newest = format!("--base={}", tool(dir, "list", &[])[0]["bases"]);
    assert_eq!(tool(dir, "export", &["latest.db"]), tool(dir, "export", &["chosen.db", newest.as_str()]));
}

#[test]
#[ignore = "external: user namespaces"]
fn restore_needs_no_room_for_an_older_and_larger_database() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = prepare(dir, Setup::new(&balsa(), 1, dir), &[]);
    let backup_variables = std::mem::take(&mut cluster.members[0].variables);
    cluster.start_all().unwrap();
    let large = "x".repeat(100_000);
    for n in 0..40 {
        ctl(&cluster, &["put", &format!("large/{n}"), &large]);
    }
    cluster.members[0].stop().unwrap();
    cluster.members[0].variables = backup_variables;
    cluster.restart(0).unwrap();
    wait_shipped(&cluster);
    ctl(&cluster, &["del", "--prefix", "large/"]);
    ctl(&cluster, &["compaction", "42", "--physical"]);
    ctl(&cluster, &["defrag"]);
    add_bases(dir, &mut cluster);

    let small = dir.join("small");
    fs::create_dir(&small).unwrap();
    let namespace = Namespace::unprivileged(r#"mount -t tmpfs -o size=3m tmpfs "$1""#, &small);
    let mut export = namespace.enter(etcdutl());
    export.args(["backup", "export", &url(dir)]).arg(small.join("s.db"));
    let output = process::output(export.arg("--key-file").arg(dir.join("key")), "").unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains("without that check"),
        "{output:?}"
    );
}
