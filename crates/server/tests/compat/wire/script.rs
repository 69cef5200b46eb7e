//! The calls of the recording, in an order in which each can succeed.

use std::path::Path;

use base64::Engine as _;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::methods::Method::{self, *};
use proto::v3electionpb::CampaignResponse;
use serde_json::{Value, json};

use super::client::Call;
use harness::cluster::Cluster;
use harness::gateway::request_from_json;
use harness::proxy::Proxy;
use harness::recording::{Cell, Table};
use harness::server::eventually;

const LEASE: i64 = 7;
pub const BURST: usize = 20;
/// The sizes of values whose messages are recorded.
pub const SIZES: [(&str, usize); 5] =
    [("1 KB", 1000), ("10 KB", 10_000), ("40 KB", 40_000), ("200 KB", 200_000), ("3 MB", 3_000_000)];
/// Lets a member take the largest of [`SIZES`].
pub const LARGE_REQUESTS: &str = "--max-request-bytes=4000000";
const WRONG_TOKEN: &str = "wrong";
/// A field whose length exceeds the message.
const MALFORMED: [u8; 2] = [0x0a, 0x7f];

#[derive(Clone, Copy, PartialEq)]
pub enum Route {
    Member,
    Proxy,
}

pub struct Script {
    cluster: Cluster,
    proxy: Option<Proxy>,
    token: String,
    table: Table,
}

/// Returns a name such as `KV/Put`.
pub fn name(method: Method) -> &'static str {
    method.info().path.rsplit('.').next().expect("a path")
}

pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64::engine::general_purpose::STANDARD.encode(bytes)
}

pub fn encode(method: Method, request: &Value) -> Vec<u8> {
    request_from_json(method.info(), request)
}

pub fn put(port: u16, key: &str, value: &str) {
    let request = json!({"key": base64(key), "value": base64(value)});
    let response =
        cluster::http::Request::new("POST", "/v3/kv/put").send(port, request.to_string().as_bytes());
    assert_eq!(response.expect("a response").status, 200);
}

impl Script {
    pub fn start(server: &Path, route: Route) -> Script {
        let cluster =
            Cluster::start(&[server], &["--bcrypt-cost=4", "--strict-reconfig-check=false", LARGE_REQUESTS]);
        let endpoint = cluster.members[0].endpoint();
        let proxy =
            (route == Route::Proxy).then(|| Proxy::start_program(server, "grpc-proxy", &endpoint, &[]));
        Script { cluster, proxy, token: String::new(), table: Table::new() }
    }

    pub fn run(mut self) -> Table {
        // Go's proxy does not pass on the token of every stream.
        self.watches();
        self.sizes();
        self.renewals();
        self.log_in();
        self.keys();
        self.leases();
        self.locks_and_elections();
        self.users_and_roles();
        self.maintenance();
        self.health();
        self.members();
        self.both::<()>(AuthDisable, json!({}));
        self.table
    }

    fn watches(&mut self) {
        let create = |request: Value| encode(Watch, &json!({"create_request": request}));
        let mut call = self.open(Watch, "");
        call.receive_unasked();
        self.record(Watch, "no request", call.frames());
        call.send(&[create(json!({"key": base64("one")}))], false);
        call.receive(1);
        self.put("one", "v");
        call.receive(2);
        self.record(Watch, "success", call.frames());

        let mut call = self.open(Watch, "");
        call.send(&[create(json!({"key": base64("one"), "start_revision": 1}))], false);
        call.receive(2);
        self.record(Watch, "from the past", call.frames());

        let mut call = self.open(Watch, "");
        call.send(&vec![create(json!({"key": base64("many")})); BURST], false);
        call.receive(BURST);
        self.put("many", "v");
        call.receive(2 * BURST);
        self.record(Watch, "burst", call.frames());
        self.put("many", &"v".repeat(10_000));
        call.receive(3 * BURST);
        self.record(Watch, "medium burst", call.frames());
        self.put("many", &"v".repeat(20_000));
        call.receive(4 * BURST);
        self.record(Watch, "large burst", call.frames());

        self.fail_open_stream(Watch);
    }

    fn sizes(&mut self) {
        for (case, bytes) in SIZES {
            let key = json!({"key": base64(case)});
            let mut call = self.open(Watch, "");
            call.send(&[encode(Watch, &json!({"create_request": key}))], false);
            call.receive(1);
            self.put(case, &"v".repeat(bytes));
            call.receive(2);
            self.record(Watch, case, call.frames());
            self.call(KvRange, case, "", encode(KvRange, &key));
            self.call(KvTxn, case, "", encode(KvTxn, &json!({"success": [{"request_range": key}]})));
        }
    }

    fn renewals(&mut self) {
        self.prepare::<()>(LeaseGrant, json!({"ID": LEASE, "TTL": 3600}));
        let renewal = encode(LeaseKeepAlive, &json!({"ID": LEASE}));
        let mut call = self.open(LeaseKeepAlive, "");
        call.receive_unasked();
        self.record(LeaseKeepAlive, "no request", call.frames());
        call.send(std::slice::from_ref(&renewal), false);
        call.receive(1);
        call.send(&[], true);
        call.receive(usize::MAX);
        self.record(LeaseKeepAlive, "success", call.frames());

        let mut call = self.open(LeaseKeepAlive, "");
        call.send(&vec![renewal; BURST], false);
        call.receive(BURST);
        self.record(LeaseKeepAlive, "burst", call.frames());

        self.fail_open_stream(LeaseKeepAlive);
    }

    /// Records the end of a stream whose client has not closed its side.
    fn fail_open_stream(&mut self, method: Method) {
        let mut call = self.open(method, "");
        call.send(&[MALFORMED.into()], false);
        call.receive(usize::MAX);
        call.receive_unasked();
        self.record(method, "error", call.frames());
    }

    fn log_in(&mut self) {
        let root = json!({"name": "root", "password": "secret"});
        self.call(AuthEnable, "error", "", encode(AuthEnable, &json!({})));
        self.prepare::<()>(AuthUserAdd, root.clone());
        self.prepare::<()>(AuthUserGrantRole, json!({"user": "root", "role": "root"}));
        self.call(AuthEnable, "success", "", encode(AuthEnable, &json!({})));
        self.call(Authenticate, "error", "", encode(Authenticate, &json!({"name": "root", "password": "x"})));
        self.call(Authenticate, "success", "", encode(Authenticate, &root));
        self.token = self.prepare::<pb::AuthenticateResponse>(Authenticate, root).token;
    }

    fn keys(&mut self) {
        let key = json!({"key": base64("k")});
        self.both::<()>(KvPut, key.clone());
        self.both::<()>(KvRange, key.clone());
        self.both::<()>(KvRangeStream, key.clone());
        self.both::<()>(KvTxn, json!({"success": [{"request_put": key}]}));
        self.both::<()>(KvDeleteRange, key);
        self.both::<()>(KvCompact, json!({"revision": 2}));
    }

    fn leases(&mut self) {
        self.both::<()>(LeaseGrant, json!({"ID": 8, "TTL": 3600}));
        self.both::<()>(LeaseTimeToLive, json!({"ID": 8, "keys": true}));
        self.both::<()>(LeaseLeases, json!({}));
        self.both::<()>(LeaseRevoke, json!({"ID": 8}));
    }

    fn locks_and_elections(&mut self) {
        self.both::<()>(Lock, json!({"name": base64("lock"), "lease": LEASE}));
        self.both::<()>(LockUnlock, json!({"key": base64("lock/7")}));

        let election = json!({"name": base64("election")});
        let mut observer = self.open(ElectionObserve, &self.token);
        observer.send(&[encode(ElectionObserve, &election)], true);
        observer.receive_unasked();
        self.record(ElectionObserve, "no leader", observer.frames());

        let campaign = json!({"name": base64("election"), "lease": LEASE});
        let revision =
            self.both::<CampaignResponse>(ElectionCampaign, campaign).leader.unwrap_or_default().rev;
        let leader =
            json!({"name": base64("election"), "key": base64("election/7"), "rev": revision, "lease": LEASE});
        observer.receive(1);
        self.both::<()>(ElectionProclaim, json!({"leader": leader, "value": base64("v")}));
        observer.receive(2);
        self.record(ElectionObserve, "success", observer.frames());
        self.call(ElectionObserve, "error", "", MALFORMED.into());
        self.both::<()>(ElectionLeader, election);
        self.both::<()>(ElectionResign, json!({"leader": leader}));
    }

    fn users_and_roles(&mut self) {
        self.both::<()>(AuthStatus, json!({}));
        self.both::<()>(AuthRoleAdd, json!({"name": "r"}));
        self.both::<()>(AuthRoleGrantPermission, json!({"name": "r", "perm": {"key": base64("k")}}));
        self.both::<()>(AuthRoleGet, json!({"role": "r"}));
        self.both::<()>(AuthRoleList, json!({}));
        self.both::<()>(AuthUserAdd, json!({"name": "u", "password": "a"}));
        self.both::<()>(AuthUserChangePassword, json!({"name": "u", "password": "b"}));
        self.both::<()>(AuthUserGrantRole, json!({"user": "u", "role": "r"}));
        self.both::<()>(AuthUserGet, json!({"name": "u"}));
        self.both::<()>(AuthUserList, json!({}));
        self.both::<()>(AuthUserRevokeRole, json!({"name": "u", "role": "r"}));
        self.both::<()>(AuthUserDelete, json!({"name": "u"}));
        self.both::<()>(AuthRoleRevokePermission, json!({"role": "r", "key": base64("k")}));
        self.both::<()>(AuthRoleDelete, json!({"role": "r"}));
    }

    fn maintenance(&mut self) {
        for method in [MaintenanceAlarm, MaintenanceDefragment, MaintenanceHash, MaintenanceHashKv] {
            self.both::<()>(method, json!({}));
        }
        let id = self.both::<pb::StatusResponse>(MaintenanceStatus, json!({})).leader;
        self.both::<()>(MaintenanceMoveLeader, json!({"targetID": id.to_string()}));
        self.both::<()>(MaintenanceDowngrade, json!({"action": "VALIDATE", "version": "3.6"}));

        self.call(MaintenanceSnapshot, "error", WRONG_TOKEN, Vec::new());
        let mut call = self.open(MaintenanceSnapshot, &self.token);
        call.send(&[Vec::new()], true);
        call.receive(usize::MAX);
        self.record(MaintenanceSnapshot, "success", call.kinds_of_frames());
    }

    fn health(&mut self) {
        for method in [HealthCheck, HealthList, HealthWatch] {
            let mut call = self.open(method, "");
            call.send(&[Vec::new()], true);
            call.receive(if method == HealthWatch { 1 } else { usize::MAX });
            self.record(method, "success", call.frames());
            self.call(method, "error", "", MALFORMED.into());
        }
    }

    fn members(&mut self) {
        self.both::<()>(ClusterMemberList, json!({}));
        let program = self.cluster.members[0].program.clone();
        let learner = self.cluster.add(&program);
        let urls = json!([self.cluster.members[learner].peer_url()]);
        let added = self
            .both::<pb::MemberAddResponse>(ClusterMemberAdd, json!({"peerURLs": urls, "isLearner": true}));
        let id = added.member.expect("the new member").id.to_string();

        self.cluster.spawn(learner);
        let promotion = encode(ClusterMemberPromote, &json!({"ID": id}));
        self.call(ClusterMemberPromote, "error", WRONG_TOKEN, promotion.clone());
        let token = self.token.clone();
        eventually("the learner is promoted", || {
            self.call(ClusterMemberPromote, "success", &token, promotion.clone()).is_some()
                // Go's proxy does not offer this method.
                || self.table.values().any(|frames| frames.contains("grpc-message=not implemented"))
        });
        self.both::<()>(ClusterMemberUpdate, json!({"ID": id, "peerURLs": urls}));
        self.both::<()>(ClusterMemberRemove, json!({"ID": id}));
    }

    /// Records a call with a wrong token, and then one as root. Returns the first response.
    fn both<R: Message + Default>(&mut self, method: Method, request: Value) -> R {
        let request = encode(method, &request);
        self.call(method, "error", WRONG_TOKEN, request.clone());
        let response = self.call(method, "success", &self.token.clone(), request);
        R::decode(&response.unwrap_or_default()[..]).expect("a response")
    }

    /// Records a call with one request. Returns the first response.
    fn call(&mut self, method: Method, case: &str, token: &str, request: Vec<u8>) -> Option<Vec<u8>> {
        let mut call = self.open(method, token);
        call.send(&[request], true);
        call.receive(usize::MAX);
        self.record(method, case, call.frames());
        call.messages.into_iter().next()
    }

    fn put(&self, key: &str, value: &str) {
        put(self.cluster.members[0].ports.client, key, value);
    }

    /// Makes a call at the member, which is not recorded.
    fn prepare<R: Message + Default>(&self, method: Method, request: Value) -> R {
        let mut call = Call::open(self.cluster.members[0].ports.client, method.info().path, &self.token);
        call.send(&[encode(method, &request)], true);
        call.receive(1);
        let response = call.messages.first().unwrap_or_else(|| panic!("{method:?}: {}", call.frames()));
        R::decode(&response[..]).expect("a response")
    }

    fn open(&self, method: Method, token: &str) -> Call {
        let port = self.proxy.as_ref().map_or(self.cluster.members[0].ports.client, |proxy| proxy.port);
        Call::open(port, method.info().path, token)
    }

    fn record(&mut self, method: Method, case: &str, frames: String) {
        let client = if self.proxy.is_some() { "proxy" } else { "member" };
        self.table.insert(Cell::new(name(method), case, client), frames);
    }
}
