//! The in-memory log after the last compaction, with the commit and apply positions.

use std::collections::VecDeque;

use crate::spill::Spilled;
use crate::unstable::{CompletedWrites, Unstable};
use crate::{Entry, Error, Index, RestoredState, Snapshot, Term};

/// Invariant: `start <= applied <= applying <= committed <= last`, except that `applied` is below `start` while a
/// snapshot is installed.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Log {
    /// Index and term of the last compacted entry.
    start: Index,
    start_term: Term,
    entries: VecDeque<Entry>,
    pub(crate) spilled: Spilled,
    pub(crate) committed: Index,
    /// Last index passed to the store.
    applying: Index,
    pub(crate) applied: Index,
    /// Size of the entries in `(applied, applying]`.
    applying_bytes: usize,
    /// Size of the entries in `(applied, committed]`.
    pub(crate) unapplied_bytes: usize,
    /// Size of the entries in `(stable, applying]`.
    pub(crate) ahead_bytes: usize,
    pub(crate) unstable: Unstable,
}

/// Advice in the panic message after a conflict with a committed entry. Continuing would lose acknowledged writes.
const CORRUPTED: &str = "the log of this member or of the leader was corrupted, truncated or lost; remove this member and add it again";

/// Maximum number of entries for which [`Log::next_committed_entries`] allocates in advance.
const PAGE_RESERVE_MAX: u64 = 1024;
/// Unused capacity, in entries, that is too small to be worth releasing after a compaction.
const CAPACITY_SLACK: usize = 1024;

/// Returns how many of the first entries fit into `bytes_max`, but at least one.
pub(crate) fn count_fitting<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fitting = entries.take_while(|entry| {
        bytes += entry.size();
        bytes <= bytes_max
    });
    fitting.count().max(1)
}

impl Log {
    pub(crate) fn new(restored: RestoredState) -> Result<Log, Error> {
        let RestoredState { hard_state, snapshot_index: start, entries, applied, .. } = restored;
        let mut expected = start.next();
        for entry in &entries {
            if entry.index != expected {
                return Err(Error::LogGap(entry.index));
            }
            expected = expected.next();
        }

        let last = expected.prev();
        if applied > last {
            return Err(Error::AppliedBeyondLog { applied, last });
        }
        if applied < start {
            return Err(Error::AppliedBeforeLog { applied, start });
        }
        if hard_state.commit > last {
            return Err(Error::CommitBeyondLog(hard_state.commit));
        }

        // The persisted commit index may be outdated, as it is not synced on its own. Applied entries are committed.
        let committed = hard_state.commit.max(applied);
        let unapplied = entries.iter().filter(|entry| entry.index > applied && entry.index <= committed);
        Ok(Log {
            unapplied_bytes: unapplied.map(Entry::size).sum(),
            start,
            start_term: restored.snapshot_term,
            entries: entries.into(),
            spilled: Spilled::default(),
            committed,
            applying: applied,
            applied,
            applying_bytes: 0,
            ahead_bytes: 0,
            unstable: Unstable::new(last),
        })
    }

    /// Panics unless the positions are in order.
    pub(crate) fn assert_ordered(&self) {
        let Log { start, applied, applying, committed, .. } = self;
        let last = &self.last_index();
        let Unstable { stable, submitted, .. } = &self.unstable;
        assert!(
            start.max(applied) <= applying
                && applying <= committed
                && committed.max(submitted) <= last
                && stable <= submitted,
            "the log ({start}, {last}] has impossible positions: {applied} applied, {applying} being applied, {committed} \
             committed, {stable} synced, {submitted} being written"
        );
    }

    /// Panics unless the entries are consecutive, and the byte counters match their sizes.
    pub(crate) fn assert_consistent(&self) {
        let mut last = (self.start, self.start_term);
        for Entry { index, term, .. } in &self.entries {
            assert!(
                *index == last.0.next() && *term >= last.1,
                "entry {index} of term {term} follows {last:?}"
            );
            last = (*index, *term);
        }

        let bytes = |after, to| self.iter(after, to).map(Entry::size).sum::<usize>();
        assert_eq!(
            self.applying_bytes,
            bytes(self.applied, self.applying),
            "size of the entries being applied"
        );
        assert_eq!(
            self.unapplied_bytes,
            bytes(self.applied, self.committed),
            "size of the unapplied entries"
        );
        assert_eq!(
            self.ahead_bytes,
            bytes(self.unstable.stable, self.applying),
            "size of the entries ahead of the WAL"
        );
    }

    /// Returns whether an entry at `index` is committed, and cannot have `term`.
    pub(crate) fn contradicts(&self, index: Index, term: Term) -> bool {
        index <= self.committed && self.term(index).map_or(term > self.start_term, |own| own != term)
    }

    pub(crate) fn first_index(&self) -> Index {
        self.start.next()
    }

    pub(crate) fn last_index(&self) -> Index {
        Index(self.start.0 + self.entries.len() as u64)
    }

    pub(crate) fn last_term(&self) -> Term {
        self.entries.back().map_or(self.start_term, |entry| entry.term)
    }

    /// Returns the index and term of the last committed entry, as an entry without data.
    pub(crate) fn last_committed(&self) -> Entry {
        let term = self.term(self.committed).unwrap_or_default();
        Entry { index: self.committed, term, ..Entry::default() }
    }

    fn position(&self, index: Index) -> Option<usize> {
        index.0.checked_sub(self.start.0 + 1).and_then(|at| usize::try_from(at).ok())
    }

    /// Returns the term of the entry at `index`, or `None` if it is compacted or does not exist.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.start {
            return Some(self.start_term);
        }
        self.entries.get(self.position(index)?).map(|entry| entry.term)
    }

    pub(crate) fn terms(&self) -> Vec<(Term, Index)> {
        let next = |&(term, _): &(Term, Index)| {
            let first = self.entries.get(self.entries.partition_point(|entry| entry.term <= term))?;
            (first.term > term).then_some((first.term, first.index))
        };
        std::iter::successors(Some((self.start_term, self.start)), next).collect()
    }

    pub(crate) fn matches(&self, index: Index, term: Term) -> bool {
        self.term(index) == Some(term)
    }

    /// Returns whether a log that ends with this index and term is at least as up-to-date as this log.
    pub(crate) fn is_up_to_date(&self, index: Index, term: Term) -> bool {
        (term, index) >= (self.last_term(), self.last_index())
    }

    /// Returns the entries in `[from, to]` up to a total size of `bytes_max`, but at least one if the range is not
    /// empty.
    pub(crate) fn entries(&self, from: Index, to: Index, bytes_max: usize) -> Vec<Entry> {
        let (Some(begin), Some(end)) = (self.position(from), self.position(to.next())) else {
            return Vec::new();
        };
        let end = end.min(self.entries.len());
        if begin >= end {
            return Vec::new();
        }
        let count = count_fitting(self.entries.range(begin..end), bytes_max);
        self.entries.range(begin..begin + count).cloned().collect()
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        self.entries.get(self.position(index)?)
    }

    /// Iterates over the entries in `(after, to]`.
    pub(crate) fn iter(&self, after: Index, to: Index) -> impl Iterator<Item = &Entry> {
        let begin = self.position(after.next()).unwrap_or(0).min(self.entries.len());
        let end = self.position(to.next()).unwrap_or(0).clamp(begin, self.entries.len());
        self.entries.range(begin..end)
    }

    /// Appends entries that this member has created as leader.
    pub(crate) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        self.entries.extend(entries);
        // Entries are found by position, so a gap would make every later lookup return the wrong one.
        debug_assert!(self.entries.back().is_none_or(|entry| entry.index == self.last_index()));
    }

    /// Appends entries of the leader after `(prev, prev_term)` and replaces conflicting ones. Returns the last index
    /// that matches the leader's log, or `None` if the entry at `prev` does not match.
    pub(crate) fn try_append(&mut self, prev: Index, prev_term: Term, entries: Vec<Entry>) -> Option<Index> {
        if !self.matches(prev, prev_term) {
            return None;
        }

        let last_matching = Index(prev.0 + entries.len() as u64);
        assert!(entries.last().is_none_or(|entry| entry.index == last_matching), "gap in an append");

        // Only a conflict truncates the log. A delayed append would otherwise remove entries that were acknowledged.
        let existing = entries.iter().take_while(|entry| self.matches(entry.index, entry.term)).count();
        let new_entries = &entries[existing..];
        if let Some(first) = new_entries.first() {
            assert!(
                first.index > self.committed,
                "entry {} conflicts with committed entry: {CORRUPTED}",
                first.index
            );

            let keep = first.index.prev();
            self.entries.truncate(self.position(first.index).unwrap_or(0));
            self.unstable.truncate(keep);
            self.entries.extend(entries.into_iter().skip(existing));
            assert_eq!(self.last_index(), last_matching);
        }
        Some(last_matching)
    }

    /// Returns the highest index up to `index` whose term is at most `term`, with its term (0 if compacted).
    pub(crate) fn find_conflict_by_term(&self, mut index: Index, term: Term) -> (Index, Term) {
        loop {
            match self.term(index) {
                None => return (index, Term(0)),
                Some(own) if own <= term => return (index, own),
                Some(_) => index = index.prev(),
            }
        }
    }

    /// Raises the commit index to `index`. Returns whether it changed.
    pub(crate) fn commit_to(&mut self, index: Index) -> bool {
        if index <= self.committed {
            return false;
        }
        let last = self.last_index();
        assert!(index <= last, "commit index {index} is beyond the last index {last}: {CORRUPTED}");
        self.unapplied_bytes += self.iter(self.committed, index).map(Entry::size).sum::<usize>();
        self.committed = index;
        true
    }

    /// Returns the next committed entries to apply. Returns none while the entries being applied have a total size of
    /// `bytes_max` or more.
    pub(crate) fn next_committed_entries(&mut self, bytes_max: usize, ahead_bytes_max: usize) -> Vec<Entry> {
        let mut page = Vec::new();
        while self.has_unapplied_committed(ahead_bytes_max) {
            let Some(entry) = self.entry(self.applying.next()).cloned() else { break };
            let bytes = entry.size();
            // The first entry may exceed the limit. Otherwise an entry larger than `bytes_max` would never be applied.
            let needed = if page.is_empty() { 1 } else { bytes };
            if self.applying_bytes > 0 && self.applying_bytes + needed > bytes_max {
                break;
            }

            if page.is_empty() {
                page.reserve_exact((self.committed.0 - self.applying.0).min(PAGE_RESERVE_MAX) as usize);
            }
            debug_assert!(entry.index <= self.unstable.stable || !entry.changes_members());
            self.applying = entry.index;
            self.applying_bytes += bytes;
            self.ahead_bytes += if entry.index > self.unstable.stable { bytes } else { 0 };
            page.push(entry);
        }
        page
    }

    /// Returns whether the next entry for the store is committed, and need not wait for the disk. A conf change waits,
    /// because a restart must not take back a membership that this member has acted on.
    pub(crate) fn has_unapplied_committed(&self, ahead_bytes_max: usize) -> bool {
        let may_run_ahead = || {
            self.ahead_bytes < ahead_bytes_max
                // A received snapshot must be persisted and restored first.
                && self.unstable.stable >= self.start
                && self.entry(self.applying.next()).is_some_and(|entry| !entry.changes_members())
        };
        self.committed > self.applying && (self.unstable.stable > self.applying || may_run_ahead())
    }

    /// Completes all writes up to `seq`.
    pub(crate) fn finish_writes(&mut self, seq: u64) -> CompletedWrites {
        let before = self.unstable.stable;
        let finished = self.unstable.finish(seq);
        if self.ahead_bytes > 0 {
            self.ahead_bytes -=
                self.iter(before, self.unstable.stable.min(self.applying)).map(Entry::size).sum::<usize>();
        }
        debug_assert!(self.unstable.stable < self.applying || self.ahead_bytes == 0);
        finished
    }

    /// Marks entries up to `index` as applied. Returns the payload bytes of the newly applied entries.
    pub(crate) fn applied_to(&mut self, index: Index) -> usize {
        assert!(
            index <= self.applying,
            "the store reports entry {index}, but has only got those up to {}",
            self.applying
        );
        if index <= self.applied {
            return 0;
        }

        let mut bytes = 0;
        let mut payload = 0;
        for entry in self.iter(self.applied, index) {
            bytes += entry.size();
            payload += entry.data.len();
        }

        self.applied = index;
        self.applying_bytes -= bytes;
        self.unapplied_bytes -= bytes;
        // A remainder would count against the limit for ever, and could keep all later entries from being applied.
        debug_assert!(self.applied < self.applying || self.applying_bytes == 0);
        payload
    }

    /// Returns the entries that are not part of any write yet.
    pub(crate) fn next_unstable_entries(&self) -> Vec<Entry> {
        self.iter(self.unstable.submitted, self.last_index()).cloned().collect()
    }

    /// Removes the entries up to `index`, as far as they are applied and persisted.
    pub(crate) fn compact(&mut self, index: Index) {
        // The store can be ahead of the WAL, so an applied entry may still have to be written.
        let index = index.min(self.applied).min(self.unstable.stable);
        let (Some(term), Some(count)) = (self.term(index), self.position(index.next())) else { return };

        self.entries.drain(..count);
        self.spilled.clear();
        self.start = index;
        self.start_term = term;
        debug_assert!(self.entries.front().is_none_or(|entry| entry.index == self.first_index()));

        if self.entries.capacity() > 4 * self.entries.len() + CAPACITY_SLACK {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Replaces the log with the snapshot.
    pub(crate) fn restore(&mut self, snapshot: Snapshot) {
        assert!(snapshot.index > self.committed, "the snapshot would discard committed entries");
        self.start = snapshot.index;
        self.start_term = snapshot.term;
        self.entries.clear();
        self.spilled.clear();
        self.committed = snapshot.index;
        // `applied` stays behind until the store has the snapshot, so that this member does not campaign before then.
        self.applying = snapshot.index;
        self.applying_bytes = 0;
        self.unapplied_bytes = 0;
        self.ahead_bytes = 0;
        self.unstable.restore(snapshot);
    }

    /// Returns whether a snapshot is being installed or a committed conf change is not applied yet.
    pub(crate) fn has_unapplied_membership(&self) -> bool {
        self.applied < self.start || self.iter(self.applied, self.committed).any(Entry::changes_members)
    }
}
