//! Fetches the database of a quorum while this member is stopped. [`Recovery`] decides, and [`Repair`] changes the
//! files.
//!
//! Only the metrics ports are open, so clients and Raft see a member that is down. Disk access blocks the thread of the
//! member, which has no other work.
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Disk, OsDisk};
use engine::bootstrap::{self, Env, StartError};
use engine::copy::{CopyWriter, STALL_TIMEOUT};
use engine::end::Fatal;
use engine::peer::client::{self, Dialer};
use engine::peer::identity::Identity;
use engine::{Standby, listeners, members_file, reports, resources};
use logging as log;
use membership::{History, Relation};
use raft::{Index, MemberId};
use rand::seq::IndexedRandom as _;
use replica::{CheckedCopy, Classify, Finding, Obstacle, Recovery, RecoveryStep, Repair};
use settings::{Config, Settings};
use tokio::sync::Notify;

use super::survey::Survey;

/// Runs the repairs of a member between its stops and starts.
pub struct Repairer {
    recovery: Recovery,
    needed: Arc<Notify>,
    step: RecoveryStep,
    /// What is wrong with the database.
    damage: String,
    cause: Option<Finding>,
    created: Instant,
}

impl Repairer {
    /// Begins with a repair if an earlier process has found damage.
    pub fn new(config: &Settings) -> Repairer {
        let (recovery, step) = (Recovery::new(!config.members_file.is_empty()), RecoveryStep::Start);
        let mut repairer = Repairer {
            recovery,
            needed: Arc::default(),
            step,
            damage: String::new(),
            cause: Some(Finding::DamagedDatabase),
            created: Instant::now(),
        };
        let database = bootstrap::database(&(Arc::new(OsDisk) as _), config);
        if may_repair(config) && database.needs_copy() {
            repairer.found_damage();
        }
        repairer
    }

    /// Notes a start. Returns the time in ms without a stop for a repair, and the signal that asks for such a stop.
    pub(super) fn started(&mut self) -> (u64, Arc<Notify>) {
        self.needed = Arc::default();
        (self.recovery.started(), self.needed.clone())
    }

    /// Waits until the running member must stop for a repair.
    pub async fn wait_needed(&self) {
        self.needed.notified().await;
    }

    fn now_ms(&self) -> u64 {
        self.created.elapsed().as_millis() as u64
    }

    /// Plans the repair of a database on which the member can still run.
    pub fn found_damage(&mut self) {
        self.step = self.recovery.found_damage(self.now_ms());
        self.damage = "a comparison has found the database damaged".into();
    }

    /// Returns whether a repair follows this error of the running member.
    pub fn member_failed(&mut self, fatal: &Fatal) -> bool {
        (self.step, self.damage) =
            (self.recovery.member_failed(self.now_ms(), fatal.finding()), fatal.to_string());
        self.cause = fatal.finding();
        self.step != RecoveryStep::End
    }

    /// Returns whether a repair follows this error of a start.
    pub fn start_failed(&mut self, config: &Config, error: &bootstrap::Error) -> bool {
        (self.cause, self.damage) = (error.finding(), error.to_string());
        self.step = self.recovery.start_failed(self.now_ms(), self.cause);
        may_repair(config) && self.step != RecoveryStep::End
    }

    /// Runs the planned repair, if any. Returns when the member should start, on a copy or on its old file.
    pub async fn run(&mut self, config: &Settings) -> Result<(), bootstrap::Error> {
        if self.step == RecoveryStep::Start {
            return Ok(());
        }
        log::warning!("repairing the database with a copy from a quorum", "reason" = &self.damage);
        // A failing liveness probe would end a long repair. The next start reports a port that cannot be used.
        let _standby = match config.listen_metrics_urls.is_empty() {
            true => None,
            false => Standby::between_runs(config.clone(), "this member is repairing its database").ok(),
        };
        let history = (!config.members_file.is_empty())
            .then(|| bootstrap::unusable::read_history(config, Finding::DamagedDatabase));
        while let RecoveryStep::Repair(at_ms) = self.step {
            tokio::time::sleep(Duration::from_millis(at_ms.saturating_sub(self.now_ms()))).await;
            let (obstacle, error) = replace_database(config.clone(), history.as_ref()).await.err().unzip();
            self.step = self.recovery.attempted(self.now_ms(), obstacle.map_or(Ok(()), Err));
            let Some(error) = error.map(|error| error.to_string()) else { break };
            match self.step {
                RecoveryStep::Repair(_) => {
                    log::warning!(
                        "failed to fetch a copy of the database; retrying",
                        "error" = error,
                        "damage" = &self.damage
                    )
                }
                RecoveryStep::Start => {
                    log::error!("cannot repair the database yet; the member goes on", "error" = error)
                }
                RecoveryStep::End => {
                    let error = format!("{error} ({})", self.damage);
                    return Err(bootstrap::Error::Repair(Fatal::new(
                        "cannot repair the database",
                        error,
                        self.cause,
                    )));
                }
            }
        }
        Ok(())
    }
}

fn may_repair(config: &Config) -> bool {
    config.auto_repair && !config.force_new_cluster
}

fn local(error: impl Into<StartError>) -> (Obstacle, StartError) {
    (Obstacle::Local, error.into())
}

async fn replace_database(
    mut config: Settings,
    history: Option<&History>,
) -> Result<(), (Obstacle, StartError)> {
    let begun = Instant::now();
    resources::resolve(&mut config);
    listeners::generate_certificates(&mut config).map_err(local)?;
    let (disk, dialer) = (Arc::new(OsDisk) as Arc<dyn Disk>, Dialer::new(&config).map_err(local)?);
    let dir = bootstrap::data_dir(&disk, &config);
    let repair = dir.begin_repair(bootstrap::unix_seconds()).map_err(|error| match error.finding() {
        // A new database does not bring back votes, or undo entries that were committed without a quorum.
        Some(Finding::DamagedLog | Finding::FalseMembers) => (Obstacle::Hopeless, error.into()),
        _ => local(error),
    })?;
    let identity = Identity {
        id: MemberId(repair.ids.member),
        cluster_id: repair.ids.cluster,
        version: bootstrap::announced_version(&config),
        urls: config.advertise_peer_urls.iter().map(ToString::to_string).collect(),
        origin: bootstrap::database(&disk, &config).origin(&config.wal_path()),
        origin_logged: Arc::default(),
    };
    let initial = bootstrap::initial_members(&config).unwrap_or_default();
    let logged = repair.members();
    bootstrap::moved::check(&config, repair.ids.member, &logged, &dialer)
        .map_err(|error| (Obstacle::Hopeless, error.into()))?;
    // After a rescue, the settings still name the members that it has removed.
    let is_alone = logged.list.keys().eq([&repair.ids.member]);
    let initial = initial.into_iter().filter(|member| member.name != config.name && !is_alone);
    let members: Vec<_> = logged.list.into_values().chain(initial).collect();
    if members.iter().all(|member| member.id == repair.ids.member) {
        return Err((
            Obstacle::Hopeless,
            format!(
                "there is no other member; run '{} --in-place'",
                bootstrap::data_dir(&disk, &config).salvage_command()
            )
            .into(),
        ));
    }
    check_history(&config, &dialer, history).await?;
    let survey = Survey::new(&dialer, &identity, &members).await;
    let fetched = fetch(&config, &repair, &survey, check_history(&config, &dialer, history)).await;
    if fetched.is_err() {
        survey.release().await;
    }
    let kept = repair.install(fetched.map_err(|error| (Obstacle::NoCopy, error))?).map_err(local)?;
    log::warning!(
        "repaired the database; check the disk, and restart clients that cache data of this member",
        "damaged-file" = log::Value::text(kept.display()),
        "took" = begun.elapsed()
    );
    Ok(())
}

/// Fails if the leader lacks what this member has committed. Only members with a members file report their logs.
async fn check_history(
    config: &Settings,
    dialer: &Dialer,
    history: Option<&History>,
) -> Result<(), (Obstacle, StartError)> {
    const CONFLICT: &str = "this member may have committed writes that the leader lacks";
    let Some(history) = history else { return Ok(()) };
    let Ok(list) = members_file::read(config).await else { return Ok(()) };
    match history.compare_with_newest(&reports::ask_others(dialer, &list, &config.name).await) {
        Some(Relation::Conflicts) => Err((Obstacle::Hopeless, CONFLICT.into())),
        Some(Relation::Behind) => Err((Obstacle::NoCopy, CONFLICT.into())),
        Some(Relation::Continues) | None => Ok(()),
    }
}

/// `recheck` runs once a quorum has answered, because its members may not have been up before.
async fn fetch(
    config: &Config,
    repair: &Repair<'_>,
    survey: &Survey<'_>,
    recheck: impl Future<Output = Result<(), (Obstacle, StartError)>>,
) -> Result<CheckedCopy, StartError> {
    const NO_QUORUM: &str = "no quorum of Balsa members responds with the same data";
    let comparison = survey.compare(None).await;
    survey.alert(&comparison).await;
    let agreed = comparison.agreement().ok_or(NO_QUORUM)?;
    let index = Index(agreed.digest.index);
    if !repair.accepts(index) {
        return Err("the other members have not applied all committed entries yet".into());
    }
    recheck.await.map_err(|(_, error)| error)?;
    // The file of one member may have damage that only the check of its copy finds.
    let source = *agreed.sources.choose(&mut rand::rng()).ok_or(NO_QUORUM)?;
    log::info!("fetching a copy of the database", "remote-peer-id" = golang::hex(source), "index" = index.0);
    let (mut file, mut body) =
        (CopyWriter::new(repair.receive(index, survey.size_bytes())?), survey.copy(source, index).await?);
    survey.release().await;
    while let Some(chunk) = tokio::time::timeout(STALL_TIMEOUT, client::next_chunk(&mut body)).await? {
        file.write(&chunk?)?;
    }
    Ok(repair.check(&Env::new(&config.clone().into(), false), file.finish()?, &agreed.digest)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Repairer {
        pub(crate) fn note_start(&mut self) {
            self.started();
        }

        /// Like [`Repairer::run`], if each attempt has this result at once.
        pub(crate) fn run_with(
            &mut self,
            result: Result<(), Obstacle>,
        ) -> (&'static str, Result<(), bootstrap::Error>) {
            if self.step == RecoveryStep::Start {
                return ("", Ok(()));
            }
            while let RecoveryStep::Repair(at_ms) = self.step {
                if at_ms > 3_600_000 {
                    return ("retry", Ok(()));
                }
                self.step = self.recovery.attempted(at_ms, result);
            }
            match (self.step, result) {
                (RecoveryStep::End, _) => {
                    ("try", Err(bootstrap::Error::Repair(Fatal::new("", "", self.cause))))
                }
                (_, Ok(())) => ("repair", Ok(())),
                (_, Err(_)) => ("try", Ok(())),
            }
        }
    }
}
