//! Starts on files that a disk, an operator or Go etcd has left in an odd state.

use std::path::Path;

use backend::{Backend, Bucket, schema::meta};
use disk::{Disk, MemDisk, Open};
use prost::Message;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use raft::{Entry, HardState, Index, Term};

use crate::data::start::log::Locking;
use crate::data::start::tests::{Env, data_dir, restart};
use crate::{Ids, RestartOptions, StartedMember, apply_conf_change};

const DB: &str = "/snap/db";
const WAL: &str = "/wal/0000000000000000-0000000000000000.wal";

/// Returns the disk of a member that has saved `saved` puts one by one, and has `applied` of them in its database.
fn member(voters: u64, saved: u64, applied: u64) -> MemDisk {
    let disk = MemDisk::new(0);
    let members = Vec::from_iter((1..=voters).map(|id| store::Member { id, ..Default::default() }));
    let StartedMember { mut wal, mut store, restored, .. } =
        data_dir(&disk).create(&Env, Ids { member: 1, cluster: 1 }, &members, Default::default()).unwrap();
    restored.entries.iter().for_each(|entry| drop(apply_conf_change(&mut store, entry)));
    for nth in 1..=saved.max(applied) {
        let put =
            PutRequest { key: format!("k{nth}").into(), value: vec![b'v'; 200].into(), ..Default::default() };
        let data =
            InternalRaftRequest { header: Some(Default::default()), put: Some(put), ..Default::default() }
                .encode_to_vec()
                .into();
        let entry = Entry { index: Index(voters + nth), term: Term(2), data, ..Entry::default() };
        if nth <= applied {
            store.apply(store::Entry { index: entry.index.0, term: 2, data: &entry.data }, |_| false);
        }
        if nth <= saved {
            wal.append(
                Some(&HardState { term: Term(2), commit: entry.index.prev(), ..Default::default() }),
                &[entry],
            )
            .unwrap();
            wal.sync().unwrap();
        }
    }
    store.backend_mut().put(Bucket::Meta, meta::STORAGE_VERSION.into(), "3.7.0".into());
    store.commit().unwrap();
    disk
}

fn read(disk: &MemDisk, path: &str) -> Vec<u8> {
    let file = disk.open(Path::new(path), Open::read()).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn write(disk: &MemDisk, path: &str, offset: usize, bytes: &[u8]) {
    disk.open(Path::new(path), Open::write()).unwrap().write_at(bytes, offset as u64).unwrap();
}

/// Makes the database look like one of Go etcd.
fn remove_fingerprints(disk: &MemDisk) {
    [192, 4096 + 192].into_iter().for_each(|offset| write(disk, DB, offset, &[0; 8]));
}

#[track_caller]
fn assert_refused(disk: &MemDisk, reason: &str) {
    for force_new_cluster in [false, true] {
        let writes = disk.ops() - disk.syncs();
        let started =
            data_dir(disk).restart(&Env, RestartOptions { force_new_cluster, ..Default::default() });
        let error = started.err().expect(reason).to_string();
        assert!(error.contains(reason), "{error}");
        assert_eq!(disk.ops() - disk.syncs(), writes, "the refused start has written: {reason}");
    }
}

#[test]
fn rescue_doubts_each_log_that_a_start_refuses() {
    let doubts = |disk: &MemDisk| {
        let reading =
            crate::Reading::of(std::sync::Arc::new(disk.clone()), DB.as_ref(), Some("/wal".as_ref()));
        reading.unwrap().findings.admit(crate::Purpose::Recover).unwrap()
    };
    assert_eq!(doubts(&member(1, 10, 0)), []);
    let mut refused = 0;
    for offset in (0..3072).step_by(128) {
        for damage in [&[0; 512][..], b"noise"] {
            let disk = member(1, 10, 0);
            write(&disk, WAL, offset, damage);
            let found = doubts(&disk);
            if let Err(error) = restart(&disk) {
                assert!(!found.is_empty(), "{offset}: {error}");
                refused += 1;
            }
        }
    }
    assert!(refused > 20, "{refused}");
}

#[test]
fn records_that_cannot_be_true_are_refused() {
    type Change = fn(&mut Backend);
    let changes: [(&str, Change); 6] = [
        ("missing between revisions 4 and 6", |db| {
            db.delete(Bucket::Key, &mvcc::Revision::new(5, 0).to_bytes())
        }),
        ("lacks member 2", |db| db.delete(Bucket::Members, b"2")),
        ("no consistent index", |db| db.delete(Bucket::Meta, meta::CONSISTENT_INDEX)),
        ("another term", |db| db.put(Bucket::Meta, meta::TERM.into(), 7_u64.to_be_bytes().to_vec().into())),
        ("not a configuration", |db| db.put(Bucket::Meta, meta::CONF_STATE.into(), "{".into())),
        ("9.0", |db| db.put(Bucket::Cluster, "clusterVersion".into(), "9.0.0".into())),
    ];
    for (reason, change) in changes {
        let disk = member(3, 10, 10);
        let mut backend = data_dir(&disk).database.open().unwrap();
        change(&mut backend);
        backend.commit().unwrap();
        drop(backend);
        // A start would remove this incomplete write.
        write(&disk, WAL, 6000, b"torn");
        assert_refused(&disk, reason);
    }
}

#[test]
fn damaged_tree_of_go_etcd_is_refused() {
    let key = mvcc::Revision::new(5, 0).to_bytes();
    for (from, to, reason) in [(&b"key"[..], &b"kex"[..], "unknown bucket"), (&key, &[1], "not in order")] {
        let disk = member(1, 10, 10);
        remove_fingerprints(&disk);
        let bytes = read(&disk, DB);
        (0..bytes.len()).filter(|at| bytes[*at..].starts_with(from)).for_each(|at| write(&disk, DB, at, to));
        // No checksum reveals damage in a file of Go etcd.
        let mut damaged = read(&disk, DB);
        backend::bolt::reseal(&mut damaged);
        write(&disk, DB, 0, &damaged);
        assert_refused(&disk, reason);
    }
}

#[test]
fn hole_in_the_log_is_refused_only_if_it_was_synced() {
    let with_hole = |voters, saved| {
        let disk = member(voters, saved, 0);
        write(&disk, WAL, 1024, &[0; 512]);
        disk
    };
    assert_refused(&with_hole(1, 20), "the disk has lost a synced write");
    assert!(restart(&with_hole(1, 5)).is_ok(), "nothing follows the hole");
    assert!(restart(&with_hole(3, 20)).is_ok(), "others may have committed the entries");
}

#[test]
fn only_a_follower_of_go_etcd_may_be_ahead_of_its_log() {
    let (alone, follower) = (member(1, 5, 8), member(3, 5, 8));
    assert_refused(&follower, "log entries were lost");
    [&alone, &follower].into_iter().for_each(remove_fingerprints);
    assert_refused(&alone, "log entries were lost");
    let foreign = member(3, 5, 8);
    let mut backend = data_dir(&foreign).database.open().unwrap();
    backend.delete(Bucket::Members, b"1");
    backend.put(Bucket::Members, "4".into(), store::Member { id: 4, ..Default::default() }.to_json().into());
    backend.commit().unwrap();
    drop(backend);
    remove_fingerprints(&foreign);
    assert_refused(&foreign, "log entries were lost");
    // Balsa has run in this directory before Go etcd.
    follower.open(Path::new("/data.history.1"), Open::create(0o600)).unwrap();
    for _ in 0..2 {
        let StartedMember { restored, store, .. } = restart(&follower).unwrap();
        assert_eq!((restored.snapshot_index, restored.applied, store.revision()), (Index(11), Index(11), 9));
    }
}

#[test]
fn log_that_contradicts_itself_is_refused() {
    let nameless = MemDisk::new(0);
    drop(data_dir(&nameless).create(&Env, Ids { member: 0, cluster: 1 }, &[], Default::default()).unwrap());
    assert_refused(&nameless, "no member id");

    let mut log = data_dir(&member(3, 5, 5)).log.read(Locking::Unlocked).unwrap();
    log.hard_state.commit = Index(9);
    let error = super::damage::check_log(&log).unwrap_err().to_string();
    assert!(error.contains("ends at entry 8, but its commit index is 9"), "{error}");
}

#[test]
fn only_a_restore_by_etcdctl_3_4_may_leave_the_term_of_the_old_cluster() {
    for is_restored in [false, true] {
        let disk = MemDisk::new(0);
        let members = [store::Member { id: 1, ..Default::default() }];
        let StartedMember { mut wal, mut store, restored, .. } = data_dir(&disk)
            .create(&Env, Ids { member: 1, cluster: 1 }, &members, Default::default())
            .unwrap();
        restored.entries.iter().for_each(|entry| drop(apply_conf_change(&mut store, entry)));
        store.commit().unwrap();
        let mut backend = store.into_backend();
        backend.put(Bucket::Meta, meta::STORAGE_VERSION.into(), "3.7.0".into());
        backend.put(Bucket::Meta, meta::TERM.into(), 7_u64.to_be_bytes().to_vec().into());
        backend.commit().unwrap();
        if is_restored {
            let conf_state = Some(raft::ConfState { voters: vec![raft::MemberId(1)], ..Default::default() });
            wal.save_snapshot(&wal::SnapshotRecord { index: Index(1), term: Term(1), conf_state }).unwrap();
        }
        drop((wal, backend));
        if is_restored {
            restart(&disk).unwrap();
        } else {
            assert_refused(&disk, "another term");
        }
    }
}

#[test]
fn urls_of_another_cluster_are_kept_until_they_are_cleared() {
    let database = data_dir(&member(1, 0, 0)).database;
    for urls in [&["http://long-name:1".to_owned(), "http://b:1".to_owned()][..], &["http://c:1".to_owned()]]
    {
        database.set_other_cluster_urls(urls).unwrap();
        assert_eq!(database.other_cluster_urls().unwrap(), urls);
    }
    database.set_other_cluster_urls(&[]).unwrap();
    assert!(database.other_cluster_urls().is_err());
}

#[test]
fn loss_is_forgotten_only_after_a_commit_in_a_later_term() {
    // The log has committed entries of term 2.
    for (term, leader, is_kept) in [(1, 2, false), (2, 2, true), (3, 2, true), (1, 0, true)] {
        let disk = member(3, 5, 5);
        let loss = raft::Loss { term: Term(term), leader: raft::MemberId(leader), index: Index(20) };
        data_dir(&disk).database.update_log_status(|status| status.loss = Some(loss)).unwrap();
        drop(restart(&disk).unwrap());
        let findings = data_dir(&disk).database.stored_findings().unwrap();
        assert_eq!(findings.contains(&crate::Finding::LostEntries), is_kept, "{loss:?}");
    }
}

#[test]
fn advice_names_the_member_as_one_word() {
    let database = data_dir(&MemDisk::new(0)).database.of_member("my member");
    assert_eq!(
        crate::data::advice::replace_command(database.member_name()),
        r"etcdctl member replace my\ member"
    );
}

#[test]
fn switch_from_go_etcd_is_noted_if_it_has_had_users() {
    for (is_of_go, auth_revision, noted) in [(true, 2_u64, 6), (true, 1, 0), (false, 2, 0)] {
        let disk = member(1, 5, 5);
        let mut backend = data_dir(&disk).database.open().unwrap();
        backend.put(Bucket::Auth, "authRevision".into(), auth_revision.to_be_bytes().to_vec().into());
        backend.commit().unwrap();
        drop(backend);
        if is_of_go {
            remove_fingerprints(&disk);
        }
        drop(restart(&disk).unwrap());
        assert_eq!(data_dir(&disk).database.last_switch().unwrap(), noted);
    }
}

/// Returns the file and the digest of a database at `index`, from a cluster with three voters.
fn copy_at(index: u64) -> (Vec<u8>, store::Digest) {
    let disk = member(3, index - 3, index - 3);
    let file = read(&disk, DB);
    let backend = data_dir(&disk).database.open().unwrap();
    let store = crate::StartEnv::open_store(&Env, backend, Ids { member: 1, cluster: 1 }).unwrap();
    let digest = store.pin().digest(&|| false).unwrap().unwrap();
    assert_eq!(digest.index, index);
    (file, digest)
}

/// Returns the disk of a member that has applied entry 8, knows that entry 12 is committed, and has saved entry 13.
fn member_to_repair() -> MemDisk {
    member(3, 10, 5)
}

#[test]
fn repair_takes_only_a_copy_with_the_agreed_digest_and_all_committed_entries() {
    for (index, agreed_index, is_taken) in [(11, 11, false), (12, 12, true), (13, 13, true), (12, 13, false)]
    {
        let (file, _) = copy_at(index);
        let (_, agreed) = copy_at(agreed_index);
        let disk = member_to_repair();
        let dir = data_dir(&disk);
        let repair = dir.begin_repair(1).unwrap();
        let mut copy = repair.receive(Index(index), file.len() as u64).unwrap();
        copy.write(&file).unwrap();

        let error = repair.check(&Env, copy, &agreed).err();
        assert_eq!(error.is_none(), is_taken, "{index}, {agreed_index}: {error:?}");
        assert_eq!(disk.exists(Path::new("/snap/db.repaired.1")), is_taken);
    }
}

#[test]
fn start_resumes_a_repair_only_if_its_copy_has_all_committed_entries() {
    for (index, applied) in [(11, 8), (12, 12)] {
        let (file, _) = copy_at(index);
        let disk = member_to_repair();
        let dir = data_dir(&disk);
        let mut copy = dir.begin_repair(1).unwrap().receive(Index(index), file.len() as u64).unwrap();
        copy.write(&file).unwrap();
        let checked = Path::new("/snap/db.repaired.1");
        disk.rename(&copy.path, checked).unwrap();
        drop(copy);

        assert_eq!(restart(&disk).unwrap().store.consistent_index(), applied);
        assert!(!disk.exists(checked));
    }
}
