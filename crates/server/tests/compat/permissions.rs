//! Permissions: the result of each method for each kind of user, compared with a table.
//!
//! The table contains the results of etcd 3.7.1. Balsa must have the same results on the leader and on followers, with
//! signed and with simple tokens. The table is also compared with Go etcd: version 3.7 must match it, and older
//! versions must match the results of 3.5 where the table lists them. The JSON gateway has the same
//! results as gRPC.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use harness::cluster::Cluster;
use harness::grpc::{CallStatus, Connection, Transport};
use harness::{Member, Ports, balsa, go_etcd, long_tests_enabled, servers_3_7};
use prost::Message;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{v3electionpb as election, v3lockpb as lock};

/// Kinds of users; each is a column of the table.
///
/// `none` sends no token, and `bad` an invalid one. `old` and `old root` logged in before the last change of the auth
/// store, and the user `gone` has been deleted. `read`, `write` and `both` have these permissions for the keys from `k`
/// to `l`. `all` may read and write all keys from `k` on, `one` only `k1`, and `bare` has no role.
const CALLERS: [&str; 12] =
    ["none", "bad", "old", "gone", "bare", "read", "write", "both", "all", "one", "old root", "root"];

/// `.` permitted, `d` permission denied, `e` user name is empty, `i` invalid auth token, `n` user name not found, `o`
/// revision of auth store is old. The result of etcd 3.5 follows after `|` if it differs.
const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/permissions.txt");

const ERROR_LETTERS: [(&str, char); 5] = [
    ("permission denied", 'd'),
    ("user name is empty", 'e'),
    ("invalid auth token", 'i'),
    ("user name not found", 'n'),
    (" is old", 'o'),
];

/// This request crashes Go etcd: 3.7.1 if root sends it, 3.5 for all users.
const KILLS_GO: &str = "Maintenance/Alarm unknown action";

/// A request without permanent changes, or whose changes [`Calls::restore`] reverts.
struct Case {
    name: String,
    path: &'static str,
    request: Vec<u8>,
}

/// A message that is already encoded.
#[derive(Debug, Default)]
struct Raw(Vec<u8>);

impl Message for Raw {
    fn encode_raw(&self, buf: &mut impl bytes::BufMut) {
        buf.put_slice(&self.0);
    }
    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: prost::encoding::WireType,
        buf: &mut impl bytes::Buf,
        context: prost::encoding::DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        prost::encoding::skip_field(wire_type, tag, buf, context)
    }
    fn encoded_len(&self) -> usize {
        self.0.len()
    }
    fn clear(&mut self) {}
}

fn range(key: &'static str, end: &'static str) -> pb::RangeRequest {
    pb::RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn put(key: &'static str, lease: i64, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: "v".into(), lease, prev_kv, ..Default::default() }
}

fn delete(key: &'static str, end: &'static str, prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv }
}

fn txn(compare: &[&'static str], success: &[Op], failure: &[Op]) -> pb::TxnRequest {
    let ops = |ops: &[Op]| ops.iter().map(|op| pb::RequestOp { request: Some(op.clone()) }).collect();
    let exists = |key: &&'static str| pb::Compare {
        key: (*key).into(),
        result: pb::compare::CompareResult::Greater.into(),
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: compare.iter().map(exists).collect(),
        success: ops(success),
        failure: ops(failure),
    }
}

fn watch(key: &'static str, end: &'static str) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: key.into(), range_end: end.into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

fn alarm(action: i32) -> pb::AlarmRequest {
    pb::AlarmRequest { action, ..Default::default() }
}

fn campaign(name: &'static str, lease: i64) -> election::CampaignRequest {
    election::CampaignRequest { name: name.into(), value: "v".into(), lease }
}

fn leader_key(key: &'static str) -> Option<election::LeaderKey> {
    Some(election::LeaderKey { name: "k2".into(), key: key.into(), rev: 1, lease: ELECTIONS[0].1 })
}

/// Leases of `k1`, without keys, of `other`, of locks, and of candidates.
const ON_K1: i64 = 1;
const ON_NOTHING: i64 = 2;
const ON_OTHER: i64 = 3;
const LOCKS: [(&str, i64); 2] = [("k1", 4), ("other", 5)];
const ELECTIONS: [(&str, i64); 2] = [("k2", 6), ("other2", 7)];

fn cases(peer_url: &str) -> Vec<Case> {
    let mut cases = Vec::new();
    let mut add = |path: &'static str, what: &str, request: Vec<u8>| {
        let method = path.rsplit_once('.').expect("a package").1;
        let name = format!("{method} {what}").trim_end().to_owned();
        cases.push(Case { name, path, request });
    };
    macro_rules! case {
        ($path:literal, $what:expr, $request:expr) => {
            add($path, $what, $request.encode_to_vec())
        };
    }
    for (what, key, end) in [
        ("k1", "k1", ""),
        ("k..l", "k", "l"),
        ("k..m", "k", "m"),
        ("k..", "k", "\0"),
        ("other", "other", ""),
        ("everything", "\0", "\0"),
    ] {
        case!("/etcdserverpb.KV/Range", what, range(key, end));
        case!("/etcdserverpb.KV/RangeStream", what, range(key, end));
        case!("/etcdserverpb.Watch/Watch", what, watch(key, end));
    }
    for (what, request) in [
        ("k1", put("k1", ON_K1, false)),
        ("k1, previous", put("k1", ON_K1, true)),
        ("k1 to the lease of other", put("k1", ON_OTHER, false)),
        ("other", put("other", ON_OTHER, false)),
        ("other to the lease of k1", put("other", ON_K1, false)),
    ] {
        case!("/etcdserverpb.KV/Put", what, request);
        case!(
            "/etcdserverpb.KV/Txn",
            &format!("put {what}"),
            txn(&[], &[Op::RequestPut(request.clone())], &[])
        );
    }
    for (what, request) in [
        ("k9", delete("k9", "", false)),
        ("k9, previous", delete("k9", "", true)),
        ("k9..n", delete("k9", "n", false)),
        ("x", delete("x", "", false)),
    ] {
        case!("/etcdserverpb.KV/DeleteRange", what, request);
        let op = Op::RequestDeleteRange(request.clone());
        case!("/etcdserverpb.KV/Txn", &format!("delete {what}"), txn(&[], &[op], &[]));
    }
    let get = |key| Op::RequestRange(range(key, ""));
    for (what, request) in [
        ("of nothing", txn(&[], &[], &[])),
        ("compare k1", txn(&["k1"], &[], &[])),
        ("compare other", txn(&["other"], &[], &[])),
        ("compare other, put", txn(&["other"], &[Op::RequestPut(put("k1", ON_K1, false))], &[])),
        ("get k1, else other", txn(&["k1"], &[get("k1")], &[get("other")])),
        ("nested get other", txn(&[], &[Op::RequestTxn(txn(&["k1"], &[], &[get("other")]))], &[])),
        (
            "nested put other",
            txn(
                &["k1"],
                &[],
                &[Op::RequestTxn(txn(&[], &[Op::RequestPut(put("other", ON_OTHER, false))], &[]))],
            ),
        ),
    ] {
        case!("/etcdserverpb.KV/Txn", what, request);
    }
    case!("/etcdserverpb.KV/Compact", "", pb::CompactionRequest { revision: 1, physical: false });

    case!("/etcdserverpb.Lease/LeaseGrant", "", pb::LeaseGrantRequest { id: 9, ttl: 6000 });
    case!("/etcdserverpb.Lease/LeaseLeases", "", pb::LeaseLeasesRequest {});
    for (what, id) in [("of k1", ON_K1), ("of nothing", ON_NOTHING), ("of other", ON_OTHER), ("unknown", 99)]
    {
        case!("/etcdserverpb.Lease/LeaseRevoke", what, pb::LeaseRevokeRequest { id });
        case!("/etcdserverpb.Lease/LeaseKeepAlive", what, pb::LeaseKeepAliveRequest { id });
        case!("/etcdserverpb.Lease/LeaseTimeToLive", what, pb::LeaseTimeToLiveRequest { id, keys: false });
        let what = format!("{what}, keys");
        case!("/etcdserverpb.Lease/LeaseTimeToLive", &what, pb::LeaseTimeToLiveRequest { id, keys: true });
    }

    let peer_ur_ls = vec![peer_url.to_owned()];
    let (id, is_learner) = (1, false);
    let added = pb::MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner };
    case!("/etcdserverpb.Cluster/MemberAdd", "", added);
    case!("/etcdserverpb.Cluster/MemberRemove", "", pb::MemberRemoveRequest { id });
    case!(
        "/etcdserverpb.Cluster/MemberUpdate",
        "",
        pb::MemberUpdateRequest { id, peer_ur_ls: peer_ur_ls.clone() }
    );
    case!("/etcdserverpb.Cluster/MemberPromote", "", pb::MemberPromoteRequest { id });
    case!("/etcdserverpb.Cluster/MemberList", "", pb::MemberListRequest { linearizable: false });
    case!("/etcdserverpb.Cluster/MemberList", "linearizable", pb::MemberListRequest { linearizable: true });

    for (action, what) in ["get", "activate", "deactivate", "unknown action"].into_iter().enumerate() {
        case!("/etcdserverpb.Maintenance/Alarm", what, alarm(action as i32));
    }
    case!("/etcdserverpb.Maintenance/Status", "", pb::StatusRequest {});
    case!("/etcdserverpb.Maintenance/Defragment", "", pb::DefragmentRequest {});
    case!("/etcdserverpb.Maintenance/Hash", "", pb::HashRequest {});
    case!("/etcdserverpb.Maintenance/HashKV", "", pb::HashKvRequest { revision: 0 });
    case!("/etcdserverpb.Maintenance/Snapshot", "", pb::SnapshotRequest {});
    case!("/etcdserverpb.Maintenance/MoveLeader", "", pb::MoveLeaderRequest { target_id: 1 });
    case!("/etcdserverpb.Maintenance/Downgrade", "", pb::DowngradeRequest { action: 0, version: "x".into() });

    let user = |name: &str| name.to_owned();
    case!("/etcdserverpb.Auth/AuthEnable", "", pb::AuthEnableRequest {});
    case!("/etcdserverpb.Auth/AuthStatus", "", pb::AuthStatusRequest {});
    let wrong = pb::AuthenticateRequest { name: user("both"), password: "wrong".into() };
    case!("/etcdserverpb.Auth/Authenticate", "", wrong);
    let existing = pb::AuthUserAddRequest { name: user("both"), password: "p".into(), ..Default::default() };
    case!("/etcdserverpb.Auth/UserAdd", "", existing);
    case!("/etcdserverpb.Auth/UserGet", "both", pb::AuthUserGetRequest { name: user("both") });
    case!("/etcdserverpb.Auth/UserGet", "root", pb::AuthUserGetRequest { name: user("root") });
    case!("/etcdserverpb.Auth/UserList", "", pb::AuthUserListRequest {});
    case!("/etcdserverpb.Auth/UserDelete", "", pb::AuthUserDeleteRequest { name: user("root") });
    let unknown =
        pb::AuthUserChangePasswordRequest { name: user("x"), password: "p".into(), ..Default::default() };
    case!("/etcdserverpb.Auth/UserChangePassword", "", unknown);
    let already_granted = pb::AuthUserGrantRoleRequest { user: user("both"), role: "both".into() };
    case!("/etcdserverpb.Auth/UserGrantRole", "", already_granted);
    let root_role = pb::AuthUserRevokeRoleRequest { name: user("root"), role: "root".into() };
    case!("/etcdserverpb.Auth/UserRevokeRole", "", root_role);
    case!("/etcdserverpb.Auth/RoleAdd", "", pb::AuthRoleAddRequest { name: "both".into() });
    case!("/etcdserverpb.Auth/RoleGet", "both", pb::AuthRoleGetRequest { role: "both".into() });
    case!("/etcdserverpb.Auth/RoleGet", "root", pb::AuthRoleGetRequest { role: "root".into() });
    case!("/etcdserverpb.Auth/RoleList", "", pb::AuthRoleListRequest {});
    case!("/etcdserverpb.Auth/RoleDelete", "", pb::AuthRoleDeleteRequest { role: "root".into() });
    let no_permission = pb::AuthRoleGrantPermissionRequest { name: "both".into(), perm: None };
    case!("/etcdserverpb.Auth/RoleGrantPermission", "", no_permission);
    let absent =
        pb::AuthRoleRevokePermissionRequest { role: "both".into(), key: "x".into(), range_end: "".into() };
    case!("/etcdserverpb.Auth/RoleRevokePermission", "", absent);

    for (name, lease) in LOCKS {
        case!("/v3lockpb.Lock/Lock", name, lock::LockRequest { name: name.into(), lease });
    }
    for (name, lease) in ELECTIONS {
        case!("/v3electionpb.Election/Campaign", name, campaign(name, lease));
        case!("/v3electionpb.Election/Leader", name, election::LeaderRequest { name: name.into() });
        case!("/v3electionpb.Election/Observe", name, election::LeaderRequest { name: name.into() });
    }
    for (what, key) in [("k9", "k9"), ("x", "x")] {
        case!("/v3lockpb.Lock/Unlock", what, lock::UnlockRequest { key: key.into() });
        let proclaimed = election::ProclaimRequest { leader: leader_key(key), value: "v".into() };
        case!("/v3electionpb.Election/Proclaim", what, proclaimed);
        case!("/v3electionpb.Election/Resign", what, election::ResignRequest { leader: leader_key(key) });
    }
    let service = String::new();
    case!(
        "/grpc.health.v1.Health/Check",
        "",
        proto::grpc::health::v1::HealthCheckRequest { service: service.clone() }
    );
    case!("/grpc.health.v1.Health/Watch", "", proto::grpc::health::v1::HealthCheckRequest { service });
    case!("/grpc.health.v1.Health/List", "", proto::grpc::health::v1::HealthListRequest {});
    // Must be the last case, because it affects the others if it is permitted.
    case!("/etcdserverpb.Auth/AuthDisable", "", pb::AuthDisableRequest {});
    cases
}

/// A member, with a token for each kind of user.
struct Calls {
    connection: Connection,
    is_go: bool,
    tokens: BTreeMap<&'static str, String>,
}

impl Calls {
    /// Sends a request as root, or without a user while auth is disabled. The request may fail.
    async fn root(&self, path: &str, request: &impl Message) -> Result<Raw, CallStatus> {
        self.connection.unary(path, self.tokens.get("root").map(String::as_str), request).await
    }

    async fn log_in(&mut self, caller: &'static str, user: &str) {
        let request = pb::AuthenticateRequest { name: user.into(), password: "p".into() };
        let response = self.connection.unary("/etcdserverpb.Auth/Authenticate", None, &request).await;
        let response: pb::AuthenticateResponse = response.unwrap_or_else(|end| panic!("{user}: {end:?}"));
        self.tokens.insert(caller, response.token);
    }

    /// Creates keys and leases that the cases need, and that some of them delete.
    async fn prepare(&self) {
        let grant = |id| async move {
            let granted = pb::LeaseGrantRequest { id, ttl: 6000 };
            // Fails if the lease still exists.
            let _ = self.root("/etcdserverpb.Lease/LeaseGrant", &granted).await;
        };
        join_all((1..=7).map(grant)).await;
        let put = |request: pb::PutRequest| async move {
            self.root("/etcdserverpb.KV/Put", &request).await.expect("a key");
        };
        join_all([self::put("k1", ON_K1, false), self::put("other", ON_OTHER, false)].map(put)).await;
    }

    /// Creates users, roles, keys and leases, enables auth, and authenticates all users.
    async fn open(port: u16, is_go: bool, transport: Transport) -> Calls {
        let connection = Connection::open_with(port, transport).await;
        let mut calls = Calls { connection, is_go, tokens: BTreeMap::new() };
        calls.prepare().await;
        // Acquires the locks and wins the elections. The cases use the same leases, so they do not block.
        for (name, lease) in LOCKS {
            let locked = lock::LockRequest { name: name.into(), lease };
            calls.root("/v3lockpb.Lock/Lock", &locked).await.expect("locked");
        }
        for (name, lease) in ELECTIONS {
            let elected = campaign(name, lease);
            calls.root("/v3electionpb.Election/Campaign", &elected).await.expect("elected");
        }
        let grants = [
            ("bare", None),
            ("gone", None),
            ("read", Some((0, "k", "l"))),
            ("write", Some((1, "k", "l"))),
            ("both", Some((2, "k", "l"))),
            ("all", Some((2, "k", "\0"))),
            ("one", Some((2, "k1", ""))),
            ("root", None),
        ];
        for (user, grant) in grants {
            let added = pb::AuthUserAddRequest {
                name: user.into(),
                password: "p".into(),
                options: Some(UserAddOptions::default()),
                ..Default::default()
            };
            // The test may have run with another member before.
            let _ = calls.root("/etcdserverpb.Auth/UserAdd", &added).await;
            let _ =
                calls.root("/etcdserverpb.Auth/RoleAdd", &pb::AuthRoleAddRequest { name: user.into() }).await;
            if let Some((perm_type, key, range_end)) = grant {
                let perm = Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
                let request = pb::AuthRoleGrantPermissionRequest { name: user.into(), perm };
                calls.root("/etcdserverpb.Auth/RoleGrantPermission", &request).await.expect("granted");
            }
            if user != "bare" {
                let granted = pb::AuthUserGrantRoleRequest { user: user.into(), role: user.into() };
                calls.root("/etcdserverpb.Auth/UserGrantRole", &granted).await.expect("granted");
            }
        }
        calls.root("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}).await.expect("enabled");
        for (caller, user) in [("old", "both"), ("gone", "gone"), ("old root", "root"), ("root", "root")] {
            calls.log_in(caller, user).await;
        }
        calls
            .root("/etcdserverpb.Auth/UserDelete", &pb::AuthUserDeleteRequest { name: "gone".into() })
            .await
            .expect("deleted");
        for user in ["bare", "read", "write", "both", "all", "one", "root"] {
            calls.log_in(user, user).await;
        }
        calls.tokens.insert("bad", "none.1".into());
        calls
    }

    /// Returns the letter of the result: `?` after a timeout, and `None` if the server does not implement the method.
    async fn result(&self, case: &Case, caller: &str) -> Option<char> {
        if self.is_go && case.name == KILLS_GO && caller.ends_with("root") {
            return Some('.');
        }
        // Go etcd does not respond to a membership change that raft drops because the previous one has not been
        // applied.
        let tries = if self.is_go { 3 } else { 1 };
        for _ in 0..tries {
            let result = self.result_without_timeout(case, caller);
            if let Ok(letter) = tokio::time::timeout(Duration::from_secs(15), result).await {
                return letter;
            }
        }
        Some('?')
    }

    async fn result_without_timeout(&self, case: &Case, caller: &str) -> Option<char> {
        let token = self.tokens.get(caller).map(String::as_str);
        let request = Raw(case.request.clone());
        let text = if case.path == "/etcdserverpb.Watch/Watch" {
            let response = self.connection.unary::<pb::WatchResponse>(case.path, token, &request).await;
            response.map_or_else(|end| end.text, |response| response.cancel_reason)
        } else {
            match self.connection.unary::<Raw>(case.path, token, &request).await {
                Ok(_) => String::new(),
                // An older version of etcd.
                Err(CallStatus { code: 12, .. }) if self.is_go => return None,
                Err(end) => end.text,
            }
        };
        Some(ERROR_LETTERS.iter().find(|(end, _)| text.ends_with(end)).map_or('.', |(_, letter)| *letter))
    }

    /// Reverts the changes of a case.
    async fn restore(&mut self, case: &Case) {
        if case.path.ends_with("/LeaseRevoke") {
            return self.prepare().await;
        }
        self.tokens.remove("root");
        self.root("/etcdserverpb.Auth/AuthEnable", &pb::AuthEnableRequest {}).await.expect("auth is enabled");
        self.log_in("root", "root").await;
    }

    /// Returns the results of all users for each case.
    async fn all(mut self, cases: &[Case]) -> BTreeMap<String, String> {
        let mut table = BTreeMap::new();
        for case in cases {
            let mut row = String::new();
            // Runs requests one after the other if their result affects the next one.
            let changes = ["/LeaseRevoke", "/AuthDisable"].iter().any(|method| case.path.ends_with(method));
            if !changes && !case.path.starts_with("/etcdserverpb.Cluster/") {
                let letters = join_all(CALLERS.map(|caller| self.result(case, caller))).await;
                row.extend(letters.into_iter().flatten());
            } else {
                for caller in CALLERS {
                    let letter = self.result(case, caller).await;
                    row.extend(letter);
                    if changes && letter == Some('.') {
                        self.restore(case).await;
                    }
                }
            }
            if !row.is_empty() {
                table.insert(case.name.clone(), row);
            }
        }
        // Restores the state for the next member.
        self.root("/etcdserverpb.Auth/AuthDisable", &pb::AuthDisableRequest {}).await.expect("off");
        table
    }
}

/// Returns the expected results: those of 3.7.1, or of 3.5 if `is_old`.
fn expected(is_old: bool) -> BTreeMap<String, String> {
    let row = |line: &str| {
        let (name, letters) = line.rsplit_once("  ").expect("two columns");
        let (new, old) = letters.split_once('|').unwrap_or((letters, letters));
        (name.trim().to_owned(), (if is_old { old } else { new }).to_owned())
    };
    let table = std::fs::read_to_string(TABLE).expect("the table");
    table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(row).collect()
}

/// Starts members, and compares the results of the leader and of a follower with the table.
fn compare(binary: &Path, members: usize, token: &str, is_old: bool, transport: Transport) {
    let flags = [token, "--bcrypt-cost=4", "--unsafe-no-fsync"];
    let cluster = Cluster::start(&vec![binary; members], &flags);
    let is_go = binary != balsa();
    let mut cases = cases(&cluster.members[0].peer_url());
    // Go etcd ends Observe without an error.
    cases.retain(|case| !(is_go && case.path.ends_with("/Observe") || is_old && case.name == KILLS_GO));
    let mut expected = expected(is_old);
    if token == "--auth-token=simple" {
        // Simple tokens stay valid when the auth store changes, and become invalid when their user is deleted.
        let column = |name| CALLERS.iter().position(|caller| *caller == name).expect("a caller");
        for row in expected.values_mut() {
            let mut letters: Vec<char> = row.chars().collect();
            for (stale_caller, same_as) in [("old", "both"), ("old root", "root"), ("gone", "bad")] {
                letters[column(stale_caller)] = letters[column(same_as)];
            }
            *row = letters.into_iter().collect();
        }
    }
    let leader = cluster.leader();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut different = String::new();
    for at in (0..members).filter(|at| *at == leader || *at == (leader + 1) % members) {
        let port = cluster.members[at].ports.client;
        let actual = runtime.block_on(async { Calls::open(port, is_go, transport).await.all(&cases).await });
        for (name, row) in actual.iter().filter(|(name, row)| expected.get(*name) != Some(*row)) {
            let role = if at == leader { "leader" } else { "follower" };
            different.push_str(&format!("{name:<44}  {row}  {role}\n"));
        }
    }
    assert!(different.is_empty(), "{} with {token} has other results:\n{different}", binary.display());
}

#[test]
fn every_method_is_in_the_table() {
    let cases = cases("");
    for path in supervisor::RPC_PATHS {
        assert!(cases.iter().any(|case| case.path == *path), "{path} has no case");
    }
    let names: Vec<&String> = cases.iter().map(|case| &case.name).collect();
    let expected = expected(false);
    assert!(names.iter().all(|name| expected.contains_key(*name)), "a case has no row");
    assert_eq!(names.len(), expected.len(), "a row has no case, or a name is there twice");
}

fn signed_token_flag(dir: &tempfile::TempDir) -> String {
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret of the members").expect("a key file");
    format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", secret.display())
}

#[test]
fn permissions_with_simple_tokens_match_the_table() {
    let members = if long_tests_enabled() { 3 } else { 1 };
    compare(&balsa(), members, "--auth-token=simple", false, Transport::Grpc);
}

#[test]
fn permissions_with_signed_tokens_match_the_table() {
    let dir = tempfile::tempdir().expect("a directory");
    compare(&balsa(), 3, &signed_token_flag(&dir), false, Transport::Grpc);
}

#[test]
fn permissions_through_the_gateway_match_the_table() {
    let dir = tempfile::tempdir().expect("a directory");
    let members = if long_tests_enabled() { 3 } else { 1 };
    for binary in servers_3_7() {
        compare(&binary, members, &signed_token_flag(&dir), false, Transport::Gateway);
    }
}

#[test]
#[ignore = "external: Go etcd"]
fn permissions_of_go_etcd_match_the_table() {
    let dir = tempfile::tempdir().expect("a directory");
    let go = go_etcd();
    let is_old = go.version() != "3.7";
    let members = if is_old { 1 } else { 3 };
    compare(&go.etcd, members, &signed_token_flag(&dir), is_old, Transport::Grpc);
}

/// Starts a member with auth enabled, and connects to it. The user `root` exists, but cannot log in.
async fn start_with_auth(dir: &Path, flag: &str) -> (Member, Connection) {
    let member = Member::start(&balsa(), &dir.join("d"), Ports::free(), &["--unsafe-no-fsync", flag]);
    let connection = Connection::open(member.ports.client).await;
    enable_auth(&connection).await;
    (member, connection)
}

async fn enable_auth(connection: &Connection) {
    let options = Some(UserAddOptions { no_password: true });
    let root = pb::AuthUserAddRequest { name: "root".into(), options, ..Default::default() };
    let granted = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    for (path, request) in [
        ("/etcdserverpb.Auth/UserAdd", root.encode_to_vec()),
        ("/etcdserverpb.Auth/UserGrantRole", granted.encode_to_vec()),
        ("/etcdserverpb.Auth/AuthEnable", Vec::new()),
    ] {
        connection.unary::<Raw>(path, None, &Raw(request)).await.expect(path);
    }
}

#[tokio::test]
async fn password_is_only_hashed_if_the_request_is_permitted() {
    let dir = tempfile::tempdir().expect("a directory");
    // A hash with this cost takes days.
    let (_member, connection) = start_with_auth(dir.path(), "--bcrypt-cost=31").await;
    let no_user_error = Err(CallStatus { code: 3, text: "etcdserver: user name is empty".into() });
    let (name, password) = ("root".to_owned(), "p".to_owned());
    let added =
        pb::AuthUserAddRequest { name: name.clone(), password: password.clone(), ..Default::default() };
    let response =
        connection.unary::<pb::AuthUserAddResponse>("/etcdserverpb.Auth/UserAdd", None, &added).await;
    assert_eq!(response.map(|_| ()), no_user_error);
    let changed = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let path = "/etcdserverpb.Auth/UserChangePassword";
    let response = connection.unary::<pb::AuthUserChangePasswordResponse>(path, None, &changed).await;
    assert_eq!(response.map(|_| ()), no_user_error);
}

#[tokio::test]
async fn only_permitted_writes_raise_the_nospace_alarm() {
    let dir = tempfile::tempdir().expect("a directory");
    let (member, connection) = start_with_auth(dir.path(), "--quota-backend-bytes=1000000").await;
    let long = pb::PutRequest { key: "k".into(), value: vec![b'v'; 1_200_000].into(), ..Default::default() };
    let response = connection.unary::<pb::PutResponse>("/etcdserverpb.KV/Put", None, &long).await;
    assert_eq!(
        response.map(|_| ()),
        Err(CallStatus { code: 3, text: "etcdserver: user name is empty".into() })
    );
    let in_txn = txn(&[], &[Op::RequestPut(long)], &[]);
    let response = connection.unary::<pb::TxnResponse>("/etcdserverpb.KV/Txn", None, &in_txn).await;
    assert_eq!(
        response.map(|_| ()),
        Err(CallStatus { code: 3, text: "etcdserver: user name is empty".into() })
    );
    let health = harness::http_get(member.ports.client, "/health").expect("a response");
    assert!(health.contains("\"health\":\"true\""), "no alarm: {health}");
}

#[tokio::test]
async fn explicit_empty_range_end_selects_one_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = Member::start(&balsa(), &dir.path().join("d"), Ports::free(), &["--unsafe-no-fsync"]);
    let connection = Connection::open(member.ports.client).await;
    for key in ["a", "b"] {
        let put = pb::PutRequest { key: key.into(), ..Default::default() };
        connection.unary::<Raw>("/etcdserverpb.KV/Put", None, &put).await.expect("a put");
    }

    // Field 1 is the key, and field 2 is the range end, which encoders omit if it is empty.
    let request = Raw(vec![0x0a, 1, b'a', 0x12, 0]);
    let read = connection.unary::<pb::RangeResponse>("/etcdserverpb.KV/Range", None, &request).await;
    assert_eq!(read.expect("a get").count, 1);
    let deleted =
        connection.unary::<pb::DeleteRangeResponse>("/etcdserverpb.KV/DeleteRange", None, &request).await;
    assert_eq!(deleted.expect("a delete").deleted, 1);
}

#[tokio::test]
async fn permissions_are_checked_during_an_alarm() {
    let dir = tempfile::tempdir().expect("a directory");
    let member = Member::start(&balsa(), &dir.path().join("d"), Ports::free(), &["--unsafe-no-fsync"]);
    let connection = Connection::open(member.ports.client).await;
    let action = pb::alarm_request::AlarmAction::Activate.into();
    let raised = pb::AlarmRequest { action, member_id: 1, alarm: pb::AlarmType::Nospace.into() };
    connection.unary::<Raw>("/etcdserverpb.Maintenance/Alarm", None, &raised).await.expect("an alarm");
    enable_auth(&connection).await;

    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    let response = connection.unary::<Raw>("/etcdserverpb.KV/DeleteRange", None, &delete).await;
    assert_eq!(
        response.map(|_| ()),
        Err(CallStatus { code: 3, text: "etcdserver: user name is empty".into() })
    );
}
