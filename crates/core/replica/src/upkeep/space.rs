//! Decides when a member defragments, which also adds missing checksums, and when it clears its NOSPACE alarm.

use proto::etcdserverpb::AlarmType;
use store::StoreReader;

use crate::{InjectedMutation, Mutation, OwnAlarm};

/// Smaller quotas serve to provoke the alarm, so the member does not react to them.
const QUOTA_BYTES_MIN: u64 = 8 << 20;
/// Share of the quota below which a database has room, so that its alarm may be cleared.
const ROOM_PERCENT: u64 = 90;
/// Time for which there must be room before the alarm is cleared. The other members claim their turns meanwhile.
const ROOM_MS: u64 = 2000;
/// Pauses after a defragmentation. They double while it leaves the free space in the file.
const RETRY_MS_MIN: u64 = 2000;
const RETRY_MS_MAX: u64 = 120_000;
/// Time after a start, or since there is room, at which pages get checksums. It doubles after each attempt that leaves some.
const CHECKSUMS_MS: u64 = 10_000;
const CHECKSUMS_MS_MAX: u64 = 3_600_000;
/// Limit on the wait for a compaction. One may follow the other.
const COMPACTION_WAIT_MS: u64 = 60_000;
/// A defragmentation that commits nothing for this long gives up its turn. Under an alarm, so does one that takes this
/// long, because all writes wait for it.
const STALL_MS: u64 = 10_000;

/// Thresholds of a [`SpaceKeeper`].
#[derive(Clone, Copy, Debug)]
pub struct SpaceLimits {
    /// The quota, or `None` if the member does not react to it.
    pub quota_bytes: Option<u64>,
    /// Size of a large request.
    pub request_bytes: u64,
    /// Less free space is only worth a defragmentation at the quota.
    pub free_bytes_min: u64,
    /// Time for which the space must be free. Without it, the file would shrink and grow with each compaction.
    pub free_ms_min: u64,
    /// The free space on the volume of the database.
    pub disk_free_bytes: u64,
}

impl SpaceLimits {
    /// Returns the thresholds of a server.
    pub fn new(quota_bytes: Option<u64>, request_bytes_max: u64) -> SpaceLimits {
        SpaceLimits {
            quota_bytes: quota_bytes.filter(|bytes| *bytes >= QUOTA_BYTES_MIN),
            request_bytes: request_bytes_max.min(quota_bytes.unwrap_or(u64::MAX) / 4),
            free_bytes_min: 64 << 20,
            free_ms_min: 30 * 60_000,
            disk_free_bytes: u64::MAX,
        }
    }

    /// Returns whether a file of `size_bytes` and a large request reach this share of the quota.
    fn reaches(&self, size_bytes: u64, percent: u64) -> bool {
        self.quota_bytes.is_some_and(|quota| size_bytes + self.request_bytes >= quota / 100 * percent)
    }
}

/// The figures of a store on which a [`SpaceKeeper`] decides.
#[derive(Clone, Copy, Debug, Default)]
pub struct SpaceState {
    size_bytes: u64,
    free_bytes: u64,
    txid: u64,
    /// See [`backend::ReadTx::growth_by_checksums`].
    checksum_bytes: Option<u64>,
    is_compacting: bool,
    is_defragmenting: bool,
    /// Whether any member has the NOSPACE alarm.
    has_alarm: bool,
    own_alarm: Option<OwnAlarm>,
}

impl SpaceState {
    /// Reads the state of the store of member `id`. `is_defragmenting` includes a defragmentation that is still queued.
    pub fn of(store: &StoreReader, id: u64, is_defragmenting: bool) -> SpaceState {
        let size_bytes = store.size_bytes();
        SpaceState {
            size_bytes,
            free_bytes: size_bytes.saturating_sub(store.size_in_use_bytes()),
            txid: store.txid(),
            checksum_bytes: store.backend().read().growth_by_checksums(),
            is_compacting: store.compaction_done() < store.compact_revision(),
            is_defragmenting,
            has_alarm: store.alarms().is_active(AlarmType::Nospace),
            own_alarm: OwnAlarm::of(store, id),
        }
    }

    /// Returns whether the file is full, and a defragmentation helps, or may help after the running compaction.
    pub fn can_shrink(&self, limits: &SpaceLimits) -> bool {
        limits.reaches(self.size_bytes, 100) && (self.is_compacting || self.has_free_share())
    }

    /// Returns whether a defragmentation helps at the quota.
    fn has_free_share(&self) -> bool {
        self.free_bytes >= self.size_bytes / 16
    }

    /// With `is_suspect`, missing checksums are no reason to defragment, because wrong values would get valid ones.
    #[must_use]
    pub fn suspect(self, is_suspect: bool) -> SpaceState {
        SpaceState { checksum_bytes: self.checksum_bytes.filter(|_| !is_suspect), ..self }
    }
}

/// What a member tells the others about its defragmentation.
///
/// A member first claims the turn, then asks the others, and starts if none of them has a claim. Of two members that
/// reach each other, at least one therefore sees the other's claim. The one with the higher id withdraws.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Turn {
    /// No defragmentation is due.
    #[default]
    Idle,
    /// The member has withdrawn its claim for now.
    Waiting,
    /// The member defragments, or is about to.
    Claimed,
}

/// A decision of the [`SpaceKeeper`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SpaceAction {
    /// Start a defragmentation.
    Defragment,
    /// Let the leader propose [`OwnAlarm::clear_request`].
    ClearAlarm(OwnAlarm),
}

/// Returns the space of deleted data to the quota and to the disk. All times are milliseconds of one monotonic clock.
pub struct SpaceKeeper {
    id: u64,
    limits: SpaceLimits,
    turn: Turn,
    /// The alarm that the last state permits to clear.
    clearable: Option<OwnAlarm>,
    /// Since when much of the file has been free.
    sparse_since_ms: Option<u64>,
    /// Since when there has been room under the alarm.
    room_since_ms: Option<u64>,
    /// Since when pages have lacked checksums for which there is room, and for how long they may.
    uncovered_since_ms: Option<u64>,
    uncovered_ms_max: u64,
    compacting_since_ms: Option<u64>,
    /// The last commit, and since when a defragmentation has not added one.
    txid: u64,
    stalled_since_ms: Option<u64>,
    /// When the last defragmentation ended, and the pause after it.
    ended_ms: u64,
    retry_ms: u64,
    mutation: InjectedMutation,
}

impl SpaceKeeper {
    /// Creates the keeper of member `id`.
    pub fn new(id: u64, limits: SpaceLimits) -> SpaceKeeper {
        SpaceKeeper {
            id,
            limits,
            turn: Turn::Idle,
            clearable: None,
            sparse_since_ms: None,
            room_since_ms: None,
            uncovered_since_ms: None,
            uncovered_ms_max: CHECKSUMS_MS,
            compacting_since_ms: None,
            txid: 0,
            stalled_since_ms: None,
            ended_ms: 0,
            retry_ms: 0,
            mutation: InjectedMutation::default(),
        }
    }

    /// Follows a change of the quota.
    pub fn set_limits(&mut self, limits: SpaceLimits) {
        self.limits = limits;
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns the answer for other members.
    pub fn turn(&self) -> Turn {
        self.turn
    }

    /// Takes the current state. Call this at least once a second, and then publish [`SpaceKeeper::turn`]. Returns
    /// whether the caller must then ask the other members for their turns and call [`SpaceKeeper::decide`].
    pub fn observe(&mut self, now_ms: u64, state: SpaceState) -> bool {
        let has_committed = self.txid != state.txid;
        self.txid = state.txid;
        let is_stalled = state.is_defragmenting && (state.has_alarm || !has_committed);
        let stalled_ms = lasted_ms(&mut self.stalled_since_ms, is_stalled, now_ms);
        if state.is_defragmenting {
            self.turn = if stalled_ms < Some(STALL_MS) { Turn::Claimed } else { Turn::Idle };
            self.ended_ms = now_ms;
            return false;
        }

        let limits = self.limits;
        let SpaceState { size_bytes, free_bytes, .. } = state;
        let is_full = limits.reaches(size_bytes, 100);
        let has_room = !limits.reaches(size_bytes, ROOM_PERCENT);
        let may_clear = state.own_alarm.is_some() && limits.quota_bytes.is_some() && has_room;
        let room_ms = lasted_ms(&mut self.room_since_ms, may_clear, now_ms);
        self.clearable = state.own_alarm.filter(|_| room_ms >= Some(ROOM_MS));

        // Under the alarm of another member, this one would raise its own with the first write.
        let is_urgent = (is_full || (state.has_alarm && !has_room)) && state.has_free_share();
        let is_sparse = free_bytes >= (size_bytes / 4).max(limits.free_bytes_min);
        let has_stayed_sparse =
            lasted_ms(&mut self.sparse_since_ms, is_sparse, now_ms) >= Some(limits.free_ms_min);
        let needs_checksums = self.observe_checksums(now_ms, state);
        let is_due = has_stayed_sparse || is_urgent || needs_checksums;
        let compacting_ms = lasted_ms(&mut self.compacting_since_ms, state.is_compacting, now_ms);

        if !is_due {
            self.retry_ms = 0;
        }
        if !is_due || now_ms < self.ended_ms + self.retry_ms {
            self.turn = Turn::Idle;
            return self.clearable.is_some();
        }
        if compacting_ms.is_some_and(|ms| ms < COMPACTION_WAIT_MS) {
            self.turn = Turn::Waiting;
            return false;
        }
        if self.turn == Turn::Idle {
            self.turn = Turn::Claimed;
        }
        true
    }

    /// Returns whether it is time to add checksums. They must neither fill the disk nor lead to an alarm.
    fn observe_checksums(&mut self, now_ms: u64, state: SpaceState) -> bool {
        if state.checksum_bytes.is_none() {
            self.uncovered_ms_max = CHECKSUMS_MS;
        }
        let has_room = state.checksum_bytes.is_some_and(|bytes| {
            !self.limits.reaches(state.size_bytes + bytes, ROOM_PERCENT)
                && disk::with_reserve(bytes) <= self.limits.disk_free_bytes
        });
        lasted_ms(&mut self.uncovered_since_ms, has_room, now_ms) >= Some(self.uncovered_ms_max)
    }

    /// Returns what to do, given the ids and turns of the other members that have answered.
    pub fn decide(&mut self, now_ms: u64, others: &[(u64, Turn)]) -> Option<SpaceAction> {
        let others = if self.mutation.is(Mutation::TurnsIgnored) { &[] } else { others };
        let first_claim = others.iter().filter(|(_, turn)| *turn == Turn::Claimed).map(|(id, _)| *id).min();
        match (self.turn, first_claim) {
            // A member that has not had its turn would raise its alarm with the first write.
            (Turn::Idle, _) if others.iter().any(|(_, turn)| *turn != Turn::Idle) => {}
            (Turn::Idle, _) => {
                self.room_since_ms = None;
                return self.clearable.take().map(SpaceAction::ClearAlarm);
            }
            (_, Some(id)) if id < self.id => self.turn = Turn::Waiting,
            (Turn::Claimed, None) => {
                self.sparse_since_ms = None;
                self.ended_ms = now_ms;
                self.retry_ms = (2 * self.retry_ms).clamp(RETRY_MS_MIN, RETRY_MS_MAX);
                if self.uncovered_since_ms.take().is_some() {
                    self.uncovered_ms_max = (2 * self.uncovered_ms_max).min(CHECKSUMS_MS_MAX);
                }
                return Some(SpaceAction::Defragment);
            }
            (Turn::Waiting | Turn::Claimed, _) => self.turn = Turn::Claimed,
        }
        None
    }
}

/// Returns for how long a condition has held without interruption, and updates `since_ms`.
fn lasted_ms(since_ms: &mut Option<u64>, holds: bool, now_ms: u64) -> Option<u64> {
    *since_ms = holds.then(|| since_ms.unwrap_or(now_ms));
    since_ms.map(|since_ms| now_ms - since_ms)
}

#[cfg(test)]
mod tests {
    use super::SpaceAction::{ClearAlarm, Defragment};
    use super::*;

    const OWN: OwnAlarm = OwnAlarm { member: 2, index: raft::Index(9) };

    fn keeper(quota_mib: u64) -> SpaceKeeper {
        SpaceKeeper::new(2, SpaceLimits::new(Some(quota_mib << 20), 1 << 20))
    }

    fn file(size_mib: u64, free_mib: u64) -> SpaceState {
        SpaceState { size_bytes: size_mib << 20, free_bytes: free_mib << 20, ..SpaceState::default() }
    }

    #[test]
    fn checksums_are_added_ten_seconds_after_there_is_room() {
        let uncovered = |size_mib| SpaceState { checksum_bytes: Some(20 << 20), ..file(size_mib, 0) };
        let mut keeper = keeper(100);
        assert!(
            !keeper.observe(0, uncovered(75)) && !keeper.observe(60_000, uncovered(75)),
            "the quota is too near"
        );

        let limits = keeper.limits;
        keeper.set_limits(SpaceLimits { disk_free_bytes: 20 << 20, ..limits });
        assert!(
            !keeper.observe(61_000, uncovered(50)) && !keeper.observe(90_000, uncovered(50)),
            "the disk is full"
        );

        keeper.set_limits(limits);
        let suspect = uncovered(50).suspect(true);
        assert!(!keeper.observe(90_000, suspect) && !keeper.observe(100_000, suspect));
        assert!(!keeper.observe(100_000, uncovered(50)) && keeper.observe(110_000, uncovered(50)));
        assert_eq!(keeper.decide(110_000, &[]), Some(Defragment));
        let retries = [111_000, 130_000, 131_000].map(|now_ms| keeper.observe(now_ms, uncovered(50)));
        assert_eq!(retries, [false, false, true]);
    }

    fn alarmed(state: SpaceState) -> SpaceState {
        SpaceState { has_alarm: true, own_alarm: Some(OWN), ..state }
    }

    fn step(
        keeper: &mut SpaceKeeper,
        second: u64,
        state: SpaceState,
        others: &[(u64, Turn)],
    ) -> Option<SpaceAction> {
        keeper.observe(second * 1000, state).then(|| keeper.decide(second * 1000, others))?
    }

    fn actions(
        keeper: &mut SpaceKeeper,
        seconds: std::ops::Range<u64>,
        state: SpaceState,
    ) -> Vec<(u64, SpaceAction)> {
        seconds.filter_map(|second| Some((second, step(keeper, second, state, &[])?))).collect()
    }

    #[test]
    fn space_must_be_free_for_half_an_hour_without_interruption() {
        let mut keeper = keeper(2048);
        assert_eq!(actions(&mut keeper, 0..1700, file(400, 200)), []);
        assert_eq!(actions(&mut keeper, 1700..2000, file(400, 90)), []);
        assert_eq!(actions(&mut keeper, 2000..4000, file(400, 200)), [(3800, Defragment)]);
        assert_eq!(actions(&mut keeper, 4000..8000, file(64, 60)), []);
    }

    #[test]
    fn own_alarm_is_cleared_once_a_defragmentation_has_made_room() {
        let mut keeper = keeper(128);
        assert_eq!(actions(&mut keeper, 0..100, alarmed(file(128, 1))), []);
        let pinned = actions(&mut keeper, 100..120, alarmed(file(128, 100)));
        assert_eq!(pinned, [100, 102, 106, 114].map(|second| (second, Defragment)));
        assert_eq!(actions(&mut keeper, 120..200, alarmed(file(120, 0))), []);
        assert_eq!(actions(&mut keeper, 200..202, alarmed(file(28, 0))), []);
        assert_eq!(step(&mut keeper, 202, alarmed(file(28, 0)), &[(3, Turn::Waiting)]), None);
        assert_eq!(actions(&mut keeper, 203..205, alarmed(file(28, 0))), [(203, ClearAlarm(OWN))]);
    }

    #[test]
    fn member_starts_only_if_no_other_has_a_claim_after_its_own() {
        let mut keeper = keeper(128);
        let mut next = |other| (step(&mut keeper, 0, file(128, 100), &[other]), keeper.turn());
        assert_eq!(next((3, Turn::Claimed)), (None, Turn::Claimed));
        assert_eq!(next((1, Turn::Claimed)), (None, Turn::Waiting));
        assert_eq!(next((1, Turn::Idle)), (None, Turn::Claimed));
        assert_eq!(next((3, Turn::Waiting)), (Some(Defragment), Turn::Claimed));
    }

    #[test]
    fn defragmentation_keeps_its_turn_only_while_it_makes_progress() {
        let mut keeper = keeper(128);
        for second in 0..100 {
            keeper.observe(
                second * 1000,
                SpaceState { is_defragmenting: true, txid: second.min(50), ..file(128, 100) },
            );
            assert_eq!(keeper.turn() == Turn::Claimed, second <= 60, "{second}");
        }
    }

    #[test]
    fn slow_defragmentation_does_not_prolong_an_alarm() {
        let mut keeper = keeper(128);
        for txid in 0..20 {
            keeper
                .observe(txid * 1000, SpaceState { is_defragmenting: true, txid, ..alarmed(file(128, 100)) });
            assert_eq!(keeper.turn() == Turn::Claimed, txid < 10, "{txid}");
        }
    }

    #[test]
    fn tiny_quota_is_left_to_the_operator() {
        for state in [file(4, 3), file(1, 0)] {
            assert_eq!(actions(&mut keeper(4), 0..4000, alarmed(state)), []);
        }
    }
}
