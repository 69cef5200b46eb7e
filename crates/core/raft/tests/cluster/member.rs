//! A simulated member: a `Raft`, a disk and a store that survive crashes, and the pending work between them.

use std::collections::VecDeque;

use bytes::Bytes;
use raft::{
    ConfChange, ConfChangeKind, ConfChangeV2, ConfState, Config, Entry, EntryKind, HardState, Index,
    MemberId, Message, MessageKind, Persist, Raft, Ready, RestoredState, Snapshot, Term,
};

use crate::cluster::checks::Checks;

/// Persisted state, as a WAL would have it.
#[derive(Clone, Default)]
pub struct Disk {
    pub hard_state: HardState,
    pub start: (Index, Term),
    pub entries: Vec<Entry>,
}

impl Disk {
    pub fn last_index(&self) -> Index {
        self.entries.last().map_or(self.start.0, |entry| entry.index)
    }

    pub fn term(&self, index: Index) -> Option<Term> {
        if index == self.start.0 {
            return Some(self.start.1);
        }
        let at = index.0.checked_sub(self.start.0.0 + 1)?;
        self.entries.get(at as usize).map(|entry| entry.term)
    }

    fn write(&mut self, persist: &Persist) {
        if let Some(snapshot) = &persist.snapshot {
            self.start = (snapshot.index, snapshot.term);
            self.entries.clear();
        }
        if let Some(first) = persist.entries.first() {
            let keep = first.index.0 - self.start.0.0 - 1;
            assert!(
                keep as usize <= self.entries.len(),
                "a write leaves a gap in the log before {}",
                first.index
            );
            self.entries.truncate(keep as usize);
            self.entries.extend(persist.entries.iter().cloned());
        }
        self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
    }

    fn compact(&mut self, index: Index) {
        if let Some(term) = self.term(index) {
            self.entries.drain(..(index.0 - self.start.0.0) as usize);
            self.start = (index, term);
        }
    }
}

/// State machine that computes a digest of all applied entries.
#[derive(Clone, Default)]
pub struct Store {
    pub applied: Index,
    pub term: Term,
    pub digest: u64,
    pub conf_state: ConfState,
}

pub fn mix(digest: u64, entry: &Entry) -> u64 {
    let mut mixed = digest ^ entry.term.0.rotate_left(32) ^ entry.index.0;
    for byte in entry.data.iter() {
        mixed = (mixed ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    }
    mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(31)
}

/// Pending work of the store.
enum Task {
    Restore(Snapshot),
    Apply(Entry),
}

pub struct Member {
    pub id: MemberId,
    config_seed: u64,
    pub raft: Raft,
    pub disk: Disk,
    pub store: Store,
    /// The part of the store that survives a crash.
    saved_store: Store,
    /// Received snapshot that is persisted but not installed yet.
    saved_snapshot: Option<Store>,
    writes: VecDeque<Persist>,
    tasks: VecDeque<Task>,
    pub out: Vec<Message>,
    pub reads: Vec<raft::ReadState>,
}

/// Returns the settings of a member. All members of a cluster have the same `config_seed` and so the same settings.
fn config(id: MemberId, config_seed: u64, seed: u64) -> Config {
    Config {
        election_ticks: 10,
        heartbeat_ticks: 2,
        message_bytes_max: 120,
        inflight_count_max: 4,
        inflight_bytes_max: 1000,
        applying_bytes_max: 300,
        pre_vote: !config_seed.is_multiple_of(3),
        check_quorum: !config_seed.is_multiple_of(5),
        ..Config::new(id, seed)
    }
}

impl Member {
    /// Creates a member. The log of an initial member begins with conf changes that add all initial members; the log of
    /// any other member is empty.
    pub fn new(id: MemberId, config_seed: u64, initial_members: u64) -> Member {
        let mut disk = Disk::default();
        if id.0 <= initial_members {
            let entry = |n| {
                let change = ConfChange {
                    id: 0,
                    kind: ConfChangeKind::AddNode,
                    node_id: MemberId(n),
                    context: Bytes::new(),
                };
                Entry { term: Term(1), index: Index(n), kind: EntryKind::ConfChange, data: change.encode() }
            };
            disk.entries = (1..=initial_members).map(entry).collect();
            disk.hard_state =
                HardState { term: Term(1), vote: MemberId::NONE, commit: Index(initial_members) };
        }
        let restored = RestoredState {
            hard_state: disk.hard_state,
            entries: disk.entries.clone(),
            ..RestoredState::default()
        };
        Member {
            id,
            config_seed,
            raft: Raft::new(config(id, config_seed, config_seed * 31 + id.0), restored)
                .expect("the initial log is consistent"),
            disk,
            saved_store: Store::default(),
            store: Store::default(),
            saved_snapshot: None,
            writes: VecDeque::new(),
            tasks: VecDeque::new(),
            out: Vec::new(),
            reads: Vec::new(),
        }
    }

    /// Processes one [`Ready`].
    pub fn process_ready(&mut self, checks: &mut Checks) {
        let Ready { persist, messages, restore, apply, reads, soft_state, events: _ } = self.raft.ready();
        self.raft.assert_invariants();
        checks.log(&self.raft);
        if let Some(state) = soft_state {
            checks.role(self.id, state, &self.raft);
        }
        checks.committed(&self.raft);
        for message in messages {
            self.emit(message, checks);
        }
        self.writes.extend(persist);
        self.tasks.extend(restore.map(Task::Restore));
        for entry in apply {
            assert!(entry.index <= self.raft.committed(), "applied before committed");
            assert_eq!(
                self.disk.term(entry.index),
                Some(entry.term),
                "applied before it was persisted on this member"
            );
            self.tasks.push_back(Task::Apply(entry));
        }
        self.reads.extend(reads);
    }

    fn emit(&mut self, message: Message, checks: &mut Checks) {
        checks.check_sent_after_persist(&message, &self.disk);
        self.out.push(message);
    }

    /// Completes the oldest pending write.
    pub fn finish_write(&mut self, checks: &mut Checks) {
        let Some(persist) = self.writes.pop_front() else { return };
        self.persist(&persist);
        self.raft.on_persisted(persist.seq);
        for message in persist.send {
            self.emit(message, checks);
        }
        self.process_ready(checks);
    }

    fn persist(&mut self, write: &Persist) {
        self.disk.write(write);
        if let Some(snapshot) = &write.snapshot {
            self.saved_snapshot = Some(decode(snapshot));
        }
    }

    /// Executes the next task of the store.
    pub fn run_task(&mut self, checks: &mut Checks) {
        match self.tasks.pop_front() {
            None => return,
            Some(Task::Restore(snapshot)) => {
                assert!(snapshot.index > self.store.applied, "a snapshot is older than the store");
                self.store = decode(&snapshot);
                self.saved_store = self.store.clone();
                checks.check_restored(&self.store);
            }
            Some(Task::Apply(entry)) => {
                assert_eq!(entry.index, self.store.applied.next(), "member {} applies in order", self.id);
                self.store.applied = entry.index;
                self.store.term = entry.term;
                self.store.digest = mix(self.store.digest, &entry);
                self.change_members(&entry);
                checks.applied(&entry, &self.store);
            }
        }
        self.raft.on_applied(self.store.applied);
        self.process_ready(checks);
    }

    fn change_members(&mut self, entry: &Entry) {
        let change = match entry.kind {
            EntryKind::Normal => return,
            EntryKind::ConfChange => {
                ConfChange::decode(&entry.data).map(|change| ConfChangeV2::from(&change))
            }
            EntryKind::ConfChangeV2 => ConfChangeV2::decode(&entry.data),
        };
        if let Ok(state) = self.raft.apply_conf_change(&change.expect("an encoded conf change")) {
            self.store.conf_state = state;
        }
    }

    /// Persists the store.
    pub fn save_store(&mut self) {
        self.saved_store = self.store.clone();
    }

    /// Compacts the log in memory and on disk, up to `keep` entries before the applied index of the saved store.
    pub fn compact(&mut self, keep: u64) {
        let index = Index(self.saved_store.applied.0.saturating_sub(keep));
        if index > self.disk.start.0 {
            self.raft.compact(index);
            self.disk.compact(index);
        }
    }

    /// Restarts the member after a crash that only the first `completed` pending writes survive.
    pub fn crash(&mut self, seed: u64, completed: usize) {
        let writes = std::mem::take(&mut self.writes);
        for persist in writes.iter().take(completed) {
            self.persist(persist);
        }
        self.tasks.clear();
        self.out.clear();
        self.reads.clear();
        if let Some(snapshot) =
            self.saved_snapshot.take().filter(|saved| saved.applied > self.saved_store.applied)
        {
            self.saved_store = snapshot;
        }
        self.store = self.saved_store.clone();
        let restored = RestoredState {
            hard_state: self.disk.hard_state,
            conf_state: self.store.conf_state.clone(),
            snapshot_index: self.disk.start.0,
            snapshot_term: self.disk.start.1,
            entries: self.disk.entries.clone(),
            applied: self.store.applied,
        };
        self.raft = Raft::new(config(self.id, self.config_seed, seed), restored)
            .expect("the persisted state is consistent");
    }

    /// Returns a snapshot of the store.
    pub fn snapshot(&self) -> Snapshot {
        let Store { applied: index, term, digest, conf_state } = self.store.clone();
        Snapshot { index, term, conf_state, data: Bytes::copy_from_slice(&digest.to_le_bytes()) }
    }

    /// Adds a snapshot of the store to a `Snap` message.
    pub fn fill_snapshot(&self, message: &mut Message) {
        assert_eq!(message.kind, MessageKind::Snap);
        message.snapshot = Some(Box::new(self.snapshot()));
    }
}

fn decode(snapshot: &Snapshot) -> Store {
    let digest = snapshot.data.as_ref().try_into().map(u64::from_le_bytes).expect("a digest");
    Store { applied: snapshot.index, term: snapshot.term, digest, conf_state: snapshot.conf_state.clone() }
}
