//! Progress of passes over a whole file, for the progress bars of tools.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A [`ScanCounter`] adds to the total after this many bytes, because several threads can scan at the same time.
const STEP_BYTES: u64 = 64 << 10;

static SCANNED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Returns the approximate size of all pages that this process has visited while it opened, checked, scanned or
/// defragmented files.
pub fn scanned_bytes() -> u64 {
    SCANNED_BYTES.load(Relaxed)
}

/// Counts the pages that a pass visits.
#[derive(Default)]
pub(crate) struct ScanCounter(u64);

impl ScanCounter {
    /// Adds a page with its overflow.
    pub(crate) fn add(&mut self, page: &[u8]) {
        self.0 += page.len() as u64;
        if self.0 >= STEP_BYTES {
            SCANNED_BYTES.fetch_add(std::mem::take(&mut self.0), Relaxed);
        }
    }
}
