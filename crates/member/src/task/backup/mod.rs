//! The continuous backup: a thread that runs the [`Shipper`], and a task for all that must not wait for the store.

mod source;

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use backup::{ApplyOptions, Archive, Error, Policy, Shipper, Status};
use logging as log;
use objects::{Environment, Remote, read_keys};

use crate::config;
use crate::end::Failure;
use crate::member::Member;
use source::MemberSource;

const OBJECT_BYTES: usize = 4 << 20;
/// Resolution of the times in a backup.
const MARK_INTERVAL: Duration = Duration::from_millis(100);
/// Time that a stopping member has to ship its last entries.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// A pinned copy is released if the upload has not read it for this time.
const COPY_IDLE_MAX: Duration = Duration::from_secs(300);
/// Growth of a small database that a pinned copy may cause.
const COPY_GROWTH_MIN_BYTES: u64 = 64 << 20;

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
    pub fn start(&mut self, member: Arc<Member>, failure: &Failure) {
        failure.spawn_task(observe(member.clone()));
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
        // The thread must drop the store, because only a thread outside of a runtime can wait for the store's threads.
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
    let mut shipper = Shipper::new(Policy {
        cluster_id: member.cluster_id,
        options: source.wait(member.with_store(|store| ApplyOptions::new(store.options_mut())))?,
        interval_ms: config.interval.as_millis() as u64,
        base_interval_ms: config.base_interval.as_millis() as u64,
        retention_ms: config.retention.as_millis() as u64,
        object_bytes: OBJECT_BYTES,
    });
    let mut pause = Duration::ZERO;
    while stopping.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        // The file is read each time, so that a rotation needs no restart.
        let stepped = read_keys(&config.key_file)
            .and_then(|keys| shipper.step(Archive { objects: remote, keys: &keys }, &mut source));
        publish(member, shipper.status());
        pause = stepped.map(Duration::from_millis).unwrap_or_else(|error| {
            member.stats.metrics.balsa_backup_failures_total.inc();
            log::warning!("failed to write the backup; will retry", "error" = error.to_string());
            config.interval
        });
    }
    shipper.finish(Archive { objects: remote, keys: &read_keys(&config.key_file)? }, &mut source)
}

fn publish(member: &Member, status: Status) {
    let before = std::mem::replace(&mut *member.backup.status.lock(), status);
    if status.timeline != before.timeline {
        log::info!("using a timeline of the backup", "timeline" = status.timeline, "index" = status.index);
    }
    if status.base_ms.is_some() && status.base_ms != before.base_ms {
        log::info!("the backup has a base", "timeline" = status.timeline);
    }
    let base_s = status.base_ms.unwrap_or(0) / 1000;
    member.stats.metrics.balsa_backup_last_base_timestamp_seconds.set(base_s as f64);
}

/// Records marks, updates the lag, and limits the cost of a pinned copy, until the member stops.
async fn observe(member: Arc<Member>) {
    let (mut marked, mut unpinned_bytes) = (0, member.store.size_bytes());
    while !member.is_stopping() {
        if member.store.applied_index() > marked
            && let Ok(mark) = member.backup_mark().await
        {
            marked = mark.index;
            member.backup.marks.lock().add(mark);
        }
        let status = *member.backup.status.lock();
        if status.base_ms.is_some() {
            member.backup.marks.lock().release(status.index);
        }
        member.stats.metrics.balsa_backup_lag_seconds.set(member.backup.lag_seconds());
        if !keeps_copy(&member, unpinned_bytes) {
            unpinned_bytes = member.store.size_bytes();
        }
        tokio::time::sleep(MARK_INTERVAL).await;
    }
}

/// Releases the pinned copy if its upload stalls, or if the database has grown by half its size or by half the way to
/// its quota. Returns whether a copy is still pinned.
fn keeps_copy(member: &Member, unpinned_bytes: u64) -> bool {
    let room_bytes = member.store.quota_bytes().unwrap_or(u64::MAX).saturating_sub(unpinned_bytes);
    let growth_max = (unpinned_bytes / 2).max(COPY_GROWTH_MIN_BYTES).min(room_bytes / 2);
    let has_grown = member.store.size_bytes() > unpinned_bytes + growth_max;
    let mut copy = member.backup.copy.lock();
    copy.take_if(|(_, read)| has_grown || read.elapsed() > COPY_IDLE_MAX);
    copy.is_some()
}
