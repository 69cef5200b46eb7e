//! Tracks when leases expire. Runs only on the leader, which proposes to revoke the expired leases.
//!
//! All times are milliseconds of a monotonic clock, passed in by the caller.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use proto::etcdserverpb::LeaseCheckpoint;

use crate::LeaseChange;

/// Maximum number of leases that the leader checks in one call of [`LeaseClock::take_expired`]. The leader calls it
/// every 500 ms, like etcd.
pub const EXPIRED_MAX: usize = 500;
/// Maximum number of checkpoints in one proposal.
pub const CHECKPOINTS_MAX: usize = 1000;
/// Minimum number of leases for which a new leader spreads the expiry times.
const SPREAD_FROM: usize = 1000;
/// Maximum number of leases that expire within one second after spreading.
const SPREAD_PER_SECOND: usize = 750;
const SECOND_MS: u64 = 1000;

/// Settings of a lease clock.
#[derive(Debug, Clone, Copy)]
pub struct ClockOptions {
    /// Time after which an expired lease that still exists is returned again (request timeout, 7 s by default).
    pub retry_ms: u64,
    /// Interval of checkpoints (5 min), or `None` if the feature LeaseCheckpoint is off.
    pub checkpoint_ms: Option<u64>,
}

impl Default for ClockOptions {
    fn default() -> Self {
        Self { retry_ms: 7000, checkpoint_ms: None }
    }
}

/// Result of a keep-alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed to its full TTL.
    Renewed {
        /// Granted TTL in seconds.
        ttl: i64,
    },
    /// The lease has a checkpointed remaining TTL. Propose a checkpoint of 0, apply it, then renew again.
    ClearCheckpointFirst,
    /// The lease has expired but is not revoked yet. Wait until it is revoked (then return TTL 0) or the leader
    /// changes.
    Expired,
    /// The lease does not exist. Return TTL 0.
    NotFound,
    /// This member is not the leader.
    NotPrimary,
}

/// Remaining time of a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeToLive {
    /// Remaining seconds, rounded down. Negative after expiry.
    pub remaining: i64,
    /// Granted TTL in seconds.
    pub granted: i64,
}

#[derive(Debug, Default, Clone, Copy)]
struct Timer {
    ttl: i64,
    remaining_ttl: i64,
    expiry_ms: u64,
    /// Earliest time from which a renewal counts. Until then the previous leader may have renewed the lease, too.
    renewals_from_ms: u64,
    /// Time of the next check: the expiry time, an earlier one if the lease was renewed since, or the next retry.
    due_ms: u64,
    checkpoint_ms: Option<u64>,
}

impl Timer {
    /// Returns the remaining time when the clock starts: the checkpointed time, or else the full TTL.
    fn lease_ms(&self) -> u64 {
        let seconds = if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl };
        u64::try_from(seconds).unwrap_or(0).saturating_mul(SECOND_MS)
    }
}

/// Expiry times of all leases. Empty unless this member leads.
#[derive(Debug, Default)]
pub struct LeaseClock {
    options: ClockOptions,
    primary: bool,
    timers: BTreeMap<i64, Timer>,
    due: BTreeSet<(u64, i64)>,
    checkpoints: BTreeSet<(u64, i64)>,
}

impl LeaseClock {
    /// Returns a clock that is not running.
    #[must_use]
    pub fn new(options: ClockOptions) -> Self {
        Self { options, ..Self::default() }
    }

    /// Returns whether the clock runs, i.e. whether this member leads.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// Starts the clock when this member becomes leader. Each lease gets its remaining TTL plus `extend_ms` (the
    /// election timeout). With 1000 or more leases, the expiry times are spread so that at most 750 leases expire per
    /// second. `leases` contains the id, TTL and remaining TTL of each lease.
    pub fn promote(
        &mut self,
        now_ms: u64,
        extend_ms: u64,
        leases: impl IntoIterator<Item = (i64, i64, i64)>,
    ) {
        self.demote();
        self.primary = true;

        let renewals_from_ms = now_ms.saturating_add(extend_ms);
        let mut timers = Vec::from_iter(leases.into_iter().map(|(id, ttl, remaining_ttl)| {
            let timer = Timer { ttl, remaining_ttl, renewals_from_ms, ..Timer::default() };
            (id, Timer { expiry_ms: renewals_from_ms.saturating_add(timer.lease_ms()), ..timer })
        }));

        let mut by_expiry =
            Vec::from_iter(timers.iter().enumerate().map(|(at, (id, timer))| (timer.expiry_ms, *id, at)));
        by_expiry.sort_unstable();
        if by_expiry.len() >= SPREAD_FROM {
            for i in SPREAD_PER_SECOND..by_expiry.len() {
                let earliest = by_expiry[i - SPREAD_PER_SECOND].0.saturating_add(SECOND_MS);
                by_expiry[i].0 = by_expiry[i].0.max(earliest);
            }
        }

        for &(expiry_ms, _, at) in &by_expiry {
            let timer = &mut timers[at].1;
            timer.expiry_ms = expiry_ms;
            timer.due_ms = expiry_ms;
            timer.checkpoint_ms = self.checkpoint_time(now_ms, timer);
        }

        // Writes wait meanwhile. Building a tree from a sorted list is much faster than inserting each lease.
        self.due = by_expiry.into_iter().map(|(expiry_ms, id, _)| (expiry_ms, id)).collect();
        self.checkpoints =
            timers.iter().filter_map(|(id, timer)| Some((timer.checkpoint_ms?, *id))).collect();
        self.timers = timers.into_iter().collect();
    }

    /// Returns when a lease gets its next checkpoint, or `None` unless it outlives the checkpoint interval.
    fn checkpoint_time(&self, now_ms: u64, timer: &Timer) -> Option<u64> {
        let interval_ms = self.options.checkpoint_ms?;
        (timer.expiry_ms.saturating_sub(now_ms) > interval_ms).then(|| now_ms.saturating_add(interval_ms))
    }

    /// Stops the clock when this member is no longer leader.
    pub fn demote(&mut self) {
        self.primary = false;
        self.timers.clear();
        self.due.clear();
        self.checkpoints.clear();
    }

    /// Processes a lease change from the apply thread. Ignored unless this member leads.
    pub fn observe(&mut self, now_ms: u64, change: LeaseChange) {
        if !self.primary {
            return;
        }
        match change {
            LeaseChange::Granted { id, ttl } => {
                let mut timer = Timer { ttl, ..Timer::default() };
                timer.expiry_ms = now_ms.saturating_add(timer.lease_ms());
                self.start(now_ms, id, timer);
            }
            LeaseChange::Revoked { id } => {
                self.stop(id);
            }
            LeaseChange::Checkpointed { id, remaining_ttl } => {
                if let Some(mut timer) = self.stop(id) {
                    timer.remaining_ttl = remaining_ttl;
                    self.start(now_ms, id, timer);
                }
            }
        }
    }

    /// Renews a lease to its full TTL.
    pub fn renew(&mut self, now_ms: u64, id: i64) -> Renewal {
        if !self.primary {
            return Renewal::NotPrimary;
        }
        let Some(timer) = self.timers.get_mut(&id) else { return Renewal::NotFound };
        if timer.expiry_ms <= now_ms {
            return Renewal::Expired;
        }
        if timer.remaining_ttl > 0 {
            return Renewal::ClearCheckpointFirst;
        }

        let ttl = timer.ttl;
        timer.expiry_ms = now_ms.max(timer.renewals_from_ms).saturating_add(timer.lease_ms());
        // A renewal usually postpones the expiry. Then `due_ms` is left unchanged, and `take_expired` reschedules the
        // lease at that time.
        if timer.expiry_ms < timer.due_ms || self.options.checkpoint_ms.is_some() {
            let timer = *timer;
            self.stop(id);
            self.start(now_ms, id, timer);
        }
        Renewal::Renewed { ttl }
    }

    /// Returns expired leases, oldest first. Checks at most `max` leases ([`EXPIRED_MAX`]); [`Self::is_due`] returns
    /// whether more are due. Each lease is returned once, and again after the retry time if it still exists.
    pub fn take_expired(&mut self, now_ms: u64, max: usize) -> Vec<i64> {
        let mut expired = Vec::new();
        for _ in 0..max {
            let Some(&(due_ms, id)) = self.due.first() else { break };
            if due_ms > now_ms {
                break;
            }

            self.due.pop_first();
            let Some(timer) = self.timers.get_mut(&id) else { continue };
            if timer.expiry_ms > now_ms {
                timer.due_ms = timer.expiry_ms;
            } else {
                timer.due_ms = now_ms.saturating_add(self.options.retry_ms.max(1));
                expired.push(id);
            }
            self.due.insert((timer.due_ms, id));
        }
        expired
    }

    /// Shortens the retry time of an expired lease whose revocation has not entered the log.
    pub fn retry_soon(&mut self, now_ms: u64, id: i64) {
        const PAUSE_MS: u64 = 250;
        if let Some(timer) = self.timers.get_mut(&id)
            && self.due.remove(&(timer.due_ms, id))
        {
            timer.due_ms = timer.due_ms.min(now_ms.saturating_add(PAUSE_MS));
            self.due.insert((timer.due_ms, id));
        }
    }

    /// Returns whether [`Self::take_expired`] has leases to check.
    #[must_use]
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.due.first().is_some_and(|&(due_ms, _)| due_ms <= now_ms)
    }

    /// Returns whether a lease is still expired. After [`Self::take_expired`] has returned it, the lease may have been
    /// revoked and granted again, or another member may have become leader.
    #[must_use]
    pub fn has_ended(&self, now_ms: u64, id: i64) -> bool {
        self.primary && self.timers.get(&id).is_some_and(|timer| timer.expiry_ms <= now_ms)
    }

    /// Returns whether [`Self::checkpoints`] has leases to check.
    #[must_use]
    pub fn is_checkpoint_due(&self, now_ms: u64) -> bool {
        self.checkpoints.first().is_some_and(|&(at_ms, _)| at_ms <= now_ms)
    }

    /// Returns the checkpoints to propose now, at most `max` ([`CHECKPOINTS_MAX`]).
    pub fn checkpoints(&mut self, now_ms: u64, max: usize) -> Vec<LeaseCheckpoint> {
        let mut out = Vec::new();
        while out.len() < max {
            let Some(&(at_ms, id)) = self.checkpoints.first() else { break };
            if at_ms > now_ms {
                break;
            }
            self.checkpoints.pop_first();
            let Some(timer) = self.timers.get_mut(&id) else { continue };
            timer.checkpoint_ms = None;
            if timer.expiry_ms <= now_ms {
                continue;
            }

            let remaining_ttl = ceil_seconds(timer.expiry_ms - now_ms);
            let mut restarted = *timer;
            if remaining_ttl < timer.ttl {
                out.push(LeaseCheckpoint { id, remaining_ttl });
                // From now on, a renewal must clear the checkpoint first. Otherwise a renewal could succeed while the
                // checkpoint is being proposed, and a later leader would use the checkpoint and expire the lease early.
                restarted.remaining_ttl = remaining_ttl;
            }

            self.stop(id);
            restarted.checkpoint_ms = None;
            self.start(now_ms, id, restarted);
        }
        out
    }

    /// Returns the remaining time of a lease, or `None` if it does not exist or this member does not lead.
    #[must_use]
    pub fn time_to_live(&self, now_ms: u64, id: i64) -> Option<TimeToLive> {
        let timer = self.timers.get(&id)?;
        let remaining = if timer.expiry_ms >= now_ms {
            i64::try_from((timer.expiry_ms - now_ms) / SECOND_MS).unwrap_or(i64::MAX)
        } else {
            -i64::try_from((now_ms - timer.expiry_ms) / SECOND_MS).unwrap_or(i64::MAX)
        };
        Some(TimeToLive { remaining, granted: timer.ttl })
    }

    /// Returns the expiry times and ids of the leases after lease `last`, in the order of ids.
    pub fn expiries_after(&self, last: Option<i64>) -> impl Iterator<Item = (u64, i64)> + '_ {
        let after = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.timers.range(after).map(|(&id, timer)| (timer.expiry_ms, id))
    }

    /// Starts the timer of a lease. Schedules a checkpoint if the lease lives longer than the interval.
    fn start(&mut self, now_ms: u64, id: i64, mut timer: Timer) {
        if let Some(at_ms) = self.checkpoint_time(now_ms, &timer) {
            timer.checkpoint_ms = Some(at_ms);
            self.checkpoints.insert((at_ms, id));
        }
        timer.due_ms = timer.expiry_ms;
        self.due.insert((timer.due_ms, id));
        self.timers.insert(id, timer);
    }

    fn stop(&mut self, id: i64) -> Option<Timer> {
        let timer = self.timers.remove(&id)?;
        self.due.remove(&(timer.due_ms, id));
        if let Some(at_ms) = timer.checkpoint_ms {
            self.checkpoints.remove(&(at_ms, id));
        }
        Some(timer)
    }
}

fn ceil_seconds(ms: u64) -> i64 {
    i64::try_from(ms.div_ceil(SECOND_MS)).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [i64; 0] = [];

    fn granted(id: i64, ttl: i64) -> LeaseChange {
        LeaseChange::Granted { id, ttl }
    }

    fn primary_clock(leases: impl IntoIterator<Item = (i64, i64, i64)>) -> LeaseClock {
        let mut clock = LeaseClock::default();
        clock.promote(1000, 500, leases);
        clock
    }

    #[test]
    fn expired_lease_is_returned_again_until_revoked() {
        let mut clock = primary_clock([]);
        clock.observe(1000, granted(7, 2));
        assert_eq!(clock.take_expired(2999, 10), NONE);
        assert_eq!(clock.take_expired(3000, 10), [7]);
        assert_eq!(clock.take_expired(9999, 10), NONE);
        assert_eq!(clock.take_expired(10_000, 10), [7]);
        clock.observe(10_000, LeaseChange::Revoked { id: 7 });
        assert_eq!(clock.take_expired(100_000, 10), NONE);
        assert!(!clock.is_due(u64::MAX));
    }

    #[test]
    fn dropped_revocation_is_repeated_soon_but_ends_no_live_lease() {
        let mut clock = primary_clock([]);
        clock.observe(1000, granted(7, 2));
        clock.observe(1000, granted(8, 5));
        assert_eq!(clock.take_expired(3000, 10), [7]);
        [7, 8, 9].into_iter().for_each(|id| clock.retry_soon(3000, id));
        assert_eq!(clock.take_expired(3500, 10), [7]);
        assert_eq!(clock.take_expired(6000, 10), [8]);
    }

    #[test]
    fn has_ended_is_false_after_new_grant_or_demotion() {
        let mut clock = primary_clock([]);
        clock.observe(0, granted(7, 2));
        clock.observe(0, granted(8, 2));
        assert_eq!(clock.take_expired(2000, 10), [7, 8]);
        assert!(clock.has_ended(2000, 7));
        clock.observe(2001, LeaseChange::Revoked { id: 7 });
        assert!(!clock.has_ended(2001, 7));
        clock.observe(2002, granted(7, 2));
        assert!(!clock.has_ended(2003, 7) && clock.has_ended(2003, 8));
        clock.demote();
        assert!(!clock.has_ended(2003, 8));
    }

    #[test]
    fn renewal_restarts_ttl_unless_expired() {
        let mut clock = primary_clock([]);
        clock.observe(0, granted(7, 2));
        assert_eq!(clock.renew(1999, 7), Renewal::Renewed { ttl: 2 });
        assert_eq!(clock.take_expired(3998, 10), NONE);
        assert_eq!(clock.time_to_live(1999, 7), Some(TimeToLive { remaining: 2, granted: 2 }));
        assert_eq!(clock.time_to_live(2000, 7), Some(TimeToLive { remaining: 1, granted: 2 }));
        assert_eq!(clock.renew(3999, 7), Renewal::Expired);
        assert_eq!(clock.renew(0, 8), Renewal::NotFound);
        assert_eq!(clock.time_to_live(0, 8), None);
    }

    #[test]
    fn renewed_lease_expires_at_its_new_time() {
        let mut clock = primary_clock([]);
        for id in 1..=3 {
            clock.observe(0, granted(id, 10));
        }
        clock.renew(4000, 1);
        clock.renew(5000, 2);
        clock.renew(6000, 1);
        assert!(!clock.is_due(9999) && clock.is_due(10_000));
        assert_eq!(clock.take_expired(10_000, 2), NONE, "two leases are checked");
        assert!(clock.is_due(10_000));
        assert_eq!(clock.take_expired(10_000, 2), [3]);
        assert!(!clock.is_due(14_999));
        assert_eq!(clock.take_expired(15_000, 10), [2]);
        assert_eq!(clock.take_expired(15_999, 10), NONE);
        assert_eq!(clock.take_expired(16_000, 10), [1]);
    }

    #[test]
    fn renewal_keeps_the_extension_of_a_new_leader() {
        let mut clock = primary_clock([(7, 2, 0)]);
        assert_eq!(clock.renew(1100, 7), Renewal::Renewed { ttl: 2 });
        assert_eq!(clock.take_expired(3499, 10), NONE, "not at 3100");
        assert_eq!(clock.take_expired(3500, 10), [7]);
    }

    #[test]
    fn new_leader_extends_leases_by_election_timeout() {
        let mut clock = primary_clock([(1, 10, 0), (2, 10, 4)]);
        assert!(clock.expiries_after(None).eq([(11_500, 1), (5500, 2)]));
        assert!(clock.expiries_after(Some(1)).eq([(5500, 2)]));
        assert_eq!(clock.take_expired(1000 + 4499, 10), NONE);
        assert_eq!(clock.take_expired(1000 + 4500, 10), [2]);
        assert_eq!(clock.take_expired(1000 + 10_500, 10), [1]);
    }

    #[test]
    fn follower_expires_no_leases() {
        let mut clock = LeaseClock::default();
        clock.observe(0, granted(7, 2));
        assert_eq!(clock.take_expired(u64::MAX, 10), NONE);
        assert_eq!(clock.renew(0, 7), Renewal::NotPrimary);
        let mut clock = primary_clock([(7, 2, 0)]);
        clock.demote();
        assert_eq!(clock.take_expired(u64::MAX, 10), NONE);
        assert!(!clock.is_primary());
    }

    #[test]
    fn expired_leases_are_returned_in_batches_oldest_first() {
        let mut clock = primary_clock([(1, 3, 0), (2, 1, 0), (3, 2, 0)]);
        assert_eq!(clock.take_expired(100_000, 2), [2, 3]);
        assert_eq!(clock.take_expired(100_000, 2), [1]);
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn new_leader_spreads_expiry_of_many_leases() {
        const MANY: i64 = 5000;
        let mut clock = primary_clock((0..MANY).map(|id| (id, 10 + id % 2, 0)));
        let expiries: Vec<(i64, u64)> = clock.timers.iter().map(|(&id, t)| (id, t.expiry_ms)).collect();
        assert!(expiries.iter().all(|&(id, end)| end >= 1500 + 1000 * (10 + id as u64 % 2)));
        for from in (11_500..20_000).step_by(100) {
            let within = expiries.iter().filter(|&&(_, end)| end >= from && end < from + 1000).count();
            assert!(within <= SPREAD_PER_SECOND, "{within} from {from}");
        }
        let all = clock.take_expired(11_500 + 1000 * (MANY as u64 / 750 + 2), usize::MAX);
        assert_eq!(all.len(), MANY as usize);
        let mut few = primary_clock((0..999).map(|id| (id, 10, 0)));
        assert_eq!(few.take_expired(11_500, usize::MAX).len(), 999);
    }

    #[test]
    fn long_leases_are_checkpointed_and_cleared_before_renewal() {
        let options = ClockOptions { checkpoint_ms: Some(60_000), ..ClockOptions::default() };
        let mut clock = LeaseClock::new(options);
        clock.promote(0, 0, [(1, 150, 0), (2, 60, 0)]);
        assert_eq!(clock.checkpoints(59_999, 10), []);
        assert_eq!(clock.checkpoints(60_000, 10), [LeaseCheckpoint { id: 1, remaining_ttl: 90 }]);
        clock.observe(60_010, LeaseChange::Checkpointed { id: 1, remaining_ttl: 90 });
        assert_eq!(clock.checkpoints(120_009, 10), []);
        assert_eq!(clock.checkpoints(120_010, 10), [LeaseCheckpoint { id: 1, remaining_ttl: 30 }]);
        assert_eq!(clock.renew(120_020, 1), Renewal::ClearCheckpointFirst);
        clock.observe(120_030, LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
        assert_eq!(clock.renew(120_040, 1), Renewal::Renewed { ttl: 150 });
        // Lease 2 has expired, lease 1 has its full TTL again.
        assert_eq!(clock.take_expired(120_040 + 150_000 - 1, 10), [2]);
    }

    #[test]
    fn checkpoint_that_is_not_applied_yet_is_cleared_before_renewal() {
        let options = ClockOptions { checkpoint_ms: Some(60_000), ..ClockOptions::default() };
        let mut clock = LeaseClock::new(options);
        clock.promote(0, 0, [(1, 150, 0)]);
        assert_eq!(clock.checkpoints(60_000, 10).len(), 1);
        assert_eq!(clock.renew(60_001, 1), Renewal::ClearCheckpointFirst);
        clock.observe(60_002, LeaseChange::Checkpointed { id: 1, remaining_ttl: 90 });
        clock.observe(60_003, LeaseChange::Checkpointed { id: 1, remaining_ttl: 0 });
        assert_eq!(clock.renew(60_004, 1), Renewal::Renewed { ttl: 150 });
    }
}
