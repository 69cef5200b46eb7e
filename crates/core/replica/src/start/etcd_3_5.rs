//! Reads what etcd 3.5 keeps in its v2 store: the members, and requests in the log.

use std::collections::BTreeSet;

use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, Request};
use raft::{ConfChangeKind, ConfState, Entry, EntryKind, Index, MemberId};
use store::{Members, Store, Version};
use wal::codec;

use super::{DataDirError, Log, Result};
use crate::apply::apply_conf_change;
use crate::{Database, conf_state};

/// Restores the members from the v2 store in the newest `.snap` file and the entries after it, because etcd 3.5 does
/// not always update their records in the database. Does nothing if the database has a newer format.
pub(super) fn restore_members(database: &Database, store: &mut Store, log: &Log) -> Result<()> {
    let Log { snapshots: records, entries, .. } = log;
    if store.reader().storage_version() != Some(Version::V3_5) || store.consistent_index() == 0 {
        return Ok(());
    }
    let (newest, _) = log.snapshot();
    let snapshot = wal::snap::load_newest(database.disk.as_ref(), &database.dir, records)?;
    let v2_store = match snapshot.filter(|snapshot| snapshot.index == newest && !snapshot.data.is_empty()) {
        Some(snapshot) => snapshot.data,
        // The log is complete, so it contains all configuration changes.
        None if newest == Index(0) => store::v2::encode(&Members::default()),
        // The file is missing. The database can be used if its members match the log.
        None => {
            let record = records.last().and_then(|record| record.conf_state.as_ref());
            return check_members(store, record, entries);
        }
    };
    store.seed_members(&v2_store)?;
    roll_forward(store, entries);
    Ok(())
}

/// Applies the entries up to the consistent index again. This only updates the members.
fn roll_forward(store: &mut Store, entries: &[Entry]) {
    let consistent = store.consistent_index();
    for entry in entries.iter().take_while(|e| e.index.0 <= consistent) {
        match entry.kind {
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                apply_conf_change(store, entry);
            }
            EntryKind::Normal => {
                store.apply(
                    store::Entry { index: entry.index.0, term: entry.term.0, data: &entry.data },
                    |_| false,
                );
            }
        }
    }
}

/// Compares the members in the database with those of the newest snapshot record and the configuration changes after
/// it.
fn check_members(store: &Store, record: Option<&ConfState>, entries: &[Entry]) -> Result<()> {
    let refused = |reason: &str| {
        Err(DataDirError::Damaged(format!(
            "the newest snapshot file (member/snap/*.snap) is missing or damaged, and {reason}: restore the file from \
             a backup, or restore the member from a database snapshot"
        )))
    };
    let Some(record) = record else { return refused("the log does not contain the list of members") };
    let in_store = conf_state(store);
    let sets = |state: &ConfState| -> (BTreeSet<MemberId>, BTreeSet<MemberId>) {
        (state.voters.iter().copied().collect(), state.learners.iter().copied().collect())
    };
    let (mut voters, mut learners) = sets(record);
    let consistent = store.consistent_index();
    let changes = entries.iter().filter(|e| e.kind == EntryKind::ConfChange && e.index.0 <= consistent);
    // Entries that cannot be decoded were not applied.
    let changes: Vec<_> =
        changes.filter_map(|entry| codec::decode_conf_change(entry.data.clone()).ok()).collect();
    let stored = sets(&in_store);
    let removed = |id| changes.iter().any(|c| c.kind == ConfChangeKind::RemoveNode && c.node_id == id);
    for change in &changes {
        let id = change.node_id;
        let adds = matches!(change.kind, ConfChangeKind::AddNode | ConfChangeKind::AddLearnerNode);
        if adds && !stored.0.contains(&id) && !stored.1.contains(&id) && !removed(id) {
            // The change was refused when it was applied, for example because of a duplicate URL or too many learners.
            continue;
        }
        match change.kind {
            ConfChangeKind::AddNode => {
                learners.remove(&id);
                voters.insert(id);
            }
            ConfChangeKind::AddLearnerNode => {
                learners.insert(id);
            }
            ConfChangeKind::RemoveNode => {
                voters.remove(&id);
                learners.remove(&id);
            }
            ConfChangeKind::UpdateNode => {}
        }
    }
    if stored == (voters, learners) {
        return Ok(());
    }
    refused("the members in the database differ from those in the log")
}

/// Returns whether the newest `.snap` file of etcd 3.5, or the log after it, has keys of the v2 API.
pub(super) fn has_v2_keys(database: &Database, store: &Store, log: &Log) -> bool {
    if store.reader().storage_version() > Some(Version::V3_5) {
        return false;
    }
    let writes_key = |entry: &Entry| {
        Request::decode(entry.data.clone()).is_ok_and(|request| {
            matches!(request.method(), "PUT" | "POST") && request.path().starts_with("/1/")
        })
    };
    log.entries.iter().any(writes_key)
        || wal::snap::load_newest(database.disk.as_ref(), &database.dir, &log.snapshots)
            .is_ok_and(|file| file.is_some_and(|file| store::v2::has_keys(&file.data)))
}

/// Returns whether an entry is a request to the v2 store, as etcd 3.5 writes them. Etcd 3.7 panics on such an entry.
pub(super) fn is_v2_request(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal
        && !entry.data.is_empty()
        && InternalRaftRequest::decode(entry.data.clone())
            .map_or(true, |request| request.header.is_none() && request.id == 0)
}

#[cfg(test)]
mod tests {
    use backend::Bucket;
    use disk::MemDisk;
    use raft::{HardState, Term};
    use wal::SnapshotRecord;

    use super::*;
    use crate::start::tests::{Env, data_dir, restart};
    use crate::{Ids, StartedMember};

    const LEARNER: u64 = 5;

    fn learner() -> store::Member {
        store::Member {
            id: LEARNER,
            peer_urls: vec!["http://localhost:2480".into()],
            is_learner: true,
            ..Default::default()
        }
    }

    /// Creates a directory in which entry 2 adds a learner and entry 3 promotes it.
    fn start_with_promoted_learner(disk: &MemDisk) -> StartedMember {
        let members = [store::Member { id: 1, ..Default::default() }];
        let mut started = data_dir(disk).create(&Env, Ids { member: 1, cluster: 1 }, &members).unwrap();
        let added = store::ConfChangeContext { member: learner(), is_promote: false };
        let promoted = store::ConfChangeContext {
            member: store::Member { id: LEARNER, ..Default::default() },
            is_promote: true,
        };
        let changes = [
            (ConfChangeKind::AddLearnerNode, added.to_json()),
            (ConfChangeKind::AddNode, promoted.to_json()),
        ];
        let mut entries = started.restored.entries.clone();
        for (kind, context) in changes {
            let index = Index(entries.len() as u64 + 1);
            let change =
                raft::ConfChange { id: 0, kind, node_id: MemberId(LEARNER), context: context.into() };
            let data = codec::encode_conf_change(&change);
            entries.push(Entry { term: Term(1), index, kind: EntryKind::ConfChange, data });
        }
        let state = HardState { term: Term(1), vote: MemberId::NONE, commit: Index(3) };
        started.wal.append(Some(&state), &entries[1..]).unwrap();
        started.wal.sync().unwrap();
        for entry in &entries {
            apply_conf_change(&mut started.store, entry).0.result.unwrap();
        }
        started.store.commit().unwrap();
        started
    }

    /// Writes the record from before the promotion back to the database, as etcd 3.5.1 leaves it.
    fn make_stale(started: StartedMember) {
        let mut backend = started.store.into_backend();
        backend.put(Bucket::Members, LEARNER.to_string().into(), learner().to_json().into());
        backend.commit().unwrap();
    }

    #[test]
    fn members_of_3_5_without_a_snapshot_are_read_from_the_log() {
        let disk = MemDisk::new(0);
        make_stale(start_with_promoted_learner(&disk));
        let restarted = restart(&disk).unwrap();
        assert!(!restarted.store.members().list[&LEARNER].is_learner);
        assert_eq!(restarted.restored.conf_state.voters.len(), 2);
    }

    #[test]
    fn without_the_snapshot_file_the_database_must_match_the_log() {
        for at in [2, 3] {
            for stale in [false, true] {
                let disk = MemDisk::new(0);
                let mut started = start_with_promoted_learner(&disk);
                let (own, learner) = (MemberId(started.ids.member), MemberId(LEARNER));
                let conf_state = match at {
                    2 => ConfState { voters: vec![own], learners: vec![learner], ..ConfState::default() },
                    _ => ConfState { voters: vec![own, learner], ..ConfState::default() },
                };
                let record = SnapshotRecord { index: Index(at), term: Term(1), conf_state: Some(conf_state) };
                started.wal.save_snapshot(&record).unwrap();
                if stale {
                    make_stale(started)
                } else {
                    drop(started)
                }
                match restart(&disk) {
                    Ok(started) => assert!(!stale && started.restored.conf_state.voters.len() == 2),
                    Err(error) => assert!(stale && error.to_string().contains("snapshot file"), "{error}"),
                }
            }
        }
    }

    #[test]
    fn v2_requests_are_recognized() {
        let is_v2 = |data: &[u8]| is_v2_request(&Entry { data: data.to_vec().into(), ..Entry::default() });
        // `etcdserverpb.Request` with the id 1 and the method PUT.
        assert!(is_v2(b"\x08\x01\x12\x03PUT\x1a\x02/0"));
        let request = InternalRaftRequest { header: Some(Default::default()), ..Default::default() };
        assert!(!is_v2(&request.encode_to_vec()));
        assert!(!is_v2(b""));
    }
}
