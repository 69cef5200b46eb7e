//! The lease clock. Keys are deleted only when the proposal to revoke their lease is applied.

use std::sync::Arc;
use std::time::{Duration, Instant};

use node::Precondition;
use parking_lot::Mutex;
use raft::{Index, Term};
use replica::{Confirmation, DueLeases, LeaseUpdate, Lessor};
use store::LeaseChange;
use store::lease::{ClockOptions, PAGE_MAX, Renewal, TimeToLive, collect_in_pages};
use tokio::sync::Notify;

use crate::stats::Stats;

/// The lease clock, shared by the apply thread, keep-alive requests and the expiry task.
#[derive(Clone)]
pub struct Leases(Arc<Shared>);

struct Shared {
    lessor: Mutex<Lessor>,
    start: Instant,
    revoked: Notify,
    stats: Arc<Stats>,
}

impl Leases {
    /// Creates a clock that runs while this member leads. When it starts to lead, all leases are extended by `extend`,
    /// which is the election timeout.
    pub fn new(options: ClockOptions, extend: Duration, stats: Arc<Stats>) -> Leases {
        Leases(Arc::new(Shared {
            lessor: Mutex::new(Lessor::new(options, millis(extend))),
            start: Instant::now(),
            revoked: Notify::new(),
            stats,
        }))
    }

    /// Returns the time of the clock.
    fn now_ms(&self) -> u64 {
        millis(self.0.start.elapsed())
    }

    /// Applies a change. Called before the response is sent, so that a keep-alive right after a grant finds the lease.
    pub fn update(&self, update: LeaseUpdate) {
        match &update {
            LeaseUpdate::Changed(LeaseChange::Granted { ttl, .. }) => self.0.stats.count_lease_grant(*ttl),
            LeaseUpdate::Changed(LeaseChange::Revoked { .. }) => {
                self.0.stats.metrics.etcd_debugging_lease_revoked_total.inc();
            }
            _ => {}
        }

        let ends_lease =
            matches!(update, LeaseUpdate::Changed(LeaseChange::Revoked { .. }) | LeaseUpdate::Stopped);
        self.0.lessor.lock().update(self.now_ms(), update);
        if ends_lease {
            self.0.revoked.notify_waiters();
        }
    }

    /// See [`Lessor::collect_due`].
    pub fn collect_due(&self, term: Term, store: &store::StoreReader) -> Option<DueLeases> {
        self.0.lessor.lock().collect_due(self.now_ms(), term, store)
    }

    /// See [`Lessor::backlog_wait_ms`].
    pub fn backlog_wait(&self) -> Option<Duration> {
        self.0.lessor.lock().backlog_wait_ms(self.now_ms()).map(Duration::from_millis)
    }

    /// See [`Lessor::cover_early_election`].
    pub fn cover_early_election(&self) {
        self.0.lessor.lock().cover_early_election(self.now_ms());
    }

    /// See [`Lessor::confirm_due`].
    pub fn confirm(&self, due: DueLeases, now_term: Term, applied: Index) -> Option<DueLeases> {
        self.0.lessor.lock().confirm_due(due, self.now_ms(), now_term, applied)
    }

    /// See [`Lessor::revocation`].
    pub fn revocation(&self, due: &DueLeases, id: i64, applied: Index) -> Option<Precondition> {
        self.0.lessor.lock().revocation(due, id, self.now_ms(), applied)
    }

    /// See [`Lessor::retry_soon`].
    pub fn retry_soon(&self, id: i64) {
        self.0.lessor.lock().retry_soon(self.now_ms(), id);
    }

    /// See [`Lessor::renew`].
    pub fn renew(&self, id: i64, confirmation: Confirmation) -> Option<Renewal> {
        self.0.lessor.lock().renew(self.now_ms(), id, confirmation)
    }

    /// See [`Lessor::observe_log`].
    pub fn observe_log(&self, raft: &raft::Raft) {
        self.0.lessor.lock().observe_log(raft);
    }

    /// Returns the remaining time of a lease, if it exists. The outer result is `None` if the clock is not running.
    pub fn time_to_live(&self, id: i64) -> Option<Option<TimeToLive>> {
        let lessor = self.0.lessor.lock();
        lessor.clock().is_primary().then(|| lessor.clock().time_to_live(self.now_ms(), id))
    }

    /// Returns the ids of all leases, sorted by remaining time. Empty if the clock is not running.
    pub fn ids_by_remaining_ttl(&self) -> Vec<i64> {
        let mut expiries = collect_in_pages(|last: Option<&(u64, i64)>| {
            self.0.lessor.lock().clock().expiries_after(last.map(|(_, id)| *id)).take(PAGE_MAX).collect()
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
