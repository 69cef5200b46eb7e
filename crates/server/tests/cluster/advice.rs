//! Builds the situation for each remedy of `etcdctl diagnostic`, runs the printed command, and sees the finding go.
//! The tests of `etcdutl` do that for a salvage and a recovery.

use cluster::{free_port, process};

use super::repair::{damage_value, restart_falsified, start, wait_state, with_lagging_member};
use harness::cluster::Cluster;
use harness::proxy::Proxy;
use harness::server::eventually;
use harness::{PATIENT, balsa, etcdctl, go_etcd, run};

const VALUE: &str = "a value that will be damaged";

fn report(cluster: &Cluster, at: usize) -> String {
    String::from_utf8(cluster.ctl_of(&[at], &["diagnostic", "--command-timeout=3s"]).out).expect("text")
}

/// Waits for a finding, and returns its advice.
pub(super) fn advice(cluster: &Cluster, at: usize, problem: &str) -> String {
    advice_with(cluster, at, problem, "")
}

/// Likewise, until the advice has `part`.
fn advice_with(cluster: &Cluster, at: usize, problem: &str, part: &str) -> String {
    let mut found = None;
    eventually(problem, || {
        let report = report(cluster, at);
        found = report
            .lines()
            .skip_while(|line| !line.contains(problem))
            .nth(1)
            .map(|line| line.trim().to_owned());
        found.as_ref().is_some_and(|advice| advice.contains(part))
    });
    found.expect("advice")
}

/// Waits until the advice for a finding has a command with `part`, and returns that.
fn command(cluster: &Cluster, at: usize, problem: &str, part: &str) -> String {
    let advice = advice_with(cluster, at, problem, part);
    advice.split('`').skip(1).step_by(2).find(|command| command.contains(part)).expect("a command").to_owned()
}

pub(super) fn wait_gone(cluster: &Cluster, at: usize, problem: &str) {
    eventually(&format!("no finding {problem}"), || {
        let report = report(cluster, at);
        report.contains("Checked for") && !report.contains(problem)
    });
}

/// Runs a command line until it succeeds, because new members are not trusted for some seconds.
fn sh(cluster: &Cluster, at: usize, line: &str) -> String {
    let mut printed = String::new();
    eventually(line, || {
        let mut sh = process::command("/bin/sh");
        sh.args(["-c", line])
            .env("PATH", format!("{}:/usr/bin", etcdctl().with_file_name("").display()))
            .current_dir(&cluster.dir);
        sh.env("ETCDCTL_ENDPOINTS", cluster.members[at].client_url())
            .env("XDG_STATE_HOME", cluster.dir.path());
        process::run_with_input(&mut sh, "y\n").map(|text| printed = text).is_ok()
    });
    printed
}

fn follow(cluster: &Cluster, at: usize, problem: &str, part: &str) {
    sh(cluster, at, &command(cluster, at, problem, part));
    wait_gone(cluster, at, problem);
}

/// Runs a printed `member replace`, and starts the member without data.
fn replace(cluster: &mut Cluster, at: usize, command: &str) {
    cluster.members[at].erase().expect("no files");
    sh(cluster, 0, &format!("{command} --no-wait"));
    cluster.members[at].joins = true;
    cluster.spawn(at);
    sh(cluster, 0, command);
}

fn add_absent(cluster: &Cluster, flags: &[&str]) {
    let url = format!("--peer-urls=http://127.0.0.1:{}", free_port());
    cluster.ctl(0, &[&["member", "add", "absent", &url], flags].concat());
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_that_never_starts_is_removed_only_with_a_quorum() {
    let cluster = Cluster::start_balsa(1, &[]);
    add_absent(&cluster, &["--learner"]);
    follow(&cluster, 0, "has not started yet", "member remove");

    add_absent(&cluster, &[]);
    let advice = advice(&cluster, 0, "has not started yet");
    assert!(!advice.contains("member remove") && advice.contains("needs a quorum"), "{advice}");
}

#[test]
#[ignore = "slow: waits for timers"]
fn lost_voter_is_replaced_and_a_lost_learner_removed() {
    let mut cluster = start(&[]);
    cluster.kill(2);
    let printed = command(&cluster, 0, "m3 does not respond", "member replace");
    replace(&mut cluster, 2, &printed);
    wait_gone(&cluster, 0, "m3 does not respond");

    let learner = cluster.add(&balsa());
    sh(
        &cluster,
        0,
        &format!("etcdctl member add m4 --learner --peer-urls={}", cluster.members[learner].peer_url()),
    );
    cluster.spawn(learner);
    cluster.wait_log(learner, "published local member");
    cluster.kill(learner);
    follow(&cluster, 0, "m4 does not respond", "member remove");
}

#[test]
#[ignore = "slow: waits for timers"]
fn damaged_value_is_repaired_instead_of_overwritten() {
    let mut cluster = start(&[]);
    cluster.ctl(0, &["put", "a", VALUE]);
    cluster.wait_converged();
    damage_value(&cluster, 2, "a", VALUE);
    let advice = advice(&cluster, 0, "CRITICAL: m3 has a damaged value");
    assert!(advice.starts_with("Restart it with --auto-repair") && !advice.contains("overwrite"), "{advice}");

    cluster.stop(2);
    cluster.members[2].flags.push("--auto-repair".into());
    cluster.restart(2);
    wait_gone(&cluster, 0, "has a damaged value");
    assert_eq!(cluster.ctl(2, &["get", "a", "--print-value-only", "--consistency=s"]).trim(), VALUE);
}

#[test]
#[ignore = "slow: waits for timers"]
fn damaged_member_beside_go_members_is_replaced() {
    let go = go_etcd();
    let mut cluster = Cluster::unstarted(&[&go.etcd, &go.etcd, &balsa()], &[]);
    cluster.members[2].flags.push(format!("--emulated-version={}", go.version()));
    cluster.start_all().expect("a cluster");
    cluster.put_many(0, "fixed", 100);
    cluster.ctl(0, &["put", "a", VALUE]);
    cluster.wait_converged();
    damage_value(&cluster, 2, "a", VALUE);
    assert!(!advice(&cluster, 0, "m3 has a damaged value").contains("--auto-repair"));

    let printed = command(&cluster, 0, "m3 has a damaged value", "member replace");
    replace(&mut cluster, 2, &printed);
    wait_gone(&cluster, 0, "has a damaged value");
}

#[test]
#[ignore = "slow: waits for timers"]
fn damaged_one_of_two_is_removed_and_the_last_copy_gives_up_its_value() {
    let cluster = Cluster::start_balsa(2, &[]);
    cluster.put_many(0, "fixed", 100);
    cluster.ctl(0, &["put", "a", VALUE]);
    cluster.wait_converged();
    damage_value(&cluster, 1, "a", VALUE);
    follow(&cluster, 0, "m2 has a damaged value", "member remove");

    damage_value(&cluster, 0, "a", VALUE);
    let advice = advice(&cluster, 0, "m1 has a damaged value");
    assert!(
        advice.contains("Then overwrite or delete the key without --prev-kv, and then compact"),
        "{advice}"
    );
    cluster.ctl(0, &["put", "a", "new"]);
    cluster.ctl(0, &["compact", "103"]);
    wait_gone(&cluster, 0, "damaged");
}

#[test]
#[ignore = "slow: waits for timers"]
fn right_member_that_cannot_catch_up_is_removed_instead_of_marking_the_others() {
    let mut cluster = with_lagging_member();
    restart_falsified(&mut cluster, 1, 1, b"precious");
    (0..2).for_each(|at| wait_state(&cluster, at, "disputed"));
    cluster.stop(0);
    cluster.restart(2);
    // A restart leaves only the entries since the last snapshot in memory, and the WAL must lose the others.
    for _ in 0..66 {
        let txn = format!("version(\"none\") = \"9\"\n\nput none {}\n\n\n", "x".repeat(1_000_000));
        let endpoint = cluster.members[1].endpoint();
        assert_eq!(run(etcdctl(), &["txn", PATIENT, "--endpoints", &endpoint], &txn).code, Some(0));
    }
    cluster.put_many(1, "more", 120);
    for at in [1, 2] {
        cluster.stop(at);
        cluster.members[at].flags.push("--max-wals=1".into());
        cluster.spawn(at);
    }
    let first_segment = "0000000000000000-0000000000000000.wal";
    eventually("the log is purged", || {
        cluster.members[1..].iter().all(|m| !m.wal_path().join(first_segment).exists())
    });
    cluster.spawn(0);

    let printed = command(&cluster, 1, "cannot catch up", "member remove");
    assert!(!report(&cluster, 1).contains("needs-repair"));
    sh(&cluster, 1, &printed);
    wait_gone(&cluster, 1, "CRITICAL");
}

#[test]
#[ignore = "slow: waits for timers"]
fn full_database_is_compacted_defragmented_and_disarmed() {
    let cluster = Cluster::start_balsa(1, &["--quota-backend-bytes=10000000", "--auto-defrag=false"]);
    super::space::fill_with_history(&cluster);
    for part in ["etcdctl compact", "etcdctl defrag", "etcdctl alarm disarm"] {
        sh(&cluster, 0, &command(&cluster, 0, "Alarm NOSPACE", part));
    }
    wait_gone(&cluster, 0, "quota");
    cluster.ctl(0, &["put", "a", "1"]);
}

#[test]
fn new_peer_url_is_stored() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    cluster.stop(0);
    cluster.members[0].peer_port = free_port();
    cluster.restart(0);
    let printed = command(&cluster, 0, "other peer URLs", "member update");
    sh(&cluster, 0, &printed.replace("=URL", &format!("={}", cluster.members[0].peer_url())));
    wait_gone(&cluster, 0, "other peer URLs");
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_of_another_cluster_joins_again() {
    let mut cluster = start(&[]);
    cluster.members[2].erase().expect("no files");
    cluster.members[2].flags.push("--initial-cluster-token=other".into());
    cluster.spawn(2);
    let printed = command(&cluster, 0, "not one cluster", "member replace");
    replace(&mut cluster, 2, &printed);
    wait_gone(&cluster, 0, "CRITICAL");
}

#[test]
#[ignore = "slow: waits for timers"]
fn all_members_are_checked_through_one_balanced_address() {
    let mut cluster = Cluster::unstarted(&[balsa().as_path(); 3], &[]);
    for member in &mut cluster.members {
        member.flags.push(format!("--advertise-client-urls=http://127.0.0.1:{}", free_port()));
    }
    cluster.start_all().expect("a cluster");
    let gateway = Proxy::start("gateway", &cluster.endpoints().join(","), &[]);
    let through_gateway = |command: &[&str]| {
        let printed = run(etcdctl(), &[command, &["--endpoints", &gateway.endpoint()]].concat(), "");
        String::from_utf8(printed.out).expect("text")
    };
    for _ in 0..3 {
        let report = through_gateway(&["diagnostic", PATIENT]);
        assert!(report.contains("Checked for 3 of 3") && !report.contains("CRITICAL"), "{report}");
    }
    let samples = through_gateway(&["debug", "--once", "--interval=100ms", PATIENT]);
    assert!(samples.contains("m3") && !samples.contains("no reply"), "{samples}");

    cluster.kill(2);
    eventually("only m3 is missing", || {
        let report = through_gateway(&["diagnostic"]);
        assert!(!report.contains("No member responds"), "{report}");
        report.contains("CRITICAL: m3 does not respond") && report.contains("Checked for 2 of 3")
    });
}
