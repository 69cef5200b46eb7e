//! Helpers for the tests of the server, which use real processes: paths of programs, starting and killing members, running etcdctl.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "only tests use this crate"
)]

pub mod cluster;
pub mod gateway;
pub mod grpc;
pub mod health;
pub mod history;
pub mod http;
pub mod latency_probe;
pub mod load;
pub mod proxy;
pub mod recording;
pub mod replace;
pub mod retries;
pub mod server;
pub mod small_disk;

use std::io::Read;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use ::cluster::process;

/// The flag for a command that must succeed, also on a busy machine.
pub const PATIENT: &str = "--command-timeout=60s";

/// Like `unwrap`, but keeps the lines of the log in the error readable.
pub fn or_fail<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|error| panic!("{error}"))
}

/// Returns the options of a client whose calls must succeed. By default, each call would end after two seconds.
pub fn client_options(endpoint: &str) -> client::Options {
    client::Options { dial_timeout: WAIT_MAX, ..client::Options::new([endpoint]) }
}

/// Returns the runtime for clients of `etcd-client` whose server is killed.
///
/// It has one thread. With more, hyper can queue a request while another thread ends the task of its connection. That
/// request gets no result until the next call replaces the connection, so a client without a deadline waits for ever.
pub fn client_runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Returns the path of Balsa's server. The variable `BALSA_ETCD` selects another build, for example a release build.
pub fn balsa() -> PathBuf {
    // Builds the client now if it is missing. Later, the build would exceed the timeouts of a running test.
    etcdctl();
    // Under `cargo test`, tests with hundreds of connections share one process.
    cli::file_limit::raise();
    std::env::var_os("BALSA_ETCD").map_or_else(built_server, PathBuf::from)
}

/// Returns the server that has been built with the running test.
fn built_server() -> PathBuf {
    std::env::var_os("CARGO_BIN_EXE_etcd").expect("cargo or nextest runs the test").into()
}

/// Returns the directory in `target` that keeps downloaded programs between runs.
fn download_dir() -> String {
    built_server().parent().expect("the folder of a profile").with_file_name("tmp").display().to_string()
}

/// Returns the path of Balsa's client.
pub fn etcdctl() -> &'static Path {
    static ETCDCTL: OnceLock<PathBuf> = OnceLock::new();
    ETCDCTL.get_or_init(|| ::cluster::reference::etcdctl(&built_server()))
}

/// Returns whether long versions of tests should run. Only these check timings, which depend on the machine.
pub fn long_tests_enabled() -> bool {
    std::env::var_os("BALSA_LONG").is_some()
}

pub use ::cluster::reference::Reference;
pub use ::cluster::{Ports, WAIT_MAX, free_port, http_get, namespace, pki};

/// Returns the Go etcd to compare with: the one that `ETCD_GO` names, or 3.5.1.
pub fn go_etcd() -> &'static Reference {
    Reference::find(&download_dir())
}

/// Returns the servers on which a test checks recorded results of etcd 3.7: Balsa, and the Go etcd that `ETCD_GO` names
/// if it has that version. The second one verifies the recording (docs/decisions/0029).
pub fn servers_3_7() -> Vec<PathBuf> {
    let reference = Reference::from_env().filter(|reference| reference.version() == "3.7");
    std::iter::once(balsa()).chain(reference.map(|reference| reference.etcd.clone())).collect()
}

/// Returns Go etcd 3.5.1, which is downloaded once into `target/reference`.
pub fn go_etcd_3_5_1() -> &'static Reference {
    Reference::etcd_3_5_1(&download_dir())
}

/// A running member whose methods panic instead of failing.
pub struct Member(::cluster::Member);

impl Deref for Member {
    type Target = ::cluster::Member;

    fn deref(&self) -> &::cluster::Member {
        &self.0
    }
}

impl DerefMut for Member {
    fn deref_mut(&mut self) -> &mut ::cluster::Member {
        &mut self.0
    }
}

impl Member {
    /// Starts `binary` with `data_dir`, and waits until it is healthy.
    pub fn start(binary: &Path, data_dir: &Path, ports: Ports, more: &[impl AsRef<str>]) -> Member {
        let mut member = Member::spawn(binary, data_dir, ports, more);
        member.wait_healthy();
        member
    }

    /// Starts a member without waiting.
    pub fn spawn(binary: &Path, data_dir: &Path, ports: Ports, more: &[impl AsRef<str>]) -> Member {
        let mut member = ::cluster::Member::new(binary, data_dir, ports);
        member.flags = more.iter().map(|flag| flag.as_ref().to_owned()).collect();
        or_fail(member.spawn());
        Member(member)
    }

    /// Starts a command without waiting. `data_dir` and `ports` must be those that it contains.
    pub fn run(command: &mut Command, data_dir: &Path, ports: Ports) -> Member {
        let mut member = ::cluster::Member::new(&balsa(), data_dir, ports);
        or_fail(member.run(command));
        Member(member)
    }

    pub fn wait_healthy(&mut self) {
        or_fail(self.0.wait_healthy());
    }

    pub fn pid(&self) -> u32 {
        self.0.pid().expect("a running member")
    }

    /// Returns a quantity of `/proc/PID/status`, such as `RssAnon:`.
    pub fn memory_kib(&self, kind: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid())).expect("status");
        let line = status.lines().find_map(|line| line.strip_prefix(kind)).expect("a line of this kind");
        line.trim_end_matches("kB").trim().parse().expect("a number")
    }

    pub fn has_exited(&mut self) -> bool {
        !self.is_running()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(self) {
        drop(self);
    }

    /// Sends SIGTERM and waits. Returns the exit code, or `None` if the signal ended the process.
    pub fn stop(mut self) -> Option<i32> {
        or_fail(self.0.stop()).code()
    }
}

/// Output and exit code of a command.
#[derive(Clone, Debug, PartialEq)]
pub struct CommandOutput {
    pub out: Vec<u8>,
    pub err: String,
    pub code: Option<i32>,
}

/// Runs a command until it ends, with `input` as standard input.
pub fn run(tool: &Path, args: &[&str], input: &str) -> CommandOutput {
    let output = process::output(process::command(tool).args(args), input)
        .unwrap_or_else(|e| panic!("run {}: {e}", tool.display()));
    CommandOutput {
        out: output.stdout,
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
        code: output.status.code(),
    }
}

/// Runs a command that does not end by itself. Stops it with SIGINT once it has printed `min_lines` lines and then
/// pauses, or has printed for ten more seconds.
pub fn run_until(tool: &Path, args: &[&str], min_lines: usize) -> CommandOutput {
    let mut child = process::capture_in_process_group(process::command(tool).args(args))
        .spawn()
        .unwrap_or_else(|e| panic!("start {}: {e}", tool.display()));
    let mut stdout = child.stdout.take().expect("piped");
    let (sender, receiver) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        let mut all = Vec::new();
        let mut chunk = [0; 4096];
        while let Ok(n) = stdout.read(&mut chunk) {
            if n == 0 {
                break;
            }
            all.extend_from_slice(&chunk[..n]);
            let _ = sender.send(all.iter().filter(|b| **b == b'\n').count());
        }
        all
    });
    let deadline = Instant::now() + WAIT_MAX;
    while let Ok(lines) = receiver.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        if lines >= min_lines {
            break;
        }
    }
    // More lines of the same response may follow.
    let deadline = Instant::now() + Duration::from_secs(10);
    while Instant::now() < deadline && receiver.recv_timeout(Duration::from_millis(300)).is_ok() {}
    process::signal(child.id(), "INT");
    let output = process::finish(child).expect("the output");
    let out = reader.join().expect("reader");
    CommandOutput {
        out,
        err: String::from_utf8_lossy(&output.stderr).into_owned(),
        code: output.status.code(),
    }
}
