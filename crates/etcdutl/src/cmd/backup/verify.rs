//! `etcdutl backup verify`

use backup::{Error, Report};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::{Flags, printable};
use serde_json::json;

use super::{Backup, TIMELINE, note_retired, wants_json, work};
use crate::Command;

pub static COMMAND: Command = Command {
    usage: "verify <url>",
    about: "Replays the whole backup in TMPDIR and compares the results with its bases",
    flags: &[TIMELINE],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [url] = args else { return Err(Failure::args("backup verify requires the URL of the backup")) };
    let (is_json, mut backup) = (wants_json(flags)?, Backup::open(flags, url)?);
    if flags.changed("timeline") {
        backup.catalog.restrict(flags.uint("timeline"));
    }
    let dir = work::temporary_dir(&std::env::temp_dir())?;
    let scratch = work::scratch(dir.path().join("db"));
    let Report { bases, entries, problems, retired } =
        backup::verify(backup.archive(), &backup.catalog, &scratch, &mut work::progress())?;
    note_retired(&retired);
    if bases == 0 && problems.is_empty() {
        let text =
            "found no usable base; check the URL, --key-file and --timeline, or wait for the next upload";
        return Err(Failure::new(code::GENERAL, text));
    }
    let text = match problems
        .iter()
        .all(|problem| matches!(problem, Error::Unreadable { .. } | Error::Archived(_)))
    {
        true => {
            "the backup could not be checked completely; check --key-file, the storage classes and the version of etcdutl"
        }
        false if problems.iter().all(Error::is_stray) => {
            "the backup is whole; move the foreign objects out of it"
        }
        false => {
            "the backup has problems; save a snapshot now, and see 'etcdutl backup list' for what remains"
        }
    };
    let problems = Vec::from_iter(problems.iter().map(|problem| printable(&problem.to_string())));
    if is_json {
        println!(
            "{}",
            json!({"bases": bases, "entries": entries, "problems": problems, "retired_timelines": retired})
        );
    } else {
        println!("checked bases: {bases}, replayed entries: {entries}");
        problems.iter().for_each(|problem| println!("problem: {problem}"));
        if problems.is_empty() {
            println!("no problems found");
        }
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(code::GENERAL, text)) }
}
