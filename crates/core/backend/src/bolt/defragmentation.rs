//! Online defragmentation: each commit moves some pages from the end of the file towards its beginning. Then the file
//! is truncated.
//!
//! 1. The *sweep* visits all buckets once, in key order. Leaves beyond the target length of the file are loaded
//!    unchanged, so the commit writes them to the lowest free pages. So are leaves without checksums, if there is
//!    space to add them.
//! 2. The *slide* closes gaps that were too small for these leaves. It rewrites the nodes after a gap in file order.
//!    Their old pages join the gap, which grows and moves to the end of the file.
//! 3. The *drain* waits for readers during some commits: the moved pages become free once no reader can access them,
//!    the high-water mark is lowered, and the file is truncated. If a reader remains longer, the end of the file is
//!    kept until a later defragmentation.
//!
//! Concurrent writes can add leaves faster than they are moved, so sweep and slide are limited to twice the number of
//! steps needed without writes. If the disk has no space for a step, the drain follows at once.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::freelist::{Freelist, slack};
use super::node::{Budget, RELOCATION_COST, Selection};
use super::page::{DEPTH_MAX, Page, PageId};
use super::snapshot::{Root, Snapshot};
use super::tx::Tx;
use crate::error::{DefragmentError, Error};
use crate::schema::Bucket;

/// Cost limit of one step, in inspected pages. Relocating a page costs [`RELOCATION_COST`].
const STEP_COST: usize = 4096;
/// Minimum number of steps in a sweep or slide.
const STEPS_MIN: usize = 8;
/// Moving ends if the file has grown by this many pages while readers keep as many from being reused.
const GROWTH_PAGES_MAX: u64 = 1024;
/// Number of commits that wait for readers before the defragmentation ends.
const DRAIN_COMMITS: usize = 7;
/// A reader is an obstacle once it has outlived this many commits.
const LONG_READ_COMMITS: u64 = 4;

/// Whether a defragmentation is requested. Shared between the requester and the committer.
#[derive(Default)]
pub struct DefragmentRequest {
    running: AtomicBool,
    error: Mutex<Option<DefragmentError>>,
}

impl DefragmentRequest {
    pub(crate) fn start(&self) {
        self.running.store(true, Ordering::Release);
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.load(Ordering::Acquire)
    }

    pub(crate) fn error(&self) -> Option<DefragmentError> {
        *self.error.lock()
    }

    pub(super) fn finish(&self, error: Option<DefragmentError>) {
        *self.error.lock() = error;
        self.running.store(false, Ordering::Release);
    }
}

/// Progress of a defragmentation.
pub(super) struct Defragmentation {
    stage: Stage,
    /// Number of steps after which the stage ends at the latest.
    steps_left: usize,
    initial_hwm: PageId,
    /// See [`super::node::PageStore::adds_checksums`].
    pub(super) adds_checksums: bool,
    obstacle: Option<DefragmentError>,
}

enum Stage {
    /// Moving pages from `beyond` on. Continues at key `from` of the bucket with index `bucket` in [`Bucket::ALL`].
    Sweep {
        bucket: usize,
        from: Bytes,
        beyond: PageId,
    },
    /// The next commit releases the last pages of the sweep, and can then see which gaps remain.
    Swept,
    /// Moving all nodes from this page on.
    Slide(PageId),
    Drain,
}

impl Defragmentation {
    /// Plans only to shrink the file.
    pub(super) fn plan(hwm: PageId, freelist: &Freelist) -> Defragmentation {
        let used = hwm.saturating_sub(freelist.unused_pages());
        let beyond = used + kept_free(used);
        let (stage, steps_left) = if beyond >= hwm {
            (Stage::Drain, DRAIN_COMMITS)
        } else {
            (Stage::Sweep { bucket: 0, from: Bytes::new(), beyond }, steps_max(hwm, beyond))
        };
        Defragmentation { stage, steps_left, initial_hwm: hwm, adds_checksums: false, obstacle: None }
    }

    /// Extends the plan to all nodes without checksums.
    pub(super) fn add_checksums(&mut self, uncovered_pages: u64) {
        self.adds_checksums = true;
        if uncovered_pages > 0 {
            let beyond = if let Stage::Sweep { beyond, .. } = self.stage { beyond } else { self.initial_hwm };
            self.stage = Stage::Sweep { bucket: 0, from: Bytes::new(), beyond };
            self.steps_left = steps_max(self.initial_hwm, beyond.saturating_sub(uncovered_pages));
        }
    }

    /// Returns the number of pages that the planned sweep moves to shrink the file.
    pub(super) fn pages_to_move(&self, freelist: &Freelist) -> u64 {
        let Stage::Sweep { beyond, .. } = self.stage else { return 0 };
        let free: u64 =
            freelist.extents_from(0).map(|gap| gap.end().saturating_sub(gap.start.max(beyond))).sum();
        (self.initial_hwm - beyond - free).min(beyond)
    }

    /// Moves no more pages, because the disk lacks space. The drain still releases the free end of the file. Returns
    /// false if the drain has failed too.
    pub(super) fn give_up(&mut self, needed_bytes: u64) -> bool {
        if matches!(self.obstacle, Some(DefragmentError::DiskFull { .. })) {
            return false;
        }
        self.obstacle = Some(DefragmentError::DiskFull { needed_bytes });
        self.stage = Stage::Drain;
        self.steps_left = DRAIN_COMMITS;
        true
    }

    /// Returns what has kept the file from shrinking, unless it has shrunk nevertheless.
    pub(super) fn error(&self, hwm: PageId, freelist: &Freelist) -> Option<DefragmentError> {
        let unused = freelist.unused_pages();
        self.obstacle.filter(|_| unused > 2 * slack(hwm.saturating_sub(unused)))
    }

    /// Returns whether all pages have been moved.
    pub(super) fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Drain)
    }

    /// Returns whether only the truncation of the file remains.
    pub(super) fn is_drained(&self) -> bool {
        self.is_draining() && self.steps_left == 0
    }

    /// Executes one step in `tx`.
    pub(super) fn step(&mut self, tx: &mut Tx<'_>) -> Result<(), Error> {
        let hwm = tx.base.meta.hwm;
        let is_blocked =
            hwm > self.initial_hwm + GROWTH_PAGES_MAX && tx.freelist.pending_pages() > GROWTH_PAGES_MAX;
        let pinned_for = tx.freelist.oldest_pinning_reader().map(|reader| tx.base.meta.txid - reader);
        if pinned_for >= Some(LONG_READ_COMMITS) {
            self.obstacle.get_or_insert(DefragmentError::Pinned);
        }

        let left = self.steps_left.saturating_sub(1);
        let drain = (Stage::Drain, DRAIN_COMMITS);
        tx.is_relocating = !self.is_draining();
        (self.stage, self.steps_left) = match &self.stage {
            Stage::Drain => {
                // The last commit gives both meta pages the same high-water mark.
                if left > 0 {
                    tx.truncate();
                }
                (Stage::Drain, left)
            }
            _ if is_blocked || self.steps_left == 0 => drain,
            Stage::Sweep { bucket, from, beyond } => (sweep(tx, *bucket, from, *beyond)?, left),
            Stage::Swept => first_excess_gap(hwm, tx.freelist)
                .map_or(drain, |gap| (Stage::Slide(gap), steps_max(hwm, gap))),
            Stage::Slide(from) => slide(tx, *from)?.map_or(drain, |next| (Stage::Slide(next), left)),
        };
        Ok(())
    }
}

/// Returns a high estimate of the pages by which the file grows while it gets checksums.
pub(super) fn growth_by_checksums(uncovered_pages: u64) -> u64 {
    // The smallest records grow by a tenth, and their new leaves can have as much padding.
    let lasting = uncovered_pages / 4;
    // Steps write new pages before the old ones are free.
    let temporary = uncovered_pages.min(2 * GROWTH_PAGES_MAX);
    lasting + temporary
}

/// Returns the number of free pages that a defragmentation leaves. In a tiny file, the whole slack could exceed the quota.
fn kept_free(used: u64) -> u64 {
    slack(used).min(used)
}

/// Returns the limit on the steps that move the pages from `from` on.
fn steps_max(hwm: PageId, from: PageId) -> usize {
    2 * (hwm as usize + RELOCATION_COST * (hwm - from) as usize) / STEP_COST + STEPS_MIN
}

fn sweep(tx: &mut Tx<'_>, first: usize, mut from: &[u8], beyond: PageId) -> Result<Stage, Error> {
    let base = tx.base.clone();
    let mut budget = Budget::new(STEP_COST);
    let selection = Selection { beyond, includes_uncovered: tx.adds_checksums };
    for (slot, bucket) in Bucket::ALL.into_iter().enumerate().skip(first) {
        if let Some(rest) = tx.bucket(bucket).relocate(&base.pages, from, selection, &mut budget)? {
            // Without a copy, the key would pin the pages that this step frees.
            return Ok(Stage::Sweep { bucket: slot, from: Bytes::copy_from_slice(&rest), beyond });
        }
        from = &[];
    }
    Ok(Stage::Swept)
}

/// Returns the start of the gap with which the free pages, counted from the beginning of the file, exceed the slack.
fn first_excess_gap(hwm: PageId, freelist: &Freelist) -> Option<PageId> {
    let slack = kept_free(hwm.saturating_sub(freelist.unused_pages()));
    let mut free = 0;
    for gap in freelist.extents_from(0) {
        free += gap.pages;
        if free > slack {
            return (gap.end() < hwm).then_some(gap.start);
        }
    }
    None
}

/// Loads the next nodes from page `id` on. Returns the page to continue at, or `None` if no node is left.
fn slide(tx: &mut Tx<'_>, mut id: PageId) -> Result<Option<PageId>, Error> {
    let base = tx.base.clone();
    let mut budget = Budget::new(STEP_COST);
    let mut has_loaded = false;

    while id < base.meta.hwm && !budget.is_spent() {
        if let Some(gap) = tx.freelist.extent_at(id) {
            if has_loaded {
                if gap.end() == base.meta.hwm {
                    break;
                }
                // A node that was written here would divide the space that this step frees.
                tx.freelist.withhold(gap);
            }
            id = gap.end();
        } else if let Some((bucket, page)) = node_at(&base, id) {
            tx.bucket(bucket).load_path(&base.pages, page.key_at(0)?)?;
            let pages = page.bytes.len() / base.pages.page_size();
            budget.spend(RELOCATION_COST * pages);
            has_loaded = true;
            id += pages as u64;
        } else {
            budget.spend(1);
            id += 1;
        }
    }

    // Nodes that fit into no earlier gap are written after `id`, and a later step moves them again.
    Ok((has_loaded || id < base.meta.hwm).then_some(id))
}

/// Returns the node that starts at page `id`, with its bucket. A pending page or a part of a value can look like a
/// node, so the path to its first key must lead through the page.
fn node_at(snapshot: &Snapshot, id: PageId) -> Option<(Bucket, Page<'_>)> {
    let page = snapshot.pages.page(id).ok()?;
    let key = page.key_at(0).ok()?;

    let child = |parent: &PageId| {
        let parent = snapshot.pages.page(*parent).ok().filter(|parent| !parent.leaf)?;
        Some(parent.branch_element(parent.child_for(key).ok()?).ok()?.child)
    };
    let has_page = |bucket: &Bucket| match snapshot.root(*bucket) {
        Some(Root::Page(root)) => {
            std::iter::successors(Some(*root), child).take(DEPTH_MAX).any(|node| node == id)
        }
        _ => false,
    };
    Some((Bucket::ALL.into_iter().find(has_page)?, page))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::freelist::Extent;

    #[test]
    fn slide_starts_only_at_the_gap_that_exceeds_the_slack() {
        let mut freelist = Freelist::default();
        freelist.add(Extent { start: 10, pages: 17 }).unwrap();
        assert_eq!(kept_free(100 - 17), 17);
        assert_eq!(first_excess_gap(100, &freelist), None);

        freelist.add(Extent { start: 50, pages: 1 }).unwrap();
        assert_eq!(first_excess_gap(100, &freelist), Some(50));
    }
}
