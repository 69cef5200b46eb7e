//! Damaged and foreign files, files in use, and interrupted restores.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use cluster::process;
use disk::{Disk, OsDisk};

use super::fixture::{balsa, etcdutl, fill, run, save, start, try_run};

/// Runs the tool with an invalid file and checks that it fails with a text that contains `file` and `location`.
fn assert_rejects_file(line: &str, file: &str, location: &str, dir: &Path) {
    let args: Vec<&str> = line.split(' ').collect();
    let (out, error, code) = try_run(etcdutl(), &args, dir);
    let text = format!("{out}{error}");
    assert_eq!(code, 1, "{line}\n{text}");
    assert!(text.contains(file) && text.contains(location) && !text.contains("panicked"), "{line}\n{text}");
}

#[test]
fn damaged_and_foreign_files_are_refused_with_name_and_place() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = start(&balsa(), 1, dir, &[]);
    fill(&cluster);
    save(&cluster, &dir.join("snapshot.db"));
    // Only files of a stopped member can be opened.
    assert_rejects_file("defrag --data-dir m1 --timeout 100ms", "m1/member/snap/db", "locked", dir);
    cluster.members[0].stop().unwrap();
    let good = std::fs::read(dir.join("snapshot.db")).unwrap();

    let mut damaged = good.clone();
    // The type of each page is at offset 8. The first two pages, with valid checksums, refer to the others.
    damaged.chunks_mut(4096).skip(2).filter(|page| page.len() > 9).for_each(|page| page[8] = 0xff);
    std::fs::write(dir.join("damaged.db"), damaged).unwrap();
    std::fs::write(dir.join("short.db"), &good[..good.len() / 2 / 512 * 512]).unwrap();
    std::fs::write(dir.join("foreign.db"), vec![b'x'; 65536]).unwrap();
    std::fs::write(dir.join("empty.db"), "").unwrap();
    for (file, location) in
        [("damaged.db", "page"), ("short.db", ""), ("foreign.db", "meta page"), ("empty.db", "")]
    {
        for command in ["snapshot status", "hashkv", "check", "dump db"] {
            assert_rejects_file(&format!("{command} {file}"), file, location, dir);
        }
        assert_rejects_file(
            &format!("snapshot restore {file} --skip-hash-check --data-dir new"),
            file,
            location,
            dir,
        );
        assert!(!dir.join("new").exists(), "{file}");
    }

    let wal = "m1/member/wal/0000000000000000-0000000000000000.wal";
    let mut log = std::fs::read(dir.join(wal)).unwrap();
    log[2000] ^= 1;
    std::fs::write(dir.join(wal), log).unwrap();
    for command in ["check", "dump wal", "migrate --target-version 3.6 --data-dir"] {
        assert_rejects_file(&format!("{command} m1"), wal, "offset", dir);
    }
}

#[test]
fn interrupted_restore_leaves_nothing() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    // Copying this file takes seconds, so that it can be interrupted.
    std::fs::File::create(dir.join("large.db")).unwrap().set_len(4 << 30).unwrap();
    for (signal, number, leftovers) in [("TERM", 15, 0), ("INT", 2, 0), ("KILL", 9, 1)] {
        let args =
            ["snapshot", "restore", "large.db", "--skip-hash-check", "--data-dir", "new", "--wal-dir", "log"];
        let mut command = process::command(etcdutl());
        let child = process::capture_in_process_group(command.args(args).current_dir(dir)).spawn().unwrap();
        let copy = dir.join("new/member.restoring/snap/db");
        cluster::eventually("the copy has begun", || copy.metadata().is_ok_and(|copy| copy.len() > 0));
        // The first restore must not end while the second one runs.
        process::signal(child.id(), "STOP");
        let (_, error, code) = try_run(etcdutl(), &args, dir);
        assert!(code == 1 && error.contains("another restore to this directory is running"), "{error}");
        assert!(copy.exists(), "the second restore must not remove the files of the first one");
        process::signal(child.id(), signal);
        process::signal(child.id(), "CONT");
        let status = process::finish(child).unwrap().status;
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(number));
        assert!(!dir.join("new/member").exists() && !dir.join("log").exists(), "{signal}");
        let found = std::fs::read_dir(dir.join("new")).map_or(0, Iterator::count);
        assert_eq!(found, leftovers, "{signal}");
    }
    // The next restore replaces the leftovers of a killed one.
    let cluster = start(&balsa(), 1, &dir.join("source"), &[]);
    save(&cluster, &dir.join("snapshot.db"));
    run(etcdutl(), &["snapshot", "restore", "snapshot.db", "--data-dir", "new"], dir);
    let names: Vec<_> =
        std::fs::read_dir(dir.join("new")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["member"]);
}

#[test]
fn restore_fills_directories_that_hold_only_lost_and_found_and_does_not_replace_them() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    save(&start(&balsa(), 1, &dir.join("source"), &[]), &dir.join("snapshot.db"));
    std::fs::write(dir.join("foreign.db"), vec![b'x'; 65536]).unwrap();
    let names = |path: &str| OsDisk.list(&dir.join(path)).unwrap().join(" ");
    let inode = |path: &str| dir.join(path).metadata().unwrap().ino();
    for (data, wal, before) in [("data", "log", "lost+found"), ("outer", "outer/log", "log lost+found")] {
        for path in [data, wal] {
            std::fs::create_dir_all(dir.join(path).join("lost+found")).unwrap();
        }
        let inodes = [data, wal].map(inode);
        let restore = |file: &str, data: &str| {
            let args =
                ["snapshot", "restore", file, "--skip-hash-check", "--data-dir", data, "--wal-dir", wal];
            try_run(etcdutl(), &args, dir)
        };
        assert_eq!(restore("foreign.db", data).2, 1);
        assert_eq!([data, wal].map(names), [before, "lost+found"]);

        let (_, error, code) = restore("snapshot.db", data);
        assert_eq!(code, 0, "{error}");
        assert_eq!(names(data), format!("{before} member"));
        assert_eq!(names(wal), "0000000000000000-0000000000000000.wal lost+found");
        assert_eq!([data, wal].map(inode), inodes);
        assert!(run(etcdutl(), &["dump", "wal", wal], dir).contains("conf_change"));
        assert!(restore("snapshot.db", data).1.contains("not empty"));
        assert!(restore("snapshot.db", "other").1.contains(&format!("wal-dir \"{wal}\" exists")));
    }
    let line = "snapshot restore foreign.db --skip-hash-check --data-dir new/a/data --wal-dir new/b/log";
    assert_rejects_file(line, "foreign.db", "meta page", dir);
    assert!(!dir.join("new").exists());
}

#[test]
fn commands_do_their_work_although_their_output_cannot_be_written() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path();
    let mut cluster = start(&balsa(), 1, dir, &[]);
    save(&cluster, &dir.join("snapshot.db"));
    cluster.members[0].stop().unwrap();
    let full = || std::fs::File::options().write(true).open("/dev/full").unwrap();
    for line in [
        "version",
        "snapshot restore snapshot.db --data-dir new",
        "check new",
        "defrag --data-dir new",
        "migrate --data-dir new --target-version 3.6",
        "dump db snapshot.db",
    ] {
        let mut command = process::command(etcdutl());
        command.args(line.split(' ')).current_dir(dir).stdout(full()).stderr(full());
        assert_eq!(command.status().unwrap().code(), Some(1), "{line}");
    }
    assert!(dir.join("new/member/snap/db").exists() && !dir.join("new/member.restoring").exists());
}
