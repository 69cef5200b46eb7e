//! Limits on connections, streams and request data of clients. While each limit is reached, another client checks that
//! it is served.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use harness::cluster::Cluster;
use harness::latency_probe::{assert_served_during, assert_served_within};
use harness::server::eventually;
use harness::{Member, Ports, balsa, free_port, http_get};
use http2::PREFACE;
use http2::hpack::put_literal;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use proto::v3lockpb::LockRequest;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn start(binary: &Path, more: &[&str]) -> (tempfile::TempDir, Member) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let member = Member::start(binary, &dir.path().join("d"), Ports::free(), more);
    (dir, member)
}

/// Starts a member that also has TLS listeners for clients and peers. Returns their ports.
fn start_with_tls(binary: &Path, dir: &Path) -> (Member, [u16; 2]) {
    let (ports, tls) = (Ports::free(), [free_port(), free_port()]);
    let both = |plain: u16, tls: u16| format!("http://127.0.0.1:{plain},https://127.0.0.1:{tls}");
    let flags = [
        format!("--listen-client-urls={}", both(ports.client, tls[0])),
        format!("--listen-peer-urls={}", both(ports.peer, tls[1])),
        "--auto-tls".into(),
        "--peer-auto-tls".into(),
    ];
    (Member::start(binary, &dir.join("d"), ports, &flags), tls)
}

/// Returns a script that starts Balsa with a limit on open files.
fn with_descriptors(dir: &Path, limit: u32) -> PathBuf {
    let script = dir.join("etcd");
    let text = format!("#!/bin/sh\nulimit -n {limit}\nexec '{}' \"$@\"\n", balsa().display());
    // A child writes the script. A process that another test starts at this moment would inherit the open file, and the
    // script could not be executed until that process has called `exec`.
    let mut write = cluster::process::command("sh");
    write.args(["-c", r#"cat > "$0" && chmod +x "$0""#]).arg(&script);
    assert!(cluster::process::output(&mut write, &text).expect("a shell").status.success());
    script
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    out.extend([kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
    out
}

/// Returns the head of a call of `path`, followed by the header fields `more`.
fn head(path: &str, more: &[u8]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        put_literal(&mut block, name.as_bytes(), value.as_bytes());
    }
    block.extend_from_slice(more);
    block
}

/// An HTTP/2 connection that can send arbitrary bytes. Received data is discarded.
struct RawConnection(TcpStream, std::thread::JoinHandle<()>);

impl RawConnection {
    fn open(port: u16, bytes: &[u8]) -> RawConnection {
        let socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
        let mut reader = socket.try_clone().expect("a second handle");
        let reads =
            std::thread::spawn(move || while reader.read(&mut [0; 65_536]).is_ok_and(|read| read > 0) {});
        let mut raw = RawConnection(socket, reads);
        raw.send(&[PREFACE, &frame(SETTINGS, 0, 0, b""), bytes].concat());
        raw
    }

    fn is_closed(&self) -> bool {
        self.1.is_finished()
    }

    fn send(&mut self, bytes: &[u8]) {
        // Fails if the server has closed the connection.
        let _ = self.0.write_all(bytes);
    }
}

impl Drop for RawConnection {
    fn drop(&mut self) {
        let _ = self.0.shutdown(std::net::Shutdown::Both);
    }
}

fn memory_mb(member: &Member) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid())).expect("status");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("a line");
    line.split_whitespace().next().and_then(|n| n.parse::<u64>().ok()).expect("KiB") / 1024
}

fn descriptors(member: &Member) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", member.pid())).expect("descriptors").count()
}

#[tokio::test]
async fn idle_connections_are_closed_for_new_ones_and_leave_descriptors_for_files() {
    const LIMIT: usize = 300;
    let dir = tempfile::tempdir().expect("temporary directory");
    let binary = with_descriptors(dir.path(), LIMIT as u32);
    let (member, [client_tls, peer_tls]) = start_with_tls(&binary, dir.path());
    let Ports { client, peer } = member.ports;
    let mut open = Vec::new();
    assert_served_during(client, async || {
        for n in 0..2 * LIMIT {
            let port = [peer, client, client_tls, peer_tls, client, client_tls][n % 6];
            open.push(TcpStream::connect(("127.0.0.1", port)).expect("connect"));
        }
    })
    .await;
    assert!(descriptors(&member) <= LIMIT - 80, "{} of {LIMIT} are open", descriptors(&member));
    // Writes more than one segment, so that the WAL has to open a new file.
    let mut puts = etcd_client::Client::connect([member.ports.endpoint()], None).await.expect("an endpoint");
    for _ in 0..66 {
        puts.put("a", vec![0; 1 << 20], None).await.expect("a put");
    }
    assert!(http_get(peer, "/version").is_some(), "the peer port responds");
}

#[test]
fn metrics_port_answers_while_watches_hold_all_connections() {
    const LIMIT: usize = 200;
    let dir = tempfile::tempdir().expect("temporary directory");
    let metrics = free_port();
    let flag = format!("--listen-metrics-urls=http://127.0.0.1:{metrics}");
    let (_data, member) = start(&with_descriptors(dir.path(), LIMIT as u32), &[&flag]);
    let body = r#"{"create_request":{"key":"aw=="}}"#;
    let request =
        format!("POST /v3/watch HTTP/1.1\r\nHost: m\r\nContent-Length: {}\r\n\r\n{body}", body.len());

    // A watch that gets no response shows that the limit is reached.
    let mut watches = Vec::new();
    let is_full = (0..LIMIT).any(|_| {
        let mut watch = TcpStream::connect(("127.0.0.1", member.ports.client)).expect("connect");
        watch.set_read_timeout(Some(Duration::from_secs(2))).expect("a timeout");
        watch.write_all(request.as_bytes()).expect("a write");
        let is_answered = watch.read(&mut [0]).is_ok_and(|len| len == 1);
        watches.push(watch);
        !is_answered && watches.len() > 30
    });
    assert!(is_full);
    for _ in 0..20 {
        assert!(http_get(metrics, "/livez").is_some());
    }
}

#[test]
fn start_fails_if_the_limit_on_open_files_leaves_none_for_connections() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let binary = with_descriptors(dir.path(), 100);
    let none: &[&str] = &[];
    let member = Member::spawn(&binary, &dir.path().join("d"), Ports::free(), none);
    let text = "file descriptor limit of etcd process is too low; please set higher";
    let start = Instant::now();
    while !member.log_tail().contains(text) {
        assert!(start.elapsed() < cluster::WAIT_MAX, "{}", member.log_tail());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "slow: waits for timers"]
fn idle_connection_to_the_peer_port_is_closed_after_the_read_timeout() {
    let (_dir, member) = start(&balsa(), &[]);
    let begin = Instant::now();
    let sockets = [&b""[..], b"GET /version", b"PRI * HTTP/2.0"].map(|bytes| {
        let mut socket = TcpStream::connect(("127.0.0.1", member.ports.peer)).expect("connect");
        socket.write_all(bytes).expect("some bytes");
        socket
    });
    for mut socket in sockets {
        socket.set_read_timeout(Some(cluster::WAIT_MAX)).expect("a timeout");
        // The connection may also be reset.
        assert!(
            !matches!(socket.read_to_end(&mut Vec::new()), Err(e) if e.kind() == std::io::ErrorKind::WouldBlock)
        );
    }
    assert!(begin.elapsed() >= Duration::from_secs(4), "{:?}", begin.elapsed());
}

/// Etcd had no timeout for such connections (CVE-2026-73500).
#[test]
#[ignore = "slow: waits for timers"]
fn connection_with_a_stalled_tls_handshake_is_closed() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let (_member, ports) = start_with_tls(&balsa(), dir.path());
    let mut open = Vec::new();
    for port in ports {
        for partial_handshake in [&b""[..], &[22, 3, 1, 2, 0, 1]] {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
            socket.write_all(partial_handshake).expect("some bytes");
            open.push(socket);
        }
    }
    for mut socket in open {
        socket.set_read_timeout(Some(cluster::WAIT_MAX)).expect("a timeout");
        let ended = socket.read_to_end(&mut Vec::new());
        assert!(
            !matches!(ended, Err(e) if e.kind() == std::io::ErrorKind::WouldBlock),
            "the connection is still open"
        );
    }
}

/// Each change of the initial window size applies to all open streams.
#[tokio::test]
async fn settings_frames_of_a_client_with_many_streams_do_not_delay_others() {
    const STREAMS: u32 = 50_000;
    let (_dir, member) = start(&balsa(), &[]);
    let block = head("/etcdserverpb.KV/Range", b"");
    let streams: Vec<u8> =
        (0..STREAMS).flat_map(|n| frame(HEADERS, END_HEADERS, 1 + 2 * n, &block)).collect();
    let window = |size: u32| frame(SETTINGS, 0, 0, &[&[0, 4], &size.to_be_bytes()[..]].concat());
    let flood = [window(1000), window(2000)].concat().repeat(6500);
    let mut client = RawConnection::open(member.ports.client, &streams);
    assert_served_during(member.ports.client, async || client.send(&flood)).await;
}

/// With HPACK, a single byte can refer to a field of kilobytes.
#[tokio::test]
async fn highly_compressed_request_heads_use_little_memory() {
    const STREAMS: u32 = 1000;
    let (_dir, member) = start(&balsa(), &[]);
    // Adds a field that fills most of the table, and then refers to it: once, or as often as possible in a head of 64
    // KiB.
    let mut long_field = vec![0x40, 1, b'x', 0x7f, 0x80, 0x1e];
    long_field.extend([b'v'; 127 + (0x1e << 7)]);
    let mut bytes = frame(HEADERS, END_HEADERS, 1, &head("/etcdserverpb.KV/Range", &long_field));
    for n in 1..STREAMS {
        let mut more = vec![0xbe; if n % 2 == 0 { 1 } else { 15 }];
        put_literal(&mut more, b"n", n.to_string().as_bytes());
        bytes.extend(frame(HEADERS, END_HEADERS, 1 + 2 * n, &head("/etcdserverpb.KV/Range", &more)));
    }
    let before = memory_mb(&member);
    let mut peak = 0;
    // Unoptimised builds need more than the default allowance.
    assert_served_within(member.ports.client, Duration::from_millis(250), async || {
        let client = RawConnection::open(member.ports.client, &bytes);
        for _ in 0..20 {
            tokio::time::sleep(Duration::from_millis(20)).await;
            peak = memory_mb(&member).max(peak);
        }
        client
    })
    .await;
    assert!(peak < before + 15, "{} MB", peak - before);
}

type Sender = h2::client::SendRequest<Bytes>;
type Call = (h2::client::ResponseFuture, h2::SendStream<Bytes>);

async fn connect(port: u16) -> Sender {
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("connect");
    let (sender, connection) = h2::client::handshake(socket).await.expect("handshake");
    tokio::spawn(connection);
    sender
}

/// Starts a call. The client buffers data that exceeds the flow-control window.
async fn call(sender: &Sender, method: &str, body: Bytes) -> Call {
    let request = http::Request::post(format!("http://127.0.0.1/{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let request = request.body(()).expect("a request");
    let mut sender = sender.clone().ready().await.expect("ready");
    let (response, mut stream) = sender.send_request(request, false).expect("sent");
    stream.send_data(body, false).expect("a body");
    (response, stream)
}

/// Returns a gRPC message, followed by an unknown field of `ignored` bytes.
fn message(message: &impl prost::Message, ignored: usize) -> Bytes {
    let mut encoded = message.encode_to_vec();
    if ignored > 0 {
        prost::encoding::bytes::encode(100, &vec![0; ignored], &mut encoded);
    }
    let mut body = BytesMut::new();
    body.put_u8(0);
    body.put_u32(u32::try_from(encoded.len()).expect("short"));
    body.put_slice(&encoded);
    body.freeze()
}

/// Watches and waiting locks only keep the parts of their requests that they need.
#[tokio::test]
async fn long_running_calls_do_not_keep_their_requests_in_memory() {
    const COUNT: usize = 100;
    const IGNORED: usize = 1_000_000;
    let (_dir, member) = start(&balsa(), &[]);
    let port = member.ports.client;
    let create = pb::WatchCreateRequest { key: "a".into(), ..Default::default() };
    let watch = pb::WatchRequest { request_union: Some(CreateRequest(create)) };
    let lock = LockRequest { name: "a".into(), lease: 0 };
    let (watch, lock) = (message(&watch, IGNORED), message(&lock, IGNORED));
    let before = memory_mb(&member);
    let sender = connect(port).await;
    let mut calls = Vec::new();
    for _ in 0..COUNT {
        calls.push(call(&sender, "etcdserverpb.Watch/Watch", watch.clone()).await);
        let (response, mut stream) = call(&sender, "v3lockpb.Lock/Lock", lock.clone()).await;
        stream.send_data(Bytes::new(), true).expect("the end");
        calls.push((response, stream));
    }
    // Each lock except the first watches the keys of the previous ones.
    let watchers = || {
        let metrics = http_get(port, "/metrics").unwrap_or_default();
        let line = metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
        line.and_then(|count| count.parse::<usize>().ok()).unwrap_or_default()
    };
    let start = Instant::now();
    while watchers() < 2 * COUNT - 1 {
        assert!(start.elapsed() < cluster::WAIT_MAX, "{} watchers", watchers());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let grown = memory_mb(&member).saturating_sub(before);
    assert!(grown < 60, "{grown} MB for {} requests of 1 MB", 2 * COUNT);
}

/// Calls with long bodies over one connection, each without its last byte.
struct Uploads {
    calls: Vec<Call>,
}

impl Uploads {
    async fn begin(port: u16, count: usize, body: &Bytes) -> Uploads {
        let sender = connect(port).await;
        let mut calls = Vec::new();
        for _ in 0..count {
            calls.push(call(&sender, "etcdserverpb.KV/Put", body.slice(..body.len() - 1)).await);
        }
        Uploads { calls }
    }

    /// Completes all calls, and returns their `grpc-status`.
    async fn finish(self, body: &Bytes) -> Vec<String> {
        let mut statuses = Vec::new();
        let mut responses = Vec::new();
        for (response, mut stream) in self.calls {
            stream.send_data(body.slice(body.len() - 1..), true).expect("the last byte");
            responses.push(response);
        }
        for response in responses {
            let response = tokio::time::timeout(cluster::WAIT_MAX, response).await.expect("in time");
            let response = response.expect("a response");
            statuses.push(String::from_utf8_lossy(response.headers()["grpc-status"].as_bytes()).into_owned());
        }
        statuses
    }
}

#[tokio::test]
async fn incomplete_puts_use_little_memory_and_can_be_completed() {
    const COUNT: usize = 200;
    let (_dir, member) = start(&balsa(), &[]);
    let port = member.ports.client;
    // Exceeds the maximum request size, so that nothing is written to the log.
    let put = pb::PutRequest { key: "a".into(), value: vec![0; 1_900_000].into(), ..Default::default() };
    let body = message(&put, 0);
    let before = memory_mb(&member);
    assert_served_during(port, async || Uploads::begin(port, COUNT, &body).await).await;
    let uploads = Uploads::begin(port, COUNT, &body).await;
    // On a busy machine, it takes some time until the client cannot send more data.
    let (mut peak, mut peak_at) = (0, Instant::now());
    while peak_at.elapsed() < Duration::from_secs(2) {
        tokio::time::sleep(Duration::from_millis(20)).await;
        let now = memory_mb(&member);
        if now > peak {
            (peak, peak_at) = (now, Instant::now());
        }
    }
    assert!(peak < before + 100, "{} MB for {COUNT} puts of 1.9 MB", peak - before);
    let statuses = uploads.finish(&body).await;
    assert_eq!(statuses, vec!["3"; COUNT], "all are too large, but none was refused earlier");
}

#[tokio::test]
#[ignore = "nightly: 2 GB of memory"]
async fn nightly_large_requests_that_wait_for_a_quorum_are_limited_to_a_gibibyte() {
    const LEN: usize = 64 << 20;
    const REQUESTS: usize = 20;
    let mut cluster = Cluster::start_balsa(2, &["--max-request-bytes=100000000"]);
    cluster.kill(1);
    let Ports { client: port, .. } = cluster.members[0].ports;
    let metrics = || http_get(port, "/metrics").unwrap_or_default();
    while !metrics().contains("\netcd_server_has_leader 0\n") {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut puts = Vec::new();
    for _ in 0..REQUESTS {
        let mut client =
            etcd_client::Client::connect([format!("127.0.0.1:{port}")], None).await.expect("an endpoint");
        puts.push(tokio::spawn(async move { client.put("a", vec![0; LEN], None).await }));
    }
    for put in puts {
        let error = put.await.expect("a response").expect_err("there is no quorum").to_string();
        assert!(!error.contains("too many requests"), "{error}");
    }
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.members[0].pid().unwrap())).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).unwrap();
    assert!(peak.trim().parse::<u64>().unwrap() < 1 << 20, "{peak} KiB");
}

/// Small requests with responses of 50 MB that the client does not read.
#[tokio::test]
async fn unread_responses_are_limited_to_half_a_gibibyte() {
    const CONNECTIONS: usize = 30;
    let (_dir, member) = start(&balsa(), &[]);
    let port = member.ports.client;
    let mut client =
        etcd_client::Client::connect([member.ports.endpoint()], None).await.expect("an endpoint");
    client.put("long", vec![7; 1_000_000], None).await.expect("a put");
    let range = pb::RangeRequest { key: "long".into(), ..Default::default() };
    let range = pb::RequestOp { request: Some(pb::request_op::Request::RequestRange(range)) };
    let txn = pb::TxnRequest { success: vec![range; 50], ..Default::default() }.encode_to_vec();
    let call = [&[0][..], &(txn.len() as u32).to_be_bytes(), &txn].concat();
    let bytes = [
        frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0]),
        frame(HEADERS, END_HEADERS, 1, &head("/etcdserverpb.KV/Txn", b"")),
        frame(DATA, END_STREAM, 1, &call),
    ];
    let (before, mut peak) = (memory_mb(&member), 0);
    assert_served_during(port, async || {
        let open: Vec<_> = (0..CONNECTIONS).map(|_| RawConnection::open(port, &bytes.concat())).collect();
        let start = Instant::now();
        while open.iter().filter(|raw| raw.is_closed()).count() < CONNECTIONS / 2 {
            assert!(start.elapsed() < cluster::WAIT_MAX, "the connections stay open");
            tokio::time::sleep(Duration::from_millis(20)).await;
            peak = memory_mb(&member).max(peak);
        }
        open
    })
    .await;
    // Responses that are being created also need memory.
    assert!(peak < before + 1000, "{} MB", peak - before);
}

/// The member needs up to a gigabyte of memory for this test.
#[tokio::test]
#[ignore = "slow: waits for timers"]
async fn incomplete_messages_to_the_peer_port_are_limited_to_half_a_gibibyte() {
    const LEN: usize = 200 << 20;
    // With the default read timeout, the member would close the connections even without the limit.
    let (_dir, member) = start(&balsa(), &["--raft-read-timeout=10m"]);
    let mut client =
        etcd_client::Client::connect([member.ports.endpoint()], None).await.expect("an endpoint");
    let status = client.status().await.expect("a status");
    let cluster = status.header().expect("a header").cluster_id();
    let head =
        cluster::http::Request::new("POST", "/raft").peer(&format!("{cluster:x}"), "abc").head(Some(LEN + 1));
    let (before, body) = (memory_mb(&member), vec![0; LEN]);
    let mut open = Vec::new();
    for _ in 0..6 {
        let mut socket = TcpStream::connect(("127.0.0.1", member.ports.peer)).expect("connect");
        socket
            .write_all(head.as_bytes())
            .and_then(|()| socket.write_all(&body))
            .expect("the newest connection is served");
        open.push(socket);
    }
    // The allocator returns free memory to the system with a delay.
    eventually("less than 600 MB of additional memory", || memory_mb(&member) < before + 600);
}
