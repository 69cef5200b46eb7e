//! The disk and the store of a member. A store is a [`Snapshot`] without data: agreement is checked on the entries.

use raft::{ConfChange, ConfChangeKind, Entry, HardState, Index, Persist, RestoredState, Snapshot};

/// Applies an entry to a store. Returns the conf change that took effect.
pub(crate) fn apply(store: &mut Snapshot, entry: &Entry) -> Option<ConfChange> {
    assert_eq!(entry.index, store.index.next(), "entries are applied out of order");
    (store.index, store.term) = (entry.index, entry.term);
    let change = entry.changes_members().then(|| ConfChange::decode(&entry.data))??;
    let members = &mut store.conf_state;
    if !members.contains(change.node_id) || members.voters == [change.node_id] {
        return None;
    }
    members.learners.retain(|id| *id != change.node_id);
    members.voters.retain(|id| *id != change.node_id);
    if change.kind == ConfChangeKind::AddNode {
        members.voters.push(change.node_id);
        members.voters.sort_unstable();
    }
    Some(change)
}

#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Disk {
    pub(crate) synced: HardState,
    /// The last hard state, whose commit index may not be synced.
    pub(crate) written: HardState,
    pub(crate) snapshot: Snapshot,
    /// The entries after the snapshot.
    pub(crate) entries: Vec<Entry>,
    /// Applied index of the database file.
    pub(crate) database_index: Index,
}

impl Disk {
    pub(crate) fn write(&mut self, write: &Persist) {
        if let Some(snapshot) = &write.snapshot {
            self.entries.clear();
            self.compact(snapshot);
        }
        self.append(&write.entries);
        self.written = write.hard_state.unwrap_or(self.written);
        if write.must_sync {
            self.synced = self.written;
        }
    }

    pub(crate) fn append(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            self.entries.extend_from_slice(entries);
        }
    }

    pub(crate) fn compact(&mut self, snapshot: &Snapshot) {
        self.entries.retain(|entry| entry.index > snapshot.index);
        self.database_index = snapshot.index;
        self.snapshot = snapshot.clone();
    }

    pub(crate) fn last_index(&self) -> Index {
        self.entries.last().map_or(self.snapshot.index, |entry| entry.index)
    }

    pub(crate) fn contains(&self, entry: &Entry) -> bool {
        entry.index <= self.snapshot.index
            || self.entries.iter().any(|own| (own.index, own.term) == (entry.index, entry.term))
    }

    /// Returns the store and the state of Raft for a start.
    pub(crate) fn load(&self) -> (Snapshot, RestoredState) {
        let mut store = self.snapshot.clone();
        for entry in self.entries.iter().filter(|entry| entry.index <= self.database_index) {
            apply(&mut store, entry);
        }
        let restored = RestoredState {
            hard_state: self.written,
            conf_state: store.conf_state.clone(),
            snapshot_index: self.snapshot.index,
            snapshot_term: self.snapshot.term,
            entries: self.entries.clone(),
            applied: self.database_index,
        };
        (store, restored)
    }
}
