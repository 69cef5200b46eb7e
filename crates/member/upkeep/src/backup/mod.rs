//! The continuous backup: a thread that runs the [`Shipper`], and a task for all that must not wait for the store.

mod deputy;
mod health;
mod metrics;
mod note;
mod observer;
mod peer;
mod pressure;
pub mod probe;
mod source;
mod state;

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use backup::{ApplyOptions, Archive, Error, Policy, Problem, Shipper};
use engine::Engine;
use engine::feature::{Feature, Route, health_field};
use engine::metrics::Row;
use grpc::page::typed_response;
use logging as log;
use objects::{Environment, Remote, read_keys};
use parking_lot::Mutex;
use prost::Message;

use crate::integrity::Integrity;
use crate::sender;
use note::Note;
use pressure::LogPressure;
use source::MemberSource;
use state::BackupState;

const OBJECT_BYTES: usize = 4 << 20;
/// At this size, the samples read about 280 MB a month.
const SAMPLE_BYTES: usize = 32 << 10;
/// Time that a stopping member has to ship its last entries.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The backup of a member. Its metrics and its route also exist while it is disabled.
pub struct Backup {
    engine: Arc<Engine>,
    integrity: Arc<Integrity>,
    state: BackupState,
    metrics: metrics::Metrics,
    /// The store, until the thread takes it.
    remote: Mutex<Option<Remote>>,
    thread: Mutex<Option<Thread>>,
}

/// The channels carry no messages. Each signals by being closed.
struct Thread {
    stop: mpsc::Sender<()>,
    ended: mpsc::Receiver<()>,
    handle: JoinHandle<()>,
    /// The thread must drop the store, because that waits for the store's threads.
    remote: Weak<Remote>,
}

/// Checks the settings, the key file and the credentials. Does not contact the store.
pub fn open(config: &settings::Backup) -> Result<Option<Remote>, Error> {
    if let Some(problem) = config.problem() {
        return Err(Error::Failed(problem.into()));
    }
    if config.url.is_empty() {
        return Ok(None);
    }
    read_keys(&config.key_file)?;
    let mut remote = Remote::open(&config.url, Environment::of_process(config.cloud_metadata))?;
    remote.is_encrypted = !config.key_file.is_empty();
    Ok(Some(remote))
}

/// Returns [`Archive::last_timeline_or_probe`], or `None` if no backup is configured. Blocks.
pub fn last_timeline(config: &settings::Backup) -> Result<Option<u64>, Error> {
    let Some(remote) = open(config)? else { return Ok(None) };
    remote.check_mounted()?;
    let keys = read_keys(&config.key_file)?;
    Archive { objects: &remote, keys: &keys }.last_timeline_or_probe()
}

impl Backup {
    pub fn new(engine: Arc<Engine>, integrity: Arc<Integrity>, remote: Option<Remote>) -> Backup {
        Backup {
            engine,
            integrity,
            state: BackupState::default(),
            metrics: metrics::Metrics::default(),
            remote: Mutex::new(remote),
            thread: Mutex::default(),
        }
    }

    /// Starts the thread, as soon as the process may have another one.
    fn start_thread(self: Arc<Self>, store: Arc<Remote>) {
        let backup = self.clone();
        let failure = self.engine.failure();
        let kept = store.clone();
        let (stop, stopping) = mpsc::channel();
        let (running, ended) = mpsc::channel();
        let spawned = engine::thread::spawn("backup", failure, move || {
            let _deputy = deputy::DeputyThread::start(&backup, &store);
            if let Err(error) = ship(&backup, &store, &stopping) {
                log::warning!("failed to back up the last entries", "error" = error.to_string());
            }
            *backup.state.copy.lock() = None;
            drop(running);
        });

        match spawned {
            Ok(handle) => {
                *self.thread.lock() = Some(Thread { stop, ended, handle, remote: Arc::downgrade(&kept) })
            }
            Err(error) => {
                log::warning!("failed to start the backup thread; will retry", "error" = error.to_string());
                self.state.status.lock().problem = Some(Problem::Failing);
                let backup = self.clone();
                failure.spawn_task(async move {
                    tokio::select! {
                        biased;
                        () = backup.engine.wait_stopping() => return,
                        () = tokio::time::sleep(backup.engine.config().backup.interval) => {}
                    }
                    backup.start_thread(kept);
                });
            }
        }
    }
}

impl Feature for Backup {
    /// Finds the end of the backup, so that `diagnostic` can compare it with the log of this member.
    fn stranded(self: Arc<Self>) {
        let Ok(Some(remote)) = open(&self.engine.config().backup) else { return };
        let key_file = self.engine.config().backup.key_file.clone();
        let cluster_id = self.engine.cluster_id();
        let backup = Arc::downgrade(&self);
        let revision = self.engine.store().revision();
        let index = self.engine.store().applied_index();

        // The thread holds nothing of the member, which therefore need not wait for it.
        let _ = engine::thread::spawn("backup", self.engine.failure(), move || {
            let Ok(keys) = read_keys(&key_file) else { return };
            let archive = Archive { objects: &remote, keys: &keys };
            let Ok(catalog) = backup::Catalog::read(archive) else { return };

            // The result is only shown. A rescue chooses again, and then compares the entries too.
            let entry = |_: u64| None;
            let cluster_id = Some(cluster_id);
            let member = backup::History { cluster_id, term: 0, index, revision, commit: 0, entry: &entry };
            if let Ok(Some((span, _))) = catalog.select_for(archive, None, &member)
                && let Some(backup) = backup.upgrade()
                && backup.engine.leadership().is_starting()
            {
                let mut status = backup.state.status.lock();
                status.timeline = span.timeline;
                status.index = span.last.index;
                status.restorable = Some(span.last);
            }
        });
    }

    /// Starts the thread and the task.
    fn ready(self: Arc<Self>) {
        let Some(store) = self.remote.lock().take().map(Arc::new) else { return };
        self.engine.failure().spawn_task(observer::run(self.clone()));
        self.start_thread(store);
    }

    /// Ships the last entries if the store responds in time, and ends all threads.
    fn stop(&self) {
        let Some(Thread { stop, ended, handle, remote }) = self.thread.lock().take() else { return };
        drop(stop);
        if ended.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout)
            && let Some(remote) = remote.upgrade()
        {
            remote.cancel();
        }
        // A panic has already ended the member.
        let _ = handle.join();
    }

    fn route<'a>(&'a self, request: &'a http::request::Parts) -> Route<'a> {
        let respond = async move {
            sender::refusal(&self.engine, request).unwrap_or_else(|| {
                let position = self.state.position.lock().as_ref().map(Message::encode_to_vec);
                typed_response(http::StatusCode::OK, "application/protobuf", position.unwrap_or_default())
            })
        };
        (request.uri.path() == peer::PATH).then(|| Box::pin(respond) as _)
    }

    fn metrics(&self) -> Vec<Row<'_>> {
        self.metrics.all()
    }

    fn health(&self) -> Option<String> {
        (!self.engine.config().backup.url.is_empty()).then(|| health_field("backup", health::of(self)))
    }
}

/// Runs the steps of the [`Shipper`] until the member stops. Returns the result of the last step.
fn ship(backup: &Backup, remote: &Remote, stopping: &mpsc::Receiver<()>) -> Result<(), Error> {
    let engine = &*backup.engine;
    let config = &engine.config().backup;
    let mut source = MemberSource::new(backup, remote);
    let policy = Policy {
        cluster_id: engine.cluster_id(),
        options: source.wait(engine.with_store(|store| ApplyOptions::new(store.options_mut())))?,
        interval_ms: config.interval.as_millis() as u64,
        base_interval_ms: config.base_interval.as_millis() as u64,
        retention_ms: config.retention.as_millis() as u64,
        object_bytes: OBJECT_BYTES,
        sample_bytes: SAMPLE_BYTES,
    };

    let mut note = Note::load(engine.config());
    let mut shipper = Shipper::new(policy, note.position.clone());
    let mut saved = note.clone();
    shipper.resume(note.carryover.clone(), BackupState::steady_ms());
    let mut pressure = LogPressure::new(engine);
    let mut due = Instant::now();

    loop {
        // The other members check the store less often, because they would only repeat what the shipping member reads.
        let is_sending = shipper.status().is_shipping && backup.state.error.lock().is_none();
        let pause_max =
            if is_sending && pressure.is_high() { Duration::ZERO } else { pressure.poll_interval() };
        let pause = due.saturating_duration_since(Instant::now()).min(pause_max);
        let is_stopping = stopping.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);

        // A round begins by reading the last object again, so the current round ends first.
        if !shipper.is_behind() && pressure.is_high() {
            pressure.reset();
            shipper.hurry();
        } else if Instant::now() < due && !is_stopping {
            continue;
        }

        let before = (shipper.status().restorable, shipper.is_uploading());
        backup.state.progress.lock().begin_step();
        // The file is read each time, so that a rotation needs no restart.
        let stepped = read_keys(&config.key_file).and_then(|keys| {
            let archive = Archive { objects: remote, keys: &keys };
            note.check_mount(engine.config(), remote, archive)?;
            let stepped = if is_stopping {
                shipper.finish(archive, &mut source).map(|()| 0)
            } else {
                let stepped = shipper.step(archive, &mut source);
                // The backup works without the other histories, and the next step tries again.
                if stepped.is_ok()
                    && let Ok(Some(others)) = shipper.find_other_histories(archive, &mut source)
                {
                    *backup.state.other_histories.lock() = others;
                }
                stepped
            };

            if let Some(deputy) = backup.state.deputy.lock().take() {
                shipper.relieve(deputy);
            }
            if note.position.as_ref() != shipper.position() {
                // After an unmount during the step, the new position would vouch for the disk below the share.
                note.check_mount(engine.config(), remote, archive)?;
                note.position = shipper.position().cloned();
            }
            stepped
        });

        let must_save = is_stopping || before != (shipper.status().restorable, shipper.is_uploading());
        if must_save {
            note.carryover = shipper.carryover();
        }
        if must_save && note != saved {
            match note.save(engine.disk().as_ref(), engine.config()) {
                Ok(()) => saved.clone_from(&note),
                Err(error) => log::warning!(
                    "failed to note the end of the backup; check the disk",
                    "error" = error.to_string()
                ),
            }
        }

        *backup.state.error.lock() = stepped.as_ref().err().cloned();
        publish(backup, &mut shipper, stepped.is_ok());
        if is_stopping {
            return stepped.map(drop);
        }

        let next_pause = match stepped {
            Ok(pause_ms) => Duration::from_millis(pause_ms),
            Err(error) => {
                backup.metrics.balsa_backup_failures_total.inc();
                log::warning!("failed to write the backup; will retry", "error" = error.to_string());
                // A failure of the upkeep must not hold up the remaining entries.
                if shipper.is_behind() { Duration::ZERO } else { config.interval }
            }
        };
        due = Instant::now() + next_pause;
    }
}

/// Logs the result of a step, and shares it with the rest of the member.
fn publish(backup: &Backup, shipper: &mut Shipper, has_succeeded: bool) {
    for warning in shipper.take_warnings() {
        backup.metrics.balsa_backup_losses_total.add(warning.is_loss().into());
        log::warning!("the backup needs attention", "reason" = warning.to_string());
    }

    let mut status = shipper.status();
    status.problem = status.problem.or((!has_succeeded).then_some(Problem::Failing));
    let before = std::mem::replace(&mut *backup.state.status.lock(), status);
    if status.timeline != before.timeline {
        log::info!("using a timeline of the backup", "timeline" = status.timeline, "index" = status.index);
    }
    if status.base_ms.is_some() && status.base_ms != before.base_ms {
        log::info!("the backup has a base", "timeline" = status.timeline);
    }

    *backup.state.position.lock() = shipper.position().filter(|_| has_succeeded).cloned();
    let mut progress = backup.state.progress.lock();
    progress.needed_index = shipper.needed_index();
    progress.busy_ms = None;
    if has_succeeded || status.index != before.index {
        progress.stuck_ms = None;
    }
    progress.baseless_ms =
        status.base_ms.is_none().then(|| progress.baseless_ms.unwrap_or_else(BackupState::steady_ms));
    progress.hold_log(&backup.engine);
}
