//! The sockets that a member listens on, and the certificates that they present.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use golang::{Scheme, Url};
use grpc::connections::Limits;
use grpc::listener::Listener;
use grpc::security::{Security, log_tls_event};
use logging as log;
use settings::{Config, Side};
use thiserror::Error;
use tls::{Acceptor, Role};

use crate::end_reason::StartError;
use crate::resources::{Budgets, ConnectionLimits};

/// Time within which a client must send its first bytes, from which the protocol is detected. Etcd has no limit.
const CLIENT_PROTOCOL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time within which an HTTP/1.1 client must complete the head of a request that it has begun, as in etcd.
const CLIENT_HEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// A listening socket and its TLS settings.
pub struct BoundListener {
    /// The socket.
    pub listener: Listener,
    /// Whether connections use TLS.
    pub security: Security,
}

/// Listening sockets by purpose.
pub struct Listeners {
    /// `--listen-client-urls`.
    pub clients: Vec<BoundListener>,
    /// `--listen-client-http-urls`.
    pub http: Vec<BoundListener>,
    /// `--listen-peer-urls`.
    pub peers: Vec<BoundListener>,
    /// `--listen-metrics-urls`.
    pub metrics: Vec<BoundListener>,
}

/// The certificate files for clients cannot be used.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct ClientTlsError(#[from] tls::Error);

/// The certificate of `--auto-tls` or `--peer-auto-tls` cannot be generated.
#[derive(Debug, Error)]
#[error("{error}")]
pub struct SelfSignedError {
    /// `client` or `peer`.
    pub side: &'static str,
    #[source]
    error: tls::Error,
}

impl Listeners {
    /// Reads the certificates and binds all sockets. Must be called inside a runtime.
    ///
    /// # Errors
    /// A certificate file cannot be used, or an address is taken.
    pub fn bind(config: &Config) -> Result<Listeners, StartError> {
        tls::report_events(log_tls_event);
        log::info!(
            "configuring peer listeners",
            "listen-peer-urls" = log::Value::list(&config.listen_peer_urls)
        );
        let peers = bind_peers(config)
            .inspect_err(|error| log::error!("creating peer listener failed", "error" = error.to_string()))?;
        for bound in &peers {
            // As in etcd, a connection is closed if the other member does not acknowledge data within this time.
            bound.listener.set_user_timeout(config.raft_write_timeout)?;
        }

        log::info!(
            "configuring client listeners",
            "listen-client-urls" = log::Value::list(&config.listen_client_urls)
        );

        warn_of_plain_clients(config);
        let bind = |urls: &[Url], role| {
            bind_all(urls, config.socket_reuse_port, acceptor(config, urls, role)?.as_ref(), role)
        };
        Ok(Listeners {
            peers,
            clients: bind(&config.listen_client_urls, client_role(config))?,
            http: bind(&config.listen_client_http_urls, Role::Client)?,
            metrics: bind(&config.listen_metrics_urls, Role::Metrics)?,
        })
    }

    /// Like [`Listeners::bind`], for `--listen-metrics-urls` alone.
    pub(crate) fn bind_metrics(config: &Config) -> Result<Listeners, StartError> {
        let urls = &config.listen_metrics_urls;
        let acceptor = acceptor(config, urls, Role::Metrics)?;
        let metrics = bind_all(urls, config.socket_reuse_port, acceptor.as_ref(), Role::Metrics)?;
        Ok(Listeners { clients: Vec::new(), http: Vec::new(), peers: Vec::new(), metrics })
    }
}

/// Reads the TLS files as [`Listeners::bind`] does, and the revocation lists too.
///
/// # Errors
/// A file cannot be used.
pub fn check(config: &Config) -> Result<(), StartError> {
    tls::report_events(log_tls_event);
    // A start generates the certificates that are missing.
    if !config.peer_auto_tls || !config.peer_tls.is_empty() {
        peer_acceptor(config)?;
    }
    if !config.client_auto_tls || !config.client_tls.is_empty() {
        warn_of_plain_clients(config);
        acceptor(config, &config.listen_client_urls, client_role(config))?;
        acceptor(config, &config.listen_client_http_urls, Role::Client)?;
        acceptor(config, &config.listen_metrics_urls, Role::Metrics)?;
    }

    for side in Side::BOTH.into_iter().filter(|side| config.listens_with_tls(*side)) {
        let path = &config.tls_files(side).crl_file;
        tls::check_revocation_list(path).map_err(|error| {
            format!("{error}; correct the revocation list {path}, or the {side} port admits nobody")
        })?;
    }
    Ok(())
}

fn client_role(config: &Config) -> Role {
    if config.listen_client_http_urls.is_empty() { Role::Client } else { Role::GrpcOnly }
}

/// Returns the limits for the connections of clients, and for those of peers.
pub fn limits(config: &Config, connections: ConnectionLimits) -> (Limits, Limits) {
    let budgets = Budgets::new(config);
    let clients = Limits {
        connections_max: connections.clients,
        memory_max_bytes: budgets.client_connections,
        protocol_timeout: CLIENT_PROTOCOL_TIMEOUT,
        header_read_timeout: CLIENT_HEAD_TIMEOUT,
        idle_timeout: None,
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
        idle_timeout: Some(2 * config.raft_read_timeout),
        ..clients
    };
    (clients, peers)
}

/// Returns `None` if none of `urls` has TLS.
fn acceptor(config: &Config, urls: &[Url], role: Role) -> Result<Option<Arc<Acceptor>>, ClientTlsError> {
    if !urls.iter().any(|url| url.scheme.is_secure()) {
        return Ok(None);
    }
    let acceptor = Acceptor::new(&config.client_tls, &config.tls_protocols(), role);
    let acceptor = acceptor.inspect_err(|error| {
        let lacks_suite = *error.kind() == tls::ErrorKind::NoSuiteForHttp2;
        let error = error.to_string();
        if config.enable_grpc_gateway && !lacks_suite {
            log::error!("registerGateway failed", "error" = &error);
        }
        log::error!("setting up serving from embedded etcd failed.", "error" = error);
    })?;
    Ok(Some(Arc::new(acceptor)))
}

pub fn bind_peers(config: &Config) -> Result<Vec<BoundListener>, StartError> {
    bind_all(&config.listen_peer_urls, config.socket_reuse_port, peer_acceptor(config)?.as_ref(), Role::Peer)
}

fn peer_acceptor(config: &Config) -> Result<Option<Arc<Acceptor>>, StartError> {
    let files = &config.peer_tls;
    if !files.is_empty() {
        log::info!(
            "starting with peer TLS",
            "tls-info" = describe_tls(files),
            "cipher-suites" = &config.cipher_suites
        );
    }

    for url in config.listen_peer_urls.iter().filter(|url| url.scheme == Scheme::Http) {
        if !files.is_empty() {
            log::warning!(
                "scheme is HTTP while key and cert files are present; ignoring key and cert files",
                "peer-url" = url.to_string()
            );
        }
        if files.client_cert_auth {
            log::warning!(
                "scheme is HTTP while --peer-client-cert-auth is enabled; ignoring client cert auth for this URL",
                "peer-url" = url.to_string()
            );
        }
    }

    // Peers do not use TLS on Unix sockets, even with the scheme `unixs`.
    let https_url = config.listen_peer_urls.iter().find(|url| url.scheme == Scheme::Https);
    if let Some(url) = https_url
        && files.is_empty()
    {
        let text = format!("cannot listen on TLS for {}: KeyFile and CertFile are not presented", url.host);
        return Err(tls::Error::of(tls::ErrorKind::IncompletePair, text).into());
    }

    let acceptor = https_url.map(|_| Acceptor::new(files, &config.tls_protocols(), Role::Peer));
    let acceptor = acceptor.transpose()?.map(Arc::new);
    warn_of_clients_as_peers(config);
    Ok(acceptor)
}

/// Warns if the client port requires certificates, and their holders can also use the peer port.
fn warn_of_clients_as_peers(config: &Config) {
    let listens_with = |scheme| config.listen_peer_urls.iter().any(|url| url.scheme == scheme);
    if !config.client_tls.requires_client_certificate() {
        return;
    }

    let (reason, advice) = if listens_with(Scheme::Http) {
        ("the peer port has no TLS", "use https for peers, with a separate CA in --peer-trusted-ca-file")
    } else if !listens_with(Scheme::Https) {
        // File permissions protect a Unix socket.
        return;
    } else if !config.peer_tls.requires_client_certificate() {
        ("the peer port requires no certificate", "give peers a separate CA in --peer-trusted-ca-file")
    } else if tls::peers_trust_client_ca(&config.peer_tls, &config.client_tls) {
        (
            "the peer port trusts the CA of client certificates",
            "give peers a separate CA in --peer-trusted-ca-file, or set --peer-cert-allowed-cn",
        )
    } else {
        return;
    };
    log::warning!(
        "clients can use the peer port, which bypasses all permissions",
        "reason" = reason,
        "advice" = advice
    );
}

fn warn_of_plain_clients(config: &Config) {
    let urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    for url in urls.filter(|url| !url.scheme.is_secure()) {
        if !config.client_tls.is_empty() {
            log::warning!(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files",
                "client-url" = url.to_string()
            );
        }
        if config.client_tls.client_cert_auth {
            log::warning!(
                "scheme is http or unix while --client-cert-auth is enabled; ignoring client cert auth for this URL",
                "client-url" = url.to_string()
            );
        }
    }
}

/// Binds one socket for each address. An address that is given with both `http` and `https` serves both. Must be called
/// inside a runtime.
fn bind_all(
    urls: &[Url],
    reuse_port: bool,
    acceptor: Option<&Arc<Acceptor>>,
    role: Role,
) -> Result<Vec<BoundListener>, StartError> {
    let mut bound: Vec<(&Url, BoundListener)> = Vec::new();
    for url in urls {
        let acceptor = acceptor.filter(|_| match role {
            Role::Peer | Role::Metrics => url.scheme == Scheme::Https,
            Role::Client | Role::GrpcOnly => url.scheme.is_secure(),
        });
        let is_same = |other: &Url| other.host == url.host && !url.is_socket_file();
        if let Some((_, same)) = bound.iter_mut().find(|(other, _)| is_same(other)) {
            same.security = match (&same.security, acceptor) {
                (Security::Plain, Some(acceptor)) => Security::PlainOrTls(acceptor.clone(), role),
                (Security::Tls(acceptor, _), None) => Security::PlainOrTls(acceptor.clone(), role),
                (security, _) => security.clone(),
            };
            continue;
        }

        let security = acceptor.map_or(Security::Plain, |acceptor| Security::Tls(acceptor.clone(), role));
        bound.push((url, BoundListener { listener: Listener::bind(url, reuse_port)?, security }));
    }
    Ok(bound.into_iter().map(|(_, bound)| bound).collect())
}

/// Formats the TLS settings of one side like etcd's log.
pub fn describe_tls(files: &tls::Files) -> String {
    format!(
        "cert = {}, key = {}, client-cert={}, client-key={}, trusted-ca = {}, client-cert-auth = {}, crl-file = {}",
        files.cert_file,
        tls::redact_pkcs11_pin(&files.key_file),
        files.client_cert_file,
        tls::redact_pkcs11_pin(&files.client_key_file),
        files.trusted_ca_file,
        files.client_cert_auth,
        files.crl_file
    )
}

/// Configures the self-signed certificates of `--auto-tls` and `--peer-auto-tls`, unless certificate files are given.
/// Generates the certificates if they are missing or have expired.
///
/// # Errors
/// A certificate cannot be generated.
pub fn generate_certificates(config: &mut Config) -> Result<(), StartError> {
    let dir = Path::new(&config.data_dir).join("fixtures");
    let years = config.self_signed_cert_validity_years;
    if config.peer_auto_tls {
        let hosts = config.listen_peer_urls.clone();
        config.peer_auto_tls = generate(&mut config.peer_tls, &dir, "peer", &hosts, years)?;
    }
    if config.client_auto_tls {
        let hosts = client_urls(config);
        config.client_auto_tls = generate(&mut config.client_tls, &dir, "client", &hosts, years)?;
    }
    Ok(())
}

/// Returns the URLs on which clients are served.
pub fn client_urls(config: &Config) -> Vec<Url> {
    [config.listen_client_urls.as_slice(), &config.listen_client_http_urls].concat()
}

/// Configures a self-signed certificate for one side. Returns false if certificate files are given.
fn generate(
    files: &mut tls::Files,
    dir: &Path,
    side: &'static str,
    urls: &[Url],
    years: u64,
) -> Result<bool, StartError> {
    if !files.is_empty() {
        log::warning!(format!("ignoring {side} auto TLS since certs given"));
        return Ok(false);
    }

    *files = certificate(&dir.join(side), urls, years).map_err(|error| {
        log::warning!("cannot generate cert", "error" = error.to_string());
        SelfSignedError { side, error }
    })?;
    Ok(true)
}

/// Returns the self-signed certificate in `dir`. Generates it if it is missing or has expired.
///
/// # Errors
/// The certificate cannot be generated.
pub fn certificate(dir: &Path, urls: &[Url], years: u64) -> Result<tls::Files, tls::Error> {
    let hosts: Vec<String> = urls.iter().map(|url| url.host_name().to_owned()).collect();
    let generated = tls::generate_self_signed(dir, &hosts, u32::try_from(years).unwrap_or(u32::MAX))?;

    if let Some(expiry) = generated.new_cert_expiry {
        log::warning!(
            "automatically generate certificates",
            "certificate-validity-bound-not-after" =
                golang::timestamp(SystemTime::max(expiry, SystemTime::UNIX_EPOCH))
        );
        log::info!("created cert file", "path" = &generated.files.cert_file);
        log::info!("created key file", "path" = &generated.files.key_file);
    }
    Ok(generated.files)
}
