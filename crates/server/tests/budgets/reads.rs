//! Limits on resources that clients and peers can occupy with slow reads: pages of the database, write buffers,
//! threads, and time of an event loop. While each limit is reached, another client checks that it is served.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use etcd_client::{Client, CompactionOptions, Txn, TxnOp};
use h2::client::{ResponseFuture, SendRequest};
use harness::WAIT_MAX;
use harness::latency_probe::{Baseline, assert_served_during, assert_served_within};
use harness::server::{Server, eventually};
use http::Request;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::LockRequest;
use tokio::task::JoinSet;

const RANGE: &str = "/etcdserverpb.KV/Range";
const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const LEADER: &str = "/v3electionpb.Election/Leader";
const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";

fn start(more: &[(&'static str, &str)]) -> (tempfile::TempDir, Server) {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), more);
    (dir, server)
}

async fn client(server: &Server) -> Client {
    Client::connect([server.ports.endpoint()], None).await.expect("an endpoint")
}

/// Calls over one connection whose responses are never read. Each stream has a flow-control window of `window` bytes.
struct UnreadCalls {
    sender: SendRequest<Bytes>,
    open: Vec<(ResponseFuture, h2::SendStream<Bytes>)>,
    _connection: JoinSet<()>,
}

impl UnreadCalls {
    async fn connect(port: u16, window: u32) -> UnreadCalls {
        let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
        let handshake = h2::client::Builder::new().initial_window_size(window).handshake(socket);
        let (sender, connection) = handshake.await.expect("a handshake");
        let mut tasks = JoinSet::new();
        tasks.spawn(async { drop(connection.await) });
        UnreadCalls { sender, open: Vec::new(), _connection: tasks }
    }

    async fn call(&mut self, path: &str, message: &impl Message) {
        let mut sender = self.sender.clone().ready().await.expect("an open connection");
        let request =
            Request::post(format!("http://127.0.0.1{path}")).header("content-type", "application/grpc");
        let (response, mut stream) =
            sender.send_request(request.body(()).expect("a request"), false).expect("a stream");
        let mut framed = BytesMut::new();
        framed.put_u8(0);
        framed.put_u32(u32::try_from(message.encoded_len()).expect("short"));
        message.encode(&mut framed).expect("enough capacity");
        stream.send_data(framed.freeze(), path != WATCH).expect("a stream");
        self.open.push((response, stream));
    }
}

fn all_keys() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

fn watch_from_the_start(key: &str) -> pb::WatchRequest {
    let create = pb::WatchCreateRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: "\0".into(),
        start_revision: 1,
        prev_kv: true,
        ..Default::default()
    };
    pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) }
}

/// Sends requests whose responses the client does not read.
async fn leave_unread(unread: &mut UnreadCalls) {
    unread.call(RANGE, &all_keys()).await;
    unread.call(RANGE, &pb::RangeRequest { sort_order: SortOrder::Descend.into(), ..all_keys() }).await;
    unread.call(RANGE, &pb::RangeRequest { sort_target: SortTarget::Value.into(), ..all_keys() }).await;
    unread.call(RANGE, &pb::RangeRequest { key: "long".into(), ..Default::default() }).await;
    unread.call(RANGE_STREAM, &all_keys()).await;
    unread.call(WATCH, &watch_from_the_start("long")).await;
}

/// Rewrites 4 MB of data many times, and leaves responses unread after each rewrite.
#[tokio::test]
async fn unread_responses_do_not_make_the_database_grow_to_its_quota() {
    const QUOTA: u64 = 64 << 20;
    let (_dir, server) =
        start(&[("quota-backend-bytes", &QUOTA.to_string()), ("backend-batch-interval", "10ms")]);
    let mut client = client(&server).await;
    let baseline = Baseline::measure(server.ports.client).await;
    let mut unread = [
        UnreadCalls::connect(server.ports.client, 0).await,
        UnreadCalls::connect(server.ports.client, 70_000).await,
    ];
    for round in 0..24_u8 {
        client.put("long", vec![round; 9_000], None).await.expect("a put");
        let mut last = 0;
        for n in 0..8 {
            let put = client.put(format!("key/{n}"), vec![round; 500_000], None).await;
            let put = put.unwrap_or_else(|error| panic!("round {round}: {error}"));
            last = put.header().expect("a header").revision();
        }
        for client in &mut unread {
            leave_unread(client).await;
        }
        client.compact(last - 1, Some(CompactionOptions::new().with_physical())).await.expect("a compaction");
    }
    let status = client.status().await.expect("a status");
    assert!(status.db_size() < QUOTA as i64 / 2, "{} bytes", status.db_size());
    baseline.assert_served_as_before().await;
}

/// The client reads slowly, and must receive the state at the time of its request.
#[tokio::test]
async fn slow_client_receives_a_consistent_response_while_all_keys_are_rewritten() {
    let (_dir, server) = start(&[("backend-batch-interval", "10ms")]);
    let mut writer = client(&server).await;
    for n in 0..8 {
        writer.put(format!("key/{n}"), vec![n; 1_000_000], None).await.expect("a put");
    }
    let mut slow = UnreadCalls::connect(server.ports.client, 70_000).await;
    slow.call(RANGE, &all_keys()).await;
    let (response, _stream) = slow.open.pop().expect("a call");
    let mut body = response.await.expect("a response").into_body();
    let mut received = BytesMut::new();
    while let Some(data) = body.data().await {
        let data = data.expect("data");
        if received.len() / 1_000_000 < (received.len() + data.len()) / 1_000_000 {
            for n in 0..2 {
                writer.put(format!("key/{n}"), vec![b'n'; 1_000_000], None).await.expect("a put");
            }
        }
        received.extend_from_slice(&data);
        body.flow_control().release_capacity(data.len()).expect("a window");
    }
    let trailers = body.trailers().await.expect("trailers").expect("trailers");
    assert_eq!(trailers["grpc-status"], "0");
    let range = pb::RangeResponse::decode(received.split_off(5)).expect("a response");
    assert_eq!(range.kvs.len(), 8);
    assert!(range.kvs.iter().zip(0..).all(|(kv, n)| kv.value == vec![n; 1_000_000]));
}

async fn fill(client: &mut Client, keys: usize) {
    let numbers: Vec<usize> = (0..keys).collect();
    for part in numbers.chunks(128) {
        let put = |n: &usize| TxnOp::put(format!("key/{n:08}"), "value", None);
        client.txn(Txn::new().and_then(part.iter().map(put).collect::<Vec<_>>())).await.expect("a txn");
    }
}

/// Many long reads over several connections.
#[tokio::test]
async fn long_reads_do_not_delay_other_requests() {
    let (_dir, server) = start(&[]);
    fill(&mut client(&server).await, if harness::long_tests_enabled() { 300_000 } else { 30_000 }).await;
    let by_version = pb::RangeRequest {
        sort_target: SortTarget::Version.into(),
        sort_order: SortOrder::Descend.into(),
        limit: 1,
        ..all_keys()
    };
    let operation = |range: &pb::RangeRequest| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestRange(range.clone())),
    };
    let sorted = pb::TxnRequest { success: vec![operation(&by_version); 40], ..Default::default() };
    let compare = pb::Compare { key: "\0".into(), range_end: "\0".into(), result: 1, ..Default::default() };
    let compares = pb::TxnRequest { compare: vec![compare; 40], ..Default::default() };
    let filtered = pb::RangeRequest { min_mod_revision: i64::MAX, limit: 1, ..all_keys() };
    let streamed = pb::RangeRequest { sort_target: SortTarget::Value.into(), ..all_keys() };
    let port = server.ports.client;
    assert_served_during(port, async || {
        let mut connections = Vec::new();
        for _ in 0..4 {
            let mut connection = UnreadCalls::connect(port, 1 << 20).await;
            for _ in 0..10 {
                connection.call(TXN, &sorted).await;
                connection.call(TXN, &compares).await;
                connection.call(RANGE, &filtered).await;
                connection.call(RANGE_STREAM, &streamed).await;
                // All keys belong to this election.
                connection.call(LEADER, &LeaderRequest { name: "key".into() }).await;
            }
            connections.push(connection);
        }
        connections
    })
    .await;
}

/// All existing keys have the name of the lock as prefix, so they count as earlier waiters.
#[tokio::test]
async fn locks_and_campaigns_below_many_keys_do_not_delay_other_requests() {
    let (_dir, server) = start(&[]);
    let mut client = client(&server).await;
    fill(&mut client, if harness::long_tests_enabled() { 300_000 } else { 30_000 }).await;
    let port = server.ports.client;
    assert_served_during(port, async || {
        let mut connections = Vec::new();
        for _ in 0..4 {
            let mut connection = UnreadCalls::connect(port, 1 << 20).await;
            for _ in 0..20 {
                let lease = client.lease_grant(600, None).await.expect("a lease").id();
                connection.call(LOCK, &LockRequest { name: "key".into(), lease }).await;
                let campaign = CampaignRequest { name: "key".into(), lease, value: "value".into() };
                connection.call(CAMPAIGN, &campaign).await;
            }
            connections.push(connection);
        }
        connections
    })
    .await;
}

#[tokio::test]
async fn unread_snapshots_do_not_block_threads_or_other_snapshots() {
    let (_dir, server) = start(&[]);
    let mut client = client(&server).await;
    for n in 0..8 {
        client.put(format!("key/{n}"), vec![n; 1_000_000], None).await.expect("a put");
    }
    let port = server.ports.client;
    // Unoptimised builds need more than the default allowance.
    assert_served_within(port, Duration::from_millis(250), async || {
        let mut unread = UnreadCalls::connect(port, 0).await;
        for _ in 0..600 {
            unread.call(SNAPSHOT, &pb::SnapshotRequest {}).await;
        }
        let hashed = tokio::time::timeout(WAIT_MAX, client.hash_kv(0)).await;
        hashed.expect("a thread for a hash").expect("a hash");
        // After this time, a new snapshot can replace one that makes no progress.
        tokio::time::sleep(Duration::from_secs(1)).await;
        let read_snapshot = async {
            let mut snapshot = client.snapshot().await.expect("a snapshot");
            let mut len = 0;
            while let Some(part) = snapshot.message().await.expect("a part") {
                len += part.blob().len();
            }
            len
        };
        let len = tokio::time::timeout(WAIT_MAX, read_snapshot).await.expect("a new snapshot");
        assert!(len > 8_000_000, "{len}");
        unread
    })
    .await;
}

/// Returns the first part of a snapshot upload: a Raft message for `member` with an index far ahead.
fn snapshot_head(member: u64) -> Vec<u8> {
    let field = |number: u32, value: u64| {
        let mut out = Vec::new();
        prost::encoding::uint64::encode(number, &value, &mut out);
        out
    };
    let nested = |number: u32, fields: &[Vec<u8>]| {
        let mut out = Vec::new();
        prost::encoding::bytes::encode(number, &fields.concat(), &mut out);
        out
    };
    let metadata = nested(2, &[nested(1, &[field(1, member)]), field(2, 1_000_000), field(3, 1)]);
    const SNAPSHOT: u64 = 7;
    let message =
        [field(1, SNAPSHOT), field(2, member), field(3, 0xabc), field(4, 1), nested(9, &[metadata])].concat();
    [&(message.len() as u64).to_be_bytes()[..], &message].concat()
}

/// Starts to send a snapshot, except for the last `missing` bytes. Returns the response if `missing` is 0.
fn upload(server: &Server, cluster: u64, head: &[u8], missing: usize) -> (TcpStream, String) {
    let mut socket = TcpStream::connect(("127.0.0.1", server.ports.peer)).expect("the peer port");
    let request = cluster::http::Request::new("POST", "/raft/snapshot").peer(&format!("{cluster:x}"), "abc");
    let http_head = request.close().head(Some(head.len() + missing));
    // If the upload is refused, the connection may be closed before all is sent.
    let _ = socket.write_all(&[http_head.as_bytes(), head].concat());
    let mut response = String::new();
    if missing == 0 {
        socket.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
        let _ = socket.read_to_string(&mut response);
    }
    (socket, response)
}

#[tokio::test]
async fn stalled_snapshot_uploads_do_not_prevent_another_one() {
    let (_dir, server) = start(&[]);
    let mut client = client(&server).await;
    let status = client.status().await.expect("a status");
    let (cluster, member) = status.header().map(|h| (h.cluster_id(), h.member_id())).expect("a header");
    let head = snapshot_head(member);
    let _stalled: Vec<_> = (0..560).map(|_| upload(&server, cluster, &head, 1 << 20)).collect();
    // The data is not a valid database, but the member only detects this after a thread has written it.
    eventually("an upload that is processed", || {
        let (_, response) = upload(&server, cluster, &head, 0);
        response.contains("failed to save KV snapshot") && !response.contains("too many")
    });
}
