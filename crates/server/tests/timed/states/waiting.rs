//! Calls that already wait when a state begins, and writes whose clients leave during it.
//!
//! The calls wait for the end of one lease, which holds their locks, leads their elections and owns the watched key. It is
//! revoked at a member that serves.

use std::io::Write;
use std::time::Duration;

use base64::Engine as _;
use cluster::http;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use proto::methods::Method;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::clients::{LEASE, read_http};
use super::scene::Scene;
use super::tools::{self, Tools};
use harness::grpc::{Connection, ResponseStream, Transport};
use harness::recording::{Cell, Table};
use harness::server::eventually;
use harness::{WAIT_MAX, gateway};

pub const HOLDER: i64 = 9;
/// etcdctl renews this lease every 8 s.
const SHORT_LEASE: (i64, i64) = (8, 24);
const WATCHED: &str = "watched";
const OBSERVED: &str = "observed";
const PATIENCE: Duration = Duration::from_secs(12);
const HTTP_PATIENCE: Duration = Duration::from_secs(300);
const ABANDONED: [&str; 2] = ["grpc-new", "http-new"];

pub fn base64(text: &str) -> String {
    base64::engine::general_purpose::STANDARD.encode(text)
}

/// `None` stands for a closed connection.
type Outcome = BoxFuture<'static, Option<String>>;

pub struct Waiting {
    state: String,
    calls: Vec<(Cell, Outcome)>,
    results: Vec<(Cell, String)>,
    /// Whether the lease has ended.
    is_released: watch::Sender<bool>,
    /// The number of keys of locks and elections.
    claims: usize,
}

impl Waiting {
    /// Begins all calls at the member with this port, and at the tools.
    pub async fn begin(scene: &Scene, port: u16, tools: &Tools) -> Waiting {
        let put =
            |key: &str, lease: i64| scene.post(0, "kv/put", &json!({"key": base64(key), "lease": lease}));
        scene.post(0, "lease/grant", &json!({"ID": HOLDER, "TTL": 3600}));
        put(WATCHED, HOLDER);
        put(&format!("{OBSERVED}/first"), HOLDER);
        put(&format!("{OBSERVED}/second"), LEASE);
        // A snapshot must exceed what flow control and the queues of a server take.
        scene.post(0, "kv/put", &json!({"key": base64("large"), "value": base64(&"v".repeat(1 << 20))}));

        let is_released = watch::Sender::new(false);
        let mut waiting =
            Waiting { state: scene.name(), calls: vec![], results: vec![], is_released, claims: 0 };
        waiting.begin_grpc(scene, "grpc-old", port, Transport::Grpc).await;
        waiting.begin_grpc(scene, "go", port, Transport::GrpcOfGo).await;
        waiting.begin_http(scene, port);
        for port in tools.proxy_ports() {
            waiting.begin_grpc(scene, tools::PROXY, port, Transport::Grpc).await;
        }
        scene.post(0, "lease/grant", &json!({"ID": SHORT_LEASE.0, "TTL": SHORT_LEASE.1}));
        for _ in 0..tools.copies {
            waiting.begin_etcdctl(scene, tools).await;
        }

        let claims = json!({"key": base64("claim"), "range_end": base64("clain"), "count_only": true});
        let expected = json!(waiting.claims.to_string());
        eventually("all claims wait", || scene.post(0, "kv/range", &claims)["count"] == expected);
        waiting
    }

    /// Returns the name of a new lock or election, which the lease holds.
    fn held_name(&mut self, scene: &Scene) -> String {
        let name = format!("claim{}", self.claims);
        self.claims += 2;
        scene.post(0, "kv/put", &json!({"key": base64(&format!("{name}/holder")), "lease": HOLDER}));
        name
    }

    /// Returns the calls that have routes, each with the number of responses that it gets before it waits.
    fn requests(&mut self, scene: &Scene) -> [(&'static str, Method, Value, usize); 4] {
        let mut claim = || json!({"name": base64(&self.held_name(scene)), "lease": LEASE});
        [
            ("waiting lock", Method::Lock, claim(), 0),
            ("waiting campaign", Method::ElectionCampaign, claim(), 0),
            ("waiting observer", Method::ElectionObserve, json!({"name": base64(OBSERVED)}), 1),
            ("waiting watch", Method::Watch, json!({"create_request": {"key": base64(WATCHED)}}), 1),
        ]
    }

    async fn begin_grpc(&mut self, scene: &Scene, client: &str, port: u16, transport: Transport) {
        let token = Some(scene.token.as_str());
        let connection = Connection::open_with(port, transport).await;
        for (name, method, body, first_responses) in self.requests(scene) {
            let request = gateway::request_from_json(method.info(), &body);
            let (requests, mut responses) = match method {
                Method::Watch => {
                    let (requests, responses) =
                        connection.open_stream(method.info().path, token, &request).await;
                    (Some(requests), responses)
                }
                _ => (None, connection.send(method.info().path, token, &request).await.expect("sent")),
            };
            // Go's proxy cannot observe with a token.
            match first_responses > 0 && responses.next::<()>().await.is_err() {
                true => self.add(name, client, async { Some("fails at its start".into()) }),
                false => self.add(name, client, async move { (next(&mut responses).await, requests).0 }),
            }
        }

        let renewal = gateway::request_from_json(Method::LeaseKeepAlive.info(), &json!({"ID": LEASE}));
        let (mut requests, mut responses) =
            connection.open_stream(Method::LeaseKeepAlive.info().path, token, &renewal).await;
        responses.next::<()>().await.expect("a renewal");
        let released = self.released();
        self.add("open keep-alive", client, async move {
            released.await;
            // If the stream has ended, its response has the reason.
            let _ = requests.send(&renewal, false);
            next(&mut responses).await
        });

        // Unread data would take the window of the other calls.
        let connection = Connection::open_with(port, transport).await;
        let mut snapshot = connection.call(Method::MaintenanceSnapshot.info().path, token, &()).await;
        snapshot.next::<()>().await.expect("the beginning of a snapshot");
        self.add("running snapshot", client, async move {
            loop {
                match snapshot.receive().await.ok()? {
                    // The download lasts about 3 s.
                    Ok(_) => tokio::time::sleep(Duration::from_millis(80)).await,
                    Err(end) if end.code == 0 => return Some("ok".into()),
                    Err(end) => return Some(format!("code {}: {}", end.code, end.text)),
                }
            }
        });
    }

    fn begin_http(&mut self, scene: &Scene, port: u16) {
        for (name, method, body, first_responses) in self.requests(scene) {
            let socket = post(port, &scene.token, method, &body);
            if first_responses > 0 {
                socket.peek(&mut [0]).expect(name);
            }
            self.add(name, "http-old", read_http(socket, first_responses + 1));
        }
    }

    async fn begin_etcdctl(&mut self, scene: &Scene, tools: &Tools) {
        let (lock, election) = (self.held_name(scene), self.held_name(scene));
        let commands: [(&str, &[&str], Option<&str>, &str); 4] = [
            ("waiting lock", &["lock", "--ttl=60", &lock], None, "claim"),
            ("waiting campaign", &["elect", &election, "v"], None, "claim"),
            ("waiting observer", &["elect", "--listen", OBSERVED], Some("first"), "second"),
            ("waiting watch", &["watch", "--rev=1", WATCHED], Some("PUT"), "DELETE"),
        ];
        for (name, args, first, awaited) in commands {
            let mut command = tools.waiting_etcdctl(args);
            if let Some(first) = first {
                assert_eq!(command.prints(first, 1).await, "ok", "{name}");
            }
            self.add(name, tools::ETCDCTL, async move { Some(command.prints(awaited, 1).await) });
        }

        let mut command = tools.waiting_etcdctl(&["lease", "keep-alive", &SHORT_LEASE.0.to_string()]);
        assert_eq!(command.prints("keepalived", 1).await, "ok");
        let released = self.released();
        self.add("open keep-alive", tools::ETCDCTL, async move {
            released.await;
            let earlier = command.count("keepalived");
            Some(command.prints("keepalived", earlier + 1).await)
        });
    }

    fn add(
        &mut self,
        name: &str,
        client: &str,
        outcome: impl Future<Output = Option<String>> + Send + 'static,
    ) {
        self.calls.push((Cell::new(&self.state, name, client), outcome.boxed()));
    }

    fn released(&self) -> impl Future<Output = ()> + use<> {
        let mut is_released = self.is_released.subscribe();
        async move { drop(is_released.wait_for(|is_released| *is_released).await) }
    }

    /// Collects the results of the calls that end before `release` has revoked the lease, or soon after.
    pub async fn collect(&mut self, prefix: &str, release: impl Future<Output = ()>) {
        let is_released = self.is_released.clone();
        let end = async move {
            release.await;
            is_released.send_replace(true);
            tokio::time::sleep(PATIENCE).await;
        };
        let end = end.shared();
        let calls = std::mem::take(&mut self.calls).into_iter().map(|(cell, mut outcome)| {
            let end = end.clone();
            async move {
                tokio::select! {
                    result = &mut outcome => Ok((cell, result.unwrap_or_else(|| "closed".into()))),
                    () = end => Err((cell, outcome)),
                }
            }
        });
        for call in join_all(calls).await {
            match call {
                Ok((cell, result)) => self.results.push((cell, format!("{prefix}{result}"))),
                Err(call) => self.calls.push(call),
            }
        }
    }

    /// Sends writes to a member without a leader, and leaves before it answers.
    pub async fn abandon_writes(port: u16, token: &str) {
        let [grpc_key, http_key] = ABANDONED.map(|client| json!({"key": base64(client)}));
        let request = gateway::request_from_json(Method::KvPut.info(), &grpc_key);
        let connection = Connection::open(port).await;
        let call = connection.send(Method::KvPut.info().path, Some(token), &request).await.expect("sent");
        let socket = post(port, token, Method::KvPut, &http_key);
        tokio::time::sleep(Duration::from_millis(500)).await;
        drop((call, socket));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }

    /// Records whether the abandoned writes were executed. The member must have a leader again.
    pub fn check_abandoned_writes(&mut self, scene: &Scene, at: usize) {
        // This write follows all that were queued.
        scene.post_patiently(at, "kv/put", &json!({"key": base64("later")}));
        for client in ABANDONED {
            let found = scene.post_patiently(at, "kv/range", &json!({"key": base64(client)}));
            let result = if found["kvs"].is_null() { "dropped" } else { "executed" };
            self.results.push((Cell::new(&self.state, "abandoned write", client), result.into()));
        }
    }

    pub fn into_table(self) -> Table {
        let unanswered = self.calls.into_iter().map(|(cell, _)| (cell, "waits".to_owned()));
        tools::summarize(self.results.into_iter().chain(unanswered))
    }
}

async fn next(responses: &mut ResponseStream) -> Option<String> {
    Some(match responses.receive().await.ok()? {
        Ok(_) => "ok".into(),
        Err(end) => format!("code {}: {}", end.code, end.text),
    })
}

fn post(port: u16, token: &str, method: Method, body: &Value) -> std::net::TcpStream {
    let request = http::Request::new("POST", method.info().routes[0]).headers(&[("Authorization", token)]);
    let mut socket = http::connect(port, WAIT_MAX.max(HTTP_PATIENCE)).expect("a connection");
    socket.write_all(&request.encode(body.to_string().as_bytes())).expect("an open connection");
    socket
}
