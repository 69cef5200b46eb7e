//! Calls through the gRPC proxy have the results that they have without it.

use bytes::Bytes;
use client::{Error, Session, range};
use proto::etcdserverpb::*;
use proto::v3electionpb as election;
use proto::v3lockpb::{LockRequest, UnlockRequest};

use crate::proxy::fixture::{Proxy, Setup, put};
use harness::grpc::Connection;
use harness::http::Endpoint;
use harness::server::eventually_async;

#[tokio::test]
async fn errors_keep_code_and_text_and_an_empty_operation_does_no_harm() {
    use prost::Message;
    let empty_operation = TxnRequest { success: vec![RequestOp::default()], ..Default::default() };
    let requests = [
        ("KV/Txn", empty_operation.encode_to_vec()),
        ("KV/Range", RangeRequest { revision: 99, ..range::key("k") }.encode_to_vec()),
        ("KV/RangeStream", Vec::new()),
        ("KV/Put", Vec::new()),
        ("KV/Put", vec![0xff]),
        ("KV/Compact", CompactionRequest { revision: 99, physical: false }.encode_to_vec()),
        ("Lease/LeaseRevoke", LeaseRevokeRequest { id: 5 }.encode_to_vec()),
        ("Cluster/MemberPromote", MemberPromoteRequest { id: 5 }.encode_to_vec()),
        ("Auth/AuthEnable", Vec::new()),
    ];
    for namespace in ["--namespace=", "--namespace=ns/"] {
        let setup = Setup::start(&[namespace]);
        let proxied = Connection::open(setup.proxy.port).await;
        let direct = Connection::open(setup.member.ports.client).await;
        for (method, request) in &requests {
            let path = format!("/etcdserverpb.{method}");
            let expected = direct.try_bytes(&path, request).await.unwrap();
            assert_ne!(expected.end.code, 0, "{method}");
            assert_eq!(proxied.try_bytes(&path, request).await, Some(expected), "{method}");
        }
    }
}

#[tokio::test]
async fn reads_are_not_cached_and_streams_and_size_limits_work() {
    let setup = Setup::start(&[
        "--max-send-bytes=1000",
        "--max-recv-bytes=1000000",
        "--experimental-serializable-ordering",
    ]);
    let (proxied, direct) = setup.clients().await;
    let read = || RangeRequest { serializable: true, ..range::key("k") };
    for len in [1, 900_000] {
        put(&direct, "k", vec![7u8; len]).await;
        let expected = direct.range(read()).await.unwrap();
        assert_eq!(proxied.range(read()).await.unwrap(), expected);
        assert_eq!(proxied.range_stream(read()).await.unwrap().kvs, expected.kvs);
    }
    let (mut snapshot, mut bytes) = (proxied.snapshot().await.unwrap(), 0);
    while let Some(part) = snapshot.next().await.unwrap() {
        bytes += part.blob.len();
    }
    assert_eq!((bytes > 900_000, bytes % 512), (true, 32), "the file is followed by its hash");

    let large = PutRequest { key: "k".into(), value: vec![0; 1000].into(), ..Default::default() };
    let error = proxied.put(large).await.unwrap_err().to_string();
    assert!(
        error.ends_with("ResourceExhausted desc = trying to send message larger than max (1006 vs. 1000)"),
        "{error}"
    );
    put(&direct, "k", vec![0u8; 1_000_000]).await;
    let error = proxied.range(read()).await.unwrap_err().to_string();
    assert!(error.contains("ResourceExhausted desc = grpc: received message larger than max"), "{error}");
}

#[tokio::test]
async fn namespace_applies_to_keys_leases_locks_and_elections() {
    let setup = Setup::start(&["--namespace=ns/"]);
    let (proxied, direct) = setup.clients().await;
    let keys = async |client: &client::Client| -> Vec<Bytes> {
        let (key, range_end) = range::prefix(b"");
        let found = client.range(RangeRequest { key, range_end, ..Default::default() }).await.unwrap();
        found.kvs.into_iter().map(|record| record.key).collect()
    };
    let lease = proxied.lease_grant(LeaseGrantRequest { ttl: 600, id: 1 }).await.unwrap().id;
    direct.put(PutRequest { key: "outside".into(), lease, ..Default::default() }).await.unwrap();
    let lock = proxied.lock(LockRequest { name: "lock".into(), lease }).await.unwrap();
    let connection = Connection::open(setup.proxy.port).await;
    let campaign = election::CampaignRequest { name: "race".into(), lease, value: "me".into() };
    let won: election::CampaignResponse =
        connection.unary("/v3electionpb.Election/Campaign", None, &campaign).await.unwrap();
    let observe = election::LeaderRequest { name: "race".into() };
    let leader: election::LeaderResponse =
        connection.unary("/v3electionpb.Election/Observe", None, &observe).await.unwrap();
    assert_eq!(leader.kv.unwrap().key, "race/1");
    assert_eq!(keys(&direct).await, ["ns/lock/1", "ns/race/1", "outside"]);
    assert_eq!(keys(&proxied).await, ["lock/1", "race/1"]);
    let mut attached =
        proxied.lease_time_to_live(LeaseTimeToLiveRequest { id: lease, keys: true }).await.unwrap().keys;
    attached.sort();
    assert_eq!(attached, ["lock/1", "race/1"]);

    proxied.unlock(UnlockRequest { key: lock.key }).await.unwrap();
    let resign = election::ResignRequest { leader: won.leader };
    connection
        .unary::<election::ResignResponse>("/v3electionpb.Election/Resign", None, &resign)
        .await
        .unwrap();
    assert_eq!(keys(&direct).await, ["outside"]);

    let session = Session::open(&proxied, 600).await.unwrap();
    let own = session.join(b"queue", Bytes::new()).await.unwrap();
    session.wait_for_turn(&own).await.unwrap();
    session.close().await.unwrap();
}

#[tokio::test]
async fn each_keep_alive_is_answered_also_after_the_client_has_closed_its_side() {
    let setup = Setup::start(&[]);
    let client = setup.proxy.client().await;
    client.lease_grant(LeaseGrantRequest { ttl: 600, id: 1 }).await.unwrap();
    assert_eq!(client.lease_keep_alive_once(1).await.unwrap().ttl, 600);
    let endpoint = Endpoint { is_http2: true, ..Endpoint::plain(setup.proxy.port) };
    let (path, headers) = ("/etcdserverpb.Lease/LeaseKeepAlive", [("content-type", "application/grpc")]);
    let mut stream = endpoint.send("POST", path, &headers, &[0, 0, 0, 0, 2, 8, 1].repeat(100)).await;
    let mut received = Vec::new();
    stream.head().await;
    while let Some(chunk) = stream.chunk().await {
        received.extend_from_slice(&chunk);
    }
    assert_eq!(received.len(), 100 * (5 + usize::from(received[4])));
}

#[tokio::test]
async fn keep_alive_outlasts_each_member_but_a_lease_does_not_outlast_its_client() {
    use prost::Message;
    let mut cluster = harness::cluster::Cluster::start_balsa(3, &[]);
    let proxy = Proxy::start("grpc-proxy", &cluster.endpoints().join(","), &[]);
    let client = proxy.client().await;
    client.lease_grant(LeaseGrantRequest { ttl: 600, id: 1 }).await.unwrap();
    let renewal = |id| LeaseKeepAliveRequest { id }.encode_to_vec();
    let connection = Connection::open(proxy.port).await;
    let (mut requests, mut responses) =
        connection.open_stream("/etcdserverpb.Lease/LeaseKeepAlive", None, &renewal(1)).await;
    assert_eq!(responses.next::<LeaseKeepAliveResponse>().await.unwrap().ttl, 600);

    for at in 0..3 {
        cluster.stop(at);
        for id in [1, 2] {
            requests.send(&renewal(id), false).unwrap();
        }
        for expected in [(1, 600), (2, 0)] {
            let response: LeaseKeepAliveResponse = responses.next().await.unwrap();
            assert_eq!((response.id, response.ttl), expected);
        }
        cluster.restart(at);
    }

    client.lease_grant(LeaseGrantRequest { ttl: 1, id: 2 }).await.unwrap();
    requests.send(&renewal(2), false).unwrap();
    let has_expired = async || client.lease_leases(LeaseLeasesRequest {}).await.unwrap().leases.len() == 1;
    eventually_async("the lease expires while its stream is open", has_expired).await;
}

#[tokio::test]
async fn cancellation_and_deadline_reach_the_member() {
    let setup = Setup::start(&[]);
    let (proxied, direct) = setup.clients().await;
    for id in 1..=3 {
        direct.lease_grant(LeaseGrantRequest { ttl: 600, id }).await.unwrap();
    }
    let lock = |lease| LockRequest { name: "lock".into(), lease };
    let is_queued = async |key: &'static str| direct.range(range::key(key)).await.unwrap().count == 1;
    proxied.lock(lock(1)).await.unwrap();
    tokio::select! {
        result = proxied.lock(lock(2)) => panic!("{result:?}"),
        () = eventually_async("the second client waits", async || is_queued("lock/2").await) => {}
    }
    eventually_async("the second client has left", async || !is_queued("lock/2").await).await;

    let impatient = proxied.clone().with_timeout(Some(std::time::Duration::from_millis(50)));
    assert!(matches!(impatient.lock(lock(3)).await, Err(Error::Deadline)));
    let endpoint = Endpoint { is_http2: true, ..Endpoint::plain(setup.proxy.port) };
    let headers = [("content-type", "application/grpc"), ("grpc-timeout", "50m")];
    let mut waiting =
        endpoint.send("POST", "/v3lockpb.Lock/Lock", &headers, b"\0\0\0\0\x08\x0a\x04lock\x10\x03").await;
    assert_eq!(waiting.head().await.header("grpc-status"), "4");
    let held = || setup.proxy.metric(r#"balsa_proxy_budget_used_bytes{budget="calls"}"#);
    eventually_async("no call is left", async || held() == Some(0)).await;
}
