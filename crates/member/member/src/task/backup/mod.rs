//! The continuous backup: a thread that runs the [`Shipper`], and a task for all that must not wait for the store.

mod note;
mod observer;
mod source;

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use backup::{ApplyOptions, Archive, Error, Policy, Problem, Shipper};
use logging as log;
use objects::{Environment, Remote, read_keys};
use replica::FileJob;

use crate::config;
use crate::end::Failure;
use crate::member::{BackupState, Member};
use crate::thread::mailbox::Sender;
use note::Note;
use source::MemberSource;

const OBJECT_BYTES: usize = 4 << 20;
const SAMPLE_BYTES: usize = 1 << 20;
/// Growth of the WAL, half a segment, at which a round begins before its time.
const ROUND_BYTES: f64 = 32e6;
/// Time between two looks at that growth.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time that a stopping member has to ship its last entries.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The backup of a member.
pub struct Backup {
    remote: Arc<Remote>,
    thread: Option<Thread>,
}

/// The channels carry no messages. Each signals by being closed.
struct Thread {
    stop: mpsc::Sender<()>,
    ended: mpsc::Receiver<()>,
    handle: JoinHandle<()>,
}

impl Backup {
    /// Checks the settings, the key file and the credentials. Does not contact the store.
    pub fn open(config: &config::Backup) -> Result<Option<Backup>, Error> {
        if let Some(problem) = config.problem() {
            return Err(Error::Failed(problem.into()));
        }
        if config.url.is_empty() {
            return Ok(None);
        }
        read_keys(&config.key_file)?;
        let remote = Remote::open(&config.url, Environment::of_process(config.cloud_metadata))?;
        Ok(Some(Backup { remote: Arc::new(remote), thread: None }))
    }

    /// Starts the thread and the task.
    pub fn start(&mut self, member: Arc<Member>, files: Sender<FileJob>, failure: &Failure) {
        failure.spawn_task(observer::run(member.clone(), files));
        let ((stop, stopping), (running, ended)) = (mpsc::channel(), mpsc::channel());
        let remote = self.remote.clone();
        let spawned = crate::thread::spawn("backup", failure, move || {
            if let Err(error) = ship(&member, &remote, &stopping) {
                log::warning!("failed to back up the last entries", "error" = error.to_string());
            }
            *member.backup.copy.lock() = None;
            drop(running);
        });
        match spawned {
            Ok(handle) => self.thread = Some(Thread { stop, ended, handle }),
            Err(error) => failure.set("failed to start the backup thread", &error),
        }
    }

    /// Ships the last entries if the store responds in time, and ends all threads.
    pub fn stop(self) {
        let Some(Thread { stop, ended, handle }) = self.thread else { return };
        // The thread must drop the store, because that waits for the store's threads.
        let remote = Arc::downgrade(&self.remote);
        drop((self.remote, stop));
        if ended.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            remote.upgrade().inspect(|remote| remote.cancel());
        }
        // A panic has already ended the member.
        let _ = handle.join();
    }
}

fn ship(member: &Member, remote: &Remote, stopping: &mpsc::Receiver<()>) -> Result<(), Error> {
    let config = &member.config.backup;
    let mut source = MemberSource {
        member,
        remote,
        tail: wal::Tail::new(member.config.wal_path()),
        comparison: 0,
        generation: 0,
    };
    let policy = Policy {
        cluster_id: member.cluster_id,
        options: source.wait(member.with_store(|store| ApplyOptions::new(store.options_mut())))?,
        interval_ms: config.interval.as_millis() as u64,
        base_interval_ms: config.base_interval.as_millis() as u64,
        retention_ms: config.retention.as_millis() as u64,
        object_bytes: OBJECT_BYTES,
        sample_bytes: SAMPLE_BYTES,
    };
    let mut note = Note::load(&member.config);
    let (mut shipper, mut saved) = (Shipper::new(policy, note.position.clone()), note.clone());
    let wal_bytes = || member.stats.metrics.etcd_disk_wal_write_bytes_total.get();
    let (mut due, mut round_bytes) = (Instant::now(), ROUND_BYTES);
    loop {
        let pause = due.saturating_duration_since(Instant::now()).min(POLL_INTERVAL);
        let is_stopping = stopping.recv_timeout(pause) != Err(RecvTimeoutError::Timeout);
        if wal_bytes() >= round_bytes {
            round_bytes = wal_bytes() + ROUND_BYTES;
            shipper.hurry();
        } else if Instant::now() < due && !is_stopping {
            continue;
        }
        let checked = shipper.status().restorable;
        member.backup.progress.lock().begin_step();
        // The file is read each time, so that a rotation needs no restart.
        let stepped = read_keys(&config.key_file).and_then(|keys| {
            let archive = Archive { objects: remote, keys: &keys };
            note.check_mount(&member.config, remote, archive)?;
            match is_stopping {
                true => shipper.finish(archive, &mut source).map(|()| 0),
                false => shipper.step(archive, &mut source),
            }
        });
        note.position = shipper.position().cloned();
        if note != saved && (is_stopping || checked != shipper.status().restorable) {
            match note.save(&member.config) {
                Ok(()) => saved.clone_from(&note),
                Err(error) => log::warning!(
                    "failed to note the end of the backup; check the disk",
                    "error" = error.to_string()
                ),
            }
        }
        publish(member, &mut shipper, stepped.is_ok());
        if is_stopping {
            return stepped.map(drop);
        }
        due = Instant::now()
            + stepped.map(Duration::from_millis).unwrap_or_else(|error| {
                member.stats.metrics.balsa_backup_failures_total.inc();
                log::warning!("failed to write the backup; will retry", "error" = error.to_string());
                config.interval
            });
    }
}

/// Logs the result of a step, and shares it with the rest of the member.
fn publish(member: &Member, shipper: &mut Shipper, has_succeeded: bool) {
    for warning in shipper.take_warnings() {
        member.stats.metrics.balsa_backup_losses_total.add(warning.is_loss().into());
        log::warning!("the backup needs attention", "reason" = warning.to_string());
    }
    let mut status = shipper.status();
    status.problem = status.problem.or((!has_succeeded).then_some(Problem::Failing));
    let before = std::mem::replace(&mut *member.backup.status.lock(), status);
    if status.timeline != before.timeline {
        log::info!("using a timeline of the backup", "timeline" = status.timeline, "index" = status.index);
    }
    if status.base_ms.is_some() && status.base_ms != before.base_ms {
        log::info!("the backup has a base", "timeline" = status.timeline);
    }
    *member.backup.position.lock() = shipper.position().filter(|_| has_succeeded).cloned();
    let mut progress = member.backup.progress.lock();
    (progress.needed_index, progress.busy_ms) = (shipper.needed_index(), None);
    progress.stuck_ms.take_if(|_| has_succeeded || status.index != before.index);
    progress.baseless_ms =
        status.base_ms.is_none().then(|| progress.baseless_ms.unwrap_or_else(BackupState::steady_ms));
}
