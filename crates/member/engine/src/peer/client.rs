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
pub use http1::next_chunk;
use http1::{BodyError, Payload, Pool, Stream};
use hyper::body::Incoming;
use logging as log;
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
            permitted.extend(urls.iter().take(PERMITTED_MAX.saturating_sub(permitted.len())).cloned());
        }
    }

    /// Returns a dialer for requests that come by the thousand. It has connections of its own, and opens them gradually.
    #[must_use]
    pub fn for_bursts(&self) -> Dialer {
        let pool = Pool::new(IDLE_MAX, IDLE_TIMEOUT).with_openings_per_second(BURST_OPENINGS_PER_SECOND);
        Dialer { idle: Arc::new(pool), ..self.clone() }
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
            if self.permitted.lock().as_ref().is_some_and(|permitted| !permitted.contains(url)) {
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
            let dialed =
                tokio::time::timeout(self.timeout, dial(&url.host, self.local_address, send_timeout)).await;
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

    /// Sends a request over a new connection, and returns the response while its body may still be arriving. The
    /// connection is closed after the body. The extensions of the response contain the [`Host`].
    pub async fn send(&self, url: &str, request: Request<impl Payload>) -> Result<Response<Incoming>, Error> {
        // No timeout: the receiver of a snapshot may stop reading while it waits for its disk.
        let (stream, host) = self.connect(url, None).await?;
        let mut response = http1::send(stream, with_host(url, request)?).await?;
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
    let (urls, address) = (&config.advertise_peer_urls, config.local_address());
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

async fn dial(
    host: &str,
    local: Option<IpAddr>,
    send_timeout: Option<Duration>,
) -> std::io::Result<TcpStream> {
    let socket = system::net::connect(host, local).await?;
    if let Some(timeout) = send_timeout {
        grpc::listener::set_user_timeout(&socket, timeout)?;
    }
    Ok(socket)
}

/// Reads a whole body. Fails if it is longer than `max` bytes.
pub async fn collect(body: Incoming, max: usize) -> Result<Bytes, Error> {
    collect_within(body, max, Duration::MAX, |_| ()).await
}

/// Calls [`http1::collect`], and returns errors with Go's texts.
pub async fn collect_within(
    body: Incoming,
    max: usize,
    idle_timeout: Duration,
    on_growth: impl FnMut(usize),
) -> Result<Bytes, Error> {
    http1::collect(body, max, idle_timeout, on_growth).await.map_err(|error| match error {
        BodyError::Http(error) => Error::Http(error),
        BodyError::Stalled(_) => Error::Timeout,
        BodyError::TooLong => Error::TooLong(max),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Starts a server that sends `response` to one request. Returns its URL, and a task that returns the request.
    pub async fn serve_once(response: &'static [u8]) -> (String, tokio::task::JoinHandle<String>) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4096];
            let len = socket.read(&mut request).await.unwrap();
            socket.write_all(response).await.unwrap();
            String::from_utf8_lossy(&request[..len]).into_owned()
        });
        (url, server)
    }

    #[tokio::test]
    async fn request_returns_headers_and_body() {
        let (url, server) = serve_once(b"HTTP/1.1 200 OK\r\nX-A: b\r\nContent-Length: 3\r\n\r\nabc").await;
        let dialer = Dialer::new(&Config::default()).unwrap();
        let request = Request::get("/members").body(Bytes::new()).unwrap();
        let response = dialer.request(&url, request, 3, Duration::from_secs(5)).await.unwrap();
        assert_eq!((response.headers()["x-a"].as_bytes(), &response.body()[..]), (&b"b"[..], &b"abc"[..]));
        let request = server.await.unwrap();
        assert!(request.starts_with("GET /members HTTP/1.1\r\n"), "{request}");
        assert!(request.contains(&format!("host: {}\r\n", url.trim_start_matches("http://"))), "{request}");
    }

    #[tokio::test]
    async fn new_connection_counts_only_if_the_peer_answers() {
        let dialer = Dialer::new(&Config::default()).unwrap();
        let (ok, failed) = ("HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 502 Bad Gateway\r\n\r\n");
        for (response, expected) in [(ok, true), (failed, false), ("", false)] {
            let (url, _server) = serve_once(response.as_bytes()).await;
            assert_eq!(dialer.reconnect(&url).await, expected, "{response}");
        }
    }

    #[tokio::test]
    async fn connections_are_reused_until_the_server_closes_them() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        // The server closes each connection after two responses.
        let server = tokio::spawn(async move {
            for _ in 0..3 {
                let (mut socket, _) = listener.accept().await.unwrap();
                for _ in 0..2 {
                    assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
                    socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await.unwrap();
                }
            }
        });
        let dialer = Dialer::new(&Config::default()).unwrap();
        for count in 1..=6 {
            let request = Request::get("/version").body(Bytes::new()).unwrap();
            let response = dialer.request(&url, request, 10, Duration::from_secs(5)).await.unwrap();
            assert_eq!(&response.body()[..], b"ok");
            // After every second response, wait until the client has noticed that the connection is closed.
            while count % 2 == 0 && dialer.idle.open_count() > 0 {
                tokio::task::yield_now().await;
            }
        }
        server.await.unwrap();
    }

    #[tokio::test]
    async fn timeout_discards_all_idle_connections_to_the_host() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let dialer = Dialer::new(&Config::default()).unwrap();
        // The server responds once on each of two connections, then only on a new, third one.
        let server = tokio::spawn(async move {
            let (mut one, _) = listener.accept().await.unwrap();
            let (mut two, _) = listener.accept().await.unwrap();
            for socket in [&mut one, &mut two] {
                assert!(socket.read(&mut [0; 4096]).await.unwrap() > 0);
                socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            }
            let (mut new, _) = listener.accept().await.unwrap();
            assert!(new.read(&mut [0; 4096]).await.unwrap() > 0);
            new.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nnew").await.unwrap();
        });
        let send = |timeout| {
            let request = Request::get("/version").body(Bytes::new()).unwrap();
            dialer.request(&url, request, 10, timeout)
        };
        let long = Duration::from_secs(5);
        let (one, two) = tokio::join!(send(long), send(long));
        assert!(one.is_ok() && two.is_ok());
        assert_eq!(dialer.idle.open_count(), 2);
        let timed_out = send(Duration::from_millis(1)).await;
        assert!(matches!(timed_out, Err(Error::Timeout)), "{timed_out:?}");
        assert_eq!(&send(long).await.unwrap().body()[..], b"new");
        server.await.unwrap();
    }

    #[tokio::test]
    async fn too_long_response_is_an_error() {
        let (url, _server) = serve_once(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nabcd").await;
        let request = Request::get("/").body(Bytes::new()).unwrap();
        let dialer = Dialer::new(&Config::default()).unwrap();
        let response = dialer.request(&url, request, 3, Duration::from_secs(5)).await;
        assert!(matches!(response, Err(Error::TooLong(3))), "{response:?}");
    }

    #[test]
    fn local_address_is_the_first_advertised_one_that_other_hosts_can_reach() {
        let choose = |is_enabled, urls| {
            let mut config =
                Config { advertise_peer_urls: Url::parse_list(urls).unwrap(), ..Config::default() };
            config.features.set_member_local_addr = is_enabled;
            Dialer::new(&config).unwrap().local_address.map(|address| address.to_string())
        };
        let urls = "http://0.0.0.0:1,http://127.0.0.1:1,http://192.0.2.1:1,http://192.0.2.2:1";
        assert_eq!(choose(true, urls).as_deref(), Some("192.0.2.1"));
        assert_eq!(choose(false, urls), None);
        assert_eq!(choose(true, "http://[2001:db8::1]:1").as_deref(), Some("2001:db8::1"));
        assert_eq!(choose(true, "http://[::1]:1,http://[::ffff:127.0.0.1]:1,http://m1.example.com:1"), None);
    }

    #[tokio::test]
    async fn connections_come_from_the_local_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let local = IpAddr::from([127, 0, 0, 2]);
        let dialer = Dialer { local_address: Some(local), ..Dialer::new(&Config::default()).unwrap() };
        let _connection = dialer.connect(&url, None).await.unwrap();
        assert_eq!(listener.accept().await.unwrap().1.ip(), local);
    }

    #[tokio::test]
    async fn malformed_urls_are_refused() {
        let dialer = Dialer::new(&Config::default()).unwrap();
        for url in ["", "127.0.0.1:1", "http://127.0.0.1"] {
            assert!(matches!(dialer.connect(url, None).await, Err(Error::Url(_))), "{url}");
        }
    }

    #[tokio::test]
    async fn burst_of_requests_reuses_connections() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                tokio::spawn(async move {
                    while socket.read(&mut [0; 4096]).await.is_ok_and(|len| len > 0) {
                        socket.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await.unwrap();
                    }
                });
            }
        });
        let dialer = Dialer::new(&Config { election_ms: 50_000, ..Config::default() }).unwrap().for_bursts();
        let mut requests = tokio::task::JoinSet::new();
        for _ in 0..400 {
            let (dialer, url) = (dialer.clone(), url.clone());
            requests.spawn(async move {
                let request = Request::post("/leases").body(Bytes::new()).unwrap();
                dialer.request(&url, request, 2, Duration::from_secs(120)).await.unwrap();
            });
        }
        requests.join_all().await;
        assert!(dialer.idle.open_count() < 150, "{} connections", dialer.idle.open_count());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_handshakes_do_not_lower_the_rate_of_new_connections() {
        let dialer = Dialer::new(&Config::default()).unwrap().for_bursts();
        let dialed = std::cell::Cell::new(0);
        let requests = (0..500).map(|_| {
            let dial = async {
                dialed.set(dialed.get() + 1);
                std::future::pending::<Result<_, Error>>().await
            };
            dialer.idle.send("leader", Request::new(Body::Empty), dial)
        });
        let _ =
            tokio::time::timeout(Duration::from_millis(998), futures_util::future::join_all(requests)).await;
        assert_eq!(dialed.get(), 200);
    }

    #[tokio::test(start_paused = true)]
    async fn burst_to_a_closed_port_fails_without_waiting() {
        let dialer = Dialer::new(&Config::default()).unwrap().for_bursts();
        let start = tokio::time::Instant::now();
        let refuse = async || {
            tokio::task::yield_now().await;
            Err(Error::Timeout)
        };
        let requests = (0..500).map(|_| dialer.idle.send("leader", Request::new(Body::Empty), refuse()));
        futures_util::future::join_all(requests).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
