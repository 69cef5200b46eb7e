//! A member reports stalls with the log lines, metrics and health texts that operators of etcd look for.

use std::path::Path;

use harness::cluster::Cluster;
use harness::server::eventually;
use harness::{http_get, run};

#[test]
#[ignore = "slow: runs alone"]
fn paused_leader_reports_late_heartbeats() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_balsa(2, &[]);
    let leader = cluster.leader();
    cluster.signal(leader, "STOP");
    std::thread::sleep(std::time::Duration::from_millis(400));
    cluster.signal(leader, "CONT");
    cluster.wait_log(leader, "leader failed to send out heartbeat on time");
    let page = http_get(cluster.members[leader].ports.client, "/metrics").expect("metrics");
    let count = page.lines().find_map(|line| line.strip_prefix("etcd_server_heartbeat_send_failures_total "));
    assert!(count.is_some_and(|count| count != "0"), "{count:?}");
}

#[test]
#[ignore = "external: curl"]
fn member_without_a_quorum_reports_unanswered_reads() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::start_balsa(2, &[]);
    cluster.kill(1);
    let port = cluster.members[0].ports.client;
    eventually("the leader is lost", || {
        http_get(port, "/metrics").is_some_and(|page| page.contains("\netcd_server_has_leader 0\n"))
    });
    let page = run(Path::new("curl"), &["-s", &format!("127.0.0.1:{port}/readyz/linearizable_read")], "").out;
    let page = String::from_utf8_lossy(&page);
    assert_eq!(page, "[-]linearizable_read failed: etcdserver: request timed out\n\n");
    cluster.wait_log(0, "waiting for ReadIndex response took too long, retrying");
}

#[test]
#[ignore = "slow: runs alone"]
fn follower_loses_no_write_in_a_stream_that_the_leader_has_closed_during_its_pause() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_balsa(3, &[]);
    let follower = cluster.follower();
    cluster.signal(follower, "STOP");
    std::thread::scope(|scope| {
        // The leader gives up a silent stream after five seconds.
        std::thread::sleep(std::time::Duration::from_millis(5500));
        scope.spawn(|| cluster.put_many(follower, "paused", 10));
        std::thread::sleep(std::time::Duration::from_millis(200));
        cluster.signal(follower, "CONT");
    });
    assert_eq!(cluster.wait_converged(), 11);
}
