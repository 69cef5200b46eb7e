//! The client's leader election, against an embedded member.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]
use std::time::Duration;

use balsa::client::{Error, Leaders, Txn};
use balsa::proto::etcdserverpb::{CompactionRequest, LeaseRevokeRequest};
use futures_util::{FutureExt, StreamExt};

/// No lease expires during a test.
const TTL: Duration = Duration::from_secs(3600);

async fn start() -> (balsa::Member, balsa::Client) {
    let member = balsa::Builder::new().start().await.unwrap();
    let client = member.client().await.unwrap().with_timeout(None);
    (member, client)
}

async fn next_value(leaders: &mut Leaders) -> Option<String> {
    let leader = leaders.next().await.unwrap().unwrap()?;
    Some(String::from_utf8(leader.value.to_vec()).unwrap())
}

#[tokio::test]
async fn observer_sees_each_leader_and_its_values() {
    let (member, client) = start().await;
    let election = client.election("election");
    let mut leaders = election.observe();
    assert_eq!(next_value(&mut leaders).await, None);

    let alice = election.campaign("alice", TTL).await.unwrap();
    assert_eq!(next_value(&mut leaders).await.unwrap(), "alice");
    let first = election.leader().await.unwrap().unwrap();
    assert_eq!(first.key, format!("election/{:x}", first.lease), "the key of Go's client");

    let mut queue = client.kv().watch_prefix("election/").await.unwrap();
    let candidate = election.clone();
    let bob = tokio::spawn(async move { candidate.campaign("bob", TTL).await });
    queue.next().await.unwrap().unwrap();
    alice.proclaim("alice, ready").await.unwrap();
    assert_eq!(next_value(&mut leaders).await.unwrap(), "alice, ready");
    assert_eq!(election.leader().await.unwrap().unwrap().lease, first.lease);
    assert!(!bob.is_finished() && alice.lost().now_or_never().is_none());

    let earlier_token = alice.fencing_token();
    alice.resign().await.unwrap();
    let bob = bob.await.unwrap().unwrap();
    assert_eq!(next_value(&mut leaders).await.unwrap(), "bob");
    assert!(bob.fencing_token() > earlier_token);

    drop(bob);
    assert_eq!(next_value(&mut leaders).await, None);
    assert_eq!(election.leader().await.unwrap(), None);
    member.stop().await;
}

#[tokio::test]
async fn deposed_leader_notices_and_can_neither_write_nor_proclaim() {
    let (member, client) = start().await;
    let election = client.election("election");
    for revokes_lease in [true, false] {
        let leadership = election.campaign("alice", TTL).await.unwrap();
        let fenced = Txn::new().when(leadership.is_held());
        assert!(client.kv().txn(fenced.clone()).await.unwrap().succeeded);

        let leader = election.leader().await.unwrap().unwrap();
        let depose = async {
            if revokes_lease {
                client.lease_revoke(LeaseRevokeRequest { id: leader.lease }).await.unwrap();
            } else {
                client.kv().delete(&leader.key).await.unwrap();
            }
        };
        tokio::join!(leadership.lost(), depose);

        assert!(!client.kv().txn(fenced).await.unwrap().succeeded);
        assert!(matches!(leadership.proclaim("late").await, Err(Error::SessionExpired)));
        assert_eq!(election.leader().await.unwrap(), None);
    }
    member.stop().await;
}

#[tokio::test]
async fn observer_continues_after_a_compaction_and_ignores_similar_names() {
    let (member, client) = start().await;
    let election = client.election("election");
    let mut leaders = election.observe();
    assert_eq!(next_value(&mut leaders).await, None);

    let _other = client.election("election-2").campaign("bob", TTL).await.unwrap();
    let _alice = election.campaign("alice", TTL).await.unwrap();
    let revision = client.kv().put("other", "").await.unwrap();
    client.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    assert_eq!(next_value(&mut leaders).await.unwrap(), "alice");
    member.stop().await;
}
