//! The routes and errors that need a second member.

use serde_json::json;

use crate::gateway::fixture::{assert_error, call, post};
use harness::cluster::Cluster;
use harness::http::Endpoint;
use harness::server::eventually_async;
use harness::servers_3_7;

#[tokio::test]
#[ignore = "slow: waits for timers"]
async fn cluster_grows_through_the_gateway_and_reports_the_loss_of_its_quorum() {
    for binary in servers_3_7() {
        let flags = ["--strict-reconfig-check=false"];
        let mut cluster = Cluster::start(&[&binary], &flags);
        let first = Endpoint::plain(cluster.members[0].ports.client);
        let second = cluster.add(&binary);
        cluster.members[second].flags.extend(flags.map(str::to_owned));
        let url = cluster.members[second].peer_url();
        let added =
            call(&first, "/v3/cluster/member/add", json!({"peerURLs": [url], "isLearner": true})).await;
        let id = &added["member"]["ID"];
        cluster.spawn(second);
        let is_promoted = async || {
            post(&first, "/v3/cluster/member/promote", json!({"ID": id})).await.head().await.status == 200
        };
        eventually_async("the learner is promoted", is_promoted).await;
        cluster.wait(second);
        cluster.move_leader(0);
        assert_eq!(
            call(&first, "/v3/maintenance/transfer-leadership", json!({"targetID": id})).await,
            json!({})
        );
        let leader = async || call(&first, "/v3/maintenance/status", json!({})).await.get("leader").cloned();
        assert_eq!(leader().await.as_ref(), Some(id));

        cluster.kill(second);
        eventually_async("there is no leader", async || leader().await.is_none()).await;
        let key = json!({"key": "aw=="});
        let (range, put) = (post(&first, "/v3/kv/range", &key).await, post(&first, "/v3/kv/put", &key).await);
        let has_leader = [("Grpc-Metadata-hasleader", "true")];
        let refused = first.send("POST", "/v3/kv/range", &has_leader, key.to_string().as_bytes()).await;
        assert_error(refused, 503, 14, "etcdserver: no leader").await;
        call(&first, "/v3/kv/range", json!({"key": "aw==", "serializable": true})).await;
        assert_error(range, 503, 14, "etcdserver: request timed out").await;
        assert_error(put, 504, 4, "context deadline exceeded").await;
    }
}
