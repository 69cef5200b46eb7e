//! The life of a member: executes each step that [`lifecycle::Table`] chooses, and tells the table its result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::end_reason::{End, Fatal};
use engine::{Host, Life};
use lifecycle::{Event, Flags, Step, Table};
use logging as log;
use replica::{Explanation, Finding};
use settings::Config;
use start::{Error, Repairer, inspect, wait};
use upkeep::{ApprovedRecovery, Recoveries, Stops};

use crate::caller::Caller;
use crate::runtime::Runtime;
use crate::wiring;

/// Pause before a restart that lacked a thread is repeated.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

/// Runs a member until its table or its caller ends it. Fails if a start or a repair has ended it.
pub fn live(config: Config, host: Host, caller: &Caller) -> Result<End, Error> {
    let mut runtime = Runtime::new(caller);
    let mut member = Member::new(config, host, caller);
    let mut step = Step::Inspect;
    loop {
        let event = match step {
            Step::Inspect => runtime.run_unless_stopped(member.inspect())?,
            Step::Start => member.start_and_serve(&mut runtime)?,
            Step::RetryStart => {
                runtime.run_unless_stopped(member.wait_for_threads())?;
                member.start_and_serve(&mut runtime)?
            }
            Step::Repair(at_ms) => runtime.run_unless_stopped(member.repair(at_ms))?,
            Step::Recover => runtime.run_unless_stopped(member.recover())?,
            Step::Wait(finding) => runtime.run_unless_stopped(member.wait(finding))?,
            Step::Exit => return member.last_end,
        };
        if caller.has_requested_stop() {
            return member.last_end;
        }
        step = member.table.decide(member.now_ms(), event);
        member.conclude_attempt(step);
    }
}

/// What outlives the runs of a member.
struct Member<'a> {
    config: Config,
    /// `config` with the members file of the last inspection.
    current: Config,
    host: Host,
    caller: &'a Caller,
    table: Table,
    created: Instant,
    /// What has ended the last start or run.
    last_end: Result<End, Error>,
    repairer: Option<Repairer>,
    /// Why the last step has not repaired the database.
    repair_error: Option<Explanation>,
    recoveries: Arc<Recoveries>,
    due_recovery: Option<ApprovedRecovery>,
    /// Whether the cluster has confirmed the advertised peer URLs, although the files have others.
    is_move_accepted: bool,
}

impl<'a> Member<'a> {
    fn new(config: Config, host: Host, caller: &'a Caller) -> Member<'a> {
        Member {
            table: Table::new(flags_of(&config)),
            current: config.clone(),
            config,
            host,
            caller,
            created: Instant::now(),
            last_end: Ok(End::Stopped),
            repairer: None,
            repair_error: None,
            recoveries: Arc::default(),
            due_recovery: None,
            is_move_accepted: false,
        }
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }

    async fn inspect(&mut self) -> Result<Event, Error> {
        if let Err(error) = inspect::check_volumes(&self.config) {
            self.last_end = Err(Error::other(error));
            return Ok(Event::Unmounted);
        }
        if self.config.members_file.is_empty() {
            return Ok(self.inspect_database().await);
        }

        start::finish_setting_aside(&self.config).map_err(Error::other)?;
        if self.due_recovery.is_none() {
            self.due_recovery = inspect::interrupted_recovery(&self.config).await;
        }
        match self.due_recovery {
            Some(_) => Ok(Event::RecoveryDue),
            None => Ok(self.inspect_database().await),
        }
    }

    async fn inspect_database(&mut self) -> Event {
        if !self.table.has_planned_repair() {
            self.last_end = Ok(End::Stopped);
        }

        self.current = inspect::current_settings(&self.config).await;
        let database = start::database(&(Arc::new(disk::OsDisk) as _), &self.config);
        Event::Inspected { needs_copy: self.table.may_repair() && database.needs_copy() }
    }

    fn start_and_serve(&mut self, runtime: &mut Runtime<'_>) -> Result<Event, Error> {
        let stops = Stops {
            repair_delay_ms: self.table.repair_delay_ms(),
            repair: Arc::default(),
            recoveries: self.recoveries.clone(),
        };
        let start = wiring::start(self.current.clone(), self.host.clone(), &stops, self.is_move_accepted);
        match runtime.run_unless_stopped(async { Ok(Box::pin(start).await) })? {
            Ok((life, member)) => {
                let event = self.serve(runtime, life, member, &stops);
                runtime.close();
                event
            }
            Err(Error::FilesChanged) => Ok(Event::Waited),
            Err(error) => {
                let event = event_of_start(&error);
                self.last_end = Err(error);
                Ok(event)
            }
        }
    }

    fn serve(
        &mut self,
        runtime: &mut Runtime<'_>,
        mut life: Life,
        member: Arc<service::Member>,
        stops: &Stops,
    ) -> Result<Event, Error> {
        self.caller.report_start(&member);

        let mut ready_at = None;
        let on_ready = || {
            ready_at = Some(Instant::now());
            self.caller.report_ready();
        };
        let mut stopped = Event::Stopped;
        let end = runtime.run(life.run(service::services(&member), on_ready, async {
            tokio::select! {
                () = self.caller.wait_stop() => {}
                () = stops.repair.notified() => stopped = Event::StoppedForRepair,
                () = stops.recoveries.wait_requested() => {}
            }
        }))?;

        let is_removed = end == End::Removed;
        let end = wiring::stop(life, &member, end);
        let served_ms = ready_at.map_or(0, |at| at.elapsed().as_millis() as u64);
        // The approval was for files that could run.
        self.due_recovery = self.recoveries.take().filter(|_| end == End::Stopped);
        let event = event_of_run(&end, served_ms, is_removed).unwrap_or(stopped);
        self.last_end = Ok(end);
        Ok(event)
    }

    async fn wait_for_threads(&self) -> Result<(), Error> {
        log::warning!(
            "failed to restart the member; retrying until the limit of processes (pids.max, ulimit -u) allows it",
            "error" = self.failure().unwrap_or_default().0.to_string()
        );
        tokio::time::sleep(RESTART_PAUSE).await;
        Ok(())
    }

    async fn repair(&mut self, at_ms: u64) -> Result<Event, Error> {
        let pause = Duration::from_millis(at_ms.saturating_sub(self.now_ms()));
        let (damage, _) = self.damage();
        let repairer = self.repairer.get_or_insert_with(|| Repairer::begin(&self.current, &damage));
        tokio::time::sleep(pause).await;

        let result = Box::pin(repairer.attempt(&self.current)).await;
        self.repair_error = result.as_ref().err().map(|(_, error)| error.clone());
        Ok(Event::Repaired(result.map_err(|(failure, _)| failure)))
    }

    /// Reports a failed attempt to repair together with the `next` step, and frees the ports after the last attempt.
    fn conclude_attempt(&mut self, next: Step) {
        if !matches!(next, Step::Repair(_)) {
            self.repairer = None;
        }

        let Some(error) = self.repair_error.take() else { return };

        let (damage, finding) = self.damage();
        match next {
            Step::Repair(_) => {
                log::warning!(
                    "failed to fetch a copy of the database; retrying",
                    "error" = error.to_string(),
                    "damage" = damage.without_advice().to_owned()
                )
            }
            Step::Start => {
                log::error!("cannot repair the database yet; the member goes on", "error" = error.to_string())
            }
            _ => {
                let error = error.followed_by(" (").followed_by(damage).followed_by(")");
                let fatal = Fatal::new("cannot repair the database", error, finding);
                self.last_end = Err(Error::Repair(fatal));
            }
        }
    }

    async fn recover(&mut self) -> Result<Event, Error> {
        if let Some(recovery) = self.due_recovery.take() {
            let result = inspect::recover(&self.config, &recovery).await;
            self.recoveries.record(recovery, &result);
        }
        // If the recovery has failed halfway, the start refuses the files, and the member waits before it tries again.
        Ok(self.inspect_database().await)
    }

    async fn wait(&mut self, finding: Finding) -> Result<Event, Error> {
        let (error, _) = self.failure().unwrap_or_default();
        let outcome = Box::pin(wait::until_usable(&self.config, finding, &error)).await?;
        if finding != Finding::Unmounted {
            self.is_move_accepted = matches!(outcome, wait::Outcome::MoveAccepted);
        }
        Ok(Event::Waited)
    }

    /// Returns what a repair is for. If nothing has failed, a comparison has marked the database.
    fn damage(&self) -> (Explanation, Option<Finding>) {
        let marked =
            || ("a comparison has found the database damaged".into(), Some(Finding::DamagedDatabase));
        self.failure().unwrap_or_else(marked)
    }

    /// Returns what has ended the last start or run, unless the member has stopped cleanly.
    fn failure(&self) -> Option<(Explanation, Option<Finding>)> {
        Some(match &self.last_end {
            Ok(End::Stopped) => return None,
            Ok(End::Failed(fatal)) => (fatal.explain(), fatal.finding()),
            Ok(end @ End::Inconsistent(_)) => {
                let advice = "; keep its files, and run 'etcdctl diagnostic' at the others";
                (Explanation::new(end).with_advice(advice), None)
            }
            Ok(end) => (Explanation::new(end), None),
            Err(error) => (error.explain(), error.finding()),
        })
    }
}

pub(crate) fn flags_of(config: &Config) -> Flags {
    Flags {
        auto_repair: config.auto_repair,
        has_members_file: !config.members_file.is_empty(),
        force_new_cluster: start::forces(config),
    }
}

pub(crate) fn event_of_start(error: &Error) -> Event {
    Event::StartFailed { finding: error.finding(), lacks_threads: error.lacks_threads() }
}

/// Returns `None` if the member was asked to stop.
pub(crate) fn event_of_run(end: &End, served_ms: u64, is_removed: bool) -> Option<Event> {
    match end {
        End::Failed(fatal) => Some(Event::Failed { finding: fatal.finding(), served_ms, is_removed }),
        End::Removed => Some(Event::Rejected(Finding::Removed)),
        End::Inconsistent(_) => Some(Event::Rejected(Finding::Refused)),
        _ => None,
    }
}
