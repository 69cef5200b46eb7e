//! One server: its addresses, its files, and its process while it is running.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::lived::Trait;
use crate::supervisor::{RESTART_INTERVAL, Supervisor};
use crate::{Lived, Ports, Process, WAIT_MAX, http, log_tail, settings};

/// A network namespace in which a member listens.
#[derive(Clone, Debug)]
pub struct Host {
    /// The file of the namespace.
    pub namespace: PathBuf,
    /// The address of the member.
    pub address: Ipv4Addr,
}

/// A member, running or not. Changes of its fields count from its next start. Dropping it kills the process.
pub struct Member {
    /// The value of `--name`.
    pub name: String,
    /// The binary of Balsa or of Go etcd.
    pub program: PathBuf,
    /// A command that executes the program, such as `nsenter` or `valgrind`. May be empty.
    pub wrapper: Vec<OsString>,
    /// The address on which the member listens.
    pub address: Ipv4Addr,
    /// The ports on which the member listens.
    pub ports: Ports,
    /// The advertised peer port. It differs from that of the listener if it leads to a proxy.
    pub peer_port: u16,
    /// A port that serves health and metrics without TLS.
    pub metrics_port: Option<u16>,
    /// `http` or `https`.
    pub client_scheme: &'static str,
    /// `http` or `https`.
    pub peer_scheme: &'static str,
    /// The value of `--initial-cluster`. `None` stands for the members at the time of each start.
    pub initial_cluster: Option<String>,
    /// Whether `--initial-cluster-state` is `existing`.
    pub joins: bool,
    /// Whether the member has left its cluster.
    pub is_removed: bool,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The directory with certificates and the configuration file, if the member has any.
    pub config_dir: PathBuf,
    /// The file that receives standard error.
    pub log: PathBuf,
    /// Further flags, which override the settings that follow from the other fields. A member that is set up by
    /// variables or a file needs them as `--name=value` or `--name`.
    pub flags: Vec<String>,
    /// Whether the member has [calm timers](crate::timers), as in the [`crate::Cluster`] of a test.
    pub is_calm: bool,
    /// Flags for certificates, which stay when `flags` is replaced.
    pub tls_flags: Vec<String>,
    /// Environment variables.
    pub variables: Vec<(String, String)>,
    /// Whether the member gets the environment of this program, instead of the clean one of [`crate::process`].
    pub inherits_environment: bool,
    /// How the member is set up and run.
    pub lived: Lived,
    /// The exits after which the supervisor has started the member again.
    restarts: Arc<Mutex<Vec<ExitStatus>>>,
    /// Declared before the process, so that it ends first.
    supervisor: Option<Supervisor>,
    process: Option<Arc<Mutex<Process>>>,
}

impl Member {
    /// Returns the only member of a new cluster on loopback. Its log is written beside the data directory.
    #[must_use]
    pub fn new(program: &Path, data_dir: &Path, ports: Ports) -> Member {
        Member {
            name: "default".into(),
            program: program.to_owned(),
            wrapper: Vec::new(),
            address: Ipv4Addr::LOCALHOST,
            ports,
            peer_port: ports.peer,
            metrics_port: None,
            client_scheme: "http",
            peer_scheme: "http",
            initial_cluster: None,
            joins: false,
            is_removed: false,
            data_dir: data_dir.to_owned(),
            wal_dir: None,
            config_dir: data_dir.with_extension("etc"),
            log: data_dir.with_extension("log"),
            flags: Vec::new(),
            is_calm: false,
            tls_flags: Vec::new(),
            variables: Vec::new(),
            inherits_environment: false,
            lived: Lived::default(),
            restarts: Arc::default(),
            supervisor: None,
            process: None,
        }
    }

    /// Moves the member from loopback to `host`.
    pub fn place(&mut self, host: &Host) {
        self.address = host.address;
        self.wrapper = vec!["nsenter".into(), format!("--net={}", host.namespace.display()).into()];
    }

    /// Returns the client endpoint as `address:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("{}:{}", self.address, self.ports.client)
    }

    /// Returns the URL for clients.
    #[must_use]
    pub fn client_url(&self) -> String {
        format!("{}://{}", self.client_scheme, self.endpoint())
    }

    /// Returns the advertised peer URL.
    #[must_use]
    pub fn peer_url(&self) -> String {
        format!("{}://{}:{}", self.peer_scheme, self.address, self.peer_port)
    }

    /// Returns the entry of this member in `--initial-cluster`.
    #[must_use]
    pub fn entry(&self) -> String {
        format!("{}={}", self.name, self.peer_url())
    }

    /// Returns the directory of the log, wherever it is.
    #[must_use]
    pub fn wal_path(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("member/wal"))
    }

    /// Returns names and values of the settings for the directories and addresses of a member that is alone.
    #[must_use]
    pub fn location(&self) -> Vec<(&'static str, String)> {
        settings::location(self, &self.entry())
    }

    /// Returns the flags with which a tool restores this member into a cluster of `initial_cluster`.
    #[must_use]
    pub fn restore_flags(&self, initial_cluster: &str) -> Vec<String> {
        settings::restore_flags(self, initial_cluster)
    }

    /// Returns the command that starts a member that is alone.
    ///
    /// # Errors
    /// The configuration file cannot be written.
    pub fn command(&self) -> Result<Command, String> {
        settings::command(self, &self.entry())
    }

    /// Starts a member that is alone, and waits until it is healthy.
    ///
    /// # Errors
    /// The program cannot be started, or the member does not become healthy. The text includes the end of its log.
    pub fn start(&mut self) -> Result<(), String> {
        self.spawn()?;
        self.wait_healthy()
    }

    /// Starts a member that is alone, without waiting.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(&mut self) -> Result<(), String> {
        self.spawn_among(&self.entry())
    }

    /// Starts the member without waiting. `members` is the value of `--initial-cluster`, unless it has its own.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn_among(&mut self, members: &str) -> Result<(), String> {
        let mut command = settings::command(self, members)?;
        self.run(&mut command)?;
        if let Some(process) = self.process.as_ref().filter(|_| self.lived.has(Trait::Supervised)) {
            let restarts = Arc::clone(&self.restarts);
            self.supervisor =
                Some(Supervisor::start(Arc::clone(process), command, self.log.clone(), restarts));
        }
        Ok(())
    }

    /// Starts exactly this command as the member, for tests of command lines.
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn run(&mut self, command: &mut Command) -> Result<(), String> {
        self.kill();
        self.adopt(Process::spawn_logged(command, &self.log)?);
        Ok(())
    }

    /// Makes a running process that of the member, for tests of standard streams.
    pub fn adopt(&mut self, process: Process) {
        self.process = Some(Arc::new(Mutex::new(process)));
    }

    /// Returns the process, which may have ended, unless the member was stopped or killed.
    #[must_use]
    pub fn process(&self) -> Option<MutexGuard<'_, Process>> {
        Some(self.process.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the process ID, unless the member was stopped or killed.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process().map(|process| process.pid())
    }

    /// Returns whether the member has a process that has not ended.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process().is_some_and(|mut process| process.exit_status().is_none())
    }

    /// Returns the exit status, once, if the process has ended. The member then stays down.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process()?.exit_status()?;
        self.kill();
        Some(status)
    }

    /// Returns the exits since the last call after which a supervised member was started again.
    pub fn take_restarts(&mut self) -> Vec<ExitStatus> {
        std::mem::take(&mut self.restarts.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Sends a signal, for example `STOP`. A supervised member comes back if the signal ends it.
    pub fn signal(&self, name: &str) {
        if let Some(process) = self.process() {
            process.signal(name);
        }
    }

    /// Sends SIGKILL and waits for the process to end. The member stays down, as if its machine were off.
    pub fn kill(&mut self) {
        self.supervisor = None;
        self.process = None;
    }

    /// Sends SIGTERM and waits for the process to end. The member stays down.
    ///
    /// # Errors
    /// The member was not started, or is still running after [`WAIT_MAX`]. It is then killed.
    pub fn stop(&mut self) -> Result<ExitStatus, String> {
        self.end(|process| process.stop(WAIT_MAX))
    }

    /// Waits until the process ends by itself. The member stays down.
    ///
    /// # Errors
    /// As [`Member::stop`].
    pub fn wait_exit(&mut self) -> Result<ExitStatus, String> {
        self.end(|process| process.wait_exit(WAIT_MAX))
    }

    fn end(
        &mut self,
        wait: impl FnOnce(&mut Process) -> Result<ExitStatus, String>,
    ) -> Result<ExitStatus, String> {
        self.supervisor = None;
        let result = wait(&mut *self.started()?);
        self.kill();
        result
    }

    fn started(&self) -> Result<MutexGuard<'_, Process>, String> {
        self.process().ok_or_else(|| format!("{} is not running", self.name))
    }

    /// Waits until `condition` is true.
    ///
    /// # Errors
    /// The time has passed, or the process has ended and is not supervised. The text includes the end of its log.
    pub fn wait_until(
        &mut self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut() -> bool,
    ) -> Result<(), String> {
        let start = Instant::now();
        loop {
            let rest = timeout.saturating_sub(start.elapsed());
            let result = self.started()?.wait_until(what, rest, |_| condition());
            if result.is_ok() || self.supervisor.is_none() || start.elapsed() > timeout {
                return result;
            }
            std::thread::sleep(RESTART_INTERVAL);
        }
    }

    /// Returns the address that serves health and metrics without TLS.
    #[must_use]
    pub fn metrics_address(&self) -> SocketAddr {
        (self.address, self.metrics_port.unwrap_or(self.ports.client)).into()
    }

    /// Waits until `/health` reports that the member is healthy.
    ///
    /// # Errors
    /// As [`Member::wait_until`], after [`WAIT_MAX`].
    pub fn wait_healthy(&mut self) -> Result<(), String> {
        let address = self.metrics_address();
        self.wait_until("health", WAIT_MAX, || http::is_healthy_at(address))
    }

    /// Kills the member and deletes its database and its log. Mount points stay.
    ///
    /// # Errors
    /// A directory cannot be removed.
    pub fn erase(&mut self) -> Result<(), String> {
        self.kill();
        for dir in [self.wal_path(), self.data_dir.join("member")].iter().filter(|dir| dir.exists()) {
            std::fs::remove_dir_all(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
        }
        Ok(())
    }

    /// Returns the last lines of the log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        log_tail(&self.log)
    }
}

/// Starts a single member that prints only errors, and waits until it is healthy. Also returns its client port.
///
/// # Errors
/// The member does not become healthy.
pub fn start_single(program: &Path, data_dir: &Path, flags: &[&str]) -> Result<(Process, u16), String> {
    let member = Member::new(program, data_dir, Ports::free());
    let mut command = member.command()?;
    let mut process = Process::spawn(command.arg("--log-level=error").args(flags).stdout(Stdio::null()))?;
    process.wait_healthy(member.ports.client)?;
    Ok((process, member.ports.client))
}
