//! Decides when to take a snapshot and how much of the log to keep.

use std::collections::VecDeque;

use raft::{Entry, Index, MemberId, Raft, Role};

use crate::Config;
use crate::holds::{Holds, LogHold};

/// Memory that an entry takes besides its data.
const ENTRY_BYTES: usize = 128;

/// Space that an entry takes in the WAL besides its data, with a hard state.
const RECORD_BYTES: u64 = 64;

/// How much log a restart may have to replay. No purge can remove that part, so it must fit the volume.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LogBounds {
    /// A snapshot is due after this many bytes of entries.
    pub snapshot_bytes: u64,
    /// With more bytes after the last saved snapshot, the log waits for the next one. At least twice `snapshot_bytes`.
    pub unsaved_bytes_max: u64,
}

/// Snapshot and compaction state.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Compaction {
    snapshot_count: u64,
    catch_up_entries: u64,
    compaction_step: u64,
    held_bytes_max: usize,
    /// Index of the latest snapshot on disk.
    snapshot_index: Index,
    /// Index of the latest requested snapshot.
    due_index: Index,
    forced: bool,
    pub(crate) holds: Holds,
    keeps_missing_entries: bool,
    sizes: Sizes,
    pub(crate) bounds: LogBounds,
    /// Size of the WAL records after the latest requested snapshot.
    logged_bytes: u64,
    /// The requested snapshots that are not saved, each with the size of the records since its predecessor.
    unsaved: VecDeque<(Index, u64)>,
    /// Ticks for which the log has been beyond its bound without a saved snapshot, and for which it waits at most.
    full_ticks: u64,
    full_ticks_max: u64,
    /// The remaining ticks of [`crate::Input::WaitForBackup`].
    pub(crate) backup_wait_ticks: u64,
}

/// Sizes of the entries that were passed to the store.
#[derive(Clone, Hash, Debug, Default)]
struct Sizes {
    bytes_max: usize,
    /// The entries that are kept for slow followers, and their total size.
    kept: VecDeque<(Index, usize)>,
    kept_bytes: usize,
}

impl Sizes {
    fn memory_bytes(&self) -> usize {
        self.kept_bytes + self.kept.len() * ENTRY_BYTES
    }

    /// Returns the newest entry that does not fit into `bytes` together with all later ones.
    /// Looks only at the entries after `oldest`.
    fn last_beyond(&self, bytes: usize, oldest: Index) -> Option<Index> {
        let mut total = 0;
        for (index, size) in self.kept.iter().rev().take_while(|(index, _)| *index > oldest) {
            total += size + ENTRY_BYTES;
            if total > bytes {
                return Some(*index);
            }
        }
        None
    }

    /// Forgets the entries up to `keep_after`, and further applied ones until the rest fits. Returns the last entry that
    /// was forgotten only to make room.
    fn trim(&mut self, keep_after: Index, applied: Index, is_full: impl Fn(&Sizes) -> bool) -> Option<Index> {
        let mut last = None;
        while let Some(&(index, bytes)) = self.kept.front()
            && (index <= keep_after || (index <= applied && is_full(self)))
        {
            self.kept.pop_front();
            self.kept_bytes -= bytes;
            last = Some(index);
        }
        last.filter(|index| *index > keep_after)
    }
}

impl Compaction {
    pub(crate) fn new(config: &Config, raft: &Raft) -> Compaction {
        let indexes = config.snapshot_index.next().0..=raft.applied_index().0;
        let applied_before_start = indexes.filter_map(|index| raft.entry(Index(index)));
        Compaction {
            snapshot_count: config.snapshot_count,
            catch_up_entries: config.catch_up_entries,
            compaction_step: config.compaction_step,
            held_bytes_max: config.held_bytes_max,
            snapshot_index: config.snapshot_index,
            due_index: config.snapshot_index,
            forced: false,
            holds: Holds::new(config),
            keeps_missing_entries: config.keeps_missing_entries,
            sizes: Sizes { bytes_max: config.log_bytes_max.unwrap_or(usize::MAX), ..Sizes::default() },
            bounds: LogBounds { snapshot_bytes: u64::MAX, unsaved_bytes_max: u64::MAX },
            logged_bytes: applied_before_start.map(record_bytes).sum(),
            unsaved: VecDeque::new(),
            full_ticks: 0,
            full_ticks_max: config.proposal_ticks / 2,
            backup_wait_ticks: 0,
        }
    }

    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot_index
    }

    pub(crate) fn force(&mut self) {
        self.forced = true;
    }

    /// Records entries that are passed to the store.
    pub(crate) fn on_apply(&mut self, entries: &[Entry]) {
        let sizes = &mut self.sizes;
        for entry in entries {
            sizes.kept.push_back((entry.index, entry.data.len()));
            sizes.kept_bytes += entry.data.len();
            self.logged_bytes += record_bytes(entry);
        }
        self.forced |= self.logged_bytes > self.bounds.snapshot_bytes.min(sizes.bytes_max as u64);
    }

    /// Returns by how many bytes the log may grow until a snapshot is saved. The log does not wait for ever, because a
    /// snapshot may fail. A leader that waits for its backup has no room.
    pub(crate) fn room_bytes(&self, raft: &Raft) -> u64 {
        if self.backup_wait_ticks > 0 && raft.soft_state().role == Role::Leader {
            return 0;
        }
        if self.full_ticks < self.full_ticks_max { self.bytes_to_bound(raft) } else { u64::MAX }
    }

    fn bytes_to_bound(&self, raft: &Raft) -> u64 {
        let requested_bytes: u64 = self.unsaved.iter().map(|(_, bytes)| bytes).sum();
        // A follower does not count uncommitted entries, since they may need a further entry to be committed.
        let unapplied_bytes = raft.unapplied_bytes().max(raft.proposed_bytes()) as u64;
        // A follower can only drop entries, which costs a round of probes. It gets a higher bound, so that its leader
        // stops first.
        let bound = self.bounds.unsaved_bytes_max;
        let bound =
            if raft.soft_state().role == Role::Leader { bound } else { bound.saturating_add(bound / 2) };
        bound.saturating_sub(requested_bytes + self.logged_bytes + unapplied_bytes)
    }

    pub(crate) fn tick(&mut self, raft: &mut Raft, now: u64) {
        self.holds.tick(raft, now);
        self.backup_wait_ticks = self.backup_wait_ticks.saturating_sub(1);
        self.full_ticks = if self.bytes_to_bound(raft) == 0 { self.full_ticks + 1 } else { 0 };
    }

    /// Returns `applied` if a snapshot must be taken at that index. Does not depend on whether the previous snapshot is
    /// complete.
    pub(crate) fn take_due_snapshot(&mut self, applied: Index) -> Option<Index> {
        let entries = applied.0.saturating_sub(self.due_index.0);
        let is_due = entries > self.snapshot_count || (self.forced && entries > 0);
        if !is_due {
            return None;
        }
        self.due_index = applied;
        self.forced = false;
        self.unsaved.push_back((applied, std::mem::take(&mut self.logged_bytes)));
        Some(applied)
    }

    /// Shortens the log in memory regardless of the snapshots on disk. Followers that are further behind receive entries
    /// from the WAL, or a snapshot of the store.
    pub(crate) fn compact(&mut self, raft: &mut Raft, now: u64) {
        let first = raft.first_index();
        let applied = raft.applied_index();
        let bytes_max = self.held_bytes_max.min(self.sizes.bytes_max);
        if self.sizes.memory_bytes() > bytes_max
            && let Some(oldest) = self.needs(raft).map(|(_, after)| after).min()
            && let Some(middle) = self.sizes.last_beyond(bytes_max / 2, oldest)
        {
            // A follower that lacks half of these bytes would soon lack entries that have left memory.
            for (peer, after) in self.needs(raft).filter(|(_, after)| *after < middle) {
                self.holds.wait_for(peer, after, now);
            }
        }

        if !self.holds.is_empty() {
            // Entries are spilled in steps. If some were spilled during each read, a follower would never get from the
            // WAL to the entries in memory.
            let is_full = |sizes: &Sizes| sizes.memory_bytes() > bytes_max - bytes_max / 8;
            if self.sizes.memory_bytes() > bytes_max
                && let Some(index) =
                    self.sizes.trim(first.prev(), applied.min(raft.persisted_index()), is_full)
            {
                raft.spill(index);
            }
            return;
        }

        let keep_after = self.keep_after(applied, raft);
        let by_size = self.sizes.trim(keep_after, applied, |sizes| sizes.kept_bytes > sizes.bytes_max);
        let has_full_step = keep_after.0 >= first.0 + self.compaction_step;
        if let Some(index) = by_size.or(has_full_step.then_some(keep_after)) {
            self.remove_up_to(raft, index);
        }
    }

    /// Removes entries from memory. Any member may become the leader, so each remembers what its WAL has of them.
    fn remove_up_to(&self, raft: &mut Raft, index: Index) {
        if index < raft.first_index() {
            return;
        }
        if !self.keeps_missing_entries {
            return raft.compact(index);
        }
        if raft.first_index() == Index(1) {
            // A member without any entry is served faster by a snapshot.
            raft.compact(Index(1));
        }
        raft.spill(index);
    }

    /// Returns the value of [`crate::Output::hold_log`].
    pub(crate) fn take_due_hold(&mut self, raft: &mut Raft) -> Option<LogHold> {
        let keep_after = self.holds.is_report_due.then(|| self.keep_after(raft.applied_index(), raft))?;
        Some(self.holds.report(raft, keep_after))
    }

    /// Records a persisted snapshot, and shortens the log before it.
    pub(crate) fn on_snapshot_saved(&mut self, raft: &mut Raft, index: Index) {
        self.snapshot_index = self.snapshot_index.max(index);
        self.due_index = self.due_index.max(index);
        self.unsaved.retain(|(requested, _)| *requested > index);
        self.full_ticks = 0;
        if self.holds.is_empty() {
            self.remove_up_to(raft, self.keep_after(index, raft));
        }
    }

    /// Returns the last entry that no follower needs, at least the catch-up entries before `index`.
    fn keep_after(&self, index: Index, raft: &Raft) -> Index {
        let by_count = Index(index.0.saturating_sub(self.catch_up_entries));
        self.needs(raft).map(|(_, after)| after).fold(by_count, Index::min)
    }

    /// Returns the followers that can catch up from memory, each with the last entry that it does not need.
    fn needs<'a>(&self, raft: &'a Raft) -> impl Iterator<Item = (MemberId, Index)> + use<'a> {
        let first = raft.first_index();
        let keeps = self.keeps_missing_entries;
        let margin = self.catch_up_entries;
        // A follower that has not answered this leader, such as its predecessor, is assumed to be at most the catch-up
        // entries behind the start of the term.
        raft.progress().filter(move |_| keeps).filter_map(move |peer| match peer.matched {
            Index(0) => {
                (peer.next >= first).then(|| (peer.id, Index(peer.next.prev().0.saturating_sub(margin))))
            }
            matched => (matched.next() >= first).then_some((peer.id, matched)),
        })
    }
}

fn record_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + RECORD_BYTES
}
