//! Reads what etcd 3.5 keeps in its v2 store: the members, and requests in the log.

use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, Request};
use raft::{Entry, EntryKind, Index, Snapshot};
use store::{Members, Store};

use super::{DataDirError, Result};
use crate::replay;

/// Takes the members from the v2 store of the newest snapshot and the entries after it, because etcd 3.5 does not always
/// update their records in the database. Without the file of the snapshot, the members stay.
pub(super) fn seed_members(store: &mut Store, snapshot: &Snapshot, entries: &[Entry]) -> Result<()> {
    if lacks_v2_store(snapshot) && snapshot.conf_state.voters.is_empty() {
        return Err(missing_file("the log does not contain the list of members"));
    }
    if store.consistent_index() > 0 && !lacks_v2_store(snapshot) {
        let empty = store::v2::encode(&Members::default());
        store.seed_members(if snapshot.index == Index(0) { &empty } else { &snapshot.data })?;
        roll_forward(store, entries);
    }
    Ok(())
}

pub(super) fn lacks_v2_store(snapshot: &Snapshot) -> bool {
    snapshot.index > Index(0) && snapshot.data.is_empty()
}

/// Applies the entries up to the consistent index again. This only updates the members.
fn roll_forward(store: &mut Store, entries: &[Entry]) {
    let consistent = store.consistent_index();
    for entry in entries.iter().take_while(|e| e.index.0 <= consistent) {
        // The member has already survived this entry.
        let _ = replay::apply_in_memory(store, entry);
    }
}

pub(super) fn missing_file(reason: &str) -> DataDirError {
    let cause = format!(
        "the newest snapshot file (member/snap/*.snap) is missing or damaged, and {reason}: restore the file from a \
         backup, or restore the member from a database snapshot"
    );
    DataDirError::DamagedLog(cause.into())
}

/// Returns whether the newest `.snap` file of etcd 3.5, or the log after it, has keys of the v2 API.
pub(super) fn has_v2_keys(snapshot: &Snapshot, entries: &[Entry]) -> bool {
    let writes_key = |entry: &Entry| {
        Request::decode(entry.data.clone()).is_ok_and(|request| {
            matches!(request.method(), "PUT" | "POST") && request.path().starts_with("/1/")
        })
    };
    entries.iter().any(writes_key) || store::v2::has_keys(&snapshot.data)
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
    use raft::{ConfChangeKind, ConfState, HardState, MemberId, Term};
    use wal::{SnapshotRecord, codec};

    use super::*;
    use crate::data::start::tests::{Env, data_dir, restart};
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
        let mut started =
            data_dir(disk).create(&Env, Ids { member: 1, cluster: 1 }, &members, Default::default()).unwrap();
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
            crate::apply_conf_change(&mut started.store, entry).0.result.unwrap();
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
    fn first_commit_writes_the_corrected_members() {
        let disk = MemDisk::new(0);
        make_stale(start_with_promoted_learner(&disk));
        let mut store = restart(&disk).unwrap().store;
        store.commit().unwrap();
        assert!(!store::Inspection::of(store.backend()).unwrap().members.list[&LEARNER].is_learner);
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
        // A request of the v3 API has a header or an id.
        let put = InternalRaftRequest { put: Some(Default::default()), ..Default::default() };
        assert!(!is_v2(&InternalRaftRequest { id: 1, ..put.clone() }.encode_to_vec()));
        assert!(is_v2(&put.encode_to_vec()));
    }
}
