//! Online defragmentation: each commit moves some pages from the end of the file towards its beginning. Then the file
//! is truncated.
//!
//! A sweep visits all buckets once, in key order. Leaves beyond the target length of the file are loaded unchanged, so
//! the commit writes them to the lowest free pages. Concurrent writes can add leaves at the end of the file faster than
//! the sweep moves them, so the sweep is limited to twice the number of steps needed without writes.
//!
//! After the sweep, some commits wait for readers: the moved pages become free once no reader can access them, the
//! high-water mark is lowered, and the file is truncated. If a reader remains longer, the end of the file is kept until
//! a later defragmentation.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::freelist::Freelist;
use super::node::{Budget, RELOCATION_COST};
use super::page::PageId;
use super::tx::Tx;
use crate::error::Error;
use crate::schema::Bucket;

/// Cost limit of one step, in inspected pages. Relocating a page costs [`RELOCATION_COST`].
const STEP_COST: usize = 4096;
/// Minimum number of steps in a sweep.
const STEPS_MIN: usize = 8;
/// Number of commits that wait for readers before the defragmentation ends.
const DRAIN_COMMITS: u32 = 6;

/// Whether a defragmentation is requested. Shared between the requester and the committer.
#[derive(Default)]
pub struct DefragmentRequest {
    running: AtomicBool,
}

impl DefragmentRequest {
    pub(crate) fn start(&self) {
        self.running.store(true, Ordering::Release);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    pub(super) fn finish(&self) {
        self.running.store(false, Ordering::Release);
    }
}

/// Progress of a defragmentation.
pub(super) enum Defragmentation {
    /// Moving pages from `beyond` on. Continues at key `from` of the bucket with index `bucket` in [`Bucket::ALL`], for
    /// at most `steps` steps.
    Sweep { bucket: usize, from: Bytes, beyond: PageId, steps: usize },
    /// Waiting for readers for this many commits. 0 if only the truncation of the file remains.
    Drain(u32),
}

impl Defragmentation {
    pub(super) fn plan(hwm: PageId, freelist: &Freelist) -> Defragmentation {
        let used = hwm.saturating_sub(freelist.unused_pages());
        // Space for the branches that every step rewrites and for concurrent writes.
        let beyond = used + used / 64 + 16;
        if beyond >= hwm {
            Defragmentation::Drain(DRAIN_COMMITS)
        } else {
            let cost = hwm as usize + RELOCATION_COST * (hwm - beyond) as usize;
            Defragmentation::Sweep {
                bucket: 0,
                from: Bytes::new(),
                beyond,
                steps: 2 * cost / STEP_COST + STEPS_MIN,
            }
        }
    }

    /// Executes one step in `tx`. Returns `None` when the defragmentation is complete.
    pub(super) fn step(self, tx: &mut Tx<'_>) -> Result<Option<Defragmentation>, Error> {
        let (first, mut from, beyond, steps) = match self {
            Defragmentation::Sweep { steps: 0, .. } => {
                return Ok(Some(Defragmentation::Drain(DRAIN_COMMITS)));
            }
            Defragmentation::Sweep { bucket, from, beyond, steps } => (bucket, from, beyond, steps - 1),
            Defragmentation::Drain(0) => return Ok(None),
            Defragmentation::Drain(left) => {
                tx.truncate();
                return Ok(Some(Defragmentation::Drain(left - 1)));
            }
        };
        tx.freelist.low_first = true;
        let mut budget = Budget::new(STEP_COST);
        for (slot, bucket) in Bucket::ALL.into_iter().enumerate().skip(first) {
            let base = tx.base.clone();
            let rest = tx.bucket(bucket).relocate(&base.pages, &from, beyond, &mut budget)?;
            if let Some(from) = rest {
                return Ok(Some(Defragmentation::Sweep { bucket: slot, from, beyond, steps }));
            }
            from = Bytes::new();
        }
        Ok(Some(Defragmentation::Drain(DRAIN_COMMITS)))
    }
}
