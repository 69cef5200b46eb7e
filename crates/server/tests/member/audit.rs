//! The audit log of a running member: its content, and the behaviour if it cannot be written.

use std::io::Read;
use std::path::Path;
use std::time::Duration;

use crate::member::log_outputs::full_pipe;
use harness::grpc::{CallStatus, Connection, ResponseStream, Transport};
use harness::server::{Server, eventually_async};
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::{v3electionpb as election, v3lockpb as lock};
use serde_json::{Value, json};

const PASSWORD: &str = "pass-word-7f3a";
const WRONG_PASSWORD: &str = "wrong-word-7f3a";
const VALUE: &str = "value-7f3a";

/// Defines a module with the name of a test function, which runs it with gRPC and through the JSON gateway.
macro_rules! test_both_transports {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[tokio::test]
            async fn grpc() {
                super::$test(super::Transport::Grpc).await;
            }

            #[tokio::test]
            async fn gateway() {
                super::$test(super::Transport::Gateway).await;
            }
        }
    )*};
}

test_both_transports!(
    each_request_is_recorded_without_secrets,
    rule_for_a_prefix_records_exactly_the_methods_that_access_its_keys,
    waiting_lock_and_observer_are_recorded_before_they_end,
    blocking_mode_refuses_requests_that_cannot_be_recorded,
);

/// Calls methods by the names that they have in the log.
struct Caller {
    connection: Connection,
    token: Option<String>,
}

impl Caller {
    async fn connect(server: &Server, transport: Transport) -> Caller {
        Caller { connection: Connection::open_with(server.ports.client, transport).await, token: None }
    }

    async fn send(&self, method: &str, request: impl prost::Message) -> ResponseStream {
        let path = supervisor::RPC_PATHS.iter().find(|path| path.ends_with(&format!(".{method}")));
        self.connection.call(path.expect("a method"), self.token.as_deref(), &request).await
    }

    /// Sends a request, and waits for its first response.
    async fn try_call(&self, method: &str, request: impl prost::Message) -> Result<(), CallStatus> {
        self.send(method, request).await.next().await
    }

    /// Like [`Caller::try_call`], for a call that must succeed.
    async fn call(&self, method: &str, request: impl prost::Message) {
        self.try_call(method, request).await.expect(method);
    }
}

fn watch(key: bytes::Bytes) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key, ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

fn put(key: &str) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: VALUE.into(), ..Default::default() }
}

/// Creates the users `root` and `u`, which may read and write keys from `k` to `l`, and enables auth.
async fn enable_auth(client: &Caller) {
    for (name, role) in [("root", "root"), ("u", "reader")] {
        let (name, role) = (name.to_owned(), role.to_owned());
        let request =
            pb::AuthUserAddRequest { name: name.clone(), password: PASSWORD.into(), ..Default::default() };
        client.call("Auth/UserAdd", request).await;
        client.call("Auth/RoleAdd", pb::AuthRoleAddRequest { name: role.clone() }).await;
        client.call("Auth/UserGrantRole", pb::AuthUserGrantRoleRequest { user: name, role }).await;
    }
    let perm = Some(Permission { perm_type: 2, key: "k".into(), range_end: "l".into() });
    let request = pb::AuthRoleGrantPermissionRequest { name: "reader".into(), perm };
    client.call("Auth/RoleGrantPermission", request).await;
    client.call("Auth/AuthEnable", ()).await;
}

/// Returns some fields of a line as text.
fn summary(line: &Value) -> String {
    let fields = ["user", "event", "method", "stage", "key", "range_end", "target_user", "succeeded", "code"];
    let summary = fields.iter().filter_map(|field| match &line[field] {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    });
    summary.collect::<Vec<_>>().join(" ")
}

async fn each_request_is_recorded_without_secrets(transport: Transport) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("audit.log");
    let audit = path.display().to_string();
    let server = Server::start(&dir.path().join("d"), &[("audit-log", &audit), ("bcrypt-cost", "4")]);
    let mut client = Caller::connect(&server, transport).await;
    enable_auth(&client).await;

    let login = |password: &str| pb::AuthenticateRequest { name: "u".into(), password: password.into() };
    let response: pb::AuthenticateResponse =
        client.send("Auth/Authenticate", login(PASSWORD)).await.next().await.expect("a token");
    client.token = Some(response.token.clone());
    client.call("KV/Put", put("k1")).await;
    let (key, range_end) = ("k".into(), "l".into());
    client.call("KV/Range", pb::RangeRequest { key, range_end, ..Default::default() }).await;
    let compare = pb::Compare {
        key: "k1".into(),
        target: pb::compare::CompareTarget::Value.into(),
        target_union: Some(pb::compare::TargetUnion::Value(VALUE.into())),
        ..Default::default()
    };
    let success = vec![pb::RequestOp { request: Some(Op::RequestPut(put("k2"))) }];
    let txn = pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() };
    client.call("KV/Txn", txn).await;
    client.try_call("KV/Put", put("z")).await.expect_err("denied");
    client.try_call("Auth/Authenticate", login(WRONG_PASSWORD)).await.expect_err("a wrong password");
    client.call("Health/Check", ()).await;
    let mut watcher = client.send("Watch/Watch", watch("k3".into())).await;
    assert!(watcher.next::<pb::WatchResponse>().await.expect("a response").created);
    client.call("KV/Put", put("k3")).await;
    assert_eq!(watcher.next::<pb::WatchResponse>().await.expect("a response").events.len(), 1);
    drop(watcher);
    let has_ended = async || std::fs::read_to_string(&path).is_ok_and(|text| text.contains("\"ended\""));
    eventually_async("the watch has ended", has_ended).await;
    server.signal("-TERM");
    let (_, _, member_log) = server.end();

    let text = std::fs::read_to_string(&path).expect("the log");
    for secret in [PASSWORD, WRONG_PASSWORD, VALUE, &response.token] {
        assert!(!text.contains(secret), "{text}");
    }
    let report =
        audit::verify([("audit.log".to_owned(), text.as_bytes())], None).expect("a valid hash chain");
    assert_eq!((report.lines, report.unfinished_bytes), (text.lines().count() as u64, 0));
    let closed = member_log.lines().find(|line| line.contains("closed the audit log")).expect("a line");
    let end = format!(r#""last-seq":{},"last-hash":"{}""#, report.last.seq, report.last.hash);
    assert!(closed.contains(&end), "{closed}");
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    let lines: Vec<(String, Value)> = lines.into_iter().map(|line| (summary(&line), line)).collect();
    let line = |expected: &str| {
        let found = lines.iter().find(|(summary, _)| summary == expected);
        &found.unwrap_or_else(|| panic!("no line {expected:?}\n{text}")).1
    };
    for expected in [
        "opened",
        "started",
        "Auth/UserAdd u OK",
        "Auth/Authenticate u OK",
        "Auth/Authenticate u InvalidArgument",
        "u KV/Range k l OK",
        "u KV/Put z PermissionDenied",
        "u Watch/Watch created k3 OK",
        "u Watch/Watch ended k3 Canceled",
        "stopped",
    ] {
        line(expected);
    }
    let put = line("u KV/Put k1 OK");
    assert_eq!(put["revision"], 2);
    assert!(put["peer"].as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:")), "{put}");
    assert!(put["duration_us"].as_u64().is_some_and(|us| us > 0), "{put}");
    let operations = r#"[{"action":"compare","key":"k1"},{"action":"put","key":"k2"}]"#;
    let txn = line("u KV/Txn true OK");
    assert_eq!((txn["operations"].to_string().as_str(), &txn["revision"]), (operations, &Value::from(3)));
    assert!(!text.contains("Health/"), "health checks are not recorded");
}

/// A member whose policy records only accesses to keys with the prefix `/secrets/`.
struct Secrets {
    server: Server,
    client: Caller,
    dir: tempfile::TempDir,
}

impl Secrets {
    async fn start(transport: Transport) -> Secrets {
        let dir = tempfile::tempdir().expect("a directory");
        let [log, policy] =
            ["audit.log", "policy.yaml"].map(|name| dir.path().join(name).display().to_string());
        std::fs::write(&policy, "rules: [{level: metadata, keys: /secrets/}, {level: none}]")
            .expect("a file");
        let server =
            Server::start(&dir.path().join("d"), &[("audit-log", &log), ("audit-log-policy", &policy)]);
        Secrets { client: Caller::connect(&server, transport).await, server, dir }
    }

    /// Stops the member, and returns the records of requests.
    fn stop(self) -> Vec<Value> {
        self.server.signal("-TERM");
        self.server.end();
        records(self.dir.path())
    }
}

fn records(dir: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(dir.join("audit.log")).expect("the log");
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.filter(|line| line["method"].is_string()).collect()
}

/// Calls each method that accesses keys, with keys below `name`. Returns the methods.
async fn access_keys(client: &Caller, name: &'static str, lease: i64) -> Vec<&'static str> {
    let mut methods = Vec::new();
    macro_rules! call {
        ($method:literal, $request:expr) => {
            client.call($method, $request).await;
            methods.push($method);
        };
    }
    client.call("Lease/LeaseGrant", pb::LeaseGrantRequest { id: lease, ttl: 600 }).await;
    let key = bytes::Bytes::from(format!("{name}/{lease:x}"));
    let range =
        pb::RangeRequest { key: name.into(), range_end: format!("{name}~").into(), ..Default::default() };
    call!("Lock/Lock", lock::LockRequest { name: name.into(), lease });
    call!("Lock/Unlock", lock::UnlockRequest { key: key.clone() });
    call!("Election/Campaign", election::CampaignRequest { name: name.into(), lease, value: VALUE.into() });
    let request = election::LeaderRequest { name: name.into() };
    let found: election::LeaderResponse =
        client.send("Election/Leader", request.clone()).await.next().await.expect("a leader");
    methods.push("Election/Leader");
    call!("Election/Observe", request);
    // The name has no influence on which key is changed.
    let rev = found.kv.expect("a key").create_revision;
    let leader = Some(election::LeaderKey { name: "other".into(), key: key.clone(), rev, lease });
    call!("Election/Proclaim", election::ProclaimRequest { leader: leader.clone(), value: VALUE.into() });
    call!("Election/Resign", election::ResignRequest { leader });
    call!("KV/DeleteRange", pb::DeleteRangeRequest { key: key.clone(), ..Default::default() });
    call!("KV/Put", pb::PutRequest { key: key.clone(), lease, ..Default::default() });
    call!("KV/Range", range.clone());
    call!("KV/RangeStream", range);
    let compare = vec![pb::Compare { key: key.clone(), ..Default::default() }];
    let nested =
        pb::RequestOp { request: Some(Op::RequestTxn(pb::TxnRequest { compare, ..Default::default() })) };
    call!("KV/Txn", pb::TxnRequest { failure: vec![nested], ..Default::default() });
    call!("Watch/Watch", watch(key.clone()));
    client.call("Lease/LeaseTimeToLive", pb::LeaseTimeToLiveRequest { id: lease, keys: false }).await;
    call!("Lease/LeaseTimeToLive", pb::LeaseTimeToLiveRequest { id: lease, keys: true });
    call!("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: lease });
    let again = client.try_call("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id: lease }).await;
    again.expect_err("the lease does not exist");
    let perm = Some(Permission { key: key.clone(), ..Default::default() });
    client.call("Auth/RoleAdd", pb::AuthRoleAddRequest { name: name.into() }).await;
    call!("Auth/RoleGrantPermission", pb::AuthRoleGrantPermissionRequest { name: name.into(), perm });
    let request = pb::AuthRoleRevokePermissionRequest { role: name.into(), key, ..Default::default() };
    call!("Auth/RoleRevokePermission", request);
    methods
}

const METHODS_WITH_ALL_KEYS: [&str; 4] =
    ["KV/Compact", "Maintenance/Hash", "Maintenance/HashKV", "Maintenance/Snapshot"];

const METHODS_WITHOUT_KEYS: &str = "
    Auth/AuthDisable Auth/AuthEnable Auth/AuthStatus Auth/Authenticate Auth/RoleAdd Auth/RoleDelete Auth/RoleGet
    Auth/RoleList Auth/UserAdd Auth/UserChangePassword Auth/UserDelete Auth/UserGet Auth/UserGrantRole Auth/UserList
    Auth/UserRevokeRole Cluster/MemberAdd Cluster/MemberList Cluster/MemberPromote Cluster/MemberRemove
    Cluster/MemberUpdate Health/Check Health/List Health/Watch Lease/LeaseGrant Lease/LeaseKeepAlive Lease/LeaseLeases
    Maintenance/Alarm Maintenance/Defragment Maintenance/Downgrade Maintenance/MoveLeader Maintenance/Status";

/// A new method fails this test until it is in `access_keys` or in one of the lists.
async fn rule_for_a_prefix_records_exactly_the_methods_that_access_its_keys(transport: Transport) {
    let member = Secrets::start(transport).await;
    access_keys(&member.client, "/public", 1).await;
    let mut expected = access_keys(&member.client, "/secrets", 2).await;
    for method in METHODS_WITH_ALL_KEYS.into_iter().chain(METHODS_WITHOUT_KEYS.split_whitespace()) {
        // Many methods refuse an empty request, which is recorded in the same way.
        let _ = member.client.try_call(method, ()).await;
    }
    expected.extend(METHODS_WITH_ALL_KEYS);
    expected.sort_unstable();
    let mut tested: Vec<_> =
        expected.iter().copied().chain(METHODS_WITHOUT_KEYS.split_whitespace()).collect();
    let mut all: Vec<_> = supervisor::RPC_PATHS.iter().filter_map(|path| path.rsplit('.').next()).collect();
    tested.sort_unstable();
    all.sort_unstable();
    assert_eq!(tested, all);

    let mut records = member.stop();
    // A call with two records counts once.
    records.retain(|record| record["stage"] != "created");
    let mut recorded: Vec<_> = records.iter().filter_map(|record| record["method"].as_str()).collect();
    recorded.sort_unstable();
    assert_eq!(recorded, expected);
    let record = |method: &str| records.iter().find(|record| record["method"] == method).expect("a record");
    assert_eq!(record("Election/Leader")["key"], "/secrets");
    for (method, operation) in [
        ("Election/Leader", json!({"action": "range", "key": "/secrets/", "range_end": "/secrets0"})),
        ("Lease/LeaseTimeToLive", json!({"action": "range", "key": "/secrets/2"})),
        ("Lease/LeaseRevoke", json!({"action": "delete", "key": "/secrets/2"})),
        ("Maintenance/Snapshot", json!({"action": "range", "key": "\0", "range_end": "\0"})),
    ] {
        assert_eq!(record(method)["operations"], json!([operation]), "{method}");
    }
}

async fn waiting_lock_and_observer_are_recorded_before_they_end(transport: Transport) {
    let member = Secrets::start(transport).await;
    let request = lock::LockRequest { name: "/secrets".into(), lease: 0 };
    member.client.call("Lock/Lock", request.clone()).await;
    let waiting = member.client.send("Lock/Lock", request).await;
    let observer =
        member.client.send("Election/Observe", election::LeaderRequest { name: "/secrets".into() }).await;
    let sorted_summaries = |records: Vec<Value>| {
        let mut summaries: Vec<_> = records.iter().map(summary).collect();
        summaries.sort();
        summaries
    };
    eventually_async("three records", async || records(member.dir.path()).len() >= 3).await;
    let expected =
        ["Election/Observe created /secrets OK", "Lock/Lock /secrets OK", "Lock/Lock created /secrets OK"];
    assert_eq!(sorted_summaries(records(member.dir.path())), expected);
    drop((waiting, observer));
    eventually_async("five records", async || records(member.dir.path()).len() >= 5).await;
    let mut records = member.stop();
    records.retain(|record| record["stage"] == "ended");
    let expected = ["Election/Observe ended /secrets Canceled", "Lock/Lock ended /secrets Canceled"];
    assert_eq!(sorted_summaries(records), expected);
}

#[test]
fn settings_without_effect_are_logged() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("a"), &[("audit-log-maxage", "3")]);
    server.wait_log("the --audit-log-* flags have no effect without --audit-log");
    let policy = dir.path().join("policy.yaml").display().to_string();
    std::fs::write(&policy, "rules: [{level: none}, {level: metadata, keys: /a}]").expect("a file");
    let server =
        Server::start(&dir.path().join("b"), &[("audit-log", "/dev/zero"), ("audit-log-policy", &policy)]);
    server.wait_log("a rule of the audit log policy never applies");
    server.wait_log("the audit log is a pipe, a device or a file descriptor, and is never rotated");
}

/// Returns a read whose record is long, so that few of them fill the queue.
fn long_key(n: usize) -> pb::RangeRequest {
    pb::RangeRequest { key: format!("{n} {}", "x".repeat(1 << 20)).into(), ..Default::default() }
}

const READS_MAX: usize = 60;

async fn blocking_mode_refuses_requests_that_cannot_be_recorded(transport: Transport) {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("pipe");
    let mut pipe = full_pipe(&path);
    let audit = path.display().to_string();
    let server = Server::start(&dir.path().join("d"), &[("audit-log", &audit)]);
    let client = Caller::connect(&server, transport).await;
    let mut done = 0;
    let refused = loop {
        match client.try_call("KV/Range", long_key(done)).await {
            Ok(()) => done += 1,
            Err(error) => break error.text,
        }
        assert!(done < READS_MAX, "no request was refused");
    };
    assert!(refused.contains("the audit log cannot be written") || refused.contains("deadline"), "{refused}");
    let reader = std::thread::spawn(move || {
        let (mut text, mut piece) = (Vec::new(), vec![0; 1 << 16]);
        while !text.ends_with(b"}\n")
            || !String::from_utf8_lossy(&text[text.len() - 300..]).contains("stopped")
        {
            match pipe.read(&mut piece) {
                Ok(len) => text.extend_from_slice(&piece[..len]),
                Err(_) => std::thread::sleep(Duration::from_millis(1)),
            }
        }
        text
    });
    client.try_call("KV/Range", long_key(READS_MAX)).await.expect("the log can be written again");
    server.signal("-TERM");
    server.end();
    let text = reader.join().expect("all lines");
    let start = text.iter().position(|c| *c != b'\n').expect("lines");
    let report = audit::verify([("pipe".to_owned(), &text[start..])], None).expect("a valid hash chain");
    let lines = String::from_utf8_lossy(&text[start..]);
    let recorded = lines.lines().filter(|line| line.contains("KV/Range")).count();
    assert_eq!(recorded, done + 1, "{report:?}");
    assert!(lines.contains(r#""event":"refused","count":"#));
}

#[tokio::test]
async fn best_effort_mode_drops_records_when_the_disk_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let flags = [("audit-log", "/dev/full"), ("audit-log-mode", "best-effort")];
    let server = Server::start(&dir.path().join("d"), &flags);
    let client = Caller::connect(&server, Transport::Grpc).await;
    for n in 0..READS_MAX {
        client.call("KV/Range", long_key(n)).await;
    }
    let dropped = server.metric("balsa_audit_dropped_records_total").expect("a counter");
    assert!(dropped > 0.0);
    server.wait_log("failed to write the audit log; records will be dropped until it can be written");
}
