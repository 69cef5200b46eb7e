//! Decides when to take a snapshot and how much of the log to keep.

use std::collections::VecDeque;

use raft::{Entry, Index, MemberId, Raft};

use crate::Config;

/// The entries that are kept for a follower may take this much memory, or an eighth of the database's size if that is
/// more.
const MISSING_BYTES_MAX: usize = 256 << 20;
/// What a snapshot costs besides its size, as a size of entries: several syncs, and a new key index. It also covers the
/// write buffers, which the size of the database does not include yet.
const SNAPSHOT_BYTES: usize = 16 << 20;
/// Memory that an entry takes besides its data.
const ENTRY_BYTES: usize = 128;

/// Snapshot and compaction state.
#[derive(Debug)]
pub(crate) struct Compaction {
    snapshot_count: u64,
    catch_up_entries: u64,
    compaction_step: u64,
    held_ticks: u64,
    /// Index of the latest snapshot on disk.
    snapshot_index: Index,
    /// Index of the latest requested snapshot.
    due_index: Index,
    forced: bool,
    /// Members that are receiving a snapshot or recently did, with the tick at which they no longer prevent compaction.
    held: Vec<(MemberId, u64)>,
    /// Size of a snapshot. `None` if the entries that a follower lacks are not kept.
    database_bytes: Option<usize>,
    /// `None` if only the number of entries is limited.
    sizes: Option<Sizes>,
}

/// Sizes of the entries that were passed to the store.
#[derive(Debug, Default)]
struct Sizes {
    bytes_max: usize,
    /// The entries that are kept for slow followers, and their total size.
    kept: VecDeque<(Index, usize)>,
    kept_bytes: usize,
    /// Size of the entries after the latest requested snapshot.
    since_snapshot_bytes: usize,
}

impl Sizes {
    /// Forgets the entries up to `keep_after`, and further applied ones until the rest fits. Returns the last of the
    /// latter.
    fn trim(&mut self, keep_after: Index, applied: Index) -> Option<Index> {
        let mut last = None;
        while let Some(&(index, bytes)) = self.kept.front()
            && (index <= keep_after || (index <= applied && self.kept_bytes > self.bytes_max))
        {
            self.kept.pop_front();
            self.kept_bytes -= bytes;
            last = Some(index);
        }
        last.filter(|index| *index > keep_after)
    }
}

impl Compaction {
    pub(crate) fn new(config: &Config) -> Compaction {
        Compaction {
            snapshot_count: config.snapshot_count,
            catch_up_entries: config.catch_up_entries,
            compaction_step: config.compaction_step,
            held_ticks: config.held_ticks,
            snapshot_index: config.snapshot_index,
            due_index: config.snapshot_index,
            forced: false,
            held: Vec::new(),
            database_bytes: config.keeps_missing_entries.then_some(0),
            sizes: config
                .log_bytes_max
                .or(config.keeps_missing_entries.then_some(usize::MAX))
                .map(|bytes_max| Sizes { bytes_max, ..Sizes::default() }),
        }
    }

    pub(crate) fn snapshot_index(&self) -> Index {
        self.snapshot_index
    }

    pub(crate) fn set_database_bytes(&mut self, bytes: u64) {
        self.database_bytes = self.database_bytes.map(|_| usize::try_from(bytes).unwrap_or(usize::MAX));
    }

    pub(crate) fn force(&mut self) {
        self.forced = true;
    }

    /// Records entries that are passed to the store.
    pub(crate) fn on_apply(&mut self, entries: &[Entry]) {
        let Some(sizes) = &mut self.sizes else { return };
        for entry in entries {
            sizes.kept.push_back((entry.index, entry.data.len()));
            sizes.kept_bytes += entry.data.len();
            sizes.since_snapshot_bytes += entry.data.len();
        }
        self.forced |= sizes.since_snapshot_bytes > sizes.bytes_max;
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
        if let Some(sizes) = &mut self.sizes {
            sizes.since_snapshot_bytes = 0;
        }
        Some(applied)
    }

    /// Prevents compaction while a snapshot is sent to `peer`, because the follower needs the entries after the
    /// snapshot.
    pub(crate) fn hold(&mut self, peer: MemberId) {
        self.release(peer);
        self.held.push((peer, u64::MAX));
    }

    /// Records that a snapshot was sent or has failed.
    pub(crate) fn on_snapshot_sent(&mut self, peer: MemberId, ok: bool, now: u64) {
        self.release(peer);
        if ok {
            self.held.push((peer, now + self.held_ticks));
        }
    }

    fn release(&mut self, peer: MemberId) {
        self.held.retain(|(held, _)| *held != peer);
    }

    /// Returns the index up to which the log in memory can be compacted regardless of the snapshots on disk. Followers
    /// that are further behind receive a snapshot of the store.
    pub(crate) fn compactable_index(&mut self, raft: &Raft, now: u64) -> Option<Index> {
        if self.is_held(now) {
            return None;
        }
        let (first, applied) = (raft.first_index(), raft.applied_index());
        let keep_after = self.keep_after(applied, raft).0;
        let by_size = self.sizes.as_mut().and_then(|sizes| sizes.trim(Index(keep_after), applied));
        by_size.or((keep_after >= first.0 + self.compaction_step).then_some(Index(keep_after)))
    }

    /// Records a persisted snapshot.
    pub(crate) fn on_snapshot_saved(&mut self, index: Index) {
        self.snapshot_index = self.snapshot_index.max(index);
        self.due_index = self.due_index.max(index);
    }

    /// Returns the index up to which the log can be compacted when the snapshot at `index` is persisted.
    pub(crate) fn index_before_snapshot(&mut self, index: Index, raft: &Raft, now: u64) -> Option<Index> {
        (!self.is_held(now)).then(|| self.keep_after(index, raft))
    }

    /// Returns the last entry that no follower needs, at least the catch-up entries before `index`.
    fn keep_after(&self, index: Index, raft: &Raft) -> Index {
        let by_count = Index(index.0.saturating_sub(self.catch_up_entries));
        let (Some(database_bytes), Some(sizes)) = (self.database_bytes, &self.sizes) else { return by_count };
        let memory_bytes = sizes.kept_bytes + sizes.kept.len() * ENTRY_BYTES;
        let memory_bytes_max = MISSING_BYTES_MAX.max(database_bytes / 8).min(sizes.bytes_max);
        if sizes.kept_bytes > database_bytes.saturating_add(SNAPSHOT_BYTES) || memory_bytes > memory_bytes_max
        {
            return by_count;
        }
        // A follower that lacks compacted entries gets a snapshot in any case. One that has not answered this leader,
        // such as its predecessor, is assumed to be at most the catch-up entries behind the start of the term.
        let needed = raft.progress().filter_map(|peer| match peer.matched {
            Index(0) => (peer.next >= raft.first_index())
                .then(|| Index(peer.next.prev().0.saturating_sub(self.catch_up_entries))),
            matched => (matched.next() >= raft.first_index()).then_some(matched),
        });
        needed.fold(by_count, Index::min)
    }

    fn is_held(&mut self, now: u64) -> bool {
        self.held.retain(|(_, until)| *until > now);
        !self.held.is_empty()
    }
}
