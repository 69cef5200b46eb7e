//! `etcdutl backup log`. Replays the entries, because only their results show what a txn or a lease has changed.

use backup::{Mark, Target};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use cli::flag::flag;
use cli::{Failure, Flags, Kind, printable};
use mvcc::{EventBatch, EventKind};
use pitr::{Event, Replay};
use prost::Message;
use proto::mvccpb::KeyValue;

use super::{Backup, TIMELINE, moment, wants_json, work};
use crate::Command;

/// Number of keys in a line of text.
const KEYS_MAX: usize = 3;

pub static COMMAND: Command = Command {
    usage: "log [url]",
    about: "Prints which keys changed when, without their values",
    flags: &[
        flag(
            "one-history",
            Kind::Bool,
            "false",
            "ask for --timeline if the changes belong to several histories",
        ),
        flag("prefix", Kind::Text, "", "only keys with this prefix"),
        flag(
            "since",
            Kind::Text,
            "",
            "only changes from this time on, for example 15m or \"2026-03-01 17:00\"",
        ),
        TIMELINE,
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, url) = &super::locate(flags, args)?;
    let is_json = wants_json(flags)?;
    let prefix = flags.text("prefix").as_bytes();
    let since_ms = if flags.changed("since") { moment::time_ms(flags, "since")? } else { 0 };

    let backup = Backup::open(flags, url)?.usable()?;
    if flags.is_on("one-history") && !flags.changed("timeline") {
        backup.catalog.check_one_history(since_ms).map_err(|error| backup.ask(error))?;
    }

    let mut spans = backup.catalog.spans.clone();
    spans.retain(|span| !flags.changed("timeline") || span.timeline == flags.uint("timeline"));
    if spans.is_empty() {
        return Err(Failure::args("no such timeline; see 'etcdutl backup list'"));
    }
    let last_ms = spans.iter().map(|span| span.last.time_ms).max();
    if let Some(last_ms) = last_ms
        && last_ms < since_ms
    {
        eprintln!("The backup has no changes after {}; give an earlier --since.", moment::utc(last_ms));
    }

    let dir = work::temporary_dir(&std::env::temp_dir())?;
    let scratch = work::scratch(dir.path().join("db"));
    let start = Target::TimeMs(since_ms.saturating_sub(1));
    for span in spans.iter().filter(|span| span.last.time_ms >= since_ms) {
        let replay_to = |start| {
            Replay::without_cross_check(backup.archive(), span, start, &scratch, &mut work::progress())
        };
        let first = Target::Index(span.first.index);
        let mut replay = match replay_to(if since_ms <= span.first.time_ms { first } else { start }) {
            // After a wrong clock, the time may not be covered. Printing too many changes is better than none.
            Err(backup::Error::NotCovered(_)) => replay_to(first)?,
            replay => replay?,
        };
        // The file stays open. Its name must go now, because a closed pipe ends the process without cleanup.
        std::fs::remove_file(&scratch.path)?;

        if !is_json {
            println!("Changes after {}:", moment::describe(span, replay.mark()).0);
        }

        replay.advance(Target::Latest, &mut |event| {
            if let Event::Changed(mark, batch, store) = event {
                print(span.timeline, mark, batch, store, prefix, is_json);
            }
        })?;
    }
    Ok(())
}

/// Prints one line for the puts of a revision, and one for its deletes.
fn print(timeline: u64, mark: Mark, batch: &EventBatch, store: &store::Store, prefix: &[u8], is_json: bool) {
    for (kind, name) in [(EventKind::Put, "put"), (EventKind::Delete, "delete")] {
        let events =
            batch.events().iter().filter(|event| event.kind == kind && event.key.starts_with(prefix));
        let keys = Vec::from_iter(events.clone().map(|event| &event.key));
        if keys.is_empty() {
            continue;
        }

        if is_json {
            let mut json = moment::to_json(mark);
            json["timeline"] = timeline.into();
            json["kind"] = name.into();
            json["keys"] = keys.iter().map(|key| STANDARD.encode(key)).collect();

            let mut terminating = Vec::new();
            for kv in events.flat_map(|event| KeyValue::decode(event.record.clone())) {
                let previous = || store::range::previous_value(store.reader().kv(), &kv);
                if kubernetes::is_terminating(&kv.value) {
                    terminating.push(STANDARD.encode(&kv.key));
                } else if let Some(edit) = kubernetes::Edit::find(&kv.key, &kv.value, previous) {
                    json["edits"][STANDARD.encode(&kv.key)] = serde_json::json!(edit);
                }
            }
            if !terminating.is_empty() {
                json["terminating"] = terminating.into();
            }

            println!("{json}");
        } else {
            let mut shown = Vec::from_iter(keys.iter().take(KEYS_MAX).map(golang::quote));
            if keys.len() > KEYS_MAX {
                shown.push(format!("and {} more", keys.len() - KEYS_MAX));
            }
            println!(
                "{} revision {} {name} {}",
                moment::utc(mark.time_ms),
                mark.revision,
                printable(&shown.join(" "))
            );
        }
    }
}
