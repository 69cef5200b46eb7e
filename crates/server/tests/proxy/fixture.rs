//! Starts proxies and members, and has short forms of common calls.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Options};
use cluster::{Process, process};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use tempfile::TempDir;

use crate::harness::server::Server;
use crate::harness::{balsa, free_port, http_get, or_fail};

/// Time after which a step that should succeed fails the test.
pub const PATIENCE: Duration = cluster::WAIT_MAX;

/// A running proxy. It is killed when this is dropped.
pub struct Proxy {
    process: Process,
    pub port: u16,
    _dir: TempDir,
}

impl Proxy {
    /// Runs `etcd <command> start`, and waits until it listens.
    pub fn start(command: &str, endpoints: &str, flags: &[&str]) -> Proxy {
        let (dir, port) = (TempDir::new().unwrap(), free_port());
        let mut etcd = process::command(balsa());
        etcd.args([
            command,
            "start",
            "--endpoints",
            endpoints,
            "--listen-addr",
            &format!("127.0.0.1:{port}"),
        ])
        .args(flags)
        .current_dir(dir.path());
        let process = or_fail(Process::spawn_logged(&mut etcd, &dir.path().join("log")));
        let mut proxy = Proxy { process, port, _dir: dir };
        proxy.wait_log(if command == "gateway" {
            "ready to proxy client requests"
        } else {
            "started gRPC proxy"
        });
        proxy
    }

    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    pub async fn client(&self) -> Client {
        connect(Options::new([self.endpoint()])).await
    }

    /// Waits until the log contains `text`, and returns the log.
    pub fn wait_log(&mut self, text: &str) -> String {
        or_fail(self.process.wait_until(text, PATIENCE, |process| process.log().contains(text)));
        self.process.log()
    }

    /// Returns the value of one of the proxy's own metrics, which must have exactly the labels in `name`.
    pub fn metric(&self, name: &str) -> Option<u64> {
        let page = http_get(self.port, "/proxy/metrics")?;
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    /// Returns the number of watchers of clients, and of watchers on the member.
    pub fn watchers(&self) -> Option<(u64, u64)> {
        self.metric("balsa_proxy_watchers").zip(self.metric("balsa_proxy_upstream_watchers"))
    }
}

/// A member with a gRPC proxy in front of it.
pub struct Setup {
    pub proxy: Proxy,
    pub member: Server,
    _dir: TempDir,
}

impl Setup {
    pub fn start(proxy_flags: &[&str]) -> Setup {
        Setup::with_member(&[], proxy_flags)
    }

    pub fn with_member(member_flags: &[(&'static str, &str)], proxy_flags: &[&str]) -> Setup {
        let dir = TempDir::new().unwrap();
        let member = start_member(&dir, "member", member_flags);
        Setup { proxy: Proxy::start("grpc-proxy", &member.ports.endpoint(), proxy_flags), member, _dir: dir }
    }

    /// Returns a client of the proxy, and one that bypasses it.
    pub async fn clients(&self) -> (Client, Client) {
        (self.proxy.client().await, connect(Options::new([self.member.ports.endpoint()])).await)
    }
}

pub fn start_member(dir: &TempDir, name: &str, flags: &[(&'static str, &str)]) -> Server {
    Server::start(&dir.path().join(name), &[&[("bcrypt-cost", "4")], flags].concat())
}

pub async fn connect(options: Options) -> Client {
    Client::connect(Options { dial_timeout: PATIENCE, ..options }).await.unwrap()
}

/// Returns the revision of the put.
pub async fn put(client: &Client, key: &'static str, value: impl Into<Bytes>) -> i64 {
    let request = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    client.put(request).await.unwrap().header.unwrap().revision
}

pub fn watch_of(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.into(), ..Default::default() }
}
