//! Tests that start their own clusters: `make-mirror`, the offline commands, restarts and unusual stdout or stderr.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use cluster::reference::balsa;
use cluster::{Cluster, Process, Setup, process};

fn etcdctl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_etcdctl"))
}

fn start(dir: &Path) -> Cluster {
    Cluster::start(Setup::new(&balsa(etcdctl()), 1, dir)).unwrap()
}

fn execute(line: &str) -> Output {
    process::output(process::command(etcdctl()).args(line.split(' ')), "").unwrap()
}

/// Runs a command with a cluster and returns its output.
fn ctl(cluster: &Cluster, line: &str) -> String {
    let output = execute(&format!("--command-timeout=60s {line} --endpoints={}", cluster.endpoints()));
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns all keys and values, separated by blanks.
fn content(cluster: &Cluster) -> String {
    ctl(cluster, "get  --prefix").split_whitespace().collect::<Vec<_>>().join(" ")
}

fn revision(cluster: &Cluster) -> u64 {
    let fields = ctl(cluster, "get x -w fields");
    let revision = fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    revision.unwrap().parse().unwrap()
}

fn start_mirror(source: &Cluster, destination: &Cluster, flags: &str) -> Process {
    let mut command = process::command(etcdctl());
    command.arg("make-mirror").args(["--endpoints", &source.endpoints(), &destination.endpoints()]);
    Process::spawn(command.args(flags.split_whitespace())).unwrap()
}

fn wait_for(cluster: &Cluster, expected: &str) {
    let deadline = Instant::now() + cluster::WAIT_MAX;
    while content(cluster) != expected {
        assert!(Instant::now() < deadline, "{} instead of {expected}", content(cluster));
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn mirror_follows_puts_and_deletes_and_resumes_from_a_revision() {
    let dir = tempfile::tempdir().unwrap();
    let (source, destination) = (start(&dir.path().join("source")), start(&dir.path().join("destination")));
    for line in ["put /a/1 x", "put /a/2 x", "put /b/1 x"] {
        ctl(&source, line);
    }
    let mirror = start_mirror(&source, &destination, "--prefix=/a/ --dest-prefix=/copy/");
    wait_for(&destination, "/copy/1 x /copy/2 x");
    ctl(&source, "put /a/3 y");
    ctl(&source, "put /b/2 y");
    ctl(&source, "del /a/1");
    wait_for(&destination, "/copy/2 x /copy/3 y");
    drop(mirror);

    let next = revision(&source) + 1;
    ctl(&destination, "del  --prefix");
    ctl(&source, "put /a/4 z");
    let mirror = start_mirror(&source, &destination, &format!("--prefix=/a/ --rev={next}"));
    wait_for(&destination, "/a/4 z");
    drop(mirror);
    let _mirror = start_mirror(&source, &destination, "--prefix=/a/ --no-dest-prefix --max-txn-ops=1");
    wait_for(&destination, "/a/4 z 2 x 3 y 4 z");
}

#[test]
fn mirror_gives_each_kubernetes_object_its_own_revision() {
    let dir = tempfile::tempdir().unwrap();
    let (source, destination) = (start(&dir.path().join("source")), start(&dir.path().join("destination")));
    for line in ["put a x", "put b x", r#"put c {"apiVersion":"v1"}"#, "put d k8s:enc:aescbc:v1:k:x"] {
        ctl(&source, line);
    }
    let _mirror = start_mirror(&source, &destination, "");
    wait_for(&destination, &content(&source));
    assert_eq!(revision(&destination), 4);
}

#[test]
fn commands_wait_for_a_member_that_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let (source, mut destination) =
        (start(&dir.path().join("source")), start(&dir.path().join("destination")));
    let endpoint = destination.endpoints();
    let spawn = |line: &str| {
        let mut command = process::command(etcdctl());
        command.arg("--debug").args(line.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped());
        Process::spawn(&mut command).unwrap()
    };
    let wait_for_refusal = |command: &mut Process| {
        let mut log = BufReader::new(command.child.stderr.as_mut().unwrap()).lines();
        assert!(log.any(|line| line.unwrap().contains("failed to connect to endpoint")));
    };
    ctl(&source, "put a 1");
    let mut mirror = spawn(&format!("make-mirror --endpoints={} {endpoint}", source.endpoints()));
    wait_for(&destination, "a 1");
    let mut lock = spawn(&format!("lock --ttl=600 --endpoints={endpoint} m"));
    BufReader::new(lock.child.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();

    destination.members[0].stop().unwrap();
    ctl(&source, "put b 2");
    lock.signal("TERM");
    let mut role = spawn(&format!("role add r --endpoints={endpoint}"));
    [&mut mirror, &mut lock, &mut role].into_iter().for_each(wait_for_refusal);
    destination.restart(0).unwrap();
    assert!(lock.child.wait().unwrap().success() && role.child.wait().unwrap().success());
    // The key of the lock is deleted.
    wait_for(&destination, "a 1 b 2");
}

/// Returns how many responses the member has sent to watches.
fn watch_responses(cluster: &Cluster) -> u64 {
    let port = cluster.endpoints().rsplit(':').next().unwrap().parse().unwrap();
    let metrics = cluster::http_get(port, "/metrics").unwrap();
    let metric = "grpc_server_msg_sent_total{grpc_method=\"Watch\"";
    let line = metrics.lines().find(|line| line.starts_with(metric));
    line.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap())
}

#[test]
fn mirror_continues_after_a_compaction_if_only_other_keys_have_changed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut source, destination) =
        (start(&dir.path().join("source")), start(&dir.path().join("destination")));
    ctl(&source, "put /a/1 x");
    let _mirror = start_mirror(&source, &destination, "--prefix=/a/");
    wait_for(&destination, "/a/1 x");
    ctl(&source, "put /b/1 x");
    ctl(&source, "put /b/1 y");
    let (before, deadline) = (watch_responses(&source), Instant::now() + cluster::WAIT_MAX);
    // The first response may only confirm the watch. The mirror has received the second when the third is sent.
    while watch_responses(&source) < before + 3 {
        assert!(Instant::now() < deadline, "the mirror sends no progress requests");
        std::thread::sleep(Duration::from_millis(50));
    }
    ctl(&source, &format!("compact {}", revision(&source)));
    source.members[0].kill();
    source.restart(0).unwrap();
    ctl(&source, "put /a/2 x");
    wait_for(&destination, "/a/1 x /a/2 x");
}

#[test]
fn mirror_compares_all_keys_after_a_compaction_if_requested() {
    let dir = tempfile::tempdir().unwrap();
    let (source, destination) = (start(&dir.path().join("source")), start(&dir.path().join("destination")));
    for line in ["put /a/1 x", "put /a/2 x", "put /a/4 x"] {
        ctl(&source, line);
        ctl(&destination, line);
    }
    ctl(&destination, "put /b/1 x");
    let next = revision(&source) + 1;
    let before = revision(&destination);
    for line in ["del /a/1", "put /a/2 y", "put /a/3 y"] {
        ctl(&source, line);
    }
    ctl(&source, &format!("compact {}", revision(&source)));
    let flags = format!("--prefix=/a/ --rev={next}");
    let line = format!("make-mirror --endpoints={} {} {flags}", source.endpoints(), destination.endpoints());
    let failed = execute(&line);
    let stderr = String::from_utf8(failed.stderr).unwrap();
    assert!(stderr.ends_with("Error: etcdserver: mvcc: required revision has been compacted\n"), "{stderr}");
    assert_eq!(failed.status.code(), Some(1));

    let _mirror = start_mirror(&source, &destination, &format!("{flags} --resync"));
    wait_for(&destination, "/a/2 y /a/3 y /a/4 x /b/1 x");
    assert_eq!(
        revision(&destination),
        before + 1,
        "equal keys are not written, the others in one transaction"
    );
    ctl(&source, "del /a/2");
    wait_for(&destination, "/a/3 y /a/4 x /b/1 x");
}

#[test]
fn backup_is_saved_although_the_reader_of_the_log_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(&dir.path().join("member"));
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let path = dir.path().join("backup.db");
    let mut command = process::command(etcdctl());
    command.args(["snapshot", "save", "--endpoints", &cluster.endpoints()]).arg(&path);
    assert_eq!(command.stdout(Stdio::null()).stderr(closed).status().unwrap().code(), Some(1));
    assert!(path.exists());
}

#[test]
fn commands_do_their_work_although_their_output_cannot_be_written() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(&dir.path().join("member"));
    let full = || File::options().write(true).open("/dev/full").unwrap();
    let run = |line: &str, stdout: Stdio| {
        let mut command = process::command(etcdctl());
        command.args(["--endpoints", &cluster.endpoints()]).args(line.split(' '));
        command.stdout(stdout).stderr(full()).status().unwrap().code()
    };
    // `txn` exits with 3 because its stdin is empty.
    let lines = ["defrag --cluster", "put a 1", "get a", "version", "help", "options", "completion bash"];
    for (line, code) in
        lines.map(|line| (line, 1)).into_iter().chain([("watch a --rev=1", 1), ("txn -i", 3), ("nosuch", 1)])
    {
        assert_eq!(run(line, full().into()), Some(code), "{line}");
    }
    assert_eq!(run("get a", File::open("/dev/null").unwrap().into()), Some(1), "not open for writing");
    // A socket, because a pipe would stay open if another test's child process inherited its read end.
    let (closed, _reader) = std::os::unix::net::UnixStream::pair().unwrap();
    closed.shutdown(std::net::Shutdown::Write).unwrap();
    let closed = std::os::fd::OwnedFd::from(closed);
    assert_eq!(run("get a", closed.into()), Some(141), "the code that shells report for SIGPIPE");
}

#[test]
#[ignore = "external: script"]
fn download_of_a_snapshot_shows_its_progress_in_a_terminal_only() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(&dir.path().join("member"));
    let line = format!(
        "snapshot save {} --endpoints={}",
        dir.path().join("backup.db").display(),
        cluster.endpoints()
    );
    // `script` runs a command in a terminal.
    let mut script = process::command("script");
    script.args(["-qec", &format!("{} {line}", etcdctl().display()), "/dev/null"]).env("TERM", "xterm");
    let printed = String::from_utf8(process::output(&mut script, "").unwrap().stdout).unwrap();
    assert!(printed.contains("downloading [") && printed.contains("Snapshot saved"), "{printed}");
    let printed = String::from_utf8(execute(&line).stderr).unwrap();
    assert!(printed.contains("fetched snapshot") && !printed.contains("downloading ["), "{printed}");
}

#[test]
fn unknown_environment_variables_are_logged_without_their_values() {
    let mut command = process::command(etcdctl());
    command.args(["get", "a", "--write-out=unknown"]);
    command.env("ETCDCTL_DEST_PASSWORD", "s3cret").env("NAME", OsStr::from_bytes(b"\xff"));
    let stderr = String::from_utf8(process::output(&mut command, "").unwrap().stderr).unwrap();
    assert!(stderr.contains("\"ETCDCTL_DEST_PASSWORD\"") && !stderr.contains("s3cret"), "{stderr}");
    assert!(stderr.ends_with("unsupported output format\n"), "{stderr}");
}

#[test]
fn offline_commands_of_version_3_5_work() {
    let dir = tempfile::tempdir().unwrap();
    let original = start(&dir.path().join("original"));
    ctl(&original, "put a 1");
    let snapshot = dir.path().join("snapshot.db").display().to_string();
    ctl(&original, &format!("snapshot save {snapshot}"));
    let data_dir = original.members[0].data_dir.display().to_string();
    drop(original);
    let defrag = execute(&format!("defrag --data-dir={data_dir}"));
    assert!(defrag.status.success(), "{defrag:?}");
    assert!(defrag.stderr.starts_with(b"Deprecated: Use `etcdutl defrag` instead.\n\n"), "{defrag:?}");

    let status = execute(&format!("snapshot status {snapshot} -w json"));
    let (stdout, stderr) = (String::from_utf8_lossy(&status.stdout), String::from_utf8_lossy(&status.stderr));
    assert!(stdout.contains("\"revision\":2,\"totalKey\":1,"), "{stdout}");
    assert_eq!(stderr, "Deprecated: Use `etcdutl snapshot status` instead.\n\n");

    let mut restored =
        Cluster::prepare(Setup::new(&balsa(etcdctl()), 1, &dir.path().join("restored"))).unwrap();
    let flags = restored.members[0].restore_flags(&restored.initial()).join(" ");
    let output = execute(&format!("snapshot restore {snapshot} {flags}"));
    assert!(output.status.success(), "{output:?}");
    restored.start_all().unwrap();
    assert_eq!(content(&restored), "a 1");
}

#[test]
fn lock_is_not_granted_if_the_lease_was_revoked_during_the_wait() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(&dir.path().join("member"));
    ctl(&cluster, "put m/holder x");
    // The TTL is long, so that the client sends no keep-alive between the revocation and the release of the lock.
    let line = format!("--endpoints={} lock --ttl=600 m -- echo locked", cluster.endpoints());
    let waiter = std::thread::spawn(move || execute(&line));
    let is_watching = || {
        let page = cluster::http_get(cluster.members[0].ports.client, "/metrics").unwrap_or_default();
        page.contains("etcd_debugging_mvcc_watcher_total 1\n")
    };
    while !is_watching() {
        assert!(!waiter.is_finished(), "the client does not wait for the holder");
        std::thread::sleep(Duration::from_millis(10));
    }
    let leases = ctl(&cluster, "lease list");
    ctl(&cluster, &format!("lease revoke {}", leases.lines().last().unwrap()));
    ctl(&cluster, "del m/holder");
    let output = waiter.join().unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), &b""[..]), "{output:?}");
    assert!(output.stderr.ends_with(b"Error: mutex: session is expired\n"), "{output:?}");
}

/// After its restart, the member no longer knows the tokens that it has issued.
#[test]
#[ignore = "slow: waits for timers"]
fn lock_and_watch_continue_after_a_restart_of_a_member_with_authentication() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start(&dir.path().join("member"));
    for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
        ctl(&cluster, line);
    }
    let endpoints = cluster.endpoints();
    let run = |line: &str| {
        let mut command = process::command(etcdctl());
        command
            .args([
                "--user=root:pw",
                "--dial-timeout=60s",
                "--command-timeout=60s",
                "--endpoints",
                &endpoints,
            ])
            .args(line.split(' '));
        let mut process = Process::spawn(command.stdout(Stdio::piped())).unwrap();
        let lines = BufReader::new(process.child.stdout.take().unwrap()).lines().map(Result::unwrap);
        (process, lines)
    };
    let (_watch, mut events) = run("watch a --rev=1");
    let (first, mut locked) = run("lock --ttl=10 m");
    assert!(locked.next().unwrap().starts_with("m/"), "the first client holds the lock");
    let (mut second, mut locked) = run("lock --ttl=30 m -- echo locked");

    cluster.members[0].kill();
    cluster.restart(0).unwrap();
    // Long enough for the lease of the first client to expire if its renewals had stopped.
    std::thread::sleep(Duration::from_secs(13));
    assert!(second.exit_status().is_none(), "the second client must still wait");
    drop(first);
    assert_eq!(locked.next().unwrap(), "locked");

    ctl(&cluster, "put a 1 --user=root:pw");
    assert_eq!(events.next().unwrap(), "PUT");
}
