//! The steps before each start: looks for a missing volume, and with `--members-file` runs an approved recovery.

use std::path::Path;

use disk::{Disk, OsDisk};
use engine::peer::client::Dialer;
use engine::{Standby, listeners};
use membership::rejoin;
use replica::Explanation;
use settings::{ClusterState, Config};
use upkeep::{ApprovedRecovery, members_file, reports};

/// Returns the settings for the next start.
pub async fn current_settings(config: &Config) -> Config {
    if config.members_file.is_empty() {
        return config.clone();
    }
    // A member that has data starts even if its members file cannot be read.
    let mut config = members_file::implied(config, members_file::read(config).await.ok().as_ref());
    if rejoin::has_kept_files(&OsDisk, Path::new(&config.data_dir)) {
        config.initial_cluster_state = ClusterState::Existing;
    }
    config
}

/// Fails if a volume is not mounted that should have the missing database or log.
pub fn check_volumes(config: &Config) -> Result<(), Explanation> {
    let places = [
        (config.snap_path(), OsDisk.exists(&config.db_path())),
        (config.wal_path(), wal::Wal::exists(&OsDisk, &config.wal_path())),
    ];
    let mut empty = places.into_iter().filter(|(_, has_files)| !has_files);
    let Some(point) = empty.find_map(|(dir, _)| objects::missing_mount(&std::path::absolute(dir).ok()?))
    else {
        return Ok(());
    };

    let cause = format!("/etc/fstab or a mount unit names {}, but nothing is mounted there", point.display());
    Err(Explanation::new(cause).with_advice(". If that volume is lost, mount a new one, or remove the entry"))
}

/// Returns the approved recovery that was interrupted, if it must be finished. No member starts on files that are only
/// partly exchanged. `etcdutl recover` also finishes the exchange of a salvage.
pub async fn interrupted_recovery(config: &Config) -> Option<ApprovedRecovery> {
    if !OsDisk.exists(&config.wal_path().join(wal::FENCE)) {
        return None;
    }
    let approval = members_file::read_approval(config)
        .await
        .ok()
        .filter(|approval| approval.is_recovery() || approval.is_salvage())?;

    let list = members_file::read(config).await.ok()?;
    let mut config = config.clone();
    listeners::generate_certificates(&mut config).ok()?;
    let answers = reports::ask_others(&Dialer::new(&config).ok()?, &list, &config.name).await;
    let has_leader = answers.running().any(|(_, running)| running.leader != 0);
    if has_leader {
        return None;
    }

    let lost = list.entries().iter().filter(|listed| answers.agreeing(listed, &list).is_some());
    Some(ApprovedRecovery { approval, lost: lost.map(|listed| listed.name.clone()).collect() })
}

/// Makes this member the only one of its cluster.
pub async fn recover(config: &Config, recovery: &ApprovedRecovery) -> Result<(), String> {
    let ApprovedRecovery { approval, lost } = recovery;
    let _standby = Standby::between_runs(config.clone(), "this member is recovering the cluster").ok();
    let mut args =
        vec!["recover".into(), config.data_dir.clone(), "--yes".into(), format!("--lost={}", lost.join(","))];
    args.extend(members_file::wal_flag(config, "wal-dir"));
    args.extend(members_file::backup_flags(config));
    members_file::run_rescue(config, args, approval).await
}
