//! The lease clock. Keys are deleted only when the proposal to revoke their lease is applied.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft::{Index, Term};
use replica::{DueLeases, LeaseUpdate};
use store::LeaseChange;
use store::lease::{ClockOptions, LeaseClock, PAGE_MAX, Renewal, TimeToLive, collect_in_pages};
use tokio::sync::Notify;

/// The lease clock, shared by the apply thread, keep-alive requests and the expiry task.
#[derive(Clone)]
pub struct Leases(Arc<Shared>);

struct Shared {
    clock: Mutex<LeaseClock>,
    start: Instant,
    extend: Duration,
    revoked: Notify,
}

impl Leases {
    /// Creates a clock that runs while this member leads. When it starts to lead, all leases are extended by `extend`,
    /// which is the election timeout.
    pub fn new(options: ClockOptions, extend: Duration) -> Leases {
        Leases(Arc::new(Shared {
            clock: Mutex::new(LeaseClock::new(options)),
            start: Instant::now(),
            extend,
            revoked: Notify::new(),
        }))
    }

    fn now_ms(&self) -> u64 {
        millis(self.0.start.elapsed())
    }

    /// Applies a change. Called before the response is sent, so that a keep-alive right after a grant finds the lease.
    pub fn update(&self, update: LeaseUpdate) {
        match &update {
            LeaseUpdate::Changed(LeaseChange::Granted { ttl, .. }) => crate::stats::count_lease_grant(*ttl),
            LeaseUpdate::Changed(LeaseChange::Revoked { .. }) => {
                crate::metrics::METRICS.etcd_debugging_lease_revoked_total.inc();
            }
            _ => {}
        }
        let ends_lease =
            matches!(update, LeaseUpdate::Changed(LeaseChange::Revoked { .. }) | LeaseUpdate::Stopped);
        update.apply(&mut self.0.clock.lock(), self.now_ms(), millis(self.0.extend));
        if ends_lease {
            self.0.revoked.notify_waiters();
        }
    }

    /// Returns the leases and checkpoints that are due in `term`, and whether more leases are due.
    pub fn collect_due(&self, term: Term) -> (Option<DueLeases>, bool) {
        let (now_ms, mut clock) = (self.now_ms(), self.0.clock.lock());
        let due = DueLeases::collect(&mut clock, now_ms, term);
        (due, clock.is_due(now_ms))
    }

    /// See [`DueLeases::confirm`].
    pub fn confirm(&self, due: DueLeases, now_term: Term, applied: Index) -> Option<DueLeases> {
        due.confirm(&mut self.0.clock.lock(), self.now_ms(), now_term, applied)
    }

    /// Renews a lease.
    pub fn renew(&self, id: i64) -> Renewal {
        self.0.clock.lock().renew(self.now_ms(), id)
    }

    /// Returns whether the clock is running: this member is the primary lessor.
    pub fn is_primary(&self) -> bool {
        self.0.clock.lock().is_primary()
    }

    /// Returns the remaining time of a lease.
    pub fn time_to_live(&self, id: i64) -> Option<TimeToLive> {
        self.0.clock.lock().time_to_live(self.now_ms(), id)
    }

    /// Returns the ids of all leases, sorted by remaining time. Empty if the clock is not running.
    pub fn ids_by_remaining_ttl(&self) -> Vec<i64> {
        let mut expiries = collect_in_pages(|last: Option<&(u64, i64)>| {
            self.0.clock.lock().expiries_after(last.map(|(_, id)| *id)).take(PAGE_MAX).collect()
        });
        expiries.sort_unstable();
        expiries.into_iter().map(|(_, id)| id).collect()
    }

    /// Waits for the next revocation, but not longer than `timeout`.
    pub async fn wait_for_revocation(&self, timeout: Duration) {
        let _ = tokio::time::timeout(timeout, self.0.revoked.notified()).await;
    }
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
