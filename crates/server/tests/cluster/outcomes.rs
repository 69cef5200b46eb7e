//! Runs cells of the table `outcomes.txt` with real members. `BALSA_PEERS` names another release for the other members.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use harness::balsa;
use harness::cluster::Cluster;
use harness::server::eventually;

const TABLE: &str = include_str!("../../../member/supervisor/tests/outcomes.txt");
const FLAGS: [&str; 6] = ["", "R", "B", "RB", "M", "RM"];

/// Returns the words of a cell.
fn recorded(case: &str, others: &str, flags: &str) -> Vec<&'static str> {
    let mut rows = TABLE.lines().map(|line| Vec::from_iter(line.split('|').map(str::trim)));
    let row = rows.find(|row| row.starts_with(&[case, others])).expect("a row");
    let column = FLAGS.iter().position(|column| *column == flags).expect("a column");
    row[2 + column].split(' ').collect()
}

fn start(others: &str, flags: &str) -> Cluster {
    let own = balsa();
    let peer = std::env::var_os("BALSA_PEERS").map_or_else(balsa, PathBuf::from);
    let programs = [own.as_path(), &peer, &peer];
    let mut cluster = Cluster::unstarted(&programs[..if others == "alone" { 1 } else { 3 }], &[]);
    let dir = cluster.dir.path().to_owned();
    let lines = cluster.members.iter().map(|member| member.entry() + "\n");
    fs::write(dir.join("members"), String::from_iter(lines)).expect("the list");

    for (at, member) in cluster.members.iter_mut().enumerate() {
        member.data_dir = dir.join(format!("volume{at}/data"));
        member.flags.extend(flags.contains('R').then(|| "--auto-repair".into()));
        member.flags.extend(flags.contains('B').then(|| "--auto-bootstrap".into()));
        let files = ["members", "rescue"].map(|name| format!("--{name}-file={}", dir.join(name).display()));
        member.flags.extend(files.into_iter().filter(|_| flags.contains('M')));
    }
    cluster.start_all().expect("a cluster");
    cluster.ctl(0, &["put", "key", "value"]);
    cluster.wait_converged();
    cluster
}

fn zero_first_pages(path: &Path) {
    let file = fs::OpenOptions::new().write(true).open(path).expect("a file");
    file.write_all_at(&[0; 8192], 0).expect("a write");
}

/// Returns the contents of the database and the log.
fn contents(paths: &[PathBuf; 2]) -> Vec<Option<Vec<u8>>> {
    paths.iter().map(|path| fs::read(path).ok()).collect()
}

fn has_file(dir: &Path, prefix: &str) -> bool {
    let mut entries = fs::read_dir(dir).expect("a directory").flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
}

fn check(case: &str, others: &str, flags: &str) {
    let mut cluster = start(others, flags);
    let old_id = cluster.member_id_of_url(0);
    cluster.stop(0);
    let dir = cluster.members[0].data_dir.clone();
    let paths =
        ["snap/db", "wal/0000000000000000-0000000000000000.wal"].map(|name| dir.join("member").join(name));
    match case {
        "no files" => fs::remove_dir_all(&dir).expect("a removal"),
        "database without a log" => fs::remove_dir_all(dir.join("member/wal")).expect("a removal"),
        "start: damaged database" => zero_first_pages(&paths[0]),
        "start: damaged log" => zero_first_pages(&paths[1]),
        _ => panic!("{case} cannot be caused"),
    }
    if others == "down" {
        (1..3).for_each(|at| cluster.kill(at));
    }
    let before = contents(&paths);
    cluster.members[0].log = cluster.dir.path().join("second-start.log");
    cluster.spawn(0);

    let cell = format!("{case}, {others}, {flags}");
    for word in recorded(case, others, flags) {
        match word {
            "try" => drop(cluster.wait_log(0, "repairing the database")),
            "exit" => assert_eq!(cluster.wait_exit(0), Some(1), "{cell}"),
            "wait" => assert!(!cluster.wait_log(0, "and waits").contains("salvage would lose"), "{cell}"),
            "offer" => drop(cluster.wait_log(0, "'rescue'): salvage-")),
            "repair" => eventually(&cell, || has_file(&dir.join("member/snap"), "db.damaged.")),
            "serve" | "create" | "replace" => cluster.wait(0),
            _ => panic!("{cell}: {word} cannot be observed"),
        }
        match word {
            "exit" | "wait" | "offer" => {
                assert!(contents(&paths) == before, "{cell}: the files have changed")
            }
            "create" => assert_eq!(cluster.ctl(0, &["get", "key"]), "", "{cell}"),
            "serve" => assert_eq!(cluster.ctl(0, &["get", "key"]), "key\nvalue\n", "{cell}"),
            "replace" => {
                assert_ne!(cluster.member_id_of_url(0), old_id, "{cell}");
                assert_eq!(has_file(&dir, "removed-"), case != "no files", "{cell}");
            }
            _ => {}
        }
    }
}

fn check_row(case: &str, others: &str) {
    std::thread::scope(|scope| {
        for flags in FLAGS {
            scope.spawn(move || check(case, others, flags));
        }
    });
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_without_files_has_the_recorded_outcomes() {
    check_row("no files", "alone");
    check_row("no files", "healthy");
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_without_a_log_has_the_recorded_outcomes() {
    check_row("database without a log", "alone");
    check_row("database without a log", "healthy");
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_with_damaged_files_has_the_recorded_outcomes() {
    check_row("start: damaged database", "alone");
    check("start: damaged database", "healthy", "R");
    check("start: damaged database", "down", "RM");
    check("start: damaged log", "healthy", "R");
    check("start: damaged log", "healthy", "M");
}
