//! The rows for a member that would begin a cluster.

use membership::{Answer, HOLD_MS, Report, State};
use replica::bootstrap::Beginning;

use super::*;
use crate::wait::NewCluster;

const NEW_ID: u64 = 7;
const OLD_ID: u64 = 9;

fn listed(n: u64) -> Listed {
    Listed { name: format!("m{n}"), peer_urls: vec![format!("http://m{n}:2380")] }
}

/// Returns a member that has never run.
fn expected(n: u64) -> Member {
    Member { id: n, peer_urls: listed(n).peer_urls, ..Member::default() }
}

fn started(n: u64) -> Member {
    Member { client_urls: vec![format!("http://m{n}:2379")], ..expected(n) }
}

/// Returns member `n` as another token or `member add` gives it another id.
fn with_other_id(member: Member) -> Member {
    Member { id: member.id + 100, ..member }
}

fn cluster(id: u64, members: &[Member]) -> Running {
    Running { cluster: id, members: members.to_vec(), ..Running::default() }
}

fn led(running: Running) -> Running {
    Running { leader: 2, ..running }
}

fn restored(running: Running) -> Running {
    Running { beginning: Beginning::of_origin("a1 from s.db"), ..running }
}

/// Returns the situation of m1, which has heard `running` from m2. It lists m2, or else m2 has called.
fn situation(files: Files, lists_m2: bool, running: Option<Running>) -> Situation {
    let mut situation = Situation {
        name: "m1".into(),
        peer_urls: listed(1).peer_urls,
        data_dir: "/var/lib/etcd".into(),
        trusts_silence: true,
        files,
        new_cluster: Some(NewCluster { id: NEW_ID, own: expected(1) }),
        others: Vec::from_iter(lists_m2.then(|| listed(2))),
        callers: vec![listed(2)],
        ..Situation::default()
    };
    let report =
        |running| Report { name: "m2".into(), list: None, state: State::Runs(running), bootstrap: None };
    let answer = running.map_or(Answer::Silent(String::new()), |running| Answer::Report(report(running)));
    situation.answers.0.insert(listed(2).peer_urls, answer);
    situation
}

/// Returns the reason for the first round's wait, or `None` if the member begins.
fn reason(files: Files, lists_m2: bool, running: Running) -> Option<String> {
    match Waiter::new(HOLD_MS).decide(0, &situation(files, lists_m2, Some(running))) {
        Action::Begin => None,
        Action::Wait(reason) => Some(reason),
        action => panic!("{action:?}"),
    }
}

#[test]
fn empty_member_waits_only_for_a_listed_peer_that_contradicts_it() {
    let old_self = with_other_id(started(1));
    let cases = [
        (cluster(NEW_ID, &[expected(1), expected(2)]), None),
        (led(cluster(NEW_ID, &[expected(1), started(2), started(3)])), None),
        (led(cluster(OLD_ID, &[old_self.clone(), started(2)])), None),
        (restored(led(cluster(OLD_ID, &[old_self, started(2)]))), None),
        (cluster(OLD_ID, &[with_other_id(expected(1)), expected(2)]), None),
        (cluster(OLD_ID, &[started(2), started(3)]), None),
        (led(cluster(OLD_ID, &[started(2)])), Some("etcdctl member add m1 --peer-urls=http://m1:2380")),
        (restored(cluster(OLD_ID, &[expected(1), expected(2)])), Some("m2 was restored")),
        (restored(cluster(NEW_ID, &[expected(1), expected(2)])), Some("m2 was restored")),
        (cluster(OLD_ID, &[with_other_id(expected(1)), started(2)]), Some("has added it")),
        (restored(cluster(OLD_ID, &[with_other_id(expected(1)), started(2)])), Some("expects this member")),
        (led(cluster(NEW_ID, &[])), None),
    ];
    for (running, expected) in cases {
        let reason = reason(Files::Empty, true, running.clone());
        assert_eq!(reason.is_some(), expected.is_some(), "{reason:?} for {running:?}");
        assert!(reason.unwrap_or_default().contains(expected.unwrap_or_default()), "{running:?}");
    }
}

#[test]
fn member_that_has_run_under_the_same_id_exits() {
    let situation = situation(Files::Empty, true, Some(cluster(NEW_ID, &[started(1), started(2)])));
    assert_eq!(Waiter::new(HOLD_MS).decide(0, &situation), Action::ExitAsBootstrapped(1));
}

#[test]
fn lone_member_waits_for_a_caller_only_if_that_lists_it() {
    for own in [started(1), expected(1), with_other_id(expected(1))] {
        let reason = reason(Files::Empty, false, cluster(NEW_ID, &[own, started(2)]));
        assert!(reason.unwrap().contains("lists it beside http://m2:2380"));
    }
    assert_eq!(reason(Files::Empty, false, led(cluster(OLD_ID, &[started(2)]))), None);
}

#[test]
fn restored_member_waits_only_for_a_leader_without_its_urls() {
    let at_localhost = Member { peer_urls: vec!["http://localhost:2380".into()], ..started(1) };
    let waits = reason(Files::Restored, true, restored(led(cluster(NEW_ID, &[at_localhost])))).unwrap();
    let command = "etcdutl snapshot restore SNAPSHOT --data-dir=/var/lib/etcd --name=m1 \
                   --initial-advertise-peer-urls=http://m1:2380 --initial-cluster=m1=http://m1:2380,m2=http://m2:2380";
    assert!(waits.contains(command) && waits.contains("deliberate copy"), "{waits}");
    assert!(!waits.contains("member add"), "{waits}");
    let waits = reason(Files::Restored, true, restored(led(cluster(OLD_ID, &[started(2)])))).unwrap();
    assert!(waits.contains("member add"), "{waits}");

    for lists_m2 in [true, false] {
        assert_eq!(reason(Files::Restored, lists_m2, led(cluster(OLD_ID, &[started(1), started(2)]))), None);
    }
    assert_eq!(reason(Files::Restored, true, restored(cluster(OLD_ID, &[expected(2), expected(3)]))), None);
}

#[test]
fn wait_outlasts_a_lost_quorum_and_a_restart_but_not_its_cause() {
    let other = cluster(OLD_ID, &[started(2)]);
    let mut waiter = Waiter::new(HOLD_MS);
    let mut begins =
        |now_ms, running| waiter.decide(now_ms, &situation(Files::Empty, true, running)) == Action::Begin;

    assert!(!begins(0, Some(led(other.clone()))));
    assert!(!begins(60_000, Some(other)));
    assert!(!begins(69_000, None));
    assert!(begins(70_000, None));
}

#[test]
fn listed_peer_that_is_restored_alone_and_still_asks_contradicts_any_member() {
    let report_of = |files| Answer::Report(situation(files, false, None).report(None));
    for files in [Files::Empty, Files::Restored] {
        for (peer_files, lists_m2, begins) in
            [(Files::Restored, true, false), (Files::Restored, false, true), (Files::Empty, true, true)]
        {
            let mut situation = situation(files.clone(), lists_m2, None);
            situation.answers.0.insert(listed(2).peer_urls, report_of(peer_files));
            assert_eq!(Waiter::new(HOLD_MS).decide(0, &situation) == Action::Begin, begins, "{situation:?}");
        }
    }
}

#[test]
fn member_that_lists_others_waits_for_a_caller_only_if_it_would_repeat_that_cluster() {
    for (id, own, begins) in [(NEW_ID, started(1), false), (OLD_ID, with_other_id(started(1)), true)] {
        let mut situation = situation(Files::Empty, false, Some(cluster(id, &[own, started(2), started(3)])));
        situation.others = vec![listed(3)];
        assert_eq!(Waiter::new(HOLD_MS).decide(0, &situation) == Action::Begin, begins);
    }
}
