//! One cell on one server, inside a sandbox. It leaves the logs and the events of the clients in `--out`.
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use cluster::{Host, Process, process};

use super::grid::{Cell, Impairment, Situation};
use super::schedule::{Action, MEMBERS, REQUEST_TIMEOUT_MS};
use super::shaper::{self, Shape};
use crate::disk::Disk;
use crate::options::Options;
use crate::plan::{Fault, Kind};
use crate::program::Program;
use crate::sandbox::{self, DIR};
use crate::{Result, network};

/// The environment variable with the path of the program in `goclient/`.
pub const CLIENT_VARIABLE: &str = "BALSA_TORTURE_GOCLIENT";
pub const EVENTS_FILE: &str = "events.jsonl";
const CLIENT_LOG: &str = "clients.log";

struct Member {
    host: Host,
    disk: Disk,
    process: Option<Process>,
    is_paused: bool,
}

struct Trial<'a> {
    cell: Cell,
    options: &'a Options,
    reference: &'a Program,
    members: Vec<Member>,
    /// The index of the member that leads at time 0.
    leader: usize,
}

pub fn run(options: &Options, cell: Cell, reference: &Program) -> Result {
    sandbox::mount()?;
    let mut trial = Trial { cell, options, reference, members: Vec::new(), leader: 0 };
    for (at, host) in network::create(MEMBERS)?.into_iter().enumerate() {
        let mut disk = Disk::mount(&Path::new(DIR).join(name(at)), None)?;
        disk.is_sparse = true;
        trial.members.push(Member { host, disk, process: None, is_paused: false });
    }
    (0..MEMBERS).try_for_each(|at| trial.start(at))?;
    let client_error = || format!("the clients failed: {}", cluster::log_tail(&options.out.join(CLIENT_LOG)));
    let (mut clients, mut line) = (trial.spawn_clients()?, String::new());
    BufReader::new(clients.stdout.take().ok_or("the clients have no output")?).read_line(&mut line)?;
    trial.leader = line.trim().parse().map_err(|_| client_error())?;
    trial.follow_schedule()?;
    if !clients.wait()?.success() {
        return Err(client_error().into());
    }
    trial.record_exits()
}

impl Trial<'_> {
    fn index(&self, role: usize) -> usize {
        (self.leader + role) % MEMBERS
    }

    fn start(&mut self, at: usize) -> Result {
        // In a mixed cluster the first member leads, so roles and indexes are equal.
        let reference_roles = self.cell.reference_roles();
        let program = if reference_roles.contains(&at) { self.reference } else { &self.options.programs[0] };
        let peers = Vec::from_iter((0..MEMBERS).map(|at| format!("{}={}", name(at), peer_url(at))));
        let (member, client_url) = (&mut self.members[at], format!("http://{}", endpoint(at)));
        let mut command = process::command("nsenter");
        command
            .arg(format!("--net={}", member.host.namespace.display()))
            .arg(&program.path)
            .args(["--name", &name(at), "--data-dir", &format!("{DIR}/{}", name(at))])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url(at), "--initial-advertise-peer-urls", &peer_url(at)])
            .args(["--initial-cluster", &peers.join(",")])
            .arg(format!("--election-timeout={}", self.cell.election_timeout_ms()))
            .arg(format!("--heartbeat-interval={}", self.cell.election_timeout_ms() / 10));
        if program.is_balsa() {
            let emulated = self.reference.go_minor.filter(|_| !reference_roles.is_empty());
            command.args(emulated.map(|minor| format!("--emulated-version=3.{minor}")));
            command.args(&self.options.member_flags);
        }
        let log = self.options.out.join(format!("{}.log", name(at)));
        member.disk.attach(|| {
            let process = member.process.insert(Process::spawn_logged(&mut command, &log)?);
            if member.is_paused {
                process.signal("STOP");
            }
            Ok(())
        })
    }

    fn spawn_clients(&self) -> Result<Child> {
        let cell = self.cell;
        let mut command = process::command(std::env::var(CLIENT_VARIABLE)?);
        command
            .arg(format!("-endpoints={}", Vec::from_iter((0..MEMBERS).map(endpoint)).join(",")))
            .arg(format!("-events={EVENTS_FILE}"))
            .arg(format!("-duration={}ms", cell.duration_ms()))
            .arg(format!("-fault-end={}ms", cell.fault_ms().end))
            .arg(format!("-timeout={REQUEST_TIMEOUT_MS}ms"))
            .arg(format!("-first-leads={}", !cell.reference_roles().is_empty()))
            .arg(format!("-abandoned-ttl={}ms", cell.abandoned_ttl_ms()))
            .arg(format!("-idle={}", cell.situation == Situation::Idle))
            .arg(format!("-sick={}", cell.sick_role()))
            .arg(format!("-large-bytes={}", cell.large_bytes()))
            .args(cell.stopped_role().map(|role| format!("-stopped={role}")))
            .args((cell.situation == Situation::Learner).then(|| format!("-learner={}", peer_url(MEMBERS))))
            // Idle threads of Go's scheduler spin, which takes CPU time from the other cells.
            .env("GOMAXPROCS", "1")
            .current_dir(&self.options.out);
        Ok(command.stdout(Stdio::piped()).stderr(File::create(self.options.out.join(CLIENT_LOG))?).spawn()?)
    }

    fn follow_schedule(&mut self) -> Result {
        let (start, mut log) = (Instant::now(), File::create(self.options.out.join("faults.log"))?);
        let [leader, follower, third] = [0, 1, 2].map(|role| name(self.index(role)));
        writeln!(log, "roles: 0 (leader) is {leader}, 1 (follower) is {follower}, 2 (third) is {third}")?;
        let go_leads = self.cell.situation == Situation::GoLeads || !self.options.programs[0].is_balsa();
        for (at_ms, action) in self.cell.schedule(go_leads) {
            std::thread::sleep(Duration::from_millis(at_ms).saturating_sub(start.elapsed()));
            self.perform(action)?;
            writeln!(log, "{} ms: {action:?}", start.elapsed().as_millis())?;
        }
        Ok(())
    }

    fn perform(&mut self, action: Action) -> Result {
        match action {
            Action::Impair(role) => {
                let members = role.map_or(Vec::from_iter(0..MEMBERS), |role| vec![self.index(role)]);
                let links = self.cell.links(role).into_iter().map(|link| link.map(|role| self.index(role)));
                self.impair(&members, &Vec::from_iter(links))?;
            }
            Action::Heal => self.impair(&[], &[])?,
            Action::Start(role) => self.start(self.index(role))?,
            Action::Terminate(role) => self.members[self.index(role)].signal("TERM"),
            Action::Kill(role) => {
                let at = self.index(role);
                self.members[at].process = None;
            }
        }
        Ok(())
    }

    /// Applies the fault of the cell to exactly these members or links.
    fn impair(&mut self, members: &[usize], links: &[[usize; 2]]) -> Result {
        let strength = self.cell.strength;
        let fault = |kind, member, peer| Fault {
            kind,
            member,
            peer,
            variant: 0,
            strength: Some(strength),
            during_ms: 0..0,
        };
        let on_links =
            |kind| network::apply(&Vec::from_iter(links.iter().map(|&[a, b]| fault(kind, a, Some(b)))));
        let mut on_disks = |kinds: [Kind; 2]| {
            self.members.iter_mut().enumerate().try_for_each(|(at, member)| {
                let kinds = kinds.into_iter().filter(|_| members.contains(&at));
                member.disk.apply(kinds.map(|kind| fault(kind, at, None)).collect())
            })
        };
        match self.cell.impairment {
            Impairment::Sync => on_disks([Kind::SlowWal, Kind::SlowDb]),
            Impairment::Stall => on_disks([Kind::HungWal, Kind::HungDb]),
            Impairment::Loss => on_links(Kind::Loss),
            Impairment::Cut => on_links(Kind::Cut),
            Impairment::Delay | Impairment::Bandwidth if links.is_empty() => shaper::stop(),
            Impairment::Delay => shaper::start(Shape::Delay { round_trip_ms: strength }, links),
            Impairment::Bandwidth => shaper::start(Shape::Bandwidth { kbit_per_second: strength }, links),
            Impairment::Pause => {
                (0..MEMBERS).for_each(|at| self.members[at].set_paused(members.contains(&at)));
                Ok(())
            }
        }
    }

    /// Adds an event for each member that has ended by itself.
    fn record_exits(&mut self) -> Result {
        let mut events = File::options().append(true).open(self.options.out.join(EVENTS_FILE))?;
        let stopped = self.cell.stopped_role().map(|role| self.index(role));
        for at in (0..MEMBERS).filter(|at| Some(*at) != stopped) {
            if let Some(status) = self.members[at].process.as_mut().and_then(Process::exit_status) {
                let error = format!("{} ended with {status}", name(at));
                writeln!(
                    events,
                    "{}",
                    serde_json::json!({"client": "cluster", "kind": "exit", "error": error})
                )?;
            }
        }
        Ok(())
    }
}

impl Member {
    fn signal(&self, name: &str) {
        if let Some(process) = &self.process {
            process.signal(name);
        }
    }

    fn set_paused(&mut self, is_paused: bool) {
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            self.signal(if is_paused { "STOP" } else { "CONT" });
        }
    }
}

fn name(at: usize) -> String {
    format!("m{}", at + 1)
}

fn endpoint(at: usize) -> String {
    format!("{}:2379", network::address(at))
}

fn peer_url(at: usize) -> String {
    format!("http://{}:2380", network::address(at))
}
