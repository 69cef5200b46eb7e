//! Brings one of three members into a state. Authentication is on, with tokens that outlive a restart.

use std::fs::File;
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster::http::Request;
use serde_json::{Value, json};

use super::clients::{Clients, KEY, LEASE, PASSWORD};
use super::tools::Tools;
use super::waiting::{HOLDER, Waiting, base64};
use harness::cluster::Cluster;
use harness::recording::Table;
use harness::server::eventually;
use harness::{http_get, or_fail};

/// After this time, no timer of either server changes how a state looks.
const SETTLING_TIME: Duration = Duration::from_secs(10);
const LONG_CUT_TIME: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    /// It restarts slowly, while the others serve.
    Starting,
    /// It restarts while the others are down.
    StartingAlone,
    NoQuorum,
    CutOff,
    /// It has been cut off for [`LONG_CUT_TIME`].
    LongCutOff,
    /// All members were cut off from each other, and it has just learned of the next leader.
    QuorumBack,
    Learner,
    Removed,
    /// A follower has got SIGTERM, while a watch is open.
    Stopping,
    StoppingLeader,
    NoSpace,
    Corrupt,
}

/// Those that take longest come first.
pub const STATES: [State; 12] = {
    use State::*;
    [
        LongCutOff,
        QuorumBack,
        Starting,
        StartingAlone,
        NoQuorum,
        CutOff,
        Stopping,
        StoppingLeader,
        Learner,
        Removed,
        NoSpace,
        Corrupt,
    ]
};

/// The clients of a scene.
pub struct Audience {
    /// The affected member.
    at: usize,
    clients: Clients,
    tools: Tools,
    /// Set for the states that a waiting call lives through.
    waiting: Option<Waiting>,
}

pub struct Scene {
    state: State,
    cluster: Cluster,
    pub token: String,
    /// Keeps a starting member from opening its database.
    database_lock: Option<File>,
}

impl Scene {
    pub fn start(server: &Path, state: State) -> Scene {
        let mut cluster = Cluster::prepare(
            &[server; 3],
            &["--bcrypt-cost=4", "--unsafe-no-fsync", "--strict-reconfig-check=false"],
            true,
        );
        let key = cluster.dir.path().join("token.key");
        std::fs::write(&key, "a key for the tokens of this test").expect("a key");
        for member in &mut cluster.members {
            member
                .flags
                .push(format!("--auth-token=jwt,sign-method=HS256,ttl=1h,priv-key={}", key.display()));
        }
        or_fail(cluster.start_all());

        let mut scene = Scene { state, cluster, token: String::new(), database_lock: None };
        let root = json!({"name": "root", "password": PASSWORD});
        scene.post(0, "lease/grant", &json!({"ID": LEASE, "TTL": 3600}));
        scene.post(0, "kv/put", &json!({"key": base64(KEY)}));
        scene.post(0, "auth/user/add", &root);
        scene.post(0, "auth/user/grant", &json!({"user": "root", "role": "root"}));
        scene.post(0, "auth/enable", &json!({}));
        scene.token = scene.post(0, "auth/authenticate", &root)["token"].as_str().expect("a token").into();
        scene
    }

    pub fn name(&self) -> String {
        format!("{:?}", self.state)
    }

    /// Connects the clients to a member, and then lets the state begin.
    pub async fn stage(&mut self) -> Audience {
        let at = match self.state {
            State::Learner => self.add_learner(),
            State::StoppingLeader => self.cluster.leader(),
            _ => self.cluster.follower(),
        };
        let mut endpoints = self.cluster.endpoints();
        endpoints.swap(0, at);
        let tools = Tools::start(&self.cluster.members[at].program, &endpoints);

        let port = self.cluster.members[at].ports.client;
        let clients = Clients::connect(port, &self.token).await;
        let waiting = match self.state {
            State::LongCutOff | State::QuorumBack | State::Stopping | State::StoppingLeader => {
                Some(Waiting::begin(self, port, &tools).await)
            }
            _ => None,
        };
        self.enter(at);
        Audience { at, clients, tools, waiting }
    }

    pub async fn observe(self, Audience { at, clients, tools, waiting }: Audience) -> Table {
        let is_stopping = matches!(self.state, State::Stopping | State::StoppingLeader);
        match self.state {
            State::Stopping | State::StoppingLeader => {}
            State::LongCutOff => tokio::time::sleep(LONG_CUT_TIME).await,
            _ => tokio::time::sleep(SETTLING_TIME).await,
        }
        if self.state == State::QuorumBack {
            self.heal(at).await;
        }
        let name = self.name();
        let asked = clients.ask_all(&name, &tools);
        let Some(mut waiting) = waiting else { return asked.await };

        let release = async {
            // Go etcd serves its open calls for some seconds after the signal.
            while is_stopping && self.cluster.is_running(at) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            self.post_patiently((at + 1) % 3, "lease/revoke", &json!({"ID": HOLDER}));
        };
        let (mut table, ()) = tokio::join!(asked, waiting.collect("", release));
        if self.state == State::LongCutOff {
            self.heal(at).await;
            waiting.collect("after the fault, ", async {}).await;
        }
        if !is_stopping {
            waiting.check_abandoned_writes(&self, at);
        }
        table.extend(waiting.into_table());
        table
    }

    /// Lets clients abandon writes at a member, heals all links, and waits until the member knows a leader.
    async fn heal(&self, at: usize) {
        let port = self.cluster.members[at].ports.client;
        Waiting::abandon_writes(port, &self.token).await;
        self.cluster.links().heal();
        let start = Instant::now();
        while self.post(at, "maintenance/status", &json!({}))["leader"].is_null() {
            assert!(start.elapsed() < cluster::WAIT_MAX, "no leader");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    fn enter(&mut self, at: usize) {
        let id = self.post(at, "maintenance/status", &json!({}))["header"]["member_id"].clone();
        let others = [(at + 1) % 3, (at + 2) % 3];
        let alarm = |kind| json!({"action": "ACTIVATE", "memberID": id, "alarm": kind});
        match self.state {
            State::Starting => {
                self.cluster.kill(at);
                let file =
                    File::open(self.cluster.members[at].data_dir.join("member/snap/db")).expect("a file");
                self.database_lock.insert(file).lock().expect("the lock");
                self.cluster.spawn(at);
            }
            State::StartingAlone => {
                (0..3).for_each(|each| self.cluster.kill(each));
                self.cluster.spawn(at);
            }
            State::NoQuorum => others.into_iter().for_each(|other| self.cluster.kill(other)),
            State::CutOff | State::LongCutOff => self.cluster.links().isolate(at),
            State::QuorumBack => (0..3).for_each(|each| self.cluster.links().isolate(each)),
            State::Learner => {}
            State::Removed => {
                self.post(others[0], "cluster/member/remove", &json!({"ID": id}));
                self.cluster.wait_exit(at);
            }
            State::Stopping | State::StoppingLeader => {
                self.cluster.signal(at, "TERM");
                let endpoint = self.cluster.members[at].endpoint();
                eventually("the port is closed", || TcpStream::connect(&endpoint).is_err());
                // The open connections are told a moment later.
                std::thread::sleep(Duration::from_secs(1));
            }
            State::NoSpace => drop(self.post(at, "maintenance/alarm", &alarm("NOSPACE"))),
            State::Corrupt => drop(self.post(at, "maintenance/alarm", &alarm("CORRUPT"))),
        }
    }

    fn add_learner(&mut self) -> usize {
        let program = self.cluster.members[0].program.clone();
        let at = self.cluster.add(&program);
        self.cluster.members[at].flags = self.cluster.members[0].flags.clone();
        let url = self.cluster.members[at].peer_url();
        self.post(0, "cluster/member/add", &json!({"peerURLs": [url], "isLearner": true}));
        // The learner may ask any voter for the list of members.
        (0..3)
            .for_each(|voter| drop(self.post(voter, "cluster/member/list", &json!({"linearizable": true}))));

        self.cluster.spawn(at);
        let port = self.cluster.members[at].ports.client;
        eventually("the learner serves", || {
            http_get(port, "/metrics").is_some_and(|page| page.contains("etcd_"))
        });
        at
    }

    pub fn post(&self, at: usize, path: &str, body: &Value) -> Value {
        self.try_post(at, path, body).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// Repeats a request until it succeeds. A lease that is not found counts as revoked.
    pub fn post_patiently(&self, at: usize, path: &str, body: &Value) -> Value {
        let mut result = None;
        eventually(path, || {
            result = match self.try_post(at, path, body) {
                Err(error) if error.contains("lease not found") => Some(Value::Null),
                result => result.ok(),
            };
            result.is_some()
        });
        result.expect("a response")
    }

    fn try_post(&self, at: usize, path: &str, body: &Value) -> Result<Value, String> {
        let token = Vec::from_iter((!self.token.is_empty()).then_some(("Authorization", &self.token)));
        let request = Request::new("POST", &format!("/v3/{path}")).headers(&token);
        let response =
            request.send(self.cluster.members[at].ports.client, body.to_string().as_bytes()).expect(path);
        match response.status {
            200 => Ok(serde_json::from_slice(&response.body).expect("JSON")),
            _ => Err(response.text()),
        }
    }
}
