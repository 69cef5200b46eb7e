//! The short forms of the client, against an embedded member.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
use std::time::Duration;

use balsa::client::{Op, Txn, When};
use balsa::proto::etcdserverpb::CompactionRequest;
use futures_util::StreamExt;

#[tokio::test]
async fn keys_transactions_and_events() {
    let member = balsa::Builder::new().start().await.unwrap();
    let client = member.client().await.unwrap();
    let kv = client.kv();
    let (events, mut late) = (kv.watch_prefix("a/").await.unwrap(), kv.watch("a/1").await.unwrap());
    assert_eq!(kv.put("a/1", "one").await.unwrap(), 2);
    let create = Txn::new()
        .when(When::absent("a/2"))
        .when(When::present("a/1"))
        .then(Op::put("a/2", "two"))
        .otherwise(Op::delete("a/1"));
    assert!(kv.txn(create.clone()).await.unwrap().succeeded);
    assert_eq!(kv.get_prefix("a/").await.unwrap().len(), 2);
    assert!(!kv.txn(create).await.unwrap().succeeded);
    assert_eq!((kv.get("a/1").await.unwrap(), kv.delete_prefix("a/").await.unwrap()), (None, 1));
    let values: Vec<_> = events.take(4).map(|event| event.unwrap().kv.unwrap().value).collect().await;
    assert_eq!(values, ["one", "two", "", ""]);
    client.compact(CompactionRequest { revision: 5, physical: true }).await.unwrap();
    assert!(late.next().await.unwrap().unwrap_err().to_string().ends_with("has been compacted"));
    assert!(late.next().await.is_none());
    member.stop().await;
}

#[tokio::test]
async fn dropped_guards_and_waiters_free_the_lock() {
    let member = balsa::Builder::new().start().await.unwrap();
    let client = member.client().await.unwrap();
    let (kv, acquire) = (client.kv(), || client.acquire("lock", Duration::from_secs(3600)));
    let first = acquire().await.unwrap();
    let mut queue = kv.watch_prefix("lock/").await.unwrap();
    tokio::select! {
        _ = acquire() => panic!("two hold the lock"),
        _ = queue.next() => {}
    }
    let fenced = Txn::new().when(first.is_held());
    assert!(kv.txn(fenced.clone()).await.unwrap().succeeded);
    drop(first);
    acquire().await.unwrap().release().await.unwrap();
    assert!(!kv.txn(fenced).await.unwrap().succeeded);
    assert_eq!(kv.get_prefix("lock/").await.unwrap(), []);
    member.stop().await;
}
