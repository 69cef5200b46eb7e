//! The server of a member that does not serve yet. Probes learn that it is alive and not ready, and why. Peers get its
//! report while it waits.
//!
//! Clients get no answer, as in Go etcd. They then try their next endpoint, whereas some exit after an error.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use grpc::connections::Limits;
use grpc::http1::HttpHandler;
use grpc::interim::Interim;
use grpc::listener::Listener;
use grpc::page::text_response;
use grpc::refusals::Refusals;
use grpc::response_body::{Body, StreamResponse};
use grpc::security::Security;
use grpc::server::{Intake, Server, Service, StreamHandler};
use http::{HeaderValue, Method, Response, StatusCode, header};
use parking_lot::Mutex;
use serde_json::json;
use settings::Config;
use tokio::sync::{oneshot, watch};

use crate::end_reason::StartError;
use crate::listeners::{self, BoundListener, Listeners};
use crate::resources;

/// An ordinary start ends within this time. As in etcd, its first requests wait and then succeed.
const DELAY: Duration = Duration::from_secs(3);
/// Pause after a connection could not be accepted, perhaps for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);
/// The first reason why a member is not ready.
pub const OPENING: &str = "this member is opening its data directory, or looking for its cluster";

/// Why the member does not serve.
struct Reason {
    text: String,
    /// Whether the member has no data, and would bootstrap a cluster as soon as the others do.
    awaits_bootstrap: bool,
}

/// The server has its own thread, because opening the files blocks that of the member.
pub struct Standby {
    reason: Arc<Mutex<Reason>>,
    /// The listeners that have not been handed over, by address. The thread ends after the last.
    pending: Mutex<Vec<(String, oneshot::Sender<Intake>)>>,
    stop: watch::Sender<bool>,
    server: Option<Server>,
    pub(crate) refusals: Arc<Refusals>,
    /// The listeners that the standby has bound for itself.
    own_listeners: Option<Listeners>,
}

impl Standby {
    /// Answers on the metrics ports of a stopped member, whose clients find closed ports. Must be called inside a runtime.
    pub fn between_runs(mut config: Config, reason: &str) -> Result<Standby, StartError> {
        resources::resolve(&mut config);
        listeners::generate_certificates(&mut config)?;
        let (client_limits, _) = listeners::limits(&config, resources::connection_limits()?);
        let listeners = Listeners::bind_metrics(&config)?;
        let mut standby = Standby::start(&listeners, client_limits)?;
        standby.own_listeners = Some(listeners);
        standby.set_reason(reason);
        Ok(standby)
    }

    /// Answers on the ports for clients and metrics, until each is handed over.
    pub fn start(listeners: &Listeners, limits: Limits) -> io::Result<Standby> {
        let all = Vec::from_iter(listeners.metrics.iter().chain(&listeners.clients).chain(&listeners.http));
        // The server and the held sockets of each listener share the file descriptors for clients.
        let share = (limits.connections_max / (all.len() + 1)).max(1);
        let limits = Limits { connections_max: share, ..limits };
        let (stop, stopping) = watch::channel(false);
        let refusals = Arc::<Refusals>::default();
        let server = Server::start("standby", 1, limits, refusals.clone(), stopping, |_| ())?;
        let reason = Arc::new(Mutex::new(Reason { text: OPENING.into(), awaits_bootstrap: false }));

        let mut pending = Vec::new();
        let mut tasks = Vec::new();
        for BoundListener { listener, security } in all {
            let _runtime = server.runtime().enter();
            let http = server.intake(service(&reason, security.clone()));
            let interim = Interim { listener: listener.try_clone()?, http, delay: DELAY, held_max: share };
            let (sender, real) = oneshot::channel();
            pending.push((listener.address(), sender));
            tasks.push(interim.run(real));
        }

        let done = stop.clone();
        server.runtime().spawn(async move {
            // Without listeners, the server is there for peers alone.
            if !join_all(tasks).await.is_empty() {
                done.send_replace(true);
            }
        });

        Ok(Standby {
            reason,
            pending: Mutex::new(pending),
            stop,
            server: Some(server),
            refusals,
            own_listeners: None,
        })
    }

    /// Sets why the member is not ready.
    pub fn set_reason(&self, reason: &str) {
        self.reason.lock().text = reason.into();
    }

    /// Sets whether `/readyz?bootstrap` passes. A rollout that waits for each pod needs that to reach all first members.
    pub fn set_awaits_bootstrap(&self, awaits_bootstrap: bool) {
        self.reason.lock().awaits_bootstrap = awaits_bootstrap;
    }

    /// Answers peers with `handler` while this future lives. Afterwards they wait in the backlog for the running member.
    pub async fn answer_peers(&self, listeners: &[BoundListener], handler: HttpHandler) -> Infallible {
        let accept = async |BoundListener { listener, security }: &BoundListener| {
            let Some(server) = &self.server else { return };
            let service = Service {
                http1: handler.clone(),
                http2: None,
                http2_requires_tls: false,
                security: security.clone(),
            };
            let intake = server.intake(service);
            loop {
                match listener.accept().await {
                    Ok(socket) => intake.serve(socket).await,
                    Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
                }
            }
        };
        join_all(listeners.iter().map(accept)).await;
        std::future::pending().await
    }

    /// Stops answering at `listener`, and passes the gRPC clients that have connected so far to `server`.
    pub(crate) fn hand_over(&self, listener: &Listener, server: &Server, service: &Service) {
        let mut pending = self.pending.lock();
        if let Some(at) = pending.iter().position(|(address, _)| *address == listener.address()) {
            let (_, sender) = pending.remove(at);
            let _ = sender.send(server.intake(service.clone()));
        }
    }
}

impl Drop for Standby {
    /// Waits until the sockets are closed, so that the next start can bind them.
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(server) = self.server.take() {
            server.join();
        }
    }
}

fn service(reason: &Arc<Mutex<Reason>>, security: Security) -> Service {
    let shared = reason.clone();
    let http1: HttpHandler = Arc::new(move |request, connection| {
        let Some(mut response) = respond(request.uri(), &shared.lock()) else {
            let connection = connection.clone();
            return Box::pin(
                async move { connection.take_over(|socket| Box::pin(async { drop(socket) })).await },
            );
        };
        // The next request may reach the real server.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        Box::pin(ready(response))
    });

    let shared = reason.clone();
    let http2: StreamHandler = Arc::new(move |head, _, _| {
        let uri = http::Uri::try_from(head.path.as_ref()).unwrap_or_default();
        let Some(response) = respond(&uri, &shared.lock()) else {
            return Box::pin(ready(StreamResponse::Refused { dismisses: false }));
        };
        let response = response.map(|body| if head.method == Method::HEAD { Body::Empty } else { body });
        Box::pin(ready(StreamResponse::Http(Box::new(response))))
    });

    Service { http1, http2: Some(http2), http2_requires_tls: true, security }
}

/// Returns the response to a probe, or `None` for another path.
fn respond(uri: &http::Uri, reason: &Reason) -> Option<Response<Body>> {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    // A probe may name a single check, as in `/readyz/non_learner`.
    let (status, text) = match uri.path().split('/').nth(1)? {
        "livez" => (StatusCode::OK, "ok".to_owned()),
        "readyz" if reason.awaits_bootstrap && uri.query() == Some("bootstrap") => {
            (StatusCode::OK, "ok".to_owned())
        }
        "readyz" => (unavailable, format!("not ready: {}", reason.text)),
        "health" => (unavailable, json!({"health": "false", "reason": reason.text}).to_string()),
        _ => return None,
    };
    Some(text_response(status, text + "\n"))
}
