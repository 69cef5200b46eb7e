//! Membership changes, and requests to followers that only the leader can handle.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use harness::cluster::Cluster;
use harness::namespace::Namespace;
use harness::{WAIT_MAX, balsa, go_etcd, server, servers_3_7};

/// Repeats a command until it succeeds. A membership change is refused until the members have been connected for some
/// time, and a promotion until the learner has caught up.
fn eventually(cluster: &Cluster, at: usize, args: &[&str]) -> String {
    let start = Instant::now();
    loop {
        let printed = cluster.ctl_of(&[at], &[&[harness::PATIENT], args].concat());
        if printed.code == Some(0) {
            return String::from_utf8_lossy(&printed.out).into_owned();
        }
        assert!(start.elapsed() < WAIT_MAX, "{args:?}: {}\n{}", printed.err, cluster.logs());
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Adds a member as learner, and promotes it. Returns its number.
fn join(cluster: &mut Cluster) -> usize {
    let at = cluster.add(&balsa());
    let node = &cluster.members[at];
    let (name, url) = (node.name.clone(), format!("--peer-urls={}", node.peer_url()));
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
#[ignore = "external: Go etcd"]
fn second_voter_joins_without_waiting_for_the_quorum_that_it_completes() {
    for (first, flags) in [(balsa(), Vec::new()), (go_etcd().etcd.clone(), go_etcd().emulation_flags())] {
        let mut cluster = Cluster::start(&[&first], &[]);
        let second = cluster.add(&balsa());
        cluster.members[second].flags = flags;
        let url = format!("--peer-urls={}", cluster.members[second].peer_url());
        eventually(&cluster, 0, &["member", "add", "m2", &url]);
        cluster.restart(second);
        cluster.ctl(second, &["put", "key", "value"]);
        assert!(!cluster.log(second).contains("failed to get downgrade enabled status"));
    }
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
    cluster.wait_log(leader, r#""error":"the member has been permanently removed from the cluster""#);
    cluster.members[leader].is_removed = true;
    let next = cluster.leader();
    cluster.put_many(next, "m", 50);

    // Replaces a member that was lost.
    let dead = cluster.follower();
    let id = cluster.member_id(dead);
    cluster.kill(dead);
    eventually(&cluster, next, &["member", "remove", &id]);
    cluster.members[dead].is_removed = true;
    let sixth = join(&mut cluster);
    cluster.put_many(sixth, "n", 50);
    cluster.wait_converged();

    // Kills all members at the same time.
    let running: Vec<usize> = (0..cluster.members.len()).filter(|at| cluster.is_started(*at)).collect();
    running.iter().for_each(|at| cluster.kill(*at));
    // The removed leader must exit after its start, although no other member is running.
    cluster.spawn(leader);
    assert_eq!(cluster.wait_exit(leader), Some(0), "{}", cluster.log(leader));
    running.iter().for_each(|at| cluster.spawn(*at));
    running.iter().for_each(|at| cluster.wait(*at));
    assert!(cluster.ctl(sixth, &["get", "n/49"]).contains("value"));
    cluster.wait_converged();
}

/// Bitnami's start script starts a member with its old data, and waits for one of these texts in the log.
#[test]
fn log_shows_whether_a_restarted_member_still_belongs_to_the_cluster() {
    for server in servers_3_7() {
        let mut cluster = Cluster::start(&[server.as_path(); 3], &[]);
        cluster.wait_log(2, "established TCP streaming connection with remote peer");
        let id = cluster.member_id(2);
        cluster.kill(2);
        eventually(&cluster, 0, &["member", "remove", &id]);
        cluster.spawn(2);
        // Go etcd exits with 1 if it hears of its removal before it serves.
        assert!(cluster.wait_exit(2) == Some(0) || server != balsa(), "{}", cluster.log(2));
        cluster.wait_log(2, r#""error":"the member has been permanently removed from the cluster""#);

        // Another cluster takes over the address of the first member.
        cluster.kill(0);
        cluster.members[0].data_dir = cluster.dir.path().join("other");
        cluster.members[0].flags = vec!["--initial-cluster-token=other".into()];
        cluster.spawn(0);
        (0..2).for_each(|at| drop(cluster.wait_log(at, r#""error":"cluster ID mismatch""#)));
    }
}

#[test]
#[ignore = "external: user namespaces"]
fn first_start_waits_until_its_name_can_be_resolved() {
    let mut cluster = Cluster::unstarted(&[&balsa()], &[]);
    let (hosts, port) = (cluster.dir.path().join("hosts"), cluster.members[0].peer_port);
    std::fs::write(&hosts, "").expect("a file");
    std::fs::write(cluster.dir.path().join("nsswitch.conf"), "hosts: files\n").expect("a file");
    let mount = r#"mount --bind "$1/hosts" /etc/hosts && mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf"#;
    let namespace = Namespace::unprivileged(mount, cluster.dir.path());
    cluster.members[0].wrapper = namespace.wrapper();
    cluster.members[0].flags = vec![format!("--initial-cluster=m1=http://m1.example.com:{port}")];
    cluster.spawn(0);
    cluster.wait_log(0, "failed to resolve URL Host");
    std::fs::write(&hosts, "127.0.0.1 m1.example.com\n").expect("a file");
    cluster.wait(0);
    assert!(cluster.ctl(0, &["member", "list"]).contains("http://m1.example.com:"));
}

#[test]
#[ignore = "external: user namespaces"]
fn data_and_wal_directories_may_be_mount_points_in_a_read_only_directory() {
    let mut cluster = Cluster::unstarted(&[&balsa()], &[]);
    let root = cluster.dir.path().join("root");
    let mount = r#"mkdir "$1" && mount -t tmpfs none "$1" && cd "$1" && mkdir data wal &&
        mount -t tmpfs none data && mount -t tmpfs none wal && mkdir data/lost+found wal/lost+found &&
        mount -o remount,bind,ro "$1""#;
    let namespace = Namespace::unprivileged(mount, &root);
    cluster.members[0].wrapper = namespace.wrapper();
    cluster.members[0].flags =
        ["data", "wal"].map(|dir| format!("--{dir}-dir={}", root.join(dir).display())).into();
    cluster.restart(0);
    cluster.ctl(0, &["put", "k", "value"]);
    for server in servers_3_7() {
        cluster.kill(0);
        cluster.members[0].program = server;
        cluster.restart(0);
        assert!(cluster.ctl(0, &["get", "k"]).contains("value"));
    }
    assert!(namespace.host_path(&root).join("wal/lost+found").exists());
}

#[test]
fn followers_forward_lease_requests_to_the_leader() {
    let cluster = Cluster::start_balsa(3, &[]);
    let follower = cluster.follower();
    let grant = |ttl: &str| {
        let granted = cluster.ctl(follower, &["lease", "grant", ttl]);
        granted.split_whitespace().nth(1).expect("an id").to_owned()
    };
    let long = grant("600");
    cluster.ctl(follower, &["put", "kept", "x", &format!("--lease={long}")]);

    let start = Instant::now();
    let short = grant("3");
    let put =
        cluster.ctl_of(&[follower], &[harness::PATIENT, "put", "leased", "x", &format!("--lease={short}")]);
    // On a slow machine, the lease may expire before the put.
    assert!(put.code == Some(0) || put.err.contains("requested lease not found"), "{put:?}");
    while !cluster.ctl(follower, &["get", "leased"]).is_empty() {
        assert!(start.elapsed() < WAIT_MAX, "the lease does not expire\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(200));
    }
    assert!(start.elapsed() > Duration::from_secs(2), "the lease expired early: {:?}", start.elapsed());
    let printed = cluster.ctl(follower, &["lease", "timetolive", &short]);
    assert!(printed.contains("already expired"), "{printed}");

    // The other lease has lost three seconds meanwhile. Its time must count from the renewal.
    let before_renewal = Instant::now();
    let renewed = cluster.ctl(follower, &["lease", "keep-alive", "--once", &long]);
    assert!(renewed.contains("keepalived with TTL(600)"), "{renewed}");
    let printed = cluster.ctl(follower, &["lease", "timetolive", &long, "--keys"]);
    assert!(printed.contains("granted with TTL(600s)") && printed.contains("kept"), "{printed}");
    let remaining = printed.split_once("remaining(").and_then(|(_, rest)| rest.split_once('s'));
    let remaining_s: u64 = remaining.and_then(|(seconds, _)| seconds.parse().ok()).expect("seconds");
    // Both times are rounded down.
    assert!(remaining_s + before_renewal.elapsed().as_secs() >= 599, "{printed}");
}

#[test]
fn leadership_transfer_does_not_cause_failed_writes() {
    const WRITERS: usize = 4;
    let mut cluster = Cluster::start_balsa(3, &[]);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let stops: [Arc<AtomicBool>; 3] = Default::default();
    let written: [Arc<AtomicUsize>; 3] = Default::default();
    let mut writers: [Vec<_>; 3] = std::array::from_fn(|at| {
        let start = |_| {
            let (endpoint, stop, written) =
                (cluster.members[at].ports.endpoint(), stops[at].clone(), written[at].clone());
            std::thread::spawn(move || write_until(&endpoint, &stop, &written))
        };
        (0..WRITERS).map(start).collect()
    });
    let wait_for_writes = |members: &[usize]| {
        for &at in members {
            let target = written[at].load(Ordering::Relaxed) + 20;
            server::eventually("writes are acknowledged", || written[at].load(Ordering::Relaxed) >= target);
        }
    };
    wait_for_writes(&[0, 1, 2]);
    for to in [others[0], others[1], leader] {
        cluster.move_leader(to);
        wait_for_writes(&[0, 1, 2]);
    }
    let mut stop_writers = |at: usize| {
        stops[at].store(true, Ordering::Relaxed);
        writers[at].drain(..).for_each(|writer| writer.join().expect("no failed write"));
    };
    // Only clients of the stopped member may notice a planned stop.
    stop_writers(leader);
    cluster.stop(leader);
    wait_for_writes(&others);
    others.into_iter().for_each(stop_writers);
}

/// Sends puts until `stop` is set. Each must succeed without a retry.
fn write_until(endpoint: &str, stop: &AtomicBool, written: &AtomicUsize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let mut client = etcd_client::Client::connect([endpoint], None).await.expect("a client");
        while !stop.load(Ordering::Relaxed) {
            client.put("k", "v", None).await.expect("put");
            written.fetch_add(1, Ordering::Relaxed);
        }
    });
}
