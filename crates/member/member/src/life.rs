//! The life of a member from top to bottom: start, serve, stop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Disk, OsDisk};
use golang::hex;
use grpc::connections::Limits;
use grpc::security::Security;
use grpc::server::{Server, Service};
use logging as log;
use tokio::sync::{Notify, watch};

use crate::audit::{AuditLog, OpenLog};
use crate::bootstrap::{self, Files, StartError};
use crate::config::{Config, Metrics, Settings};
use crate::end::{End, Failure};
use crate::host::Host;
use crate::http::{client_service, grpc_service, http_service, metrics_service, peer};
use crate::lifecycle_log::{self, StartTimes};
use crate::listeners::{self, BoundListener, Listeners};
use crate::member::{Member, Parts, ReadRounds, Threads, assemble};
use crate::peer::client::Dialer;
use crate::resources::{self, Budgets, ConnectionLimits};
use crate::stats::Stats;
use crate::task::backup::Backup;
use crate::tokens::Tokens;
use crate::trace::Tracer;
use crate::{task, waiters};

/// Time within which a client must send its first bytes, from which the protocol is detected. Etcd has no limit.
const CLIENT_PROTOCOL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time within which an HTTP/1.1 client must send its next request, as in etcd.
const CLIENT_HEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Time for which a removed member still runs, as in etcd, so that the client gets the response to the removal.
const REMOVED_PAUSE: Duration = Duration::from_secs(1);

/// A member with its threads and event loops.
pub struct Life {
    member: Arc<Member>,
    stop: watch::Sender<bool>,
    client_server: Server,
    peer_server: Server,
    /// Listeners that are bound but not served yet.
    listeners: Option<Listeners>,
    threads: Threads,
    backup: Option<Backup>,
    /// Notified when this member was removed from the cluster.
    removed: Arc<Notify>,
    failure: Failure,
    started: StartTimes,
    /// Whether the member has ended because a comparison found its database damaged.
    pub needs_repair: bool,
    /// Time for which the member does not stop for a repair.
    pub repair_hold_ms: u64,
}

impl Life {
    /// Opens listeners and files, and starts the threads. Must be called inside a runtime.
    pub async fn start(mut config: Settings, host: Host) -> Result<Life, StartError> {
        store::report_stalls_to(|reason| log::error!("cannot apply an entry; retrying", "error" = reason));
        resources::resolve(&mut config);
        let tokens = Arc::new(Tokens::new(&config)?);
        listeners::generate_certificates(&mut config)?;
        let audit = AuditLog::open(&config.audit, crate::rpc::PATHS)?;
        let config = Arc::new(config);
        Life::open(config.clone(), host, tokens, audit).await.inspect_err(|_| {
            lifecycle_log::closing(&config);
            lifecycle_log::closed(&config);
        })
    }

    async fn open(
        config: Arc<Settings>,
        host: Host,
        tokens: Arc<Tokens>,
        audit: Option<OpenLog>,
    ) -> Result<Life, StartError> {
        let (client_limits, peer_limits) = limits(&config, resources::connection_limits()?);
        let backup = Backup::open(&config.backup)?;
        let listeners = Listeners::bind(&config)?;
        if config.enable_pprof {
            log::info!("pprof is enabled", "path" = "/debug/pprof");
        }

        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let files = Files::new(&disk, &config, host.waits_for_lock);
        let is_restart = files.exist();
        let config = if is_restart { config } else { bootstrap::discovery::prepare(&config).await? };
        let tracer = Tracer::start(&config.tracing);
        lifecycle_log::starting(&config, is_restart);
        let begun = Instant::now();
        let failed =
            |error: &dyn std::fmt::Display| log::error!("bootstrap failed", "error" = error.to_string());
        let dialer = Dialer::new(&config).inspect_err(|error| failed(error))?;
        let restored = match is_restart {
            true => files.restart(&config, &dialer).await,
            false => files.first_start(&config, &dialer).await,
        };
        let restored = restored.inspect_err(|error| failed(error))?;
        lifecycle_log::booted(&config, &restored);
        let started = StartTimes { begun, opened: begun.elapsed(), took: restored.took };

        let (stop, stopping) = watch::channel(false);
        let database = bootstrap::database(&disk, &config);
        database.load_standing()?;
        let (removed, failure) =
            (Arc::new(Notify::new()), Failure::new(host.on_fatal, Some(database.clone())));
        let stats = Stats::new(config.metrics == Metrics::Extensive);
        stats.metrics.go_sched_gomaxprocs_threads.set(resources::cpus() as f64);
        // Peers have an event loop of their own, so that neither clients nor the disk delay messages between members.
        let peer_server = Server::start("peer", 1, peer_limits, stopping.clone(), |_| ())?;
        let parts = Parts {
            config,
            host,
            disk,
            database,
            dialer,
            tokens,
            audit,
            tracer,
            stats,
            peer_runtime: peer_server.runtime().clone(),
            stop: stopping.clone(),
            removed: removed.clone(),
            failure: failure.clone(),
        };
        if restored.initial_ticks > 0 {
            lifecycle_log::fast_forwarded(&parts.config, restored.member_id, restored.initial_ticks);
        }
        let (member, threads) = assemble(parts, restored)?;
        let (hub, waiters, on_loop) = (member.hub.clone(), member.waiters.clone(), failure.clone());
        let client_server = Server::start("client", waiters.loops(), client_limits, stopping, move |index| {
            on_loop.spawn_task(hub.clone().deliver(index));
            waiters::enter_event_loop(index);
            crate::metrics::enter_event_loop(index);
            on_loop.spawn_task(waiters.clone().deliver(index));
        });
        let client_server = match client_server {
            Ok(server) => server,
            Err(error) => {
                threads.stop(&member);
                return Err(error.into());
            }
        };
        let listeners = Some(listeners);
        Ok(Life {
            member,
            stop,
            client_server,
            peer_server,
            listeners,
            threads,
            backup,
            removed,
            failure,
            started,
            needs_repair: false,
            repair_hold_ms: 0,
        })
    }

    /// Returns the handle that request handlers and tasks share.
    pub fn member(&self) -> &Member {
        &self.member
    }

    /// Serves until the member must end, and returns why. Calls `on_ready` when clients are served.
    pub async fn run(&mut self, on_ready: impl FnOnce(), stop_requested: impl Future<Output = ()>) -> End {
        let (member, removed, failure) = (self.member.clone(), self.removed.clone(), self.failure.clone());
        let serving = async {
            if let Err(reason) = self.serve().await {
                return End::Inconsistent(reason);
            }
            on_ready();
            std::future::pending().await
        };
        let mut needs_repair = false;
        let ending = async {
            let end = tokio::select! {
                end = serving => end,
                () = stop_requested => End::Stopped,
                () = member.integrity.needs_repair.notified() => {
                    needs_repair = true;
                    End::Stopped
                }
                // A member that was removed while it was down learns this from its peers, before it serves clients.
                () = removed.notified() => {
                    lifecycle_log::removed();
                    End::Removed
                }
            };
            if end == End::Removed {
                tokio::time::sleep(REMOVED_PAUSE).await;
            }
            lifecycle_log::closing(&member.config);
            if end == End::Stopped {
                member.hand_over_leadership().await;
            }
            end
        };
        let end = tokio::select! {
            end = ending => end,
            fatal = failure.wait() => End::Failed(fatal),
        };
        self.needs_repair = needs_repair;
        end
    }

    /// Serves peers and metrics, publishes this member to the cluster, then serves clients.
    ///
    /// # Errors
    /// The data differs from that of the other members.
    async fn serve(&mut self) -> Result<(), String> {
        let Some(Listeners { clients, http, peers, metrics }) = self.listeners.take() else { return Ok(()) };
        let member = &self.member;
        if member.config.features.initial_corrupt_check {
            task::corruption::initial_check(member)
                .await
                .inspect_err(|reason| log::error!("checkInitialHashKV failed", "error" = reason.clone()))?;
        }
        self.serve_peers_and_metrics(peers, metrics);
        self.failure.spawn_task(member.waiters.clone().sweep(member.request_timeout));
        self.failure.spawn_task(ReadRounds::run(member.clone()));
        self.failure.spawn_task(task::lease::run(member.clone()));
        self.failure.spawn_task(task::version::run(member.clone()));
        self.failure.spawn_task(task::compact::run(member.clone()));
        self.failure.spawn_task(task::space::run(member.clone()));
        self.failure.spawn_task(task::advance::run(member.clone()));
        self.failure.spawn_task(task::certificates::run(member.clone()));
        self.failure.spawn_task(task::corruption::run(member.clone()));
        self.failure.spawn_task(task::integrity::run(member.clone(), self.repair_hold_ms));
        self.failure.spawn_task(task::purge(member.clone(), self.threads.snap.clone()));
        task::publish::run(member.clone()).await;
        if let Some(backup) = &mut self.backup {
            backup.start(member.clone(), self.threads.snap.clone(), &self.failure);
        }
        log::info!("ready to serve client requests");
        lifecycle_log::ready(&self.started);
        self.serve_clients(clients, http);
        Ok(())
    }

    fn serve_peers_and_metrics(&self, peers: Vec<BoundListener>, metrics: Vec<BoundListener>) {
        let member = &self.member;
        for BoundListener { listener, security } in peers {
            log::info!("serving peer traffic", "address" = listener.address());
            log::info!("cmux::serve", "address" = listener.address());
            self.peer_server.listen(listener, Service { security, ..peer::service(member.clone()) });
        }
        if !member.config.client_tls.is_empty() {
            log::info!(
                "starting with client TLS",
                "tls-info" = listeners::describe_tls(&member.config.client_tls),
                "cipher-suites" = &member.config.cipher_suites
            );
        }
        for BoundListener { listener, security } in metrics {
            log::info!("serving metrics", "address" = listener.address());
            self.client_server.listen(listener, Service { security, ..metrics_service(member.clone()) });
        }
        log::info!(
            "now serving peer/client/metrics",
            "local-member-id" = hex(member.id),
            "initial-advertise-peer-urls" = log::Value::list(&member.config.advertise_peer_urls),
            "listen-peer-urls" = log::Value::list(&member.config.listen_peer_urls),
            "advertise-client-urls" = log::Value::list(&member.config.advertise_client_urls),
            "listen-client-urls" = log::Value::list(&member.config.listen_client_urls),
            "listen-metrics-urls" = log::Value::list(&member.config.listen_metrics_urls)
        );
    }

    fn serve_clients(&self, clients: Vec<BoundListener>, http_only: Vec<BoundListener>) {
        let member = &self.member;
        let (traffic, service) = match http_only.is_empty() {
            true => ("grpc+http", client_service(member.clone())),
            false => ("grpc", grpc_service(member.clone())),
        };
        let clients = clients.into_iter().map(|bound| (bound, traffic, service.clone()));
        let http = http_service(member.clone());
        let http = http_only.into_iter().map(|bound| (bound, "http", http.clone()));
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
            self.client_server.listen(listener, Service { security, ..service });
        }
    }

    /// Closes the listeners, ends requests and proposals, and commits all applied entries to the database, unless the
    /// member has failed. Returns `end`, or the failure that has happened since.
    pub fn stop(self, end: End) -> End {
        let Life { member, stop, client_server, peer_server, threads, backup, failure, .. } = self;
        for monitor in ["cluster", "storage"] {
            log::info!(format!("server has stopped; stopping {monitor} version's monitor"));
        }
        let peers = &member.config.listen_peer_urls;
        for url in peers {
            log::info!("stopping serving peer traffic", "address" = url.host.as_str());
        }
        stop.send_replace(true);
        let mut threads = Some(threads);
        if let Some(threads) = threads.take_if(|_| failure.is_set()) {
            // The others must elect a leader now, and no request can complete.
            threads.stop(&member);
            member.waiters.close();
        }
        // Running requests may still complete while the listeners are closed.
        client_server.join();
        backup.into_iter().for_each(Backup::stop);
        member.peers.stop();
        peer_server.join();
        member.waiters.close();
        for url in peers {
            log::info!("stopped serving peer traffic", "address" = url.host.as_str());
        }
        threads.into_iter().for_each(|threads| threads.stop(&member));
        member.background.stop();
        if !failure.is_set() {
            task::space::finish(&member);
        }
        if let Some(audit) = &member.audit {
            audit.close();
        }
        if let Some(tracer) = &member.tracer {
            tracer.close();
        }
        lifecycle_log::closed(&member.config);
        failure.get().cloned().map_or(end, End::Failed)
    }
}

/// Returns the limits for the connections of clients, and for those of peers.
fn limits(config: &Config, connections: ConnectionLimits) -> (Limits, Limits) {
    let budgets = Budgets::new(config);
    let clients = Limits {
        connections_max: connections.clients,
        memory_max_bytes: budgets.client_connections,
        protocol_timeout: CLIENT_PROTOCOL_TIMEOUT,
        header_read_timeout: CLIENT_HEAD_TIMEOUT,
        streams_max: Some(config.max_concurrent_streams).filter(|n| *n != u32::MAX),
        keepalive_interval: config.grpc_keepalive_interval,
        keepalive_timeout: config.grpc_keepalive_timeout,
        ping_interval_min: config.grpc_keepalive_min_time,
    };
    let peers = Limits {
        connections_max: connections.peers,
        memory_max_bytes: budgets.peer_connections,
        protocol_timeout: config.raft_read_timeout,
        header_read_timeout: 2 * config.raft_read_timeout,
        ..clients
    };
    (clients, peers)
}
