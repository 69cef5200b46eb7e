//! The handle with which a program starts, observes and stops a member.
//!
//! The member lives on a thread of its own with its own runtime, so these futures work in any executor.

use std::cell::Cell;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use engine::bootstrap::{Error, StartError};
use engine::end::{End, Fatal};
use engine::{Host, Life};
use parking_lot::Mutex;
use settings::Settings;
use tokio::sync::{Notify, oneshot, watch};
use upkeep::{Repairer, Supervisor};

use crate::wiring;

/// Time for lookups of host names to end when the member has stopped.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a restart that lacked a thread is repeated.
const RESTART_PAUSE: Duration = Duration::from_secs(2);

type Flusher = Arc<dyn Fn(Instant) + Send + Sync>;

/// A member. Dropping the value stops the member, and blocks until it has stopped.
pub struct RunningMember {
    info: Info,
    stop: Arc<Notify>,
    phase: watch::Receiver<Phase>,
    _thread: JoinOnDrop,
}

struct JoinOnDrop(Option<JoinHandle<()>>);

impl Drop for JoinOnDrop {
    fn drop(&mut self) {
        let _ = self.0.take().map(JoinHandle::join);
    }
}

/// What the handle knows of a member. None of it keeps a file or a thread alive.
struct Info {
    id: u64,
    /// Replaced when the member starts again after a repair.
    flush_audit_log: Arc<Mutex<Option<Flusher>>>,
}

#[derive(Clone, Default)]
struct Phase {
    was_ready: bool,
    end: Option<End>,
}

impl RunningMember {
    /// Opens the files and the listeners of a member, and starts its threads. The member then joins its cluster.
    ///
    /// Dropping the future blocks until the member has stopped, which it does once its files are open.
    ///
    /// # Errors
    /// The member cannot start. Nothing of it is left running.
    pub async fn start(config: Settings, host: Host) -> Result<RunningMember, StartError> {
        // Dropped after the receivers, whose end tells the thread to stop.
        let mut thread = JoinOnDrop(None);
        let (stop, (phases, phase)) = (Arc::new(Notify::new()), watch::channel(Phase::default()));
        let (opened, result) = oneshot::channel();
        let stop_requested = stop.clone();
        let live = move || live(config, host, opened, &stop_requested, &phases);
        thread.0 = Some(std::thread::Builder::new().name("member".into()).spawn(live)?);
        let info = result.await.unwrap_or_else(|_| Err("the start of the member has panicked".into()))?;
        Ok(RunningMember { info, stop, phase, _thread: thread })
    }

    /// Returns the id of the member.
    pub fn id(&self) -> u64 {
        self.info.id
    }

    /// Returns a function that waits until the audit log has written all records, or its argument has passed.
    pub fn audit_flusher(&self) -> Option<Flusher> {
        let current = self.info.flush_audit_log.clone();
        let is_enabled = current.lock().is_some();
        let flush = move |deadline| {
            let flusher = current.lock().clone();
            flusher.into_iter().for_each(|flush| flush(deadline));
        };
        is_enabled.then(|| Arc::new(flush) as Flusher)
    }

    /// Waits until the member serves clients, for which its cluster needs a quorum.
    ///
    /// # Errors
    /// The member has ended before.
    pub async fn ready(&self) -> Result<(), End> {
        let phase = self.wait_for(|phase| phase.was_ready || phase.end.is_some()).await;
        phase.end.filter(|_| !phase.was_ready).map_or(Ok(()), Err)
    }

    /// Waits until the member has ended, and has closed its files and sockets.
    pub async fn ended(&self) -> End {
        self.wait_for(|phase| phase.end.is_some()).await.end.unwrap_or(End::Stopped)
    }

    /// Hands leadership over, stops the member, and waits for its last thread. Returns why it has ended, which is not
    /// [`End::Stopped`] if it had ended before.
    pub async fn stop(self) -> End {
        self.stop.notify_one();
        self.ended().await
    }

    async fn wait_for(&self, condition: impl FnMut(&Phase) -> bool) -> Phase {
        let panicked = Fatal::new("a thread of the member has panicked", "member", None);
        match self.phase.clone().wait_for(condition).await {
            Ok(phase) => phase.clone(),
            Err(_) => Phase { was_ready: false, end: Some(End::Failed(panicked)) },
        }
    }
}

impl Drop for RunningMember {
    fn drop(&mut self) {
        self.stop.notify_one();
    }
}

/// Runs a member from its start to its end. For a repair, a recovery or a return to its list, it stops and starts again.
fn live(
    mut config: Settings,
    host: Host,
    opened: oneshot::Sender<Result<Info, StartError>>,
    stop: &Notify,
    phases: &watch::Sender<Phase>,
) {
    let (mut opened, flush_audit_log) = (Some(opened), Arc::new(Mutex::new(None)));
    let (mut repairer, must_stop) = (Repairer::new(&config), Cell::new(false));
    let mut supervisor = Supervisor::default();
    // The receivers are also gone if the caller has dropped the future of the start.
    let stop_requested = async || {
        tokio::select! {
            () = stop.notified() => {}
            () = phases.closed() => {}
        }
        must_stop.set(true);
    };
    let ended = loop {
        let mut restarts = false;
        let ended = with_runtime(|runtime| {
            let (mut life, member) = runtime.block_on(async {
                tokio::select! {
                    started = start_when_usable(&config, &host, &mut repairer, &mut supervisor, opened.is_none()) => started.map_err(Error::into_boxed),
                    () = stop_requested() => Err("the start was canceled".into()),
                }
            })?;
            *flush_audit_log.lock() = member.audit().map(|audit| Arc::new(audit.flusher()) as Flusher);
            if let Some(opened) = opened.take() {
                let _ = opened.send(Ok(Info { id: member.id(), flush_audit_log: flush_audit_log.clone() }));
            }
            let mut ready_at = None;
            let on_ready = || {
                ready_at = Some(Instant::now());
                phases.send_modify(|phase| phase.was_ready = true);
            };
            let mut needs_repair = false;
            let end = runtime.block_on(life.run(service::services(&member), on_ready, async {
                tokio::select! {
                    () = stop_requested() => {}
                    () = repairer.wait_needed() => needs_repair = true,
                    () = supervisor.wait_needed() => {}
                }
            }));
            let may_repair = config.auto_repair && !must_stop.get() && end != End::Removed;
            let end = wiring::stop(life, &member, end);
            supervisor.note_end(&end, ready_at.map_or(Duration::ZERO, |at| at.elapsed()));
            restarts = match &end {
                End::Stopped if needs_repair => {
                    repairer.found_damage();
                    true
                }
                End::Stopped => !must_stop.get(),
                End::Failed(fatal) if may_repair && repairer.member_failed(fatal) => true,
                _ => !must_stop.get() && supervisor.outlives_end(&config, &end),
            };
            Ok(end)
        });
        if ended.is_err() || !restarts {
            break ended;
        }
        // The next start must not remove the members that were added since the first one.
        config.force_new_cluster = false;
    };
    let end = match (ended, opened) {
        (Ok(end), _) => end,
        (Err(error), Some(opened)) => return drop(opened.send(Err(error))),
        (Err(_), None) if must_stop.get() => End::Stopped,
        (Err(error), None) => End::Failed(Fatal::new("failed to restart the member", error, None)),
    };
    phases.send_modify(|phase| phase.end = Some(end));
}

/// Runs `work` with a new runtime. Afterwards no task keeps a file of the member open.
fn with_runtime(
    work: impl FnOnce(&tokio::runtime::Runtime) -> Result<End, StartError>,
) -> Result<End, StartError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = work(&runtime);
    drop(runtime);
    tls::blocking::drain(BLOCKING_TASKS_TIMEOUT);
    result
}

/// Starts the member. With a members file, it waits for as long as its data is unusable.
async fn start_when_usable(
    config: &Settings,
    host: &Host,
    repairer: &mut Repairer,
    supervisor: &mut Supervisor,
    is_restart: bool,
) -> Result<(Life, Arc<service::Member>), Error> {
    loop {
        if Box::pin(supervisor.run(config)).await? {
            *repairer = Repairer::new(config);
        }
        match start_or_repair(&Supervisor::settings(config).await, host, repairer, supervisor, is_restart)
            .await
        {
            Err(error) if supervisor.outlives_error(config, &error) => {}
            started => return started,
        }
    }
}

/// Starts the member. Tries to repair its database first if damage is known, or if the start finds some.
async fn start_or_repair(
    config: &Settings,
    host: &Host,
    repairer: &mut Repairer,
    supervisor: &Supervisor,
    is_restart: bool,
) -> Result<(Life, Arc<service::Member>), Error> {
    loop {
        Box::pin(repairer.run(config)).await?;
        match Box::pin(wiring::start(config.clone(), host.clone(), repairer, supervisor)).await {
            Err(error) if is_restart && tls::blocking::is_lack_of_threads(&error.to_string()) => {
                logging::warning!(
                    "failed to restart the member; retrying until the limit of processes (pids.max, ulimit -u) allows it",
                    "error" = error.to_string()
                );
                tokio::time::sleep(RESTART_PAUSE).await;
            }
            Err(error) if repairer.start_failed(config, &error) => {}
            started => return started,
        }
    }
}
