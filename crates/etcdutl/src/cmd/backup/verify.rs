//! `etcdutl backup verify`

use backup::{Catalog, Error, Mark, Span, Target};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::{Flags, printable};
use pitr::{Event, Replay, Report, Scratch};
use serde_json::json;

use super::{Backup, TIMELINE, moment, note_retired, wants_json, work};
use crate::Command;

pub static COMMAND: Command = Command {
    usage: "verify [url]",
    about: "Restores the latest state in TMPDIR, and compares all bases with the replayed log",
    flags: &[TIMELINE],
    run: Some(run),
    ..Command::DEFAULTS
};

/// If retention deletes the objects of a restore this many times in a row, the operator's restore would fail too.
const RESTORE_ATTEMPTS: u32 = 3;

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, url) = &super::locate(flags, args)?;
    let is_json = wants_json(flags)?;
    let mut backup = Backup::open(flags, url)?;
    let timeline = flags.changed("timeline").then(|| flags.uint("timeline"));
    if let Some(timeline) = timeline {
        warn_if_superseded(&backup.catalog, timeline);
        backup.catalog.restrict(timeline);
    }
    let dir = work::temporary_dir(&std::env::temp_dir())?;
    let scratch = work::scratch(dir.path().join("db"));

    // The restore goes first, because retention may delete its base during the long replay.
    let restored = restore_beside_retention(&mut backup, timeline, &scratch)?;
    let Report { bases, entries, problems, retired } =
        pitr::verify(backup.archive(), &backup.catalog, &scratch, &mut work::progress())?;
    note_retired(&retired);
    if backup.catalog.spans.is_empty() && problems.is_empty() {
        let text =
            "found no usable base; check the URL, --key-file and --timeline, or wait for the next upload";
        return Err(Failure::new(code::GENERAL, text));
    }

    let restore_problem = match &restored {
        Ok(restored) => restored.missed_mark.map(describe_loss),
        // The problems of the objects explain why nothing is left.
        Err(_) if backup.catalog.spans.is_empty() => None,
        Err(error) => Some(printable(&format!("a restore of the latest state fails: {error}"))),
    };
    let mut texts = Vec::from_iter(problems.iter().map(|problem| printable(&problem.to_string())));
    texts.extend(restore_problem.clone());
    let end = restored.as_ref().ok().map(|restored| restored.mark);
    let (reached_text, reached_json) =
        restored.ok().map(|restored| moment::describe(&restored.span, restored.mark)).unzip();
    if is_json {
        let json = json!({
            "bases": bases,
            "entries": entries,
            "problems": texts,
            "retired_timelines": retired,
            "reached": reached_json,
        });
        println!("{json}");
    } else {
        println!("checked bases: {bases}, replayed entries: {entries}");
        if let Some(reached) = &reached_text {
            println!("a restore reaches {reached}");
        }
        texts.iter().for_each(|problem| println!("problem: {problem}"));
        // A backup whose uploads have stopped looks like that of an idle cluster.
        if let Some(end) = end.filter(|_| texts.is_empty()) {
            println!("no problems found up to revision {} of {}", end.revision, moment::utc(end.time_ms));
        }
    }

    match restore_problem {
        None if problems.is_empty() => Ok(()),
        Some(problem) if problems.iter().all(Error::is_stray) => Err(backup.ask(format!(
            "{problem}\nIf the cluster still runs, save a snapshot now, and run 'etcdctl diagnostic'."
        ))),
        _ => Err(Failure::new(code::GENERAL, advise(&problems))),
    }
}

/// Warns if the cluster seems to write to another timeline, so that a scheduled check no longer covers new data.
fn warn_if_superseded(catalog: &Catalog, timeline: u64) {
    let is_readable = |number: u64| catalog.spans.iter().any(|span| span.timeline == number);
    let newest = catalog.names.iter().map(|name| name.timeline()).max();
    let current = match newest {
        // Its times are unknown, for example because it needs another key.
        Some(newest) if !is_readable(newest) => Some(newest),
        // The highest number may belong to a clone that has stopped.
        _ => catalog
            .spans
            .iter()
            .max_by_key(|span| (span.last.time_ms, span.timeline))
            .map(|span| span.timeline),
    };

    if let Some(current) = current.filter(|current| *current != timeline && is_readable(timeline)) {
        eprintln!(
            "Warning: timeline {timeline} seems to have ended, because timeline {current} has later data, which this \
             command does not check. See 'etcdutl backup list', and change or omit --timeline."
        );
    }
}

/// The result of a trial restore.
struct Restored {
    span: Span,
    mark: Mark,
    /// See [`Replay::missed_mark`].
    missed_mark: Option<Mark>,
}

/// Returns the result of [`restore_latest`], and lists the backup again, because retention goes on meanwhile.
fn restore_beside_retention(
    backup: &mut Backup,
    timeline: Option<u64>,
    scratch: &Scratch,
) -> Result<Result<Restored, Error>, Error> {
    let mut attempts_left = RESTORE_ATTEMPTS;
    loop {
        let restored = restore_latest(backup, timeline, scratch);
        let is_overtaken = match &restored {
            Ok(_) => false,
            // Retention can also delete the bases between their listing and their reading.
            Err(_) if backup.catalog.spans.is_empty() => true,
            Err(error) => backup.catalog.has_retired(backup.archive(), error)?,
        };
        backup.catalog = Catalog::read(backup.archive())?;
        if let Some(timeline) = timeline {
            backup.catalog.restrict(timeline);
        }

        attempts_left -= 1;
        let is_settled = !is_overtaken && !backup.catalog.spans.is_empty();
        if is_settled || attempts_left == 0 {
            return Ok(restored);
        }
    }
}

/// Selects and builds the state that `backup restore` gives by default.
fn restore_latest(backup: &Backup, timeline: Option<u64>, scratch: &Scratch) -> Result<Restored, Error> {
    let span = backup.catalog.select(timeline, Target::Latest)?;
    // `pitr::verify` compares all bases, and reports what these warnings would.
    let mut progress = work::progress();
    let mut observer = |event: Event<'_>| {
        if !matches!(event, Event::Diverged(..) | Event::SkippedBase(_)) {
            progress(event);
        }
    };
    let replay = Replay::without_cross_check(backup.archive(), span, Target::Latest, scratch, &mut observer)?;
    let restored = Restored { span: span.clone(), mark: replay.mark(), missed_mark: replay.missed_mark() };
    replay.finish()?;
    Ok(restored)
}

fn describe_loss(missed: Mark) -> String {
    format!(
        "a restore may lose writes: the cluster had revision {} at index {} ({}), but a replay of the backup gives another revision",
        missed.revision,
        missed.index,
        moment::utc(missed.time_ms)
    )
}

fn advise(problems: &[Error]) -> &'static str {
    if problems.iter().all(|problem| matches!(problem, Error::Unreadable { .. } | Error::Archived(_))) {
        "the backup could not be checked completely; check --key-file, the storage classes and the version of etcdutl"
    } else if problems.iter().all(Error::is_stray) {
        "the backup is whole; move the foreign objects out of it"
    } else {
        "the backup has problems; save a snapshot now, and see 'etcdutl backup list' for what remains"
    }
}
