//! A server process: started on free loopback ports, stopped with SIGTERM. Its resource usage is read from the kernel.
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::MutexGuard;
use std::time::Duration;

use benchmark::encryption::Protocol;
use benchmark::request;
use benchmark::wire::{Client, Socket};
use cluster::http::Request;
use cluster::{Cluster, Ports, Process, Setup};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use prost::Message;
use proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberRemoveRequest, StatusRequest,
    StatusResponse,
};

use crate::{Result, certificates, files};

const QUOTA: &str = "--quota-backend-bytes=8589934592";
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
}

/// A server process. Killed when dropped.
pub struct Member {
    pub program: Program,
    /// Contains `data` and `log`.
    dir: PathBuf,
    pub port: u16,
    server: cluster::Member,
}

/// Resource usage of a process.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    pub cpu: Duration,
    pub written_bytes: u64,
}

pub struct Thread {
    pub id: u32,
    pub name: String,
    pub cpu: Duration,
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
        let server = cluster::Member::new(&program.binary, dir, Ports::free());
        let mut member = Member::new(program, dir, server)?;
        member.restart()?;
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
        let setup = Setup { has_links: round_trip.is_some(), ..Setup::new(&program.binary, count, dir) };
        let mut cluster = Cluster::prepare(setup)?;
        if let Some(round_trip) = round_trip {
            cluster.links().set_round_trip(round_trip);
        }
        let new = |server: cluster::Member| Member::new(program.clone(), &dir.join(&server.name), server);
        let mut members = cluster.members.drain(..).map(new).collect::<Result<Vec<_>>>()?;

        let entries = Vec::from_iter(members.iter().map(|member| member.server.entry())).join(",");
        for member in &mut members {
            member.server.initial_cluster = Some(entries.clone());
            member.restart()?;
        }
        members.iter_mut().try_for_each(Member::wait_healthy)?;
        Ok(members)
    }

    /// Adds a learner to the cluster and starts it. Does not wait until it has caught up.
    pub fn add_learner(&self) -> Result<Member> {
        self.add("learner", true)
    }

    /// Like [`Member::add_learner`], for a voter.
    pub fn add_voter(&self) -> Result<Member> {
        self.add("voter", false)
    }

    fn add(&self, name: &str, is_learner: bool) -> Result<Member> {
        let dir = self.dir.join(name);
        let server = cluster::Member::new(&self.program.binary, &dir, Ports::free());
        let mut added = Member::new(self.program.clone(), &dir, server)?;
        let add = MemberAddRequest { peer_ur_ls: vec![added.server.peer_url()], is_learner };
        Client::connect(self.port, 1, false)?.unary("/etcdserverpb.Cluster/MemberAdd", &add)?;

        let others = self.server.initial_cluster.clone().unwrap_or_else(|| self.server.entry());
        added.server.name = name.into();
        added.server.initial_cluster = Some(format!("{others},{}", added.server.entry()));
        added.server.joins = true;
        added.restart()?;
        Ok(added)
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

    /// Returns a member that has not been started, with its files below `dir`.
    fn new(program: Program, dir: &Path, mut server: cluster::Member) -> Result<Member> {
        std::fs::create_dir_all(dir)?;
        server.data_dir = dir.join("data");
        server.log = dir.join("log");
        // The user may have set credentials for a backup.
        server.inherits_environment = true;
        server.wrapper.clone_from(&program.wrapper);
        if certificates::client().is_some() {
            server.client_scheme = "https";
            server.peer_scheme = "https";
            server.tls_flags = certificates::flags().to_vec();
        }
        Ok(Member { program, dir: dir.to_owned(), port: server.ports.client, server })
    }

    /// Starts the member on its data and ports. Does not wait until it is healthy.
    pub fn restart(&mut self) -> Result<()> {
        self.spawn(Vec::new())
    }

    /// Like [`Member::restart`], with a continuous backup until the next restart, unless the user has set one up.
    pub fn restart_with_backup(&mut self) -> Result<()> {
        if self.program.user_flags.iter().any(|flag| flag.starts_with("--backup-url")) {
            return self.restart();
        }
        std::fs::create_dir_all(self.backup_dir())?;
        let url = format!("--backup-url=file://{}", self.backup_dir().canonicalize()?.display());
        self.spawn(vec![url, "--backup-unencrypted".into()])
    }

    fn spawn(&mut self, more_flags: Vec<String>) -> Result<()> {
        let fixed = [QUOTA].iter().chain(self.program.flags).map(ToString::to_string);
        self.server.flags = fixed.chain(self.program.user_flags.clone()).chain(more_flags).collect();
        self.server.spawn()?;
        // Scenarios measure how long a start takes.
        self.process()?.poll_interval = Some(Duration::from_millis(2));
        Ok(())
    }

    fn process(&self) -> Result<MutexGuard<'_, Process>> {
        Ok(self.server.process().ok_or("the member has not been started")?)
    }

    pub fn backup_dir(&self) -> PathBuf {
        self.dir.join("backup")
    }

    pub fn wait_healthy(&mut self) -> Result<()> {
        self.wait_healthy_within(START_MAX)
    }

    pub fn wait_healthy_within(&mut self, timeout: Duration) -> Result<()> {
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
        Ok(self.server.wait_until(what, timeout, || condition(self.port))?)
    }

    /// Sends SIGKILL. Does not wait for the process to end.
    pub fn kill(&mut self) -> Result<()> {
        Ok(self.process()?.child.kill()?)
    }

    /// Sends SIGSTOP.
    pub fn freeze(&mut self) -> Result<()> {
        Ok(kill(self.pid(), Signal::SIGSTOP)?)
    }

    /// Freezes the process and drops its packets, as if its machine were lost.
    pub fn vanish(&mut self) -> Result<()> {
        cluster::process::vanish(self.pid().as_raw().unsigned_abs()).map_err(|error| {
            format!("cannot drop the member's packets: {error}; a container needs the capability SYS_PTRACE")
                .into()
        })
    }

    /// Kills the process, and removes its data from the page cache.
    pub fn kill_and_evict(&mut self) -> Result<()> {
        self.kill()?;
        self.process()?.child.wait()?;
        for path in files::below(&self.dir.join("data"))? {
            files::evict(&std::fs::File::open(path)?)?;
        }
        Ok(())
    }

    /// Sends SIGTERM and waits for the process to end.
    pub fn stop(&mut self) -> Result<()> {
        // `Process::stop` runs the program `kill`, which would add to the measured time.
        if self.server.is_running() {
            kill(self.pid(), Signal::SIGTERM)?;
        }
        self.process()?.wait_exit(STOP_MAX)?;
        Ok(())
    }

    pub fn status(&self) -> Result<StatusResponse> {
        status(self.port)
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.server.pid().expect("a member is started when it is created") as i32)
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
        for entry in std::fs::read_dir(format!("/proc/{}/task", self.pid()))? {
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

    /// Returns the CPU time of each thread.
    pub fn threads(&self) -> Result<Vec<Thread>> {
        let mut threads = Vec::new();
        for entry in std::fs::read_dir(format!("/proc/{}/task", self.pid()))? {
            let entry = entry?;
            let files = ["comm", "schedstat"].map(|file| std::fs::read_to_string(entry.path().join(file)));
            // The thread may have ended meanwhile.
            let [Ok(name), Ok(schedstat)] = files else { continue };
            let nanoseconds = schedstat.split(' ').next().unwrap_or_default().parse()?;
            threads.push(Thread {
                id: entry.file_name().to_string_lossy().parse()?,
                name: name.trim_end().to_owned(),
                cpu: Duration::from_nanos(nanoseconds),
            });
        }
        Ok(threads)
    }

    fn proc_number(&self, file: &str, label: &str) -> Result<u64> {
        let path = format!("/proc/{}/{file}", self.pid());
        let text = std::fs::read_to_string(&path)?;
        let line = text.lines().find_map(|line| line.strip_prefix(label));
        let number = line.and_then(|rest| rest.split_whitespace().next());
        Ok(number.ok_or_else(|| format!("{path} has no {label}"))?.parse()?)
    }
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
