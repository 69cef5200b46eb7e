//! Requests to other members. Connections are reused, except those of streams and snapshots.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use golang::{Scheme, Url};
use grpc::response_body::Body;
use http::{HeaderValue, Request, Response, header};
use hyper::body::Incoming;
use logging as log;
pub use nonblocking::http1::next_chunk;
use nonblocking::http1::{BodyError, Payload, Pool, Stream};
use parking_lot::Mutex;
use settings::Config;
use thiserror::Error;
use tokio::net::{TcpStream, UnixStream};

/// Why a request to another member failed.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum Error {
    #[error("{0}")]
    Url(String),
    #[error("dial {0} {1}: {2}")]
    Dial(&'static str, String, std::io::Error),
    #[error("{0}")]
    Tls(#[from] tls::Error),
    #[error("{}", http_text(.0))]
    Http(#[from] hyper::Error),
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
    #[error("i/o timeout")]
    Timeout,
}

impl Error {
    /// Returns why the TLS handshake has failed, if it has. With TLS 1.3, the first read reports a refused certificate.
    pub fn tls_reason(&self) -> Option<usage::connections::Reason> {
        match self {
            Error::Tls(error) => grpc::handshakes::reason(error.kind()),
            Error::Http(error) => {
                let cause = std::error::Error::source(error)?.downcast_ref::<std::io::Error>()?;
                grpc::handshakes::reason(tls::Error::from(cause).kind())
            }
            _ => None,
        }
    }

    /// Returns whether the time of the request has passed, or the kernel has given up retransmitting it.
    pub fn is_timeout(&self) -> bool {
        let Error::Http(error) = self else { return matches!(self, Error::Timeout) };
        let cause = std::error::Error::source(error).and_then(|cause| cause.downcast_ref::<std::io::Error>());
        cause.is_some_and(|cause| cause.kind() == std::io::ErrorKind::TimedOut)
    }
}

/// Returns Go's error text for a failed request. If the connection failed, this is the text of the cause.
fn http_text(error: &hyper::Error) -> String {
    match std::error::Error::source(error).and_then(|cause| cause.downcast_ref()) {
        Some(cause) => tls::error_text(cause),
        None if error.is_incomplete_message() => "EOF".into(),
        None => error.to_string(),
    }
}

/// Limit on the length of the response to a probe.
pub(super) const PROBE_BYTES_MAX: usize = 4096;
/// Timeout of a TLS handshake with a peer.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// IP address of another member. `None` if it was reached over a Unix socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Host(pub Option<IpAddr>);

/// Limit on idle connections to one URL. A leader of Go etcd needs one for each concurrent renewal of a lease.
const IDLE_MAX: usize = 1024;
/// Limit on the handshakes of a burst of requests. Each costs the other member milliseconds of CPU. A concurrency limit
/// would open too few connections on a link with a high latency.
const BURST_OPENINGS_PER_SECOND: u32 = 200;
/// Limit on the URLs that lists and peers add to a restricted dialer.
const PERMITTED_MAX: usize = 1024;
/// A firewall may have forgotten a connection that was idle for longer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens all connections to other members. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    tls: Arc<Tls>,
    /// Local address of TCP connections. By default, the operating system chooses it.
    local_address: Option<IpAddr>,
    timeout: Duration,
    read_timeout: Duration,
    has_small_segments: bool,
    /// Idle connections, by URL.
    idle: Arc<Pool<Body>>,
    /// The hosts, with their ports, to which the last attempt to connect has failed.
    unreachable: Arc<Mutex<BTreeSet<String>>>,
    /// The only URLs that may be called, after [`Dialer::restrict_to`].
    permitted: Arc<Mutex<Option<BTreeSet<String>>>>,
}

/// TLS settings for connections to peers. Without certificate files, the certificate authorities of the system are
/// trusted. They are read at the first TLS connection.
struct Tls {
    files: tls::ClientFiles,
    crl_file: String,
    protocols: tls::Protocols,
    connector: OnceLock<tls::Connector>,
}

impl Tls {
    fn connector(&self) -> Result<&tls::Connector, tls::Error> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector);
        }
        let connector =
            tls::Connector::new(&self.files, &self.protocols, &[])?.with_crl_file(&self.crl_file)?;
        Ok(self.connector.get_or_init(|| connector))
    }
}

/// A new connection, and the host at which it ends.
type Connected = (Box<dyn Stream>, Host);

impl Dialer {
    /// Creates a dialer with etcd's timeout: one second plus the election timeout.
    ///
    /// # Errors
    /// The certificate files for peers cannot be used. They are read even if no peer uses TLS, as in etcd.
    pub fn new(config: &Config) -> Result<Dialer, tls::Error> {
        let files = tls::ClientFiles {
            // Self-signed certificates of different members have no common certificate authority.
            skip_verify: config.peer_auto_tls,
            ..tls::ClientFiles::from(&config.peer_tls)
        };

        let has_files = files != tls::ClientFiles::default();
        let crl_file = config.peer_tls.crl_file.clone();
        let tls = Tls { files, crl_file, protocols: config.tls_protocols(), connector: OnceLock::new() };
        if has_files {
            tls.connector()?;
        }

        Ok(Dialer {
            tls: Arc::new(tls),
            local_address: choose_local_address(config),
            timeout: Duration::from_millis(1000 + config.election_ms),
            read_timeout: config.raft_read_timeout,
            has_small_segments: false,
            idle: Arc::new(Pool::new(IDLE_MAX, IDLE_TIMEOUT)),
            unreachable: Arc::default(),
            permitted: Arc::default(),
        })
    }

    /// Lets this dialer and its clones call no other URLs than these.
    pub fn restrict_to(&self, urls: impl IntoIterator<Item = String>) {
        *self.permitted.lock() = Some(urls.into_iter().collect());
    }

    /// Adds URLs to those of [`Dialer::restrict_to`].
    pub fn permit(&self, urls: &[String]) {
        if let Some(permitted) = &mut *self.permitted.lock() {
            let room = PERMITTED_MAX.saturating_sub(permitted.len());
            permitted.extend(urls.iter().take(room).cloned());
        }
    }

    /// Returns a dialer whose connections pass a link that loses large packets. It has connections of its own.
    #[must_use]
    pub(super) fn with_small_segments(&self) -> Dialer {
        Dialer { has_small_segments: true, idle: Arc::new(Pool::new(IDLE_MAX, IDLE_TIMEOUT)), ..self.clone() }
    }

    /// Returns a dialer for the renewals of leases. They cannot wait for a check of the link, so they always have small
    /// segments. They come by the thousand, so the dialer opens its connections gradually.
    #[must_use]
    pub fn for_renewals(&self) -> Dialer {
        let pool = Pool::new(IDLE_MAX, IDLE_TIMEOUT).with_openings_per_second(BURST_OPENINGS_PER_SECOND);
        Dialer { has_small_segments: true, idle: Arc::new(pool), ..self.clone() }
    }

    /// Moves the URLs of a member that could not be reached to the end, so that a burst does not queue up for them.
    pub fn prefer_reachable(&self, urls: &mut [String]) {
        urls.sort_by_key(|url| Url::parse(url).is_ok_and(|url| self.unreachable.lock().contains(&url.host)));
    }

    /// Returns the time without any data after which a stream is considered lost.
    pub fn read_timeout(&self) -> Duration {
        self.read_timeout
    }

    /// Connects to the peer URL `url`. The connection fails when sent data is not acknowledged within `send_timeout`.
    pub(super) fn connect<'a>(
        &'a self,
        url: &'a str,
        send_timeout: Option<Duration>,
    ) -> BoxFuture<'a, Result<Connected, Error>> {
        Box::pin(async move {
            if !self.permits(url) {
                return Err(Error::Url(format!(
                    "with --update-peer-urls, {url} is not called, because the members file omits it"
                )));
            }

            let url = Url::parse(url).map_err(Error::Url)?;
            if url.is_socket_file() {
                // Peers do not use TLS on Unix sockets, even with the scheme `unixs`.
                let socket = tokio::time::timeout(self.timeout, UnixStream::connect(&url.host)).await;
                let socket =
                    socket.map_err(|_| Error::Timeout)?.map_err(|e| Error::Dial("unix", url.host, e))?;
                return Ok((Box::new(socket) as Box<dyn Stream>, Host(None)));
            }

            let dialed = tokio::time::timeout(self.timeout, self.dial(&url.host, send_timeout)).await;
            if matches!(dialed, Ok(Ok(_))) {
                self.unreachable.lock().remove(&url.host);
            } else {
                self.unreachable.lock().insert(url.host.clone());
            }
            let dial_failed = |error| Error::Dial("tcp", url.host.clone(), error);
            let socket = dialed.map_err(|_| Error::Timeout)?.map_err(dial_failed)?;
            let host = Host(Some(socket.peer_addr().map_err(dial_failed)?.ip().to_canonical()));
            if url.scheme != Scheme::Https {
                return Ok((Box::new(socket), host));
            }

            let handshake = self.tls.connector()?.connect(tls::LongReads::new(socket), url.host_name());
            let stream =
                tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.map_err(|_| Error::Timeout)??;
            Ok((Box::new(stream), host))
        })
    }

    /// Returns whether `url` may be called.
    pub(super) fn permits(&self, url: &str) -> bool {
        self.permitted.lock().as_ref().is_none_or(|permitted| permitted.contains(url))
    }

    /// Makes a TCP handshake, and closes the connection.
    pub(super) async fn knock(&self, address: std::net::SocketAddr) -> std::io::Result<()> {
        self.dial(&address.to_string(), None).await.map(drop)
    }

    async fn dial(&self, host: &str, send_timeout: Option<Duration>) -> std::io::Result<TcpStream> {
        let prepare = if self.has_small_segments { grpc::listener::limit_segments } else { |_: &_| () };
        let socket = nonblocking::net::connect_with(host, self.local_address, prepare).await?;
        if let Some(timeout) = send_timeout {
            grpc::listener::set_user_timeout(&socket, timeout)?;
        }
        Ok(socket)
    }

    /// Sends a request over a new connection, and returns the response while its body may still be arriving. The
    /// connection is closed after the body. The extensions of the response contain the [`Host`].
    pub async fn send(&self, url: &str, request: Request<impl Payload>) -> Result<Response<Incoming>, Error> {
        // No timeout: the receiver of a snapshot may stop reading while it waits for its disk.
        let (stream, host) = self.connect(url, None).await?;
        let mut response = nonblocking::http1::send(stream, with_host(url, request)?).await?;
        response.extensions_mut().insert(host);
        Ok(response)
    }

    /// Replaces the idle connections to `url` by a new one. Returns whether the peer has answered on it, because a proxy
    /// also accepts connections that it cannot forward.
    pub(super) async fn reconnect(&self, url: &str) -> bool {
        self.idle.discard(url);
        let request = Request::get("/raft/probing").body(Bytes::new()).unwrap_or_default();
        let response = self.request(url, request, PROBE_BYTES_MAX, 2 * self.timeout).await;
        response.is_ok_and(|response| response.status().is_success())
    }

    /// Sends a request to the peer URL `url` and returns the whole response. Fails if the body is longer than
    /// `body_max` bytes. The URI of `request` is a path.
    pub fn request<'a>(
        &'a self,
        url: &'a str,
        request: Request<Bytes>,
        body_max: usize,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Response<Bytes>, Error>> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = if body.is_empty() { Body::Empty } else { Body::from_bytes(body) };
            let exchange = async {
                let request = with_host(url, Request::from_parts(head, body))?;
                let dial = async { self.connect(url, Some(self.timeout)).await.map(|(stream, _)| stream) };
                let (response, connection) = self.idle.send(url, request, dial).await?;
                let (head, body) = response.into_parts();
                let body = collect(body, body_max).await?;
                self.idle.keep(url, connection);
                Ok(Response::from_parts(head, body))
            };

            let response = tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(Error::Timeout));
            if response.is_err() {
                // The host may have failed without closing its connections. Discard all idle connections to it, so that the
                // next request opens a new one.
                self.idle.discard(url);
            }
            response
        })
    }
}

/// Sets the `Host` header of a request.
fn with_host<B>(url: &str, mut request: Request<B>) -> Result<Request<B>, Error> {
    let host = Url::parse(url).map_err(Error::Url)?.host;
    // For a Unix socket, the host part of the URL is a path.
    let host = if host.contains('/') { "localhost" } else { host.as_str() };
    if let Ok(host) = HeaderValue::from_str(host) {
        request.headers_mut().insert(header::HOST, host);
    }
    Ok(request)
}

/// Returns the local address of connections to peers, and logs the choice like etcd.
fn choose_local_address(config: &Config) -> Option<IpAddr> {
    if !config.features.set_member_local_addr {
        return None;
    }
    let urls = &config.advertise_peer_urls;
    let address = config.local_address();
    log::info!(
        "searching for a suitable member local address in AdvertisePeerURLs",
        "advertise-peer-urls" = urls
    );
    match address {
        Some(address) => log::info!("setting member local address", "LocalAddr" = address.to_string()),
        None => log::warning!(
            "unable to set a member local address due to lack of suitable local addresses",
            "advertise-peer-urls" = urls
        ),
    }
    address
}

/// Reads a whole body. Fails if it is longer than `max` bytes.
pub async fn collect(body: Incoming, max: usize) -> Result<Bytes, Error> {
    collect_within(body, max, Duration::MAX, |_| ()).await
}

/// Calls [`nonblocking::http1::collect`], and returns errors with Go's texts.
pub async fn collect_within(
    body: Incoming,
    max: usize,
    idle_timeout: Duration,
    on_growth: impl FnMut(usize),
) -> Result<Bytes, Error> {
    nonblocking::http1::collect(body, max, idle_timeout, on_growth).await.map_err(|error| match error {
        BodyError::Http(error) => Error::Http(error),
        BodyError::Stalled(_) => Error::Timeout,
        BodyError::TooLong => Error::TooLong(max),
    })
}

#[cfg(test)]
pub(super) mod tests;
