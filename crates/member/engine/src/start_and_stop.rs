//! The life of a member from top to bottom: start, serve, stop.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use golang::hex;
use grpc::security::Security;
use grpc::server::{Server, Service};
use logging as log;
use settings::Metrics;
use tokio::sync::{Notify, watch};

use crate::end_reason::{End, Failure};
use crate::feature::Feature;
use crate::handle::{Engine, Hooks, Parts, ReadRounds, Threads, assemble};
use crate::host::Host;
use crate::lifecycle_log::{self, StartTimes};
use crate::listeners::{self, BoundListener, Listeners};
use crate::opened_member::{LaunchError, Opened};
use crate::resources;
use crate::standby::Standby;
use crate::stats::Stats;
use crate::stats::fault_cause::Cause;
use crate::{task, waiters};

/// Time within which the other members connect to a member that has started.
const CONNECT_TIME: Duration = Duration::from_millis(300);
/// Interval at which a starting member checks whether a peer has connected.
const CONNECT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Interval at which a starting member updates the reason why it is not ready.
const REASON_INTERVAL: Duration = Duration::from_millis(500);

/// Time for which a removed leader still runs, as in etcd, so that the others learn that the removal is committed.
const REMOVED_PAUSE: Duration = Duration::from_secs(1);
/// Time for which a removed follower still runs, so that the client gets the response to the removal.
const REMOVED_FOLLOWER_PAUSE: Duration = Duration::from_millis(200);

/// Time without a leader after which a restarted member answers operators. Until then, clients skip it as in etcd, because
/// their connections never get ready.
const STRANDED_TIME: Duration = Duration::from_secs(5);

/// A member with its threads and event loops.
pub struct Life {
    engine: Arc<Engine>,
    stop: watch::Sender<bool>,
    /// Stops `client_server`, which a removed member does first.
    stop_clients: watch::Sender<bool>,
    standby: Standby,
    client_server: Server,
    peer_server: Server,
    /// Listeners that are bound but not served yet.
    listeners: Option<Listeners>,
    threads: Threads,
    features: Vec<Arc<dyn Feature>>,
    /// Notified when this member was removed from the cluster.
    removed: Arc<Notify>,
    failure: Failure,
    started: StartTimes,
}

const WAITS_FOR_QUORUM: &str =
    "this member waits for a quorum, or catches up with it; start the other members";
const WAITS_FOR_ROOT: &str = "this member waits for a quorum that enables authentication; start the other members, or read the leader's log";

/// What each kind of listener serves.
pub struct Services {
    pub peer: Service,
    pub metrics: Service,
    /// For clients, unless gRPC and HTTP have separate listeners.
    pub client: Service,
    pub grpc: Service,
    pub http: Service,
}

impl Life {
    /// Starts the threads. Must be called inside a runtime.
    pub fn start(opened: Opened, host: Host, hooks: Hooks) -> Result<Life, LaunchError> {
        let Opened {
            config,
            listeners,
            client_limits,
            peer_limits,
            standby,
            disk,
            database,
            dialer,
            member,
            started,
        } = opened;
        let (stop, stopping) = watch::channel(false);
        database.load_status()?;
        let removed = Arc::new(Notify::new());
        let failure = Failure::new(host.on_fatal, Some(database.clone()));

        let stats = Stats::continuing(standby.refusals.clone(), config.metrics == Metrics::Extensive);
        stats.metrics.go_sched_gomaxprocs_threads.set(resources::cpus() as f64);

        // Peers have an event loop of their own, so that neither clients nor the disk delay messages between members.
        let peer_server =
            Server::start("peer", 1, peer_limits, stats.refusals.clone(), stopping.clone(), |_| ())?;
        stats.peer_connections.get_or_init(|| peer_server.connections().clone());

        let parts = Parts {
            config,
            host,
            disk,
            database,
            dialer,
            hooks,
            stats,
            peer_runtime: peer_server.runtime().clone(),
            stop: stopping,
            removed: removed.clone(),
            failure: failure.clone(),
        };
        if member.initial_ticks > 0 {
            lifecycle_log::fast_forwarded(&parts.config, member.member_id, member.initial_ticks);
        }
        let (engine, threads) = assemble(parts, member)?;

        let hub = engine.hub().clone();
        let waiters = engine.waiters().clone();
        let loop_failure = failure.clone();
        let refusals = engine.stats().refusals.clone();
        let (stop_clients, stopping) = watch::channel(false);
        let client_server =
            Server::start("client", waiters.loops(), client_limits, refusals, stopping, move |index| {
                loop_failure.spawn_task(hub.clone().deliver(index));
                waiters::enter_event_loop(index);
                crate::metrics::enter_event_loop(index);
                loop_failure.spawn_task(waiters.clone().deliver(index));
            });
        let client_server = match client_server {
            Ok(server) => server,
            Err(error) => {
                threads.stop(&engine);
                return Err(error.into());
            }
        };

        engine.stats().client_connections.get_or_init(|| client_server.connections().clone());
        let listeners = Some(listeners);
        Ok(Life {
            engine,
            stop,
            stop_clients,
            standby,
            client_server,
            peer_server,
            listeners,
            threads,
            features: Vec::new(),
            removed,
            failure,
            started,
        })
    }

    /// Returns the handle that request handlers and tasks share.
    pub fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    /// Adds a feature. Must be called before [`Life::run`].
    pub fn attach(&mut self, feature: Arc<dyn Feature>) {
        self.features.push(feature);
    }

    /// Serves until the member must end, and returns why. Calls `on_ready` when clients are served.
    pub async fn run(
        &mut self,
        services: Services,
        on_ready: impl FnOnce(),
        stop_requested: impl Future<Output = ()>,
    ) -> End {
        let engine = self.engine.clone();
        let removed = self.removed.clone();
        let failure = self.failure.clone();
        let stop_clients = self.stop_clients.clone();
        let mut stop_requested = std::pin::pin!(stop_requested);

        let serving = async {
            if let Err(reason) = self.serve(services).await {
                return End::Inconsistent(reason);
            }
            on_ready();
            std::future::pending().await
        };

        let ending = async {
            let end = tokio::select! {
                end = serving => end,
                () = &mut stop_requested => End::Stopped,
                // A member that was removed while it was down learns this from its peers, before it serves clients.
                () = removed.notified() => {
                    lifecycle_log::removed(engine.store().members().removed.contains(&engine.id()));
                    End::Removed
                }
            };
            if end == End::Removed {
                // Clients get a GOAWAY, and send their next calls to other members.
                stop_clients.send_replace(true);
                tokio::select! {
                    () = pause_after_removal(&engine) => {}
                    () = &mut stop_requested => {}
                }
                // No leader answers the remaining requests. The rounds of reads run on this thread, and must notice.
                engine.waiters().close();
                tokio::task::yield_now().await;
            }

            lifecycle_log::closing(engine.config());
            if end == End::Stopped {
                engine.hand_over_leadership().await;
            }
            end
        };

        let end = tokio::select! {
            end = ending => end,
            fatal = failure.wait() => End::Failed(fatal),
        };

        if end == End::Stopped {
            // The listeners and the rounds of reads need this thread, which `Life::stop` blocks.
            self.stop.send_replace(true);
            stop_clients.send_replace(true);
            self.client_server.wait_ended().await;
        }
        end
    }

    /// Serves peers and metrics, publishes this member to the cluster, then serves clients.
    ///
    /// # Errors
    /// The check of a feature has failed.
    fn serve(&mut self, services: Services) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let Some(Listeners { clients, http, peers, mut metrics }) = self.listeners.take() else {
                return Ok(());
            };
            let engine = &self.engine;

            self.standby.set_reason("this member is comparing its data with the other members");
            for feature in &self.features {
                feature.check().await?;
            }

            self.standby.set_reason(WAITS_FOR_QUORUM);
            // The metrics ports would report readiness as soon as there is a leader.
            let awaits_root = task::root_user::is_pending(engine);
            let late_metrics = if awaits_root { std::mem::take(&mut metrics) } else { Vec::new() };
            self.serve_peers_and_metrics(&services, peers, metrics);
            self.spawn_tasks();

            if awaits_root {
                tokio::select! {
                    () = task::root_user::run(engine) => {}
                    () = self.explain_wait(WAITS_FOR_ROOT) => {}
                }
                self.serve_metrics(&services, late_metrics);
            }

            let mut listeners = Some((clients, http));
            let mut open_clients =
                || listeners.take().map(|(clients, http)| self.serve_clients(&services, clients, http));
            let open_early = async {
                self.wait_stranded().await;
                log::warning!(
                    "no quorum responds; serving only status, members and snapshots. Run 'etcdctl diagnostic'"
                );
                self.features.iter().cloned().for_each(Feature::stranded);
                open_clients();
                std::future::pending().await
            };
            tokio::select! {
                () = task::publish::run(engine.clone()) => {}
                () = open_early => {}
                () = self.explain_wait(WAITS_FOR_QUORUM) => {}
            }

            task::root_user::log_state(engine);
            let _ = tokio::time::timeout(CONNECT_TIME, self.wait_connected()).await;
            self.features.iter().cloned().for_each(Feature::ready);
            engine.leadership().publish_start();
            log::info!("ready to serve client requests");
            lifecycle_log::ready(&self.started);
            open_clients();
            Ok(())
        })
    }

    /// Starts the background tasks of the engine and of the features.
    fn spawn_tasks(&self) {
        let engine = &self.engine;
        self.failure.spawn_task(engine.waiters().clone().sweep(engine.request_timeout()));
        self.failure.spawn_task(ReadRounds::run(engine.clone()));
        self.failure.spawn_task(task::version::run(engine.clone()));
        self.failure.spawn_task(task::releases::run(engine.clone()));
        self.failure.spawn_task(task::advance::run(engine.clone()));
        self.failure.spawn_task(task::certificates::run(engine.clone()));
        for feature in &self.features {
            self.failure.spawn_task(feature.clone().run());
        }
        self.failure.spawn_task(task::purge(engine.clone(), self.threads.snap.clone()));
        self.failure.spawn_task(task::flags::run(engine.clone()));
    }

    /// Waits until the running peers count this member as connected. Peers refuse membership changes for 5 s from that
    /// moment, and scripts count those 5 s from the moment at which this member is ready.
    async fn wait_connected(&self) {
        let members = self.engine.store().members();
        let peers = members.list.keys().filter_map(|id| self.engine.peers().get(raft::MemberId(*id)));
        for peer in peers {
            let mut is_done = false;
            while !is_done {
                is_done = peer.has_connected() || peer.problem() == Some(link::Problem::Refused);
                // The last pause lets the response reach the peer.
                tokio::time::sleep(CONNECT_POLL_INTERVAL).await;
            }
        }
    }

    /// Returns when a member that has served before has no leader, and reaches too few voters to get one.
    async fn wait_stranded(&self) {
        let engine = &self.engine;
        loop {
            tokio::time::sleep(STRANDED_TIME).await;
            let members = engine.store().members();
            let has_served = members.list.get(&engine.id()).is_some_and(|own| !own.client_urls.is_empty());
            if !has_served || engine.leadership().has_leader() {
                continue;
            }

            let reached = members.voters().filter(|id| {
                *id == engine.id() || engine.peers().active_since(raft::MemberId(*id)).is_some()
            });
            let reaches_quorum = 2 * reached.count() > members.voters().count();
            if !reaches_quorum {
                return;
            }
        }
    }

    fn serve_peers_and_metrics(
        &self,
        services: &Services,
        peers: Vec<BoundListener>,
        metrics: Vec<BoundListener>,
    ) {
        let engine = &self.engine;
        for BoundListener { listener, security } in peers {
            log::info!("serving peer traffic", "address" = listener.address());
            log::info!("cmux::serve", "address" = listener.address());
            self.peer_server.listen(listener, Service { security, ..services.peer.clone() });
        }

        if !engine.config().client_tls.is_empty() {
            log::info!(
                "starting with client TLS",
                "tls-info" = listeners::describe_tls(&engine.config().client_tls),
                "cipher-suites" = &engine.config().cipher_suites
            );
        }
        self.serve_metrics(services, metrics);
        log::info!(
            "now serving peer/client/metrics",
            "local-member-id" = hex(engine.id()),
            "initial-advertise-peer-urls" = log::Value::list(&engine.config().advertise_peer_urls),
            "listen-peer-urls" = log::Value::list(&engine.config().listen_peer_urls),
            "advertise-client-urls" = log::Value::list(&engine.config().advertise_client_urls),
            "listen-client-urls" = log::Value::list(&engine.config().listen_client_urls),
            "listen-metrics-urls" = log::Value::list(&engine.config().listen_metrics_urls)
        );
    }

    /// Keeps the reason of the standby current: it is `usual`, unless TLS with a peer fails. Never returns.
    async fn explain_wait(&self, usual: &str) {
        loop {
            let failure = self.engine.peers().tls_failure().map(|(peer, reason)| {
                let what = reason.describe("this member", &format!("member {peer}"));
                format!(
                    "this member waits for a quorum: TLS fails, because {what}. {}",
                    Cause::PeerTls.advice()
                )
            });
            self.standby.set_reason(failure.as_deref().unwrap_or(usual));
            tokio::time::sleep(REASON_INTERVAL).await;
        }
    }

    fn serve_metrics(&self, services: &Services, metrics: Vec<BoundListener>) {
        for BoundListener { listener, security } in metrics {
            log::info!("serving metrics", "address" = listener.address());
            let service = Service { security, ..services.metrics.clone() };
            self.standby.hand_over(&listener, &self.client_server, &service);
            // Probes must get through while clients hold all their connections.
            self.client_server.listen_with_reserve(listener, service);
        }
    }

    fn serve_clients(&self, services: &Services, clients: Vec<BoundListener>, http_only: Vec<BoundListener>) {
        let (traffic, service) = match http_only.is_empty() {
            true => ("grpc+http", &services.client),
            false => ("grpc", &services.grpc),
        };
        let clients = clients.into_iter().map(|bound| (bound, traffic, service.clone()));
        let http = http_only.into_iter().map(|bound| (bound, "http", services.http.clone()));

        for (BoundListener { listener, security }, traffic, service) in clients.chain(http) {
            let address = listener.address();
            if !matches!(security, Security::Tls(..)) {
                log::info!(
                    "serving client traffic insecurely; this is strongly discouraged!",
                    "traffic" = traffic,
                    "address" = &address
                );
            }
            if !matches!(security, Security::Plain) {
                log::info!("serving client traffic securely", "traffic" = traffic, "address" = address);
            }

            let service = Service { security, ..service };
            self.standby.hand_over(&listener, &self.client_server, &service);
            self.client_server.listen(listener, service);
        }
    }

    /// Closes the listeners, ends requests and proposals, and commits all applied entries to the database, unless the
    /// member has failed. Returns `end`, or the failure that has happened since.
    pub fn stop(self, end: End) -> End {
        let Life {
            engine, stop, stop_clients, client_server, peer_server, threads, features, failure, ..
        } = self;

        for monitor in ["cluster", "storage"] {
            log::info!(format!("server has stopped; stopping {monitor} version's monitor"));
        }
        let peers = &engine.config().listen_peer_urls;
        for url in peers {
            log::info!("stopping serving peer traffic", "address" = url.host.as_str());
        }

        stop.send_replace(true);
        stop_clients.send_replace(true);

        let mut running_threads = Some(threads);
        if failure.is_set()
            && let Some(threads) = running_threads.take()
        {
            // The others must elect a leader now, and no request can complete.
            threads.stop(&engine);
            engine.waiters().close();
        }

        // Running requests may still complete while the listeners are closed.
        client_server.join();
        features.iter().for_each(|feature| feature.stop());
        engine.peers().stop();
        peer_server.join();
        engine.waiters().close();
        for url in peers {
            log::info!("stopped serving peer traffic", "address" = url.host.as_str());
        }

        if let Some(threads) = running_threads {
            threads.stop(&engine);
        }
        engine.background().stop();
        if !failure.is_set() {
            features.iter().for_each(|feature| feature.finish());
        }
        failure.get().cloned().map_or(end, End::Failed)
    }
}

/// Returns when a removed member has nothing more to tell its peers and clients.
async fn pause_after_removal(engine: &Engine) {
    let is_follower = engine.leadership().has_leader() && !engine.leadership().is_leader();
    if is_follower {
        // A peer may have reported the removal while this member is still applying it.
        let _ = tokio::time::timeout(REMOVED_PAUSE, engine.with_store(|_| ())).await;
    }
    tokio::time::sleep(if is_follower { REMOVED_FOLLOWER_PAUSE } else { REMOVED_PAUSE }).await;
}
