//! The rescues that a waiting member runs with `etcdutl`: a restore of the backup, and a salvage of its own files.

use std::path::Path;
use std::time::Instant;

use disk::{Disk, OsDisk};
use lifecycle::wait::Situation;
use membership::List;
use membership::rescue::{self, Approval};
use settings::Config;
use upkeep::members_file::{self, Attempts, RESCUE_PAUSE};

/// Returns the flag with the token of a restored cluster. All members must print the same token. No earlier cluster has
/// used it, because each restored cluster begins a timeline.
pub(crate) fn restore_token(last_timeline: u64) -> String {
    format!("--initial-cluster-token=restored-after-timeline-{last_timeline}")
}

/// Restores the backup, with this member as the only one.
pub(crate) async fn restore(
    config: &Config,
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

/// The result of a dry run of a salvage.
pub(crate) struct Preview {
    /// The report of the dry run, or its error.
    pub text: String,
    /// The code that approves the salvage, if one is possible.
    code: Option<String>,
    args: Vec<String>,
    /// When the dry run must be repeated, if it or the backup has failed.
    expires: Option<Instant>,
}

impl Preview {
    pub(crate) async fn make(config: &Config, situation: &Situation) -> Preview {
        let alone = salvage_args(config, situation);
        let with_backup = [alone.clone(), members_file::backup_flags(config)].concat();
        let error = match Preview::dry_run(config, with_backup).await {
            Ok(preview) => return preview,
            Err(error) => error,
        };

        if config.backup.url.is_empty() {
            return Preview::failed(error);
        }

        match Preview::dry_run(config, [alone, vec!["--backup-url=".into()]].concat()).await {
            Ok(preview) => Preview {
                text: format!(
                    "The backup is left out, although it may have more keys. If you can, make it usable and wait a minute \
                     for a new code ({error}).\n{}",
                    preview.text
                ),
                expires: Some(Instant::now() + RESCUE_PAUSE),
                ..preview
            },
            Err(_) => Preview::failed(error),
        }
    }

    async fn dry_run(config: &Config, args: Vec<String>) -> Result<Preview, String> {
        let dry = [args.clone(), vec!["--dry-run".into()]].concat();
        let [text, _] = match members_file::run_etcdutl(config, dry.clone(), std::env::temp_dir()).await {
            Ok(output) => output,
            // A container may have no other place for a copy of the database.
            Err(_) => members_file::run_etcdutl(config, dry, config.data_dir.clone().into()).await?,
        };

        let names = OsDisk.list(Path::new(&config.data_dir)).unwrap_or_default();
        let earlier = names.iter().filter(|name| name.starts_with("before-recover-")).count();
        let code = rescue::salvage_code(&format!("{args:?} {text}"), earlier);
        Ok(Preview { text, code: Some(code), args, expires: None })
    }

    fn failed(error: String) -> Preview {
        Preview { text: error, code: None, args: Vec::new(), expires: Some(Instant::now() + RESCUE_PAUSE) }
    }

    /// Returns [`Situation::salvage`].
    pub(crate) fn code(&self) -> Option<Result<String, String>> {
        let is_recent = self.expires.is_none_or(|at| Instant::now() < at);
        is_recent.then(|| self.code.clone().ok_or_else(|| self.text.clone()))
    }
}

/// Salvages the files in place. If the backup has changed since the approved preview, returns the new preview as the error.
pub(crate) async fn salvage(
    config: &Config,
    situation: &Situation,
    approval: &Approval,
) -> Result<(), Preview> {
    let preview = Preview::make(config, situation).await;
    if preview.code.as_ref() != Some(&approval.code) {
        return Err(preview);
    }
    let mut args = preview.args;
    args.extend(["--in-place", "--accept-loss", "--yes"].map(String::from));
    members_file::run_rescue(config, args, approval).await.map_err(Preview::failed)
}

fn salvage_args(config: &Config, situation: &Situation) -> Vec<String> {
    // The listed members are empty. `etcdutl` calls all others that the files name.
    let listed = situation.own_list().into_iter().flat_map(List::entries);
    let lost = Vec::from_iter(listed.map(|listed| listed.name.as_str()));
    let mut args = vec!["salvage".into(), config.data_dir.clone(), format!("--lost={}", lost.join(","))];
    args.extend(members_file::wal_flag(config, "old-wal-dir"));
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
