//! Tests of the rows, for the member m1.

use membership::{Answer, Answers, Bootstrap, HOLD_MS, History, Report, Running, State};
use replica::Finding;
use replica::bootstrap::Beginning;

use self::Expected::{Asks, Does, Waits};
use super::*;

enum Expected {
    Does(Action),
    /// The reason, which the operator reads, has this part.
    Waits(&'static str),
    /// It asks for the replacement of member 1.
    Asks,
}

fn urls(id: u64) -> Vec<String> {
    vec![format!("http://m{id}:2380")]
}

fn list(ids: &[u64]) -> List {
    let lines = ids.iter().map(|id| format!("m{id}={}\n", urls(*id)[0]));
    List::parse(String::from_iter(lines).into()).unwrap()
}

fn join(id: u64) -> Expected {
    Does(Action::Join { cluster: 7, id, members: vec![member(id, false)] })
}

fn member(id: u64, has_run: bool) -> Member {
    let client_urls = if has_run { urls(9) } else { Vec::new() };
    Member { id, name: "m1".into(), peer_urls: urls(1), client_urls, ..Member::default() }
}

fn answer(state: State, bootstrap: Option<Bootstrap>) -> Answer {
    Answer::Report(Report { name: String::new(), list: None, state, bootstrap })
}

fn empty(cluster: u64) -> Answer {
    answer(State::Empty, Some(Bootstrap::Ready(cluster)))
}

fn silent() -> Answer {
    Answer::Silent("down".into())
}

/// A member of cluster 7 without a members file, which lists m1 as `id`.
fn runs(id: u64, has_run: bool, began_empty: bool) -> Answer {
    let beginning = Beginning { origin: began_empty.then(|| wal::origin::EMPTY.into()), first_request: None };
    answer(
        State::Runs(Running {
            cluster: 7,
            members: vec![member(id, has_run)],
            beginning,
            ..Running::default()
        }),
        None,
    )
}

/// The leader of cluster 7, whose log has term 2 from entry 10, and term 3 from 50 to 90.
fn leader(change: impl FnOnce(&mut Running)) -> Answer {
    let mut running = Running {
        cluster: 7,
        id: 2,
        leader: 2,
        log_end: (3, 90),
        terms: vec![(2, 10), (3, 50)],
        members: vec![member(1, true)],
        ..Running::default()
    };
    change(&mut running);
    answer(State::Runs(running), None)
}

fn unusable(finding: Finding) -> Files {
    let beginning = Beginning { origin: None, first_request: Some(5) };
    Files::Unusable(finding, History { id: Some(1), cluster: Some(7), beginning, committed: (2, 40) })
}

/// The answers are those of m2, m3 and so on.
fn situation(files: Files, answers: &[Answer]) -> Situation {
    let list = list(&Vec::from_iter(1..=answers.len() as u64 + 1));
    let sign = |(id, mut answer): (u64, Answer)| {
        if let Answer::Report(report) = &mut answer {
            report.name = format!("m{id}");
            report.list = Some(list.to_string());
        }
        (urls(id), answer)
    };
    Situation {
        name: "m1".into(),
        files,
        answers: Answers((2..).zip(answers.to_vec()).map(sign).collect()),
        others: list.entries()[1..].to_vec(),
        list: Some(Ok(list)),
        approval: Some(Ok(Approval::default())),
        new_cluster: Some(NewCluster { id: 7, own: member(1, false) }),
        ..Situation::default()
    }
}

#[track_caller]
fn expect(situation: &Situation, expected: Expected) {
    match (Waiter::new(HOLD_MS).decide(0, situation), expected) {
        (action, Does(expected)) => assert_eq!(action, expected),
        (Action::Wait(reason) | Action::WaitAndShowError(reason), Waits(part)) => {
            assert!(reason.contains(part), "{reason} lacks {part}")
        }
        (Action::AskForReplacement { id, .. }, Asks) => assert_eq!(id, 1),
        (action, Waits(_) | Asks) => panic!("{action:?} is not expected"),
    }
}

#[test]
fn answer_counts_only_for_the_member_that_gave_it() {
    for (sender, answer, expected) in [
        ("m2", empty(7), Does(Action::Begin)),
        ("m3", empty(7), Waits("m2 is not ready: m3 answers at its address")),
        ("m3", runs(1, false, true), Waits("m2 is not ready")),
        ("m3", runs(1, true, true), Waits("has run before in the cluster of m3")),
        ("", runs(1, false, true), Does(Action::Begin)),
    ] {
        let mut situation = situation(Files::Empty, &[answer]);
        let Some(Answer::Report(report)) = situation.answers.0.get_mut(&urls(2)) else { panic!("no report") };
        report.name = sender.into();
        expect(&situation, expected);
    }
}

#[test]
fn cluster_is_bootstrapped_only_if_nobody_knows_of_another() {
    let foreign = answer(
        State::Runs(Running { cluster: 8, members: vec![Member::default()], ..Running::default() }),
        None,
    );
    for (blocker, answers, expected) in [
        (None, [empty(7), empty(7)], Does(Action::Begin)),
        (Some("backup"), [empty(7), empty(7)], Waits("backup")),
        (Some("backup"), [empty(7), silent()], Waits("may be the best copy")),
        (None, [empty(7), silent()], Waits("is not ready")),
        (None, [empty(7), empty(8)], Waits("another initial-cluster")),
        (None, [empty(7), foreign], Waits("member add")),
        (None, [runs(1, false, true), empty(7)], Does(Action::Begin)),
        (None, [runs(1, false, true), silent()], Waits("is not ready")),
        (Some("backup"), [runs(1, false, true), silent()], Waits("backup")),
        (None, [runs(1, false, false), empty(7)], join(1)),
        (None, [runs(1, false, true), runs(1, true, true)], Waits("member replace")),
        (Some("backup"), [runs(1, true, true), runs(5, false, true)], join(5)),
    ] {
        let blocker = blocker.map(|text| Blocker::Lasting(text.into()));
        expect(&Situation { blocker, ..situation(Files::Empty, &answers) }, expected);
    }
}

#[test]
fn unusable_member_prevents_a_bootstrap_a_restore_and_the_salvage_of_another() {
    let with_backup = |answers: &[Answer]| Situation {
        blocker: Some(Blocker::Lasting("backup".into())),
        backup: Some(Restorable { url: "file:///b".into(), timeline: 1 }),
        ..situation(Files::Empty, answers)
    };
    expect(&with_backup(&[empty(7), empty(7)]), Waits("restore-after-timeline-1"));

    for finding in [Finding::DamagedDatabase, Finding::Unmounted, Finding::Removed] {
        let answers = [empty(7), Answer::Report(situation(unusable(finding), &[]).report(Some(3)))];
        expect(&situation(Files::Empty, &answers), Waits("m3 is not ready"));
        expect(&with_backup(&answers), Waits("m3 may have a better copy"));
        expect(&situation(unusable(Finding::DamagedLog), &answers), Waits("only a leader"));
    }
}

#[test]
fn files_make_way_only_for_a_cluster_that_continues_their_history() {
    const KEPT: Expected = Waits("neither repaired nor replaced");
    let removing = || leader(|leader| leader.removed = vec![1]);
    for (finding, answer, expected) in [
        (Finding::DamagedLog, leader(|_| ()), Asks),
        (Finding::LeaderExpectsEntries, leader(|leader| leader.terms = vec![(3, 60)]), Asks),
        (Finding::DamagedLog, removing(), Does(Action::SetAside(1))),
        (Finding::DamagedLog, silent(), Waits("only a leader")),
        (Finding::DamagedLog, leader(|leader| leader.leader = 0), Waits("only a leader")),
        (Finding::DamagedLog, leader(|leader| leader.cluster = 8), Waits("only a leader")),
        (Finding::DamagedLog, leader(|leader| leader.log_end = (2, 39)), KEPT),
        (Finding::DamagedLog, leader(|leader| leader.log_end = (1, 90)), KEPT),
        (Finding::DamagedLog, leader(|leader| leader.terms = vec![(2, 10), (3, 40)]), KEPT),
        (Finding::DamagedLog, leader(|leader| leader.beginning.first_request = Some(6)), KEPT),
        (Finding::Conflict, removing(), KEPT),
        (Finding::Unmounted, removing(), Waits("mount it")),
        (Finding::Refused, removing(), Waits("says what to do")),
    ] {
        expect(&situation(unusable(finding), &[answer]), expected);
    }
    let lacks_space = Some("make room".into());
    expect(
        &Situation { lacks_space, ..situation(unusable(Finding::DamagedLog), &[leader(|_| ())]) },
        Waits("make room"),
    );
}

#[test]
fn removed_member_needs_the_word_of_its_own_cluster() {
    // The leader need not be listed.
    let confirmed = |cluster, id| {
        let follower =
            leader(|running| (running.cluster, running.leader, running.removed) = (cluster, 9, vec![id]));
        situation(unusable(Finding::Removed), &[follower])
    };
    expect(&confirmed(7, 1), Does(Action::SetAside(1)));
    expect(&confirmed(8, 1), Waits("no listed member"));
    expect(&confirmed(7, 4), Waits("no listed member"));
    expect(&Situation { list: Some(Ok(list(&[2]))), ..confirmed(7, 1) }, Waits("does not list m1"));
    expect(&Situation { list: Some(Ok(list(&[1, 2, 3]))), ..confirmed(7, 1) }, Waits("another list"));
}

#[test]
fn conflict_is_remembered_after_the_leader_has_overtaken_the_member() {
    let mut waiter = Waiter::new(HOLD_MS);
    for last_index in [39, 45] {
        let answer = leader(|leader| leader.log_end = (2, last_index));
        assert!(matches!(
            waiter.decide(0, &situation(unusable(Finding::DamagedLog), &[answer])),
            Action::Wait(_)
        ));
    }
}

#[test]
fn repair_goes_first_when_the_others_return() {
    for repairs in [false, true] {
        let mut waiter = Waiter::new(HOLD_MS);
        let mut decide = |now_ms, answer| {
            waiter.decide(
                now_ms,
                &Situation { repairs, ..situation(unusable(Finding::DamagedDatabase), &[answer]) },
            )
        };
        assert!(matches!(decide(0, silent()), Action::Wait(_)));
        assert!(matches!(decide(100_000, silent()), Action::Wait(_)));
        assert_eq!(decide(101_000, leader(|_| ())) == Action::Restart, repairs);
    }
}

#[test]
fn changing_leaders_cause_no_quick_series_of_restarts() {
    let mut waiter = Waiter::new(HOLD_MS);
    let mut restarts = |now_ms, answer| {
        let situation =
            Situation { repairs: true, ..situation(unusable(Finding::DamagedDatabase), &[answer]) };
        waiter.decide(now_ms, &situation) == Action::Restart
    };
    assert!(!restarts(0, silent()));
    assert!(!restarts(HOLD_MS / 10 - 1, leader(|_| ())));
    assert!(restarts(HOLD_MS / 10, leader(|_| ())));
}

#[test]
fn only_copy_is_salvaged_after_the_approval_of_its_preview() {
    for files in [unusable(Finding::DamagedDatabase), Files::Incomplete] {
        let mut situation = situation(files, &[]);
        situation.approval = Some(Approval::parse("salvage-1".into()));
        expect(&situation, Does(Action::PreviewSalvage));
        situation.salvage = Some(Ok("salvage-2".into()));
        expect(&situation, Waits("'rescue'): salvage-2"));
        situation.salvage = Some(Ok("salvage-1".into()));
        expect(&situation, Does(Action::Salvage(Approval::parse("salvage-1".into()).unwrap())));
    }
}

#[test]
fn moved_member_needs_the_word_of_its_cluster_or_the_flag_and_the_list() {
    for (at, updates_peer_urls, answer, expected) in [
        (1, false, silent(), Waits("may be a copy")),
        (1, true, silent(), Does(Action::Restart)),
        (8, true, silent(), Waits("list its new URLs")),
        (1, false, leader(|_| ()), Does(Action::AcceptMove)),
        (8, false, leader(|_| ()), Waits("may be a copy")),
    ] {
        expect(
            &Situation {
                peer_urls: urls(at),
                updates_peer_urls,
                ..situation(unusable(Finding::Moved), &[answer])
            },
            expected,
        );
    }
}

#[test]
fn restore_code_that_arrives_with_another_list_counts_as_left_over() {
    let with_backup = |answers: &[Answer]| Situation {
        blocker: Some(Blocker::Lasting("backup".into())),
        backup: Some(Restorable { url: "file:///b".into(), timeline: 1 }),
        ..situation(Files::Empty, answers)
    };
    let approval = Approval { code: rescue::restore_code("file:///b", 1), flags: Vec::new() };
    let approve_after_offer = |answers: &[Answer]| {
        let mut waiter = Waiter::new(HOLD_MS);
        assert!(matches!(waiter.decide(0, &with_backup(&[empty(7)])), Action::Wait(_)));
        waiter.decide(1, &Situation { approval: Some(Ok(approval.clone())), ..with_backup(answers) })
    };

    assert_eq!(approve_after_offer(&[empty(7)]), Action::Restore(approval.clone(), 1));

    let action = approve_after_offer(&[empty(7), empty(7)]);
    assert!(matches!(&action, Action::Wait(reason) if reason.contains("earlier restore")), "{action:?}");
}
