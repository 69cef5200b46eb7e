//! The quota, and the task that defragments and clears the NOSPACE alarm.

use std::sync::Arc;

use disk::Disk;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use replica::{
    ApplyJob, ControlJob, HistoryKeeper, HistoryState, OwnAlarm, OwnAlarmFile, SpaceAction, SpaceKeeper,
    SpaceLimits, SpaceState, Turn,
};
use store::alarm::QUOTA_USER;

use super::{Halt, Process, exit_with_context};
use crate::boot::SNAP_DIR;
use crate::{Mutation, faults, workload};

/// Time for which a defragmentation must keep its turn even without progress.
const TURN_MS: u64 = 10_000;
/// The usual requests of a run do not reach this quota.
pub(crate) const QUOTA_BYTES: u64 = 256 << 10;
/// `--auto-compaction-minimum`
pub(crate) const HISTORY_MINIMUM_MS: u64 = 500;
const LIMITS: SpaceLimits = SpaceLimits {
    disk_free_bytes: u64::MAX,
    quota_bytes: Some(QUOTA_BYTES),
    request_bytes: 1 << 10,
    free_bytes_min: 32 << 10,
    free_ms_min: 5000,
};

pub(crate) struct Space {
    pub keeper: SpaceKeeper,
    history: HistoryKeeper,
    /// Set while the other members must wait for an automatic defragmentation.
    pub turn_since_ms: Option<u64>,
    /// Content of the [`OwnAlarmFile`].
    saved: Option<OwnAlarm>,
}

impl Space {
    pub fn new(id: u64, mutation: Option<Mutation>) -> Space {
        let mut keeper = SpaceKeeper::new(id, LIMITS);
        keeper.inject(mutation);
        Space {
            keeper,
            history: HistoryKeeper::new(QUOTA_BYTES, LIMITS.request_bytes, HISTORY_MINIMUM_MS),
            turn_since_ms: None,
            saved: None,
        }
    }
}

/// Classifies a fatal error of optional work.
pub(super) fn optional_work_failed(what: &'static str, error: impl replica::Classify) -> Halt {
    if faults::is_disk_full(&error.to_string()) {
        return Halt::Violation(format!("optional work ends the member: {what}: {error}"));
    }
    exit_with_context(what)(error)
}

impl Process {
    /// Returns whether a defragmentation is queued or running.
    pub fn is_defragmenting(&self) -> bool {
        let is_start = |job: &ApplyJob| matches!(job, ApplyJob::Control(ControlJob::Defragment));
        self.store().is_defragmenting() || self.to_apply.iter().any(is_start)
    }

    /// Commits a step. Unless it includes a write buffer, it must survive a full disk and leave a reserve.
    pub(super) fn commit_defragment_step(&mut self) -> Result<(), Halt> {
        let before = self.disk.left_bytes().unwrap_or(0);
        let committed = self.commit_synced();
        if !self.to_commit.is_empty() {
            return committed.map_err(exit_with_context("commit"));
        }
        committed.map_err(|error| optional_work_failed("defragment", error))?;
        let after = self.disk.left_bytes().unwrap_or(0);
        let has_size = self.disk.free_bytes(SNAP_DIR.as_ref()).is_ok_and(|bytes| bytes < u64::MAX);
        if after < before / 2 && (has_size || self.mutation == Some(Mutation::FreeSpaceIgnored)) {
            return Err(Halt::Violation(format!(
                "a defragmentation leaves no reserve: {after} of {before} bytes"
            )));
        }
        Ok(())
    }

    /// Returns whether the [`OwnAlarmFile`] claims an alarm that is no longer the member's own.
    pub fn has_outdated_origin(&self) -> bool {
        self.space.saved.is_some() && !self.store().reader().owns_nospace()
    }

    /// Updates the [`OwnAlarmFile`]. Only a power loss ends the process.
    pub fn record_origin(&mut self) -> Result<(), Halt> {
        let alarm = OwnAlarm::of(&self.store().reader(), self.id());
        if alarm == self.space.saved || alarm.is_some_and(|alarm| !self.is_synced(alarm.index)) {
            return Ok(());
        }
        match OwnAlarmFile::new(Arc::new(self.disk.clone()), disk::parent(SNAP_DIR.as_ref()).into())
            .save(alarm)
        {
            Ok(()) => self.space.saved = alarm,
            Err(error) if self.disk.has_lost_power() => {
                return Err(exit_with_context("record an alarm")(error));
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Raises the alarm at the quota, as the next write of a client would, and lets the keeper decide. The caller passes
    /// [`SpaceAction::ClearAlarm`] to the leader.
    pub fn keep_space(&mut self, now_ms: u64, others: &[(u64, Turn)]) -> Option<SpaceAction> {
        let reader = self.store().reader();
        let now_ms = self.clock_ms(now_ms);
        let is_defragmenting = self.is_defragmenting();
        if reader.size_bytes() >= QUOTA_BYTES && !reader.alarms().is_active(pb::AlarmType::Nospace) {
            self.propose_nospace(self.id(), AlarmAction::Activate, QUOTA_USER);
        }
        self.space.turn_since_ms.take_if(|since_ms| !is_defragmenting || now_ms >= *since_ms + TURN_MS);
        let state = SpaceState::of(&reader, self.id(), is_defragmenting);
        let keeper = &mut self.space.keeper;
        let action = keeper.observe(now_ms, state).then(|| keeper.decide(now_ms, others))??;
        if action == SpaceAction::Defragment {
            self.space.turn_since_ms = Some(now_ms);
            self.to_apply.push_back(ControlJob::Defragment.into());
        }
        Some(action)
    }

    /// Proposes a compaction if history nearly fills the quota, and returns its revision.
    pub fn keep_history(&mut self, now_ms: u64) -> Option<i64> {
        let reader = self.store().reader();
        let is_leader = self.node().raft().soft_state().role == raft::Role::Leader;
        let history = &mut self.space.history;
        let revision = history.observe(now_ms, HistoryState::of(&reader), is_leader && !self.is_damaged)?;
        let usage = reader.kv().usage(reader.size_bytes(), reader.size_in_use_bytes());
        history.decide(now_ms, now_ms, &usage).then(|| history.compacted(&usage))?;
        let compaction = pb::CompactionRequest { revision, physical: false };
        self.propose_unawaited(|request| request.compaction = Some(compaction));
        Some(revision)
    }

    /// Clears the alarm of a member, if this one leads.
    pub fn clear_nospace(&mut self, alarm: OwnAlarm) {
        let (alarm, mut precondition) = alarm.clear_request(self.node().raft().soft_state().term);
        precondition.read_set.take_if(|_| self.mutation == Some(Mutation::AlarmClearedUnconditionally));
        self.next_id += 1;
        let data = workload::encode(self.next_id, |request| {
            request.header.get_or_insert_default().username = QUOTA_USER.into();
            request.alarm = Some(alarm);
        });
        self.propose_as_leader(self.next_id, data, precondition);
    }

    /// Raises or clears the NOSPACE alarm of a member as `user`.
    pub fn propose_nospace(&mut self, member_id: u64, action: AlarmAction, user: &str) {
        let alarm =
            pb::AlarmRequest { action: action.into(), member_id, alarm: pb::AlarmType::Nospace.into() };
        self.propose_unawaited(|request| {
            request.header.get_or_insert_default().username = user.into();
            request.alarm = Some(alarm);
        });
    }

    /// Proposes a request whose reply no client awaits.
    pub fn propose_unawaited(&mut self, fill: impl FnOnce(&mut pb::InternalRaftRequest)) {
        self.next_id += 1;
        self.propose(self.next_id, workload::encode(self.next_id, fill));
    }
}
