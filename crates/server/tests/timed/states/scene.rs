//! Brings one of three members into a state. Authentication is on, with tokens that outlive a restart.

use std::fs::File;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use cluster::http::Request;
use serde_json::{Value, json};

use super::clients::{Clients, LEASE, PASSWORD};
use super::table::Table;
use crate::harness::cluster::Cluster;
use crate::harness::server::eventually;
use crate::harness::{http_get, or_fail};

/// After this time, no timer of either server changes how a state looks.
const SETTLING_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum State {
    /// It restarts slowly, while the others serve.
    Starting,
    /// It restarts while the others are down.
    StartingAlone,
    NoQuorum,
    CutOff,
    Learner,
    Removed,
    /// It has got SIGTERM, while a watch is open.
    Stopping,
    NoSpace,
    Corrupt,
}

pub const STATES: [State; 9] = {
    use State::*;
    [Starting, StartingAlone, NoQuorum, CutOff, Learner, Removed, Stopping, NoSpace, Corrupt]
};

pub struct Scene {
    cluster: Cluster,
    token: String,
    /// Keeps a starting member from opening its database.
    database_lock: Option<File>,
}

impl Scene {
    pub fn start(server: &Path) -> Scene {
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

        let mut scene = Scene { cluster, token: String::new(), database_lock: None };
        let root = json!({"name": "root", "password": PASSWORD});
        scene.post(0, "lease/grant", &json!({"ID": LEASE, "TTL": 3600}));
        scene.post(0, "auth/user/add", &root);
        scene.post(0, "auth/user/grant", &json!({"user": "root", "role": "root"}));
        scene.post(0, "auth/enable", &json!({}));
        scene.token = scene.post(0, "auth/authenticate", &root)["token"].as_str().expect("a token").into();
        scene
    }

    /// Connects the clients to a member, and then lets the state begin.
    pub async fn stage(&mut self, state: State) -> Clients {
        let at = if state == State::Learner { self.add_learner() } else { self.cluster.follower() };
        let clients = Clients::connect(self.cluster.members[at].ports.client, &self.token).await;
        self.enter(state, at);
        clients
    }

    pub async fn observe(self, state: State, clients: Clients) -> Table {
        if state != State::Stopping {
            tokio::time::sleep(SETTLING_TIME).await;
        }
        clients.ask_all(&format!("{state:?}")).await
    }

    fn enter(&mut self, state: State, at: usize) {
        let id = self.post(at, "maintenance/status", &json!({}))["header"]["member_id"].clone();
        let others = [(at + 1) % 3, (at + 2) % 3];
        let alarm = |kind| json!({"action": "ACTIVATE", "memberID": id, "alarm": kind});
        match state {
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
            State::CutOff => self.cluster.links().isolate(at),
            State::Learner => {}
            State::Removed => {
                self.post(others[0], "cluster/member/remove", &json!({"ID": id}));
                self.cluster.wait_exit(at);
            }
            State::Stopping => {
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

    fn post(&self, at: usize, path: &str, body: &Value) -> Value {
        let token = Vec::from_iter((!self.token.is_empty()).then_some(("Authorization", &self.token)));
        let request = Request::new("POST", &format!("/v3/{path}")).headers(&token);
        let response =
            request.send(self.cluster.members[at].ports.client, body.to_string().as_bytes()).expect(path);
        assert_eq!(response.status, 200, "{path}: {}", response.text());
        serde_json::from_slice(&response.body).expect("JSON")
    }
}
