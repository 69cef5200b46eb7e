//! Opens files of other etcd versions, and files that must be rejected.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support;

use disk::MemDisk;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::raftpb;
use store::{Entry, Error, Member, Options, Version, v2};
use support::{LogEntry, Machine, contents, open, replay};

fn add(id: u64, url: &str, is_learner: bool) -> raftpb::ConfChange {
    use raftpb::ConfChangeType as Type;
    let member = Member { id, peer_urls: vec![url.to_owned()], is_learner, ..Member::default() };
    let kind = if is_learner { Type::ConfChangeAddLearnerNode } else { Type::ConfChangeAddNode };
    raftpb::ConfChange {
        id: Some(id),
        r#type: Some(kind.into()),
        node_id: Some(id),
        context: Some(member.to_json().into()),
    }
}

fn publish_v2(id: u64) -> bytes::Bytes {
    let request = pb::Request {
        id: Some(1),
        method: Some("PUT".into()),
        path: Some(format!("/0/members/{id:x}/attributes")),
        val: Some(format!(r#"{{"name":"m{id}","clientURLs":["http://c{id}:1"]}}"#)),
        ..Default::default()
    };
    request.encode_to_vec().into()
}

/// A data directory of etcd 3.5.1: the bucket `members` contains each member as it was first inserted.
fn stale_directory() -> (MemDisk, Vec<LogEntry>, bytes::Bytes) {
    let mut machine = Machine::new(Options::default());
    machine.conf_change(&add(1, "http://a:1", false));
    machine.apply(publish_v2(1), false);
    machine.conf_change(&add(2, "http://b:1", true));
    // The .snap file was taken here.
    let blob = machine.store().snapshot_data();
    machine.apply(publish_v2(2), false);
    let promoted = raftpb::ConfChange {
        context: Some(br#"{"id":2,"peerURLs":null,"isPromote":true}"#.as_slice().into()),
        ..add(2, "", false)
    };
    machine.conf_change(&promoted);
    machine.conf_change(&add(3, "http://c:1", true));
    machine.store().commit().unwrap();
    let mut backend = machine.store.take().unwrap().into_backend();
    let stale = br#"{"id":2,"peerURLs":["http://b:1"],"isLearner":true}"#.as_slice();
    backend.put(backend::Bucket::Members, "2".into(), stale.into());
    backend.put(backend::Bucket::Members, "63".into(), br#"{"id":99,"peerURLs":null}"#.as_slice().into());
    backend.commit().unwrap();
    (machine.disk, machine.log, blob)
}

#[test]
fn members_of_a_3_5_directory_come_from_the_v2_store() {
    let (disk, log, blob) = stale_directory();
    let mut store = open(&disk, &Options::default()).unwrap();
    assert_eq!(store.reader().storage_version(), Some(Version::V3_5));
    assert!(store.members().list[&2].is_learner, "the bucket is stale");
    store.seed_members(&blob).unwrap();
    assert_eq!(store.members().conf_state().voters, [1]);
    assert_eq!(store.members().conf_state().learners, [2]);
    assert_eq!(store.members().list[&1].name, "m1");

    // Entries after the snapshot, all of them below the consistent index.
    for (i, logged) in log.iter().enumerate().skip(3) {
        let (index, term) = (i as u64 + 1, 2);
        match logged {
            LogEntry::Normal(data) => assert!(store.apply(Entry { index, term, data }, |_| false).is_replay),
            LogEntry::Conf(change) => {
                let outcome = store.apply_conf_change(index, term, change);
                assert!(outcome.is_replay && outcome.to_raft && outcome.result.is_ok());
            }
        }
    }
    let members = store.members().clone();
    assert_eq!(members.conf_state().voters, [1, 2]);
    assert_eq!(members.conf_state().learners, [3]);
    assert_eq!(members.list[&2].name, "m2");

    // The first new entry writes the members to the buckets.
    let index = log.len() as u64 + 1;
    store.apply(Entry { index, term: 3, data: &bytes::Bytes::new() }, |_| false);
    store.commit().unwrap();
    drop(store);
    let store = open(&disk, &Options::default()).unwrap();
    assert_eq!(store.members(), &members);
}

#[test]
fn member_that_has_never_started_keeps_its_name() {
    let mut machine = Machine::new(Options::default());
    let member =
        Member { id: 1, name: "m1".into(), peer_urls: vec!["http://a:1".into()], ..Member::default() };
    machine.conf_change(&raftpb::ConfChange { context: Some(member.to_json().into()), ..add(1, "", false) });
    let blob = machine.store().snapshot_data();
    machine.store().seed_members(&blob).unwrap();
    assert_eq!(machine.store().members().list[&1], member);
}

#[test]
fn replayed_conf_changes_have_no_effect() {
    let mut machine = Machine::new(Options::default());
    machine.conf_change(&add(1, "http://a:1", false));
    machine.conf_change(&add(2, "http://b:1", false));
    machine.store().commit().unwrap();
    let before = contents(machine.store());
    drop(machine.store.take());
    let mut store = open(&machine.disk, &machine.options).unwrap();
    let outcome = store.apply_conf_change(1, 2, &add(1, "http://a:1", false));
    assert!(outcome.is_replay && !outcome.to_raft && outcome.change.is_none());
    assert_eq!(outcome.result.unwrap().len(), 2);
    replay(&mut store, &machine.log, 2);
    assert_eq!(contents(&store), before);
    assert_eq!(store.pending_ops(), 0);
}

#[test]
fn conf_changes_on_which_etcd_panics_are_rejected() {
    let mut machine = Machine::new(Options::default());
    machine.conf_change(&add(1, "http://a:1", false));
    let before = machine.store().members().clone();
    let second = || add(2, "http://b:1", false);
    let remove = Some(raftpb::ConfChangeType::ConfChangeRemoveNode.into());
    let table = [
        ("context is not JSON", raftpb::ConfChange { context: Some("{".into()), ..second() }),
        ("context of another member", raftpb::ConfChange { node_id: Some(3), ..second() }),
        ("member id 0", add(0, "http://b:1", false)),
        ("removal of the last voter", raftpb::ConfChange { r#type: remove, ..add(1, "http://a:1", false) }),
    ];
    for (name, change) in table {
        let index = machine.store().consistent_index();
        let outcome = machine.conf_change(&change);
        assert!(outcome.result.is_err_and(|error| !error.is_fatal()) && !outcome.to_raft, "{name}");
        assert_eq!(machine.store().members(), &before, "{name}");
        assert_eq!(machine.store().consistent_index(), index + 1, "{name}");
    }
}

#[test]
fn files_of_newer_versions_are_rejected() {
    let disk = MemDisk::new(1);
    let store = open(&disk, &Options::default()).unwrap();
    let mut backend = store.into_backend();
    let version = |backend: &mut backend::Backend, text: &'static str| {
        backend.put(backend::Bucket::Meta, "storageVersion".into(), text.into());
        backend.commit().unwrap();
    };
    version(&mut backend, "3.8.0");
    drop(backend);
    let error = open(&disk, &Options::default()).err().unwrap();
    let error = error.to_string();
    assert!(error.starts_with("version \"3.8.0\" is not supported. "), "{error}");
    assert!(error.contains("'etcdctl downgrade enable 3.7'"), "{error}");

    let disk = MemDisk::new(1);
    let mut backend = open(&disk, &Options::default()).unwrap().into_backend();
    version(&mut backend, "3.7.0");
    drop(backend);
    assert!(open(&disk, &Options::default()).is_ok());
    let emulating = Options { emulated_version: Version::V3_6, ..Options::default() };
    assert!(matches!(open(&disk, &emulating), Err(Error::UnsupportedStorageVersion(Version::V3_7))));
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn corrupt_records_are_reported_with_their_bucket() {
    use backend::Bucket;
    let damages: [(Bucket, &str, &str); 14] = [
        (Bucket::Lease, "12345678", "\u{8}\u{1}"),
        (Bucket::Lease, "12345678", "\u{8}"),
        (Bucket::AuthRoles, "r", "\u{8}"),
        (Bucket::Auth, "authEnabled", "\u{3}"),
        (Bucket::Cluster, "downgrade", r#"{"target-version":"x","enabled":true}"#),
        (Bucket::Meta, "consistent_index", "short"),
        (Bucket::Members, "xyz", "{}"),
        (Bucket::Members, "5", "{"),
        (Bucket::MembersRemoved, "-", "removed"),
        (Bucket::Cluster, "clusterVersion", "three"),
        (Bucket::Cluster, "downgrade", "["),
        (Bucket::Lease, "short", ""),
        (Bucket::AuthUsers, "u", "\u{8}"),
        (Bucket::Alarm, "\u{8}", ""),
    ];
    for (bucket, key, value) in damages {
        let disk = MemDisk::new(1);
        let mut backend = open(&disk, &Options::default()).unwrap().into_backend();
        backend.put(bucket, key.into(), value.into());
        backend.commit().unwrap();
        drop(backend);
        match open(&disk, &Options::default()) {
            Err(Error::Damaged { bucket: named, .. }) => assert_eq!(named, bucket.name()),
            other => panic!("{} {key}: {:?}", bucket.name(), other.err()),
        }
    }
    assert!(v2::decode(b"not json").is_err());
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn consistent_index_of_a_new_file_is_zero_and_not_written() {
    let disk = MemDisk::new(1);
    let mut store = open(&disk, &Options::default()).unwrap();
    assert_eq!((store.consistent_index(), store.consistent_term()), (0, 0));
    store.commit().unwrap();
    let meta = contents(&store).into_iter().filter(|line| line.starts_with("meta/")).count();
    assert_eq!(meta, 0);
    assert!(!store.seal());
    store.apply(Entry { index: 5, term: 3, data: &bytes::Bytes::new() }, |_| false);
    store.commit().unwrap();
    drop(store);
    let store = open(&disk, &Options::default()).unwrap();
    assert_eq!((store.consistent_index(), store.consistent_term()), (5, 3));
    assert_eq!(store.reader().applied_index(), 5);
}

#[test]
fn names_that_are_not_utf8_open_and_can_be_deleted() {
    use backend::Bucket::{AuthRoles, AuthUsers};
    let disk = MemDisk::new(1);
    let mut backend = open(&disk, &Options::default()).unwrap().into_backend();
    backend.put(AuthRoles, b"r\xe9"[..].into(), b"\x0a\x02r\xe9"[..].into());
    backend.put(AuthUsers, b"u\xe9"[..].into(), b"\x0a\x02u\xe9\x1a\x02r\xe9"[..].into());
    backend.commit().unwrap();
    drop(backend);
    let mut store = open(&disk, &Options::default()).unwrap();
    let auth_role_delete = Some(pb::AuthRoleDeleteRequest { role: "r\u{fffd}".into() });
    let request =
        pb::InternalRaftRequest { header: Some(Default::default()), auth_role_delete, ..Default::default() };
    store.apply(Entry { index: 1, term: 1, data: &request.encode_to_vec().into() }, |_| false);
    assert_eq!(store.backend().get(AuthRoles, b"r\xe9").unwrap(), None);
    assert_eq!(store.backend().get(AuthUsers, b"u\xe9").unwrap().unwrap(), b"\x0a\x02u\xe9"[..]);
}

#[test]
fn member_claims_only_its_own_alarm_and_only_if_it_is_raised() {
    for (raised, claimed, owns) in [(1, 1, true), (2, 1, false), (2, 2, false)] {
        let mut machine = Machine::new(Options { member_id: 1, ..Options::default() });
        let (action, alarm) =
            (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
        let alarm = Some(pb::AlarmRequest { action, member_id: raised, alarm });
        machine.request(&pb::InternalRaftRequest {
            header: Some(Default::default()),
            alarm,
            ..Default::default()
        });
        assert!(!machine.store().reader().owns_nospace());
        machine.store().claim_nospace(claimed);
        assert_eq!(machine.store().reader().owns_nospace(), owns, "{raised} {claimed}");
    }
}
