//! Narrow and interrupted links between members, on which Balsa departs from the transport of Go etcd.

use std::time::Duration;

use cluster::http::Request;

use harness::cluster::Cluster;
use harness::server::eventually;

#[test]
#[ignore = "slow: runs alone"]
fn others_replace_a_leader_whose_links_are_full_of_long_proposals() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_with_links(3, &[]);
    cluster.move_leader(0);
    for at in [1, 2] {
        cluster.links().delay(at, 0, Duration::from_millis(400));
        let port = cluster.members[at].ports.client;
        let put = format!(r#"{{"key":"AAAA","value":"{}"}}"#, "A".repeat(1_900_000));
        std::thread::spawn(move || Request::new("POST", "/v3/kv/put").send(port, put.as_bytes()));
    }
    eventually("another leader", || cluster.leader() != 0);
}

#[test]
#[ignore = "slow: runs alone"]
fn proposal_stays_in_a_doubted_stream_if_a_proxy_drops_new_connections() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_with_links(3, &["--raft-read-timeout=60s"]);
    cluster.move_leader(0);
    cluster.links().drain(0);
    cluster.links().cut(0, 1);
    std::thread::sleep(Duration::from_millis(3200));
    cluster.links().heal();
    eventually("a read", || cluster.ctl_of(&[1], &["get", "key"]).err.is_empty());
    assert_eq!(cluster.ctl(1, &["put", "key", "value"]), "OK\n");
}
