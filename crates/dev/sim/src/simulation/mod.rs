//! Simulates a single member. Each process ends with a fault; the next one must recover all acknowledged data.

mod forced;

use disk::MemDisk;
pub(crate) use forced::Survivor;

use crate::boot::{self, Identity};
use crate::failure::{Failure, RunError};
use crate::faults;
use crate::ledger::Ledger;
use crate::log_model::LogModel;
use crate::process::{Action, Env, Halt, Process, Reply};
use crate::rng::Rng;
use crate::watchers::Watchers;
use crate::{MEMBER, Mutation, workload};

/// Upper bound for the TTL of leases. No lease expires during a run.
const TTL_MAX_S: u64 = 100;

/// Maximum number of steps until a member without new requests must be idle.
const SETTLE_STEPS_MAX: usize = 20_000;

/// Configuration of a run. The seed determines everything that happens in it.
#[derive(Clone, Debug)]
pub struct Simulation {
    seed: u64,
    mutation: Option<Mutation>,
    /// Number of processes, each with up to `steps` steps.
    lifetimes: usize,
    steps: u64,
    /// Injects a power loss at this disk operation, and no other fault.
    crash_at: Option<u64>,
    random_faults: bool,
    traced: bool,
}

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Power losses.
    pub crashes: u64,
    /// Other process exits: killed, stopped, failed fsync, full disk.
    pub other_exits: u64,
    /// Steps of all processes.
    pub steps: u64,
    /// Disk operations.
    pub disk_ops: u64,
    /// Committed entries.
    pub entries: u64,
    /// Replies received by clients.
    pub replies: u64,
    /// Snapshots saved.
    pub snapshots: u64,
    /// Events received by watchers.
    pub events: u64,
    /// Watchers cancelled because their start revision was compacted.
    pub compacted: u64,
}

/// The fault that ends a process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    /// Power loss at one of the next disk operations.
    Crash,
    /// A failed fsync of the WAL or the database, followed by a power loss.
    FailedSync,
    /// The disk fills up.
    DiskFull,
    /// The process is killed between two steps.
    Killed,
    /// The process stops gracefully.
    Stopped,
}

impl Simulation {
    /// Returns the configuration of a long random run.
    #[must_use]
    pub fn new(seed: u64) -> Simulation {
        Simulation {
            seed,
            mutation: None,
            lifetimes: 10,
            steps: 400,
            crash_at: None,
            random_faults: true,
            traced: false,
        }
    }

    /// Injects a bug.
    #[must_use]
    #[cfg(feature = "mutations")]
    pub fn with_mutation(self, mutation: Mutation) -> Simulation {
        Simulation { mutation: Some(mutation), ..self }
    }

    /// Executes the random run of this seed.
    ///
    /// # Errors
    /// Returns the first violation found, with the timeline of the run.
    pub fn run(seed: u64) -> Result<Report, Failure> {
        Simulation::new(seed).execute()
    }

    /// Executes this run.
    ///
    /// # Errors
    /// Returns the first violation found, with the timeline of the run.
    pub fn execute(&self) -> Result<Report, Failure> {
        let replay_command = "BALSA_SEED={} cargo test random_faults -- --ignored";
        Failure::run_traced(self.seed, replay_command, |traced| {
            let plan = Simulation { traced, ..self.clone() };
            let mut run = Run::new(&plan)?;
            run.run_all_lifetimes().map_err(|what| RunError { what, timeline: run.timeline })
        })
    }

    /// Executes a short run, then repeats it with a power loss at each of its disk operations.
    ///
    /// # Errors
    /// Returns the first violation found, with the timeline of the run.
    pub fn crash_at_every_op(seed: u64, steps: u64) -> Result<Report, Failure> {
        let short = Simulation { lifetimes: 2, steps, random_faults: false, ..Simulation::new(seed) };
        let without_crash = Simulation { lifetimes: 1, ..short.clone() }.execute()?;

        let mut sum = Report::default();
        for at in 1..=without_crash.disk_ops {
            sum += Simulation { crash_at: Some(at), ..short.clone() }.execute()?;
        }
        Ok(sum)
    }
}

impl std::ops::AddAssign for Report {
    fn add_assign(&mut self, other: Report) {
        self.crashes += other.crashes;
        self.other_exits += other.other_exits;
        self.steps += other.steps;
        self.disk_ops += other.disk_ops;
        self.entries += other.entries;
        self.replies += other.replies;
        self.snapshots += other.snapshots;
        self.events += other.events;
        self.compacted += other.compacted;
    }
}

/// State of a run.
struct Run<'a> {
    plan: &'a Simulation,
    identity: Identity,
    /// The log of the member, if its next start has the flag `--force-new-cluster`.
    entries_before_force: Option<Vec<raft::Entry>>,
    rng: Rng,
    disk: MemDisk,
    ledger: Ledger,
    watchers: Watchers,
    log_model: LogModel,
    report: Report,
    requests: u64,
    timeline: Vec<String>,
}

impl Run<'_> {
    fn new(plan: &Simulation) -> Result<Run<'_>, RunError> {
        let ledger = Ledger::new().map_err(|what| RunError { what, timeline: Vec::new() })?;
        // Runs without fsync only stop or kill the process; they have no power loss.
        let no_fsync = plan.random_faults && plan.mutation.is_none() && plan.seed % 8 == 7;
        Ok(Run {
            plan,
            identity: Identity { member: MEMBER, initial_members: 1, no_fsync, has_lease_checkpoints: false },
            entries_before_force: None,
            rng: Rng::new(plan.seed),
            disk: MemDisk::new(plan.seed),
            ledger,
            watchers: Watchers::new(),
            log_model: LogModel::default(),
            report: Report::default(),
            requests: 0,
            timeline: Vec::new(),
        })
    }

    fn run_all_lifetimes(&mut self) -> Result<Report, String> {
        if let Some(at) = self.plan.crash_at {
            self.disk.crash_at_op(at);
        }
        for lifetime in 0..self.plan.lifetimes {
            let last = lifetime + 1 == self.plan.lifetimes;
            self.run_lifetime(last).or_else(|halt| self.handle_halt(halt))?;
        }

        self.report.entries = self.ledger.committed_count();
        self.report.replies = self.ledger.replies;
        self.report.events = self.watchers.events;
        self.report.compacted = self.watchers.compacted;
        Ok(self.report)
    }

    fn trace(&mut self, line: impl FnOnce() -> String) {
        if self.plan.traced {
            let line = line();
            if !line.is_empty() {
                self.timeline.push(format!("{:5} {line}", self.disk.ops()));
            }
        }
    }

    /// Handles the exit of a process. It is an error unless a fault was injected.
    fn handle_halt(&mut self, halt: Halt) -> Result<(), String> {
        match halt {
            Halt::Violation(what) => Err(what),
            Halt::Exited(reason) if self.disk.has_lost_power() => {
                self.trace(|| format!("--- power loss: {reason}"));
                self.cut_power();
                Ok(())
            }
            Halt::Exited(reason) | Halt::Damaged(_, reason) => {
                Err(format!("the process exited without a fault: {reason}"))
            }
        }
    }

    fn cut_power(&mut self) {
        self.report.crashes += 1;
        self.report.disk_ops += self.disk.ops();
        self.disk = self.disk.crash(self.rng.next());
    }

    /// Runs one process from start to end. The last one runs until it is idle.
    fn run_lifetime(&mut self, last: bool) -> Result<(), Halt> {
        let fault = self.choose_fault(last);
        self.trace(|| format!("=== start; planned fault: {fault:?}"));
        if fault == Some(Fault::Crash) {
            let ops_max = if self.rng.once_in(4) { 12 } else { 150 };
            self.disk.crash_at_op(self.disk.ops() + 1 + self.rng.below(ops_max));
        }

        let mut process = self.start()?;
        if self.plan.random_faults && self.rng.once_in(2) {
            self.settle(&mut process)?;
        }

        let steps =
            if self.plan.random_faults { 1 + self.rng.below(self.plan.steps) } else { self.plan.steps };
        let arm_at = self.rng.below(steps);
        let weights = self.weights();
        for step in 0..steps {
            if step == arm_at
                && let Err(reason) = self.arm_fault(fault)
            {
                self.trace(|| reason);
            }

            self.report.steps += 1;
            let done = self.step(&mut process, &weights);
            self.report.snapshots += std::mem::take(&mut process.snapshots_saved);
            if let Err(Halt::Exited(reason)) = &done
                && !self.disk.has_lost_power()
                && matches!(fault, Some(Fault::FailedSync | Fault::DiskFull))
            {
                self.trace(|| format!("--- ends by {fault:?}: {reason}"));
                return self.end_process(fault, process);
            }
            done?;
        }

        if last || !self.plan.random_faults {
            self.settle(&mut process)?;
        }
        if last {
            self.report.disk_ops += self.disk.ops();
            return Ok(());
        }
        self.end_process(fault, process)
    }

    fn choose_fault(&mut self, last: bool) -> Option<Fault> {
        if last || !self.plan.random_faults {
            return None;
        }
        Some(match self.rng.below(if self.identity.no_fsync { 3 } else { 12 }) {
            0 => Fault::Stopped,
            1..=2 => Fault::Killed,
            3 => Fault::DiskFull,
            4 => Fault::FailedSync,
            _ => Fault::Crash,
        })
    }

    fn start(&mut self) -> Result<Process, Halt> {
        let to_halt = |this: &Self, reason: String| {
            if this.disk.has_lost_power() {
                Halt::Exited(reason)
            } else {
                Halt::Violation(format!("does not start: {reason}"))
            }
        };

        boot::check_outline(&self.disk, false).map_err(|error| Halt::Violation(error.0))?;
        let started = boot::boot(
            &self.disk,
            self.identity,
            self.entries_before_force.is_some(),
            &mut self.rng,
            self.plan.mutation,
        )
        .map_err(|error| to_halt(self, error.0))?;
        self.trace(|| boot::describe(&started));

        if let Some(before) = self.entries_before_force.take() {
            forced::check_kept(&started.restored, &before).map_err(Halt::Violation)?;
        }
        self.ledger.check_single_member_start(&started.restored, &started.store).map_err(Halt::Violation)?;
        self.log_model.check_start(&started.restored).map_err(Halt::Violation)?;
        self.log_model.reset(&started.restored);

        let seed = self.rng.next() >> 24;
        let mutation = self.plan.mutation;
        let mut process =
            Process::new(&self.disk, self.identity, started, seed, 0, mutation).map_err(Halt::Violation)?;

        self.watchers.disconnect_all(self.identity.member);
        process.resume_watchers(&mut self.watchers).map_err(Halt::Violation)?;
        Ok(process)
    }

    /// Draws the relative frequency of each action: some processes are slow to sync, others to apply or commit.
    fn weights(&mut self) -> Vec<u64> {
        Action::ALL.iter().map(|_| *self.rng.pick(&[1, 2, 4, 8, 8])).collect()
    }

    fn step(&mut self, process: &mut Process, weights: &[u64]) -> Result<(), Halt> {
        if self.rng.once_in(4) {
            self.propose(process);
        }

        let possible: Vec<(Action, u64)> = Action::ALL
            .into_iter()
            .zip(weights)
            .filter(|(step, _)| process.can_run(*step, &self.watchers, 0))
            .map(|(step, weight)| (step, if step == Action::Tick { 1 } else { *weight }))
            .collect();

        let mut at = self.rng.below(possible.iter().map(|(_, weight)| weight).sum());
        for (step, weight) in possible {
            if at < weight {
                return self.do_step(process, step);
            }
            at -= weight;
        }
        Ok(())
    }

    fn do_step(&mut self, process: &mut Process, step: Action) -> Result<(), Halt> {
        let done = process.step(step, &mut self.env())?;
        self.trace(|| done);
        for reply in std::mem::take(&mut process.replies) {
            match reply {
                Reply::Applied { index, .. } => self.ledger.acknowledge(index),
                // The member is overloaded. `settle` needs a response to the last request.
                Reply::Rejected { id } if id == self.requests => self.propose_noop(process),
                Reply::Rejected { .. } | Reply::Read { .. } | Reply::Renewed { .. } => {}
            }
        }
        Ok(())
    }

    fn env(&mut self) -> Env<'_> {
        Env {
            rng: &mut self.rng,
            ledger: &mut self.ledger,
            watchers: &mut self.watchers,
            log_model: &mut self.log_model,
        }
    }

    fn propose(&mut self, process: &mut Process) {
        self.requests += 1;
        let data = workload::request(
            &mut self.rng,
            workload::Keys::of_seed(self.plan.seed),
            self.requests,
            self.ledger.latest_model().revision,
            TTL_MAX_S,
        );
        let id = self.requests;
        self.trace(|| format!("client proposes {id}: {}", workload::describe(&data)));
        process.propose(id, data);
    }

    /// Runs without new requests until the member is idle. It must answer a last request and equal a store that never
    /// crashed.
    fn settle(&mut self, process: &mut Process) -> Result<(), Halt> {
        let before = self.ledger.acknowledged;
        self.propose_noop(process);

        let actions = [
            Action::Log,
            Action::Snap,
            Action::Apply,
            Action::Interval,
            Action::Commit,
            Action::Defragment,
            Action::Compact,
            Action::Distribute,
            Action::CatchUp,
            Action::Deliver,
            Action::Node,
            Action::Call,
        ];

        for round in 0.. {
            let possible: Vec<Action> =
                actions.into_iter().filter(|step| process.can_run(*step, &self.watchers, 0)).collect();
            if possible.is_empty() || round > SETTLE_STEPS_MAX {
                return Err(Halt::Violation("the member does not become idle or does not respond".into()));
            }
            let step = *self.rng.pick(&possible);
            self.do_step(process, step)?;
            if process.is_idle(&self.watchers, 0) && self.ledger.acknowledged > before {
                break;
            }
        }

        self.trace(|| "idle".into());
        self.watchers.check_complete(&self.ledger).map_err(Halt::Violation)?;
        let has_outline = process.store().backend().has_outline();
        boot::check_outline(&self.disk, has_outline).map_err(|error| Halt::Violation(error.0))?;
        let equal = self.ledger.check_equal(process.applier.store_mut());
        equal.map_err(
            |what| if self.disk.has_lost_power() { Halt::Exited(what) } else { Halt::Violation(what) },
        )
    }

    fn propose_noop(&mut self, process: &mut Process) {
        self.requests += 1;
        process.propose(self.requests, workload::noop_request(self.requests));
    }

    /// Injects the planned disk fault.
    fn arm_fault(&mut self, fault: Option<Fault>) -> Result<(), String> {
        let line = match fault {
            Some(Fault::FailedSync) => faults::fail_next_sync(&self.disk, &mut self.rng),
            Some(Fault::DiskFull) => faults::fill(&self.disk, &mut self.rng),
            _ => return Ok(()),
        };
        let line = line.map_err(|error| error.to_string())?;
        self.trace(|| line);
        Ok(())
    }

    fn end_process(&mut self, fault: Option<Fault>, process: Process) -> Result<(), Halt> {
        self.disk.set_capacity(None);
        if matches!(fault, Some(Fault::Crash | Fault::FailedSync)) || self.plan.crash_at.is_some() {
            drop(process);
            self.trace(|| "--- power loss".into());
            self.cut_power();
            return Ok(());
        }

        self.report.other_exits += 1;
        self.trace(|| format!("--- ends: {fault:?}"));
        if fault == Some(Fault::Stopped) { process.stop(&mut self.env()) } else { Ok(()) }
    }
}
