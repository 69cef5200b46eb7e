//! The election after a leader was killed, and the time until writes are acknowledged again, compared with Go etcd.

use std::time::{Duration, Instant};

use etcd_client::{Client, ConnectOptions};
use harness::cluster::Cluster;
use harness::load::Load;
use harness::server::eventually;
use harness::{WAIT_MAX, balsa, go_etcd, long_tests_enabled};
use tokio::sync::mpsc;

/// Interval at which new writes are sent, regardless of the result of previous ones.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum time without a leader, checked with `BALSA_LONG=1`: a failed election and a successful one.
const FAILOVER_MAX: Duration = Duration::from_secs(8);

fn rounds() -> usize {
    if long_tests_enabled() { 20 } else { 2 }
}

/// Kills the leader with SIGKILL. Returns the time until a write that was sent later is acknowledged.
fn failover(cluster: &mut Cluster) -> Duration {
    let leader = cluster.leader();
    let others = (0..cluster.members.len()).filter(|at| *at != leader);
    let endpoints: Vec<String> = others.map(|at| cluster.members[at].ports.endpoint()).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let elapsed = runtime.block_on(async {
        let mut clients = Vec::new();
        for endpoint in &endpoints {
            let mut client = Client::connect([endpoint], None).await.expect("a client");
            client.put("k", "before", None).await.expect("a put before the failure");
            clients.push(client);
        }
        let (acknowledged, mut first) = mpsc::unbounded_channel();
        let killed = Instant::now();
        cluster.kill(leader);
        loop {
            for client in &clients {
                let (mut client, acknowledged) = (client.clone(), acknowledged.clone());
                tokio::spawn(async move {
                    if client.put("k", "after", None).await.is_ok() {
                        let _ = acknowledged.send(killed.elapsed());
                    }
                });
            }
            if let Ok(Some(elapsed)) = tokio::time::timeout(WRITE_INTERVAL, first.recv()).await {
                return elapsed;
            }
            assert!(killed.elapsed() < WAIT_MAX, "no write is acknowledged\n{}", cluster.logs());
        }
    });
    cluster.restart(leader);
    cluster.wait_converged();
    elapsed
}

/// Returns median, 90th percentile and maximum in seconds.
fn percentiles(mut durations: Vec<Duration>) -> [f64; 3] {
    durations.sort();
    let at =
        |percent: usize| durations[(durations.len() * percent / 100).min(durations.len() - 1)].as_secs_f64();
    [at(50), at(90), at(100)]
}

#[test]
#[ignore = "external: Go etcd"]
fn failover_takes_seconds_and_not_longer_than_in_go_etcd() {
    let _alone = cluster::timers::alone();
    let go = go_etcd();
    let (ours, theirs) = (balsa(), go.etcd.clone());
    let mut clusters = [ours, theirs].map(|binary| Cluster::start(&[binary.as_path(); 3], &[]));
    let mut durations = [Vec::new(), Vec::new()];
    for _ in 0..rounds() {
        for (cluster, durations) in clusters.iter_mut().zip(&mut durations) {
            durations.push(failover(cluster));
        }
    }
    println!("{} leaders killed each; seconds to the next acknowledged write:", rounds());
    let go_version = format!("Go etcd {}", go.version());
    let [balsa, go] = durations.map(percentiles);
    for (name, [median, p90, max]) in [("Balsa", balsa), (go_version.as_str(), go)] {
        println!("{name:12} median {median:.2}  p90 {p90:.2}  max {max:.2}");
    }
    if long_tests_enabled() {
        assert!(balsa[0] < 1.5 * go[0], "{balsa:?} compared with {go:?}");
        assert!(balsa[2] < FAILOVER_MAX.as_secs_f64(), "{balsa:?}");
    }
}

const EVIDENCE: &str = "the leader refuses connections";

#[test]
#[ignore = "slow: runs alone"]
fn followers_notice_a_killed_leader_and_no_write_is_lost() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::start_balsa(3, &[]);
    let load = Load::paced(&cluster.endpoints(), Duration::from_millis(10));
    for _ in 0..3 {
        let leader = cluster.leader();
        cluster.kill(leader);
        assert_ne!(cluster.leader(), leader);
        cluster.restart(leader);
        load.wait_for_writes(&cluster);
    }
    load.finish();
    cluster.wait_converged();
    cluster::eventually("the evidence is logged", || (0..3).any(|at| cluster.log(at).contains(EVIDENCE)));
}

const SILENCE: &str = "the leader's host does not answer";

#[test]
#[ignore = "slow: runs alone"]
fn followers_notice_a_lost_host_unless_the_flag_is_off() {
    let _alone = cluster::timers::alone();
    for is_on in [true, false] {
        // A long timeout keeps a busy machine from deciding the race.
        let cluster =
            Cluster::start_balsa(3, &[&format!("--fast-failover={is_on}"), "--election-timeout=3000"]);
        let (leader, follower) = (cluster.leader(), cluster.follower());
        cluster::process::vanish(cluster.members[leader].pid().expect("a process")).expect("no more packets");
        let put = ["put", "k", "v", "--command-timeout=1s"];
        eventually("a new leader", || cluster.ctl_of(&[follower], &put).code == Some(0));
        assert_eq!(cluster.log(follower).contains(SILENCE), is_on);
    }
}

#[test]
#[ignore = "slow: runs alone"]
fn election_waits_for_the_timeout_if_the_leader_is_paused_or_the_flag_is_off() {
    let _alone = cluster::timers::alone();
    for (signal, flag) in [("STOP", "--fast-failover=true"), ("KILL", "--fast-failover=false")] {
        let cluster = Cluster::start_balsa(3, &[flag]);
        let (leader, follower) = (cluster.leader(), cluster.follower());
        cluster.signal(leader, signal);
        let put = ["put", "k", "v", "--command-timeout=1s"];
        eventually("a new leader", || cluster.ctl_of(&[follower], &put).code == Some(0));
        assert!(!(0..3).any(|at| cluster.log(at).contains(EVIDENCE) || cluster.log(at).contains(SILENCE)));
    }
}

#[test]
#[ignore = "slow: runs alone"]
fn writes_forwarded_to_a_silent_leader_succeed_exactly_once() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_with_links(3, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // The paused leader finds the proposals in its socket when it continues.
    cluster.signal(leader, "STOP");
    cluster.put_many(follower, "paused", 10);
    cluster.signal(leader, "CONT");
    assert_eq!(cluster.wait_converged(), 11);

    let (leader, follower) = (cluster.leader(), cluster.follower());
    cluster.links().isolate(leader);
    cluster.put_many(follower, "isolated", 10);
    cluster.links().heal();
    assert_eq!(cluster.wait_converged(), 21);
}

#[test]
#[ignore = "slow: runs alone"]
fn watcher_that_requires_a_leader_waits_for_an_early_election() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::start_balsa(3, &[]);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    // The follower does not give up on the election during the test.
    cluster.kill(follower);
    cluster.members[follower].flags.push("--election-timeout=50000".into());
    cluster.restart(follower);
    cluster.move_leader(leader);
    cluster.wait_converged();
    cluster.kill(3 - leader - follower);
    cluster.kill(leader);
    cluster.wait_log(follower, EVIDENCE);
    cluster.wait_log(follower, "lost leader");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let options = ConnectOptions::new().with_require_leader(true);
        let endpoint = cluster.members[follower].ports.endpoint();
        let mut client = Client::connect([endpoint], Some(options)).await.expect("a client");
        let mut created = std::pin::pin!(async { client.watch("k", None).await?.message().await });
        let early = tokio::time::timeout(Duration::from_millis(300), &mut created).await;
        assert!(early.is_err(), "without a quorum: {early:?}");
        cluster.spawn(leader);
        cluster.spawn(3 - leader - follower);
        assert!(created.await.expect("a watch").expect("a response").created());
    });
}

#[test]
#[ignore = "slow: runs alone"]
fn arbiter_hands_the_leadership_back_and_completes_a_quorum() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::unstarted(&[balsa().as_path(); 3], &[]);
    cluster.members[2].flags.push("--avoid-leadership".into());
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    let arbiter = cluster.member_id(2);
    eventually("the arbiter has led", || {
        cluster.ctl_of(&[0, 1], &["move-leader", &arbiter]);
        cluster.log(2).contains("because of --avoid-leadership")
    });
    eventually("another member leads", || cluster.leader() != 2);
    cluster.kill(0);
    eventually("the other site leads", || cluster.leader() == 1);
    eventually("a write succeeds", || cluster.ctl_of(&[1], &["put", "key", "value"]).code == Some(0));
}
