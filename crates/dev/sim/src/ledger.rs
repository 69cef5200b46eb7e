//! Records all committed entries and acknowledged requests, and checks members against them.
//!
//! An entry counts as committed once a member has applied it: by then it is also on that member's disk. From then on
//! every member must find the same entry at the same index, also after restarts.

use std::collections::{BTreeMap, BTreeSet};

use disk::MemDisk;
use mvcc::HashKv;
use prost::Message;
use proto::{etcdserverpb as pb, raftpb};
use raft::{ConfState, Entry, EntryKind, Index, Raft, RestoredState, Term};
use replica::{EntryOutcome, RetainedRevisions};
use store::Store;
use wal::codec;

use crate::alarm_checker::AlarmChecker;
use crate::boot::{SNAP_DIR, database, open_store};
use crate::lease_checker::LeaseChecker;
use crate::model::{Change, Effect, Model};

/// Reference state, which outlives all processes.
pub(crate) struct Ledger {
    /// The committed entries from index 1 on, each with the lowest term in which it was known to be committed.
    committed: Vec<(Entry, Term)>,
    /// Expected effect of each entry.
    effects: Vec<Effect>,
    /// `models[i]` is the expected state after the first `i` entries.
    models: Vec<Model>,
    /// Changes of all keys, in order.
    pub changes: Vec<Change>,
    /// Index of the last entry whose reply a client has received.
    pub acknowledged: u64,
    /// Number of replies.
    pub replies: u64,
    /// Leader of each term.
    leader_by_term: BTreeMap<Term, u64>,
    /// When a leader first resigned only because it was slow. Further such handovers then pause.
    pub precaution_ms: Option<u64>,
    /// Hashes of the key space found on members, by revision and compact revision.
    hashes: BTreeMap<(i64, i64), u32>,
    /// Checks the guarantees of leases, and holds the simulated time.
    pub leases: LeaseChecker,
    /// Requests whose clients gave up while the member did not know a leader. They must never be applied.
    pub canceled: BTreeSet<u64>,
    /// The committed requests.
    requests: BTreeSet<bytes::Bytes>,
    /// Simulated time at which each revision was created, indexed by revision.
    revision_times_ms: Vec<u64>,
    /// A real store that applies the same entries and never crashes.
    reference: Store,
    reference_applied: usize,
    alarms: AlarmChecker,
}

impl Ledger {
    pub fn new() -> Result<Ledger, String> {
        let disk = MemDisk::new(0);
        disk::Disk::create_dir_all(&disk, SNAP_DIR.as_ref(), 0o700).map_err(|error| error.to_string())?;
        let reference = open_store(&database(&disk), 1).map_err(|error| error.0)?;
        Ok(Ledger {
            committed: Vec::new(),
            requests: BTreeSet::new(),
            effects: Vec::new(),
            models: vec![Model::new()],
            changes: Vec::new(),
            acknowledged: 0,
            replies: 0,
            leader_by_term: BTreeMap::new(),
            precaution_ms: None,
            hashes: BTreeMap::new(),
            leases: LeaseChecker::default(),
            canceled: BTreeSet::new(),
            revision_times_ms: vec![0; 2],
            reference,
            reference_applied: 0,
            alarms: AlarmChecker::default(),
        })
    }

    /// Returns the ledger of a new cluster that starts with the entries that a member knows to be committed.
    pub fn fork(&self, restored: &RestoredState) -> Result<Ledger, String> {
        let mut fork = Ledger::new()?;
        let known = self.committed.iter().map(|(entry, _)| entry);
        let newer = restored.entries.iter().filter(|entry| entry.index.0 > self.committed_count());
        for entry in known.chain(newer).take_while(|entry| entry.index <= restored.hard_state.commit) {
            fork.record_committed(entry, entry.term)?;
        }

        // The clients of the fork number their requests anew.
        fork.requests.clear();
        Ok(fork)
    }

    /// Returns the number of committed entries.
    pub fn committed_count(&self) -> u64 {
        self.committed.len() as u64
    }

    pub fn is_committed(&self, request: &bytes::Bytes) -> bool {
        self.requests.contains(request)
    }

    /// Returns the expected state after all committed entries.
    pub fn latest_model(&self) -> &Model {
        &self.models[self.committed.len()]
    }

    /// Returns the membership after the entry at `index`.
    pub fn conf_at(&self, index: Index) -> Option<ConfState> {
        self.models.get(index.0 as usize).map(Model::conf_state)
    }

    /// Returns the number of terms that had a leader.
    pub fn leader_count(&self) -> u64 {
        self.leader_by_term.len() as u64
    }

    /// Returns the number of applied membership changes.
    pub fn conf_changes(&self) -> u64 {
        let is_accepted_conf_change =
            |((entry, _), effect): &(&(Entry, Term), &Effect)| entry.changes_members() && !effect.rejected;
        self.committed.iter().zip(&self.effects).filter(is_accepted_conf_change).count() as u64
    }

    /// Records a new leader. Checks that the term had no other leader, and that the log of the leader has all entries
    /// committed in earlier terms.
    pub fn leader_elected(&mut self, term: Term, member: u64, raft: &Raft) -> Result<(), String> {
        if let Some(before) = self.leader_by_term.insert(term, member) {
            return Err(format!("member {member} leads in term {term}, but so did member {before}"));
        }

        for (entry, known_in) in self.committed.iter().filter(|(entry, _)| entry.index >= raft.first_index())
        {
            if *known_in < term && raft.term_at(entry.index) != Some(entry.term) {
                return Err(format!("member {member} leads in term {term} and lacks entry {}", entry.index));
            }
        }
        Ok(())
    }

    /// Checks an entry that a member has applied. `term` is the member's current term.
    pub fn check_entry(&mut self, entry: &Entry, term: Term) -> Result<(), String> {
        let at = entry.index.0 as usize;
        let known = self.committed.len();
        match self.committed.get_mut(at - 1) {
            Some((before, _)) if before != entry => {
                return Err(format!("entry {at} was {before:?} before and is now {entry:?}"));
            }
            Some((_, known_in)) => *known_in = (*known_in).min(term),
            None if at == known + 1 => self.record_committed(entry, term)?,
            None => return Err(format!("entry {at} is applied directly after entry {known}")),
        }
        Ok(())
    }

    /// Like [`Ledger::check_entry`], and checks the outcome.
    pub fn check_applied(&mut self, entry: &Entry, outcome: &EntryOutcome, term: Term) -> Result<(), String> {
        self.check_entry(entry, term)?;

        let at = entry.index.0 as usize;
        let effect = &self.effects[at - 1];
        let (rejected, events) = match outcome {
            EntryOutcome::Request(outcome) if outcome.is_replay => return Ok(()),
            EntryOutcome::ConfChange(outcome) if outcome.is_replay => return Ok(()),
            EntryOutcome::Request(outcome) => {
                let events = outcome.events.as_ref().map_or(0, |batch| batch.len());
                let was_executed =
                    matches!(outcome.result, Ok(_) | Err(store::ApplyError::ResponseUnreadable(_)));
                (!was_executed, events)
            }
            EntryOutcome::ConfChange(outcome) => (outcome.result.is_err(), 0),
        };

        if rejected != effect.rejected {
            return Err(format!("entry {at}: rejected={rejected}, the model expects the opposite"));
        }

        let expected = effect.changes.len();
        if events != expected {
            return Err(format!("entry {at} caused {events} events, the model expects {expected}"));
        }
        Ok(())
    }

    fn record_committed(&mut self, entry: &Entry, term: Term) -> Result<(), String> {
        let mut model = self.latest_model().clone();
        let mut effect = Effect::default();
        if entry.changes_members() {
            let change = codec::decode_conf_change(entry.data.clone()).map_err(|error| error.to_string())?;
            effect.rejected = !model.change_members(&change);
        } else if entry.kind == EntryKind::Normal && !entry.data.is_empty() {
            let request =
                pb::InternalRaftRequest::decode(entry.data.clone()).map_err(|error| error.to_string())?;
            let id = request.header.as_ref().map_or(0, |header| header.id);
            if self.canceled.contains(&id) {
                return Err(format!("request {id} is applied although its client had given up before"));
            }
            if !self.requests.insert(entry.data.clone()) {
                return Err(format!("request {id} is applied twice"));
            }

            self.alarms.record(&request)?;
            effect = model.apply(&request);
            if !effect.rejected {
                self.leases.record_applied(entry.index.0, &request)?;
            }
        }

        self.changes.extend(effect.changes.iter().cloned());
        self.revision_times_ms.resize(model.revision as usize + 1, self.leases.now_ms);
        self.effects.push(effect);
        self.models.push(model);
        self.committed.push((entry.clone(), term));
        Ok(())
    }

    /// Checks that an automatic compaction up to `revision` keeps the revisions that it must retain.
    pub fn check_auto_compaction(&self, revision: i64, retain: RetainedRevisions) -> Result<(), String> {
        let created_ms = self.revision_times_ms.get(revision as usize).copied().unwrap_or(u64::MAX);
        let age_ms = self.leases.now_ms.saturating_sub(created_ms);
        let newer = self.latest_model().revision - revision;
        let is_retained = match retain {
            RetainedRevisions::Period(period_ms) => age_ms < period_ms,
            RetainedRevisions::Count(count) => newer < count,
        };

        if is_retained {
            return Err(format!(
                "compaction at revision {revision} ({age_ms} ms old, {newer} newer ones) violates {retain:?}"
            ));
        }
        Ok(())
    }

    /// Records the reply to the request at `index`.
    pub fn acknowledge(&mut self, index: u64) {
        self.acknowledged = self.acknowledged.max(index);
        self.replies += 1;
    }

    /// Checks the only member of a cluster after a start: its disk must hold all committed entries.
    pub fn check_single_member_start(&self, restored: &RestoredState, store: &Store) -> Result<(), String> {
        let last = restored.entries.last().map_or(restored.snapshot_index.0, |entry| entry.index.0);
        if last < self.acknowledged {
            return Err(format!("entry {} was acknowledged, the log ends at {last}", self.acknowledged));
        }
        if last < self.committed_count() {
            return Err(format!("entry {} was applied, the log ends at {last}", self.committed_count()));
        }
        self.check_start(restored, store)
    }

    /// Checks the state of a member after a start.
    pub fn check_start(&self, restored: &RestoredState, store: &Store) -> Result<(), String> {
        let start = restored.snapshot_index.0;
        let last = restored.entries.last().map_or(start, |entry| entry.index.0);
        let consistent = store.consistent_index();
        if consistent > last {
            return Err(format!("the consistent index {consistent} is above the last log entry {last}"));
        }

        for entry in restored.entries.iter().filter(|entry| entry.index <= restored.hard_state.commit) {
            let known = self.committed.get(entry.index.0 as usize - 1);
            if known.is_some_and(|(known, _)| known != entry) {
                return Err(format!("entry {} differs from the committed one", entry.index));
            }
        }

        self.check_state(consistent, store)
    }

    /// Checks that members at the same revision have the same hash. Skipped during a compaction: if no key is live, the
    /// hash includes compacted records that are not deleted yet, as in etcd.
    pub fn check_hash(&mut self, store: &Store) -> Result<(), String> {
        let reader = store.reader();
        let revision = reader.revision();
        if revision == reader.compact_revision() || store.needs_maintenance() {
            return Ok(());
        }

        let found: HashKv = reader.kv().hash_kv(revision).map_err(|error| error.to_string())?;
        let known = *self.hashes.entry((revision, found.compact_revision)).or_insert(found.hash);
        if known != found.hash {
            return Err(format!(
                "the hash at revision {revision} is {:x}, on another member {known:x}",
                found.hash
            ));
        }
        Ok(())
    }

    /// Checks that the store equals the model after the first `index` entries, and that the database file is valid.
    pub fn check_state(&self, index: u64, store: &Store) -> Result<(), String> {
        self.check_model(index, &Model::from_store(&store.reader())?)?;
        match store.backend().check().as_slice() {
            [] => Ok(()),
            [first, ..] => Err(format!("the database is corrupt: {first}")),
        }
    }

    /// Checks a damaged store that a comparison has found intact. Short TTLs are not compared.
    pub fn check_harmless(&self, store: &Store) -> Result<(), String> {
        let index = store.consistent_index();
        let mut found = Model::from_store(&store.reader())?;
        if let Some(model) = self.models.get(index as usize)
            && model.leases.keys().eq(found.leases.keys())
        {
            found.leases.clone_from(&model.leases);
        }
        self.check_model(index, &found).map_err(|what| format!("a comparison has missed damage: {what}"))
    }

    /// Checks the content of a store against the model after the first `index` entries.
    pub fn check_model(&self, index: u64, found: &Model) -> Result<(), String> {
        let model = self.models.get(index as usize).ok_or_else(|| {
            format!("the store is at {index}, only {} entries are committed", self.committed_count())
        })?;
        if found != model {
            return Err(format!("after entry {index} the store is\n  {found:?}\nexpected\n  {model:?}"));
        }
        Ok(())
    }

    /// Checks that a store that has applied all entries equals the reference store.
    pub fn check_equal(&mut self, store: &mut Store) -> Result<(), String> {
        self.update_reference()?;
        self.check_state(self.committed_count(), store)?;

        // Finish compactions on both sides so that the same records remain.
        finish_compaction(store)?;
        finish_compaction(&mut self.reference)?;

        let ours = store.reader();
        let theirs = self.reference.reader();
        let revision = ours.revision();
        // The hash at the compact revision is cached in memory and lost in a restart, so it is not compared.
        if revision != ours.compact_revision() {
            let hash = |reader: &store::StoreReader| reader.kv().hash_kv(revision).map_err(|e| e.to_string());
            let ours = hash(&ours)?;
            let theirs = hash(&theirs)?;
            if ours != theirs {
                return Err(format!(
                    "hashes at revision {revision}: {ours:?}, in the reference store {theirs:?}"
                ));
            }
        }

        let ours = records(store)?;
        let theirs = records(&self.reference)?;
        match ours.iter().zip(&theirs).find(|(a, b)| a != b) {
            Some((a, b)) => Err(format!("the store has record {a}, the reference store has {b}")),
            None if ours.len() != theirs.len() => {
                Err(format!("{} records, in the reference store {}", ours.len(), theirs.len()))
            }
            None => Ok(()),
        }
    }

    fn update_reference(&mut self) -> Result<(), String> {
        for (entry, _) in &self.committed[self.reference_applied..] {
            let index = entry.index.0;
            let term = entry.term.0;
            if entry.changes_members() {
                let change =
                    raftpb::ConfChange::decode(entry.data.clone()).map_err(|error| error.to_string())?;
                self.reference.apply_conf_change(index, term, &change);
                self.reference.set_conf_state(self.reference.members().conf_state());
            } else {
                self.reference.apply(store::Entry { index, term, data: &entry.data }, |_| false);
            }
        }
        self.reference_applied = self.committed.len();
        self.reference.commit().map_err(|error| error.to_string())
    }
}

fn finish_compaction(store: &mut Store) -> Result<(), String> {
    while store.needs_maintenance() {
        store.maintain(1000).map_err(|error| error.to_string())?;
    }
    store.commit().map_err(|error| error.to_string())
}

/// Returns the records of all buckets as text, except the storage version, which is not replicated.
fn records(store: &Store) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    for bucket in backend::Bucket::ALL {
        for record in store.backend().range(bucket, b"", None) {
            let (key, value) = record.map_err(|error| error.to_string())?;
            if key != backend::schema::meta::STORAGE_VERSION {
                all.push(format!("{}/{} = {}", bucket.name(), key.escape_ascii(), value.escape_ascii()));
            }
        }
    }
    Ok(all)
}
