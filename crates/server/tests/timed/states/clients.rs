//! Sends each request in each way, and describes the results.
//!
//! The `old` clients have connected before the state began. `go` has the headers of etcd's Go client, and retries where
//! that does. A result is `ok`, an error, `closed` or `waits`. `waits, then` marks one that arrives after a timeout
//! of the server.

use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use cluster::http::{self, Response};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join_all};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use serde_json::{Value, json};

use super::tools::{self, Tools};
use harness::grpc::{Connection, ResponseStream, Transport};
use harness::recording::{Cell, Table};
use harness::{WAIT_MAX, gateway};

pub const LEASE: i64 = 7;
pub const PASSWORD: &str = "secret";
/// The key that all commands of etcdctl read.
pub const KEY: &str = "present";
const PAGES: [&str; 4] = ["/version", "/health", "/livez", "/readyz"];
/// These times lie well below and above the timeouts of a server. That of a request is 7 s, and a read may wait for the
/// previous one first.
const AT_ONCE: Duration = Duration::from_secs(4);
const PATIENCE: Duration = Duration::from_secs(18);

struct Call {
    name: &'static str,
    method: Method,
    body: Value,
}

/// The name of a request, the arguments of etcdctl for it, and what that prints if it succeeds.
const COMMANDS: [(&str, &[&str], &str); 5] = [
    ("put", &["put", "k", "v"], "OK"),
    ("get", &["get", KEY], KEY),
    ("watch", &["watch", KEY, "--rev=1"], KEY),
    ("renewal", &["lease", "keep-alive", "--once", "7"], "keepalived"),
    ("member list", &["member", "list"], "started"),
];

fn calls() -> [Call; 8] {
    let call = |name, method, body| Call { name, method, body };
    [
        call("put", Method::KvPut, json!({"key": "aw=="})),
        call("get", Method::KvRange, json!({"key": "aw=="})),
        call("serializable get", Method::KvRange, json!({"key": "aw==", "serializable": true})),
        call("watch", Method::Watch, json!({"create_request": {"key": "dw=="}})),
        call("renewal", Method::LeaseKeepAlive, json!({"ID": LEASE})),
        call("login", Method::Authenticate, json!({"name": "root", "password": PASSWORD})),
        call("member list", Method::ClusterMemberList, json!({})),
        call("status", Method::MaintenanceStatus, json!({})),
    ]
}

pub struct Clients {
    port: u16,
    token: String,
    old_grpc: Connection,
    /// One for each request.
    old_http: Vec<TcpStream>,
    /// Keeps a stopping member of Go etcd alive.
    _watch: ResponseStream,
}

impl Clients {
    pub async fn connect(port: u16, token: &str) -> Clients {
        let old_grpc = Connection::open(port).await;
        let create = pb::WatchCreateRequest { key: "w".into(), ..Default::default() };
        let request =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let mut watch = old_grpc.call(Method::Watch.info().path, Some(token), &request).await;
        // A learner refuses it.
        let _ = watch.next::<()>().await;

        let used_socket = |_| {
            let socket = http::connect(port, WAIT_MAX).expect("a connection");
            http::Request::new("GET", "/version").send_on(&socket, b"").expect("a response");
            socket
        };
        let old_http = (0..calls().len() + PAGES.len()).map(used_socket).collect();
        Clients { port, token: token.into(), old_grpc, old_http, _watch: watch }
    }

    /// Sends all requests at the same time.
    pub async fn ask_all(mut self, state: &str, tools: &Tools) -> Table {
        let old_http = std::mem::take(&mut self.old_http);
        let calls = calls();
        let mut cells = Vec::new();
        let mut add = |request: &str, client: &str, result| {
            let cell = Cell::new(state, request, client);
            cells.push(describe(result).map(|result| (cell, result)));
        };

        for call in &calls {
            add(call.name, "grpc-old", self.ask_grpc(&self.old_grpc, call).boxed_local());
            add(call.name, "grpc-new", self.ask_anew(self.port, Transport::Grpc, call).boxed_local());
            add(call.name, "go", self.ask_anew(self.port, Transport::GrpcOfGo, call).boxed_local());
            // The status is that of whichever member the proxy has chosen.
            for port in tools.proxy_ports().filter(|_| call.method != Method::MaintenanceStatus) {
                add(call.name, tools::PROXY, self.ask_anew(port, Transport::Grpc, call).boxed_local());
            }
        }
        for (name, args, success) in COMMANDS {
            for _ in 0..tools.copies {
                let ask = async move { Some(tools.etcdctl(args).prints(success, 1).await) };
                add(name, tools::ETCDCTL, ask.boxed_local());
            }
        }

        let posts = calls.iter().map(|call| {
            let request = http::Request::new("POST", call.method.info().routes[0]);
            (
                call.name,
                request.headers(&[("Authorization", &self.token)]).encode(call.body.to_string().as_bytes()),
            )
        });
        let gets = PAGES.map(|page| (page, http::Request::new("GET", page).encode(b"")));
        for ((name, request), old) in posts.chain(gets).zip(old_http) {
            add(name, "http-old", ask_http(Some(old), request.clone()).boxed_local());
            add(name, "http-new", ask_http(http::connect(self.port, WAIT_MAX).ok(), request).boxed_local());
        }
        tools::summarize(join_all(cells).await)
    }

    async fn ask_anew(&self, port: u16, transport: Transport, call: &Call) -> Option<String> {
        let connection = Connection::try_open(port, transport).await?;
        loop {
            let result = self.ask_grpc(&connection, call).await?;
            let is_referral = ["there is no connection available", "send it to another endpoint"]
                .iter()
                .any(|text| result.ends_with(text));
            if transport != Transport::GrpcOfGo || !is_referral {
                return Some(result);
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }

    async fn ask_grpc(&self, connection: &Connection, call: &Call) -> Option<String> {
        let method = call.method.info();
        let request = gateway::request_from_json(method, &call.body);
        let response = match connection.first(method.path, Some(&self.token), &request).await? {
            Ok(response) => response,
            Err(status) => return Some(format!("code {}: {}", status.code, status.text)),
        };
        Some(match call.method {
            Method::Watch => success(&pb::WatchResponse::decode(response).expect("a response").cancel_reason),
            Method::MaintenanceStatus => {
                success(&pb::StatusResponse::decode(response).expect("a response").errors.join("; "))
            }
            _ => success(""),
        })
    }
}

async fn ask_http(socket: Option<TcpStream>, request: Vec<u8>) -> Option<String> {
    let mut socket = socket?;
    socket.write_all(&request).ok()?;
    read_http(socket, 1).await
}

/// Describes a response by its line with this number, or by its last one.
pub async fn read_http(socket: TcpStream, lines: usize) -> Option<String> {
    let has_lines = move |body: &[u8]| {
        body.ends_with(b"\n") && body.split_inclusive(|byte| *byte == b'\n').count() >= lines
    };
    let read = move || Response::read_until(socket, has_lines);
    let response = tokio::task::spawn_blocking(read).await.expect("no panic").ok()?;

    let status = response.status;
    let last_line = response.body.split_inclusive(|byte| *byte == b'\n').next_back().unwrap_or_default();
    let body: Value = serde_json::from_slice(last_line).unwrap_or_default();
    // A stream wraps each message.
    let message = body.get("result").or(body.get("error")).unwrap_or(&body);
    Some(if let Some(text) = message["message"].as_str() {
        format!("{status}, code {}: {text}", message["code"])
    } else if status == 200 && message["header"].is_object() {
        let remarks = message["errors"].as_array().into_iter().flatten().chain([&message["cancel_reason"]]);
        success(&Vec::from_iter(remarks.filter_map(Value::as_str)).join("; "))
    } else {
        // Go etcd lists the checks of a probe in a random order.
        let text = cluster::reference::with_recorded_version(&response.text());
        let mut lines =
            Vec::from_iter(text.lines().filter(|line| !line.is_empty() && !line.starts_with("[+]")));
        lines.sort_unstable();
        format!("{status} {}", lines.join("; "))
    })
}

/// Describes a response, with the errors within it but without the IDs of members.
fn success(remarks: &str) -> String {
    let words = Vec::from_iter(remarks.split_whitespace().filter(|word| !word.starts_with("memberID:")));
    if words.is_empty() { "ok".into() } else { format!("ok, with {}", words.join(" ")) }
}

/// Waits for a result. `None` stands for a closed connection.
async fn describe(result: LocalBoxFuture<'_, Option<String>>) -> String {
    let start = Instant::now();
    let Ok(result) = tokio::time::timeout(PATIENCE, result).await else { return "waits".into() };
    let result = result.unwrap_or_else(|| "closed".into());
    if start.elapsed() < AT_ONCE { result } else { format!("waits, then {result}") }
}
