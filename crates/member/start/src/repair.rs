//! Fetches the database of a quorum while this member is stopped. [`lifecycle::Table`] decides when, and [`Repair`]
//! changes the files.
//!
//! Only the metrics ports are open, so clients and Raft see a member that is down. Disk access blocks the thread of the
//! member, which has no other work.
use std::sync::Arc;
use std::time::Instant;

use disk::{Disk, OsDisk};
use engine::copy::{CopyWriter, STALL_TIMEOUT};
use engine::end_reason::StartError;
use engine::peer::client::{self, Dialer};
use engine::peer::identity::Identity;
use engine::{Standby, listeners, resources};
use lifecycle::RepairFailure;
use logging as log;
use membership::{History, Relation};
use raft::{Index, MemberId};
use rand::seq::IndexedRandom as _;
use replica::{CheckedCopy, Classify, Explanation, Finding, Repair};
use settings::Config;
use upkeep::{Survey, members_file, reports};

use crate::env::Env;
use crate::error::explain_boxed;

/// Lasts from the first attempt to repair until the next start.
pub struct Repairer {
    /// A failing liveness probe would end a long repair.
    _standby: Option<Standby>,
    history: Option<History>,
}

impl Repairer {
    /// `damage` describes what is wrong with the database. Must be called inside a runtime.
    pub fn begin(config: &Config, damage: &Explanation) -> Repairer {
        let reason = damage.without_advice().to_owned();
        log::warning!("repairing the database with a copy from a quorum", "reason" = reason);
        // The next start reports a port that cannot be used.
        let standby = if config.listen_metrics_urls.is_empty() {
            None
        } else {
            Standby::between_runs(config.clone(), "this member is repairing its database").ok()
        };
        let history = (!config.members_file.is_empty())
            .then(|| crate::unusable::read_history(config, Finding::DamagedDatabase));
        Repairer { _standby: standby, history }
    }

    /// Makes one attempt.
    pub async fn attempt(&self, config: &Config) -> Result<(), (RepairFailure, Explanation)> {
        let result = replace_database(config.clone(), self.history.as_ref()).await;
        result.map_err(|(failure, error)| (failure, explain_boxed(&error)))
    }
}

fn local(error: impl Into<StartError>) -> (RepairFailure, StartError) {
    (RepairFailure::Local, error.into())
}

async fn replace_database(
    mut config: Config,
    history: Option<&History>,
) -> Result<(), (RepairFailure, StartError)> {
    let begun = Instant::now();
    resources::resolve(&mut config);
    listeners::generate_certificates(&mut config).map_err(local)?;
    let disk = Arc::new(OsDisk) as Arc<dyn Disk>;
    let dialer = Dialer::new(&config).map_err(local)?;
    let dir = crate::data_dir(&disk, &config);

    let repair = dir.begin_repair(engine::unix_seconds()).map_err(|error| match error.finding() {
        // A new database does not bring back votes, or undo entries that were committed without a quorum.
        Some(Finding::DamagedLog | Finding::FalseMembers) => (RepairFailure::Hopeless, error.into()),
        _ => local(error),
    })?;

    let identity = Identity {
        id: MemberId(repair.ids.member),
        cluster_id: repair.ids.cluster,
        version: engine::announced_version(&config),
        urls: config.advertise_peer_urls.iter().map(ToString::to_string).collect(),
        origin: crate::database(&disk, &config).origin(&config.wal_path()),
        origin_logged: Arc::default(),
    };

    let initial = crate::initial_members(&config).unwrap_or_default();
    let logged = repair.members();
    crate::moved::check(&config, repair.ids.member, &logged, &dialer)
        .map_err(|error| (RepairFailure::Hopeless, error.into()))?;

    // After a rescue, the settings still name the members that it has removed.
    let is_alone = logged.list.keys().eq([&repair.ids.member]);
    let initial = initial.into_iter().filter(|member| member.name != config.name && !is_alone);
    let members: Vec<_> = logged.list.into_values().chain(initial).collect();
    if members.iter().all(|member| member.id == repair.ids.member) {
        let command = crate::data_dir(&disk, &config).salvage_command();
        let error =
            Explanation::new("there is no other member").with_advice(format!("; run '{command} --in-place'"));
        return Err((RepairFailure::Hopeless, error.into()));
    }

    check_history(&config, &dialer, history).await?;
    let survey = Survey::new(&dialer, &identity, &members).await;
    let fetched = fetch(&config, &repair, &survey, check_history(&config, &dialer, history)).await;
    if fetched.is_err() {
        survey.release().await;
    }

    let kept = repair.install(fetched.map_err(|error| (RepairFailure::NoCopy, error))?).map_err(local)?;
    log::warning!(
        "repaired the database; check the disk, and restart clients that cache data of this member",
        "damaged-file" = log::Value::text(kept.display()),
        "took" = begun.elapsed()
    );
    Ok(())
}

/// Fails if the leader lacks what this member has committed. Only members with a members file report their logs.
async fn check_history(
    config: &Config,
    dialer: &Dialer,
    history: Option<&History>,
) -> Result<(), (RepairFailure, StartError)> {
    const CONFLICT: &str = "this member may have committed writes that the leader lacks";
    let Some(history) = history else { return Ok(()) };
    let Ok(list) = members_file::read(config).await else { return Ok(()) };
    match history.compare_with_newest(&reports::ask_others(dialer, &list, &config.name).await) {
        Some(Relation::Conflicts) => Err((RepairFailure::Hopeless, CONFLICT.into())),
        Some(Relation::Behind) => Err((RepairFailure::NoCopy, CONFLICT.into())),
        Some(Relation::Continues) | None => Ok(()),
    }
}

/// Downloads and checks a copy on which a quorum agrees. `recheck` runs once that quorum has answered, because its
/// members may not have been up before.
async fn fetch(
    config: &Config,
    repair: &Repair<'_>,
    survey: &Survey<'_>,
    recheck: impl Future<Output = Result<(), (RepairFailure, StartError)>>,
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
    let mut file = CopyWriter::new(repair.receive(index, survey.size_bytes())?);
    let mut body = survey.copy(source, index).await?;
    survey.release().await;

    while let Some(chunk) = tokio::time::timeout(STALL_TIMEOUT, client::next_chunk(&mut body)).await? {
        file.write(&chunk?)?;
    }
    Ok(repair.check(&Env::new(config, false), file.finish()?, &agreed.digest)?)
}
