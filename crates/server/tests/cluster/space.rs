//! Members defragment and clear their NOSPACE alarms without an operator.

use std::time::{Duration, Instant};

use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, DeleteOptions};

use harness::cluster::Cluster;
use harness::server::eventually;
use harness::{PATIENT, long_tests_enabled};

const CLEARED: &str = "cleared the alarm NOSPACE";

fn with_client<T>(cluster: &Cluster, work: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime
        .block_on(async { work(Client::connect(cluster.endpoints(), None).await.expect("a client")).await })
}

fn fill(cluster: &Cluster) {
    with_client(cluster, async |mut client| {
        for n in 0..10_000 {
            let put =
                client.put(format!("/app/blobs/{n}"), vec![b'x'; 100_000 + n % 7 * 100_000], None).await;
            if put.is_err_and(|error| error.to_string().contains("database space exceeded")) {
                return;
            }
        }
        panic!("the quota is never reached");
    });
}

fn delete_and_compact(cluster: &Cluster) {
    with_client(cluster, async |mut client| {
        let deleted =
            client.delete("/app/", Some(DeleteOptions::new().with_prefix())).await.expect("a delete");
        client.compact(deleted.header().expect("a header").revision(), None).await.expect("a compaction");
    });
}

fn accepts_writes(cluster: &Cluster, at: usize) -> bool {
    cluster.ctl_of(&[at], &["put", "probe", "x"]).code == Some(0)
}

#[test]
fn writes_work_again_after_delete_and_compaction() {
    let (rounds, quota_mib) = if long_tests_enabled() { (10, 128) } else { (2, 16) };
    let cluster = Cluster::start_balsa(3, &[&format!("--quota-backend-bytes={}", quota_mib << 20)]);
    for round in 0..rounds {
        fill(&cluster);
        let log = cluster.wait_log(0, "database is close to its quota");
        assert!(log.contains("most is live data") && log.contains("/app/blobs/: "), "{log}");
        let start = Instant::now();
        delete_and_compact(&cluster);
        eventually("all members accept writes", || (0..3).all(|at| accepts_writes(&cluster, at)));
        println!("round {round}: writes work after {:?}", start.elapsed());
        assert!(!long_tests_enabled() || start.elapsed() < Duration::from_secs(30));
    }
    cluster.wait_converged();
}

#[test]
fn alarm_stays_if_an_operator_has_raised_it_or_the_flag_is_off() {
    let quota = "--quota-backend-bytes=10000000";
    let [held, manual, automatic] =
        [&[quota][..], &[quota, "--auto-defrag=false"], &[quota]].map(|flags| Cluster::start_balsa(1, flags));
    let id = u64::from_str_radix(&held.member_id(0), 16).expect("an id");
    [&held, &manual, &automatic].into_iter().for_each(fill);
    with_client(&held, async |mut client| {
        let mut options = AlarmOptions::new();
        options.with_member(id);
        client.alarm(AlarmAction::Activate, AlarmType::Nospace, Some(options)).await.expect("an alarm");
    });
    [&held, &manual].into_iter().for_each(delete_and_compact);
    held.wait_log(0, "finished automatic defragmentation");
    // The member that starts last shows that the others have had enough time.
    delete_and_compact(&automatic);
    automatic.wait_log(0, CLEARED);
    assert_eq!([&held, &manual, &automatic].map(|cluster| accepts_writes(cluster, 0)), [false, false, true]);
    manual.ctl(0, &["alarm", "disarm"]);
    eventually("the origin is forgotten", || {
        !manual.members[0].data_dir.join("member/nospace.quota").exists()
    });
    assert!(!manual.log(0).contains("automatic defragmentation"));
}

#[test]
fn restart_with_a_higher_quota_clears_the_alarm() {
    let mut cluster = Cluster::start_balsa(1, &["--quota-backend-bytes=10000000"]);
    fill(&cluster);
    eventually("the origin is saved", || cluster.members[0].data_dir.join("member/nospace.quota").exists());
    cluster.stop(0);
    cluster.members[0].flags.push("--quota-backend-bytes=100000000".into());
    cluster.restart(0);
    cluster.wait_log(0, CLEARED);
    assert!(accepts_writes(&cluster, 0));
}

/// Writes one key until the quota refuses it.
pub(super) fn fill_with_history(cluster: &Cluster) {
    with_client(cluster, async |mut client| {
        for _ in 0..10_000 {
            if client
                .put("big", vec![b'x'; 200_000], None)
                .await
                .is_err_and(|e| e.to_string().contains("space exceeded"))
            {
                return;
            }
        }
        panic!("the quota is never reached");
    });
}

#[test]
#[ignore = "slow: waits for timers"]
fn old_history_gives_way_only_where_the_rule_is_on() {
    const EARLY: &str = "compacted early";
    let quota = "--quota-backend-bytes=16000000";
    let without_retention = Cluster::start_balsa(1, &[quota]);
    let off =
        Cluster::start_balsa(1, &[quota, "--auto-compaction-retention=1h", "--auto-compaction-minimum=off"]);
    let live = Cluster::start_balsa(1, &[quota, "--auto-compaction-minimum=1s"]);
    let mut on = Cluster::start_balsa(3, &[quota, "--auto-compaction-minimum=15s"]);
    fill(&live);
    [&without_retention, &off, &on].into_iter().for_each(fill_with_history);

    // The next leader knows the ages too.
    let old_leader = on.leader();
    on.stop(old_leader);
    on.restart(old_leader);
    eventually("all members accept writes", || (0..3).all(|at| accepts_writes(&on, at)));
    assert!(on.logs().contains(EARLY));
    let report = String::from_utf8(on.ctl_of(&[0], &["diagnostic", PATIENT]).out).expect("text");
    assert!(report.contains(EARLY), "{report}");
    on.wait_converged();

    for cluster in [&without_retention, &off, &live] {
        assert!(!cluster.log(0).contains(EARLY));
        cluster.ctl(0, &["get", "big", "--rev=2", "--keys-only"]);
    }
    for cluster in [&without_retention, &off] {
        cluster.wait_log(0, "With --auto-compaction-minimum");
        let report = String::from_utf8(cluster.ctl_of(&[0], &["diagnostic", PATIENT]).out).expect("text");
        assert!(report.contains("--auto-compaction-minimum"), "{report}");
    }
}
