//! `--members-file` between a stop and a start: the wait of a removed member, and a recovery that a person has ordered.
//!
//! As in a repair, only the metrics ports are open.

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, Open, OsDisk};
use engine::bootstrap::StartError;
use engine::members_file::{self, Attempts, INTERVAL};
use engine::peer::client::Dialer;
use engine::{Standby, listeners};
use logging as log;
use membership::rejoin;
use membership::rescue::Approval;
use parking_lot::Mutex;
use replica::Ids;
use settings::{ClusterState, Settings};
use tokio::sync::watch;

/// Space for the first segments of a new log.
const LOG_BYTES: u64 = 128 << 20;

enum Task {
    Rejoin(Ids),
    /// With the names or ids of the members that are known to have no quorum.
    Recover(Approval, Vec<String>),
}

/// Carries a task from one run of a member to the time before the next.
#[derive(Clone, Default)]
pub struct Supervisor {
    task: watch::Sender<Option<Task>>,
    attempts: Arc<Mutex<Attempts>>,
}

impl Supervisor {
    /// Fails with the error of the last attempt, until it is time for another.
    pub(super) fn request_recovery(&self, approval: Approval, lost: Vec<String>) -> Result<(), String> {
        self.attempts.lock().admit(&approval)?;
        self.task.send_replace(Some(Task::Recover(approval, lost)));
        Ok(())
    }

    /// Waits until the running member must stop for a task.
    pub async fn wait_needed(&self) {
        // `self` owns the sender, so the wait cannot fail.
        let _ = self.task.subscribe().wait_for(Option::is_some).await;
    }

    /// Notes that the member was removed. Returns whether it waits to be listed again, instead of ending.
    pub fn removed(&self, config: &Settings, ids: Ids) -> bool {
        self.task.send_replace(Some(Task::Rejoin(ids)));
        !config.members_file.is_empty()
    }

    /// Does the pending task, or finishes one that a crash has interrupted. Returns the settings for the next start.
    pub async fn run(&self, config: &Settings) -> Result<Settings, StartError> {
        if config.members_file.is_empty() {
            return Ok(config.clone());
        }
        rejoin::finish(&OsDisk, Path::new(&config.data_dir), &config.wal_path())
            .map_err(|error| failed_move(config, &error))?;
        match self.task.send_replace(None).or(interrupted_recovery(config).await) {
            Some(Task::Rejoin(ids)) => wait_and_set_aside(config, ids).await?,
            Some(Task::Recover(approval, lost)) => {
                let result = recover(config, &approval, &lost).await;
                self.attempts.lock().record(approval, &result);
            }
            None => {}
        }
        // A member that has data starts whatever its file says.
        let mut config = members_file::implied(config, members_file::read(config).await.ok().as_ref());
        if rejoin::has_kept_files(&OsDisk, Path::new(&config.data_dir)) {
            config.initial_cluster_state = ClusterState::Existing;
        }
        Ok(config)
    }
}

fn failed_move(config: &Settings, error: &std::io::Error) -> String {
    format!(
        "cannot set the old files in {} aside: {error}; check that directory, or move them by hand",
        config.data_dir
    )
}

async fn wait_and_set_aside(config: &Settings, ids: Ids) -> Result<(), StartError> {
    const WAITS: &str = "this member was removed, and waits";
    let standby = Standby::start(config.clone(), WAITS)?;
    let mut config = config.clone();
    listeners::generate_certificates(&mut config)?;
    let dialer = Dialer::new(&config)?;
    let mut logged = String::new();
    while let Err(reason) = check_rejoin(&config, &dialer, ids).await {
        if reason != logged {
            log::warning!(WAITS, "reason" = &reason);
            standby.set_reason(&format!("{WAITS}: {reason}"));
            logged = reason;
        }
        tokio::time::sleep(INTERVAL).await;
    }
    let data_dir = Path::new(&config.data_dir);
    let kept = rejoin::set_aside(&OsDisk, data_dir, &config.wal_path(), ids.member)
        .map_err(|error| failed_move(&config, &error))?;
    log::warning!(
        "this member is listed again, and joins without data; delete its old files when you no longer need them",
        "old-files" = log::Value::text(data_dir.join(kept).display())
    );
    Ok(())
}

async fn check_rejoin(config: &Settings, dialer: &Dialer, ids: Ids) -> Result<(), String> {
    let list = members_file::read(config).await.map_err(|error| format!("it cannot use {error}"))?;
    let answers = match list.has(&config.name) {
        true => members_file::ask_others(dialer, &list, &config.name).await,
        false => membership::Answers::default(),
    };
    rejoin::check(&config.name, ids.cluster, ids.member, &list, &answers)?;

    // A learner on a full disk would block all other changes.
    let size = OsDisk.open(&config.db_path(), Open::read()).and_then(|file| file.len()).unwrap_or(0);
    for (dir, needed) in [(config.snap_path(), size + LOG_BYTES), (config.wal_path(), LOG_BYTES)] {
        if OsDisk.free_bytes(&dir).is_ok_and(|free| free < needed) {
            return Err(format!(
                "{} needs {} free beside the old files; make room, or give the member an empty volume",
                dir.display(),
                golang::size(needed)
            ));
        }
    }
    Ok(())
}

/// No member starts on half exchanged files, and a container that does not start cannot be entered.
async fn interrupted_recovery(config: &Settings) -> Option<Task> {
    if !OsDisk.exists(&config.wal_path().join(wal::FENCE)) {
        return None;
    }
    let approval = members_file::read_approval(config).await.ok().filter(Approval::is_recovery)?;
    let list = members_file::read(config).await.ok()?;
    let mut config = config.clone();
    listeners::generate_certificates(&mut config).ok()?;
    let answers = members_file::ask_others(&Dialer::new(&config).ok()?, &list, &config.name).await;
    let has_leader = answers.running().any(|(_, running)| running.leader != 0);
    let lost = list.entries().iter().filter(|listed| answers.agreeing(listed, &list).is_some());
    (!has_leader).then(|| Task::Recover(approval, lost.map(|listed| listed.name.clone()).collect()))
}

async fn recover(config: &Settings, approval: &Approval, lost: &[String]) -> Result<(), String> {
    let _standby = Standby::start(config.clone(), "this member is recovering the cluster").ok();
    let mut args =
        vec!["recover".into(), config.data_dir.clone(), "--yes".into(), format!("--lost={}", lost.join(","))];
    if !config.backup.url.is_empty() {
        args.push(format!("--backup-url={}", config.backup.url));
        args.push(format!("--backup-interval={}", golang::duration(config.backup.interval)));
    }
    members_file::run_etcdutl(config, args, approval).await
}
