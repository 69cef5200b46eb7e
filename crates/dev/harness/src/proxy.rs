//! Starts `etcd gateway` and `etcd grpc-proxy`.

use std::path::Path;

use client::Client;
use cluster::{Process, process};
use tempfile::TempDir;

use super::{WAIT_MAX, balsa, client_options, free_port, http_get, or_fail};

/// A running proxy. It is killed when this is dropped.
pub struct Proxy {
    process: Process,
    pub port: u16,
    _dir: TempDir,
}

impl Proxy {
    /// Runs `etcd <command> start`, and waits until it listens.
    pub fn start(command: &str, endpoints: &str, flags: &[&str]) -> Proxy {
        Proxy::start_program(&balsa(), command, endpoints, flags)
    }

    /// Like [`Proxy::start`], with any build of `etcd`.
    pub fn start_program(program: &Path, command: &str, endpoints: &str, flags: &[&str]) -> Proxy {
        let (dir, port) = (TempDir::new().expect("a directory"), free_port());
        let mut etcd = process::command(program);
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
        Client::connect(client_options(&self.endpoint())).await.expect("a client")
    }

    /// Waits until the log contains `text`, and returns the log.
    pub fn wait_log(&mut self, text: &str) -> String {
        or_fail(self.process.wait_until(text, WAIT_MAX, |process| process.log().contains(text)));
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
