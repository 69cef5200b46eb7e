//! `/health?detailed=true` on members whose disk or link has stalled.

use std::net::TcpStream;

use serde_json::Value;

use harness::balsa;
use harness::cluster::Cluster;
use harness::health::{details, get, number, peer};
use harness::server::eventually;
use harness::small_disk::SmallDisk;

/// Starts a cluster whose first member has a disk that can be frozen.
fn start_freezable(members: usize) -> Cluster {
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&vec![binary.as_path(); members], &[]);
    cluster.attach(SmallDisk::freezable(&cluster.members[0].data_dir));
    (0..members).for_each(|at| cluster.spawn(at));
    (0..members).for_each(|at| cluster.wait(at));
    cluster
}

fn has_hanging_sync(page: &Value) -> bool {
    page["syncs"]["wal"]["running_ms"].as_f64().is_some_and(|ms| ms > 200.0)
}

#[test]
#[ignore = "external: root"]
fn follower_with_a_stalled_disk_shows_the_hanging_sync_and_its_lag() {
    let _alone = cluster::timers::alone();
    let cluster = start_freezable(3);
    let (id, disk) = (cluster.member_id(0), cluster.disk());
    cluster.move_leader(1);
    disk.freeze();
    cluster.put_many(1, "key", 20);
    eventually("the follower names its disk", || {
        let page = details(&cluster, 0);
        has_hanging_sync(&page)
            && page["reason"] == "DEGRADED: the disk hangs"
            && page["faults"][0]["cause"] == "hung_disk"
    });
    eventually("the follower is ready", || get(cluster.members[0].ports.client, "/readyz").1 == "ok\n");
    cluster.wait_log(0, "the disk hangs");
    assert!(number(&peer(&details(&cluster, 1), &id)["lag_entries"]) >= 20.0);
    disk.thaw();
    eventually("the follower has caught up", || {
        let page = details(&cluster, 0);
        page["syncs"]["wal"]["running_ms"].is_null() && peer(&details(&cluster, 1), &id)["lag_entries"] == 0
    });
    assert!(number(&details(&cluster, 0)["syncs"]["wal"]["last_minute"]["max_ms"]) > 200.0);
}

#[test]
#[ignore = "external: root"]
fn idle_follower_with_a_hung_disk_may_stop_but_no_other_member() {
    let _alone = cluster::timers::alone();
    let cluster = start_freezable(3);
    let ok_to_stop = |at: usize| cluster.ctl_of(&[1], &["member", "ok-to-stop", &cluster.members[at].name]);
    cluster.move_leader(1);
    eventually("a healthy cluster agrees", || ok_to_stop(1).code == Some(0));

    cluster.disk().freeze();
    let refusal = ok_to_stop(1);
    assert_eq!(refusal.code, Some(1), "{}", String::from_utf8_lossy(&refusal.out));
    eventually("the sick member may stop", || ok_to_stop(0).code == Some(0));

    cluster.disk().thaw();
    eventually("the fault is over", || ok_to_stop(1).code == Some(0));
    assert!(cluster.ctl(1, &["get", "key", "-w", "fields"]).contains("\"Revision\" : 1\n"));
}

#[test]
#[ignore = "slow: runs alone"]
fn silent_members_do_not_hide_the_one_that_answers() {
    let _alone = cluster::timers::alone();
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &[]);
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    (0..2).for_each(|at| cluster.signal(at, "STOP"));

    for endpoints in [&[0, 1, 2][..], &[2]] {
        let json = |command| -> Value {
            serde_json::from_slice(&cluster.ctl_of(endpoints, &[command, "-w", "json"]).out).unwrap()
        };
        let (status, clients) = (json("status"), json("clients"));
        assert_eq!(status["members"][0]["error"], "timeout", "{status}");
        assert_eq!(status["members"][2]["release"], concat!("Balsa ", env!("CARGO_PKG_VERSION")), "{status}");
        assert!(clients["members"][1]["error"] == "timeout" && clients["members"][2]["clients"].is_object());
    }
    (0..2).for_each(|at| cluster.signal(at, "CONT"));
}

#[test]
#[ignore = "external: root"]
fn single_member_with_a_stalled_disk_shows_the_hanging_sync() {
    let _alone = cluster::timers::alone();
    let cluster = start_freezable(1);
    let disk = cluster.disk();
    // An event loop with only one connection would sync the put itself.
    let loops = std::thread::available_parallelism().map_or(1, usize::from);
    let connect = |_| TcpStream::connect(cluster.members[0].ports.endpoint()).expect("a connection");
    let _idle: Vec<TcpStream> = (0..2 * loops).map(connect).collect();
    disk.freeze();
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.ctl_of(&[0], &["put", "key", "value"]));
        eventually("the sync hangs", || has_hanging_sync(&details(&cluster, 0)));
        disk.thaw();
    });
}

#[test]
#[ignore = "slow: runs alone"]
fn member_without_a_link_to_the_leader_is_alive_but_not_ready() {
    let _alone = cluster::timers::alone();
    // Without a handover, the leader stays where it is.
    let cluster = Cluster::start_with_links(3, &["--slow-disk-handover=0"]);
    let (leader, sick) = (cluster.leader(), cluster.follower());
    let port = cluster.members[sick].ports.client;
    eventually("the member is not ready", || {
        // On a busy machine, the cut may have preceded an election, or the member's first probe of itself.
        cluster.links().heal();
        cluster.move_leader(leader);
        cluster.wait_converged();
        cluster.links().cut(leader, sick);
        cluster.links().cut(sick, leader);
        get(port, "/readyz").1.contains("this member cannot serve, but others can")
    });
    eventually("the cause is named", || get(port, "/health").1.contains("SICK: no leader with a quorum"));
    eventually("the metric is set", || get(port, "/metrics").1.contains("\nbalsa_member_sick 1"));
    for path in ["/livez", "/health?serializable=true"] {
        assert!(get(port, path).0.starts_with("HTTP/1.1 200 "), "{path}");
    }
    cluster.wait_log(sick, "member cannot serve: ");
    cluster.links().heal();
    cluster.wait_log(sick, "member serves again");
    eventually("the member is ready", || get(port, "/readyz").1 == "ok\n");
}
