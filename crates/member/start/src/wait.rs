//! The rounds of a member that does not serve yet: it queries the others, answers them, and does what its [`Waiter`] decides.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::end_reason::StartError;
use engine::listeners::BoundListener;
use engine::peer::client::Dialer;
use engine::peer::identity;
use engine::peer::rpc_client::{self, Cluster};
use engine::standby::Standby;
use futures_util::future::join_all;
use golang::Url;
use grpc::http1::HttpHandler;
use lifecycle::wait::{Action, CALLERS_MAX, Files, NewCluster, Situation, Waiter};
use logging as log;
use membership::{List, Listed};
use parking_lot::Mutex;
use replica::{Explanation, Finding, FirstStart, Ids};
use settings::{ClusterState, Config};
use store::Member;
use tokio::time::sleep;
use upkeep::members_file::{self, Attempts};
use upkeep::{BackupProbe, reports};

use crate::blockers;
use crate::first_start::plan_first_start;
use crate::initial::{initial_members, new_cluster, own_member};
use crate::rescue::{self, Preview};
use crate::unusable::{self, Listing};
use crate::{Error, discovery, join, moved, old_peers};

/// Pause between two rounds of questions. A cluster that lists this member calls it several times meanwhile.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// The first pause of a member that bootstraps with others. Peers dial every 100 ms, and a call that came while the
/// listeners were being opened counts too.
const SHORT_PAUSE: Duration = Duration::from_millis(80);
/// Time after which a peer counts as silent for a member that then begins its cluster.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which the member looks for a change of its files.
const FILES_INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which a lasting reason to wait is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Why a member does not start at once.
#[derive(Clone, Copy)]
pub(crate) enum Obstacle<'a> {
    /// It would bootstrap a cluster, without `--auto-bootstrap`.
    PlainBootstrap,
    /// It was restored as the only member, and has never served.
    Restored,
    /// It has `--auto-bootstrap` and this backup, but no log.
    NoLog(&'a BackupProbe),
    /// It has failed on the listed files with this error.
    Unusable { finding: Finding, error: &'a Explanation, files: &'a Listing },
}

/// How a wait ends.
pub enum Outcome {
    /// The member must look at its files again.
    Restart,
    /// Like [`Outcome::Restart`], and the cluster has confirmed the new peer URLs of the member.
    MoveAccepted,
    /// The member serves the restored cluster.
    Uncontradicted,
    /// The member creates its files. If it joins a cluster, that cluster has these members.
    FirstStart(FirstStart, Vec<Member>),
}

/// How a member that does not serve talks to its peers and answers probes.
#[derive(Clone, Copy)]
pub(crate) struct Ports<'a> {
    pub dialer: &'a Dialer,
    pub standby: &'a Standby,
    pub peer_listeners: &'a [BoundListener],
}

/// What a wait needs.
pub(crate) struct Wait<'a> {
    pub config: &'a Config,
    pub obstacle: Obstacle<'a>,
    pub ports: Ports<'a>,
    /// Returns whether a volume was mounted, or a tool has changed the files.
    pub have_files_changed: &'a dyn Fn() -> bool,
}

/// How much of the error of the member is logged beside the reason to wait.
#[derive(Clone, Copy)]
enum ErrorDetail {
    /// The reason has advice of its own, which that of the error could contradict.
    CauseOnly,
    WithAdvice,
}

/// What the rounds share with the handler of the peer ports.
#[derive(Default)]
struct Shared {
    situation: Mutex<Situation>,
    /// See [`Situation::report`].
    replace: Mutex<Option<u64>>,
    /// The URLs of the members that have called since the last round.
    callers: Mutex<BTreeMap<String, Vec<String>>>,
}

/// The state of a wait.
struct Rounds<'a> {
    wait: &'a Wait<'a>,
    shared: &'a Shared,
    waiter: Waiter,
    begun: Instant,
    /// For how long the next round waits for callers before it asks.
    pause: Duration,
    restores: Attempts,
    preview: Option<Preview>,
    /// The last reason that was logged.
    logged_reason: String,
    logged_at: Instant,
}

impl Wait<'_> {
    /// Waits until the member may try to start.
    pub(crate) async fn run(&self) -> Result<Outcome, StartError> {
        let config = self.config;
        let files = match self.obstacle {
            Obstacle::PlainBootstrap | Obstacle::NoLog(_) => blockers::files_without_log(config),
            Obstacle::Restored => Files::Restored,
            Obstacle::Unusable { finding, .. } => unusable::inspect(config, finding),
        };
        let shared = Arc::new(Shared::default());
        *shared.situation.lock() = Situation {
            name: config.name.clone(),
            peer_urls: config.advertise_peer_urls.iter().map(ToString::to_string).collect(),
            data_dir: config.data_dir.clone(),
            trusts_silence: !config.auto_bootstrap,
            updates_peer_urls: config.update_peer_urls,
            repairs: config.auto_repair,
            files,
            now_s: engine::unix_seconds(),
            ..Situation::default()
        };

        let mut rounds = Rounds {
            wait: self,
            shared: &shared,
            waiter: Waiter::new(membership::HOLD_MS),
            begun: Instant::now(),
            pause: self.first_pause(),
            restores: Attempts::default(),
            preview: None,
            logged_reason: String::new(),
            logged_at: Instant::now(),
        };

        let Ports { standby, peer_listeners, .. } = self.ports;
        let mut listed_max = 0;
        loop {
            let list = read_list(config).await;
            let config = self.adopt(list, &mut listed_max, &shared)?;

            // A backup that hangs must not keep this member from joining a cluster.
            let update_blocker = async {
                match self.obstacle {
                    Obstacle::NoLog(backup) => {
                        blockers::keep_updated(&config, &shared.situation, backup).await
                    }
                    Obstacle::PlainBootstrap | Obstacle::Restored | Obstacle::Unusable { .. } => {
                        pending().await
                    }
                }
            };
            let outcome = tokio::select! {
                outcome = rounds.run(&config) => outcome?,
                never = update_blocker => match never {},
                never = standby.answer_peers(peer_listeners, peer_handler(shared.clone())) => match never {},
            };

            if let Some(outcome) = outcome {
                standby.set_awaits_bootstrap(false);
                standby.set_reason(engine::standby::OPENING);
                return Ok(outcome);
            }
            log::info!("the members file has changed", "path" = &config.members_file);
        }
    }

    /// Returns for how long the first round waits for callers.
    fn first_pause(&self) -> Duration {
        let config = self.config;
        // Developers and their tests start members on loopback all the time, and should not wait.
        let has_no_callers =
            discovery::uses_registry(config) || config.advertise_peer_urls.iter().all(is_local);
        // A member that lists only itself, as kubeadm's first one does, has nobody to ask.
        let is_alone = initial_members(config).is_ok_and(|members| members.len() == 1);

        match self.obstacle {
            Obstacle::NoLog(_) | Obstacle::Unusable { .. } => ROUND_PAUSE,
            Obstacle::Restored => Duration::ZERO,
            Obstacle::PlainBootstrap if has_no_callers => Duration::ZERO,
            Obstacle::PlainBootstrap if is_alone => ROUND_PAUSE,
            Obstacle::PlainBootstrap => SHORT_PAUSE,
        }
    }

    /// Puts `list` into the situation, and returns the settings that it stands for. Earlier lists of this wait had up to
    /// `listed_max` entries.
    fn adopt(
        &self,
        list: Option<Result<List, String>>,
        listed_max: &mut usize,
        shared: &Shared,
    ) -> Result<Config, Error> {
        let mut situation =
            Situation { list, new_cluster: None, others: Vec::new(), ..shared.situation.lock().clone() };
        let mut config = self.config.clone();
        if let Some(list) = situation.own_list().cloned() {
            config = members_file::implied(&config, Some(&list));
            situation.others =
                list.entries().iter().filter(|listed| listed.name != config.name).cloned().collect();
        }

        let is_elsewhere =
            |listed: &Listed| listed.name == config.name && !moved::is_at(&config, &listed.peer_urls);
        if let Obstacle::Unusable { finding, .. } = self.obstacle
            && (finding == Finding::Moved
                || situation.own_list().is_some_and(|list| list.entries().iter().any(is_elsewhere)))
        {
            // The list of a copy may be that of its original.
            situation.others.clear();
        }

        let is_listed = situation.list.is_none() || situation.own_list().is_some();
        if matches!(self.obstacle, Obstacle::Restored) {
            // A member that has data starts even if its list is invalid.
            let initial = initial_members(&config).unwrap_or_default();
            put_new_cluster(&mut situation, &initial, &config);
        } else if is_listed && matches!(self.obstacle, Obstacle::PlainBootstrap | Obstacle::NoLog(_)) {
            let (initial, _) = new_cluster(&config)?;
            put_new_cluster(&mut situation, &initial, &config);
            situation.blocker = matches!(self.obstacle, Obstacle::NoLog(_)).then(blockers::unchecked);

            *listed_max = initial.len().max(*listed_max);
            if initial.len() < *listed_max {
                log::warning!(
                    "members were removed from the members file during the wait, and may still have data, so this member bootstraps no \
                     cluster; list those members again. Only if they never had data, restart this member"
                );
                config.initial_cluster_state = ClusterState::Existing;
            }
        }
        *shared.situation.lock() = situation;
        Ok(config)
    }

    async fn files_change(&self) {
        while !(self.have_files_changed)() {
            sleep(FILES_INTERVAL).await;
        }
    }
}

impl Rounds<'_> {
    /// Returns `None` when the members file has changed.
    async fn run(&mut self, config: &Config) -> Result<Option<Outcome>, StartError> {
        loop {
            let situation = tokio::select! {
                situation = self.observe(config) => situation,
                () = self.wait.files_change() => return Ok(Some(Outcome::Restart)),
            };
            self.pause = ROUND_PAUSE;
            if read_list(config).await != situation.list {
                return Ok(None);
            }

            let action = self.waiter.decide(self.begun.elapsed().as_millis() as u64, &situation);
            if self.waiter.holds_only_copy(&situation) {
                unusable::remember_only_copy(config);
            }
            self.wait.ports.standby.set_awaits_bootstrap(situation.awaits_bootstrap());
            *self.shared.replace.lock() = match action {
                Action::AskForReplacement { id, .. } => Some(id),
                _ => None,
            };
            if let Some(outcome) = self.execute(config, &situation, action).await? {
                return Ok(Some(outcome));
            }
        }
    }

    /// Reads the rescue file, and queries the other members.
    async fn observe(&self, config: &Config) -> Situation {
        let approval = if config.rescue_file.is_empty() {
            None
        } else {
            Some(members_file::read_approval(config).await)
        };
        if !self.pause.is_zero() {
            sleep(self.pause).await;
        }

        let own_urls = self.shared.situation.lock().peer_urls.clone();
        let mut callers = std::mem::take(&mut *self.shared.callers.lock());
        callers.extend(
            self.waiter.running_callers().iter().map(|known| (known.name.clone(), known.peer_urls.clone())),
        );
        let callers = Vec::from_iter(
            callers
                .into_iter()
                .map(|(name, urls)| Listed { name, peer_urls: identity::callable(&own_urls, urls) }),
        );

        let others = self.shared.situation.lock().others.clone();
        let mut addresses =
            Vec::from_iter(others.iter().chain(&callers).map(|asked| asked.peer_urls.clone()));
        addresses.sort();
        addresses.dedup();

        let dialer = self.wait.ports.dialer;
        let answers = match self.wait.obstacle {
            Obstacle::PlainBootstrap | Obstacle::Restored => {
                reports::ask_for_members(dialer, addresses, SILENCE_TIMEOUT).await
            }
            Obstacle::NoLog(_) | Obstacle::Unusable { .. } => {
                reports::ask_any_release(dialer, addresses).await
            }
        };

        let salvage = self.preview.as_ref().and_then(Preview::code);
        let lacks_space = unusable::lack_of_space(config);
        self.shared.situation.lock().now_s = engine::unix_seconds();
        let situation = Situation {
            approval,
            callers,
            answers,
            salvage,
            lacks_space,
            ..self.shared.situation.lock().clone()
        };

        // All releases answer this request after a linearizable read.
        let leaders = situation.unknown_leaders().map(async |peer| {
            let answer = rpc_client::downgrade_enabled(dialer, &peer.peer_urls, SILENCE_TIMEOUT).await;
            answer.is_ok().then(|| peer.peer_urls.clone())
        });
        let with_leader = join_all(leaders).await.into_iter().flatten().collect();
        Situation { with_leader, ..situation }
    }

    /// Returns `None` if the wait goes on.
    async fn execute(
        &mut self,
        config: &Config,
        situation: &Situation,
        action: Action,
    ) -> Result<Option<Outcome>, StartError> {
        let reason = match action {
            Action::Wait(reason) | Action::AskForReplacement { reason, .. } => reason,
            Action::WaitAndShowError(reason) => {
                self.announce(reason, ErrorDetail::WithAdvice);
                return Ok(None);
            }
            Action::Exit(reason) => return Err(Error::Config(reason).into()),
            Action::Restart => return Ok(Some(Outcome::Restart)),
            Action::AcceptMove => return Ok(Some(Outcome::MoveAccepted)),
            Action::ExitAsBootstrapped(id) => return Err(Error::AlreadyBootstrapped(id).into()),
            Action::Begin if situation.files == Files::Restored => return Ok(Some(Outcome::Uncontradicted)),
            Action::Begin => {
                return Ok(Some(Outcome::FirstStart(plan_first_start(config, None)?, Vec::new())));
            }
            Action::Join { cluster, id, members } => {
                let joined = Cluster { id: cluster, members };
                old_peers::refuse(&joined.members, config, self.wait.ports.dialer).await?;
                if join::is_compatible(&joined, id, config, self.wait.ports.dialer).await {
                    return Ok(Some(Outcome::FirstStart(
                        FirstStart::Join(Ids { member: id, cluster }),
                        joined.members,
                    )));
                }
                "the cluster that lists this member has no version yet, or an incompatible one; run 'etcdctl diagnostic'. \
                 If the others were restored, restore here too. To bootstrap a cluster with Go etcd or an earlier Balsa, start \
                 once without --auto-bootstrap"
                    .into()
            }
            Action::SetAside(id) => {
                let Obstacle::Unusable { files, .. } = self.wait.obstacle else {
                    unreachable!("only unusable files are set aside")
                };
                if unusable::set_aside(config, files, id)? {
                    return Ok(Some(Outcome::Restart));
                }
                "another process uses its files, which it must set aside; stop that process".into()
            }
            Action::Restore(approval, timeline) => {
                match rescue::restore(config, situation, approval, timeline, &mut self.restores).await {
                    Ok(()) => return Ok(Some(Outcome::Restart)),
                    Err(error) => error,
                }
            }
            Action::PreviewSalvage => {
                self.preview = None;
                self.announce(
                    "it finds out what a salvage would lose, which takes as long as a copy of the data"
                        .into(),
                    ErrorDetail::CauseOnly,
                );
                self.preview = Some(Preview::make(config, situation).await);
                return Ok(None);
            }
            Action::Salvage(approval) => {
                self.wait.ports.standby.set_reason("this member is salvaging its data");
                self.preview = rescue::salvage(config, situation, &approval).await.err();
                return Ok(self.preview.is_none().then_some(Outcome::Restart));
            }
        };
        self.announce(reason, ErrorDetail::CauseOnly);
        Ok(None)
    }

    /// Reports to the log and the probes why the member waits. Errors and previews can name keys, so only the log gets them.
    fn announce(&mut self, reason: String, detail: ErrorDetail) {
        let (message, error) = match self.wait.obstacle {
            Obstacle::Restored => ("this member was restored, and waits", None),
            Obstacle::PlainBootstrap | Obstacle::NoLog(_)
                if self.shared.situation.lock().files == Files::Incomplete =>
            {
                ("this member has a database but no log, and waits", None)
            }
            Obstacle::PlainBootstrap | Obstacle::NoLog(_) => ("this member has no data, and waits", None),
            Obstacle::Unusable { finding: Finding::Removed, .. } => {
                ("this member was removed, and waits", None)
            }
            Obstacle::Unusable { error, .. } => ("this member cannot use its data, and waits", Some(error)),
        };
        self.wait.ports.standby.set_reason(&format!("{message}: {reason}"));
        if self.logged_reason == reason && self.logged_at.elapsed() < REPEAT_INTERVAL {
            return;
        }

        let data_dir = &self.wait.config.data_dir;
        let error = match (error, detail) {
            (None, _) => String::new(),
            (Some(error), ErrorDetail::CauseOnly) => error.without_advice().to_owned(),
            (Some(error), ErrorDetail::WithAdvice) => error.to_string(),
        };
        match (&self.preview, error.as_str()) {
            (Some(preview), _) => {
                log::warning!(
                    message,
                    "data-dir" = data_dir,
                    "error" = error,
                    "salvage" = &preview.text,
                    "reason" = &reason
                );
            }
            (None, "") => log::warning!(message, "data-dir" = data_dir, "reason" = &reason),
            (None, _) => {
                log::warning!(message, "data-dir" = data_dir, "error" = error, "reason" = &reason)
            }
        }
        self.logged_reason = reason;
        self.logged_at = Instant::now();
    }
}

/// Records the cluster of the `initial` members in `situation`. All of them except this one become its `others`.
fn put_new_cluster(situation: &mut Situation, initial: &[Member], config: &Config) {
    let own = own_member(initial, config).ok();
    let listed =
        |member: &Member| Listed { name: member.name.trim().into(), peer_urls: member.peer_urls.clone() };
    situation.others = initial.iter().filter(|member| Some(*member) != own).map(listed).collect();
    situation.new_cluster =
        own.map(|own| NewCluster { id: replica::bootstrap::cluster_id(initial), own: own.clone() });
}

fn is_local(url: &Url) -> bool {
    let host = url.host_name();
    url.is_socket_file() || host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

async fn read_list(config: &Config) -> Option<Result<List, String>> {
    if config.members_file.is_empty() { None } else { Some(members_file::read(config).await) }
}

/// Answers each request with the report, and notes who has called.
fn peer_handler(shared: Arc<Shared>) -> HttpHandler {
    Arc::new(move |request, _| {
        if let Some((id, urls)) = identity::sender_of(request.headers()) {
            let mut callers = shared.callers.lock();
            if callers.len() < CALLERS_MAX {
                callers.insert(format!("member {id}"), urls);
            }
        }

        let replace = *shared.replace.lock();
        let situation = shared.situation.lock();
        let mut response = match (request.uri().path(), &situation.list) {
            (reports::PATH, Some(_)) => reports::respond(&situation.report(replace)),
            (reports::PATH, None) => grpc::page::not_found(),
            _ => reports::respond_as_text(&situation.report(replace)),
        };
        // The next request may reach the running member.
        response.headers_mut().insert(http::header::CONNECTION, http::HeaderValue::from_static("close"));
        Box::pin(ready(response))
    })
}

/// Keeps a member alive that has failed with `error`, until it should try to start again. Clients find closed
/// ports meanwhile. Must be called inside a runtime.
pub async fn until_usable(
    config: &Config,
    finding: Finding,
    error: &Explanation,
) -> Result<Outcome, StartError> {
    let files = Listing::of(config);
    let standby =
        Standby::between_runs(config.clone(), &format!("this member waits: {}", finding.summary()))?;

    let mut config = config.clone();
    engine::listeners::generate_certificates(&mut config)?;
    let wait = Wait {
        config: &config,
        obstacle: Obstacle::Unusable { finding, error, files: &files },
        ports: Ports {
            dialer: &Dialer::new(&config)?,
            standby: &standby,
            peer_listeners: &engine::listeners::bind_peers(&config)?,
        },
        have_files_changed: &|| {
            Listing::of(&config) != files
                || (finding == Finding::Unmounted && crate::inspect::check_volumes(&config).is_ok())
        },
    };

    let outcome = wait.run().await?;
    files.wait_until_settled(&config).await;
    Ok(outcome)
}
