//! Finds the records of one watcher in a revision that has too many deletes for a shared window.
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

/// A run has a mark at each sub revision that is a multiple of this.
const MARK_DISTANCE: i64 = 256;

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
    /// The memory of all events on their way to a watcher.
    bytes: usize,
    /// Some sub revisions, each with the memory of the events before it.
    marks: Vec<(i64, usize)>,
}

/// The records that a watcher needs, in the order of their revision.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Part {
    pub records: Vec<Range<Revision>>,
    /// The memory that the deletes among them take at least.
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

    /// Returns exactly the records that match `watcher`.
    pub fn part_for(&self, watcher: &Watcher, view: &View) -> Result<Part, Error> {
        let (start_key, _) = watcher.range.as_request();
        let is_before = |key: &[u8]| key < start_key;
        let is_before_end = |key: &[u8]| is_before(key) || watcher.range.contains(key);

        let mut part = Part::default();
        for run in self.runs.iter().filter(|run| watcher.wants_kind(run.kind)) {
            let start = self.partition_point(run, is_before, view)?;
            let end = self.partition_point(run, is_before_end, view)?;
            if start < end {
                part.records.push(self.records(start..end));
            }
            if run.kind == EventKind::Delete {
                part.deletes_bytes_min += run.bytes_min(start..end);
            }
        }
        Ok(part)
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
        let first_key = key.into();
        let mut run =
            SortedRun { kind, subs: sub..sub, first_key, last_key: Vec::new(), bytes: 0, marks: Vec::new() };
        run.push(sub, key);
        run
    }

    fn push(&mut self, sub: i64, key: &[u8]) {
        if sub % MARK_DISTANCE == 0 {
            self.marks.push((sub, self.bytes));
        }
        self.subs.end = sub + 1;
        self.bytes += watched_bytes(1, key.len());
        key.clone_into(&mut self.last_key);
    }

    /// Returns the memory of the events between the first and the last mark within `subs`.
    fn bytes_min(&self, subs: Range<i64>) -> usize {
        let start = self.marks.partition_point(|(sub, _)| *sub < subs.start);
        let end = self.marks.partition_point(|(sub, _)| *sub <= subs.end);
        match self.marks[start..end] {
            [(_, first), .., (_, last)] => last - first,
            _ => 0,
        }
    }
}
