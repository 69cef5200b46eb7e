//! Replicates *spilled* entries: committed ones that have left memory, and that the caller can read from its WAL.

use std::collections::VecDeque;

use crate::raft::Raft;
use crate::role::IfEmpty;
use crate::tracker::ProgressState;
use crate::{Entry, Index, MemberId, Message, MessageKind, Role, Term};

/// Size of a read, in appends. The window of a follower can be exceeded by this much.
const BATCH_MESSAGES: usize = 4;
/// Number of batches that are remembered. By default they cover 16 GiB, and the WAL has lost older entries long before.
const BATCHES_MAX: usize = 4096;

/// A request to read committed entries from the WAL. Each must be answered with [`Raft::on_log_read`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRead {
    /// The follower that needs the entries.
    pub peer: MemberId,
    /// Index of the first entry.
    pub first: Index,
    /// Index of the last entry.
    pub last: Index,
    /// Term of all these entries.
    pub term: Term,
}

/// Consecutive entries of one term that are read together.
#[derive(Clone, Copy, Hash, Debug)]
struct Batch {
    /// Index and term of the entry before the batch.
    prev: (Index, Term),
    last: Index,
    term: Term,
    bytes: usize,
}

/// The spilled entries. They have no gaps, and end where the log in memory begins.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Spilled(VecDeque<Batch>);

impl Spilled {
    fn push(&mut self, prev: (Index, Term), entry: &Entry, bytes_max: usize) {
        match self.0.back_mut() {
            Some(batch) if batch.term == entry.term && batch.bytes + entry.size() <= bytes_max => {
                batch.last = entry.index;
                batch.bytes += entry.size();
            }
            _ => self.0.push_back(Batch { prev, last: entry.index, term: entry.term, bytes: entry.size() }),
        }
        if self.0.len() > BATCHES_MAX {
            self.0.pop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns the term of the entry before `first`, and the read that begins at `first`.
    fn find(&self, peer: MemberId, first: Index) -> Option<(Term, LogRead)> {
        let batch = self.0.get(self.0.partition_point(|batch| batch.last < first))?;
        let prev_term = if first.prev() == batch.prev.0 { batch.prev.1 } else { batch.term };
        (first > batch.prev.0)
            .then_some((prev_term, LogRead { peer, first, last: batch.last, term: batch.term }))
    }
}

impl Raft {
    /// Removes the applied and persisted entries up to `index` from memory. Followers still receive them, until
    /// [`Raft::release_spilled`] or [`Raft::compact`].
    pub fn spill(&mut self, index: Index) {
        let index = index.min(self.log.applied).min(self.log.unstable.stable);
        let bytes_max = self.config.message_bytes_max.saturating_mul(BATCH_MESSAGES);
        let mut spilled = std::mem::take(&mut self.log.spilled);
        let start = self.log.first_index().prev();
        let mut prev = (start, self.log.term(start).unwrap_or_default());

        for entry in self.log.iter(start, index) {
            spilled.push(prev, entry, bytes_max);
            prev = (entry.index, entry.term);
        }

        self.log.compact(index);
        self.log.spilled = spilled;
    }

    /// Treats the entries that the WAL has before the first available one as spilled. `ends` has the first entry of the
    /// WAL, and then the last entry of each batch, of about the size of an append. Has no effect unless these entries
    /// connect to the known ones.
    pub fn restore_spilled(&mut self, ends: &[(Index, Term)]) {
        let start = self.log.first_index().prev();
        let in_memory = (start, self.log.term(start).unwrap_or_default());
        let mut end = self.log.spilled.0.front().map_or(in_memory, |batch| batch.prev);
        let (older, others) = ends.split_at(ends.partition_point(|(index, _)| *index < end.0));
        if others.first().is_some_and(|(_, term)| *term == end.1) {
            let bytes = self.config.message_bytes_max;
            for &prev in older.iter().rev() {
                self.log.spilled.0.push_front(Batch { prev, last: end.0, term: end.1, bytes });
                end = prev;
            }
        }
    }

    /// Forgets the batches of spilled entries that end at or before `index`.
    pub fn release_spilled(&mut self, index: Index) {
        let batches = &mut self.log.spilled.0;
        batches.drain(..batches.partition_point(|batch| batch.last <= index));
    }

    /// Returns the index of the first entry that is spilled or in memory.
    #[must_use]
    pub fn first_available_index(&self) -> Index {
        self.log.spilled.0.front().map_or(self.log.first_index(), |batch| batch.prev.0.next())
    }

    /// Sets the size of a snapshot. A follower that returns gets one if it lacks more bytes of entries.
    pub fn set_snapshot_bytes(&mut self, bytes: u64) {
        self.snapshot_bytes = bytes;
    }

    /// Returns whether a follower that lacks spilled entries should get a snapshot instead. The leader chooses once, when
    /// the follower answers again. After a snapshot, also a refused one, the follower therefore gets the log.
    fn choose_snapshot(&mut self, peer: MemberId) -> bool {
        let Some(progress) = self.tracker.progress.get_mut(&peer) else { return false };
        let is_answering = progress.state == ProgressState::Replicate && !progress.inflights.is_full();
        if !is_answering || progress.has_chosen_source {
            return false;
        }
        progress.has_chosen_source = true;
        if progress.next != progress.matched.next() {
            // Entries are on their way, so the follower is only slow.
            return false;
        }

        let spilled = self.log.spilled.0.iter().filter(|batch| batch.last > progress.matched);
        let in_memory = self.log.iter(self.log.first_index().prev(), self.log.applied);
        let bytes: usize = spilled.map(|batch| batch.bytes).chain(in_memory.map(Entry::size)).sum();
        bytes as u64 > self.snapshot_bytes
    }

    /// Returns the new reads. A follower has at most one unanswered read.
    pub fn take_log_reads(&mut self) -> Vec<LogRead> {
        std::mem::take(&mut self.log_reads)
    }

    /// Sends the entries of a read. If they are incomplete, the follower gets a snapshot instead.
    pub fn on_log_read(&mut self, read: LogRead, mut entries: Vec<Entry>) {
        let actual = entries.iter().map(|entry| (entry.index.0, entry.term));
        let expected = (read.first.0..=read.last.0).map(|index| (index, read.term));
        if !actual.eq(expected) {
            // The batch may have grown since the request.
            let found = self.log.spilled.find(read.peer, read.first);
            self.release_spilled(found.map_or(Index(0), |(_, grown)| grown.last));
        }

        let append = Message { commit: self.log.committed, ..self.message(MessageKind::App, read.peer) };
        let Some(progress) = self.tracker.progress.get_mut(&read.peer) else { return };
        progress.awaits_read = false;
        if self.role != Role::Leader {
            return;
        }

        while progress.state == ProgressState::Replicate
            && entries.first().is_some_and(|entry| entry.index == progress.next)
            && let Some((log_term, _)) = self.log.spilled.find(read.peer, progress.next)
        {
            let count = crate::log::count_fitting(entries.iter(), self.config.message_bytes_max);
            let index = progress.next.prev();
            let entries = Vec::from_iter(entries.drain(..count));
            progress.record_append(count, entries.iter().map(Entry::size).sum(), append.commit);
            self.messages.push(Message { index, log_term, entries, ..append.clone() });
        }
        self.send_remaining_appends(read.peer);
    }

    /// Like [`Raft::send_append`], if the next entry for `to` is not in memory. Probes carry no entries, so nothing is
    /// read for a follower that does not respond.
    pub(crate) fn send_spilled(&mut self, to: MemberId, if_empty: IfEmpty) -> bool {
        if self.choose_snapshot(to) {
            return self.send_snapshot(to);
        }
        let Some(progress) = self.tracker.progress.get_mut(&to) else { return false };
        let Some((log_term, read)) = self.log.spilled.find(to, progress.next) else {
            return self.send_snapshot(to);
        };

        if progress.state == ProgressState::Replicate
            && !progress.inflights.is_full()
            && !progress.awaits_read
        {
            progress.awaits_read = true;
            self.log_reads.push(read);
        }

        if if_empty == IfEmpty::Skip {
            return false;
        }
        let index = read.first.prev();
        let commit = self.log.committed;
        progress.record_append(0, 0, commit);
        self.send(Message { index, log_term, commit, ..self.message(MessageKind::App, to) });
        true
    }
}
