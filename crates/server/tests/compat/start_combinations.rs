//! Starts with combinations of databases, logs and snapshot files that result from backups, restores and moved
//! directories. Balsa must start if Go etcd does, and otherwise refuse with an error. With `BALSA_LONG=1`, the results
//! are compared with Go etcd.
use etcd_client::{Client, GetOptions};
use harness::{Member, Ports, Reference, WAIT_MAX, balsa, go_etcd, long_tests_enabled, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Result of a start.
enum Expected {
    /// The member has this number of keys, and accepts writes.
    Serves(i64),
    /// Balsa ends with this error. Go etcd also ends, or does not execute writes.
    Refuses(&'static str),
}
use Expected::{Refuses, Serves};

/// An older and a newer state of a member, and a restored snapshot of the newer one.
struct Fixture {
    dir: tempfile::TempDir,
    ports: Ports,
}

const OLDER_KEYS: i64 = 8;
const NEWER_KEYS: i64 = 20;

impl Fixture {
    /// Creates the states with Go etcd, which also writes `.snap` files.
    async fn new(go: &Reference) -> Fixture {
        let fixture = Fixture { dir: tempfile::tempdir().expect("a directory"), ports: Ports::free() };
        let live = fixture.path("live");
        for (state, from, to) in [("older", 0, OLDER_KEYS), ("newer", OLDER_KEYS, NEWER_KEYS)] {
            let member = Member::start(&go.etcd, &live, fixture.ports, &["--snapshot-count=5"]);
            let mut client = Client::connect([fixture.ports.endpoint()], None).await.expect("connect");
            for n in from..to {
                client.put(format!("k{n:02}"), "v", None).await.expect("put");
            }
            assert_eq!(member.stop(), None, "ended by the signal");
            fixture.copy("live", &fixture.path(state));
        }
        let peer = format!("http://127.0.0.1:{}", fixture.ports.peer);
        let (source, target) = (fixture.path("newer").join(DB), fixture.path("restored"));
        let (source, target) = (source.display().to_string(), target.display().to_string());
        let cluster = format!("default={peer}");
        let flags =
            ["--data-dir", &target, "--initial-advertise-peer-urls", &peer, "--initial-cluster", &cluster];
        let args = [&["snapshot", "restore", "--skip-hash-check", &source][..], &flags].concat();
        let printed = run(&go.etcdutl, &args, "");
        assert_eq!(printed.code, Some(0), "{}", printed.err);
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn copy(&self, from: &str, to: &Path) {
        let printed = run(
            Path::new("cp"),
            &["-a", "--sparse=always", &self.path(from).display().to_string(), &to.display().to_string()],
            "",
        );
        assert_eq!(printed.code, Some(0), "{}", printed.err);
    }
}

const DB: &str = "member/snap/db";
const WAL: &str = "member/wal";

fn snap_files(dir: &Path) -> Vec<PathBuf> {
    let all = fs::read_dir(dir.join("member/snap")).expect("a directory").flatten().map(|entry| entry.path());
    let mut files: Vec<PathBuf> = all.filter(|path| path.extension().is_some_and(|e| e == "snap")).collect();
    files.sort();
    files
}

fn truncate(path: &Path) {
    fs::File::options().write(true).open(path).and_then(|file| file.set_len(0)).expect("truncated");
}

/// Name, initial state, changes to the directory, whether `--wal-dir` names another directory, and the expected result.
type Combination = (&'static str, &'static str, fn(&Fixture, &Path), bool, Expected);

const NO_LOG: &str = "but there is no log in";
const NO_DATABASE: &str = "failed to recover v3 backend from snapshot";

fn combinations() -> Vec<Combination> {
    let remove_wal: fn(&Fixture, &Path) = |_, dir| fs::remove_dir_all(dir.join(WAL)).expect("removed");
    vec![
        ("a restored snapshot with another wal-dir", "restored", |_, _| {}, true, Serves(NEWER_KEYS)),
        (
            "a restored database alone",
            "restored",
            |_, dir| {
                fs::remove_dir_all(dir.join(WAL)).expect("removed");
                snap_files(dir).iter().for_each(|file| fs::remove_file(file).expect("removed"));
            },
            false,
            Serves(NEWER_KEYS),
        ),
        (
            "the next segment empty",
            "newer",
            |_, dir| {
                let next = dir.join(WAL).join("0000000000000001-0000000000000200.wal");
                fs::write(next, "").expect("written");
            },
            false,
            Serves(NEWER_KEYS),
        ),
        ("another wal-dir", "newer", |_, _| {}, true, Refuses(NO_LOG)),
        (
            "an older database",
            "newer",
            |fixture, dir| copy_database(fixture, "older", dir),
            false,
            Refuses(NO_DATABASE),
        ),
        // These cases only run with `BALSA_LONG`.
        ("as it was left", "newer", |_, _| {}, false, Serves(NEWER_KEYS)),
        (
            "no database",
            "newer",
            |_, dir| fs::remove_file(dir.join(DB)).expect("removed"),
            false,
            Refuses(NO_DATABASE),
        ),
        (
            "a newer database",
            "older",
            |fixture, dir| copy_database(fixture, "newer", dir),
            false,
            Refuses("entries were lost"),
        ),
        ("no log", "newer", remove_wal, false, Refuses(NO_LOG)),
        (
            "the log moved to another wal-dir",
            "newer",
            |_, dir| fs::rename(dir.join(WAL), dir.with_extension("wal")).expect("moved"),
            true,
            Serves(NEWER_KEYS),
        ),
        (
            "no snapshot files",
            "newer",
            |_, dir| snap_files(dir).iter().for_each(|file| fs::remove_file(file).expect("removed")),
            false,
            Serves(NEWER_KEYS),
        ),
        (
            "older snapshot files",
            "newer",
            |_, dir| fs::remove_file(snap_files(dir).last().expect("a file")).expect("a deleted file"),
            false,
            Serves(NEWER_KEYS),
        ),
        (
            "newer snapshot files",
            "older",
            |fixture, dir| {
                for file in snap_files(&fixture.path("newer")) {
                    let name = file.file_name().expect("a name");
                    fs::copy(&file, dir.join("member/snap").join(name)).expect("copied");
                }
            },
            false,
            Serves(OLDER_KEYS),
        ),
        (
            "damaged snapshot files",
            "newer",
            |_, dir| snap_files(dir).iter().for_each(|file| fs::write(file, "xxxx").expect("written")),
            false,
            Serves(NEWER_KEYS),
        ),
        (
            "empty snapshot files",
            "newer",
            |_, dir| snap_files(dir).iter().for_each(|file| truncate(file)),
            false,
            Serves(NEWER_KEYS),
        ),
        ("a restored snapshot", "restored", |_, _| {}, false, Serves(NEWER_KEYS)),
    ]
}

fn copy_database(fixture: &Fixture, from: &str, to: &Path) {
    fs::copy(fixture.path(from).join(DB), to.join(DB)).expect("copied");
}

/// Waits until the member is healthy. Returns false if it ends or does not become healthy.
fn becomes_healthy(member: &mut Member, timeout: Duration) -> bool {
    let start = Instant::now();
    while start.elapsed() < timeout && !member.has_exited() {
        if cluster::http::is_healthy(member.ports.client) {
            return true;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    false
}

/// Returns the number of keys if a write succeeds.
async fn keys_served(endpoint: String) -> Option<i64> {
    let mut client = Client::connect([endpoint], None).await.expect("connect");
    let count = GetOptions::new().with_prefix().with_count_only();
    let count = client.get("k", Some(count)).await.ok()?.count();
    let written = tokio::time::timeout(WAIT_MAX, client.put("written", "x", None)).await;
    written.is_ok_and(|put| put.is_ok()).then_some(count)
}

#[tokio::test]
#[ignore = "external: Go etcd"]
async fn combinations_of_files_are_accepted_if_go_etcd_accepts_them() {
    let go = go_etcd();
    let fixture = Fixture::new(go).await;
    let mut binaries = vec![(balsa(), go.emulation_flags())];
    if long_tests_enabled() {
        binaries.push((go.etcd.clone(), Vec::new()));
    }
    let count = if long_tests_enabled() { usize::MAX } else { 5 };
    for (name, state, change, has_own_wal_dir, expected) in combinations().into_iter().take(count) {
        for (n, (binary, flags)) in binaries.iter().enumerate() {
            let dir = fixture.path("case");
            fixture.copy(state, &dir);
            change(&fixture, &dir);
            let mut flags = flags.clone();
            if has_own_wal_dir {
                flags.push(format!("--wal-dir={}", dir.with_extension("wal").display()));
            }
            let is_go = n > 0;
            let timeout = Duration::from_secs(if is_go && !matches!(expected, Serves(_)) { 10 } else { 60 });
            let mut member = Member::spawn(binary, &dir, fixture.ports, &flags);
            let healthy = becomes_healthy(&mut member, timeout);
            let served = if healthy { keys_served(fixture.ports.endpoint()).await } else { None };
            let log = member.log_tail();
            match expected {
                Serves(keys) => {
                    assert_eq!(served, Some(keys), "{name}, Go: {is_go}\n{log}");
                    member.kill();
                    let mut member = Member::spawn(binary, &dir, fixture.ports, &flags);
                    assert!(becomes_healthy(&mut member, WAIT_MAX), "{name}, again\n{}", member.log_tail());
                }
                Refuses(reason) => {
                    assert_eq!(served, None, "{name}, Go: {is_go}\n{log}");
                    assert!(is_go || member.has_exited() && log.contains(reason), "{name}: {log}");
                    // A member of Go etcd may run without accepting writes.
                    member.kill();
                }
            }
            for leftover in ["case", "case.wal", "case.log"].map(|name| fixture.path(name)) {
                let _ = fs::remove_dir_all(&leftover).or_else(|_| fs::remove_file(&leftover));
            }
        }
    }
}
