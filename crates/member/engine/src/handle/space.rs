//! Defragmentation and the alarm NOSPACE.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use backend::DefragmentError;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use replica::{ControlJob, OwnAlarm, SpaceLimits, SpaceState, Volumes};
use store::Store;

use super::{AuthInfo, Engine, Field};
use crate::grpc_status::{self, Status};
use crate::thread::jobs;

/// Time for which a defragmentation waits for a compaction. etcdctl gives both together 5 s by default.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(2);
/// Interval at which the end of a compaction or a defragmentation is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

fn quota_user() -> AuthInfo {
    AuthInfo { user: store::alarm::QUOTA_USER.to_owned(), revision: 0 }
}

impl Engine {
    /// Reads the sizes of the volumes, and fits the log and the quota to them. Blocks if a disk hangs.
    pub fn measure_volumes(&self) -> Volumes {
        let volumes = Volumes::read(&*self.disk, &self.config.snap_path(), &self.config.wal_path());
        self.record_volume_limit(self.id, volumes.database_limit());
        let quota = self.store.quota().without_keys().limit();
        self.raft.step(vec![node::Input::LogBounds(volumes.log_bounds(quota))]);
        volumes
    }

    /// Records the largest database that the volume of a member holds, and fits the quota to the volumes of a quorum.
    pub fn record_volume_limit(&self, member: u64, limit: Option<u64>) {
        let mut limits = self.volume_limits.lock();
        limits.record(member, limit);
        self.store.set_volume_limit(limits.of_quorum(self.store.members().voters()));
    }

    /// Returns the largest database that the volume of this member holds, if that is known.
    pub fn volume_limit(&self) -> Option<u64> {
        self.volume_limits.lock().of(self.id)
    }

    /// Runs the current compaction without pauses, and waits until it has freed its pages for a defragmentation.
    ///
    /// The wait is short unless the file is at its quota, where writes depend on those pages. A compaction that lacks
    /// disk space is not awaited.
    pub async fn finish_compaction(&self) -> Result<(), Status> {
        let revision = self.store.compact_revision();
        if self.store.compaction_done() >= revision {
            return Ok(());
        }

        self.stats.awaited_compaction.fetch_max(revision, Relaxed);
        self.apply.push(jobs::Apply::Wake).map_err(|_| grpc_status::STOPPED)?;

        let is_full = self.store.quota_bytes().is_some_and(|quota| self.store.size_bytes() >= quota / 10 * 9);
        let start = Instant::now();
        while self.store.compaction_done() < revision {
            let has_time = is_full || start.elapsed() < COMPACTION_WAIT_MAX;
            if !has_time || self.stats.is_compaction_postponed.load(Relaxed) {
                return Ok(());
            }
            tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => {}
                () = self.wait_stopping() => return Err(grpc_status::STOPPED),
            }
        }
        self.flush().await
    }

    /// Defragments the database, and waits for the last step. Writes continue in the meantime.
    pub async fn defragment(&self) -> Result<Result<(), DefragmentError>, Status> {
        self.apply
            .push(jobs::Apply::Step(ControlJob::Defragment.into()))
            .map_err(|_| grpc_status::STOPPED)?;

        let ended =
            |store: &mut Store| (!store.is_defragmenting()).then(|| store.backend().defragment_error());
        loop {
            if let Some(error) = self.with_store(ended).await? {
                return Ok(error.map_or(Ok(()), Err));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Visits all keys on a background thread. Returns `None` if the member stops.
    pub async fn space_use(&self) -> Option<usage::SpaceUse> {
        let store = self.store.clone();
        self.background().run(move || store.kv().usage(store.size_bytes(), store.size_in_use_bytes())).await
    }

    /// Returns whether this member follows, and its full file has space to release. The others may have done that already.
    async fn lags_in_cleanup(&self) -> bool {
        let limits = SpaceLimits::new(self.store.quota_bytes(), self.config.max_request_bytes);
        let can_shrink = || SpaceState::of(&self.store, self.id, false).can_shrink(&limits);

        if self.leadership.is_leader() {
            return false;
        }
        if can_shrink() {
            return true;
        }

        // A finished compaction frees its pages with the next commit.
        self.flush().await.is_ok() && can_shrink()
    }

    /// Proposes a NOSPACE alarm for this member, unless it only lags. A failure is only logged, because the next write tries
    /// again.
    pub async fn raise_nospace(&self) {
        if self.lags_in_cleanup().await {
            return;
        }

        let request = pb::AlarmRequest {
            member_id: self.id,
            action: AlarmAction::Activate.into(),
            alarm: pb::AlarmType::Nospace.into(),
        };
        let is_new = !self.store.owns_nospace();

        if let Err(status) = Box::pin(self.propose(&quota_user(), Field::Alarm, &request)).await {
            logging::warning!("failed to raise alarm", "error" = status.message.as_ref());
        } else if is_new && self.store.owns_nospace() {
            self.nospace_raised.notify_one();
        }
    }

    /// Waits until this member has raised its alarm. Only one task may wait.
    pub async fn wait_nospace_raised(&self) {
        self.nospace_raised.notified().await;
    }

    /// Clears the alarm of any member, unless an operator has raised it again. Fails if this member does not lead.
    pub async fn clear_nospace(&self, alarm: OwnAlarm) -> Result<(), Status> {
        let (request, precondition) = alarm.clear_request(self.leadership.soft_state().term);
        self.propose_as_leader(precondition, &(), &quota_user(), Field::Alarm, &request).await.map(drop)
    }
}
