//! Lists the recent changes of the chosen keys.
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bulk::Backup;
use bulk::revert::history::{Change, Group, Groups, Kind};
use kubernetes::printable_line;
use serde_json::json;

use super::{Revert, explain, moment};
use crate::failure::Failure;

/// Number of edits for which a command is printed.
const PROPOSED_EDITS: usize = 3;
/// The revision of the first write to a cluster, which starts empty at revision 1.
const FIRST_WRITE_REVISION: i64 = 2;

pub async fn list(revert: &Revert) -> Result<(), Failure> {
    let mut groups = Groups::new(revert.selection.clone());
    let extent = match &revert.backup {
        Some(backup) => read_backup(revert, backup, &mut groups).await?,
        None => read_cluster(revert, &mut groups).await?,
    };
    let edits = groups.edits(revert.limit());
    let (groups, omitted) = groups.finish(revert.limit());

    if revert.is_json {
        print_json(revert, &groups, &edits, omitted);
        return Ok(());
    }

    let Some(likely_cause) = groups.iter().max_by_key(|group| group.deleted) else {
        let hint = if revert.selection.bounds().1.is_empty() {
            " For all keys that begin with this one, add --prefix."
        } else {
            ""
        };
        println!("No changes were found.{hint}\n{extent}");
        return Ok(());
    };

    print!("{}", table(&groups));
    if omitted > 0 {
        println!("Older and smaller rows are left out: {omitted}. --show=0 lists them.");
    }
    if !edits.is_empty() {
        print!("\n{}", table_of_edits(&edits));
    }
    println!("{extent}");

    print_proposals(revert, &groups, &edits, likely_cause);
    Ok(())
}

fn print_json(revert: &Revert, groups: &[Group], edits: &[Change], omitted: usize) {
    let row = |group @ Group { first, .. }: &Group| {
        json!({
            "revision_before": first.revision - 1,
            "first_revision": first.revision,
            "last_revision": group.last_revision,
            "timeline": (first.timeline > 0).then_some(first.timeline),
            "time": first.time.map(golang::timestamp),
            "deleted": group.deleted,
            "written": group.written,
            "first_key": BASE64_STANDARD.encode(&first.key),
            "command": command(revert, group),
        })
    };
    let edit = |change: &Change| {
        json!({
            "revision": change.revision,
            "time": change.time.map(golang::timestamp),
            "key": BASE64_STANDARD.encode(&change.key),
            "edit": change.edit,
            "command": undo_edit(revert, change),
        })
    };

    let changes = Vec::from_iter(groups.iter().map(row));
    let edits = Vec::from_iter(edits.iter().map(edit));
    println!("{}", json!({"changes": changes, "edits": edits, "omitted": omitted}));
}

/// Prints the commands that undo the latest edits, the `likely_cause` of the accident, and the last group.
fn print_proposals(revert: &Revert, groups: &[Group], edits: &[Change], likely_cause: &Group) {
    for (change, edit) in
        edits.iter().rev().take(PROPOSED_EDITS).filter_map(|change| Some((change, change.edit.as_ref()?)))
    {
        println!("To undo the change of {edit}:\n  {}", undo_edit(revert, change));
    }

    // After an edit, the last writes are those with which controllers follow it.
    let is_proposed = |group: &Group| group.first.kind != Kind::Put || edits.is_empty();
    if is_proposed(likely_cause) {
        let what = if likely_cause.deleted > 0 { "largest deletion" } else { "last row" };
        println!("To go back to before the {what}:\n  {}", command(revert, likely_cause));
    }
    if let Some(revision) = likely_cause.follows {
        println!(
            "If the deletion from revision {revision} on was part of it, continue with --rev={}.",
            revision - 1
        );
    }

    if let Some(last) = groups.last()
        && last.first.revision > likely_cause.last_revision
        && is_proposed(last)
    {
        println!("To go back to before the last row:\n  {}", command(revert, last));
    }
}

/// Returns a sentence about which changes were read.
async fn read_cluster(revert: &Revert, groups: &mut Groups) -> Result<String, Failure> {
    let since = revert.flags.changed("since").then(|| revert.flags.text("since").parse()).transpose();
    let since = since.map_err(|_| Failure::args("--since needs a revision; for a time, add --backup-url"))?;
    let _progress = terminal::progress::spinner("reading the history");
    let (read, has_earlier) = groups.read_cluster(&revert.client, since).await.map_err(explain)?;

    let first = *read.start();
    if has_earlier {
        return Ok(format!("Changes before revision {first} are not listed; see --since."));
    }
    if first <= FIRST_WRITE_REVISION {
        return Ok("This is the whole history of the cluster.".into());
    }
    let advice = if super::backup::has_default(&revert.flags)? {
        "add a time, such as --since=1h, which reads the backup"
    } else {
        "use --backup-url or --snapshot"
    };
    Ok(format!("Changes before revision {first} have been compacted; for those, {advice}."))
}

async fn read_backup(
    Revert { flags, selection, .. }: &Revert,
    backup: &Backup,
    groups: &mut Groups,
) -> Result<String, Failure> {
    let since = if flags.changed("since") { flags.text("since") } else { "1h" };
    let prefix = selection.prefix();
    // Only text can be passed on, and a shorter prefix is right too.
    let prefix = String::from_iter(
        prefix.iter().take_while(|byte| byte.is_ascii_graphic()).map(|byte| char::from(*byte)),
    );
    let mut words = vec![format!("--since={since}"), format!("--prefix={prefix}"), "--one-history".into()];
    words.extend(flags.changed("timeline").then(|| format!("--timeline={}", flags.uint("timeline"))));

    let remarks = backup.changes(&words, |change| groups.add(change)).await.map_err(explain)?;
    for line in remarks.lines() {
        eprintln!("{line}");
    }
    Ok(format!(
        "This covers --since={} up to the last upload, apart from any gaps in `etcdutl backup list`.",
        bulk::shell_word(since.as_bytes())
    ))
}

fn table(groups: &[Group]) -> String {
    let has_timelines = groups.iter().any(|group| group.first.timeline > 1);
    let row = |group @ Group { first, last_revision, .. }: &Group| {
        let cells = [
            if first.revision == *last_revision {
                last_revision.to_string()
            } else {
                format!("{}-{last_revision}", first.revision)
            },
            group.summary(),
            moment::flags(first.revision - 1, if has_timelines { first.timeline } else { 0 }).join(" "),
            printable_line(&first.key).into_owned(),
        ];
        first.time.map(golang::local_rfc3339).into_iter().chain(cells).collect()
    };
    let headings = ["TIME", "REVISIONS", "KEYS", "STATE BEFORE", "FIRST KEY"];
    terminal::table::columns(
        &headings[usize::from(groups[0].first.time.is_none())..],
        &Vec::from_iter(groups.iter().map(row)),
    )
}

fn table_of_edits(edits: &[Change]) -> String {
    let row = |change: &Change| {
        let edit = change.edit.as_ref().map(ToString::to_string).unwrap_or_default();
        let cells =
            [format!("--rev={}", change.revision - 1), printable_line(&change.key).into_owned(), edit];
        change.time.map(golang::local_rfc3339).into_iter().chain(cells).collect()
    };
    let headings = ["TIME", "STATE BEFORE", "CHANGED OBJECT", "FIELD AND MANAGER"];
    terminal::table::columns(
        &headings[usize::from(edits[0].time.is_none())..],
        &Vec::from_iter(edits.iter().map(row)),
    )
}

fn undo_edit(revert: &Revert, change: &Change) -> String {
    let mut words = moment::flags(change.revision - 1, change.timeline);
    words.extend((!revert.flags.is_on("overwrite")).then(|| "--overwrite".into()));
    let keys = bulk::Keys::Range((change.key.clone(), Default::default()));
    bulk::Selection { keys, ..revert.selection.clone() }.command(&revert.with_flags(words))
}

fn command(revert: &Revert, Group { first, .. }: &Group) -> String {
    let mut words = moment::flags(first.revision - 1, first.timeline);
    words.extend((first.kind == Kind::Put && !revert.flags.is_on("overwrite")).then(|| "--overwrite".into()));
    revert.command(words)
}
