//! Fills the quota, and raises NOSPACE like an operator. Members must clear only the alarms of the first kind.

use bytes::Bytes;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use replica::{OwnAlarm, RetainedRevisions, SpaceAction};

use super::world::World;
use crate::process::Process;
use crate::process::space::{HISTORY_MINIMUM_MS, QUOTA_BYTES};

const FILLER: Bytes = Bytes::from_static(b"~filler");
/// Average number of ticks between two actions of the user who causes and ends the alarms.
const USER_TICKS: u64 = 10;
/// Average number of ticks by which a member records the origin of its alarm late.
const RECORD_TICKS: u64 = 3;
/// Downtime after which a member usually needs a snapshot.
const ABSENCE_MS: u64 = 3000;

/// What causes NOSPACE in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NoSpace {
    Never,
    Filled,
    /// The quota is filled, and an operator raises alarms too.
    Operator,
}

impl World {
    /// Runs at each tick of a member.
    pub fn tick_quota(&mut self, id: u64) -> Result<(), String> {
        if self.no_space != NoSpace::Never {
            self.tick_disk_space(id);
            if self.rng.once_in(USER_TICKS) {
                self.act_as_user(id);
            }
        }
        self.keep_space(id)?;
        self.keep_history(id)?;
        let has_operator = self.has_operator();
        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return Ok(()) };
        if !self.rng.once_in(RECORD_TICKS) {
            return Ok(());
        }
        if has_operator && process.has_outdated_origin() && self.rng.once_in(2) {
            self.trace(id, || "--- killed before it records the origin of its alarm".into());
            self.end_process(id);
            return Ok(());
        }
        process.record_origin().or_else(|halt| self.handle_exit(id, halt))
    }

    fn has_operator(&self) -> bool {
        self.no_space == NoSpace::Operator && self.faults_enabled
    }

    /// Sends member `id` the next request that causes or ends an alarm.
    fn act_as_user(&mut self, id: u64) {
        let has_operator = self.has_operator();
        let model = self.ledger.latest_model();
        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return };
        let alarmed: Vec<u64> = model.no_space.iter().copied().collect();

        if model.keys.contains_key(&FILLER) {
            let delete = pb::DeleteRangeRequest { key: FILLER, ..Default::default() };
            process.propose_unawaited(|request| request.delete_range = Some(delete));
        } else if alarmed.is_empty() {
            if self.faults_enabled && self.rng.once_in(6) {
                let put = pb::PutRequest {
                    key: FILLER,
                    value: vec![1; QUOTA_BYTES as usize].into(),
                    ..Default::default()
                };
                process.propose_unawaited(|request| request.put = Some(put));
            }
        } else if has_operator && self.rng.once_in(5) {
            let target = *self.rng.pick(&alarmed);
            process.propose_nospace(target, AlarmAction::Activate, "");
            if target != id && !self.rng.once_in(4) && self.running_members().contains(&target) {
                self.trace(target, || "--- killed while an operator raises its alarm".into());
                self.end_process(target);
                self.members.entry(target).and_modify(|member| member.starts_ms += ABSENCE_MS);
            }
        } else if self.rng.once_in(30) {
            process.propose_nospace(*self.rng.pick(&alarmed), AlarmAction::Deactivate, "");
        } else {
            let compaction = pb::CompactionRequest { revision: model.revision, physical: false };
            process.propose_unawaited(|request| request.compaction = Some(compaction));
        }
    }

    /// Returns the other members that answer a request of member `id`.
    fn answering(&self, id: u64) -> impl Iterator<Item = &Process> {
        let awake = self.members.values().filter(|member| member.paused_until_ms <= self.now_ms());
        let is_linked =
            move |other| other != id && !self.network.is_cut(id, other) && !self.network.is_cut(other, id);
        awake.filter_map(|member| member.process.as_ref()).filter(move |other| is_linked(other.id()))
    }

    fn keep_history(&mut self, id: u64) -> Result<(), String> {
        let now_ms = self.ledger.leases.now_ms;
        let process = self.members.get_mut(&id).and_then(|m| m.process.as_mut());
        let Some(revision) = process.and_then(|process| process.keep_history(now_ms)) else { return Ok(()) };
        self.trace(id, || format!("space: compact early up to {revision}"));
        self.summary.early_compactions += 1;
        self.ledger.check_auto_compaction(revision, RetainedRevisions::Period(HISTORY_MINIMUM_MS))
    }

    fn keep_space(&mut self, id: u64) -> Result<(), String> {
        let now_ms = self.now_ms();
        let turns: Vec<_> = self.answering(id).map(|other| (other.id(), other.space.keeper.turn())).collect();
        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return Ok(()) };
        let Some(action) = process.keep_space(now_ms, &turns) else { return Ok(()) };
        let leader = process.node().raft().soft_state().leader.0;
        self.trace(id, || format!("space: {action:?}"));
        match action {
            SpaceAction::ClearAlarm(alarm) => self.clear_alarm(alarm, leader),
            SpaceAction::Defragment => {
                if let Some(other) = self.answering(id).find(|other| other.space.turn_since_ms.is_some()) {
                    return Err(format!("member {id} defragments during the turn of member {}", other.id()));
                }
            }
        }
        Ok(())
    }

    fn clear_alarm(&mut self, alarm: OwnAlarm, leader: u64) {
        let is_overtaken = self.has_operator() && self.rng.once_in(3);
        let leader = self.members.get_mut(&leader).filter(|_| !self.network.is_cut(alarm.member, leader));
        let Some(leader) = leader.and_then(|member| member.process.as_mut()) else { return };
        if is_overtaken {
            leader.propose_nospace(alarm.member, AlarmAction::Activate, "");
        }
        leader.clear_nospace(alarm);
        self.summary.alarms_cleared += u64::from(!is_overtaken);
    }
}
