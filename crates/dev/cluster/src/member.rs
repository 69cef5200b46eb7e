//! Members as processes, and a cluster of them.

use std::collections::HashSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::{Links, process};

/// Maximum time for a member to start or stop.
const TIMEOUT: Duration = Duration::from_secs(60);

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
    child: Option<Child>,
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
                child: None,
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

    /// Starts member `index` on its data directory. `state` is the value of `--initial-cluster-state`.
    ///
    /// # Errors
    /// The binary cannot be started.
    pub fn spawn(&mut self, index: usize, state: &str) -> Result<(), String> {
        let member = &mut self.members[index];
        let client = member.url(member.client_port);
        let open = std::fs::OpenOptions::new().create(true).append(true).open(&member.log);
        let log = open.map_err(|e| format!("{}: {e}", member.log.display()))?;
        let mut command = match &member.host {
            Some(host) => {
                let mut command = process::command("nsenter");
                command.arg(format!("--net={}", host.namespace.display())).arg(&member.program);
                command
            }
            None => process::command(&member.program),
        };
        let child = command
            .args(["--name", &member.name, "--data-dir"])
            .arg(&member.data_dir)
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &member.url(member.listen_port)])
            .args(["--initial-advertise-peer-urls", &member.peer_url])
            .args(["--initial-cluster", &self.initial, "--initial-cluster-state", state])
            .args(&self.setup.flags)
            .envs(self.variables.clone())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(|e| format!("start {}: {e}", member.program.display()))?;
        member.child = Some(child);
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
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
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
        self.child.as_ref().map(Child::id)
    }

    /// Sends SIGKILL and waits for the process to end.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM and waits for the process to end.
    ///
    /// # Errors
    /// The process is still running after a minute. It is then killed.
    pub fn stop(&mut self) -> Result<(), String> {
        self.signal("TERM");
        let Some(mut child) = self.child.take() else { return Ok(()) };
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if let Ok(Some(_)) = child.try_wait() {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        let _ = child.kill();
        let _ = child.wait();
        Err(format!("{} did not stop\n{}", self.name, self.log_tail()))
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
        if let Some(pid) = self.pid() {
            process::signal(pid, name);
        }
    }

    /// Waits until `/health` reports that the member is healthy.
    ///
    /// # Errors
    /// The member is not healthy after a minute, or its process has ended.
    pub fn wait_healthy(&mut self) -> Result<(), String> {
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            let healthy = http_get(self.client_port, "/health");
            if healthy.is_some_and(|body| body.contains("\"health\":\"true\"")) {
                return Ok(());
            }
            if let Some(Ok(Some(status))) = self.child.as_mut().map(Child::try_wait) {
                return Err(format!("{} ended with {status}\n{}", self.name, self.log_tail()));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Err(format!("{} is not healthy\n{}", self.name, self.log_tail()))
    }

    /// Returns the last lines of the log.
    #[must_use]
    pub fn log_tail(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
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

/// Sends a GET request on loopback and returns the body, or `None` if the server closes the connection without a
/// response, or does not respond within two seconds.
#[must_use]
pub fn http_get(port: u16, path: &str) -> Option<String> {
    let timeout = Duration::from_secs(2);
    let mut socket = TcpStream::connect_timeout(&loopback_addr(port), timeout).ok()?;
    socket.set_read_timeout(Some(timeout)).ok()?;
    // Go etcd may keep the connection open if the request arrives in several parts.
    let request = format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).ok()?;
    // Go etcd 3.7 does not always close the connection, so the length has to be known.
    let (mut response, mut length) = (BufReader::new(socket), None);
    loop {
        let mut line = String::new();
        response.read_line(&mut line).ok().filter(|&read| read > 0)?;
        match line.trim_end().to_ascii_lowercase().split_once(':') {
            Some(("content-length", value)) => length = value.trim().parse::<u64>().ok(),
            None if line.len() <= 2 => break,
            _ => {}
        }
    }
    let mut body = String::new();
    response.take(length.unwrap_or(u64::MAX)).read_to_string(&mut body).ok()?;
    Some(body)
}

impl Setup {
    /// Creates a configuration with `count` members that run the same binary.
    #[must_use]
    pub fn new(program: &Path, count: usize, dir: &Path) -> Setup {
        Setup { programs: vec![program.to_owned(); count], dir: dir.to_owned(), flags: Vec::new() }
    }
}
