//! Members as processes, and a cluster of them.

use std::collections::HashSet;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::{LazyLock, Mutex, PoisonError};

use crate::{Links, Process, WAIT_MAX, http_get, log_tail, process};

/// Configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The binary of each member.
    pub programs: Vec<PathBuf>,
    /// Directory for data and logs.
    pub dir: PathBuf,
    /// Additional flags for every member.
    pub flags: Vec<String>,
}

/// A network namespace in which a member listens with TLS.
#[derive(Clone, Debug)]
pub struct Host {
    /// The file of the namespace.
    pub namespace: PathBuf,
    /// The address of the member.
    pub address: Ipv4Addr,
}

/// A member: its addresses, its files, and its process while it is running.
pub struct Member {
    /// `m1`, `m2`, …
    pub name: String,
    /// Port for clients.
    pub client_port: u16,
    /// The advertised peer URL, which leads to the proxy.
    pub peer_url: String,
    /// Data directory.
    pub data_dir: PathBuf,
    /// Log file.
    pub log: PathBuf,
    /// The binary.
    pub program: PathBuf,
    /// Port of the peer listener, to which the proxy connects.
    listen_port: u16,
    host: Option<Host>,
    process: Option<Process>,
}

/// A running cluster. Dropping it kills all members.
pub struct Cluster {
    /// Members in the order of [`Setup::programs`].
    pub members: Vec<Member>,
    /// Links between the members.
    pub links: Links,
    setup: Setup,
    /// Names and peer URLs of all members, in the format of `--initial-cluster`.
    pub initial: String,
    /// Environment variables of the members that start from now on.
    pub variables: Vec<(String, String)>,
}

impl Cluster {
    /// Starts a new cluster and waits until every member is healthy.
    ///
    /// # Errors
    /// A binary cannot be started, or a member does not become healthy. The text includes the end of its log.
    pub fn start(setup: Setup) -> Result<Cluster, String> {
        let mut cluster = Cluster::prepare(setup)?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Starts all members and waits until they are healthy.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn start_all(&mut self) -> Result<(), String> {
        for index in 0..self.members.len() {
            self.spawn(index, "new")?;
        }
        for member in &mut self.members {
            member.wait_healthy()?;
        }
        self.register_ids()
    }

    /// Chooses names, addresses and directories without starting members, so that their data directories can be
    /// created first.
    ///
    /// # Errors
    /// The directory or a listener cannot be created.
    pub fn prepare(setup: Setup) -> Result<Cluster, String> {
        std::fs::create_dir_all(&setup.dir).map_err(|e| format!("{}: {e}", setup.dir.display()))?;
        let links = Links::new(setup.programs.len());
        let mut members = Vec::new();
        for (index, program) in setup.programs.iter().enumerate() {
            let name = format!("m{}", index + 1);
            let (proxy_port, listen_port) = (free_port(), free_port());
            links
                .open(loopback_addr(proxy_port), index, loopback_addr(listen_port))
                .map_err(|e| format!("port {proxy_port}: {e}"))?;
            members.push(Member {
                client_port: free_port(),
                peer_url: format!("http://127.0.0.1:{proxy_port}"),
                data_dir: setup.dir.join(&name),
                log: setup.dir.join(format!("{name}.log")),
                program: program.clone(),
                listen_port,
                host: None,
                process: None,
                name,
            });
        }
        Ok(Cluster { variables: Vec::new(), initial: initial_cluster(&members), members, links, setup })
    }

    /// Moves a prepared member from loopback to `host`. The flags must name certificates. Peers then bypass [`Links`],
    /// and methods that wait for health cannot reach the member, so start it with [`Cluster::spawn`].
    pub fn place(&mut self, index: usize, host: Host) {
        let member = &mut self.members[index];
        member.host = Some(host);
        member.peer_url = member.url(member.listen_port);
        self.initial = initial_cluster(&self.members);
    }

    /// Gives a member on a host another peer URL for its next start.
    pub fn change_peer_port(&mut self, index: usize) {
        self.members[index].listen_port = free_port();
        self.members[index].host.clone().into_iter().for_each(|host| self.place(index, host));
    }

    /// Starts member `index` on its data directory. `state` is the value of `--initial-cluster-state`.
    ///
    /// # Errors
    /// The binary cannot be started.
    pub fn spawn(&mut self, index: usize, state: &str) -> Result<(), String> {
        let member = &mut self.members[index];
        let client = member.url(member.client_port);
        let mut command = match &member.host {
            Some(host) => {
                let mut command = process::command("nsenter");
                command.arg(format!("--net={}", host.namespace.display())).arg(&member.program);
                command
            }
            None => process::command(&member.program),
        };
        command
            .args(["--name", &member.name, "--data-dir"])
            .arg(&member.data_dir)
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &member.url(member.listen_port)])
            .args(["--initial-advertise-peer-urls", &member.peer_url])
            .args(["--initial-cluster", &self.initial, "--initial-cluster-state", state])
            .args(&self.setup.flags)
            .envs(self.variables.clone());
        member.process = Some(Process::spawn_logged(&mut command, &member.log)?);
        Ok(())
    }

    /// Starts a member again and waits until it is healthy.
    ///
    /// # Errors
    /// As [`Cluster::start`].
    pub fn restart(&mut self, index: usize) -> Result<(), String> {
        self.spawn(index, "new")?;
        self.members[index].wait_healthy()
    }

    /// Returns the client endpoints, in the format of `--endpoints`.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let all: Vec<String> = self.members.iter().map(Member::endpoint).collect();
        all.join(",")
    }

    /// Passes the member IDs to the links.
    fn register_ids(&mut self) -> Result<(), String> {
        let listen = self.members[0].listen_port;
        let list = http_get(listen, "/members").ok_or("the first member does not return the member list")?;
        for (index, member) in self.members.iter().enumerate() {
            let urls = format!("\"peerURLs\":[\"{}\"]", member.peer_url);
            let before = list.split(&urls).next().filter(|before| before.len() < list.len());
            let id = before.and_then(|before| before.rsplit("\"id\":").next());
            let id = id.and_then(|rest| rest.trim_end_matches(',').parse::<u64>().ok());
            let id = id.ok_or_else(|| format!("{} is not in {list}", member.name))?;
            self.links.name(index, &format!("{id:x}"));
        }
        Ok(())
    }
}

impl Member {
    /// Returns the URL of one of the member's ports.
    #[must_use]
    pub fn url(&self, port: u16) -> String {
        match &self.host {
            Some(host) => format!("https://{}:{port}", host.address),
            None => format!("http://127.0.0.1:{port}"),
        }
    }

    /// Returns the exit status, once, if the process has ended.
    pub fn take_exit(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut()?.exit_status()?;
        self.process = None;
        Some(status)
    }

    /// Returns the client endpoint, `127.0.0.1:port`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// Returns the process ID if the member is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Sends SIGKILL and waits for the process to end.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends SIGTERM and waits for the process to end.
    ///
    /// # Errors
    /// The process is still running after a minute. It is then killed.
    pub fn stop(&mut self) -> Result<(), String> {
        self.process.take().map_or(Ok(()), |mut process| process.stop(WAIT_MAX).map(drop))
    }

    /// Sends SIGSTOP. Connections stay open.
    pub fn pause(&self) {
        self.signal("STOP");
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal("CONT");
    }

    fn signal(&self, name: &str) {
        if let Some(process) = &self.process {
            process.signal(name);
        }
    }

    /// Waits until `/health` reports that the member is healthy.
    ///
    /// # Errors
    /// The member is not healthy after a minute, or its process has ended.
    pub fn wait_healthy(&mut self) -> Result<(), String> {
        let process = self.process.as_mut().ok_or_else(|| format!("{} is not running", self.name))?;
        process.wait_healthy(self.client_port)
    }

    /// Returns the last lines of the log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        log_tail(&self.log)
    }
}

fn initial_cluster(members: &[Member]) -> String {
    let pairs: Vec<String> = members.iter().map(|m| format!("{}={}", m.name, m.peer_url)).collect();
    pairs.join(",")
}

fn loopback_addr(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Returns a port on which nothing listened when checked. Never returns the same port twice, and avoids the range from
/// which the kernel assigns ports to outgoing connections.
///
/// The check connects instead of listening: a process that another thread starts at the same moment would inherit the
/// listening socket and keep the port in use for a moment.
#[must_use]
pub fn free_port() -> u16 {
    static USED_PORTS: LazyLock<Mutex<HashSet<u16>>> = LazyLock::new(Mutex::default);
    // Test processes that run in parallel start at different ports.
    let begin = std::process::id().wrapping_mul(7919);
    for step in 0.. {
        let port = 10_000 + u16::try_from((begin.wrapping_add(step * 31)) % 22_000).unwrap_or(0);
        let is_new = USED_PORTS.lock().unwrap_or_else(PoisonError::into_inner).insert(port);
        if is_new && TcpStream::connect(loopback_addr(port)).is_err() {
            return port;
        }
    }
    0
}

/// Returns names and values of the flags for the data directory and the loopback ports of a single member.
#[must_use]
pub fn location_flags(data_dir: &Path, client: u16, peer: u16) -> Vec<(&'static str, String)> {
    let url = |port| format!("http://127.0.0.1:{port}");
    vec![
        ("data-dir", data_dir.display().to_string()),
        ("listen-client-urls", url(client)),
        ("advertise-client-urls", url(client)),
        ("listen-peer-urls", url(peer)),
        ("initial-advertise-peer-urls", url(peer)),
        ("initial-cluster", format!("default={}", url(peer))),
    ]
}

/// Starts a single member that prints only errors, and waits until it is healthy. Also returns its client port.
///
/// # Errors
/// The member does not become healthy.
pub fn start_single(program: &Path, data_dir: &Path, flags: &[&str]) -> Result<(Process, u16), String> {
    let (mut command, port) = (process::command(program), free_port());
    let location = location_flags(data_dir, port, free_port());
    command.args(location.iter().map(|(name, value)| format!("--{name}={value}")));
    let mut process = Process::spawn(command.arg("--log-level=error").args(flags).stdout(Stdio::null()))?;
    process.wait_healthy(port)?;
    Ok((process, port))
}

impl Setup {
    /// Creates a configuration with `count` members that run the same binary.
    #[must_use]
    pub fn new(program: &Path, count: usize, dir: &Path) -> Setup {
        Setup { programs: vec![program.to_owned(); count], dir: dir.to_owned(), flags: Vec::new() }
    }
}
