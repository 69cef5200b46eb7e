//! Clients that send and read promptly get all their answers, also from a member with little memory.

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp,
    TxnOpResponse, WatchOptions,
};
use futures_util::future::join_all;

use harness::server::{Server, eventually_async};

const SMALL: (&str, &str) = ("memory-limit-bytes", "268435456");
const MIB: usize = 1 << 20;

async fn start(flags: &[(&'static str, &str)]) -> (tempfile::TempDir, Server, Client) {
    let dir = tempfile::tempdir().expect("a directory");
    // This lengthens the timeout of requests, for bursts on a disk that other tests share.
    let calm = Vec::from_iter(cluster::timers::settings());
    let server = Server::start(&dir.path().join("data"), &[flags, &calm].concat());
    let client = Client::connect([server.ports.endpoint()], None).await.expect("an endpoint");
    (dir, server, client)
}

async fn put_at_once(client: &Client, count: usize, len: usize) {
    let put = |n| async move {
        client.kv_client().put(format!("k{n:04}"), vec![7; len], None).await.expect("a put")
    };
    join_all((0..count).map(put)).await;
}

#[tokio::test]
async fn answers_that_exceed_the_budget_of_all_connections_arrive() {
    let (_dir, server, client) = start(&[SMALL]).await;
    put_at_once(&client, 40, MIB).await;
    let kv = || client.kv_client().max_decoding_message_size(usize::MAX);
    let read = |_| async {
        let txn = Txn::new().and_then([TxnOp::get("k", Some(GetOptions::new().with_prefix()))]);
        let responses = kv().txn(txn).await.unwrap().op_responses();
        assert!(matches!(&responses[..], [TxnOpResponse::Get(range)] if range.kvs().len() == 40));
    };
    join_all((0..3).map(read)).await;

    let deleted = kv().delete("k", Some(DeleteOptions::new().with_prefix().with_prev_key())).await.unwrap();
    assert_eq!(deleted.prev_kvs().len(), 40);
    let options = WatchOptions::new().with_prefix().with_prev_key().with_start_revision(42);
    let mut watches = client.watch_client().max_decoding_message_size(usize::MAX);
    let mut stream = watches.watch("k", Some(options)).await.unwrap();
    let mut events = Vec::new();
    while events.is_empty() {
        events = stream.message().await.unwrap().unwrap().events().to_vec();
    }
    assert_eq!(events.iter().map(|event| event.prev_kv().unwrap().value().len()).sum::<usize>(), 40 * MIB);
    assert!(!server.log().contains("reached a limit"), "{}", server.log());
}

#[tokio::test]
async fn burst_of_large_writes_waits_and_a_delete_whose_answer_cannot_fit_deletes_nothing() {
    let (_dir, server, mut client) = start(&[SMALL]).await;
    put_at_once(&client, 900, 70_000).await;

    let all = Some(DeleteOptions::new().with_prefix().with_prev_key());
    assert!(client.delete("k", all.clone()).await.unwrap_err().to_string().contains("nothing was written"));
    let guarded = Txn::new().when([Compare::version("k0000", CompareOp::Equal, 1)]);
    let refused = client.txn(guarded.and_then([TxnOp::delete("k", all)])).await;
    assert!(refused.unwrap_err().to_string().contains("nothing was written"));
    let left = client.get("k", Some(GetOptions::new().with_prefix().with_count_only())).await.unwrap();
    assert_eq!(left.count(), 900);
    server.wait_log(r#""limit":"response-size""#);
    assert_eq!(server.metric(r#"balsa_limit_reached_total{limit="response-size"}"#), Some(2.0));
}

#[tokio::test]
async fn slow_requests_are_logged_with_their_keys_and_without_values() {
    let (_dir, server, mut client) =
        start(&[("warning-apply-duration", "1ns"), ("warning-unary-request-duration", "1ns")]).await;
    client.put("culprit", "hush-hush", None).await.unwrap();
    client.user_add("alice", "hush-hush", None).await.unwrap();
    client.get("culprit", None).await.unwrap();
    server.wait_log(r#"put:<key:\"culprit\" value_size:9>"#);
    server.wait_log(
        r#""prefix":"read-only range ","request":"key:\"culprit\"","response":"range_response_count:1 "#,
    );
    server.wait_log(r#""request content":"key:\"culprit\"""#);

    // Without a quorum, this put lasts until its client gives up.
    client.member_add([format!("http://127.0.0.1:{}", cluster::free_port())], None).await.unwrap();
    eventually_async("the abandoned put is logged", async || {
        let put = client.put("abandoned", "hush-hush", None);
        assert!(!matches!(tokio::time::timeout(std::time::Duration::from_millis(100), put).await, Ok(Ok(_))));
        server.log().contains(r#""request content":"key:\"abandoned\""#)
    })
    .await;
    assert!(!server.log().contains("hush"));
}

#[tokio::test]
async fn keys_only_returns_the_lease_that_a_key_had_at_that_revision() {
    let (_dir, _server, mut client) = start(&[]).await;
    for (key, lease) in [("k1", 1), ("k2", 2), ("k1", 3)] {
        client.lease_grant(600, Some(LeaseGrantOptions::new().with_id(lease))).await.unwrap();
        client.put(key, "value", Some(PutOptions::new().with_lease(lease))).await.unwrap();
    }
    for (revision, expected) in [(0, [3, 2]), (3, [1, 2])] {
        let keys = GetOptions::new().with_prefix().with_keys_only().with_revision(revision);
        let mut ranges = vec![client.get("k", Some(keys.clone())).await.unwrap()];
        for other in [TxnOp::get("other", None), TxnOp::put("other", "", None)] {
            let txn =
                client.txn(Txn::new().and_then([TxnOp::get("k", Some(keys.clone())), other])).await.unwrap();
            let TxnOpResponse::Get(range) = txn.op_responses().remove(0) else { panic!("not a range") };
            ranges.push(range);
        }
        for range in ranges {
            assert_eq!(Vec::from_iter(range.kvs().iter().map(|kv| kv.lease())), expected);
            assert!(range.kvs().iter().all(|kv| kv.value().is_empty()));
        }
    }
}

#[tokio::test]
async fn balsas_client_keeps_its_connection_behind_many_small_unread_responses() {
    use proto::etcdserverpb as pb;
    const WATCHERS: usize = 100;
    const PUTS: usize = 400;
    let (_dir, server, _) = start(&[("unsafe-no-fsync", "true")]).await;
    let client = client::Client::connect(harness::client_options(&server.ports.endpoint())).await.unwrap();
    let put = async || client.put(pb::PutRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    put().await;
    let mut watchers = Vec::new();
    for _ in 0..WATCHERS {
        let mut watcher =
            client.watch(pb::WatchCreateRequest { key: "k".into(), start_revision: 1, ..Default::default() });
        watcher.next().await.unwrap();
        watchers.push(watcher);
    }
    for _ in 0..PUTS {
        put().await;
    }

    let mut events = 0;
    while events < PUTS {
        events += watchers[0].next().await.unwrap().unwrap().events.len();
    }
}

#[tokio::test]
async fn observer_gets_each_proclaimed_value() {
    let (_dir, _server, mut client) = start(&[]).await;
    let lease = client.lease_grant(600, None).await.unwrap().id();
    let key = client.campaign("election", "first", lease).await.unwrap().leader().unwrap().key().to_vec();
    let mut observer = client.observe("election").await.unwrap();
    for version in 1..=51 {
        assert_eq!(observer.message().await.unwrap().unwrap().kv().unwrap().version(), version);
        if version == 1 {
            join_all(
                (0..50).map(|_| async { client.kv_client().put(key.clone(), "next", None).await.unwrap() }),
            )
            .await;
        }
    }
}
