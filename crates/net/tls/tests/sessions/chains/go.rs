//! Asks Go etcd for its verdict on a client's chain, and its etcdctl for the verdict on a server's chain.

use std::fs::File;
use std::io::Read;
use std::process::Stdio;
use std::time::{Duration, Instant};

use cluster::http::Request;
use cluster::reference::Reference;
use cluster::{Member, Ports, Process, process};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::build::Chain;
use super::{ACCEPTED, REFUSED, connect, reason, serve};
use crate::harness::TestPki;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A server that requires client certificates.
pub struct Etcd {
    _process: Process,
    _data_dir: tempfile::TempDir,
    port: u16,
    log: File,
    /// The part of the log after the last line that was examined.
    unread: String,
}

impl Etcd {
    /// Starts a server that trusts the CAs of all chains.
    pub async fn start(reference: &Reference, pki: &TestPki, chains: &[Chain]) -> Etcd {
        let (ports, files, data_dir) = (Ports::free(), pki.server(), tempfile::tempdir().unwrap());
        let trusted: String = chains.iter().map(|chain| chain.trusted.as_str()).collect();
        let (port, mut member) = (ports.client, Member::new(&reference.etcd, data_dir.path(), ports));
        member.client_scheme = "https";
        let mut command = member.command().unwrap();
        command
            .args(["--cert-file", &files.cert_file, "--key-file", &files.key_file])
            .args(["--trusted-ca-file", &pki.write("all.pem", trusted + &pki.authority().pem())])
            .stderr(File::create(pki.path("log")).unwrap());
        let (process, log) = (Process::spawn(&mut command).unwrap(), File::open(pki.path("log")).unwrap());
        let mut etcd = Etcd { _process: process, _data_dir: data_dir, port, log, unread: String::new() };
        etcd.wait_for(|line| line["msg"] == "serving client traffic securely").await;
        etcd
    }

    pub async fn verdict(&mut self, pki: &TestPki, chain: &Chain) -> String {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let mut stream = connect(chain, pki, socket).await;
        let _ = stream.write_all(&Request::new("GET", "/version").encode(b"")).await;
        if stream.read_u8().await.is_ok() {
            return ACCEPTED.into();
        }
        let line = self.wait_for(|line| line["remote-addr"] == address.as_str()).await;
        reason(line["error"].as_str().unwrap()).into()
    }

    async fn wait_for(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        let start = Instant::now();
        loop {
            self.log.read_to_string(&mut self.unread).unwrap();
            let mut lines = self.unread.lines().filter_map(|line| serde_json::from_str(line).ok());
            if let Some(line) = lines.find(&is_wanted) {
                self.unread.clear();
                return line;
            }
            assert!(start.elapsed() < TIMEOUT, "a line is missing in the log:\n{}", self.unread);
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

pub async fn verdict_of_etcdctl(reference: &Reference, pki: &TestPki, chain: &Chain) -> &'static str {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = process::command(&reference.etcdctl);
    command
        .args(["--endpoints", &format!("https://{}", listener.local_addr().unwrap())])
        .args(["--cacert", &pki.write("trusted.pem", &chain.trusted)])
        .args(["--dial-timeout=60s", "--command-timeout=60s", "get", "key"])
        .stderr(Stdio::null());
    let _etcdctl = Process::spawn(&mut command).unwrap();
    let (socket, _) = tokio::time::timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
    if serve(chain, socket).await { ACCEPTED } else { REFUSED }
}
