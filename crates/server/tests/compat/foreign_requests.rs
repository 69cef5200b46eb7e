//! Compares the responses to random requests, and the resulting data, between Balsa and Go etcd. The requests are also
//! malformed, so client libraries would refuse to send most of them.
use fixtures::mutate::{Change, groups, mutate_message, nested_txn};
use harness::cluster::Cluster;
use harness::grpc::{CallResult, Connection};
use harness::{Member, Ports, Reference, balsa, go_etcd, long_tests_enabled};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{authpb, lenient, v3electionpb, v3lockpb};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::path::Path;
use std::time::{Duration, Instant};

/// Returns a put within `depth` nested transactions.
fn nested(depth: usize) -> Vec<u8> {
    let put = pb::PutRequest { key: "k".into(), value: depth.to_string().into(), ..Default::default() };
    nested_txn(depth, &put.encode_to_vec())
}

/// Returns the requests that are mutated, for all methods whose responses are deterministic and that do not crash the
/// member.
fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let op = |op| pb::RequestOp { request: Some(op) };
    let put = pb::PutRequest { key: "b".into(), value: "v".into(), prev_kv: true, ..Default::default() };
    let leased = pb::PutRequest { lease: 7, key: "c".into(), ..put.clone() };
    let ignoring_lease = pb::PutRequest { ignore_lease: true, ..put.clone() };
    let delete = pb::DeleteRangeRequest { key: "b".into(), range_end: "c".into(), prev_kv: true };
    let range = pb::RangeRequest { key: "a".into(), range_end: "z".into(), limit: 3, ..Default::default() };
    let compare = pb::Compare {
        result: 1,
        target: 1,
        key: "b".into(),
        range_end: "d".into(),
        target_union: Some(TargetUnion::CreateRevision(3)),
    };
    let inner = pb::TxnRequest {
        compare: vec![compare.clone()],
        success: vec![op(Op::RequestPut(pb::PutRequest { key: "x".into(), ..Default::default() }))],
        failure: vec![op(Op::RequestRange(range.clone()))],
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![
            op(Op::RequestPut(put.clone())),
            op(Op::RequestTxn(inner.clone())),
            op(Op::RequestRange(range.clone())),
        ],
        failure: vec![
            op(Op::RequestDeleteRange(delete.clone())),
            op(Op::RequestTxn(inner)),
            op(Op::RequestPut(leased.clone())),
        ],
    };
    let permission = authpb::Permission { key: "a".into(), range_end: "c".into(), perm_type: 2 };
    let user = pb::AuthUserAddRequest {
        name: "u".into(),
        options: Some(authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    let (name, role) = (|| "u".to_owned(), || "r".to_owned());
    vec![
        ("/etcdserverpb.KV/Range", range.encode_to_vec()),
        ("/etcdserverpb.KV/Put", put.encode_to_vec()),
        ("/etcdserverpb.KV/Put", leased.encode_to_vec()),
        ("/etcdserverpb.KV/Put", ignoring_lease.encode_to_vec()),
        ("/etcdserverpb.KV/DeleteRange", delete.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", txn.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", txn.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", nested(60)),
        ("/etcdserverpb.KV/Compact", pb::CompactionRequest { revision: 2, physical: true }.encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseGrant", pb::LeaseGrantRequest { ttl: 3000, id: 7 }.encode_to_vec()),
        ("/etcdserverpb.Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: 7 }.encode_to_vec()),
        (
            "/etcdserverpb.Lease/LeaseTimeToLive",
            pb::LeaseTimeToLiveRequest { id: 7, keys: true }.encode_to_vec(),
        ),
        ("/etcdserverpb.Lease/LeaseKeepAlive", pb::LeaseKeepAliveRequest { id: 7 }.encode_to_vec()),
        ("/etcdserverpb.Auth/UserAdd", user.encode_to_vec()),
        ("/etcdserverpb.Auth/UserGet", pb::AuthUserGetRequest { name: name() }.encode_to_vec()),
        ("/etcdserverpb.Auth/UserDelete", pb::AuthUserDeleteRequest { name: name() }.encode_to_vec()),
        ("/etcdserverpb.Auth/UserList", pb::AuthUserListRequest {}.encode_to_vec()),
        (
            "/etcdserverpb.Auth/UserGrantRole",
            pb::AuthUserGrantRoleRequest { user: name(), role: role() }.encode_to_vec(),
        ),
        (
            "/etcdserverpb.Auth/UserRevokeRole",
            pb::AuthUserRevokeRoleRequest { name: name(), role: role() }.encode_to_vec(),
        ),
        ("/etcdserverpb.Auth/RoleAdd", pb::AuthRoleAddRequest { name: role() }.encode_to_vec()),
        ("/etcdserverpb.Auth/RoleGet", pb::AuthRoleGetRequest { role: role() }.encode_to_vec()),
        ("/etcdserverpb.Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: role() }.encode_to_vec()),
        ("/etcdserverpb.Auth/RoleList", pb::AuthRoleListRequest {}.encode_to_vec()),
        (
            "/etcdserverpb.Auth/RoleGrantPermission",
            pb::AuthRoleGrantPermissionRequest { name: role(), perm: Some(permission) }.encode_to_vec(),
        ),
        (
            "/etcdserverpb.Auth/RoleRevokePermission",
            pb::AuthRoleRevokePermissionRequest { role: role(), key: "a".into(), range_end: "c".into() }
                .encode_to_vec(),
        ),
        (
            "/etcdserverpb.Auth/Authenticate",
            pb::AuthenticateRequest { name: name(), password: "p".into() }.encode_to_vec(),
        ),
        ("/etcdserverpb.Auth/AuthStatus", pb::AuthStatusRequest {}.encode_to_vec()),
        ("/etcdserverpb.Cluster/MemberList", pb::MemberListRequest { linearizable: true }.encode_to_vec()),
        ("/etcdserverpb.Cluster/MemberPromote", pb::MemberPromoteRequest { id: 9 }.encode_to_vec()),
        ("/etcdserverpb.Cluster/MemberRemove", pb::MemberRemoveRequest { id: 9 }.encode_to_vec()),
        (
            "/etcdserverpb.Maintenance/Alarm",
            pb::AlarmRequest { member_id: 9, ..Default::default() }.encode_to_vec(),
        ),
        ("/v3lockpb.Lock/Unlock", v3lockpb::UnlockRequest { key: "b".into() }.encode_to_vec()),
        ("/v3electionpb.Election/Leader", v3electionpb::LeaderRequest { name: "b".into() }.encode_to_vec()),
    ]
}

/// Returns a random request.
fn request(
    random: &mut StdRng,
    seeds: &[(&'static str, Vec<u8>)],
    change: Change,
) -> (&'static str, Vec<u8>) {
    let (method, seed) = &seeds[random.random_range(0..seeds.len())];
    let count = random.random_range(0..4);
    let bytes = mutate_message(&mut || random.random(), seed, count, change);
    // Prevents leases from expiring, because servers would do this at different times.
    let has_short_ttl = |r: pb::LeaseGrantRequest| r.ttl < 600;
    let is_short_lease = *method == "/etcdserverpb.Lease/LeaseGrant"
        && lenient::decode(bytes.clone().into()).is_ok_and(has_short_ttl);
    (method, if is_short_lease { seed.clone() } else { bytes })
}

/// Returns all data that is visible to clients, without differences that are expected.
async fn contents(connection: &Connection) -> String {
    let mut all = String::new();
    // Disarms alarms, which would prevent reads.
    for alarm in [1, 2] {
        for member_id in [0, 1, 2, 5, 9, 10, 300] {
            let clear = pb::AlarmRequest { action: 2, member_id, alarm }.encode_to_vec();
            connection.try_bytes("/etcdserverpb.Maintenance/Alarm", &clear).await.expect("a response");
        }
    }
    let range = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let response =
        connection.try_bytes("/etcdserverpb.KV/Range", &range.encode_to_vec()).await.expect("a response");
    let mut found: pb::RangeResponse = response.message();
    all += &format!("{} {:?}\n", found.header.take().map_or(0, |header| header.revision), found.kvs);
    let users = connection.try_bytes("/etcdserverpb.Auth/UserList", &[]).await.expect("a response");
    all += &format!("{:?}\n", users.message::<pb::AuthUserListResponse>().users);
    let roles = connection.try_bytes("/etcdserverpb.Auth/RoleList", &[]).await.expect("a response");
    // Only newer versions return the permissions of the role `root`.
    let roles = roles.message::<pb::AuthRoleListResponse>().roles;
    for role in roles.into_iter().filter(|role| role != "root") {
        let get = pb::AuthRoleGetRequest { role: role.clone() }.encode_to_vec();
        let response = connection.try_bytes("/etcdserverpb.Auth/RoleGet", &get).await.expect("a response");
        all += &format!("{role} {:?}\n", response.message::<pb::AuthRoleGetResponse>().perm);
    }
    all
}

fn start(binary: &Path, dir: &Path, ports: Ports, more: &[String]) -> Member {
    let low_bcrypt_cost = ["--bcrypt-cost=4".to_owned()];
    Member::start(binary, dir, ports, &[&low_bcrypt_cost, more].concat())
}

/// Sends the same random requests to both servers, which start empty. Returns the number of compared responses.
#[allow(clippy::print_stdout, reason = "shown if the test fails")]
async fn compare_run(reference: &Reference, seed: u64, requests: usize) -> usize {
    let is_3_7 = reference.version() == "3.7";
    // Older versions refuse unexpected wire types.
    let change = if is_3_7 { Change::Encoding } else { Change::Values };
    let dir = tempfile::tempdir().expect("a directory");
    let go_etcd = start(&reference.etcd, &dir.path().join("go"), Ports::free(), &[]);
    let ours = start(&balsa(), &dir.path().join("balsa"), Ports::free(), &reference.emulation_flags());
    let go_connection = Connection::open(go_etcd.ports.client).await;
    let connection = Connection::open(ours.ports.client).await;
    let (mut random, seeds) = (StdRng::seed_from_u64(seed), seeds());
    for compared in 0..requests {
        let (method, bytes) = request(&mut random, &seeds, change);
        // Versions differ in the ranges that a permission can have.
        if !is_3_7 && method.ends_with("/RoleGrantPermission") {
            continue;
        }
        let describe = || format!("seed {seed}, request {compared}: {method} {}", shorten(&bytes));
        let response = connection.try_bytes(method, &bytes).await;
        let response = response.unwrap_or_else(|| panic!("{}: no response\n{}", describe(), ours.log_tail()));
        let Some(expected) = call(&go_connection, method, &bytes).await else {
            // Some requests crash Go etcd.
            println!("{}: Go etcd does not respond, Balsa {response:?}", describe());
            contents(&connection).await;
            return compared;
        };
        let same = |a: &CallResult, b: &CallResult| {
            a.end.code == b.end.code && (a.end.text == b.end.text || !is_3_7)
        };
        assert!(same(&response, &expected), "{}\nBalsa: {response:?}\nGo: {expected:?}", describe());
    }
    assert_eq!(contents(&connection).await, contents(&go_connection).await, "seed {seed}");
    requests
}

/// Sends a request to a member that may run Go etcd. Version 3.5 can drop a member change that follows another one
/// immediately, and then never responds. Therefore such a request is repeated.
async fn call(connection: &Connection, method: &str, bytes: &[u8]) -> Option<CallResult> {
    if method.starts_with("/etcdserverpb.Cluster/")
        && let Ok(Some(response)) =
            tokio::time::timeout(Duration::from_secs(10), connection.try_bytes(method, bytes)).await
    {
        return Some(response);
    }
    connection.try_bytes(method, bytes).await
}

fn shorten(bytes: &[u8]) -> String {
    let text = bytes.escape_ascii().to_string();
    if text.len() > 2000 { format!("{}... ({} bytes)", &text[..2000], bytes.len()) } else { text }
}

fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Runtime::new().expect("a runtime").block_on(work)
}

#[test]
#[ignore = "external: Go etcd"]
fn random_requests_have_the_same_results_as_in_go_etcd() {
    let reference = go_etcd();
    let (start, mut seed) =
        (Instant::now(), std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a seed")));
    let mut compared = run(compare_run(reference, seed, 300));
    while long_tests_enabled() && start.elapsed() < Duration::from_secs(600) {
        seed += 1;
        compared += run(compare_run(reference, seed, 1500));
    }
    println!("{compared} responses compared");
    assert!(compared > 100, "only {compared} responses compared");
}

#[test]
#[ignore = "external: Go etcd"]
fn nested_txns_have_the_same_results_as_in_go_etcd() {
    let reference = go_etcd();
    // Uses the same ports for both servers, so that the ids in responses have the same length.
    let ports = Ports::free();
    let transcript = |binary: &Path, more: &[String]| {
        let dir = tempfile::tempdir().expect("a directory");
        let member = start(binary, &dir.path().join("data"), ports, more);
        run(async {
            let connection = Connection::open(member.ports.client).await;
            let mut all = Vec::new();
            for depth in [1, 2, 48, 49, 100, 127, 128, 129, 256, 257, 1000, 4000] {
                let message = nested(depth);
                let ended = connection.try_bytes("/etcdserverpb.KV/Txn", &message).await.expect("a response");
                let lens: Vec<usize> = ended.messages.iter().map(|message| message.len()).collect();
                all.push((depth, ended.end.code, ended.end.text, lens));
            }
            all
        })
    };
    let go = transcript(&reference.etcd, &[]);
    assert_eq!(go.iter().filter(|(_, code, ..)| *code == 0).count(), 7, "{go:?}");
    assert_eq!(transcript(&balsa(), &reference.emulation_flags()), go);
}

/// Sends random requests to all members of a cluster, which must stay consistent and be able to restart. After each
/// round, one of the first `restartable` members is killed and restarted.
fn assert_members_stay_consistent(
    mut cluster: Cluster,
    rounds: usize,
    restartable: usize,
    change: Change,
    skips: impl Fn(&str, &[u8]) -> bool,
) {
    let (mut random, seeds) = (StdRng::seed_from_u64(5), seeds());
    for round in 0..rounds {
        let ports: Vec<u16> = cluster.members.iter().map(|node| node.ports.client).collect();
        run(async {
            let mut connections = Vec::new();
            for port in ports {
                connections.push(Connection::open(port).await);
            }
            for n in 0..200 {
                let (method, bytes) = request(&mut random, &seeds, change);
                if !skips(method, &bytes) {
                    let response = call(&connections[n % 3], method, &bytes).await;
                    let log = || cluster.members[n % 3].log_tail();
                    assert!(
                        response.is_some(),
                        "round {round}, member {}: no response to {method} {}\n{}",
                        n % 3,
                        shorten(&bytes),
                        log()
                    );
                }
            }
            // Protobuf groups that are within the nesting limit in a request, but exceed it in a Raft entry, used to
            // crash clusters.
            let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
            for depth in [99, 100, 5000] {
                let message = [&delete[..], &groups(depth)].concat();
                let response = connections[1]
                    .try_bytes("/etcdserverpb.KV/DeleteRange", &message)
                    .await
                    .expect("a response");
                assert_eq!(response.end.code, 0, "{depth} groups: {}", response.end.text);
            }
            contents(&connections[0]).await;
        });
        // As in etcd, the hash at a revision that was just compacted differs after a restart.
        cluster.ctl(0, &["put", "last", "1"]);
        cluster.wait_converged();
        let at = round % restartable;
        cluster.kill(at);
        cluster.restart(at);
        cluster.ctl(0, &["put", "last", "2"]);
        cluster.wait_converged();
    }
}

#[test]
fn three_members_stay_consistent_with_random_requests() {
    let rounds = if long_tests_enabled() { 40 } else { 1 };
    assert_members_stay_consistent(
        Cluster::start_balsa(3, &["--bcrypt-cost=4"]),
        rounds,
        3,
        Change::Encoding,
        |_, _| false,
    );
}

#[test]
#[ignore = "external: Go etcd"]
fn member_in_a_go_cluster_stays_consistent_with_random_requests() {
    let reference = go_etcd();
    let (go, ours) = (reference.etcd.as_path(), balsa());
    let mut cluster = Cluster::unstarted(&[&ours, go, go], &["--bcrypt-cost=4"]);
    cluster.members[0].flags.extend(reference.emulation_flags());
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    // Invalid alarms and long names crash members of Go etcd, and a compaction to revision 0 makes them return an old
    // hash.
    let skips = |method: &str, bytes: &[u8]| {
        method.ends_with("/Alarm") || method.ends_with("/Compact") || bytes.len() > 32_768
    };
    let change = if reference.version() == "3.7" { Change::Encoding } else { Change::Values };
    // With these requests, a restarted member of Go etcd 3.5.1 diverges, even in a cluster without Balsa.
    let restartable = if reference.version() == "3.7" { 3 } else { 1 };
    let rounds = if long_tests_enabled() { 20 } else { 1 };
    assert_members_stay_consistent(cluster, rounds, restartable, change, skips);
}
