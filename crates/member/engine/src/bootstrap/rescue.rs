//! The rescues that a waiting member runs with `etcdutl`: a restore of the backup, and a salvage of its own files.

use std::path::Path;
use std::time::Instant;

use disk::{Disk, OsDisk};
use membership::List;
use membership::rescue::{self, Approval};
use membership::start::Situation;
use settings::Settings;

use crate::members_file::{self, Attempts, RESCUE_PAUSE};

/// All members must print the same token. It is new, because each restored cluster begins a timeline.
pub(super) fn restore_token(last_timeline: u64) -> String {
    format!("--initial-cluster-token=restored-after-timeline-{last_timeline}")
}

pub(super) async fn restore(
    config: &Settings,
    situation: &Situation,
    approval: Approval,
    timeline: u64,
    attempts: &mut Attempts,
) -> Result<(), String> {
    attempts.admit(&approval)?;
    let mut args =
        vec!["backup".into(), "restore".into(), config.backup.url.clone(), restore_token(timeline)];
    args.push(format!("--data-dir={}", config.data_dir));
    args.extend(members_file::wal_flag(config, "wal-dir"));
    args.extend(cluster_of_one(situation));
    let result = members_file::run_rescue(config, args, &approval).await;
    attempts.record(approval, &result);
    result
}

/// What a salvage would give.
pub(super) enum Preview {
    /// The report of the dry run, and the code that approves it.
    Possible {
        report: String,
        code: String,
    },
    Failed {
        error: String,
        at: Instant,
    },
}

impl Preview {
    pub(super) async fn make(config: &Settings, situation: &Situation) -> Preview {
        let mut args = salvage_args(config, situation);
        args.push("--dry-run".into());
        let mut output = members_file::run_etcdutl(config, args.clone(), std::env::temp_dir()).await;
        if output.is_err() {
            // A container may have no other place for a copy of the database.
            output = members_file::run_etcdutl(config, args, config.data_dir.clone().into()).await;
        }

        let names = OsDisk.list(Path::new(&config.data_dir)).unwrap_or_default();
        let earlier = names.iter().filter(|name| name.starts_with("before-recover-")).count();
        match output {
            Ok([report, _]) => Preview::Possible { code: rescue::salvage_code(&report, earlier), report },
            Err(error) => Preview::Failed { error, at: Instant::now() },
        }
    }

    /// Returns [`Situation::salvage`].
    pub(super) fn code(&self) -> Option<Result<String, String>> {
        match self {
            Preview::Possible { code, .. } => Some(Ok(code.clone())),
            Preview::Failed { error, at } => (at.elapsed() < RESCUE_PAUSE).then(|| Err(error.clone())),
        }
    }

    pub(super) fn text(&self) -> String {
        match self {
            Preview::Possible { report: text, .. } | Preview::Failed { error: text, .. } => text.clone(),
        }
    }
}

/// Salvages the files in place. The backup may have changed since the offer, and then the error is the new preview.
pub(super) async fn salvage(
    config: &Settings,
    situation: &Situation,
    approval: &Approval,
) -> Result<(), Preview> {
    let preview = Preview::make(config, situation).await;
    if preview.code() != Some(Ok(approval.code.clone())) {
        return Err(preview);
    }
    let mut args = salvage_args(config, situation);
    args.extend(["--in-place", "--accept-loss", "--yes"].map(String::from));
    members_file::run_rescue(config, args, approval)
        .await
        .map_err(|error| Preview::Failed { error, at: Instant::now() })
}

fn salvage_args(config: &Settings, situation: &Situation) -> Vec<String> {
    // The listed members are empty. `etcdutl` calls all others that the files name.
    let listed = situation.own_list().into_iter().flat_map(List::entries);
    let lost = Vec::from_iter(listed.map(|listed| listed.name.as_str()));
    let mut args = vec!["salvage".into(), config.data_dir.clone(), format!("--lost={}", lost.join(","))];
    args.extend(members_file::wal_flag(config, "old-wal-dir"));
    args.extend(members_file::backup_flags(config));
    args.extend(cluster_of_one(situation));
    args
}

/// Returns the flags that make this member a cluster of its own. Its leader then adds the others.
fn cluster_of_one(situation: &Situation) -> [String; 3] {
    let name = &situation.name;
    let own = situation.own_list().into_iter().flat_map(List::entries).filter(|listed| listed.name == *name);
    let urls = Vec::from_iter(own.flat_map(|own| own.peer_urls.clone()));
    let entries = Vec::from_iter(urls.iter().map(|url| format!("{name}={url}")));
    [
        format!("--name={name}"),
        format!("--initial-advertise-peer-urls={}", urls.join(",")),
        format!("--initial-cluster={}", entries.join(",")),
    ]
}
