//! Overload falls on who causes it.

use etcd_client::Client;

use harness::cluster::Cluster;
use harness::http_get;
use harness::server::eventually_async;

fn metric(port: u16, name: &str) -> u64 {
    let page = http_get(port, "/metrics").expect("metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok()).expect("the metric")
        as u64
}

#[tokio::test]
#[ignore = "slow: runs alone"]
async fn flood_over_many_connections_is_refused_and_overtaken_by_another_prefix() {
    let _alone = cluster::timers::alone();
    const FLOOD: u64 = 40;
    // Larger writes would wait in their clients. The limit leaves room for 35 running and 419 waiting ones.
    const BYTES: u64 = 60_000;
    const PER_CONNECTION: u64 = 15;
    // The leader must not step down before a busy machine has sent the flood.
    let cluster = Cluster::start_balsa(2, &["--election-timeout=15000", "--memory-limit-bytes=268435456"]);
    let (ports, follower) = (cluster.members[cluster.leader()].ports, cluster.follower());
    cluster.signal(follower, "STOP");
    let mut puts = Vec::new();
    for sent in 1..=FLOOD + 1 {
        let (key, count) =
            if sent <= FLOOD { ("/apps/wild/key", PER_CONNECTION) } else { ("/apps/quiet/key", 1) };
        let client = Client::connect([ports.endpoint()], None).await.expect("an endpoint");
        for mut client in std::iter::repeat_n(client, count as usize) {
            puts.push(tokio::spawn(async move { client.put(key, vec![0; BYTES as usize], None).await }));
        }
        let received = || metric(ports.client, "etcd_network_client_grpc_received_bytes_total");
        eventually_async("the put has arrived", async || received() >= puts.len() as u64 * BYTES).await;
    }
    cluster.signal(follower, "CONT");
    let quiet = puts.pop().expect("a put").await.expect("a task").expect("the quiet put succeeds");
    let revision = quiet.header().expect("a header").revision();
    assert!(revision <= 80, "it waited until revision {revision}");
    let mut refused = 0;
    for put in puts {
        if let Err(error) = put.await.expect("a task") {
            assert!(error.to_string().contains("etcdserver: too many requests"), "{error}");
            refused += 1;
        }
    }
    assert!((140..=165).contains(&refused), "{refused} were refused");
    assert_eq!(metric(ports.client, "balsa_overload_refused_requests_total"), refused);
}

#[tokio::test]
#[ignore = "slow: runs alone"]
async fn writes_whose_clients_give_up_during_a_stall_stay_within_their_quota() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_balsa(2, &["--election-timeout=3000", "--prefix-quota=/a/=1MB"]);
    let (ports, follower) = (cluster.members[cluster.leader()].ports, cluster.follower());
    let mut client = Client::connect([ports.endpoint()], None).await.expect("an endpoint");
    cluster.signal(follower, "STOP");
    for n in 0..20 {
        let put = client.put(format!("/a/{n}"), vec![0; 200_000], None);
        let _ = tokio::time::timeout(std::time::Duration::from_millis(50), put).await;
    }
    cluster.signal(follower, "CONT");
    eventually_async("a later put is applied", async || client.put("b", "", None).await.is_ok()).await;
    let used = metric(ports.client, "balsa_prefix_quota_used_bytes{pattern=\"/a/\"}");
    assert!(used <= 1_000_000, "{used} bytes");
}
