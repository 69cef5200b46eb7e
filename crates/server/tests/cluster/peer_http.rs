//! Responses of the peer port to invalid requests. They must match those of etcd, because members of Go etcd exit on
//! some of them.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Backend, Bucket, schema::meta::CONSISTENT_INDEX};
use cluster::http;
use harness::server::{Server, eventually};
use harness::{Ports, WAIT_MAX, free_port, http_get};
use raft::{ConfState, Index, MemberId, Message, MessageKind, Snapshot, Term};

struct Request<'a> {
    method: &'a str,
    path: &'a str,
    headers: Vec<(&'a str, String)>,
    body: &'a [u8],
}

/// Sends a request. Returns head and body of the response.
fn send_request(server: &Server, request: &Request<'_>) -> (String, String) {
    let Request { method, path, headers, body } = request;
    let request = http::Request::new(method, path).headers(headers);
    let response = request.send(server.ports.peer, body).expect("a response");
    (response.head.trim_end().to_lowercase(), response.text())
}

fn cluster_id(server: &Server) -> String {
    http::cluster_id(server.ports.peer).expect("the cluster's id")
}

fn peer_headers(cluster_id: &str) -> Vec<(&'static str, String)> {
    vec![
        ("X-Server-From", "abc".into()),
        ("X-Server-Version", "3.5.1".into()),
        ("X-Min-Cluster-Version", "3.0.0".into()),
        ("X-Etcd-Cluster-ID", cluster_id.into()),
    ]
}

#[test]
fn invalid_requests_have_the_same_responses_as_in_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let cluster = cluster_id(&server);
    let valid_headers = || peer_headers(&cluster);
    let case = |method, path, headers, body: &'static [u8], status: &str, text: &str| {
        let (head, response) = send_request(&server, &Request { method, path, headers, body });
        assert!(head.starts_with(&format!("http/1.1 {status} ")), "{method} {path}: {head}\n{response}");
        assert_eq!(response.trim_end(), text, "{method} {path}");
        head
    };
    let head = case("GET", "/raft", valid_headers(), b"", "405", "Method Not Allowed");
    assert!(
        head.contains("allow: post") && head.contains(&format!("x-etcd-cluster-id: {cluster}")),
        "{head}"
    );
    case("POST", "/raft", vec![], b"", "412", "incompatible version");
    case("POST", "/raft", peer_headers("1"), b"", "412", "cluster ID mismatch");
    case("POST", "/raft", valid_headers(), b"\xff\xff", "400", "error unmarshalling raft message");
    let for_another_member = b"\x08\x08\x10\x05\x18\x07\x20\x01";
    case("POST", "/raft", valid_headers(), for_another_member, "500", "error processing raft message");
    let snapshot_without_database = b"\x08\x07\x10\x05\x18\x07\x20\x01";
    case("POST", "/raft", valid_headers(), snapshot_without_database, "500", "error processing raft message");

    case("POST", "/raft/stream/message/abc", valid_headers(), b"", "405", "Method Not Allowed");
    case("GET", "/raft/stream/message/abc", vec![], b"", "412", "incompatible version");
    case("GET", "/raft/stream/other/abc", valid_headers(), b"", "404", "invalid path");
    case("GET", "/raft/stream/message/xyz", valid_headers(), b"", "404", "invalid from");
    let head = case("GET", "/raft/stream/msgapp/abc", valid_headers(), b"", "404", "error sender not found");
    assert!(head.contains("x-server-version: 3.7.5"), "{head}");

    case("GET", "/raft/snapshot", valid_headers(), b"", "405", "Method Not Allowed");
    case("POST", "/raft/snapshot", peer_headers("1"), b"", "412", "cluster ID mismatch");
    let (head, response) = send_request(
        &server,
        &Request { method: "POST", path: "/raft/snapshot", headers: valid_headers(), body: b"\0\0" },
    );
    assert!(
        head.starts_with("http/1.1 400 ") && response.starts_with("failed to decode raft message ("),
        "{response}"
    );
    let wrong_type = b"\0\0\0\0\0\0\0\x02\x08\x03";
    case("POST", "/raft/snapshot", valid_headers(), wrong_type, "400", "wrong raft message type");
    case("GET", "/members/x", valid_headers(), b"", "404", "404 page not found");
    assert!(server.ctl_ok(&["put", "a", "b"]).contains("OK"), "the member still works");
}

#[test]
fn stalled_message_is_aborted_and_slow_one_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let cluster = cluster_id(&server);
    const BODY_BYTES: usize = 14;
    // Sends a part of a message, two bytes per second. The whole message takes longer than the read timeout. Returns
    // the time from the last byte to the response.
    let send = |pieces: usize| {
        let mut stream = TcpStream::connect(("127.0.0.1", server.ports.peer)).expect("the peer port");
        stream.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
        let request = http::Request::new("POST", "/raft").headers(&peer_headers(&cluster));
        stream.write_all(request.head(Some(BODY_BYTES)).as_bytes()).expect("request sent");
        let mut sent = Instant::now();
        for _ in 0..pieces {
            std::thread::sleep(Duration::from_millis(500));
            sent = Instant::now();
            stream.write_all(b"\xff").expect("a piece");
        }
        let mut response = [0; 2000];
        let len = stream.read(&mut response).expect("a response");
        (String::from_utf8_lossy(&response[..len]).into_owned(), sent.elapsed())
    };
    std::thread::scope(|scope| {
        let complete = scope.spawn(|| send(BODY_BYTES));
        let (response, silence) = send(1);
        assert!(response.contains("error reading raft message"), "{response}");
        assert!(silence > Duration::from_secs(4), "{silence:?}");
        let (response, _) = complete.join().expect("a response");
        assert!(response.contains("error unmarshalling raft message"), "{response}");
    });
}

fn member_id(server: &Server) -> MemberId {
    let list = http_get(server.ports.peer, "/members").expect("the members");
    let id = list.split("\"id\":").nth(1).and_then(|rest| rest.split([',', '}']).next());
    MemberId(id.and_then(|id| id.parse().ok()).unwrap_or_else(|| panic!("{list}")))
}

/// Returns a message with a snapshot that this member could apply.
fn snapshot_for(to: MemberId) -> Message {
    let conf_state = ConfState { voters: vec![MemberId(7), to], ..ConfState::default() };
    let snapshot = Snapshot { index: Index(99), term: Term(1), conf_state, ..Snapshot::default() };
    let (kind, from, term) = (MessageKind::Snap, MemberId(7), Term(1));
    Message { kind, to, from, term, snapshot: Some(Box::new(snapshot)), ..Message::default() }
}

/// Sends the message and an invalid database. Returns the error.
fn post_invalid_snapshot(server: &Server, message: &Message) -> String {
    let (head, response) = upload(server, message, &[7; 20_000]);
    assert!(head.starts_with("http/1.1 500 "), "{head}");
    response
}

/// Sends a snapshot: the message, followed by the database.
fn upload(server: &Server, message: &Message, database: &[u8]) -> (String, String) {
    let message = wal::codec::encode_message(message);
    let body = [&(message.len() as u64).to_be_bytes()[..], &message, database].concat();
    let headers = peer_headers(&cluster_id(server));
    send_request(server, &Request { method: "POST", path: "/raft/snapshot", headers, body: &body })
}

/// Returns the names in the directory of the database.
fn files(server: &Server) -> Vec<std::ffi::OsString> {
    let snap = server.data_dir.join("member/snap");
    std::fs::read_dir(snap).expect("a directory").map(|entry| entry.expect("an entry").file_name()).collect()
}

#[test]
fn unusable_snapshot_is_refused_before_it_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let good = snapshot_for(member_id(&server));
    let with = |change: &dyn Fn(&mut Snapshot)| {
        let mut message = good.clone();
        change(message.snapshot.as_mut().expect("a snapshot"));
        message
    };
    let unusable = [
        ("to another member", Message { to: MemberId(5), ..good.clone() }),
        (
            "of a cluster without this member",
            with(&|snapshot| snapshot.conf_state.voters = vec![MemberId(7)]),
        ),
        ("older than the state of this member", with(&|snapshot| snapshot.index = Index(1))),
        ("of an index that no log has", with(&|snapshot| snapshot.index = Index(u64::MAX))),
        ("of a later term than its sender", with(&|snapshot| snapshot.term = Term(9))),
    ];
    for (what, message) in unusable {
        let response = post_invalid_snapshot(&server, &message);
        assert!(response.starts_with("failed to process raft message ("), "{what}: {response}");
    }
    assert!(!server.log().contains("receiving database snapshot"));
}

/// Reads a request with its body from a connection.
fn read_request(stream: &mut TcpStream) -> Option<(String, Vec<u8>)> {
    let mut reader = BufReader::new(stream);
    let (mut head, mut length) = (String::new(), 0);
    while !head.ends_with("\r\n\r\n") {
        let start = head.len();
        reader.read_line(&mut head).ok().filter(|len| *len > 0)?;
        if let Some(value) = head[start..].to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().ok()?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    Some((head, body))
}

#[test]
fn sender_of_an_outdated_snapshot_receives_the_current_index() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::free();
    let leader = TcpListener::bind(("127.0.0.1", free_port())).expect("a port");
    let leader_url = format!("http://{}", leader.local_addr().unwrap());
    let initial = format!("default=http://127.0.0.1:{},leader={leader_url}", ports.peer);
    let server = Server::spawn(&dir.path().join("m"), ports, &[("initial-cluster", &initial)]);
    let mut list = String::new();
    eventually("two members", || {
        list = http_get(ports.peer, "/members").unwrap_or_default();
        list.matches("peerURLs").count() == 2
    });
    let members: Vec<serde_json::Value> = serde_json::from_str(&list).expect("JSON");
    let id_of = |url: &str| {
        let member = members.iter().find(|member| member["peerURLs"][0] == url);
        MemberId(member.and_then(|member| member["id"].as_u64()).unwrap_or_else(|| panic!("{list}")))
    };
    let (from, to) = (id_of(&leader_url), id_of(&format!("http://127.0.0.1:{}", ports.peer)));
    let mut message = Message { from, ..snapshot_for(to) };
    message.snapshot.as_mut().expect("a snapshot").index = Index(1);
    let response = post_invalid_snapshot(&server, &message);
    assert!(response.contains("older than the state of this member"), "{response}");

    leader.set_nonblocking(true).unwrap();
    let mut response = None;
    eventually("a response to the snapshot", || {
        let Ok((mut stream, _)) = leader.accept() else { return false };
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        // Ignores other requests: attempts to open a stream, and vote requests.
        let Some((head, body)) = read_request(&mut stream) else { return false };
        let message = head.starts_with("POST /raft ").then(|| wal::codec::decode_message(body.into()));
        response = message.and_then(Result::ok).filter(|message| message.kind == MessageKind::AppResp);
        response.is_some()
    });
    let response = response.expect("a response");
    assert_eq!((response.from, response.to), (to, from));
    assert!(response.index >= Index(1) && !response.reject, "{response:?}");
}

/// Go etcd exits when a peer responds that it was removed from the cluster (403 to a POST, 410 to a stream request).
#[test]
fn response_403_of_an_unknown_host_does_not_end_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let stranger = TcpListener::bind(("127.0.0.1", free_port())).expect("a port");
    let mut headers = peer_headers(&cluster_id(&server));
    headers.push(("X-PeerURLs", format!("http://{}", stranger.local_addr().unwrap())));
    // The member responds because the message has an older term.
    let (kind, from, to) = (MessageKind::PreVote, MemberId(0xabc), member_id(&server));
    let vote = Message { kind, from, to, term: Term(1), ..Message::default() };
    let body = wal::codec::encode_message(&vote);
    send_request(&server, &Request { method: "POST", path: "/raft", headers, body: &body });
    stranger.set_nonblocking(true).unwrap();
    let mut accepted = None;
    eventually("a response to the unknown host", || {
        accepted = stranger.accept().ok();
        accepted.is_some()
    });
    let (mut stream, _) = accepted.expect("a connection");
    stream.set_nonblocking(false).unwrap();
    let (head, _) = read_request(&mut stream).expect("a request");
    assert!(head.starts_with("POST /raft "), "{head}");
    stream.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n").expect("refused");
    eventually("the refusal is counted", || {
        let metrics = http_get(server.ports.client, "/metrics").unwrap_or_default();
        metrics.contains("etcd_network_peer_sent_failures_total{To=\"abc\"} 1")
    });
    server.ctl_ok(&["put", "a", "1"]);
    assert!(!server.log().contains("removed from the cluster"), "{}", server.log());
}

#[test]
fn snapshot_of_a_sender_that_disconnects_is_counted_as_failed() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let message = wal::codec::encode_message(&snapshot_for(member_id(&server)));
    let body = [&(message.len() as u64).to_be_bytes()[..], &message, &[7; 20_000]].concat();
    let request = http::Request::new("POST", "/raft/snapshot").headers(&peer_headers(&cluster_id(&server)));
    let metric = |name: &str| {
        let page = http_get(server.ports.client, "/metrics").unwrap_or_default();
        let line =
            page.lines().find(|line| line.starts_with(&format!("etcd_network_snapshot_receive_{name}{{")));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<usize>().ok())
    };
    // The sender disconnects before the end of the body, then while the member checks the complete database.
    for (failures, missing) in [(1, 1), (2, 0)] {
        let mut stream = TcpStream::connect(("127.0.0.1", server.ports.peer)).expect("the peer port");
        stream.write_all(request.head(Some(body.len())).as_bytes()).expect("the head");
        stream.write_all(&body[..body.len() - 1]).expect("the body");
        eventually("the transfer starts", || metric("inflights_total") == Some(1));
        stream.write_all(&body[body.len() - 1 + missing..]).expect("the last byte");
        drop(stream);
        eventually("the failure is counted", || metric("failures") == Some(failures));
        assert_eq!(metric("inflights_total"), Some(0));
    }
}

#[test]
fn invalid_database_is_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let response = post_invalid_snapshot(&server, &snapshot_for(member_id(&server)));
    assert!(response.starts_with("failed to save KV snapshot ("), "{response}");
    assert_eq!(files(&server), ["db"]);
}

#[test]
fn database_is_deleted_if_raft_ignores_its_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    // The member is the leader, so it ignores snapshots.
    let path = dir.path().join("db");
    let mut backend = Backend::open(Arc::new(disk::OsDisk), &path, Default::default()).unwrap();
    backend.put(Bucket::Meta, CONSISTENT_INDEX.into(), 99_u64.to_be_bytes().to_vec().into());
    for id in [7, member_id(&server).0] {
        let member = format!(r#"{{"id":{id},"peerURLs":["http://127.0.0.1:1"]}}"#);
        backend.put(Bucket::Members, format!("{id:x}").into(), member.into());
    }
    backend.commit().unwrap();
    let database = std::fs::read(path).expect("a database");
    let (head, response) =
        upload(&server, &snapshot_for(member_id(&server)), &database[..backend.size() as usize]);
    assert!(head.starts_with("http/1.1 204 "), "{head}\n{response}");
    server.wait_log("received and saved database snapshot");
    assert_eq!(files(&server), ["db"]);
}

#[test]
fn snapshot_that_exceeds_the_free_space_is_refused_before_it_is_sent() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("m"), &[]);
    let message = wal::codec::encode_message(&snapshot_for(member_id(&server)));
    let mut stream = TcpStream::connect(("127.0.0.1", server.ports.peer)).expect("the peer port");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    let request = http::Request::new("POST", "/raft/snapshot").headers(&peer_headers(&cluster_id(&server)));
    let head = request.close().head(Some(1 << 60));
    let partial_request =
        [head.as_bytes(), &(message.len() as u64).to_be_bytes(), &message, &[7; 1000]].concat();
    stream.write_all(&partial_request).expect("request sent");
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response);
    assert!(response.contains("no space left on device"), "{response}");
    assert_eq!(files(&server), ["db"]);
}

#[test]
fn stream_without_keep_alives_is_closed_after_raft_read_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::free();
    let peer = TcpListener::bind(("127.0.0.1", free_port())).expect("a port");
    let peer_url = format!("http://{}", peer.local_addr().unwrap());
    let initial = format!("default=http://127.0.0.1:{},other={peer_url}", ports.peer);
    let metrics_port = free_port();
    let metrics = format!("http://127.0.0.1:{metrics_port}");
    let flags = [
        ("initial-cluster", initial.as_str()),
        ("raft-read-timeout", "6s"),
        ("listen-metrics-urls", metrics.as_str()),
    ];
    let _server = Server::spawn(&dir.path().join("m"), ports, &flags);
    peer.set_nonblocking(true).unwrap();
    loop {
        let mut accepted = None;
        eventually("the member connects", || {
            accepted = peer.accept().ok();
            accepted.is_some()
        });
        let (mut stream, _) = accepted.expect("a connection");
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        let mut request = [0; 4096];
        let len = stream.read(&mut request).unwrap_or(0);
        if !request[..len].starts_with(b"GET /raft/stream/message/") {
            continue;
        }
        let head = b"HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.5\r\nTransfer-Encoding: chunked\r\n\r\n";
        let from = Instant::now();
        stream.write_all(head).unwrap();
        assert_eq!(stream.read(&mut request).expect("the end of the stream"), 0);
        let silence = from.elapsed();
        assert!(silence > Duration::from_millis(5900), "{silence:?}");
        eventually("the receive failure is counted", || {
            let page = http_get(metrics_port, "/metrics").unwrap_or_default();
            let line =
                page.lines().find(|l| l.starts_with("etcd_network_peer_received_failures_total{From="));
            line.is_some_and(|line| !line.ends_with(" 0"))
        });
        return;
    }
}
