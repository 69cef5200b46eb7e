//! Finds the records of one watcher in a revision whose deletes do not fit into memory together.
//!
//! A delete of a range, and the end of a lease, write their keys in ascending order. So a huge revision consists of few
//! sorted runs, at most one for each operation of its transaction. One scan finds the runs. Each watcher then finds its
//! keys by binary search, and reads only those.

use std::ops::{ControlFlow, Range};

use super::records;
use super::watcher::Watcher;
use crate::event::watched_bytes;
use crate::read_view::View;
use crate::sequence::Sequence;
use crate::{Error, EventKind, Revision};

/// The sorted runs of a revision.
#[derive(Debug)]
pub(super) struct HugeRevision {
    revision: i64,
    runs: Vec<SortedRun>,
}

/// Consecutive records of one kind whose keys ascend.
#[derive(Debug)]
struct SortedRun {
    kind: EventKind,
    /// The sub revisions of the records.
    subs: Range<i64>,
    first_key: Vec<u8>,
    last_key: Vec<u8>,
    key_len_min: usize,
}

/// The records of a run that a watcher needs.
pub(super) struct Part {
    pub records: Range<Revision>,
    /// The memory that the events take at least, if they are deletes.
    pub deletes_bytes_min: usize,
}

impl HugeRevision {
    /// Reads all records of `revision` once, and keeps none of them.
    pub fn scan(view: &View, revision: i64) -> Result<HugeRevision, Error> {
        let mut sequence = Sequence::after(view.shared.compacted().max(revision - 1));
        let mut runs: Vec<SortedRun> = Vec::new();

        records::visit::<()>(view, Revision::new(revision, 0)..Revision::new(revision + 1, 0), |record| {
            sequence.add(record.revision)?;
            let key = record.key()?;
            let sub = record.revision.sub;
            match runs.last_mut() {
                Some(run) if run.kind == record.kind && run.last_key.as_slice() <= key => run.push(sub, key),
                _ => runs.push(SortedRun::new(record.kind, sub, key)),
            }
            Ok(ControlFlow::Continue(()))
        })?;

        Ok(HugeRevision { revision, runs })
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns exactly the records that match `watcher`, in the order of the revision.
    pub fn parts_for(&self, watcher: &Watcher, view: &View) -> Result<Vec<Part>, Error> {
        let (start_key, _) = watcher.range.as_request();
        let is_before = |key: &[u8]| key < start_key;
        let is_before_end = |key: &[u8]| is_before(key) || watcher.range.contains(key);

        let mut parts = Vec::new();
        for run in self.runs.iter().filter(|run| watcher.wants_kind(run.kind)) {
            let start = self.partition_point(run, is_before, view)?;
            let end = self.partition_point(run, is_before_end, view)?;
            if start == end {
                continue;
            }

            let deletes = if run.kind == EventKind::Delete { (end - start) as usize } else { 0 };
            let deletes_bytes_min = watched_bytes(deletes, deletes * run.key_len_min);
            parts.push(Part { records: self.records(start..end), deletes_bytes_min });
        }
        Ok(parts)
    }

    /// Returns the sub revision in `run` from which `is_below` is false for all keys.
    fn partition_point(
        &self,
        run: &SortedRun,
        is_below: impl Fn(&[u8]) -> bool,
        view: &View,
    ) -> Result<i64, Error> {
        let Range { start: mut low, end: mut high } = run.subs;
        if !is_below(&run.first_key) {
            return Ok(low);
        }
        if is_below(&run.last_key) {
            return Ok(high);
        }

        while low < high {
            let middle = low.midpoint(high);
            // A compaction at this revision can have removed records, so the next one stands in for a missing one.
            let is_next_below = records::visit(view, self.records(middle..high), |record| {
                Ok(ControlFlow::Break(is_below(record.key()?)))
            })?;
            if is_next_below == Some(true) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    fn records(&self, subs: Range<i64>) -> Range<Revision> {
        Revision::new(self.revision, subs.start)..Revision::new(self.revision, subs.end)
    }
}

impl SortedRun {
    fn new(kind: EventKind, sub: i64, key: &[u8]) -> SortedRun {
        SortedRun {
            kind,
            subs: sub..sub + 1,
            first_key: key.into(),
            last_key: key.into(),
            key_len_min: key.len(),
        }
    }

    fn push(&mut self, sub: i64, key: &[u8]) {
        self.subs.end = sub + 1;
        key.clone_into(&mut self.last_key);
        self.key_len_min = self.key_len_min.min(key.len());
    }
}
