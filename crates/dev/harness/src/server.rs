//! Starts servers with exactly the given arguments, environment variables and log output.
use std::ffi::OsString;
use std::net::TcpStream;
use std::ops::Deref;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

pub use cluster::eventually;
use cluster::{Process, process};

use super::{CommandOutput, Member, PATIENT, Ports, WAIT_MAX, balsa, etcdctl, http_get, or_fail, run};

/// Arguments and environment variables of a server.
#[derive(Clone, Debug, Default)]
pub struct Invocation {
    pub args: Vec<OsString>,
    pub env: Vec<(String, String)>,
}

impl Invocation {
    /// Returns an invocation with `--name=value` for each pair.
    pub fn flags(flags: &[(&str, String)]) -> Invocation {
        let args = flags.iter().map(|(name, value)| format!("--{name}={value}").into()).collect();
        Invocation { args, env: Vec::new() }
    }

    fn command(&self) -> Command {
        let mut command = process::command(balsa());
        command.args(&self.args).envs(self.env.iter().cloned());
        command
    }
}

/// Returns the flags for data directory and ports of a single member.
pub fn location_flags(data_dir: &Path, ports: Ports) -> Vec<(&'static str, String)> {
    cluster::Member::new(&balsa(), data_dir, ports).location()
}

/// A running member of Balsa, with its log and its `etcdctl`. It is killed when this is dropped.
pub struct Server(Member);

impl Deref for Server {
    type Target = Member;

    fn deref(&self) -> &Member {
        &self.0
    }
}

impl Server {
    /// Starts Balsa with `data_dir` and the flags `more`, and waits until it is healthy.
    pub fn start(data_dir: &Path, more: &[(&'static str, &str)]) -> Server {
        let server = Server::spawn(data_dir, Ports::free(), more);
        server.wait_healthy()
    }

    /// Starts a server without waiting.
    pub fn spawn(data_dir: &Path, ports: Ports, more: &[(&'static str, &str)]) -> Server {
        let flags = Vec::from_iter(more.iter().map(|(name, value)| format!("--{name}={value}")));
        Server(Member::spawn(&balsa(), data_dir, ports, &flags))
    }

    /// Starts a server with exactly this invocation. `data_dir` and `ports` must be those that it contains.
    pub fn run(data_dir: &Path, ports: Ports, invocation: &Invocation) -> Server {
        Server(Member::run(&mut invocation.command(), data_dir, ports))
    }

    /// Starts a server with another standard error.
    pub fn run_with_stderr(
        data_dir: &Path,
        ports: Ports,
        invocation: &Invocation,
        stderr: impl Into<Stdio>,
    ) -> Server {
        let mut member = cluster::Member::new(&balsa(), data_dir, ports);
        member.adopt(or_fail(Process::spawn(invocation.command().stdout(Stdio::null()).stderr(stderr))));
        Server(Member(member))
    }

    pub fn wait_healthy(mut self) -> Server {
        self.0.wait_healthy();
        self
    }

    /// Returns the standard error of the server.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains `text`, and returns the log.
    pub fn wait_log(&self, text: &str) -> String {
        wait_for_log(text, || self.log())
    }

    /// Runs etcdctl with the server's endpoint. It waits for a busy machine, unless `args` has a timeout.
    pub fn ctl(&self, args: &[&str], input: &str) -> CommandOutput {
        let endpoint = self.ports.endpoint();
        let all: Vec<&str> =
            [PATIENT, "--endpoints", &endpoint].into_iter().chain(args.iter().copied()).collect();
        run(etcdctl(), &all, input)
    }

    /// Runs an etcdctl command that must succeed, and returns its output.
    pub fn ctl_ok(&self, args: &[&str]) -> String {
        let printed = self.ctl(args, "");
        assert_eq!(printed.code, Some(0), "{args:?}: {}\n{}", printed.err, self.log());
        String::from_utf8_lossy(&printed.out).into_owned()
    }

    /// Returns the value of a metric, which must have exactly the labels in `name`.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let page = http_get(self.ports.client, "/metrics")?;
        let line = page.lines().find(|line| line.strip_prefix(name).is_some_and(|r| r.starts_with(' ')))?;
        line.rsplit(' ').next()?.parse().ok()
    }

    pub fn signal(&self, name: &str) {
        self.0.signal(name.trim_start_matches('-'));
    }

    /// Waits until the server has ended. Returns its exit code or signal, and its log.
    pub fn end(mut self) -> (Option<i32>, Option<i32>, String) {
        let status = or_fail(self.0.wait_exit());
        (status.code(), status.signal(), self.log())
    }

    pub fn connect(&self) -> TcpStream {
        cluster::http::connect(self.ports.client, WAIT_MAX).expect("a connection to the client port")
    }
}

/// Waits until a log contains `text`, and returns the log. A server writes its log on a separate thread, so a line can
/// appear after the response to its request. Panics after [`WAIT_MAX`].
pub(super) fn wait_for_log(text: &str, read: impl Fn() -> String) -> String {
    let start = Instant::now();
    loop {
        let log = read();
        if log.contains(text) {
            return log;
        }
        assert!(start.elapsed() < WAIT_MAX, "not logged within {WAIT_MAX:?}: {text}\n{log}");
        std::thread::sleep(cluster::pause_since(start));
    }
}

/// Like [`eventually`], for an async condition.
pub async fn eventually_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < WAIT_MAX, "not within {WAIT_MAX:?}: {what}");
        tokio::time::sleep(cluster::pause_since(start)).await;
    }
}
