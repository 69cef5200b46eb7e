//! Responses to HTTP requests, and restarts.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
use crate::harness::{balsa, free_port};
use cluster::process;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

struct ServerProcess {
    child: Child,
    client: u16,
    peer: u16,
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn start(dir: &Path) -> ServerProcess {
    let (client, peer) = (free_port(), free_port());
    let child = process::command(balsa())
        .arg(format!("--data-dir={}", dir.display()))
        .arg(format!("--listen-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--advertise-client-urls=http://127.0.0.1:{client}"))
        .arg(format!("--listen-peer-urls=http://127.0.0.1:{peer}"))
        .arg(format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"))
        .arg(format!("--initial-cluster=default=http://127.0.0.1:{peer}"))
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let started = ServerProcess { child, client, peer };
    let deadline = Instant::now() + Duration::from_secs(20);
    while TcpStream::connect(("127.0.0.1", client)).is_err() {
        assert!(Instant::now() < deadline, "the member does not respond");
        std::thread::sleep(Duration::from_millis(20));
    }
    started
}

/// Returns status line, headers and body of a response.
fn request(port: u16, method: &str, path: &str) -> (String, String, String) {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(socket, "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut all = String::new();
    socket.read_to_string(&mut all).unwrap();
    let (head, body) = all.split_once("\r\n\r\n").unwrap();
    let (status, headers) = head.split_once("\r\n").unwrap();
    (status.to_owned(), headers.to_ascii_lowercase(), body.to_owned())
}

#[test]
fn http_responses_are_those_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let member = start(dir.path());
    let ok = "HTTP/1.1 200 OK";

    let (status, headers, body) = request(member.client, "GET", "/version");
    assert_eq!(
        (status.as_str(), body.starts_with(r#"{"etcdserver":"3.7.1","etcdcluster":""#)),
        (ok, true),
        "{body}"
    );
    assert!(headers.contains("content-type: application/json"), "{headers}");

    let (status, headers, body) = request(member.client, "GET", "/health");
    assert_eq!((status.as_str(), body.as_str()), (ok, r#"{"health":"true","reason":""}"#));
    assert!(headers.contains("access-control-allow-origin: *"), "{headers}");

    let (status, _, body) = request(member.client, "GET", "/readyz?verbose&exclude=non_learner");
    assert_eq!(status, ok);
    assert_eq!(body, "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n");
    assert_eq!(request(member.client, "GET", "/livez/serializable_read").2, "ok\n");

    let (status, headers, body) = request(member.client, "POST", "/health");
    assert_eq!((status.as_str(), body.as_str()), ("HTTP/1.1 405 Method Not Allowed", "Method Not Allowed\n"));
    assert!(headers.contains("allow: get"), "{headers}");

    for (port, path) in
        [(member.client, "/nowhere"), (member.client, "/livez/nothing"), (member.peer, "/health")]
    {
        let (status, _, body) = request(port, "GET", path);
        assert_eq!(
            (status.as_str(), body.as_str()),
            ("HTTP/1.1 404 Not Found", "404 page not found\n"),
            "{path}"
        );
    }
    assert_eq!(request(member.client, "OPTIONS", "/anything").0, ok);

    let (_, headers, body) = request(member.peer, "GET", "/members");
    assert!(headers.contains("x-etcd-cluster-id: "), "{headers}");
    assert!(body.contains(r#""name":"default""#), "{body}");
    assert!(request(member.peer, "GET", "/raft/probing").2.starts_with(r#"{"OK":true,"Now":""#));

    let (_, _, page) = request(member.client, "GET", "/metrics");
    for line in ["etcd_server_has_leader 1\n", "etcd_server_is_leader 1\n", "grpc_method=\"Put\""] {
        assert!(page.contains(line), "{line} is missing");
    }
    assert!(page.contains("promhttp_metric_handler_requests_total{code=\"200\"} 0\n"), "in the first scrape");
}

#[test]
fn restarted_member_keeps_its_id() {
    let dir = tempfile::tempdir().unwrap();
    let id = |member: &ServerProcess| {
        let page = request(member.client, "GET", "/metrics").2;
        page.lines().find(|l| l.starts_with("etcd_server_id{")).unwrap().to_owned()
    };
    let first = start(dir.path());
    let before = id(&first);
    drop(first);
    assert_eq!(id(&start(dir.path())), before);
}
