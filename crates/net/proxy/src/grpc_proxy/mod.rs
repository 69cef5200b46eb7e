//! `etcd grpc-proxy start`: serves etcd's gRPC API, and forwards the calls to one member at a time.
//!
//! [`call`] begins a call. Watches go to [`watch`], which shares them between clients; all other calls go to
//! [`forward`]. Both reach the member through [`upstream`].

mod budget;
mod call;
mod config;
mod forward;
mod members;
mod metadata;
mod metrics;
mod namespace;
mod observer;
mod ordering;
mod pages;
mod renewals;
mod upstream;
mod watch;

use std::sync::Arc;

use cli::Flags;
use client::relay::Relay;
use futures_util::FutureExt;
use grpc::http1::InputEnd;
use grpc::listener::Listener;
use grpc::response_body::StreamResponse;
use grpc::security::Security;
use grpc::server::{Server, Service};
use tls::{Acceptor, Role};
use tokio::sync::Semaphore;

use crate::{address, discovery};
use budget::Budgets;
use upstream::Upstream;

/// All calls pass through one connection to a member, so more event loops would not be faster.
const EVENT_LOOPS_MAX: usize = 8;
/// Long requests that are decompressed at the same time.
const DECOMPRESSIONS_MAX: usize = 2;
/// Requests for the metrics of the member at the same time.
const SCRAPES_MAX: usize = 4;
/// Snapshots and streamed ranges at the same time. Each fills its flow-control window if its client does not read.
const DOWNLOADS_MAX: usize = (1 << 30) / client::relay::STREAM_WINDOW_BYTES as usize;

/// What all calls share.
struct Proxy {
    upstream: Upstream,
    namespace: namespace::Namespace,
    /// Set by `--experimental-serializable-ordering`.
    ordering: Option<ordering::Ordering>,
    identity: members::Identity,
    watches: watch::Watches,
    budgets: Arc<Budgets>,
    decompressions: Arc<Semaphore>,
    scrapes: Semaphore,
    downloads: Arc<Semaphore>,
    metrics: metrics::Metrics,
    logs_calls: bool,
    has_profiles: bool,
}

/// Returns only if the proxy cannot start.
pub async fn serve(flags: &Flags, on_ready: impl FnOnce()) -> Result<(), String> {
    config::check_unsupported(flags)?;
    let identity = config::identity(flags)?;
    let limits = config::limits(flags)?;
    let protocols = config::protocols(flags)?;
    let url = address::listen_url(flags.text("listen-addr"))?;
    let metrics_url = config::metrics_url(flags)?;
    let files = config::listener_files(flags, &url)?;

    let security = |role| match &files {
        Some(files) => Acceptor::new(files, &protocols, role)
            .map(|acceptor| Security::Tls(Arc::new(acceptor), role))
            .map_err(|error| error.to_string()),
        None => Ok(Security::Plain),
    };

    tls::report_events(grpc::security::log_tls_event);
    let endpoints = discovery::endpoints(&discovery::targets(flags).await?);
    let proxy = Arc::new(Proxy::new(flags, identity, endpoints.clone())?);

    let client_security = security(Role::Client)?;
    let listener = Listener::bind(&url, false).map_err(|error| error.to_string())?;
    let address = listener.address();
    for endpoint in &endpoints {
        address::check_no_loop(endpoint, &address).await?;
    }

    let metrics = match metrics_url {
        Some(url) if !url.scheme.is_secure() => {
            Some((Listener::bind(&url, false).map_err(|error| error.to_string())?, Security::Plain))
        }
        Some(url) if files.is_some() => {
            Some((Listener::bind(&url, false).map_err(|error| error.to_string())?, security(Role::Metrics)?))
        }
        Some(url) => {
            return Err(format!("--metrics-addr {url} needs --cert-file and --key-file, or --auto-tls"));
        }
        None => None,
    };

    let (_stop, stopped) = tokio::sync::watch::channel(false);
    let loops = std::thread::available_parallelism().map_or(1, usize::from).min(EVENT_LOOPS_MAX);
    let server = Server::start("proxy", loops, limits, proxy.budgets.refusals.clone(), stopped, |_| ());
    let server = server.map_err(|error| format!("cannot start the event loops: {error}"))?;

    logging::info!("listening for gRPC proxy client requests", "address" = &address, "tls" = files.is_some());
    server.listen(listener, service(&proxy, client_security, Audience::Clients));
    if let Some((listener, security)) = metrics {
        logging::info!("gRPC proxy listening for metrics", "address" = listener.address());
        server.listen(listener, service(&proxy, security, Audience::Monitoring));
    }
    if proxy.has_profiles {
        logging::info!("gRPC proxy enabled pprof", "path" = "/debug/pprof");
    }

    tokio::spawn(members::leave_stuck_members(proxy.clone()));
    if !proxy.identity.prefix.is_empty() {
        tokio::spawn(members::register(proxy.clone()));
    }
    let sync_interval = flags.duration("endpoints-auto-sync-interval");
    if !sync_interval.is_zero() {
        tokio::spawn(members::sync_endpoints(proxy.clone(), sync_interval));
    }

    on_ready();
    logging::info!("started gRPC proxy", "address" = address, "endpoints" = endpoints);
    std::future::pending().await
}

impl Proxy {
    fn new(flags: &Flags, identity: members::Identity, endpoints: Vec<String>) -> Result<Proxy, String> {
        let options = config::client_options(flags, endpoints)?;
        let budgets = Arc::new(Budgets::default());
        let upstream = Upstream {
            send_bytes_max: config::size_limit(flags, "max-send-bytes", options.max_send_bytes),
            recv_bytes_max: config::size_limit(flags, "max-recv-bytes", options.max_recv_bytes),
            relay: Relay::new(options, flags.is_on("permit-without-stream"))
                .map_err(|error| error.to_string())?,
            budget: budgets.responses.clone(),
            unanswered: Default::default(),
            left_stuck_member: tokio::sync::watch::Sender::new(()),
        };
        Ok(Proxy {
            upstream,
            namespace: namespace::Namespace::new(flags.text("namespace")),
            ordering: flags.is_on("experimental-serializable-ordering").then(Default::default),
            identity,
            watches: watch::Watches::default(),
            budgets,
            decompressions: Arc::new(Semaphore::new(DECOMPRESSIONS_MAX)),
            scrapes: Semaphore::new(SCRAPES_MAX),
            downloads: Arc::new(Semaphore::new(DOWNLOADS_MAX)),
            metrics: metrics::Metrics::new(),
            logs_calls: flags.is_on("experimental-enable-grpc-logging"),
            has_profiles: flags.is_on("enable-pprof"),
        })
    }
}

/// Who uses a listener.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    /// The listener also serves gRPC, and profiles if they are enabled.
    Clients,
    Monitoring,
}

/// Returns the handlers of a listener. Each listener serves the pages for health and metrics.
fn service(proxy: &Arc<Proxy>, security: Security, audience: Audience) -> Service {
    let serves_grpc = audience == Audience::Clients;
    let has_profiles = serves_grpc && proxy.has_profiles;
    let for_http1 = proxy.clone();
    let proxy = proxy.clone();

    Service {
        http1: Arc::new(move |request, connection| {
            let request = connection.request(request);
            let target = request.uri().path_and_query().map_or("", http::uri::PathAndQuery::as_str);
            Box::pin(pages::serve(
                for_http1.clone(),
                request.method(),
                target,
                has_profiles,
                connection.input_end(),
            ))
        }),
        http2: Some(Arc::new(move |head, body, client| {
            let content_type = head.fields.get(http::header::CONTENT_TYPE);
            if serves_grpc && content_type.is_some_and(|value| grpc::frame::is_grpc(value.as_bytes())) {
                return call::serve(&proxy, &head, body, client);
            }
            let target = String::from_utf8_lossy(&head.path);
            let page = pages::serve(proxy.clone(), &head.method, &target, has_profiles, InputEnd::NEVER);
            Box::pin(page.map(|response| StreamResponse::Http(Box::new(response))))
        })),
        http2_requires_tls: false,
        security,
    }
}
