//! Runs the commands in `script.txt` and compares stdout, stderr and exit codes with `recorded.txt`, which was recorded
//! with the programs of etcd 3.7.5. All tests use the same loopback addresses, so that member and cluster ids are those
//! of the recording. Therefore they run one at a time.
//!
//! The commands in `common.txt` are also compared with the etcdctl of the Go etcd that other tests use, usually 3.5.1.
//!
//! To verify or update (`ETCDCTL_RECORD=1`) the recording, set the path of etcd 3.7:
//! `ETCD_GO=… [ETCDCTL_RECORD=1] cargo test -p balsa-etcdctl compare::nightly -- --ignored`
use std::fs::File;
use std::net::{SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::http::Request;
use cluster::reference::{Reference, balsa, with_recorded_version};
use cluster::{Member, Ports, WAIT_MAX, process};

const SCRIPT: &str = include_str!("script.txt");
const COMMON: &str = include_str!("common.txt");
const CLIENT: &str = "127.77.3.1:12379";
const PEER_PORT: u16 = 12380;
/// Timeouts in seconds for watches and other commands that do not end. If the output differs, the command is repeated
/// with the next timeout, because the machine may be slow. Therefore commands with `$T` must not write.
const TIMEOUTS: [&str; 4] = ["0.7", "1.5", "4", "15"];
/// Shell functions for commands that write and do not end. `stop_when CONDITION COMMAND…` terminates the command as soon
/// as the condition holds, and prints its output. `printed N` is the condition that it has written N lines.
const FUNCTIONS: &str = r#"
printed() { [ "$(wc -l < "$DIR/output")" -ge "$1" ]; }
stop_when() {
    condition=$1; shift; : > "$DIR/output"
    "$@" >> "$DIR/output" &
    while kill -0 $! 2> /dev/null && ! eval "$condition"; do sleep 0.02; done
    kill $!; wait $! 2> /dev/null; cat "$DIR/output"
}
"#;

fn recording_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/recorded.txt")
}

/// Returns whether the server responds, and has set the cluster version and the storage version.
fn has_versions() -> bool {
    let response = TcpStream::connect(CLIENT).and_then(|socket| {
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        Request::new("GET", "/version").send_on(socket, b"")
    });
    let response = response.unwrap_or_default().text();
    response.contains(r#""etcdcluster":"3."#) && response.contains(r#""storage":"3."#)
}

/// A running server with its own directory. Dropping the value stops the server.
struct Server {
    _member: Member,
    dir: tempfile::TempDir,
    /// Prevents other tests from using the addresses.
    _lock: File,
}

impl Server {
    fn start(etcd: &Path) -> Server {
        // The file may be left from a run of another user.
        let path = std::env::temp_dir().join("etcdctl-compare.lock");
        let lock = File::open(&path).or_else(|_| File::create(&path)).expect("a lock file");
        let _ = lock.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644));
        lock.lock().expect("the lock");
        let dir = tempfile::tempdir().expect("a scratch directory");
        let address: SocketAddrV4 = CLIENT.parse().expect("an address");
        let ports = Ports { client: address.port(), peer: PEER_PORT };
        let mut member = Member::new(etcd, &dir.path().join("data"), ports);
        member.name = "n1".into();
        // Commands list the directory.
        member.log = dir.path().join(".log");
        member.address = *address.ip();
        member.spawn().expect("a server");
        // Some responses differ until the versions are set.
        member.wait_until("the versions", WAIT_MAX, has_versions).expect("a server");
        Server { _member: member, dir, _lock: lock }
    }

    /// Runs a command and returns stdout, stderr and exit code.
    fn run(&self, line: &str, etcdctl: &Path, timeout: &str) -> String {
        let mut command = process::command("sh");
        command
            .args(["-c", &format!("{FUNCTIONS}{line}")])
            .env("CTL", etcdctl)
            .env("EP", CLIENT)
            .env("DIR", self.dir.path())
            .env("T", timeout)
            .env("ETCDCTL_ENDPOINTS", CLIENT);
        let output = process::output(&mut command, "").expect("sh runs");
        let stderr = without_advice(&without_new_suggestions(&text(&output.stderr)));
        let before_usage = stderr.split("Usage:").next().unwrap_or_default();
        // Some commands redirect stderr to stdout.
        let stdout = text(&output.stdout);
        let mut result = if line.contains("2>&1") { without_advice(&stdout) } else { stdout };
        for line in before_usage.lines().filter(|line| !line.starts_with('{')) {
            result += &format!("stderr: {line}\n");
        }
        normalize(&result.replace(&*self.dir.path().to_string_lossy(), "DIR"))
            + &format!("exit: {}\n", output.status.code().unwrap_or(-1))
    }
}

/// Removes the lines that Balsa adds to errors.
fn without_advice(output: &str) -> String {
    let is_advice = |line: &str| line.starts_with("Cause: ") || line.starts_with("Hint: ");
    output.split_inclusive('\n').filter(|line| !is_advice(line)).collect()
}

/// Go's etcdctl lacks `export`, and `ls`, which is similar to every short unknown command.
fn without_new_suggestions(stderr: &str) -> String {
    stderr.replace("\n\\tls\n", "\n").replace("\n\\texport\n", "\n").replace("\nDid you mean this?\n\n", "")
}

/// Makes output printable: escapes control characters and invalid UTF-8.
fn text(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() && c != '\n' { text.extend(c.escape_debug()) } else { text.push(c) }
        }
        chunk.invalid().iter().for_each(|byte| text += &format!("\\x{byte:02x}"));
    }
    if !text.is_empty() && !text.ends_with('\n') {
        text += "\\\n";
    }
    text
}

/// Replaces values that differ between runs: times, lease ids, and the sizes of the file, which depend on the timing of
/// commits.
fn normalize(text: &str) -> String {
    let mut columns: Vec<&str> = text.split(", ").collect();
    for at in 2..columns.len() {
        if columns[at].strip_suffix('%').is_some_and(|n| n.parse::<u32>().is_ok()) {
            columns[at - 2..=at].fill("*");
        }
    }
    let text = &with_recorded_version(&columns.join(", "));
    const DELIMITERS: [char; 6] = [' ', '\n', ',', '"', '/', '('];
    let mut normalized = String::new();
    for word in text.split_inclusive(DELIMITERS) {
        let body = word.trim_end_matches(DELIMITERS);
        let is_time = body.trim_end_matches('.').ends_with('s')
            && body.starts_with(|c: char| c.is_ascii_digit())
            && body.contains('.');
        let is_hex = body.len() == 16 && body.chars().all(|c| c.is_ascii_hexdigit());
        if is_time || is_hex && text.contains("lease") {
            normalized += "*";
            normalized += &word[body.len()..];
        } else {
            normalized += word;
        }
    }
    normalized
}

fn lines(script: &str) -> impl Iterator<Item = &str> {
    script.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Runs the script and reports all differences from the recording.
fn compare(etcdctl: &Path, etcd: &Path) {
    let record = std::fs::read_to_string(recording_path()).expect("recorded.txt");
    let record: Vec<(&str, &str)> = record
        .split("\n$ ")
        .map(|part| part.strip_prefix("$ ").unwrap_or(part))
        .filter_map(|part| part.split_once('\n'))
        .collect();
    let commands: Vec<&str> = record.iter().map(|(line, _)| *line).collect();
    assert_eq!(commands, lines(SCRIPT).collect::<Vec<_>>(), "script.txt has changed: record again");
    let server = Server::start(etcd);
    let mut differences = Vec::new();
    for (line, expected) in &record {
        let tries = if line.contains("$T") { &TIMEOUTS[..] } else { &TIMEOUTS[..1] };
        let mut results = tries.iter().map(|timeout| server.run(line, etcdctl, timeout));
        let mut result = String::new();
        if !results.any(|next| {
            result = next;
            result.trim_end() == expected.trim_end()
        }) {
            differences.push(format!("$ {line}\n--- recorded\n{expected}\n--- now\n{result}"));
        }
    }
    let (count, all) = (differences.len(), record.len());
    assert!(differences.is_empty(), "{count} of {all} differ:\n{}", differences.join("\n"));
}

#[test]
#[ignore = "slow: waits for timers"]
fn output_matches_recording() {
    let etcdctl = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    compare(etcdctl, &balsa(etcdctl));
}

#[test]
#[ignore = "external: Go etcd"]
fn common_commands_match_go_etcdctl() {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    let is_old = go.version() == "3.5";
    let etcdctl = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    let run = |program: &Path| {
        let server = Server::start(&balsa(etcdctl));
        let command = |line: &str| server.run(line.trim_start_matches("~ "), program, TIMEOUTS[0]);
        lines(COMMON).map(command).collect::<Vec<_>>()
    };
    let mut mismatches = String::new();
    for ((line, ours), theirs) in lines(COMMON).zip(run(etcdctl)).zip(run(&go.etcdctl)) {
        let should_differ = is_old && line.starts_with('~');
        if (ours != theirs) != should_differ {
            mismatches += &format!("$ {line}\n--- ours\n{ours}--- Go's\n{theirs}\n");
        }
    }
    assert!(mismatches.is_empty(), "{mismatches}");
}

#[test]
#[ignore = "nightly: Go etcd 3.7"]
fn nightly_go_programs_match_recording() {
    let Reference { etcdctl, etcd, .. } = Reference::etcd_3_7().clone();
    if std::env::var_os("ETCDCTL_RECORD").is_some() {
        let server = Server::start(&etcd);
        let results = lines(SCRIPT).map(|line| format!("$ {line}\n{}\n", server.run(line, &etcdctl, "1.5")));
        std::fs::write(recording_path(), results.collect::<String>()).expect("recorded.txt");
    }
    compare(&etcdctl, &etcd);
    compare(Path::new(env!("CARGO_BIN_EXE_etcdctl")), &etcd);
}
