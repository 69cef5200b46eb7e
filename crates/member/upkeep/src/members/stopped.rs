//! `--members-file` between a stop and a start: keeps a member with unusable data alive, and runs an approved recovery.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, OsDisk};
use engine::bootstrap::{self, StartError, unusable, wait};
use engine::end::End;
use engine::members_file::{self, Attempts};
use engine::peer::client::Dialer;
use engine::{Standby, listeners, reports};
use membership::rejoin;
use membership::rescue::Approval;
use parking_lot::Mutex;
use replica::Finding;
use settings::{ClusterState, Settings};
use tokio::sync::watch;

/// A member that has served this long before it met damage can probably serve the rest of its data again.
const SERVED_MIN: Duration = Duration::from_secs(10);

enum Task {
    /// With the error that has shown the finding.
    Wait(Finding, String),
    Restart,
    /// With the names or ids of the members that are known to have no quorum.
    Recover(Approval, Vec<String>),
}

/// Carries a task from one run of a member to the time before the next.
#[derive(Clone, Default)]
pub struct Supervisor {
    task: watch::Sender<Option<Task>>,
    attempts: Arc<Mutex<Attempts>>,
    /// Whether the last run has failed.
    has_failed: bool,
    /// Whether damaged files get another start before they count as unusable.
    may_retry: bool,
    is_move_accepted: bool,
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

    /// See [`engine::Hooks::is_move_accepted`].
    pub fn is_move_accepted(&self) -> bool {
        self.is_move_accepted
    }

    /// Notes the end of a run that has `served` clients for this time.
    pub fn note_end(&mut self, end: &End, served: Duration) {
        let is_failure = matches!(end, End::Failed(_));
        self.may_retry = is_failure && (!self.has_failed || served >= SERVED_MIN);
        self.has_failed = is_failure;
    }

    /// Returns whether the member lives on after a run that no repair follows.
    pub fn outlives_end(&mut self, config: &Settings, end: &End) -> bool {
        let finding = match end {
            End::Removed => Some(Finding::Removed),
            End::Inconsistent(_) => Some(Finding::Refused),
            End::Failed(fatal) => fatal.finding(),
            _ => None,
        };
        self.plan_wait(config, finding, end.to_string())
    }

    /// Returns whether the member lives on after its start or its repair has failed.
    pub fn outlives_error(&mut self, config: &Settings, error: &bootstrap::Error) -> bool {
        self.plan_wait(config, error.finding(), error.to_string())
    }

    fn plan_wait(&mut self, config: &Settings, finding: Option<Finding>, error: String) -> bool {
        let Some(finding) =
            finding.filter(|finding| !config.members_file.is_empty() && lifecycle::permits_wait(*finding))
        else {
            return false;
        };
        let may_retry = std::mem::take(&mut self.may_retry);
        self.task.send_replace(Some(match finding {
            Finding::DamagedDatabase | Finding::DamagedLog if may_retry => Task::Restart,
            _ => Task::Wait(finding, error),
        }));
        true
    }

    /// Does the pending task, or finishes one that a crash has interrupted. Returns false if there was none, so that
    /// what is known about the files still holds.
    pub async fn run(&mut self, config: &Settings) -> Result<bool, StartError> {
        if config.members_file.is_empty() {
            return Ok(false);
        }
        let mut has_worked = false;
        let mut task = self.task.send_replace(None);
        if let Some(Task::Wait(finding, error)) = &task {
            let outcome = wait::until_usable(config, *finding, error, || true).await?;
            self.is_move_accepted = matches!(outcome, wait::Outcome::MoveAccepted);
        }
        while let Some(point) = missing_volume(config) {
            let error = format!(
                "/etc/fstab or a mount unit names {}, but nothing is mounted there. If that volume is lost, mount a new one, \
                 or remove the entry",
                point.display()
            );
            wait::until_usable(config, Finding::Unmounted, &error, || missing_volume(config).is_none())
                .await?;
            has_worked = true;
        }
        unusable::finish_setting_aside(config)?;

        if !matches!(task, Some(Task::Recover(..))) {
            task = interrupted_recovery(config).await.or(task);
        }
        if let Some(Task::Recover(approval, lost)) = &task {
            let result = recover(config, approval, lost).await;
            self.attempts.lock().record(approval.clone(), &result);
        }
        Ok(has_worked || task.is_some())
    }

    /// Returns the settings for the next start.
    pub async fn settings(config: &Settings) -> Settings {
        if config.members_file.is_empty() {
            return config.clone();
        }
        // A member that has data starts whatever its file says.
        let mut config = members_file::implied(config, members_file::read(config).await.ok().as_ref());
        if rejoin::has_kept_files(&OsDisk, Path::new(&config.data_dir)) {
            config.initial_cluster_state = ClusterState::Existing;
        }
        config
    }
}

/// Returns the mount point of a volume that should have the missing database or log.
fn missing_volume(config: &Settings) -> Option<PathBuf> {
    let places = [
        (config.snap_path(), OsDisk.exists(&config.db_path())),
        (config.wal_path(), wal::Wal::exists(&OsDisk, &config.wal_path())),
    ];
    let mut empty = places.into_iter().filter(|(_, has_files)| !has_files);
    empty.find_map(|(dir, _)| objects::missing_mount(&std::path::absolute(dir).ok()?))
}

/// No member starts on half exchanged files. `etcdutl recover` also finishes the exchange of a salvage.
async fn interrupted_recovery(config: &Settings) -> Option<Task> {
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
    let lost = list.entries().iter().filter(|listed| answers.agreeing(listed, &list).is_some());
    (!has_leader).then(|| Task::Recover(approval, lost.map(|listed| listed.name.clone()).collect()))
}

async fn recover(config: &Settings, approval: &Approval, lost: &[String]) -> Result<(), String> {
    let _standby = Standby::between_runs(config.clone(), "this member is recovering the cluster").ok();
    let mut args =
        vec!["recover".into(), config.data_dir.clone(), "--yes".into(), format!("--lost={}", lost.join(","))];
    args.extend(members_file::wal_flag(config, "wal-dir"));
    args.extend(members_file::backup_flags(config));
    members_file::run_rescue(config, args, approval).await
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Supervisor {
        /// Returns the pending task, with its finding if it is a wait.
        pub(crate) fn take_task(&self) -> Option<Option<Finding>> {
            match self.task.send_replace(None)? {
                Task::Wait(finding, _) => Some(Some(finding)),
                Task::Restart | Task::Recover(..) => Some(None),
            }
        }
    }
}
