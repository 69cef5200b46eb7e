//! Limits concurrent transfers of whole databases.
//!
//! A transfer keeps pages or disk space in use for as long as it lasts, and the other side controls how long that is.
//! Therefore, the number of transfers is limited. If the limit is reached, a new transfer replaces the slowest one if
//! its rate is below [`SLOW_BYTES_PER_SECOND`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A transfer below this rate can be replaced by a new one.
const SLOW_BYTES_PER_SECOND: u64 = 1 << 20;
/// The rate of a transfer is only checked after this time.
const GRACE: Duration = Duration::from_millis(500);

/// Transfers of one kind.
pub struct Transfers {
    slots: usize,
    open: Mutex<Vec<Arc<Progress>>>,
}

struct Progress {
    sender: Option<String>,
    begun: Instant,
    moved_bytes: AtomicU64,
    evicted: Notify,
}

/// A running transfer. It holds its slot until it is dropped or evicted.
pub struct Transfer {
    progress: Arc<Progress>,
    all: Arc<Transfers>,
}

impl Transfers {
    /// Permits `slots` transfers at a time.
    pub fn new(slots: usize) -> Arc<Transfers> {
        Arc::new(Transfers { slots, open: Mutex::default() })
    }

    /// Begins a transfer. Returns `None` if all slots are taken and no transfer is slow.
    pub fn begin(self: &Arc<Transfers>) -> Option<Transfer> {
        self.begin_for(None)
    }

    /// Begins a transfer from `sender`. A sender has at most one transfer: if its previous transfer is slow, the new
    /// one replaces it, otherwise `None` is returned.
    pub fn begin_from(self: &Arc<Transfers>, sender: &str) -> Option<Transfer> {
        self.begin_for(Some(sender.to_owned()))
    }

    fn begin_for(self: &Arc<Transfers>, sender: Option<String>) -> Option<Transfer> {
        let mut open = self.open.lock();
        if sender.is_some()
            && let Some(other) = open.iter().position(|progress| progress.sender == sender)
        {
            if !open[other].is_slow() {
                return None;
            }
            open.swap_remove(other).evicted.notify_one();
        } else if open.len() >= self.slots {
            let slow = open.iter().enumerate().filter(|(_, progress)| progress.is_slow());
            let (slowest, _) = slow.min_by_key(|(_, progress)| progress.bytes_per_second())?;
            open.swap_remove(slowest).evicted.notify_one();
        }

        let progress = Arc::new(Progress {
            sender,
            begun: Instant::now(),
            moved_bytes: AtomicU64::new(0),
            evicted: Notify::new(),
        });
        open.push(progress.clone());
        Some(Transfer { progress, all: self.clone() })
    }
}

impl Progress {
    fn bytes_per_second(&self) -> u64 {
        let ms = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX).max(1);
        self.moved_bytes.load(Relaxed).saturating_mul(1000) / ms
    }

    fn is_slow(&self) -> bool {
        self.begun.elapsed() >= GRACE && self.bytes_per_second() < SLOW_BYTES_PER_SECOND
    }
}

impl Transfer {
    /// Counts bytes that were sent or received.
    pub fn record_bytes(&self, bytes: usize) {
        self.progress.moved_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Whether a new transfer may replace this one.
    pub fn is_slow(&self) -> bool {
        self.progress.is_slow()
    }

    /// Waits until another transfer has replaced this one.
    pub async fn wait_evicted(&self) {
        self.progress.evicted.notified().await;
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.all.open.lock().retain(|progress| !Arc::ptr_eq(progress, &self.progress));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn sender_has_one_transfer_at_a_time() {
        let transfers = Transfers::new(9);
        let (first, _other) = (transfers.begin_from("a").unwrap(), transfers.begin_from("b").unwrap());
        assert!(transfers.begin_from("a").is_none());
        tokio::time::advance(GRACE).await;
        let second = transfers.begin_from("a").unwrap();
        first.wait_evicted().await;
        drop(second);
        assert!(transfers.begin_from("a").is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn new_transfer_replaces_the_slowest_one_but_none_that_is_fast() {
        let transfers = Transfers::new(2);
        let (stalled, moving) = (transfers.begin().unwrap(), transfers.begin().unwrap());
        assert!(transfers.begin().is_none(), "both transfers are in their grace period");
        tokio::time::advance(GRACE).await;
        moving.record_bytes(usize::MAX / 2);
        let new = transfers.begin().unwrap();
        stalled.wait_evicted().await;
        drop(stalled);
        assert!(transfers.begin().is_none());
        assert!(!moving.is_slow() && !new.is_slow());
        drop(moving);
        assert!(transfers.begin().is_some());
    }
}
