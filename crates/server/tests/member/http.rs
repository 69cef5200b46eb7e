//! Responses to HTTP requests, and restarts.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
use cluster::http::Request;
use harness::Ports;
use harness::server::{Server, eventually};
use std::path::Path;

/// Starts a member, and waits only until it serves HTTP.
fn start(dir: &Path) -> Server {
    let server = Server::spawn(&dir.join("data"), Ports::free(), &[]);
    eventually("the member serves", || {
        harness::http_get(server.ports.client, "/version").is_some_and(|page| page.contains("etcdserver"))
    });
    server
}

/// Returns status line, headers and body of a response.
fn request(port: u16, method: &str, path: &str) -> (String, String, String) {
    let socket = cluster::http::connect(port, cluster::WAIT_MAX).unwrap();
    let response = Request::new(method, path).close().send_on(&socket, b"").unwrap();
    assert_eq!(std::io::read_to_string(socket).unwrap(), "", "the member closes the connection");
    let (status, headers) = response.head.split_once("\r\n").unwrap();
    (status.to_owned(), headers.to_ascii_lowercase(), response.text())
}

#[test]
fn http_responses_are_those_of_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let member = start(dir.path());
    let ok = "HTTP/1.1 200 OK";

    let (status, headers, body) = request(member.ports.client, "GET", "/version");
    assert_eq!(
        (status.as_str(), body.starts_with(r#"{"etcdserver":"3.7.5","etcdcluster":""#)),
        (ok, true),
        "{body}"
    );
    assert!(headers.contains("content-type: application/json"), "{headers}");

    let (status, headers, body) = request(member.ports.client, "GET", "/health");
    assert_eq!((status.as_str(), body.as_str()), (ok, r#"{"health":"true","reason":""}"#));
    assert!(headers.contains("access-control-allow-origin: *"), "{headers}");

    let (status, _, body) = request(member.ports.client, "GET", "/readyz?verbose&exclude=non_learner");
    assert_eq!(status, ok);
    assert_eq!(body, "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n");
    assert_eq!(request(member.ports.client, "GET", "/livez/serializable_read").2, "ok\n");

    let (status, headers, body) = request(member.ports.client, "POST", "/health");
    assert_eq!((status.as_str(), body.as_str()), ("HTTP/1.1 405 Method Not Allowed", "Method Not Allowed\n"));
    assert!(headers.contains("allow: get"), "{headers}");

    for (port, path) in [
        (member.ports.client, "/nowhere"),
        (member.ports.client, "/livez/nothing"),
        (member.ports.peer, "/health"),
    ] {
        let (status, _, body) = request(port, "GET", path);
        assert_eq!(
            (status.as_str(), body.as_str()),
            ("HTTP/1.1 404 Not Found", "404 page not found\n"),
            "{path}"
        );
    }
    assert_eq!(request(member.ports.client, "OPTIONS", "/anything").0, ok);

    let (_, headers, body) = request(member.ports.peer, "GET", "/members");
    assert!(headers.contains("x-etcd-cluster-id: "), "{headers}");
    assert!(body.contains(r#""name":"default""#), "{body}");
    assert!(request(member.ports.peer, "GET", "/raft/probing").2.starts_with(r#"{"OK":true,"Now":""#));

    let (_, _, page) = request(member.ports.client, "GET", "/metrics");
    for line in ["etcd_server_has_leader 1\n", "etcd_server_is_leader 1\n", "grpc_method=\"Put\""] {
        assert!(page.contains(line), "{line} is missing");
    }
    assert!(page.contains("promhttp_metric_handler_requests_total{code=\"200\"} 0\n"), "in the first scrape");
}

#[test]
fn restarted_member_keeps_its_id() {
    let dir = tempfile::tempdir().unwrap();
    let id = |member: &Server| {
        let page = request(member.ports.client, "GET", "/metrics").2;
        page.lines().find(|l| l.starts_with("etcd_server_id{")).unwrap().to_owned()
    };
    let first = start(dir.path());
    let before = id(&first);
    drop(first);
    assert_eq!(id(&start(dir.path())), before);
}
