//! Elections, replication and snapshots, also with members of Go etcd.

use std::time::Duration;

use harness::cluster::Cluster;
use harness::server::eventually;
use harness::{balsa, go_etcd};

/// Keeps the log so short that a stopped member needs a snapshot.
const SHORT_LOG: [&str; 2] = ["--snapshot-count=100", "--snapshot-catchup-entries=50"];

#[test]
fn restarted_member_catches_up_from_the_log_beyond_5000_entries() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    for at in 0..3 {
        cluster.ctl(at, &["put", &format!("by-{at}"), "x"]);
    }
    let before = cluster.wait_converged();
    let follower = cluster.follower();
    cluster.kill(follower);
    cluster.put_many(cluster.leader(), "more", 5500);
    cluster.restart(follower);
    assert_eq!(cluster.wait_converged(), before + 5500);
    assert!(
        cluster.ctl(follower, &["get", "more/7"]).contains("value"),
        "a linearizable read at the follower must return the new key"
    );
    assert!(!cluster.log(follower).contains("applied snapshot"));
}

#[test]
fn slow_network_to_the_leader_delays_linearizable_reads_but_does_not_fail_them() {
    let cluster = Cluster::start_with_links(3, &[]);
    cluster.ctl(0, &["put", "a", "1"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for (from, to) in [(leader, follower), (follower, leader)] {
        cluster.links().delay(from, to, Duration::from_millis(350));
    }
    let start = std::time::Instant::now();
    assert_eq!(cluster.ctl(follower, &["get", "a", "--print-value-only"]).trim(), "1");
    assert!(start.elapsed() > Duration::from_millis(600), "the read must wait for the leader");
}

#[test]
fn new_leader_is_elected_when_the_leader_is_killed() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    cluster.ctl(0, &["put", "a", "1"]);
    let first = cluster.leader();
    cluster.kill(first);
    let second = cluster.leader();
    assert_ne!(first, second);
    cluster.ctl(second, &["put", "a", "2"]);
    cluster.restart(first);
    cluster.wait_converged();
    assert!(cluster.ctl(first, &["get", "a"]).contains('2'));
    for at in 0..3 {
        assert_eq!(cluster.stop(at), None, "the process must end by the signal");
    }
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    assert!(
        cluster.ctl(first, &["get", "a"]).contains('2'),
        "the value must survive a restart of all members"
    );
}

#[test]
fn rebooted_follower_gets_what_has_left_the_leaders_memory_from_its_wal() {
    // The limit leaves 4 MiB for the entries. A new leader would not hold them.
    let flags = ["--memory-limit-bytes=268435456"];
    let mut cluster = Cluster::start_balsa(3, &flags);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // The database must be larger than what the follower misses.
    cluster.put_long(leader, "stock", 300, 64 << 10);
    cluster.wait_converged();
    cluster.kill(follower);
    cluster.put_long(leader, "k", 300, 64 << 10);
    cluster.restart(follower);
    cluster.wait_converged();
    cluster.wait_log(leader, "sending entries from the WAL");
    assert!(!cluster.log(leader).contains("sending database snapshot"));
}

#[test]
fn member_that_is_far_behind_receives_a_snapshot() {
    let mut cluster = Cluster::start_balsa(3, &SHORT_LOG);
    cluster.ctl(0, &["put", "a", "1"]);
    let follower = cluster.follower();
    cluster.kill(follower);
    let leader = cluster.leader();
    cluster.put_many(leader, "k", 500);
    cluster.ctl(leader, &["compaction", "300"]);
    cluster.restart(follower);
    cluster.wait_converged();
    cluster.wait_log(follower, "applied snapshot");
    cluster.wait_log(leader, "sent database snapshot");
    assert!(cluster.ctl(follower, &["get", "k/499"]).contains("value"));
    cluster.put_many(follower, "l", 200);
    cluster.wait_converged();
    cluster.kill(follower);
    cluster.restart(follower);
    cluster.wait_converged();
}

#[test]
fn entries_after_a_snapshot_come_from_the_wal_if_they_exceed_their_memory() {
    // The limit leaves 4 MiB for the entries. A new leader would not hold them.
    let flags = ["--memory-limit-bytes=268435456"];
    let mut cluster = Cluster::start_balsa(3, &[&SHORT_LOG[..], &flags].concat());
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.kill(follower);
    cluster.put_long(leader, "k", 300, 64 << 10);
    cluster.restart(follower);
    cluster.wait_log(leader, "sent database snapshot");
    cluster.wait_converged();
    cluster.kill(follower);
    let snapshots = |cluster: &Cluster| cluster.log(leader).matches("sending database snapshot").count();
    let before = snapshots(&cluster);
    cluster.put_long(leader, "l", 200, 64 << 10);
    cluster.restart(follower);
    cluster.wait_converged();
    cluster.wait_log(leader, "sending entries from the WAL");
    assert_eq!(snapshots(&cluster), before);
}

#[test]
fn member_killed_repeatedly_while_it_receives_a_snapshot_catches_up() {
    let mut cluster = Cluster::start_balsa(3, &SHORT_LOG);
    cluster.ctl(0, &["put", "a", "1"]);
    let follower = cluster.follower();
    cluster.kill(follower);
    for round in 0..6 {
        cluster.put_many(cluster.leader(), &format!("k{round}"), 200);
        cluster.spawn(follower);
        // The delays cover kills before, during and after the transfer.
        std::thread::sleep(Duration::from_millis(60 * round));
        cluster.kill(follower);
    }
    cluster.restart(follower);
    cluster.wait_converged();
    cluster.wait_log(follower, "receiving database snapshot");
}

#[test]
fn watch_receives_each_event_once_while_its_member_applies_a_snapshot() {
    let cluster = Cluster::start_balsa(3, &SHORT_LOG);
    cluster.ctl(0, &["put", "a", "1"]);
    let (follower, leader) = (cluster.follower(), cluster.leader());
    let endpoint = cluster.members[follower].ports.endpoint();
    let watcher = std::thread::spawn(move || watch_revisions(&endpoint, 300));
    eventually("the watch is registered", || {
        let page = harness::http_get(cluster.members[follower].ports.client, "/metrics").unwrap_or_default();
        page.contains("etcd_debugging_mvcc_watcher_total 1\n")
    });
    cluster.signal(follower, "-STOP");
    // Writes more than the socket buffers hold, so that the leader closes the stream and drops its messages.
    cluster.put_long(leader, "k", 200, 64 << 10);
    eventually("the stream is lost", || {
        let log = cluster.log(leader);
        log.lines().any(|line| {
            line.contains("lost TCP") && line.contains("\"stream-writer-type\":\"stream MsgApp v2\"")
        })
    });
    cluster.signal(follower, "-CONT");
    cluster.put_many(leader, "l", 100);
    let revisions = watcher.join().expect("every event");
    assert!(revisions.windows(2).all(|pair| pair[1] == pair[0] + 1), "{revisions:?}");
    cluster.wait_log(follower, "applied snapshot");
    cluster.wait_converged();
}

/// Returns the revisions of the next `count` events.
fn watch_revisions(endpoint: &str, count: usize) -> Vec<i64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut client = etcd_client::Client::connect([endpoint], None).await.expect("a client");
        let options = etcd_client::WatchOptions::new().with_all_keys();
        let mut stream = client.watch("", Some(options)).await.expect("a watch");
        let mut revisions = Vec::new();
        while revisions.len() < count {
            let response = tokio::time::timeout(cluster::WAIT_MAX, stream.message()).await;
            let response =
                response.expect("watch timed out").expect("watch failed").expect("watch stream ended");
            revisions.extend(response.events().iter().filter_map(|event| Some(event.kv()?.mod_revision())));
        }
        revisions
    })
}

#[test]
fn removed_follower_swallows_no_writes_and_exits() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let id = cluster.member_id(follower);
    eventually("the members have been connected for long enough", || {
        cluster.ctl_of(&[leader], &["member", "remove", &id]);
        !cluster.ctl(leader, &["member", "list"]).contains(&id)
    });
    cluster.wait_log(follower, "removed from the cluster");
    for key in ["a", "b", "c", "d", "e", "f"] {
        cluster.ctl_of(&[follower, leader], &["put", key, "1"]);
        assert_eq!(cluster.ctl(leader, &["get", "--print-value-only", key]).trim(), "1");
    }
    assert_eq!(cluster.wait_exit(follower), Some(0));
}

#[test]
fn member_removed_while_stopped_exits_on_restart() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    cluster.ctl(0, &["put", "a", "1"]);
    let follower = cluster.follower();
    cluster.kill(follower);
    let id = cluster.member_id(follower);
    cluster.ctl(cluster.leader(), &["member", "remove", &id]);
    cluster.spawn(follower);
    assert_eq!(cluster.wait_exit(follower), Some(0));
    cluster.wait_log(follower, "server has been removed from the cluster");
    cluster.ctl(cluster.leader(), &["put", "a", "2"]);
}

#[test]
#[ignore = "external: Go etcd"]
fn balsa_and_go_etcd_exchange_snapshots_and_entries() {
    let reference = go_etcd();
    let (ours, theirs) = (balsa(), reference.etcd.clone());
    let mut cluster = Cluster::unstarted(&[&theirs, &ours, &ours], &["--snapshot-count=100"]);
    for node in &mut cluster.members[1..] {
        node.flags.push("--snapshot-catchup-entries=50".into());
        node.flags.extend(reference.emulation_flags());
    }
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    for at in 0..3 {
        cluster.ctl(at, &["put", &format!("by-{at}"), "x"]);
    }
    cluster.wait_converged();

    // Balsa is the leader, and sends a snapshot to Go etcd.
    cluster.kill(0);
    let leader = cluster.leader();
    cluster.put_many(leader, "k", 500);
    cluster.restart(0);
    cluster.wait_converged();
    cluster.wait_log(leader, "sent database snapshot");
    cluster.wait_log(0, "applied snapshot");

    // Go etcd is the leader, and sends a snapshot to Balsa.
    let go_member_id = cluster.member_id(0);
    cluster.ctl(cluster.leader(), &["move-leader", &go_member_id]);
    assert_eq!(cluster.leader(), 0);
    cluster.kill(1);
    cluster.put_many(0, "l", 5500);
    cluster.restart(1);
    cluster.wait_converged();
    cluster.wait_log(1, "applied snapshot");
    cluster.put_many(1, "m", 100);
    cluster.wait_converged();
}

#[test]
fn catching_up_from_the_log_grows_the_file_by_at_most_one_period_of_compaction() {
    const PERIOD_BYTES: usize = 2 << 20;
    // These entries stay in the leader's memory.
    let mut cluster = Cluster::start_balsa(3, &["--snapshot-catchup-entries=100000"]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.kill(follower);
    for period in 1..=20 {
        cluster.put_long(leader, "k", 32, PERIOD_BYTES / 32);
        cluster.ctl(leader, &["compaction", "--physical", &(32 * period).to_string()]);
    }
    cluster.restart(follower);
    cluster.wait_converged();

    let file_bytes = |at| {
        let page = harness::health::details(&cluster, at);
        page["database"]["size_bytes"].as_u64().expect("a size") as usize
    };
    assert!(!cluster.log(follower).contains("applied snapshot"));
    // A commit cannot reuse the pages that it frees, and the next one may already be sealed.
    let limit = file_bytes(leader) + PERIOD_BYTES + (8 << 20);
    assert!(file_bytes(follower) <= limit, "{} of {limit} bytes", file_bytes(follower));
}

#[cfg(target_os = "linux")]
#[test]
fn with_many_processors_each_peer_has_a_thread_that_ends_with_it() {
    let flags = ["--strict-reconfig-check=false", "--snapshot-count=20", "--snapshot-catchup-entries=5"];
    let mut cluster = Cluster::unstarted(&[harness::balsa().as_path(); 3], &flags);
    for at in 0..3 {
        cluster.members[at].wrapper = vec!["env".into(), "GOMAXPROCS=8".into()];
        cluster.spawn(at);
    }
    (0..3).for_each(|at| cluster.wait(at));
    let leader = cluster.leader();
    let follower = cluster.follower();
    let tasks = format!("/proc/{}/task", cluster.members[leader].pid().expect("a process"));
    let peer_threads = || {
        let threads = std::fs::read_dir(&tasks).expect("threads").flatten();
        let names = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")));
        names.filter(|name| name.starts_with("peer-")).count()
    };
    assert_eq!(peer_threads(), 3);

    cluster.kill(follower);
    cluster.put_long(leader, "pods", 200, 30_000);
    cluster.restart(follower);
    cluster.wait_converged();

    cluster.ctl(leader, &["member", "remove", &cluster.member_id(follower)]);
    cluster::eventually("the end of a thread", || peer_threads() == 2);
}
