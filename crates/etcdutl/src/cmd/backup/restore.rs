//! `etcdutl backup restore`

use std::path::Path;

use backup::{Mark, Span};
use bytes::Bytes;
use cli::{Failure, Flags};
use offline::cmd::restore::{FLAGS, execute, options};
use pitr::Replay;
use restore::Input;

use super::{Backup, moment, wants_json, work};
use crate::{Command, file};

/// The default bump is one more than a multiple of this, so that it hardly depends on when a member is restored.
const BUMP_UNIT: u64 = restore::REVISION_BUMP - 1;

pub static COMMAND: Command = Command {
    usage: "restore [url] --data-dir {output dir} [options]",
    about: "Creates the data directory of a member for point-in-time recovery",
    details: "Creates the data directory of a member for point-in-time recovery.\n\n\
              By default, the revision is raised above all revisions in the backup, and the history is compacted.\n\
              --bump-revision=0 keeps the revision and its history.",
    flags: FLAGS,
    shared: moment::FLAGS,
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, settings) = &offline::settings::complete(flags)?;
    let (flags, url) = &match (args, settings.get("backup-url")) {
        // The member's own backup gets no key from the environment, because it may be unencrypted.
        ([], Some(url)) => (flags.clone(), url.to_owned().into()),
        _ => super::locate(flags, args)?,
    };

    let is_json = wants_json(flags)?;
    let target = moment::target(flags)?;
    let mut options = options(file::path(url), flags, settings)?;
    // The first member gets no `--bump-revision`, and the others get the one that it has printed.
    options.has_go_cluster_id = false;
    if options.skip_hash_check {
        return Err(Failure::args("a backup is always checked; remove --skip-hash-check"));
    }

    let backup = Backup::open(flags, url)?.usable()?;
    let span = backup.select(flags, target)?;
    if !flags.changed("bump-revision") {
        options.revision_bump = default_bump(&backup.catalog.spans, span);
    }

    let bump = options.revision_bump;
    // The printed bump must give the other members the same compaction as the default has given the first one.
    let has_default_form = bump > BUMP_UNIT && bump % BUMP_UNIT == 1;
    options.compacts_new_revision = !has_default_form;
    let is_raised_by_other_timeline =
        !flags.changed("bump-revision") && bump != default_bump(std::slice::from_ref(span), span);
    if is_raised_by_other_timeline && options.members.len() > 1 {
        eprintln!(
            "Warning: another timeline has higher revisions, which changes the default of --bump-revision. If members of \
             the new cluster already run, use the flags that their restore has printed; they refuse any other state."
        );
    }
    if flags.changed("mark-compacted") && flags.is_on("mark-compacted") != (bump > 0) {
        return Err(Failure::args(
            "exactly a raised revision is marked as compacted; remove --mark-compacted",
        ));
    }

    let span = &moment::narrow(flags, span, target)?;
    let base = if flags.changed("base") { format!(" --base={}", flags.uint("base")) } else { String::new() };
    let mut mark = Mark::default();
    let mut replay = |db: &Path| {
        let replay =
            Replay::to(backup.archive(), span, target, &work::scratch(db.into()), &mut work::progress())?;
        mark = replay.mark();
        replay.finish().map(|_| format!("--timeline={} --at-index={}{base}", span.timeline, mark.index))
    };
    execute(&options, flags, Input::Built(&mut |db, _| replay(db).map_err(|error| error.to_string())))?;

    let (text, mut json) = moment::describe(span, mark);
    json["bump_revision"] = bump.into();
    if is_json {
        println!("{json}");
    } else {
        println!("Restored {text}");
        println!(
            "All members need the same state: --timeline={} --at-index={}{base} --bump-revision={bump}",
            span.timeline, mark.index
        );
    }
    Ok(())
}

/// Returns a bump that lifts each revision of `span` above those of all spans, by at least half a unit. The margin is
/// for revisions that were never shipped.
fn default_bump(spans: &[Span], span: &Span) -> u64 {
    let highest = spans.iter().map(|span| span.last.revision).max().unwrap_or(0);
    highest.abs_diff(span.first.revision).saturating_add(BUMP_UNIT * 3 / 2) / BUMP_UNIT * BUMP_UNIT + 1
}
