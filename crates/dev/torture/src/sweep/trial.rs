//! One cell on one server, inside a sandbox. It leaves the logs and the events of the clients in `--out`.
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use cluster::{Setup, process};

use super::grid::{Cell, Impairment, Situation};
use super::schedule::{Action, LEASES, LOAD_PER_SECOND, MEMBERS, REQUEST_TIMEOUT_MS};
use crate::machines::Machines;
use crate::options::Options;
use crate::plan::{Fault, Kind};
use crate::program::Program;
use crate::sandbox::{self, DIR};
use crate::shaper::Shape;
use crate::{Result, network};

/// The environment variable with the path of the program in `goclient/`.
pub const CLIENT_VARIABLE: &str = "BALSA_TORTURE_GOCLIENT";
pub const EVENTS_FILE: &str = "events.jsonl";
const CLIENT_LOG: &str = "clients.log";

struct Trial<'a> {
    cell: Cell,
    options: &'a Options,
    machines: Machines,
    is_paused: [bool; MEMBERS],
    /// The index of the member that leads at time 0.
    leader: usize,
}

pub fn run(options: &Options, cell: Cell, reference: &Program) -> Result {
    sandbox::mount()?;
    if cell.has_old_kernel() {
        crate::seccomp::hide_minimum_rto()?;
    }

    let mut trial = Trial::new(options, cell, reference)?;
    // The trials of both servers begin together, although one may take longer to give its cluster a history.
    println!("the past is over");
    std::io::stdin().read_line(&mut String::new())?;

    for at in 0..MEMBERS {
        trial.start(at)?;
    }

    let client_error = || format!("the clients failed: {}", cluster::log_tail(&options.out.join(CLIENT_LOG)));
    let mut clients = trial.spawn_clients()?;
    let mut line = String::new();
    BufReader::new(clients.stdout.take().ok_or("the clients have no output")?).read_line(&mut line)?;
    trial.leader = line.trim().parse().map_err(|_| client_error())?;

    trial.follow_schedule()?;
    if !clients.wait()?.success() {
        return Err(client_error().into());
    }
    trial.record_aftermath()
}

impl<'a> Trial<'a> {
    fn new(options: &'a Options, cell: Cell, reference: &Program) -> Result<Self> {
        // In a mixed cluster the first member leads, so roles and indexes are equal.
        let reference_roles = cell.reference_roles();
        let program = |at| if reference_roles.contains(&at) { reference } else { &options.programs[0] };
        let setup = Setup {
            programs: (0..MEMBERS).map(|at| program(at).path.clone()).collect(),
            flags: vec![
                format!("--election-timeout={}", cell.election_timeout_ms()),
                format!("--heartbeat-interval={}", cell.election_timeout_ms() / 10),
            ],
            ..Setup::lived(&reference.path, &options.lived(), Path::new(DIR))
        };
        let mut machines = Machines::for_trial(setup, &options.out)?;

        for (at, member) in machines.cluster.members.iter_mut().enumerate() {
            if program(at).is_balsa() {
                let emulated = reference.go_minor.filter(|_| !reference_roles.is_empty());
                member.flags.extend(emulated.map(|minor| format!("--emulated-version=3.{minor}")));
                member.flags.extend(options.member_flags.clone());
            }
        }
        Ok(Trial { cell, options, machines, is_paused: [false; MEMBERS], leader: 0 })
    }

    fn index(&self, role: usize) -> usize {
        (self.leader + role) % MEMBERS
    }

    fn start(&mut self, at: usize) -> Result {
        self.machines.disks[at].attach(|| {
            self.machines.cluster.spawn(at)?;
            if self.is_paused[at] {
                self.machines.cluster.members[at].signal("STOP");
            }
            Ok(())
        })
    }

    fn spawn_clients(&self) -> Result<Child> {
        let cell = self.cell;
        let mut command = process::command(std::env::var(CLIENT_VARIABLE)?);
        if let Some(files) = self.machines.cluster.client_files() {
            command.arg("-ca").arg(files.ca).arg("-cert").arg(files.cert).arg("-key").arg(files.key);
        }

        let learner_url =
            format!("{}://{}:2380", self.machines.cluster.members[0].peer_scheme, network::address(MEMBERS));
        command
            .arg(format!("-endpoints={}", self.machines.cluster.endpoints()))
            .arg(format!("-events={EVENTS_FILE}"))
            .arg(format!("-duration={}ms", cell.duration_ms()))
            .arg(format!("-fault-end={}ms", cell.fault_ms().end))
            .arg(format!("-timeout={REQUEST_TIMEOUT_MS}ms"))
            .arg(format!("-first-leads={}", !cell.reference_roles().is_empty()))
            .arg(format!("-abandoned-ttl={}ms", cell.abandoned_ttl_ms()))
            .arg(format!("-load-rate={LOAD_PER_SECOND}"))
            .arg(format!("-leases={LEASES}"))
            .arg(format!("-idle={}", cell.situation == Situation::Idle))
            .arg(format!("-sick={}", cell.sick_role()))
            .arg(format!("-large-bytes={}", cell.large_bytes()))
            .args(cell.stopped_role().map(|role| format!("-stopped={role}")))
            .args((cell.situation == Situation::Learner).then(|| format!("-learner={learner_url}")))
            // Idle threads of Go's scheduler spin, which takes CPU time from the other cells.
            .env("GOMAXPROCS", "1")
            .current_dir(&self.options.out);
        Ok(command.stdout(Stdio::piped()).stderr(File::create(self.options.out.join(CLIENT_LOG))?).spawn()?)
    }

    fn follow_schedule(&mut self) -> Result {
        let start = Instant::now();
        let mut log = File::create(self.options.out.join("faults.log"))?;
        let [leader, follower, third] =
            [0, 1, 2].map(|role| &self.machines.cluster.members[self.index(role)].name);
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
            Action::Terminate(role) => self.machines.cluster.members[self.index(role)].signal("TERM"),
            Action::Kill(role) => {
                let at = self.index(role);
                self.machines.cluster.members[at].kill();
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
        let on_hosts =
            |kind| network::apply(&Vec::from_iter(members.iter().map(|&at| fault(kind, at, None))));
        let mut on_disks = |kinds: [Kind; 2]| {
            self.machines.disks.iter_mut().enumerate().try_for_each(|(at, disk)| {
                let kinds = kinds.into_iter().filter(|_| members.contains(&at));
                disk.apply(kinds.map(|kind| fault(kind, at, None)).collect())
            })
        };

        match self.cell.impairment {
            Impairment::Sync => on_disks([Kind::SlowWal, Kind::SlowDb]),
            Impairment::Stall => on_disks([Kind::HungWal, Kind::HungDb]),
            Impairment::Loss => on_links(Kind::Loss),
            Impairment::Cut => on_links(Kind::Cut),
            Impairment::LargeLoss => on_hosts(Kind::LargeLoss),
            Impairment::Vanish => on_hosts(Kind::Vanish),
            Impairment::Delay | Impairment::Bandwidth if links.is_empty() => self.machines.shaper.heal(),
            Impairment::Delay => self.machines.shaper.impair(Shape::Delay { round_trip_ms: strength }, links),
            Impairment::Bandwidth => {
                self.machines.shaper.impair(Shape::Bandwidth { kbit_per_second: strength }, links)
            }
            Impairment::Pause => {
                for at in 0..MEMBERS {
                    self.set_paused(at, members.contains(&at));
                }
                Ok(())
            }
        }
    }

    fn set_paused(&mut self, at: usize, is_paused: bool) {
        if self.is_paused[at] != is_paused {
            self.is_paused[at] = is_paused;
            self.machines.cluster.members[at].signal(if is_paused { "STOP" } else { "CONT" });
        }
    }

    /// Adds an event for each member that has ended by itself, and for all else that the fault has left behind.
    fn record_aftermath(&mut self) -> Result {
        let mut events = File::options().append(true).open(self.options.out.join(EVENTS_FILE))?;

        let stopped = self.cell.stopped_role().map(|role| self.index(role));
        let running = Vec::from_iter((0..MEMBERS).filter(|at| Some(*at) != stopped));
        let members = Vec::from_iter(running.iter().map(|at| &self.machines.cluster.members[*at]));
        for event in super::aftermath::check(&self.machines.cluster, &members)? {
            writeln!(events, "{event}")?;
        }

        for at in running {
            if let Some(status) = self.machines.cluster.members[at].take_exit() {
                let error = format!("{} ended with {status}", self.machines.cluster.members[at].name);
                let event = serde_json::json!({"client": "cluster", "kind": "exit", "error": error});
                writeln!(events, "{event}")?;
            }
        }
        Ok(())
    }
}
