//! Tests of `diagnostic` with members that are not one cluster, or that wait.
use cluster::reference::balsa;
use cluster::{Cluster, Member, Ports, Setup, eventually, free_port, process};

use super::{ctl, etcdctl};

/// Runs `diagnostic` until its report has `text`. The timeout is short, because some members never respond.
fn wait_for_finding(endpoints: &str, flags: &[&str], text: &str) -> String {
    let mut report = String::new();
    eventually(text, || {
        let mut command = process::command(etcdctl());
        command.args(["diagnostic", "--command-timeout=2s", "--endpoints", endpoints]).args(flags);
        report = String::from_utf8(process::output(&mut command, "").unwrap().stdout).unwrap();
        report.contains(text)
    });
    report
}

#[test]
fn member_with_another_token_is_found_and_joins_as_advised() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepare(Setup::new(&balsa(etcdctl()), 3, dir.path())).unwrap();
    cluster.members[2].flags.push("--initial-cluster-token=other".to_owned());
    for at in 0..3 {
        cluster.spawn(at).unwrap();
    }
    cluster.members[0].wait_healthy().unwrap();
    cluster.members[1].wait_healthy().unwrap();
    let endpoint = cluster.members[0].endpoint();
    ctl(&endpoint, "put a 1");

    let step = format!("Start m3 at {} with --initial-cluster-state=existing", cluster.members[2].peer_url());
    let report = wait_for_finding(&endpoint, &[], &step);
    assert!(report.contains("1. CRITICAL: The members are not one cluster, but 2: "), "{report}");
    assert!(!report.contains("has not started yet"), "{report}");

    cluster.members[2].erase().unwrap();
    cluster.members[2].joins = true;
    cluster.restart(2).unwrap();
    assert_eq!(ctl(&cluster.members[2].endpoint(), "get a"), "a\n1\n");
}

#[test]
fn clusters_with_equal_ids_are_told_from_two_addresses_of_one_member() {
    let dir = tempfile::tempdir().unwrap();
    let ports = Ports::free();
    let mut members =
        ["a", "b"].map(|name| Member::new(&balsa(etcdctl()), &dir.path().join(name), Ports::free()));
    for member in &mut members {
        // A member that is alone never calls its advertised peer URL.
        member.peer_port = ports.peer;
        member.start().unwrap();
    }

    let both = format!("{},{}", members[0].endpoint(), members[1].endpoint());
    wait_for_finding(&both, &[], "They have the same IDs but separate data");
    let report = ctl(&format!("{},{}", members[0].endpoint(), members[0].client_url()), "diagnostic");
    assert!(!report.contains("not one cluster"), "{report}");
}

#[test]
fn only_endpoint_says_why_it_waits() {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::new(&balsa(etcdctl()), &dir.path().join("data"), Ports::free());
    member.metrics_port = Some(free_port());
    let list = dir.path().join("members");
    std::fs::write(&list, member.entry()).unwrap();
    member.flags.push(format!("--members-file={}", list.display()));
    member.start().unwrap();
    ctl(&member.endpoint(), "put a 1");
    member.stop().unwrap();
    std::fs::write(member.data_dir.join("member/snap/db"), [1; 20_000]).unwrap();
    member.spawn().unwrap();

    let metrics_url = format!("--metrics-url=http://{}", member.metrics_address());
    let report = wait_for_finding(&member.endpoint(), &[&metrics_url], "no other member has the data");
    assert!(report.contains("1 finding:") && report.contains("cannot use its data, and waits."), "{report}");
}
