//! Malformed requests, slow clients and clients with many requests. They must get the errors of etcd, use little
//! memory, and not affect other clients.
//!
//! If `ETCD_GO` names a Go etcd 3.7, it is compared with the same table.
use bytes::{BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use harness::grpc::with_plain_spaces;
use harness::server::eventually_async;
use harness::{Member, Ports, WAIT_MAX, balsa, long_tests_enabled, servers_3_7};
use http::{HeaderMap, Request};
use prost::Message as _;
use proto::etcdserverpb as pb;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Result of a call: HTTP status, gRPC status and text.
#[derive(Debug, PartialEq)]
struct Ended(u16, String, String);

type Sender = SendRequest<Bytes>;

async fn connect(port: u16) -> Sender {
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("connect");
    socket.set_nodelay(true).expect("no delay");
    let (sender, connection) = h2::client::handshake(socket).await.expect("handshake");
    tokio::spawn(connection);
    sender
}

fn framed(message: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(5 + message.len());
    out.put_u8(0);
    out.put_u32(u32::try_from(message.len()).expect("short"));
    out.put_slice(message);
    out.freeze()
}

/// Sends a call with this body and additional headers. An empty value removes a default header.
async fn call(port: u16, path: &str, body: Bytes, more: &[(&'static str, &str)]) -> Ended {
    let mut sender = connect(port).await.ready().await.expect("ready");
    let mut request = Request::post(format!("http://127.0.0.1{path}"));
    let headers = request.headers_mut().expect("headers");
    headers.insert("content-type", "application/grpc".parse().expect("valid"));
    headers.insert("te", "trailers".parse().expect("valid"));
    for (name, value) in more {
        headers.remove(*name);
        if !value.is_empty() {
            headers.insert(*name, value.as_bytes().try_into().expect("valid"));
        }
    }
    let (response, mut stream) =
        sender.send_request(request.body(()).expect("request"), false).expect("send");
    // The server may respond before it has read the whole body.
    let sent = tokio::spawn(async move { send_all(&mut stream, body).await });
    let ended = match tokio::time::timeout(WAIT_MAX, response).await.expect("a response in time") {
        Ok(response) => {
            let (parts, mut body) = response.into_parts();
            while let Some(Ok(data)) = body.data().await {
                let _ = body.flow_control().release_capacity(data.len());
            }
            let trailers = body.trailers().await.ok().flatten().unwrap_or(parts.headers);
            let message = with_plain_spaces(&text(&trailers, "grpc-message"));
            Ended(parts.status.as_u16(), text(&trailers, "grpc-status"), message)
        }
        Err(error) => Ended(0, "reset".into(), error.to_string()),
    };
    sent.abort();
    ended
}

async fn send_all(stream: &mut h2::SendStream<Bytes>, mut body: Bytes) {
    while !body.is_empty() {
        stream.reserve_capacity(body.len());
        let Some(Ok(capacity)) = std::future::poll_fn(|cx| stream.poll_capacity(cx)).await else { return };
        if stream.send_data(body.split_to(capacity.min(body.len())), false).is_err() {
            return;
        }
    }
    let _ = stream.send_data(Bytes::new(), true);
}

fn text(headers: &HeaderMap, name: &str) -> String {
    headers.get(name).map_or(String::new(), |v| String::from_utf8_lossy(v.as_bytes()).into_owned())
}

fn put(key: &str, value_len: usize) -> Bytes {
    let request = pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: vec![b'v'; value_len].into(),
        ..Default::default()
    };
    framed(&request.encode_to_vec())
}

/// Compresses the message of a call.
fn gzipped(call: &Bytes) -> Bytes {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&call[5..]).expect("compressed");
    let mut call = framed(&encoder.finish().expect("compressed")).to_vec();
    call[0] = 1;
    call.into()
}

fn txn(puts: usize) -> Bytes {
    let op = |n: usize| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
            key: format!("k{n}").into(),
            ..Default::default()
        })),
    };
    let request = pb::TxnRequest { success: (0..puts).map(op).collect(), ..Default::default() };
    framed(&request.encode_to_vec())
}

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Name, path, body, headers and result in Go etcd 3.7.1.
type Row = (&'static str, &'static str, Bytes, Vec<(&'static str, &'static str)>, Ended);

fn ended(status: u16, code: &str, message: &str) -> Ended {
    Ended(status, code.into(), message.into())
}

fn rows() -> Vec<Row> {
    let garbage = || framed(b"\xff\xff\xff\xff");
    let mut compressed = put("a", 1).to_vec();
    compressed[0] = 1;
    let compressed = Bytes::from(compressed);
    let mut reserved_format = put("a", 1).to_vec();
    reserved_format[0] = 7;
    let reserved_format = Bytes::from(reserved_format);
    let truncated = put("a", 100).slice(0..50);
    let huge_length = Bytes::from_static(b"\0\xff\xff\xff\xff");
    let mut rows = vec![
        ("a valid put", PUT, put("a", 1), vec![], ended(200, "0", "")),
        (
            "a request above --max-request-bytes",
            PUT,
            put("a", 1_600_000),
            vec![],
            ended(200, "3", "etcdserver: request is too large"),
        ),
        (
            "a message above gRPC's limit",
            PUT,
            put("a", 3_000_000),
            vec![],
            ended(200, "8", "grpc: received message larger than max (3000008 vs. 2097152)"),
        ),
        (
            "a message with a length of 4 GiB",
            PUT,
            huge_length,
            vec![],
            ended(200, "8", "grpc: received message larger than max (4294967295 vs. 2097152)"),
        ),
        ("a truncated message", PUT, truncated.clone(), vec![], ended(200, "2", "unexpected EOF")),
        (
            "a truncated message in a stream",
            KEEP_ALIVE,
            truncated,
            vec![],
            ended(200, "13", "unexpected EOF"),
        ),
        (
            "a text instead of a message",
            PUT,
            Bytes::from_static(b"hello, world"),
            vec![],
            ended(200, "8", "grpc: received message larger than max (1701604463 vs. 2097152)"),
        ),
        ("no message", PUT, Bytes::new(), vec![], ended(200, "2", "EOF")),
        (
            "two messages to a unary call",
            PUT,
            [put("a", 1), put("b", 1)].concat().into(),
            vec![],
            ended(200, "0", ""),
        ),
        (
            "malformed protobuf",
            PUT,
            garbage(),
            vec![],
            ended(
                200,
                "13",
                "grpc: error unmarshalling request: proto: cannot parse invalid wire-format data",
            ),
        ),
        (
            "malformed protobuf in a stream",
            WATCH,
            garbage(),
            vec![],
            ended(
                200,
                "13",
                "grpc: failed to unmarshal the received message: proto: cannot parse invalid wire-format data",
            ),
        ),
        (
            "malformed protobuf to a server stream",
            "/etcdserverpb.Maintenance/Snapshot",
            garbage(),
            vec![],
            ended(
                200,
                "13",
                "grpc: failed to unmarshal the received message: proto: cannot parse invalid wire-format data",
            ),
        ),
        (
            "a reserved payload format",
            PUT,
            reserved_format,
            vec![],
            ended(200, "13", "grpc: received unexpected payload format 7"),
        ),
        (
            "a compressed message without an encoding",
            PUT,
            compressed.clone(),
            vec![],
            ended(200, "13", "grpc: compressed flag set with identity or empty encoding"),
        ),
        (
            "a compressed message",
            PUT,
            compressed,
            vec![("grpc-encoding", "snappy")],
            ended(200, "12", "grpc: Decompressor is not installed for grpc-encoding \"snappy\""),
        ),
        (
            "a message compressed with gzip",
            PUT,
            gzipped(&put("a", 1)),
            vec![("grpc-encoding", "gzip")],
            ended(200, "0", ""),
        ),
        (
            "a compressed message that unpacks to more than gRPC's limit",
            PUT,
            gzipped(&put("a", 100 << 20)),
            vec![("grpc-encoding", "gzip")],
            ended(200, "8", "grpc: received message after decompression larger than max 2097152"),
        ),
        (
            "a compressed message above --max-request-bytes",
            PUT,
            gzipped(&put("a", 1_600_000)),
            vec![("grpc-encoding", "gzip")],
            ended(200, "3", "etcdserver: request is too large"),
        ),
        (
            "a message with the compressed flag that is not compressed",
            PUT,
            Bytes::from([&[1, 0, 0, 0, 30][..], &[b'x'; 30]].concat()),
            vec![("grpc-encoding", "gzip")],
            ended(200, "13", "grpc: failed to decompress the message: gzip: invalid header"),
        ),
        ("identity encoding", PUT, put("a", 1), vec![("grpc-encoding", "identity")], ended(200, "0", "")),
        (
            "an unknown service",
            "/foo.Bar/Baz",
            put("a", 1),
            vec![],
            ended(200, "12", "unknown service foo.Bar"),
        ),
        (
            "an unknown method",
            "/etcdserverpb.KV/Nope",
            put("a", 1),
            vec![],
            ended(200, "12", "unknown method Nope for service etcdserverpb.KV"),
        ),
        (
            "a path without a method",
            "/foo",
            put("a", 1),
            vec![],
            ended(200, "12", "malformed method name: \"/foo\""),
        ),
        (
            "another content type",
            PUT,
            put("a", 1),
            vec![("content-type", "application/json")],
            ended(415, "3", "invalid gRPC request content-type \"application/json\""),
        ),
        (
            "no content type",
            PUT,
            put("a", 1),
            vec![("content-type", "")],
            ended(415, "3", "invalid gRPC request content-type \"\""),
        ),
        (
            "a content subtype",
            PUT,
            put("a", 1),
            vec![("content-type", "application/grpc+proto")],
            ended(200, "0", ""),
        ),
        (
            "a deadline that has passed",
            RANGE,
            framed(&pb::RangeRequest { key: "a".into(), ..Default::default() }.encode_to_vec()),
            vec![("grpc-timeout", "0n")],
            ended(200, "4", "context deadline exceeded"),
        ),
        (
            "a malformed deadline",
            PUT,
            put("a", 1),
            vec![("grpc-timeout", "1x")],
            ended(400, "13", "malformed grpc-timeout: transport: timeout unit is not recognized: \"1x\""),
        ),
        ("the most operations of a txn", "/etcdserverpb.KV/Txn", txn(128), vec![], ended(200, "0", "")),
        (
            "too many operations in a txn",
            "/etcdserverpb.KV/Txn",
            txn(129),
            vec![],
            ended(200, "3", "etcdserver: too many operations in txn request"),
        ),
        (
            "a lock on an unknown lease",
            "/v3lockpb.Lock/Lock",
            framed(&proto::v3lockpb::LockRequest { name: "l".into(), lease: 77 }.encode_to_vec()),
            vec![],
            ended(200, "2", "etcdserver: requested lease not found"),
        ),
        (
            "a campaign on an unknown lease",
            "/v3electionpb.Election/Campaign",
            framed(
                &proto::v3electionpb::CampaignRequest { name: "l".into(), lease: 77, ..Default::default() }
                    .encode_to_vec(),
            ),
            vec![],
            ended(200, "2", "etcdserver: requested lease not found"),
        ),
        (
            "an API version that is no text",
            PUT,
            put("a", 1),
            vec![("client-api-version", "\u{e9}")],
            ended(200, "0", ""),
        ),
    ];
    rows.extend((0..3).flat_map(|order| (0..5).map(move |target| sorted_stream(order, target))));
    rows
}

/// Returns a RangeStream with a sort order, which is only supported if the result is already sorted.
fn sorted_stream(sort_order: i32, sort_target: i32) -> Row {
    let range = pb::RangeRequest { key: "a".into(), sort_order, sort_target, ..Default::default() };
    let expected = match (sort_order, sort_target) {
        (0, _) | (1, 0) => ended(200, "0", ""),
        _ => ended(200, "12", "RangeStream does not support custom sort orders"),
    };
    let path = "/etcdserverpb.KV/RangeStream";
    ("a RangeStream in an order", path, framed(&range.encode_to_vec()), vec![], expected)
}

async fn unexpected_responses(port: u16) -> Vec<String> {
    let mut wrong = Vec::new();
    for (what, path, body, headers, expected) in rows() {
        let got = call(port, path, body, &headers).await;
        if got != expected {
            wrong.push(format!("{what}: {got:?} instead of {expected:?}"));
        }
    }
    wrong
}

fn start(more: &[&str]) -> (tempfile::TempDir, Member) {
    let dir = tempfile::tempdir().expect("temporary directory");
    let member = Member::start(&balsa(), &dir.path().join("d"), Ports::free(), more);
    (dir, member)
}

#[tokio::test]
async fn invalid_calls_have_the_same_errors_as_in_go_etcd() {
    for server in servers_3_7() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let member = Member::start(&server, &dir.path().join("d"), Ports::free(), &[] as &[&str]);
        let wrong = unexpected_responses(member.ports.client).await;
        assert!(wrong.is_empty(), "{}:\n{}", server.display(), wrong.join("\n"));
    }
}

#[tokio::test]
async fn responses_are_compressed_if_the_request_is() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    assert_eq!(call(port, PUT, put("a", 1000), &[]).await.1, "0");
    let get = framed(&pb::RangeRequest { key: "a".into(), ..Default::default() }.encode_to_vec());
    let request = Request::post(format!("http://127.0.0.1{RANGE}"))
        .header("content-type", "application/grpc")
        .header("grpc-encoding", "gzip");
    let mut sender = connect(port).await.ready().await.expect("ready");
    let request = request.body(()).expect("a request");
    let (response, mut stream) = sender.send_request(request, false).expect("sent");
    stream.send_data(gzipped(&get), true).expect("sent");
    let response = response.await.expect("a response");
    assert_eq!(text(response.headers(), "grpc-encoding"), "gzip");
    let mut body = response.into_body();
    let compressed = body.data().await.expect("a message").expect("a message");
    assert!(compressed[0] == 1 && compressed.len() < 300, "{compressed:?}");
    let mut message = Vec::new();
    flate2::read::GzDecoder::new(&compressed[5..]).read_to_end(&mut message).expect("a gzip file");
    let found = pb::RangeResponse::decode(&message[..]).expect("a response");
    assert_eq!(found.kvs[0].value, vec![b'v'; 1000]);
}

fn resident_kib(member: &Member) -> u64 {
    member.memory_kib("VmRSS:")
}

/// Sends puts as another client. Each must succeed, and with `BALSA_LONG=1` take less than two seconds.
async fn assert_others_served(port: u16, count: usize) {
    let mut longest = Duration::ZERO;
    for n in 0..count {
        let start = Instant::now();
        let got = call(port, PUT, put(&format!("other{n}"), 10), &[]).await;
        assert_eq!(got, ended(200, "0", ""));
        longest = longest.max(start.elapsed());
    }
    assert!(!long_tests_enabled() || longest < Duration::from_secs(2), "a put took {longest:?}");
}

/// Opens a call without reading the response.
async fn open_call(
    sender: &Sender,
    path: &str,
    body: Bytes,
) -> (h2::client::ResponseFuture, h2::SendStream<Bytes>) {
    let mut sender = sender.clone().ready().await.expect("ready");
    let request = Request::post(format!("http://127.0.0.1{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .expect("request");
    let (response, mut stream) = sender.send_request(request, false).expect("send");
    stream.send_data(body, false).expect("send");
    (response, stream)
}

#[tokio::test]
async fn clients_that_stop_reading_use_little_memory() {
    const VALUE: usize = 1 << 20;
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    for n in 0..32 {
        assert_eq!(call(port, PUT, put(&format!("big{n}"), VALUE), &[]).await.1, "0");
    }
    let before = member.memory_kib("RssAnon:");
    let all = Bytes::from_static(b"\0");
    let list = framed(
        &pb::RangeRequest { key: all.clone(), range_end: all.clone(), ..Default::default() }.encode_to_vec(),
    );
    let create = pb::WatchCreateRequest {
        key: all.clone(),
        range_end: all,
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    let watch = framed(
        &pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
            .encode_to_vec(),
    );
    let mut open = Vec::new();
    for _ in 0..20 {
        let sender = connect(port).await;
        open.push((open_call(&sender, RANGE, list.clone()).await, sender.clone()));
        open.push((open_call(&sender, WATCH, watch.clone()).await, sender));
    }
    for n in 0..32 {
        assert_eq!(call(port, PUT, put(&format!("big{n}"), VALUE), &[]).await.1, "0");
    }
    assert_others_served(port, 20).await;
    let grown = member.memory_kib("RssAnon:").saturating_sub(before) / 1024;
    // The clients have requested lists of 640 MiB and events of 1,280 MiB. The measured memory also includes current
    // writes and the tail of the Raft log.
    assert!(grown < 200, "{grown} MiB more");
    drop(open);
    assert_others_served(port, 5).await;
}

/// Watchers can exist for months.
#[tokio::test]
async fn watchers_do_not_keep_the_buffers_of_their_requests() {
    let (_dir, member) = start(&[]);
    let sender = connect(member.ports.client).await;
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let create = framed(&pb::WatchRequest { request_union }.encode_to_vec());
    // A long unknown field makes the buffer large.
    let other = framed(&[&[0x7a, 0xc0, 0xb8, 0x02][..], &[0; 40_000]].concat());
    let both = Bytes::from([create, other].concat());
    let (response, mut watch) = open_call(&sender, WATCH, both.clone()).await;
    let mut responses = response.await.expect("a response").into_body();
    let before = member.memory_kib("RssAnon:");
    for _ in 0..400 {
        let created = responses.data().await.expect("a response").expect("a response");
        responses.flow_control().release_capacity(created.len()).expect("a window");
        watch.send_data(both.clone(), false).expect("sent");
    }
    let grown = member.memory_kib("RssAnon:").saturating_sub(before) / 1024;
    assert!(grown < 6, "{grown} MiB more");
}

#[tokio::test]
async fn idle_member_returns_the_memory_of_a_burst() {
    let (_dir, member) = start(&[]);
    let before = member.memory_kib("RssAnon:");
    let grown_mib = || member.memory_kib("RssAnon:").saturating_sub(before) / 1024;
    let sender = connect(member.ports.client).await;
    let create = pb::WatchCreateRequest { key: vec![b'k'; 400_000].into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let create = framed(&pb::WatchRequest { request_union }.encode_to_vec());
    let (response, mut watch) = open_call(&sender, WATCH, create.clone()).await;
    let mut responses = response.await.expect("a response").into_body();
    for _ in 0..100 {
        responses.data().await.expect("a response").expect("a response");
        watch.send_data(create.clone(), false).expect("sent");
    }
    assert!(grown_mib() > 30, "the watchers hold only {} MiB", grown_mib());

    drop((watch, responses));
    eventually_async("the memory is returned", async || grown_mib() < 15).await;
}

/// Sends a long body over HTTP/1.1, and returns the open connection once its response has begun.
fn post_long(port: u16, path: &str, fields: &str) -> TcpStream {
    let body = format!(r#"{{{fields},"padding":"{}"}}"#, "x".repeat(300_000));
    let request =
        format!("POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
    socket.write_all(request.as_bytes()).expect("sent");

    let mut status = [0; 12];
    socket.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
    socket
}

#[tokio::test]
async fn idle_http1_connection_keeps_no_buffer_of_a_long_request() {
    const CONNECTIONS: u64 = 300;
    const KIB_MAX: u64 = 64;
    for (path, fields) in
        [("/v3/kv/range", r#""key":"aw==""#), ("/v3/watch", r#""create_request":{"key":"aw=="}"#)]
    {
        let (_dir, member) = start(&[]);
        let post = |_| post_long(member.ports.client, path, fields);
        (0..30).map(post).for_each(drop);
        let before = member.memory_kib("RssAnon:");

        let _open = Vec::from_iter((0..CONNECTIONS).map(post));
        let each_kib = || member.memory_kib("RssAnon:").saturating_sub(before) / CONNECTIONS;
        let what = format!("a connection of {path} shrinks from {} to {KIB_MAX} KiB", each_kib());
        eventually_async(&what, async || each_kib() <= KIB_MAX).await;
    }
}

/// The stream has pending events at all times.
#[tokio::test]
async fn watch_ends_at_its_deadline_with_pending_events() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    for _ in 0..32 {
        assert_eq!(call(port, PUT, put("big", 1 << 20), &[]).await.1, "0");
    }
    let create = pb::WatchCreateRequest { key: "big".into(), start_revision: 1, ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut sender = connect(port).await.ready().await.expect("ready");
    let call = Request::post(format!("http://127.0.0.1{WATCH}"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "1S")
        .body(())
        .expect("request");
    let (response, mut stream) = sender.send_request(call, false).expect("send");
    stream.send_data(framed(&request.encode_to_vec()), false).expect("send");
    let (head, mut body) = response.await.expect("a response").into_parts();
    let mut received_bytes = 0;
    while let Some(Ok(data)) = body.data().await {
        // At this pace, the client needs several seconds to read all events.
        tokio::time::sleep(Duration::from_millis(10)).await;
        let _ = body.flow_control().release_capacity(data.len());
        received_bytes += data.len();
        assert!(received_bytes < 32 << 20, "the watch has not ended before its last event");
    }
    // If the deadline passes before the first response, the status is in the head.
    let trailers = body.trailers().await.expect("no stream error").unwrap_or(head.headers);
    assert_eq!(text(&trailers, "grpc-status"), "4");
}

/// Each request of a watch stream has a response, so a client that does not read must not be able to send more and more
/// requests.
#[tokio::test]
async fn no_more_watch_requests_are_read_from_a_client_that_does_not_read() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    let before = member.memory_kib("RssAnon:");
    let sender = connect(port).await;
    let create = pb::WatchCreateRequest { key: vec![b'k'; 1000].into(), watch_id: 7, ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let many: Bytes = framed(&request.encode_to_vec()).repeat(1000).into();
    let (_response, mut stream) = open_call(&sender, WATCH, many.clone()).await;
    let flood =
        async { while stream.send_data(many.clone(), false).is_ok() && has_capacity(&mut stream).await {} };
    let _ = tokio::time::timeout(Duration::from_secs(5), flood).await;
    assert_others_served(port, 20).await;
    let grown = member.memory_kib("RssAnon:").saturating_sub(before) / 1024;
    assert!(grown < 32, "{grown} MiB more");
}

/// Waits until the stream may send more. Returns false if it was closed.
async fn has_capacity(stream: &mut h2::SendStream<Bytes>) -> bool {
    stream.reserve_capacity(1);
    matches!(std::future::poll_fn(|cx| stream.poll_capacity(cx)).await, Some(Ok(_)))
}

/// Some clients end a request with a separate frame, which arrives later.
#[tokio::test]
async fn requests_that_end_with_a_separate_frame_do_not_exhaust_a_connection() {
    let (_dir, member) = start(&[]);
    let sender = connect(member.ports.client).await;
    let get = framed(&pb::RangeRequest { key: "a".into(), ..Default::default() }.encode_to_vec());
    for round in 0..80 {
        let mut open = Vec::new();
        for _ in 0..20 {
            open.push(open_call(&sender, RANGE, get.clone()).await);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        for (response, mut stream) in open {
            let closed = stream.send_data(Bytes::new(), true);
            assert!(closed.is_ok(), "round {round}: {closed:?}");
            let status = response.await.map(|response| response.status().as_u16());
            assert!(matches!(status, Ok(200)), "round {round}: {status:?}");
        }
    }
}

#[tokio::test]
async fn idle_and_incomplete_connections_do_not_affect_others() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    let before = resident_kib(&member);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let starts: [&[u8]; 7] = [
        b"",
        &preface[..10],
        preface,
        b"GET /health HTTP/1.1\r\nHo",
        b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n\r\n{",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x20\x01",
        b"\x16\x03\x01\x02\0\x01\0\x01\xfc\x03\x03",
    ];
    let mut sockets = Vec::new();
    for n in 0..700 {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
        let _ = socket.write_all(starts[n % starts.len()]);
        sockets.push(socket);
    }
    assert_others_served(port, 20).await;
    let grown = resident_kib(&member).saturating_sub(before);
    assert!(grown < 64 * 1024, "{grown} KiB more for 700 connections");
    drop(sockets);
    assert_others_served(port, 5).await;
}

/// Returns random bytes. The seed makes failures reproducible.
fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes
}

#[tokio::test]
async fn random_bytes_only_end_their_own_connection() {
    let (_dir, member) = start(&[]);
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
    for seed in 0..200_u64 {
        let port = if seed % 4 == 3 { member.ports.peer } else { member.ports.client };
        let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
        socket.set_read_timeout(Some(Duration::from_millis(20))).expect("timeout");
        let mut bytes = if seed % 2 == 0 { preface.clone() } else { Vec::new() };
        bytes.extend(random_bytes(seed, 20 + (seed as usize * 37) % 3000));
        // Fails if the server has closed the connection.
        let _ = socket.write_all(&bytes);
        let _ = socket.read(&mut [0; 1024]);
    }
    assert_others_served(member.ports.client, 10).await;
}

#[tokio::test]
async fn streams_beyond_max_concurrent_streams_wait() {
    let (_dir, member) = start(&["--max-concurrent-streams=3"]);
    let port = member.ports.client;
    let sender = connect(port).await;
    let watch = framed(
        &pb::WatchRequest {
            request_union: Some(pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: "a".into(),
                ..Default::default()
            })),
        }
        .encode_to_vec(),
    );
    let mut open = Vec::new();
    for _ in 0..3 {
        let (response, stream) = open_call(&sender, WATCH, watch.clone()).await;
        open.push((response.await.expect("an open watch"), stream));
    }
    assert_eq!(sender.current_max_send_streams(), 3);
    let (fourth, _stream) = {
        let mut waiting = sender.clone();
        let request = Request::post(format!("http://127.0.0.1{WATCH}"))
            .header("content-type", "application/grpc")
            .body(())
            .expect("request");
        waiting.send_request(request, false).expect("queued by the client")
    };
    assert!(
        tokio::time::timeout(Duration::from_millis(300), fourth).await.is_err(),
        "a fourth stream is served"
    );
    assert_others_served(port, 3).await;
}

#[tokio::test]
async fn metrics_count_failed_client_streams_except_canceled_ones() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    let failures = |api: &str| {
        let page = harness::http_get(port, "/metrics").expect("the page");
        let name = format!("etcd_network_server_stream_failures_total{{API=\"{api}\",Type=\"receive\"}} ");
        page.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u32>().ok()).unwrap_or(0)
    };
    for (path, api) in [(WATCH, "watch"), (KEEP_ALIVE, "lease-keepalive")] {
        let sender = connect(port).await;
        drop(open_call(&sender, path, Bytes::new()).await);
        drop(sender);
        // Canceled streams are not included.
        for n in 1..=2 {
            assert_ne!(call(port, path, framed(b"\xff\xff"), &[]).await.1, "0");
            assert_eq!(failures(api), n, "{api}");
        }
    }
}

#[tokio::test]
async fn rapid_resets_are_limited_and_do_not_affect_others() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    let before = resident_kib(&member);
    let mut closed = 0;
    for _ in 0..5 {
        let sender = connect(port).await;
        for _ in 0..2000 {
            let Ok(mut ready) = sender.clone().ready().await else {
                closed += 1;
                break;
            };
            let request = Request::post(format!("http://127.0.0.1{WATCH}"))
                .header("content-type", "application/grpc")
                .body(())
                .expect("request");
            let Ok((response, mut stream)) = ready.send_request(request, false) else {
                closed += 1;
                break;
            };
            stream.send_reset(h2::Reason::CANCEL);
            drop(response);
            tokio::task::yield_now().await;
        }
    }
    assert_others_served(port, 10).await;
    let grown = resident_kib(&member).saturating_sub(before);
    assert!(grown < 64 * 1024, "{grown} KiB more; {closed} connections were ended by the server");
}

#[tokio::test]
async fn header_list_above_the_limit_is_refused() {
    let (_dir, member) = start(&[]);
    let port = member.ports.client;
    let big = "x".repeat(64 * 1024);
    // Go etcd also accepts headers of this size.
    assert_eq!(call(port, PUT, put("a", 1), &[("x-big", &big)]).await, ended(200, "0", ""));
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
    socket.set_read_timeout(Some(cluster::WAIT_MAX)).expect("timeout");
    let _ = socket.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n");
    let line = format!("X-Big: {big}\r\n");
    for _ in 0..400 {
        if socket.write_all(line.as_bytes()).is_err() {
            break;
        }
    }
    let mut response = Vec::new();
    let _ = socket.read_to_end(&mut response);
    let text = String::from_utf8_lossy(&response);
    assert!(text.is_empty() || text.starts_with("HTTP/1.1 431"), "{text}");
    assert_others_served(port, 3).await;
}

#[tokio::test]
async fn pings_are_acknowledged_and_idle_clients_are_pinged() {
    let (_dir, member) = start(&["--grpc-keepalive-interval=1s", "--grpc-keepalive-timeout=1s"]);
    let port = member.ports.client;
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("connect");
    let (_sender, mut connection) = h2::client::handshake(socket).await.expect("handshake");
    let mut pings = connection.ping_pong().expect("ping");
    tokio::spawn(connection);
    pings.ping(h2::Ping::opaque()).await.expect("pong");
    // A client that does not acknowledge pings is disconnected.
    let mut silent = TcpStream::connect(("127.0.0.1", port)).expect("connect");
    silent.set_read_timeout(Some(WAIT_MAX)).expect("timeout");
    silent.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("preface");
    let start = Instant::now();
    let mut all = Vec::new();
    // The connection may also be reset.
    let ended = silent.read_to_end(&mut all);
    assert!(
        !ended.is_err_and(|e| e.kind() == std::io::ErrorKind::WouldBlock),
        "the connection is still open"
    );
    let took = start.elapsed();
    assert!(!long_tests_enabled() || took < Duration::from_secs(6), "closed after {took:?}");
    // The header of a PING frame: 8 bytes of type 6.
    assert!(all.windows(9).any(|w| w == [0, 0, 8, 6, 0, 0, 0, 0, 0]), "no ping in {all:?}");
}
