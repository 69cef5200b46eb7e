//! A server process: started on free loopback ports, stopped with SIGTERM. Its resource usage is read from the kernel.
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster::http::Request;
use cluster::{Process, free_port};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use prost::Message;
use proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberRemoveRequest, StatusRequest,
    StatusResponse,
};

use crate::encryption::Protocol;
use crate::wire::{Client, Socket};
use crate::{Result, certificates, files, request};

const START_MAX: Duration = Duration::from_secs(120);
const STOP_MAX: Duration = Duration::from_secs(60);

/// How to start a server.
#[derive(Clone, Debug, Default)]
pub struct Program {
    pub binary: PathBuf,
    /// Command that runs the binary, such as valgrind with its arguments. May be empty.
    pub wrapper: Vec<OsString>,
    /// Additional flags.
    pub flags: &'static [&'static str],
    /// Flags from `--flag`.
    pub user_flags: Vec<String>,
    /// Whether this is Kine, which serves a part of etcd's API from SQLite.
    pub is_kine: bool,
}

/// A server process. Killed when dropped.
pub struct Member {
    pub program: Program,
    /// Contains `data` and `log`.
    dir: PathBuf,
    pub port: u16,
    identity: Identity,
    process: Process,
}

/// Name and ports of a member.
#[derive(Clone, Debug)]
struct Identity {
    name: String,
    port: u16,
    peer_port: u16,
    /// Differs from `peer_port` if a proxy listens there.
    listen_peer_port: u16,
    /// Value of `--initial-cluster`.
    cluster: String,
    /// Whether the member joins a running cluster.
    is_joining: bool,
}

impl Identity {
    /// Creates a member on free ports, in a cluster of its own.
    fn on_free_ports(name: String) -> Identity {
        let (port, peer_port) = (free_port(), free_port());
        Identity {
            cluster: format!("{name}={}", url(peer_port)),
            name,
            port,
            peer_port,
            listen_peer_port: peer_port,
            is_joining: false,
        }
    }
}

/// Resource usage of a process.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub cpu: Duration,
    pub written_bytes: u64,
}

impl std::ops::Sub for Cost {
    type Output = Cost;
    fn sub(self, before: Cost) -> Cost {
        Cost { cpu: self.cpu - before.cpu, written_bytes: self.written_bytes - before.written_bytes }
    }
}

impl std::ops::Add for Cost {
    type Output = Cost;
    fn add(self, other: Cost) -> Cost {
        Cost { cpu: self.cpu + other.cpu, written_bytes: self.written_bytes + other.written_bytes }
    }
}

impl Member {
    /// Starts `program` with its data below `dir` and waits until it is healthy.
    pub fn start(program: Program, dir: &Path) -> Result<Member> {
        let mut member = Member::start_process(program, dir, Identity::on_free_ports("default".into()))?;
        member.wait_healthy()?;
        Ok(member)
    }

    /// Starts a cluster of `count` members, each in a directory of its own below `dir`, and waits until all are
    /// healthy.
    pub fn start_cluster(
        program: &Program,
        dir: &Path,
        count: usize,
        round_trip: Option<Duration>,
    ) -> Result<Vec<Member>> {
        let identities = (0..count).map(|nth| Identity::on_free_ports(format!("m{nth}"))).collect::<Vec<_>>();
        let cluster =
            identities.iter().map(|identity| identity.cluster.as_str()).collect::<Vec<_>>().join(",");
        let started = identities.into_iter().map(|mut identity| {
            if let Some(round_trip) = round_trip {
                identity.listen_peer_port = free_port();
                crate::distance::forward(identity.peer_port, identity.listen_peer_port, round_trip)?;
            }
            let dir = dir.join(&identity.name);
            Member::start_process(program.clone(), &dir, Identity { cluster: cluster.clone(), ..identity })
        });
        let mut members = started.collect::<Result<Vec<_>>>()?;
        members.iter_mut().try_for_each(Member::wait_healthy)?;
        Ok(members)
    }

    /// Adds a learner to the cluster and starts it. Does not wait until it has caught up.
    pub fn add_learner(&self) -> Result<Member> {
        let identity = Identity::on_free_ports("learner".into());
        let add = MemberAddRequest { peer_ur_ls: vec![url(identity.peer_port)], is_learner: true };
        Client::connect(self.port, 1, false)?.unary("/etcdserverpb.Cluster/MemberAdd", &add)?;
        let cluster = format!("{},{}", self.identity.cluster, identity.cluster);
        let dir = self.dir.join(&identity.name);
        Member::start_process(self.program.clone(), &dir, Identity { cluster, is_joining: true, ..identity })
    }

    /// Kills the learner, and removes it from the cluster and the disk.
    pub fn remove_learner(&self, learner: Member) -> Result<()> {
        let dir = learner.dir.clone();
        drop(learner);
        std::fs::remove_dir_all(dir)?;
        let mut client = Client::connect(self.port, 1, true)?;
        let list = client.unary("/etcdserverpb.Cluster/MemberList", &MemberListRequest::default())?;
        for member in MemberListResponse::decode(&*list)?.members.iter().filter(|member| member.is_learner) {
            client.unary("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id: member.id })?;
        }
        Ok(())
    }

    /// Starts the process without waiting until it is healthy.
    fn start_process(program: Program, dir: &Path, identity: Identity) -> Result<Member> {
        std::fs::create_dir_all(dir)?;
        let process = spawn(&program, dir, &identity)?;
        Ok(Member { program, dir: dir.to_owned(), port: identity.port, identity, process })
    }

    /// Starts a stopped or killed member again on the same data and ports. Does not wait until it is healthy.
    pub fn restart(&mut self) -> Result<()> {
        self.process.child.wait()?;
        self.process = spawn(&self.program, &self.dir, &self.identity)?;
        Ok(())
    }

    /// Like [`Member::restart`], with a continuous backup until the next restart, unless the user has set one up.
    pub fn restart_with_backup(&mut self) -> Result<()> {
        let mut program = self.program.clone();
        if !program.user_flags.iter().any(|flag| flag.starts_with("--backup-url")) {
            std::fs::create_dir_all(self.backup_dir())?;
            let url = format!("--backup-url=file://{}", self.backup_dir().canonicalize()?.display());
            program.user_flags.extend([url, "--backup-unencrypted".into()]);
        }
        self.process.child.wait()?;
        self.process = spawn(&program, &self.dir, &self.identity)?;
        Ok(())
    }

    pub fn backup_dir(&self) -> PathBuf {
        self.dir.join("backup")
    }

    pub fn wait_healthy(&mut self) -> Result<()> {
        self.wait_healthy_within(START_MAX)
    }

    pub fn wait_healthy_within(&mut self, timeout: Duration) -> Result<()> {
        if self.program.is_kine {
            return self.wait_until(timeout, "status", |port| status(port).is_ok());
        }
        self.wait_until(timeout, "health", |port| {
            health(port).is_some_and(|body| body.contains("\"health\":\"true\""))
        })
    }

    /// Waits for a condition, which receives the client port. Fails after `timeout`, or if the process ends.
    pub fn wait_until(
        &mut self,
        timeout: Duration,
        what: &str,
        condition: impl Fn(u16) -> bool,
    ) -> Result<()> {
        Ok(self.process.wait_until(what, timeout, |_| condition(self.port))?)
    }

    /// Sends SIGKILL. Does not wait for the process to end.
    pub fn kill(&mut self) -> Result<()> {
        Ok(self.process.child.kill()?)
    }

    /// Kills the process, and removes its data from the page cache.
    pub fn kill_and_evict(&mut self) -> Result<()> {
        self.kill()?;
        self.process.child.wait()?;
        for path in files::below(&self.dir.join("data"))? {
            files::evict(&std::fs::File::open(path)?)?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to end.
    pub fn stop(&mut self) -> Result<()> {
        // `Process::stop` runs the program `kill`, which would add to the measured time.
        if self.process.exit_status().is_none() {
            kill(self.pid(), Signal::SIGTERM)?;
        }
        self.process.wait_exit(STOP_MAX)?;
        Ok(())
    }

    pub fn status(&self) -> Result<StatusResponse> {
        status(self.port)
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.process.pid() as i32)
    }

    #[cfg(not(target_os = "linux"))]
    pub fn cost(&self) -> Result<Cost> {
        Err("the cost of a server can only be measured on Linux; `benchmark` measures its speed".into())
    }

    #[cfg(target_os = "linux")]
    pub fn cost(&self) -> Result<Cost> {
        use nix::time::{ClockId, clock_gettime};
        let cpu = clock_gettime(ClockId::pid_cpu_clock_id(self.pid())?)?.into();
        Ok(Cost { cpu, written_bytes: self.proc_number("io", "write_bytes:")? })
    }

    /// Returns the bytes that the process has read from the disk, also through mappings.
    pub fn read_bytes(&self) -> Result<u64> {
        self.proc_number("io", "read_bytes:")
    }

    /// Returns the resident memory, including mapped files.
    pub fn resident_bytes(&self) -> Result<u64> {
        Ok(self.proc_number("status", "VmRSS:")? * 1024)
    }

    /// Returns the resident memory that is not backed by a file.
    pub fn anonymous_bytes(&self) -> Result<u64> {
        Ok(self.proc_number("status", "RssAnon:")? * 1024)
    }

    /// Returns the id of each thread, and its voluntary and involuntary context switches.
    pub fn context_switches(&self) -> Result<Vec<(u32, u64)>> {
        let mut threads = Vec::new();
        for entry in std::fs::read_dir(format!("/proc/{}/task", self.process.pid()))? {
            let thread: u32 = entry?.file_name().to_string_lossy().parse()?;
            let counts = ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"]
                .map(|label| self.proc_number(&format!("task/{thread}/status"), label));
            // The thread may have ended meanwhile.
            if let [Ok(voluntary), Ok(involuntary)] = counts {
                threads.push((thread, voluntary + involuntary));
            }
        }
        Ok(threads)
    }

    fn proc_number(&self, file: &str, label: &str) -> Result<u64> {
        let path = format!("/proc/{}/{file}", self.process.pid());
        let text = std::fs::read_to_string(&path)?;
        let line = text.lines().find_map(|line| line.strip_prefix(label));
        let number = line.and_then(|rest| rest.split_whitespace().next());
        Ok(number.ok_or_else(|| format!("{path} has no {label}"))?.parse()?)
    }
}

fn spawn(program: &Program, dir: &Path, identity: &Identity) -> Result<Process> {
    let Identity { name, port, peer_port, listen_peer_port, cluster, is_joining } = identity;
    let binary = program.binary.as_os_str();
    let line: Vec<&OsStr> = program.wrapper.iter().map(OsString::as_os_str).chain([binary]).collect();
    let (client, peer) = (url(*port), url(*peer_port));
    let mut command = Command::new(line[0]);
    if program.is_kine {
        command
            .current_dir(dir)
            .args([&format!("--listen-address=127.0.0.1:{port}"), "--metrics-bind-address=0"]);
        return Ok(Process::spawn_logged(&mut command, &dir.join("log"))?);
    }
    command
        .args(&line[1..])
        .arg("--data-dir")
        .arg(dir.join("data"))
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
        .args(["--listen-peer-urls", &url(*listen_peer_port), "--initial-advertise-peer-urls", &peer])
        .args(["--name", name, "--initial-cluster", cluster])
        .args(is_joining.then_some("--initial-cluster-state=existing"))
        .args(["--quota-backend-bytes", "8589934592"])
        .args(program.flags)
        .args(&program.user_flags)
        .args(certificates::flags())
        .stdin(Stdio::null());
    let mut process = Process::spawn_logged(&mut command, &dir.join("log"))?;
    // Scenarios measure how long a start takes.
    process.poll_interval = Duration::from_millis(2);
    Ok(process)
}

/// Returns the URL of a port of a member.
fn url(port: u16) -> String {
    let scheme = if certificates::client().is_some() { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{port}")
}

pub fn status(port: u16) -> Result<StatusResponse> {
    let response = Client::connect(port, 1, true)?.unary(request::STATUS, &StatusRequest::default())?;
    Ok(StatusResponse::decode(&*response)?)
}

/// Returns the body of the response to GET /health, if there is one.
pub fn health(port: u16) -> Option<String> {
    let stream = Socket::connect(&port.into(), Protocol::Http1).ok()?;
    stream.stream().set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    Some(Request::new("GET", "/health").close().send_on(stream, b"").ok()?.text())
}
