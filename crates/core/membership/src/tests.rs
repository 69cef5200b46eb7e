//! Tests of the decisions, on views that differ from a healthy cluster in one way.

use std::path::Path;

use disk::{Disk, MemDisk, Open};
use store::Member;

use super::*;

fn urls(id: u64) -> Vec<String> {
    vec![format!("http://m{id}:2380")]
}

fn list(ids: &[u64]) -> List {
    List::parse(Vec::from_iter(ids.iter().map(|id| format!("m{id}={}", urls(*id)[0]))).join("\n").into())
        .unwrap()
}

#[test]
fn permission_to_bootstrap_ends_at_the_date_in_the_file() {
    const DAY_S: u64 = 24 * 3600;
    let with = |comment: &str| List::parse(format!("m1=http://m1:2380 {comment}\r\n").into()).unwrap();
    for comment in [
        &List::bootstrap_line(2 * DAY_S),
        "#Bootstrap-Until = \"1970-01-02\"",
        "# bootstrap-until: 1970-01-03T01:00:00+01:00",
        "## bootstrapUntil: 1970-01-03T00:00:00+0000 # the day of the installation",
        "# bootstrap until 1970-01-02 18:00\n# bootstrap_until is the day of the installation",
    ] {
        assert_eq!(with(comment).forbids_bootstrap(2 * DAY_S - 1), None, "{comment}");
        let reason = with(comment).forbids_bootstrap(2 * DAY_S).unwrap();
        assert!(reason.contains("write '# bootstrap-until: 1970-01-05T00:00:00Z'"), "{reason}");
        assert_eq!(with(comment).to_string(), "m1=http://m1:2380");
    }
    assert_eq!(with("# no date").forbids_bootstrap(u64::from(u32::MAX)), None);
    assert!(
        with("# bootstrap-until: soon").forbids_bootstrap(0).unwrap().contains("neither a date nor a time")
    );
}

/// Member 1 leads the healthy `voters`. All others of `listed` are empty.
fn view(voters: &[u64], listed: &[u64]) -> View {
    let answer = |&id: &u64| {
        let running = Running { cluster: 9, id, leader: 1, applied: 5000, ..Running::default() };
        let state = if voters.contains(&id) { State::Runs(running) } else { State::Empty };
        (
            urls(id),
            Answer::Report(Report {
                name: format!("m{id}"),
                list: Some(list(listed).to_string()),
                state,
                bootstrap: None,
            }),
        )
    };
    let member = |&id: &u64| Member { id, name: format!("m{id}"), peer_urls: urls(id), ..Member::default() };
    View {
        own: 1,
        cluster: 9,
        began_empty: false,
        term: 2,
        commit: 5000,
        learners_max: 1,
        list: list(listed),
        members: voters.iter().map(member).collect(),
        connected: voters.iter().copied().collect(),
        answers: Answers(voters.iter().chain(listed).map(answer).collect()),
    }
}

impl View {
    fn with(mut self, id: u64, change: impl FnOnce(&mut Report)) -> View {
        let Some(Answer::Report(report)) = self.answers.0.get_mut(&urls(id)) else { panic!("no report") };
        change(report);
        self
    }

    fn with_running(self, id: u64, change: impl FnOnce(&mut Running)) -> View {
        self.with(id, |report| match &mut report.state {
            State::Runs(running) => change(running),
            _ => panic!("it does not run"),
        })
    }

    fn answering(mut self, id: u64, answer: Answer) -> View {
        self.answers.0.insert(urls(id), answer);
        self
    }

    fn silent(mut self, id: u64) -> View {
        self.connected.remove(&id);
        self.answering(id, Answer::Silent(String::new()))
    }

    fn wiped(mut self, id: u64) -> View {
        self.connected.remove(&id);
        self.with(id, |report| report.state = State::Empty)
    }

    fn unusable(self, id: u64, replace: Option<u64>) -> View {
        self.wiped(id).with(id, |report| report.state = State::Unusable { reason: String::new(), replace })
    }

    fn learner(mut self, id: u64) -> View {
        self.members.iter_mut().for_each(|member| member.is_learner |= member.id == id);
        self
    }
}

/// Returns the first change within 40 s and its second, or what the leader then waits for.
fn run(reconciler: &mut Reconciler, start: u64, view: &View) -> Result<(u64, Step), Cause> {
    for second in 0.. {
        match reconciler.decide((start + second) * 1000, view) {
            Step::Wait(wait) if second == 40 => return Err(wait.cause),
            Step::Wait(_) => {}
            step => return Ok((second, step)),
        }
    }
    unreachable!()
}

#[test]
fn table_acts_only_on_evidence() {
    let three = || view(&[1, 2, 3], &[1, 2, 3]);
    let silent = || Err(Cause::Silent(String::new()));
    let stale = |report: &mut Report| report.list = Some(list(&[7]).to_string());
    let with_quotas = |leader, learner, size| {
        let view = three().learner(3).with_running(3, |running| running.quota_bytes = learner);
        view.with_running(1, |running| (running.quota_bytes, running.in_use_bytes) = (leader, size))
    };
    let rows = [
        (three(), Ok((0, Step::Rest))),
        (view(&[1], &[1, 2, 3]), Ok((0, Step::Add(list(&[2]).entries()[0].clone())))),
        (view(&[1], &[1, 2]).silent(2), silent()),
        (view(&[1], &[1, 2]).with(2, stale), Err(Cause::OtherList)),
        (view(&[1, 2], &[1, 2, 3]).learner(2).silent(2), silent()),
        (three().learner(3), Ok((0, Step::Promote(3)))),
        (three().learner(3).with_running(3, |running| running.applied = 1), Err(Cause::CatchingUp)),
        (with_quotas(Some(9000), Some(1000), 800), Err(Cause::SmallQuota)),
        (with_quotas(None, Some(1000), 5000), Err(Cause::SmallQuota)),
        (with_quotas(Some(9000), Some(1000), 799), Ok((0, Step::Promote(3)))),
        (with_quotas(Some(1000), Some(1000), 5000), Ok((0, Step::Promote(3)))),
        (with_quotas(Some(1000), None, 5000), Ok((0, Step::Promote(3)))),
        (three().wiped(3), Ok((30, Step::Remove(3, Removal::Empty)))),
        (three().unusable(3, Some(3)), Ok((30, Step::Remove(3, Removal::Unusable)))),
        (three().unusable(3, Some(4)), Err(Cause::Replaceable)),
        (three().unusable(3, None), Err(Cause::Unusable(String::new()))),
        (
            three().unusable(3, Some(3)).with_running(2, |running| running.data = Data::Damaged),
            Err(Cause::Replaceable),
        ),
        (
            view(&[1, 2, 3, 4], &[1, 2, 3]).learner(4).unusable(3, Some(3)),
            Ok((30, Step::Remove(4, Removal::Omitted))),
        ),
        (three().silent(3), silent()),
        (three().with(3, |report| report.state = State::Empty), Err(Cause::Empty)),
        (three().wiped(3).with(3, |report| report.name = "m2".into()), Err(Cause::OtherMember)),
        (three().wiped(3).with(3, stale), Err(Cause::OtherList)),
        (three().wiped(3).with(3, |report| report.state = State::Incomplete), Err(Cause::Incomplete)),
        (three().wiped(3).silent(2), silent()),
        (three().wiped(3).answering(2, Answer::Unsupported), Err(Cause::Unsupported)),
        (three().wiped(3).with_running(2, |running| running.data = Data::Disputed), Err(Cause::Disputed)),
        (view(&[1, 2, 3], &[1]).silent(3), Ok((30, Step::Remove(3, Removal::Omitted)))),
        (view(&[1, 2, 3], &[1]).with(2, stale).with(3, stale), Err(Cause::OtherList)),
        (view(&[1, 2, 3], &[1, 2]).with(2, stale), Err(Cause::OtherList)),
        (view(&[1, 2, 3], &[1, 2]).silent(2), silent()),
        (view(&[1, 2, 3], &[1, 2, 4]).silent(4), silent()),
        (view(&[1, 2, 3], &[2, 3]), Ok((30, Step::HandOver(2)))),
        (
            view(&[1, 2], &[1]).with_running(1, |running| running.data = Data::Damaged),
            Err(Cause::Needed(checks::Risk::LastGoodCopy)),
        ),
    ];
    for (at, (view, expected)) in rows.into_iter().enumerate() {
        assert_eq!(run(&mut Reconciler::new(HOLD_MS), 0, &view), expected, "row {at}");
    }
}

#[test]
fn member_makes_way_for_its_namesake_only_when_it_is_down() {
    let mut moved = view(&[1, 2, 3], &[1, 2, 4]);
    moved.members[2].name = "m4".into();
    assert_eq!(run(&mut Reconciler::new(HOLD_MS), 0, &moved), Err(Cause::OtherUrls));
    assert_eq!(
        run(&mut Reconciler::new(HOLD_MS), 0, &moved.silent(3)),
        Ok((30, Step::Remove(3, Removal::Omitted)))
    );
}

#[test]
fn pause_of_the_leader_counts_as_no_evidence_and_replacements_are_rationed() {
    let mut reconciler = Reconciler::new(HOLD_MS);
    let mut view = view(&[1, 2, 3], &[1, 2, 3]).wiped(3);
    reconciler.decide(0, &view);
    for id in 3..6 {
        assert_eq!(run(&mut reconciler, id * 100, &view), Ok((30, Step::Remove(id, Removal::Empty))));
        view.members[2].id += 1;
    }
    assert_eq!(run(&mut reconciler, 600, &view), Err(Cause::OftenReplaced));
    assert!(run(&mut reconciler, 4000, &view).is_ok());
}

#[test]
fn file_may_be_saved_in_any_usual_way() {
    let text = "\u{feff}# ours\r\n m2 = http://m2:2380, # new\r\n\r\nm1=http://m1:2380";
    assert_eq!(List::parse(text.into()), Ok(list(&[1, 2])));
    assert_eq!(List::parse(text.encode_utf16().flat_map(u16::to_le_bytes).collect()), Ok(list(&[1, 2])));
    for (text, cause) in [
        ("# nobody\n", "names no member"),
        ("a=http://a:1\r\nhttp://b:1", "line 2"),
        ("a=http://a:1 b=http://b:1", "NAME=URL"),
        ("\"a=http://a:1\"", "NAME=URL"),
        ("a=http://a", "line 1"),
        ("a=http://a:1,b=http://a:1", "twice"),
    ] {
        let error = List::parse(text.into()).unwrap_err();
        assert!(error.contains(cause), "{text}: {error}");
    }
}

#[test]
fn recovery_is_offered_to_the_best_survivor_and_for_one_incident() {
    let all = [1, 2, 3, 4, 5];
    let lost = |index: u64| {
        view(&all, &all)
            .with_running(1, |running| (running.leader, running.log_end) = (0, (2, index)))
            .with_running(2, |running| (running.leader, running.log_end) = (0, (2, 10)))
            .wiped(3)
            .wiped(4)
            .wiped(5)
    };
    let cause = |view: View| rescue::survivor(&view).map(|wait| wait.cause);
    assert!(matches!(cause(lost(11)), Some(Cause::Survivor(_))));
    assert_ne!(cause(lost(11)), cause(lost(12)));
    assert_eq!(cause(lost(9)), Some(Cause::BetterSurvivor));
    assert_eq!(cause(lost(11).silent(2)), Some(Cause::Silent(String::new())));
    assert_eq!(cause(lost(11).silent(3)), Some(Cause::NeededForQuorum));
    for id in [2, 3] {
        assert_eq!(cause(lost(11).unusable(id, None)), Some(Cause::Unusable(String::new())));
    }
    let unfit = [
        lost(9).with_running(1, |running| running.removed = vec![2]),
        lost(9).with_running(2, |running| running.data = Data::Damaged),
    ];
    assert!(unfit.into_iter().all(|view| matches!(cause(view), Some(Cause::Survivor(_)))));
    assert_eq!(cause(lost(11).with_running(2, |running| running.leader = 7)), None);
}

#[test]
fn member_that_bootstraps_first_offers_no_recovery() {
    let alone = |listed: &[u64], began_empty: bool| {
        let view = view(&[1, 2, 3], listed).with_running(1, |running| running.leader = 0);
        View { began_empty, ..view.wiped(2).wiped(3) }
    };
    assert_eq!(rescue::survivor(&alone(&[1, 2, 3], true)), None);

    // In these cases, the empty members cannot start by themselves.
    let mut has_run = alone(&[1, 2, 3], true);
    has_run.members.iter_mut().for_each(|member| member.client_urls = urls(9));
    let (restored, other_list) = (alone(&[1, 2, 3], false), alone(&[1, 2, 3, 4], true));
    for view in [has_run, restored, other_list] {
        assert!(matches!(rescue::survivor(&view), Some(Wait { cause: Cause::Survivor(_), .. })));
    }
}

#[test]
fn only_the_first_of_empty_members_restores() {
    let restores = |name: &str, view: View| {
        rescue::restorer(&view.list) == name && rescue::not_empty(name, &view.list, &view.answers).is_none()
    };
    assert!(restores("m1", view(&[], &[1, 2, 3])));
    assert!(!restores("m2", view(&[], &[1, 2, 3])));
    assert!(!restores("m1", view(&[3], &[1, 2, 3])));
    assert!(!restores("m1", view(&[], &[1, 2, 3]).silent(3)));
    assert!(rescue::Approval::parse("restore-after-timeline-1 --data-dir=/".into()).is_err());
}

#[test]
fn crash_leaves_all_files_in_place_or_all_aside() {
    let (data_dir, wal_dir) = (Path::new("/d"), Path::new("/w"));
    let old = ["/d/member/snap/db", "/w/0.wal", "/w/1.wal"];
    let kept = ["/d/removed-a/member/snap/db", "/w/removed-a/0.wal", "/w/removed-a/1.wal"];
    for (op, seed) in (0..30).flat_map(|op| (0..8).map(move |seed| (op, seed))) {
        let disk = MemDisk::new(0);
        for path in old.map(Path::new) {
            disk::create_dir_synced(&disk, disk::parent(path), 0o700).unwrap();
            disk.open(path, Open::create(0o600)).unwrap();
            disk.sync_dir(disk::parent(path)).unwrap();
        }
        disk.crash_at_op(disk.ops() + op);
        let is_done = rejoin::set_aside(&disk, data_dir, wal_dir, 10).is_ok();
        let disk = disk.crash(seed);
        rejoin::finish(&disk, data_dir, wal_dir).unwrap();
        let found = [old, kept].map(|paths| paths.iter().filter(|path| disk.exists(Path::new(path))).count());
        assert!(found == [0, 3] || found == [3, 0] && !is_done, "operation {op}, seed {seed}: {found:?}");
    }
}
