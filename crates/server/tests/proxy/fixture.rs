//! Starts proxies and members, and has short forms of common calls.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Options};
use proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use tempfile::TempDir;

pub use harness::proxy::Proxy;
use harness::server::Server;

/// Time after which a step that should succeed fails the test.
pub const PATIENCE: Duration = cluster::WAIT_MAX;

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
