//! `--members-file` for a running member. It reports its list. As the leader, it executes the steps of the [`Reconciler`], and
//! without a leader it looks for a rescue.

pub mod recoveries;

use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::Engine;
use engine::feature::{Feature, Route, health_field};
use engine::grpc_status::Status;
use futures_util::future::BoxFuture;
use golang::hex;
use http::StatusCode;
use logging as log;
use membership::{
    Answer, Cause, Data, List, Listed, Reconciler, Removal, Report, Running, State, Step, View, Wait,
};
use parking_lot::Mutex;
use raft::{ConfChangeKind, MemberId};
use replica::bootstrap::Beginning;

use self::recoveries::Recoveries;
use crate::members_file::{self, INTERVAL};
use crate::reports;

/// Interval at which the leader compares the lists while all is in order.
const SETTLED_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a lasting reason to wait is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

pub struct Members {
    engine: Arc<Engine>,
    recoveries: Arc<Recoveries>,
    /// The contents of the file, unless it is unusable.
    list: Mutex<Option<List>>,
    /// What this member waits for, and when it has logged that.
    wait: Mutex<Option<(Wait, Instant)>>,
}

impl Feature for Members {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.follow_list() => {}
                () = self.watch_directories() => {}
                () = self.engine.wait_stopping() => {}
            }
        })
    }

    fn route<'a>(&'a self, request: &'a http::request::Parts) -> Route<'a> {
        // Like `/members`, it is for all who may use the peer port: empty and removed members ask too.
        if request.uri.path() != reports::PATH {
            return None;
        }
        Some(Box::pin(async move {
            match self.report().await {
                Ok(report) => reports::respond(&report),
                Err(status) => {
                    grpc::page::text_response(StatusCode::SERVICE_UNAVAILABLE, status.message.to_string())
                }
            }
        }))
    }

    fn health(&self) -> Option<String> {
        let waits_for = self.wait.lock().as_ref().map(|(wait, _)| wait.anonymous());
        Some(health_field("membership", usage::health::Membership { waits_for }))
    }
}

impl Members {
    pub fn new(engine: Arc<Engine>, recoveries: Arc<Recoveries>) -> Members {
        Members { engine, recoveries, list: Mutex::default(), wait: Mutex::default() }
    }

    async fn follow_list(&self) {
        let engine = &self.engine;
        let start = Instant::now();
        let mut reconciler = Reconciler::new(membership::HOLD_MS);
        let mut asked = start;
        loop {
            self.stop_for_salvage();
            let may_rest = asked.elapsed() < SETTLED_INTERVAL && self.wait.lock().is_none();
            let step = match self.read_list().await.map(|list| self.view(list)) {
                Err(wait) => {
                    reconciler.interrupt();
                    Step::Wait(wait)
                }
                Ok(view) if !engine.leadership().has_leader() => {
                    self.look_for_rescue(view).await.map_or(Step::Rest, Step::Wait)
                }
                Ok(view) if engine.leadership().is_leader() && !(may_rest && view.is_settled()) => {
                    asked = Instant::now();
                    match self.ask_as_leader(view).await {
                        Some(view) => reconciler.decide(start.elapsed().as_millis() as u64, &view),
                        None => {
                            reconciler.interrupt();
                            Step::Rest
                        }
                    }
                }
                Ok(_) => Step::Rest,
            };

            if let Err(status) = self.execute(step).await {
                log::warning!("failed to change the members; retrying", "error" = status.message.to_string());
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Ends the member as soon as a volume hides its files, because it would acknowledge writes that nobody finds again.
    async fn watch_directories(&self) {
        let engine = &self.engine;
        loop {
            tokio::time::sleep(INTERVAL).await;
            let disk = engine.disk().clone();
            let dirs = [engine.config().snap_path(), engine.config().wal_path()];
            let check = move || dirs.iter().try_for_each(|dir| disk.check(dir));
            if let Some(Err(error)) = engine.background().run(check).await {
                return engine.failure().set("the data directory has changed", &error);
            }
        }
    }

    /// The only member serves no key of wrong data, and nobody can repair it. It must release its files for a salvage.
    fn stop_for_salvage(&self) {
        let engine = &self.engine;
        if engine.database().is_wrong() && engine.store().members().list.keys().eq([&engine.id()]) {
            let advice = format!("; {}", engine.remedy_for_damage());
            let error = replica::Explanation::new(replica::Finding::Wrong).with_advice(advice);
            engine
                .failure()
                .set("the only member has wrong data", &replica::DataDirError::DamagedDatabase(error));
        }
    }

    async fn read_list(&self) -> Result<List, Wait> {
        let config = self.engine.config();
        let read = members_file::read(config).await;
        let before = std::mem::replace(&mut *self.list.lock(), read.clone().ok());
        let list = read.map_err(|error| self.own_problem(Cause::BadFile(error)))?;
        if before.as_ref() != Some(&list) {
            for listed in list.entries() {
                self.engine.peers().dialer().permit(&listed.peer_urls);
            }
            log::info!("read the members file", "members" = list.to_string());
        }
        Ok(list)
    }

    fn own_problem(&self, cause: Cause) -> Wait {
        Wait { id: Some(self.engine.id()), name: self.engine.config().name.clone(), cause }
    }

    /// Returns a view without answers.
    fn view(&self, list: List) -> View {
        let engine = &self.engine;
        let members = engine.store().members();
        View {
            own: engine.id(),
            cluster: engine.cluster_id(),
            began_empty: engine.peers().identity().origin.as_deref() == Some(wal::origin::EMPTY),
            term: engine.leadership().soft_state().term.0,
            commit: engine.leadership().commit_index(),
            learners_max: usize::try_from(engine.config().max_learners).unwrap_or(0),
            list,
            members: members.list.values().cloned().collect(),
            connected: members
                .list
                .keys()
                .copied()
                .filter(|id| engine.peers().active_since(MemberId(*id)).is_some())
                .collect(),
            answers: membership::Answers::default(),
        }
    }

    /// Adds the answers of all members to `view`. Returns `None` if the members have changed meanwhile, as they do while a
    /// member of a new cluster applies its first entries.
    async fn ask(&self, mut view: View) -> Option<View> {
        // The own name may not resolve yet.
        let own = view.members.iter().find(|member| member.id == view.own)?.peer_urls.clone();
        let others = view.addresses().into_iter().filter(|urls| *urls != own).collect();
        view.answers = reports::ask(self.engine.peers().dialer(), others).await;
        view.answers.0.insert(own, Answer::Report(self.report().await.ok()?));
        (self.view(view.list.clone()).members == view.members).then_some(view)
    }

    /// Returns `None` unless a quorum confirms, after the answers, that the leader and the members are still those of `view`.
    async fn ask_as_leader(&self, view: View) -> Option<View> {
        let view = self.ask(view).await?;
        let leads = self.engine.linearize_as_leader().await.ok()?;
        let now = self.view(view.list.clone());
        (leads && now.term == view.term && now.members == view.members).then_some(view)
    }

    async fn look_for_rescue(&self, view: View) -> Option<Wait> {
        let view = self.ask(view).await?;
        let wait = membership::rescue::survivor(&view)?;
        let Cause::Survivor(code) = &wait.cause else { return Some(wait) };
        match members_file::read_approval(self.engine.config()).await {
            Ok(approval) if approval.code == *code => {
                if let Err(error) = self.recoveries.request(approval, membership::rescue::heard(&view)) {
                    return Some(self.own_problem(Cause::FailedRecovery(error)));
                }
            }
            Ok(_) => {}
            Err(error) => return Some(self.own_problem(Cause::BadApproval(error))),
        }
        Some(wait)
    }

    async fn execute(&self, step: Step) -> Result<(), Status> {
        let engine = &self.engine;
        let before = self.wait.lock().clone();
        let mut waiting = None;
        match step {
            Step::Rest => {}
            Step::Wait(wait) => {
                let logged = before.filter(|(before, at)| *before == wait && at.elapsed() < REPEAT_INTERVAL);
                if logged.is_none() {
                    log::warning!("the members differ from their list; waiting", "reason" = wait.to_string());
                }
                waiting = logged.or(Some((wait, Instant::now())));
            }
            Step::Add(Listed { name, peer_urls }) => {
                let id = replica::bootstrap::member_id(&peer_urls, "", Some(engine::unix_seconds()));
                log::info!("adding a listed member as a learner", "name" = name, "member-id" = hex(id));
                engine
                    .propose_member(store::Member { id, peer_urls, is_learner: true, ..Default::default() })
                    .await?;
            }
            Step::Promote(id) => {
                log::info!("promoting a listed learner", "member-id" = hex(id));
                engine.propose_promotion(id).await?;
                engine.stats().metrics.etcd_server_learner_promote_successes.inc();
            }
            Step::Remove(id, removal) => {
                let text = match removal {
                    Removal::Empty => "removing a member that has lost its data, to add it anew",
                    Removal::Unusable => "removing a member that cannot use its data, to add it anew",
                    Removal::Omitted => "removing a member that the list omits",
                };
                let name = engine.store().members().list.get(&id).map(|member| member.name.clone());
                log::warning!(text, "name" = name.unwrap_or_default(), "member-id" = hex(id));
                engine.propose_conf_change(ConfChangeKind::RemoveNode, id, Vec::new()).await?;
            }
            Step::HandOver(id) => {
                log::info!("handing the leadership over, because the list omits this member", "to" = hex(id));
                engine.transfer_leadership(id).await?;
            }
        }
        *self.wait.lock() = waiting;
        Ok(())
    }

    async fn report(&self) -> Result<Report, Status> {
        let engine = &self.engine;
        let status = engine.node_status().await?;
        let data_status = engine.database().data_status();
        let leader = engine.leadership().soft_state().leader.0;
        let running = Running {
            cluster: engine.cluster_id(),
            id: engine.id(),
            leader,
            applied: engine.applied().index(),
            log_end: (status.last_term.0, status.last_index.0),
            data: if data_status.is_damaged() {
                Data::Damaged
            } else if data_status.is_disputed() {
                Data::Disputed
            } else {
                Data::Sound
            },
            removed: engine.store().members().removed.iter().copied().collect(),
            waits_for: self.wait.lock().as_ref().map(|(wait, _)| wait.to_string()),
            members: engine.store().members().list.values().cloned().collect(),
            beginning: Beginning {
                origin: engine.peers().identity().origin.clone(),
                first_request: data_status.first_request,
            },
            terms: status.terms.iter().map(|(term, first_index)| (term.0, first_index.0)).collect(),
            in_use_bytes: engine.store().reported_sizes().1,
            quota_bytes: engine.store().quota().configured_bytes,
        };
        let list = self.list.lock().as_ref().map(List::to_string);
        Ok(Report { name: engine.config().name.clone(), list, state: State::Runs(running), bootstrap: None })
    }
}
