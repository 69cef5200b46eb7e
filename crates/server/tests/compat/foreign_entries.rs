//! Committed entries with arbitrary content, from another member or in an existing log. Members must continue, stay
//! consistent, and be able to restart.
use bytes::Bytes;
use cluster::http;
use fixtures::mutate::{Change, groups, mutate_message, nested_txn, put_bytes};
use harness::cluster::Cluster;
use harness::server::{Server, eventually};
use harness::{Ports, long_tests_enabled};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{membershippb as mpb, raftpb};
use raft::{Entry, EntryKind, HardState, Index, MemberId};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::path::Path;
use std::sync::Arc;

fn internal(request: pb::InternalRaftRequest) -> Vec<u8> {
    let header = Some(pb::RequestHeader { id: 1 << 50, ..Default::default() });
    pb::InternalRaftRequest { header, ..request }.encode_to_vec()
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: "v".into(), ..Default::default() }
}

fn change(kind: i32, id: u64, context: &str) -> Vec<u8> {
    let context = Some(Bytes::copy_from_slice(context.as_bytes()));
    raftpb::ConfChange { id: Some(1 << 51), r#type: Some(kind), node_id: Some(id), context }.encode_to_vec()
}

/// Returns an entry with nested transactions.
fn nested(levels: usize) -> Vec<u8> {
    let mut entry = internal(Default::default());
    put_bytes(&mut entry, 6, &nested_txn(levels, &put("deep").encode_to_vec()));
    entry
}

/// Returns entries that used to crash members of Balsa or etcd, again after each restart.
fn crashing_entries() -> Vec<(&'static str, EntryKind, Vec<u8>)> {
    use EntryKind::{ConfChange, ConfChangeV2, Normal};
    let empty_op = pb::TxnRequest { success: vec![pb::RequestOp::default()], ..Default::default() };
    let role = pb::AuthRoleAddRequest { name: "r".repeat(32_769) };
    let user = pb::AuthUserAddRequest { name: "u".repeat(32_769), ..Default::default() };
    let version = mpb::ClusterVersionSetRequest { ver: "new".into() };
    let attributes = mpb::ClusterMemberAttrSetRequest { member_id: 77, ..Default::default() };
    let mut wrong_type =
        internal(pb::InternalRaftRequest { put: Some(put("wrong type")), ..Default::default() });
    // The key as an integer, after the valid key.
    wrong_type.extend([4 << 3 | 2, 2, 1 << 3, 5]);
    let request = |request| internal(request);
    vec![
        ("no message", Normal, vec![0xff; 9]),
        ("no request", Normal, internal(Default::default())),
        (
            "no header",
            Normal,
            pb::InternalRaftRequest { put: Some(put("x")), ..Default::default() }.encode_to_vec(),
        ),
        (
            "unknown groups",
            Normal,
            [
                internal(pb::InternalRaftRequest { put: Some(put("groups")), ..Default::default() }),
                groups(5000),
            ]
            .concat(),
        ),
        ("a known field of the wrong type", Normal, wrong_type),
        ("a deep txn", Normal, nested(4999)),
        (
            "an operation without content",
            Normal,
            request(pb::InternalRaftRequest { txn: Some(empty_op), ..Default::default() }),
        ),
        (
            "a long role",
            Normal,
            request(pb::InternalRaftRequest { auth_role_add: Some(role), ..Default::default() }),
        ),
        (
            "a long user",
            Normal,
            request(pb::InternalRaftRequest { auth_user_add: Some(user), ..Default::default() }),
        ),
        (
            "no version",
            Normal,
            request(pb::InternalRaftRequest { cluster_version_set: Some(version), ..Default::default() }),
        ),
        (
            "no such member",
            Normal,
            request(pb::InternalRaftRequest {
                cluster_member_attr_set: Some(attributes),
                ..Default::default()
            }),
        ),
        ("no conf change", ConfChange, vec![0xff; 9]),
        ("an unknown conf change", ConfChange, change(9, 5, "{}")),
        (
            "a learner that nobody can reach",
            ConfChange,
            change(3, 77, "{\"id\":77,\"peerURLs\":[\"nowhere\"],\"isLearner\":true}"),
        ),
        ("a conf change without a member", ConfChange, change(0, 0, "{\"id\":0}")),
        ("a conf change without context", ConfChange, change(0, 5, "")),
        (
            "a conf change of another member",
            ConfChange,
            change(0, 5, "{\"id\":6,\"peerURLs\":[\"http://a:1\"]}"),
        ),
        ("a conf change of the second form", ConfChangeV2, raftpb::ConfChangeV2::default().encode_to_vec()),
    ]
}

/// Appends committed entries to the log of a stopped member.
fn append(data_dir: &Path, new: impl IntoIterator<Item = (EntryKind, Vec<u8>)>) {
    let (disk, dir): (Arc<dyn disk::Disk>, _) = (Arc::new(disk::OsDisk), data_dir.join("member/wal"));
    let newest = wal::snapshot_records(&*disk, &dir).expect("a log").pop().unwrap_or_default();
    let (mut log, replay) = wal::Wal::open(disk, &dir, &newest, wal::Options::default()).expect("a log");
    let last = replay.entries.last().expect("entries").clone();
    let entry = |(at, (kind, data)): (usize, (EntryKind, Vec<u8>))| Entry {
        index: Index(last.index.0 + 1 + at as u64),
        term: last.term,
        kind,
        data: data.into(),
    };
    let entries: Vec<_> = new.into_iter().enumerate().map(entry).collect();
    let commit = entries.last().map_or(last.index, |entry| entry.index);
    let state = HardState { term: last.term, vote: MemberId::NONE, ..replay.hard_state };
    log.append(Some(&HardState { commit, ..state }), &entries).expect("written");
    log.sync().and_then(|()| log.close()).expect("synced");
}

#[test]
fn member_starts_with_entries_that_cannot_be_executed() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("m");
    let server = Server::start(&data_dir, &[]);
    server.ctl_ok(&["put", "before", "1"]);
    drop(server);
    append(&data_dir, crashing_entries().into_iter().map(|(_, kind, data)| (kind, data)));
    let put = pb::InternalRaftRequest { put: Some(put("behind")), ..Default::default() };
    append(&data_dir, [(EntryKind::Normal, internal(put))]);
    let mut hashes = Vec::new();
    // At the second start, the entries are already in the database, or in the log again.
    for _ in 0..2 {
        let server = Server::start(&data_dir, &[]);
        let keys = server.ctl_ok(&["get", "", "--prefix", "--keys-only"]);
        let keys: Vec<_> = keys.lines().filter(|line| !line.is_empty()).collect();
        assert_eq!(keys, ["before", "behind", "deep", "groups", "wrong type"], "{}", server.log());
        server.wait_log("skipped a committed entry that no member can execute");
        assert_eq!(server.ctl_ok(&["member", "list"]).lines().count(), 2, "itself and the learner");
        hashes.push(server.ctl_ok(&["endpoint", "hashkv"]).split(", ").nth(1).map(str::to_owned));
    }
    assert_eq!(hashes[0], hashes[1]);
}

#[test]
fn random_entries_have_the_same_result_at_each_start() {
    let dir = tempfile::tempdir().unwrap();
    let (data_dir, ports) = (dir.path().join("m"), Ports::free());
    let start = || Server::spawn(&data_dir, ports, &[]).wait_healthy();
    drop(start());
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = StdRng::seed_from_u64(seed);
    for round in 0..if long_tests_enabled() { 100 } else { 1 } {
        let log: Vec<_> = (0..150).map(|_| proposal(&mut random)).collect();
        append(&data_dir, log);
        let state = || {
            let server = start();
            [
                &["get", "", "--prefix", "-w", "fields"][..],
                &["member", "list"],
                &["role", "list"],
                &["user", "list"],
            ]
            .map(|args| without_term(&server.ctl(args, "").out))
        };
        assert_eq!(state(), state(), "seed {seed}, round {round}");
    }
}

/// Removes the Raft term from the output, because it increases with each start.
fn without_term(out: &[u8]) -> String {
    let text = String::from_utf8_lossy(out);
    text.lines().filter(|line| !line.starts_with("\"RaftTerm\"")).map(|line| format!("{line}\n")).collect()
}

/// Returns a random entry. Does not remove existing members.
fn proposal(random: &mut StdRng) -> (EntryKind, Vec<u8>) {
    let known = crashing_entries();
    let (_, kind, data) = &known[random.random_range(0..known.len())];
    if random.random_ratio(1, 8) {
        return (*kind, data.clone());
    }
    let op = |op| pb::RequestOp { request: Some(op) };
    let key = ["a", "b", "c"][random.random_range(0..3)];
    let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: true };
    let txn = pb::TxnRequest {
        success: vec![op(Op::RequestPut(put(key))), op(Op::RequestDeleteRange(delete.clone()))],
        ..Default::default()
    };
    let data = internal(match random.random_range(0..7) {
        0 | 1 => pb::InternalRaftRequest { put: Some(put(key)), ..Default::default() },
        2 => pb::InternalRaftRequest { delete_range: Some(delete), ..Default::default() },
        3 | 4 => pb::InternalRaftRequest { txn: Some(txn), ..Default::default() },
        5 => pb::InternalRaftRequest {
            auth_role_add: Some(pb::AuthRoleAddRequest { name: key.into() }),
            ..Default::default()
        },
        _ => pb::InternalRaftRequest {
            lease_grant: Some(pb::LeaseGrantRequest { id: 5, ttl: 9000 }),
            ..Default::default()
        },
    });
    let count = random.random_range(0..4);
    (EntryKind::Normal, mutate_message(&mut || random.random(), &data, count, Change::Encoding))
}

/// Sends entries to a member in the same way as another member forwards proposals.
fn forward(cluster: &Cluster, ids: &[u64], (from, to): (usize, usize), entries: Vec<(EntryKind, Vec<u8>)>) {
    let entry = |(kind, data): (EntryKind, Vec<u8>)| raftpb::Entry {
        r#type: Some(kind as i32),
        data: Some(data.into()),
        ..Default::default()
    };
    let entries = entries.into_iter().map(entry).collect();
    let message = raftpb::Message {
        r#type: Some(2),
        to: Some(ids[to]),
        from: Some(ids[from]),
        entries,
        ..Default::default()
    };
    let body = message.encode_to_vec();
    let port = cluster.members[to].ports.peer;
    let cluster_id = http::cluster_id(port).expect("an id");
    let request = http::Request::new("POST", "/raft").peer(&cluster_id, &format!("{:x}", ids[from]));
    let response = request.send(port, &body).expect("a response");
    assert_eq!(response.status, 204, "{}", response.text());
}

#[test]
fn members_survive_arbitrary_forwarded_proposals() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    let ids: Vec<_> =
        (0..3).map(|at| u64::from_str_radix(&cluster.member_id(at), 16).expect("an id")).collect();
    let mut random = StdRng::seed_from_u64(9);
    for round in 0..if long_tests_enabled() { 60 } else { 1 } {
        let (leader, follower) = (cluster.leader(), cluster.follower());
        let all = || crashing_entries().into_iter().map(|(_, kind, data)| (kind, data)).collect();
        forward(&cluster, &ids, (follower, leader), all());
        // A follower forwards them to the leader.
        forward(&cluster, &ids, (leader, follower), all());
        let more = (0..200).map(|_| proposal(&mut random)).collect();
        forward(&cluster, &ids, (follower, leader), more);
        cluster.ctl(follower, &["put", "after", "1"]);
        cluster.wait_converged();
        for at in 0..3 {
            assert!(cluster.is_running(at), "round {round}: {}", cluster.logs());
        }
        cluster.kill(round % 3);
        cluster.restart(round % 3);
        cluster.wait_converged();
    }
    let dropped = "dropped an invalid forwarded proposal";
    eventually(dropped, || (0..3).any(|at| cluster.log(at).contains(dropped)));
}
