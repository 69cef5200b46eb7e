//! Membership changes, and requests to followers that only the leader can handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::harness::balsa;
use crate::harness::cluster::Cluster;

/// Repeats a command until it succeeds. A membership change is refused until the members have been connected for some
/// time, and a promotion until the learner has caught up.
fn eventually(cluster: &Cluster, at: usize, args: &[&str]) -> String {
    let start = Instant::now();
    loop {
        let printed = cluster.ctl_of(&[at], args);
        if printed.code == Some(0) {
            return String::from_utf8_lossy(&printed.out).into_owned();
        }
        assert!(start.elapsed() < Duration::from_secs(30), "{args:?}: {}\n{}", printed.err, cluster.logs());
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Adds a member as learner, and promotes it. Returns its number.
fn join(cluster: &mut Cluster) -> usize {
    let at = cluster.add_node(&balsa());
    let node = &cluster.nodes[at];
    let (name, url) = (node.name.clone(), format!("--peer-urls=http://127.0.0.1:{}", node.peer_port));
    let follower = cluster.follower();
    eventually(cluster, follower, &["member", "add", &name, "--learner", &url]);
    cluster.spawn(at);
    // The request is sent to a follower, which forwards it, because only the leader knows the progress of the learner.
    let id = cluster.member_id_of_url(at);
    eventually(cluster, follower, &["member", "promote", &id]);
    cluster.wait(at);
    at
}

#[test]
fn members_are_added_and_removed_in_a_cluster_of_three() {
    change_members(3);
}

#[test]
fn members_are_added_and_removed_in_a_cluster_of_five() {
    change_members(5);
}

fn change_members(initial_count: usize) {
    let mut cluster = Cluster::start_balsa(initial_count, &[]);
    cluster.put_many(0, "k", 50);
    let (fourth, fifth) = (join(&mut cluster), join(&mut cluster));
    cluster.put_many(fifth, "l", 50);
    cluster.wait_converged();
    assert!(cluster.ctl(fourth, &["get", "l/7"]).contains("value"));

    // Removes the leader, which must end. The others continue.
    let leader = cluster.leader();
    let id = cluster.member_id(leader);
    eventually(&cluster, leader, &["member", "remove", &id]);
    assert_eq!(cluster.wait_exit(leader), Some(0), "{}", cluster.log(leader));
    cluster.nodes[leader].is_removed = true;
    let next = cluster.leader();
    cluster.put_many(next, "m", 50);

    // Replaces a member that was lost.
    let dead = cluster.follower();
    let id = cluster.member_id(dead);
    cluster.kill(dead);
    eventually(&cluster, next, &["member", "remove", &id]);
    cluster.nodes[dead].is_removed = true;
    let sixth = join(&mut cluster);
    cluster.put_many(sixth, "n", 50);
    cluster.wait_converged();

    // Kills all members at the same time.
    let running: Vec<usize> =
        (0..cluster.nodes.len()).filter(|at| cluster.nodes[*at].member.is_some()).collect();
    running.iter().for_each(|at| cluster.kill(*at));
    // The removed leader must exit after its start, although no other member is running.
    cluster.spawn(leader);
    assert_eq!(cluster.wait_exit(leader), Some(0), "{}", cluster.log(leader));
    running.iter().for_each(|at| cluster.spawn(*at));
    running.iter().for_each(|at| cluster.wait(*at));
    assert!(cluster.ctl(sixth, &["get", "n/49"]).contains("value"));
    cluster.wait_converged();
}

#[test]
fn followers_forward_lease_requests_to_the_leader() {
    let cluster = Cluster::start_balsa(3, &[]);
    let follower = cluster.follower();
    let granted = cluster.ctl(follower, &["lease", "grant", "3"]);
    let id = granted.split_whitespace().nth(1).expect("an id").to_owned();
    cluster.ctl(follower, &["put", "leased", "x", &format!("--lease={id}")]);
    let printed = cluster.ctl(follower, &["lease", "timetolive", &id, "--keys"]);
    assert!(printed.contains("granted with TTL(3s)") && printed.contains("leased"), "{printed}");
    // Longer than the TTL.
    for _ in 0..5 {
        std::thread::sleep(Duration::from_millis(900));
        let renewed = cluster.ctl(follower, &["lease", "keep-alive", "--once", &id]);
        assert!(renewed.contains("keepalived with TTL(3)"), "{renewed}");
    }
    assert!(cluster.ctl(follower, &["get", "leased"]).contains('x'));
    let start = Instant::now();
    while !cluster.ctl(follower, &["get", "leased"]).is_empty() {
        assert!(start.elapsed() < Duration::from_secs(20), "the lease does not expire\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(200));
    }
    assert!(start.elapsed() > Duration::from_secs(1), "the lease expired early: {:?}", start.elapsed());
    let printed = cluster.ctl(follower, &["lease", "timetolive", &id]);
    assert!(printed.contains("already expired"), "{printed}");
}

#[test]
fn leadership_transfer_does_not_cause_failed_writes() {
    const WRITERS: usize = 4;
    let mut cluster = Cluster::start_balsa(3, &[]);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let stops: [Arc<AtomicBool>; 3] = Default::default();
    let mut writers: [Vec<_>; 3] = std::array::from_fn(|at| {
        let (endpoint, stop) = (cluster.nodes[at].ports.endpoint(), &stops[at]);
        let start = |_| {
            let (endpoint, stop) = (endpoint.clone(), stop.clone());
            std::thread::spawn(move || writes_until(&endpoint, &stop))
        };
        (0..WRITERS).map(start).collect()
    });
    for to in [others[0], others[1], leader] {
        cluster.move_leader(to);
    }
    // Only clients of the stopped member may notice a planned stop.
    stops[leader].store(true, Ordering::Relaxed);
    let join = |writers: Vec<std::thread::JoinHandle<usize>>| -> Vec<usize> {
        writers.into_iter().map(|writer| writer.join().expect("no failed write")).collect()
    };
    let mut written = join(std::mem::take(&mut writers[leader]));
    cluster.stop(leader);
    std::thread::sleep(Duration::from_secs(1));
    stops.iter().for_each(|stop| stop.store(true, Ordering::Relaxed));
    written.extend(writers.into_iter().flat_map(join));
    assert!(written.iter().all(|count| *count > 10), "{written:?}");
    let written: usize = written.iter().sum();
    println!(
        "{written} writes, none tried twice, while leadership moved three times and the leader was stopped"
    );
    assert!(written > 200, "only {written} writes");
}

/// Sends puts until `stop` is set. Each must succeed without a retry.
fn writes_until(endpoint: &str, stop: &AtomicBool) -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut client = etcd_client::Client::connect([endpoint], None).await.expect("a client");
        let mut written = 0;
        while !stop.load(Ordering::Relaxed) {
            client.put("k", written.to_string(), None).await.expect("put");
            written += 1;
        }
        written
    })
}
