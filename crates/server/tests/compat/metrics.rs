//! Metrics count what those of Go etcd 3.7.1 count.

use std::io::Read;
use std::path::Path;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use harness::grpc::Connection;
use harness::server::{Server, eventually_async};
use harness::{Member, Ports, http_get, run, servers_3_7};

/// Returns the numbers of ranges, puts, deletes and txns.
fn counts(port: u16) -> [u64; 4] {
    let page = http_get(port, "/metrics").expect("metrics");
    ["range", "put", "delete", "txn"].map(|kind| {
        let name = format!("etcd_mvcc_{kind}_total ");
        page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).expect("a counter")
    })
}

fn get() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), ..Default::default() }
}

fn put(key: &'static str, prev_kv: bool) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), prev_kv, ..Default::default() }
}

fn delete(prev_kv: bool) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: "d".into(), prev_kv, ..Default::default() }
}

/// Returns a txn with a compare for each of `holds`, and the same operations in both branches.
fn txn(holds: &[bool], ops: &[Op]) -> pb::TxnRequest {
    let compare = |holds: &bool| {
        let result =
            if *holds { pb::compare::CompareResult::Equal } else { pb::compare::CompareResult::Greater };
        pb::Compare { key: "missing".into(), result: result.into(), ..Default::default() }
    };
    let ops: Vec<_> = ops.iter().map(|op| pb::RequestOp { request: Some(op.clone()) }).collect();
    pb::TxnRequest { compare: holds.iter().map(compare).collect(), success: ops.clone(), failure: ops }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn operations_are_counted_like_in_go_etcd() {
    use prost::Message as _;
    let (read, write) = (Op::RequestRange(get()), Op::RequestPut(put("k", false)));
    let nested = Op::RequestTxn(txn(&[true], &[write.clone(), read.clone()]));
    let with_previous = [Op::RequestPut(put("k", true)), Op::RequestDeleteRange(delete(true))];
    let cases = [
        ("Put", put("k", false).encode_to_vec(), [0, 1, 0, 0]),
        ("Put", put("k", true).encode_to_vec(), [1, 1, 0, 1]),
        ("Range", get().encode_to_vec(), [1, 0, 0, 0]),
        ("Range", pb::RangeRequest::default().encode_to_vec(), [0, 0, 0, 0]),
        ("Range", pb::RangeRequest { revision: 1000, ..get() }.encode_to_vec(), [1, 0, 0, 0]),
        ("DeleteRange", delete(false).encode_to_vec(), [0, 0, 1, 0]),
        ("DeleteRange", delete(true).encode_to_vec(), [1, 0, 1, 1]),
        ("Txn", txn(&[], &[]).encode_to_vec(), [0, 0, 0, 0]),
        ("Txn", txn(&[true], std::slice::from_ref(&read)).encode_to_vec(), [2, 0, 0, 1]),
        ("Txn", txn(&[true, false, true], &[]).encode_to_vec(), [2, 0, 0, 1]),
        ("Txn", txn(&[true], std::slice::from_ref(&write)).encode_to_vec(), [1, 1, 0, 0]),
        ("Txn", txn(&[true, false, true], &[write, read]).encode_to_vec(), [3, 1, 0, 2]),
        ("Txn", txn(&[true], &[nested]).encode_to_vec(), [3, 1, 0, 2]),
        ("Txn", txn(&[true], &with_previous).encode_to_vec(), [4, 1, 1, 2]),
    ];
    for server in servers_3_7() {
        let (ports, dir) = (Ports::free(), tempfile::tempdir().expect("temporary directory"));
        let _member = Member::start(&server, &dir.path().join("data"), ports, &[] as &[&str]);
        let connection = Connection::open(ports.client).await;
        let since = |before: [u64; 4]| {
            let after = counts(ports.client);
            std::array::from_fn::<u64, 4, _>(|at| after[at] - before[at])
        };
        for (nth, (method, request, expected)) in cases.iter().enumerate() {
            let before = counts(ports.client);
            connection.try_bytes(&format!("/etcdserverpb.KV/{method}"), request).await.expect("a response");
            assert_eq!(since(before), *expected, "case {nth} on {}", server.display());
        }
        for (path, ranges) in [("/health", 1), ("/livez", 1), ("/readyz", 2)] {
            let before = counts(ports.client);
            http_get(ports.client, path).expect("a response");
            assert_eq!(since(before), [ranges, 0, 0, 0], "{path} on {}", server.display());
        }
    }
}

#[test]
#[ignore = "external: curl"]
fn metrics_are_compressed_if_the_client_prefers_gzip() {
    let cases = [
        ("gzip", true),
        ("deflate, gzip;q=0.5, br", true),
        ("identity;q=0.1, gzip", true),
        ("gzip;q=0", false),
        ("gzip, identity", false),
        ("*", false),
        ("br", false),
    ];
    for server in servers_3_7() {
        let (ports, dir) = (Ports::free(), tempfile::tempdir().expect("temporary directory"));
        let _member = Member::start(&server, &dir.path().join("data"), ports, &[] as &[&str]);
        for (accepted, is_compressed) in cases {
            let (header, url) =
                (format!("Accept-Encoding: {accepted}"), format!("{}/metrics", ports.endpoint()));
            let body = run(Path::new("curl"), &["-s", "-H", &header, &url], "").out;
            let mut page = String::new();
            let unpacked = flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut page);
            assert_eq!(unpacked.is_ok(), is_compressed, "{accepted} on {}", server.display());
            assert_eq!(page.contains("\netcd_server_has_leader 1\n"), is_compressed);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn defragmentation_is_reported_until_it_ends_although_its_client_has_left() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    let connection = Connection::open(server.ports.client).await;
    for key in (0..40).map(|nth| if nth < 20 { "d".to_owned() } else { format!("k{nth}") }) {
        let request =
            pb::PutRequest { key: key.into(), value: vec![1; 1 << 20].into(), ..Default::default() };
        connection.unary::<pb::PutResponse>("/etcdserverpb.KV/Put", None, &request).await.expect("a put");
    }
    server.ctl_ok(&["compaction", "--physical", "41"]);
    let call = connection.call("/etcdserverpb.Maintenance/Defragment", None, &pb::DefragmentRequest {}).await;
    server.wait_log("starting defragment");
    drop(call);
    eventually_async("the defragmentation ends", async || {
        server.metric("etcd_disk_defrag_inflight") == Some(0.0)
    })
    .await;
    assert_eq!(server.metric("etcd_disk_backend_defrag_duration_seconds_count"), Some(1.0));
    server.wait_log("finished defragmenting directory");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn calls_are_counted_like_in_go_etcd() {
    use prost::Message as _;
    let without_lease = pb::PutRequest { lease: 7, ..put("k", false) };
    let calls = [
        ("/etcdserverpb.KV/Put", without_lease.encode_to_vec()),
        ("/etcdserverpb.KV/Txn", txn(&[true], &[]).encode_to_vec()),
        ("/v3lockpb.Lock/Unlock", proto::v3lockpb::UnlockRequest { key: "k".into() }.encode_to_vec()),
    ];
    let expected = [
        r#"etcd_server_request_duration_seconds_count{success="true",type="Put"} 1"#,
        r#"etcd_server_request_duration_seconds_count{success="true",type="ReadonlyTxn"} 1"#,
        r#"grpc_server_msg_sent_total{grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
        r#"grpc_server_started_total{grpc_method="Unlock",grpc_service="v3lockpb.Lock",grpc_type="unary"} 1"#,
    ];
    for server in servers_3_7() {
        let (ports, dir) = (Ports::free(), tempfile::tempdir().expect("temporary directory"));
        let _member = Member::start(&server, &dir.path().join("data"), ports, &[] as &[&str]);
        let connection = Connection::open(ports.client).await;
        for (path, request) in &calls {
            connection.try_bytes(path, request).await.expect("a response");
        }
        let page = http_get(ports.client, "/metrics").expect("metrics");
        for line in expected {
            assert!(page.lines().any(|found| found == line), "{} lacks {line}", server.display());
        }
    }
}
