//! Decides whether the command reads a continuous backup, and which.
use std::io::IsTerminal;

use bulk::{Backup, State};
use offline::backup_defaults::{self, URL};
use proto::etcdserverpb::RangeRequest;

use super::{Revert, explain};
use crate::failure::{Failure, code};
use crate::flag::Flags;
use crate::past::{self, BACKUP_URL};

/// The flags that have a meaning only for a backup.
const DEPENDENT_FLAGS: [&str; 3] = ["at-time", "at-index", "timeline"];

pub fn of_flags(flags: &mut Flags) -> Result<Option<Backup>, Failure> {
    let backup = past::backup(flags, &DEPENDENT_FLAGS)?;
    Ok(backup.map(|backup| Backup { shares_stderr: std::io::stderr().is_terminal(), ..backup }))
}

/// Returns whether the environment names a backup, and the flags name no source.
pub fn has_default(flags: &Flags) -> Result<bool, Failure> {
    let has_source = flags.changed(BACKUP_URL.name) || flags.changed("snapshot");
    Ok(!has_source && backup_defaults::value(URL)?.is_some())
}

/// Turns to the backup of the environment if the cluster's own history cannot serve the command.
pub async fn use_default(revert: &mut Revert) -> Result<(), Failure> {
    if !has_default(&revert.flags)? || !needs_backup(revert).await {
        return Ok(());
    }
    backup_defaults::fill(&mut revert.flags, BACKUP_URL.name, URL)?;
    revert.backup = of_flags(&mut revert.flags)?;
    let Some(backup) = &revert.backup else { return Ok(()) };

    // The variable stays in a shell that has turned to another cluster, whose revisions have the same numbers.
    let request = RangeRequest { count_only: true, ..client::range::key(revert.selection.bounds().0) };
    let response = revert.client.range(request).await.map_err(|error| explain(error.into()))?;
    let cluster_id = golang::hex(response.header.unwrap_or_default().cluster_id);
    if backup.cluster_ids().await.map_err(explain)?.contains(&cluster_id) {
        return Ok(());
    }
    let text = format!(
        "the backup in {URL} has nothing of the cluster {cluster_id}; to use it all the same, add --backup-url={}",
        bulk::shell_word(backup.url.as_bytes())
    );
    Err(Failure::new(code::GENERAL, text))
}

async fn needs_backup(Revert { flags, client, selection, .. }: &Revert) -> bool {
    let is_since_a_time = flags.changed("since") && flags.text("since").parse::<i64>().is_err();
    if is_since_a_time || DEPENDENT_FLAGS.iter().any(|name| flags.changed(name)) {
        return true;
    }
    if !flags.changed("rev") {
        return false;
    }
    // The command reports other errors when it reads the revision again.
    let state = State::of_cluster(client).at(flags.int("rev"));
    state.latest_revision(&selection.bounds().0).await.is_err_and(|error| error.is_compacted())
}
