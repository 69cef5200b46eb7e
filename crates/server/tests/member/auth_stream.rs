//! Changes of users and roles during long requests. A request continues if it is still permitted, and otherwise ends
//! with the auth error.

use std::time::Duration;

use client::{Client, Options};
use harness::grpc::{CallStatus, Connection, Requests, ResponseStream};
use harness::server::eventually_async;
use harness::{Member, Ports, balsa, client_options};
use prost::Message as _;
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;
use proto::{v3electionpb as election, v3lockpb as lock};

/// Number of keys. Ranges and snapshots with all of them exceed the buffers of a connection whose client does not read.
const KEYS: usize = 1000;
const VALUE_BYTES: usize = 1500;
/// The low `--max-request-bytes` splits streamed responses into small chunks. The other flags speed up the tests.
const FLAGS: [&str; 3] = ["--max-request-bytes=2000", "--unsafe-no-fsync", "--bcrypt-cost=4"];

const DENIED: &str = "etcdserver: permission denied";
const DENIED_WATCH: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
const LOGGED_OUT_WATCH: &str = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token";
const ANONYMOUS_WATCH: &str = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";

/// A member with auth enabled, and a client of root. The user `u` has the role `reader`, which may read and write keys
/// from `k` to `l`. The user `admin` is another administrator.
struct Cluster {
    member: Member,
    root: Client,
    connection: Connection,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(flags: &[&str]) -> Cluster {
        let dir = tempfile::tempdir().expect("a directory");
        let member = Member::start(&balsa(), &dir.path().join("d"), Ports::free(), flags);
        let endpoint = member.ports.endpoint();
        let root = Client::connect(client_options(&endpoint)).await.expect("a client");
        let connection = Connection::open(member.ports.client).await;
        let mut cluster = Cluster { member, root, connection, _dir: dir };
        cluster.ensure_users_and_roles().await;
        cluster.root.auth_enable(pb::AuthEnableRequest {}).await.expect("auth is on");
        let user = Some(("root".into(), "p".into()));
        cluster.root =
            Client::connect(Options { user, ..client_options(&endpoint) }).await.expect("a client");
        cluster
    }

    /// Creates missing users and roles.
    async fn ensure_users_and_roles(&self) {
        for (user, role) in [("root", "root"), ("admin", "root"), ("u", "reader")] {
            let (name, password) = (user.into(), "p".into());
            let _ = self.root.user_add(pb::AuthUserAddRequest { name, password, ..Default::default() }).await;
            let _ = self.root.role_add(pb::AuthRoleAddRequest { name: role.into() }).await;
            let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
            self.root.user_grant_role(request).await.expect("granted");
        }
        let perm = Some(Permission { perm_type: 2, key: "k".into(), range_end: "l".into() });
        let request = pb::AuthRoleGrantPermissionRequest { name: "reader".into(), perm };
        self.root.role_grant_permission(request).await.expect("granted");
    }

    async fn revoke_role(&self, user: &str, role: &str) {
        let request = pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
        self.root.user_revoke_role(request).await.expect("revoked");
    }

    /// Changes the auth state without affecting any user.
    async fn change_something_else(&self) {
        self.root.role_add(pb::AuthRoleAddRequest { name: "other".into() }).await.expect("a role");
        self.root.role_delete(pb::AuthRoleDeleteRequest { role: "other".into() }).await.expect("deleted");
    }

    async fn token(&self, user: &str) -> String {
        let request = pb::AuthenticateRequest { name: user.into(), password: "p".into() };
        self.root.fetch_token(request).await.expect("a token").token
    }

    async fn put(&self, key: &str, value: &[u8]) {
        let request =
            pb::PutRequest { key: key.to_owned().into(), value: value.to_vec().into(), ..Default::default() };
        self.root.put(request).await.expect("a key");
    }

    async fn fill(&self) {
        for n in 0..KEYS {
            self.put(&format!("k{n:04}"), &[b'v'; VALUE_BYTES]).await;
        }
    }

    /// Opens a watch on `k`, and waits until it is created.
    async fn watch(&self, token: Option<&str>) -> ResponseStream {
        let mut watch = self.connection.call("/etcdserverpb.Watch/Watch", token, &watch_request()).await;
        let created: pb::WatchResponse = watch.next().await.expect("a response");
        assert!(created.created && !created.canceled, "{created:?}");
        watch
    }
}

fn watch_request() -> pb::WatchRequest {
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

/// Reads a Snapshot stream until its end. Returns the number of snapshot bytes and the final status.
async fn count_snapshot_bytes(mut stream: ResponseStream) -> (usize, CallStatus) {
    let mut len = 0;
    loop {
        match stream.next::<pb::SnapshotResponse>().await {
            Ok(part) => len += part.blob.len(),
            Err(end) => return (len, end),
        }
    }
}

/// Reads a RangeStream until its end. Returns the number of keys and the result.
async fn count_keys(mut stream: ResponseStream) -> (usize, CallStatus) {
    let mut keys = 0;
    loop {
        match stream.next::<pb::RangeStreamResponse>().await {
            Ok(part) => keys += part.range_response.map_or(0, |part| part.kvs.len()),
            Err(end) => return (keys, end),
        }
    }
}

#[tokio::test]
async fn long_responses_end_when_the_user_loses_the_permission() {
    let cluster = Cluster::start(&FLAGS).await;
    cluster.fill().await;
    let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    // Uses separate connections, because streams of a connection share a flow-control window.
    let stream = async |token: &str| {
        let connection = Connection::open(cluster.member.ports.client).await;
        connection.call("/etcdserverpb.KV/RangeStream", Some(token), &all).await
    };
    let snapshot = async |token: &str| {
        let connection = Connection::open(cluster.member.ports.client).await;
        connection.call("/etcdserverpb.Maintenance/Snapshot", Some(token), &pb::SnapshotRequest {}).await
    };
    let (user, admin) = (cluster.token("u").await, cluster.token("admin").await);
    for is_revoked in [false, true] {
        let (mut listed, mut saved) = (stream(&user).await, snapshot(&admin).await);
        // Reads the first part of each response, and then pauses.
        listed.next::<pb::RangeStreamResponse>().await.expect("a part");
        saved.next::<pb::SnapshotResponse>().await.expect("a part");
        cluster.change_something_else().await;
        if is_revoked {
            cluster.revoke_role("u", "reader").await;
            cluster.revoke_role("admin", "root").await;
        }
        let ((listed, listed_end), (saved, saved_end)) =
            (count_keys(listed).await, count_snapshot_bytes(saved).await);
        if is_revoked {
            let denied = CallStatus { code: 7, text: DENIED.into() };
            assert_eq!((listed_end, saved_end), (denied.clone(), denied));
            assert!(listed < KEYS && saved < KEYS * VALUE_BYTES, "{listed} keys, {saved} bytes");
        } else {
            let ended = CallStatus { code: 0, text: String::new() };
            assert_eq!((listed_end, saved_end), (ended.clone(), ended));
        }
    }
}

#[tokio::test]
async fn watch_is_canceled_with_the_reason_when_its_permission_is_revoked() {
    let cluster = Cluster::start(&FLAGS).await;
    let root_token = cluster.token("root").await;
    let mut root_watch = cluster.watch(Some(&root_token)).await;
    let root = &cluster.root;
    for (change, reason) in [
        ("unrelated role added and deleted", None),
        ("auth off and on", None),
        ("role revoked", Some(DENIED_WATCH)),
        ("permission revoked", Some(DENIED_WATCH)),
        ("role deleted", Some(DENIED_WATCH)),
        ("password changed", Some(LOGGED_OUT_WATCH)),
        ("user deleted and added", Some(LOGGED_OUT_WATCH)),
    ] {
        let mut watch = cluster.watch(Some(&cluster.token("u").await)).await;
        match change {
            "auth off and on" => {
                root.auth_disable(pb::AuthDisableRequest {}).await.expect("off");
                root.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
            }
            "role revoked" => cluster.revoke_role("u", "reader").await,
            "permission revoked" => {
                let (key, range_end) = ("k".into(), "l".into());
                let request = pb::AuthRoleRevokePermissionRequest { role: "reader".into(), key, range_end };
                root.role_revoke_permission(request).await.expect("revoked");
            }
            "role deleted" => {
                let deleted = pb::AuthRoleDeleteRequest { role: "reader".into() };
                root.role_delete(deleted).await.expect("deleted");
            }
            "password changed" => {
                let (name, password) = ("u".into(), "p".into());
                let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
                root.user_change_password(request).await.expect("changed");
            }
            "user deleted and added" => {
                root.user_delete(pb::AuthUserDeleteRequest { name: "u".into() }).await.expect("deleted");
                cluster.ensure_users_and_roles().await;
            }
            _ => cluster.change_something_else().await,
        }
        cluster.put("k", b"v").await;
        let next: pb::WatchResponse = watch.next().await.expect("a response");
        assert_eq!(next.canceled, reason.is_some(), "{change}: {next:?}");
        assert_eq!(next.cancel_reason, reason.unwrap_or_default(), "{change}");
        assert_eq!(next.events.is_empty(), reason.is_some(), "{change}: {next:?}");
        let seen: pb::WatchResponse = root_watch.next().await.expect("a response");
        assert!(
            matches!(&seen.events[..], [Event { .. }]),
            "{change}: the watch of root continues: {seen:?}"
        );
        cluster.ensure_users_and_roles().await;
    }
}

/// A stream of watches and one of renewals, which were opened with one token.
struct OpenStreams {
    watches: (Requests, ResponseStream),
    renewals: (Requests, ResponseStream),
}

impl OpenStreams {
    const LEASE: i64 = 7;

    async fn open(cluster: &Cluster, token: &str) -> OpenStreams {
        let open =
            async |path, request: Vec<u8>| cluster.connection.open_stream(path, Some(token), &request).await;
        OpenStreams {
            watches: open("/etcdserverpb.Watch/Watch", watch_request().encode_to_vec()).await,
            renewals: open("/etcdserverpb.Lease/LeaseKeepAlive", OpenStreams::renewal()).await,
        }
    }

    fn renewal() -> Vec<u8> {
        pb::LeaseKeepAliveRequest { id: OpenStreams::LEASE }.encode_to_vec()
    }

    /// Returns the errors of the last new watcher and of the last renewal, which are empty after a success.
    async fn errors(&mut self) -> [String; 2] {
        let created = loop {
            let response: pb::WatchResponse = self.watches.1.next().await.expect("a response");
            if response.created {
                break response;
            }
        };
        let renewed = self.renewals.1.next::<pb::LeaseKeepAliveResponse>().await;
        assert!(renewed.iter().all(|renewed| renewed.ttl == 600), "{renewed:?}");
        [created.cancel_reason, renewed.err().map(|status| status.text).unwrap_or_default()]
    }

    async fn ask(&mut self) -> [String; 2] {
        self.watches.0.send(&watch_request().encode_to_vec(), false).expect("sent");
        self.renewals.0.send(&OpenStreams::renewal(), false).expect("sent");
        self.errors().await
    }
}

#[tokio::test]
#[ignore = "slow: waits for timers"]
async fn open_streams_outlast_their_token_but_not_the_access() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "jwt signing key").expect("a key file");
    let signed = format!("--auth-token=jwt,sign-method=HS256,ttl=4s,priv-key={}", secret.display());
    let logged_out = [LOGGED_OUT_WATCH, "etcdserver: invalid auth token"];

    for kind in ["--auth-token-ttl=4", &signed] {
        let cluster = Cluster::start(&[&FLAGS[..], &[kind]].concat()).await;
        let (root, lease) = (&cluster.root, OpenStreams::LEASE);
        root.lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 600 }).await.expect("a lease");
        root.put(pb::PutRequest { key: "k1".into(), lease, ..Default::default() }).await.expect("a key");
        let token = cluster.token("u").await;
        let mut streams = Vec::new();
        for _ in 0..2 {
            let mut open = OpenStreams::open(&cluster, &token).await;
            assert_eq!(open.errors().await, ["", ""], "{kind}");
            streams.push(open);
        }

        cluster.change_something_else().await;
        assert_eq!(streams[0].ask().await, ["", ""], "{kind}");
        eventually_async("a new stream is refused", async || {
            tokio::time::sleep(Duration::from_secs(6)).await;
            OpenStreams::open(&cluster, &token).await.errors().await == logged_out
        })
        .await;
        cluster.change_something_else().await;
        for open in &mut streams {
            assert_eq!(open.ask().await, ["", ""], "{kind}");
        }

        cluster.revoke_role("u", "reader").await;
        assert_eq!(streams[0].ask().await, [DENIED_WATCH, DENIED], "{kind}");
        cluster.ensure_users_and_roles().await;
        assert_eq!(streams[1].ask().await, ["", ""], "{kind}");
        let (name, password) = ("u".into(), "p".into());
        let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
        root.user_change_password(request).await.expect("changed");
        assert_eq!(streams[1].ask().await, logged_out, "{kind}");

        // The rights of an administrator do not depend on the revision in a JWT.
        let mut open = OpenStreams::open(&cluster, &cluster.token("admin").await).await;
        assert_eq!(open.errors().await, ["", ""], "{kind}");
        root.user_delete(pb::AuthUserDeleteRequest { name: "admin".into() }).await.expect("deleted");
        assert_eq!(open.ask().await, logged_out, "{kind}");
    }
}

#[tokio::test]
async fn stream_of_a_user_without_a_password_does_not_pass_to_a_later_user_with_that_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "jwt signing key").expect("a key file");
    let signed = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
    let cluster = Cluster::start(&[&FLAGS[..], &[&signed]].concat()).await;
    let (root, lease) = (&cluster.root, OpenStreams::LEASE);
    root.lease_grant(pb::LeaseGrantRequest { id: lease, ttl: 600 }).await.expect("a lease");
    root.put(pb::PutRequest { key: "k1".into(), lease, ..Default::default() }).await.expect("a key");
    let add_worker = async || {
        let options = Some(proto::authpb::UserAddOptions { no_password: true });
        let request = pb::AuthUserAddRequest { name: "worker".into(), options, ..Default::default() };
        root.user_add(request).await.expect("a user");
        let request = pb::AuthUserGrantRoleRequest { user: "worker".into(), role: "reader".into() };
        root.user_grant_role(request).await.expect("granted");
    };

    // Such a user gets its tokens from another service, which knows the key.
    add_worker().await;
    let revision = root.auth_status(pb::AuthStatusRequest {}).await.expect("a status").auth_revision;
    let claims = serde_json::json!({"username": "worker", "revision": revision, "exp": u32::MAX});
    let key = jsonwebtoken::EncodingKey::from_secret(b"jwt signing key").expect("a key");
    let token = jsonwebtoken::encode(&Default::default(), &claims, &key).expect("a token");
    let mut streams = OpenStreams::open(&cluster, &token).await;
    assert_eq!(streams.errors().await, ["", ""]);

    root.user_delete(pb::AuthUserDeleteRequest { name: "worker".into() }).await.expect("deleted");
    add_worker().await;
    for error in streams.ask().await {
        assert!(error.ends_with("etcdserver: revision of auth store is old"), "{error:?}");
    }
}

#[tokio::test]
#[ignore = "slow: waits for timers"]
async fn renewals_extend_a_simple_token() {
    let cluster = Cluster::start(&[&FLAGS[..], &["--auth-token-ttl=5"]].concat()).await;
    let lease = pb::LeaseGrantRequest { id: OpenStreams::LEASE, ttl: 600 };
    cluster.root.lease_grant(lease).await.expect("a lease");
    let token = cluster.token("u").await;
    let mut streams = OpenStreams::open(&cluster, &token).await;
    streams.errors().await;
    for _ in 0..16 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        streams.renewals.0.send(&OpenStreams::renewal(), false).expect("sent");
        streams.renewals.1.next::<pb::LeaseKeepAliveResponse>().await.expect("renewed");
    }
    cluster.watch(Some(&token)).await;
}

#[tokio::test]
async fn watch_without_a_user_is_canceled_when_auth_is_enabled() {
    let cluster = Cluster::start(&FLAGS).await;
    cluster.root.auth_disable(pb::AuthDisableRequest {}).await.expect("off");
    let mut watch = cluster.watch(None).await;
    cluster.root.auth_enable(pb::AuthEnableRequest {}).await.expect("on");
    let next: pb::WatchResponse = watch.next().await.expect("a response");
    assert_eq!((next.canceled, next.cancel_reason.as_str()), (true, ANONYMOUS_WATCH));
}

#[tokio::test]
async fn pending_locks_and_campaigns_continue_after_auth_changes_if_still_permitted() {
    let dir = tempfile::tempdir().expect("a directory");
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "jwt signing key").expect("a key file");
    let signed = format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display());
    for token in ["--auth-token=simple", &signed] {
        let cluster = Cluster::start(&[&FLAGS[..], &[token]].concat()).await;
        let lock = async |lease| {
            let (user, request) = (cluster.token("u").await, lock::LockRequest { name: "k".into(), lease });
            cluster.connection.call("/v3lockpb.Lock/Lock", Some(&user), &request).await
        };
        let campaign = async |lease| {
            let (name, value) = ("ke".into(), format!("{lease}").into());
            let (user, request) =
                (cluster.token("u").await, election::CampaignRequest { name, value, lease });
            cluster.connection.call("/v3electionpb.Election/Campaign", Some(&user), &request).await
        };
        for id in [1, 2, 3] {
            let granted = pb::LeaseGrantRequest { id, ttl: 600 };
            cluster.root.lease_grant(granted).await.expect("a lease");
        }
        let revoke =
            async |id| cluster.root.lease_revoke(pb::LeaseRevokeRequest { id }).await.expect("revoked");
        lock(1).await.next::<lock::LockResponse>().await.expect("the lock");
        campaign(1).await.next::<election::CampaignResponse>().await.expect("elected");
        let (mut pending_lock, mut pending_campaign) = (lock(2).await, campaign(2).await);
        let (user, observed) = (cluster.token("u").await, election::LeaderRequest { name: "ke".into() });
        let mut observer =
            cluster.connection.call("/v3electionpb.Election/Observe", Some(&user), &observed).await;
        let leader = async |observer: &mut ResponseStream| {
            observer.next::<election::LeaderResponse>().await.map(|leader| leader.kv.expect("a key").value)
        };
        assert_eq!(leader(&mut observer).await.expect("a leader"), "1");
        assert!(pending_lock.is_silent().await && pending_campaign.is_silent().await);

        cluster.change_something_else().await;
        assert!(
            pending_lock.is_silent().await && pending_campaign.is_silent().await,
            "the lock and the campaign are still pending"
        );
        revoke(1).await;
        pending_lock.next::<lock::LockResponse>().await.expect("the lock");
        pending_campaign.next::<election::CampaignResponse>().await.expect("elected");
        assert_eq!(leader(&mut observer).await.expect("a leader"), "2");

        let (mut pending_lock, mut pending_campaign) = (lock(3).await, campaign(3).await);
        assert!(pending_lock.is_silent().await && pending_campaign.is_silent().await);
        cluster.revoke_role("u", "reader").await;
        let denied = CallStatus { code: 2, text: DENIED.into() };
        assert_eq!(pending_lock.next::<lock::LockResponse>().await, Err(denied.clone()));
        assert_eq!(pending_campaign.next::<election::CampaignResponse>().await, Err(denied.clone()));
        assert_eq!(leader(&mut observer).await, Err(denied));
        // The keys of canceled requests are removed, so that they do not block others.
        let all = pb::RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        eventually_async("only the holder's keys", async || {
            cluster.root.range(all.clone()).await.expect("keys").kvs.iter().all(|kv| kv.lease == 2)
        })
        .await;
        drop(cluster.member);
    }
}

/// bcrypt is slow on purpose, so in a single FIFO queue the logins of one client would delay all others.
#[tokio::test]
async fn many_logins_of_one_client_do_not_delay_those_of_another() {
    const COUNT: usize = 60;
    // The request timeout follows the election timeout, and would end all waiting logins at once.
    let cluster = Cluster::start(&[
        "--unsafe-no-fsync",
        "--bcrypt-cost=8",
        "--password-cache=false",
        cluster::timers::CALM_ELECTION,
    ])
    .await;
    let other = Client::connect(client_options(&cluster.member.ports.endpoint())).await.expect("a client");
    let request = || pb::AuthenticateRequest { name: "u".into(), password: "p".into() };
    let mut logins = tokio::task::JoinSet::new();
    for _ in 0..COUNT {
        let (client, request) = (cluster.root.clone(), request());
        // On a slow machine, the last requests may time out.
        logins.spawn(async move { drop(client.fetch_token(request).await) });
    }
    logins.join_next().await.expect("a result").expect("a response");
    other.fetch_token(request()).await.expect("a token");
    let mut done = 1;
    while logins.try_join_next().is_some() {
        done += 1;
    }
    assert!(done < COUNT / 2, "{done} of {COUNT} logins completed before that of the other client");
}

/// Users who may change passwords can also store a hash whose verification takes days.
#[tokio::test]
async fn password_hash_with_an_extreme_cost_does_not_block_logins() {
    let cluster = Cluster::start(&FLAGS).await;
    // "$2a$31$" followed by 53 dots, in base64.
    let hashed_password = ["JDJhJDMxJC4u", &"Li4u".repeat(17)].concat();
    let request =
        pb::AuthUserChangePasswordRequest { name: "u".into(), hashed_password, ..Default::default() };
    cluster.root.user_change_password(request).await.expect("changed");
    let client = Client::connect(client_options(&cluster.member.ports.endpoint())).await.expect("a client");
    let log_in =
        |name: &str| client.fetch_token(pb::AuthenticateRequest { name: name.into(), password: "p".into() });
    for _ in 0..4 {
        let refused = log_in("u").await.expect_err("no password has this hash").to_string();
        assert!(refused.contains("authentication failed, invalid user ID or password"), "{refused}");
    }
    log_in("admin").await.expect("a token");
}
