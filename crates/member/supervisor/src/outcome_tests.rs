//! Fills the table `outcomes.txt` through the deciders.

use engine::end_reason::{End, Failure, Fatal};
use lifecycle::wait::{Action, Files, Situation, Waiter};
use lifecycle::{Event, RepairFailure, Step, Table};
use membership::rescue::Approval;
use membership::{Answer, Answers, History, List, Report, Running, State};
use replica::{DataDirError, Finding};
use settings::Config;
use start::Error;

use crate::steps::{event_of_run, event_of_start, flags_of};

const FLAGS: [&str; 6] = ["", "R", "B", "RB", "M", "RM"];
const OTHERS: [&str; 3] = ["alone", "healthy", "down"];

/// How a finding shows.
#[derive(Clone, Copy)]
enum Symptom {
    Start(fn() -> Error),
    Run(fn() -> End),
    /// An earlier process has marked the database as damaged.
    Marker,
    /// A comparison finds the database damaged, and the others can spare the member.
    Comparison,
    /// Only a member with a members file looks for this.
    Moved,
    Unmounted,
}

fn failed(error: &dyn replica::Classify) -> End {
    let failure = Failure::new(None, None);
    failure.set("failed", error);
    End::Failed(failure.get().unwrap().clone())
}

fn contradicted(finding: Finding) -> End {
    let failure = Failure::new(None, None);
    failure.contradict(finding);
    End::Failed(failure.get().unwrap().clone())
}

fn full_disk() -> std::io::Error {
    std::io::ErrorKind::StorageFull.into()
}

fn newer_version() -> DataDirError {
    store::Error::UnsupportedStorageVersion(store::Version::V3_7).into()
}

const CASES: [(&str, Symptom); 21] = [
    ("start: damaged database", Symptom::Start(|| DataDirError::DamagedDatabase("".into()).into())),
    ("start: marked as damaged", Symptom::Marker),
    ("start: newer version", Symptom::Start(|| newer_version().into())),
    ("start: damaged log", Symptom::Start(|| DataDirError::DamagedLog("".into()).into())),
    ("start: false members", Symptom::Start(|| DataDirError::FalseMembers("".into()).into())),
    ("start: unfinished rescue", Symptom::Start(|| DataDirError::Damaged("".into()).into())),
    ("start: keys of v2", Symptom::Start(|| DataDirError::V2Keys.into())),
    ("start: full disk", Symptom::Start(|| DataDirError::Disk(String::new(), full_disk()).into())),
    ("start: other peer URLs", Symptom::Moved),
    ("start: volume not mounted", Symptom::Unmounted),
    ("run: initial check fails", Symptom::Run(|| End::Inconsistent(String::new()))),
    ("run: comparison fails", Symptom::Comparison),
    ("run: damaged page", Symptom::Run(|| failed(&backend::Error::Damaged { page: 2, what: "" }))),
    ("run: failed write", Symptom::Run(|| failed(&full_disk()))),
    ("run: panic", Symptom::Run(|| End::Failed(Fatal::new("panicked", "", None)))),
    ("run: older copy", Symptom::Run(|| contradicted(Finding::LeaderExpectsEntries))),
    ("run: leader lacks entries", Symptom::Run(|| contradicted(Finding::OtherHistory))),
    ("run: old cluster runs", Symptom::Run(|| contradicted(Finding::OldClusterRuns))),
    ("run: false members", Symptom::Run(|| contradicted(Finding::FalseMembers))),
    ("run: second cluster", Symptom::Run(|| contradicted(Finding::SecondCluster))),
    ("run: removed", Symptom::Run(|| End::Removed)),
];

/// Returns the result of a wait. A healthy leader removes the member if that asks for it.
fn wait(finding: Finding, repairs: bool, others: &str) -> &'static str {
    let count = if others == "alone" { 1 } else { 3 };
    let lines = (1..=count).map(|id| format!("m{id}=http://m{id}:2380\n"));
    let list = List::parse(String::from_iter(lines).into()).unwrap();
    let decide = |is_removed: bool| {
        let answer = |(id, listed): (u64, &membership::Listed)| {
            let running = Running {
                cluster: 7,
                id,
                leader: 2,
                log_end: (2, 90),
                terms: vec![(2, 10)],
                members: Vec::from_iter((!is_removed).then(|| store::Member { id: 1, ..Default::default() })),
                removed: Vec::from_iter(is_removed.then_some(1)),
                ..Running::default()
            };
            let (name, list) = (listed.name.clone(), Some(list.to_string()));
            let report = Report { name, list, state: State::Runs(running), bootstrap: None };
            let answer =
                if others == "down" { Answer::Silent(String::new()) } else { Answer::Report(report) };
            (listed.peer_urls.clone(), answer)
        };
        let history = History { id: Some(1), cluster: Some(7), committed: (2, 40), ..History::default() };
        let situation = Situation {
            name: "m1".into(),
            peer_urls: vec!["http://m1:2380".into()],
            repairs,
            files: Files::Unusable(finding, history),
            list: Some(Ok(list.clone())),
            approval: Some(Ok(Approval::default())),
            answers: Answers((2..).zip(&list.entries()[1..]).map(answer).collect()),
            ..Situation::default()
        };
        Waiter::new(membership::HOLD_MS).decide(0, &situation)
    };

    match decide(finding == Finding::Removed) {
        Action::Wait(_) | Action::WaitAndShowError(_) => "wait",
        Action::PreviewSalvage => "offer",
        Action::SetAside(1) => "replace",
        Action::AskForReplacement { id: 1, .. } if decide(true) == Action::SetAside(1) => "replace",
        action => panic!("{action:?}"),
    }
}

/// Executes the steps of the table as [`crate::steps::live`] does, without I/O.
fn outcome(symptom: Symptom, flags: &str, others: &str) -> Vec<&'static str> {
    let members_file = if flags.contains('M') { "members".into() } else { String::new() };
    let mut config = Config { members_file, auto_bootstrap: flags.contains('B'), ..Config::default() };
    config.auto_repair = flags.contains('R');
    let attempt = match others {
        "alone" => Err(RepairFailure::Hopeless),
        "healthy" => Ok(()),
        _ => Err(RepairFailure::NoCopy),
    };

    let mut table = Table::new(flags_of(&config));
    let mut needs_copy = matches!(symptom, Symptom::Marker);
    let mut done = Vec::new();
    let end = |done: Vec<_>, last: &[_]| [&done[..], last].concat();
    let mut now_ms = 0;
    let mut step = Step::Inspect;
    loop {
        let event = match (step, symptom) {
            (Step::Inspect, Symptom::Unmounted) => Event::Unmounted,
            (Step::Inspect, _) => Event::Inspected { needs_copy },
            (Step::Repair(_), _) if attempt.is_ok() => return end(done, &["repair", "serve"]),
            (Step::Repair(3_600_000..), _) => return end(done, &["retry"]),
            (Step::Repair(at_ms), _) => {
                now_ms = at_ms;
                Event::Repaired(attempt)
            }
            (Step::Start, Symptom::Start(error)) => event_of_start(&error()),
            (Step::Start, Symptom::Moved) if flags.contains('M') => {
                event_of_start(&Error::Moved { advertised: String::new(), stored: String::new() })
            }
            (Step::Start, Symptom::Run(ended)) => {
                done.push("serve");
                needs_copy |= matches!(ended(), End::Failed(fatal) if fatal.is_damaged_database());
                event_of_run(&ended(), 0, false).unwrap()
            }
            (Step::Start, Symptom::Comparison) if config.auto_repair && others == "healthy" => {
                done.push("serve");
                Event::StoppedForRepair
            }
            (Step::Start, _) => return end(done, &["serve"]),
            (Step::Wait(finding), _) => return end(done, &[wait(finding, config.auto_repair, others)]),
            (Step::Exit, _) => return end(done, &["exit"]),
            (Step::RetryStart | Step::Recover, _) => panic!("{step:?}"),
        };
        step = table.decide(now_ms, event);
        if matches!(event, Event::Repaired(_)) && !matches!(step, Step::Repair(_)) {
            done.push("try");
        }
    }
}

#[test]
fn deciders_give_the_recorded_outcomes() {
    let mut table = format!("{:25} | others  | no flag | {}\n", "case", FLAGS[1..].join(" | "));
    for (name, symptom) in CASES {
        for others in OTHERS {
            let cells = FLAGS.map(|flags| outcome(symptom, flags, others).join(" "));
            table += &format!("{name:25} | {others:7} | {}\n", cells.join(" | "));
        }
    }
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let recorded = include_str!("../tests/outcomes.txt");
    assert!(words(recorded).contains(&words(&table)), "the outcomes are now:\n{table}");
}
