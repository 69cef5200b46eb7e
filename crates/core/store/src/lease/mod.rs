//! Leases: [`table`] holds the replicated state, [`clock`] tracks their expiry on the leader.

pub mod clock;
pub mod table;

pub use clock::{ClockOptions, LeaseClock, Renewal, TimeToLive};
pub use table::{Lease, LeaseTable};

/// Maximum number of items that readers copy while they hold a lock that the apply thread also needs.
pub const PAGE_MAX: usize = 1024;

/// Collects a list in pages: `next` returns up to [`PAGE_MAX`] items after the last one. Lists can have millions of
/// items, and copying all of them under one lock would block the apply thread. Concurrent changes may or may not be
/// included.
pub fn collect_in_pages<T>(next: impl Fn(Option<&T>) -> Vec<T>) -> Vec<T> {
    let mut all = Vec::new();
    loop {
        let page = next(all.last());
        let is_last = page.len() < PAGE_MAX;
        all.extend(page);
        if is_last {
            return all;
        }
    }
}

/// Maximum TTL of a lease in seconds.
pub const TTL_MAX: i64 = 9_000_000_000;
