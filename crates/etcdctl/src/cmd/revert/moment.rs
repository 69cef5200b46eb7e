//! Opens the earlier state that the flags name.
use std::path::Path;

use bulk::{Backup, Exported, SnapshotFile, State};

use super::{Revert, explain};
use crate::failure::{Failure, code};
use crate::flag::Flags;

/// An earlier state, however it was named.
pub struct Moment {
    pub name: String,
    pub revision: i64,
    /// The timeline of a backup, or else 0.
    pub timeline: u64,
}

/// Returns the flags that select the same state in each run.
pub fn flags(revision: i64, timeline: u64) -> Vec<String> {
    [format!("--rev={revision}")]
        .into_iter()
        .chain((timeline > 0).then(|| format!("--timeline={timeline}")))
        .collect()
}

pub fn is_given(flags: &Flags) -> Result<bool, Failure> {
    let count = ["rev", "at-time", "at-index"].iter().filter(|name| flags.changed(name)).count();
    let is_given = count > 0 || flags.changed("snapshot");

    if count > 1 {
        return Err(Failure::args("give only one of --rev, --at-time and --at-index"));
    }
    if let Some(name) = ["rev", "max-mod-rev"].iter().find(|name| flags.changed(name) && flags.int(name) <= 0)
    {
        return Err(Failure::args(format!("--{name} must be at least 1")));
    }
    if is_given && flags.changed("since") {
        return Err(Failure::args("--since is for the list of changes; leave out either it or the moment"));
    }
    Ok(is_given)
}

pub async fn open(revert: &Revert) -> Result<(Moment, State), Failure> {
    let flags = &revert.flags;
    let key = revert.selection.bounds().0;
    let present = State::of_cluster(&revert.client);
    let revision = flags.int("rev");
    // The cluster is asked first, because a replay can take long.
    present.latest_revision(&key).await.map_err(explain)?;

    let (moment, state) = if let Some(backup) = &revert.backup {
        export(backup, flags).await?
    } else if flags.changed("snapshot") {
        let _progress = terminal::progress::spinner("reading the snapshot");
        let file = SnapshotFile::open(Path::new(flags.text("snapshot"))).await?;
        if file.is_intact == Some(false) {
            return Err(Failure::new(
                code::GENERAL,
                "the snapshot is damaged: its hash is wrong; use another copy",
            ));
        }
        at(&file.state(), "snapshot", revision, &key, "use another --snapshot").await?
    } else {
        at(&present, "cluster", revision, &key, "add --backup-url, or use --snapshot").await?
    };

    at(&present, "cluster", flags.int("max-mod-rev"), &key, "leave out --max-mod-rev").await?;
    Ok((moment, state))
}

/// Returns the state at a revision, or an error with the revisions that `what` has.
async fn at(
    state: &State,
    what: &str,
    revision: i64,
    key: &[u8],
    advice: &str,
) -> Result<(Moment, State), Failure> {
    let problem = match state.at(revision).latest_revision(key).await {
        Ok(latest) => {
            let revision = if revision > 0 { revision } else { latest };
            let name = format!("revision {revision} of the {what}");
            return Ok((Moment { name, revision, timeline: 0 }, state.at(revision)));
        }
        Err(error) if error.is_compacted() => "has been compacted",
        Err(error) if error.is_future_revision() => "is a future revision",
        Err(error) => return Err(explain(error)),
    };

    let oldest = state.oldest_revision(key).await.map_err(explain)?;
    let latest = state.latest_revision(key).await.map_err(explain)?;
    let text = format!(
        "revision {revision} {problem}; the {what} has revisions {oldest} to {latest}. For others, {advice}"
    );
    Err(Failure::new(code::GENERAL, text))
}

async fn export(backup: &Backup, flags: &Flags) -> Result<(Moment, State), Failure> {
    let words = [
        flags.changed("rev").then(|| format!("--at-revision={}", flags.int("rev"))),
        flags.changed("at-time").then(|| format!("--at-time={}", flags.text("at-time"))),
        flags.changed("at-index").then(|| format!("--at-index={}", flags.uint("at-index"))),
        flags.changed("timeline").then(|| format!("--timeline={}", flags.uint("timeline"))),
    ];
    let (file, Exported { timeline, revision, time, remarks }) =
        backup.export(&Vec::from_iter(words.into_iter().flatten())).await.map_err(explain)?;
    for line in remarks.lines() {
        eprintln!("{line}");
    }
    Ok((
        Moment { name: format!("revision {revision} of the backup ({time})"), revision, timeline },
        file.state(),
    ))
}
