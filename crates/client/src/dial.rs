//! Opens connections to one endpoint, and finds out why a server does not accept them.

use std::collections::BTreeSet;
use std::future::{Ready, ready};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt as _;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use tls::{ClientFiles, Connector, ErrorKind, Protocols};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::codegen::Service;

use crate::endpoint::Endpoint;
use crate::fault::{Advisor, Fault, NO_CLIENT_PORT};
use crate::socket::{CheckedSocket, NoHttp2, ProtocolCheck, Socket, other};
use crate::{Obstacle, Options};

/// Time limit for a connection that is opened only to find out which protocol a server uses.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time that the other addresses of a name get after one has shown a [`Fault`], which must not stay hidden until a timeout.
const TIME_AFTER_FAULT: Duration = Duration::from_secs(1);
/// First bytes of an HTTP/2 client: the preface and an empty SETTINGS frame.
const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// Bytes 3 and 4 of the first frame of an HTTP/2 server: type SETTINGS, no flags.
const SETTINGS: [u8; 2] = [4, 0];

/// TLS settings of a client. If no files are configured, the system's CAs are only read when they are needed.
pub(crate) struct TlsSettings {
    files: Option<ClientFiles>,
    flag_prefix: &'static str,
    /// Protocol to negotiate by ALPN.
    alpn: &'static str,
    /// See [`Connector::anonymous`].
    is_anonymous: bool,
    connector: OnceLock<Result<Connector, tls::Error>>,
}

impl TlsSettings {
    /// # Errors
    /// A configured file is missing or bad.
    pub fn new(options: &Options) -> Result<TlsSettings, tls::Error> {
        TlsSettings::with_anonymity(options, false)
    }

    /// Like [`TlsSettings::new`], with a connector that is [anonymous](Connector::anonymous).
    pub fn anonymous(options: &Options) -> Result<TlsSettings, tls::Error> {
        TlsSettings::with_anonymity(options, true)
    }

    fn with_anonymity(options: &Options, is_anonymous: bool) -> Result<TlsSettings, tls::Error> {
        let settings = TlsSettings {
            files: options.tls.clone(),
            flag_prefix: options.flag_prefix,
            alpn: "h2",
            is_anonymous,
            connector: OnceLock::new(),
        };

        if let Some(files) = &settings.files {
            settings.connector()?;
            if files.skip_verify && !files.ca_file.is_empty() {
                // The connector does not need the CA file, but a wrong path should still be reported.
                let verifying = ClientFiles { skip_verify: false, ..files.clone() };
                Connector::new(&verifying, &Protocols::default(), &[])?;
            }
        }
        Ok(settings)
    }

    /// Returns the same settings with another ALPN protocol.
    pub fn with_alpn(&self, alpn: &'static str) -> TlsSettings {
        TlsSettings {
            files: self.files.clone(),
            flag_prefix: self.flag_prefix,
            alpn,
            is_anonymous: self.is_anonymous,
            connector: OnceLock::new(),
        }
    }

    /// Returns whether endpoints without a scheme are dialled with TLS.
    pub fn is_configured(&self) -> bool {
        self.files.is_some()
    }

    fn connector(&self) -> Result<&Connector, tls::Error> {
        let files = || self.files.clone().unwrap_or_default();
        let new = || Connector::new(&files(), &Protocols::default(), &[self.alpn]);
        let connector = self.connector.get_or_init(|| Ok(new()?.anonymous(self.is_anonymous)));
        connector.as_ref().map_err(Clone::clone)
    }
}

/// Why a connection could not be opened.
#[derive(Debug)]
pub(crate) enum DialError {
    /// The next attempt may succeed. The text is that of grpc-go.
    Temporary(Obstacle, String),
    Fault(Fault),
}

impl DialError {
    /// Ranks the failures at the addresses of one name. An error from a server says more than a missing server.
    fn relevance(&self) -> u8 {
        match self {
            DialError::Temporary(
                Obstacle::NobodyListens | Obstacle::Unreachable | Obstacle::SilentHost,
                _,
            ) => 0,
            DialError::Temporary(..) => 1,
            DialError::Fault(_) => 2,
        }
    }
}

/// One of the addresses of an endpoint.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Tcp(SocketAddr),
    Unix(&'a str),
}

/// Opens connections to one endpoint.
pub(crate) struct Dialer {
    pub endpoint: Endpoint,
    uses_tls: bool,
    settings: Arc<TlsSettings>,
    timeout: Duration,
}

impl Dialer {
    pub fn new(endpoint: Endpoint, uses_tls: bool, settings: Arc<TlsSettings>, timeout: Duration) -> Dialer {
        Dialer { endpoint, uses_tls, settings, timeout }
    }

    /// Races `attempt` at the addresses of the endpoint, and returns the first success or the most relevant failure.
    ///
    /// The kernel of a server that hangs still accepts connections, so an attempt should include the server's response.
    pub async fn race<'a, T>(
        &'a self,
        attempt: impl Fn(Target<'a>) -> BoxFuture<'a, Result<T, DialError>>,
    ) -> Result<T, DialError> {
        if let Some(path) = self.endpoint.socket_path() {
            return attempt(Target::Unix(path)).await;
        }

        let addresses =
            self.within_timeout(nonblocking::net::dial_order(&self.endpoint.address, None)).await?;
        let mut unfinished = BTreeSet::from_iter(0..addresses.len());
        let attempts = addresses.into_iter().map(Target::Tcp).map(attempt).enumerate();
        let attempts = attempts.map(|(nth, attempt)| attempt.map(move |result| (nth, result))).collect();
        let mut results = pin!(nonblocking::net::race(attempts));

        let mut failure: Option<DialError> = None;
        let mut first_fault = usize::MAX;
        loop {
            // A fault of a later address says nothing against an earlier one that is only slow.
            let finished = match unfinished.first() {
                Some(nth) if *nth > first_fault => {
                    timeout(TIME_AFTER_FAULT, results.next()).await.unwrap_or(None)
                }
                _ => results.next().await,
            };
            let (nth, error) = match finished {
                Some((_, Ok(connection))) => return Ok(connection),
                Some((nth, Err(error))) => (nth, error),
                None => break,
            };

            unfinished.remove(&nth);
            if matches!(error, DialError::Fault(_)) {
                first_fault = first_fault.min(nth);
            }
            if failure.as_ref().is_none_or(|known| known.relevance() < error.relevance()) {
                failure = Some(error);
            }
        }
        Err(failure.unwrap_or_else(|| dial_failed(Obstacle::UnknownName, "no suitable address found")))
    }

    /// Connects, and performs the TLS handshake if the endpoint uses TLS.
    pub fn open<'a>(
        &'a self,
        target: Target<'a>,
    ) -> BoxFuture<'a, Result<(CheckedSocket, watch::Receiver<ProtocolCheck>), DialError>> {
        Box::pin(async move {
            let socket = self.socket(target).await?;
            let socket = if self.uses_tls { self.handshake(target, socket).await? } else { socket };
            Ok(CheckedSocket::new(socket))
        })
    }

    /// See [`crate::Client::certificate_expiry`].
    pub fn certificate_expiry(&self) -> BoxFuture<'_, Option<SystemTime>> {
        Box::pin(async move {
            if !self.uses_tls {
                return None;
            }

            let connector = self.settings.connector().ok()?;
            let session = self.race(|target| {
                Box::pin(async move {
                    let handshake = connector.connect(self.socket(target).await?, self.endpoint.host());
                    let session =
                        timeout(self.timeout, handshake).await.unwrap_or_else(|_| Err(other("i/o timeout")));
                    session.map_err(|error| handshake_failed(Obstacle::Closed, &error))
                })
            });
            tls::server_expiry(session.await.ok()?)
        })
    }

    async fn socket(&self, target: Target<'_>) -> Result<Box<dyn Socket>, DialError> {
        match target {
            Target::Tcp(address) => {
                Ok(Box::new(self.within_timeout(nonblocking::net::connect_one(address, None)).await?))
            }
            Target::Unix(path) => match UnixStream::connect(path).await {
                Ok(socket) => Ok(Box::new(socket)),
                Err(error) => Err(describe(&format!("dial unix {path}"), &error)),
            },
        }
    }

    /// Runs a step of opening a TCP connection.
    async fn within_timeout<T>(&self, step: impl Future<Output = io::Result<T>>) -> Result<T, DialError> {
        let address = &self.endpoint.address;
        match timeout(self.timeout, step).await {
            Ok(result) => result.map_err(|error| describe(&format!("dial tcp {address}"), &error)),
            Err(_) => Err(dial_failed(Obstacle::SilentHost, &format!("dial tcp {address}: i/o timeout"))),
        }
    }

    async fn handshake(
        &self,
        target: Target<'_>,
        socket: Box<dyn Socket>,
    ) -> Result<Box<dyn Socket>, DialError> {
        let connector = self.settings.connector().map_err(|error| self.fault_error(error.to_string()))?;
        let (obstacle, error) =
            match timeout(self.timeout, connector.connect(socket, self.endpoint.host())).await {
                Ok(Ok(session)) => return Ok(Box::new(session)),
                Ok(Err(error)) if *error.kind() == ErrorKind::NotTls => (Obstacle::NoTls, error),
                Ok(Err(error)) => (Obstacle::Closed, error),
                // A probe without TLS would wait in the server's queue, and count as a failed handshake later.
                Err(_) => return Err(handshake_failed(Obstacle::SilentServer, &other("i/o timeout"))),
            };

        if let Some((obstacle, cause)) = self.advisor().explain(&error) {
            return Err(DialError::Fault(Fault { obstacle, ..self.fault(cause) }));
        }
        if self.speaks_plain_http(target).await {
            return Err(self.fault_error(self.advisor().explain_plaintext_server(&self.endpoint)));
        }
        Err(handshake_failed(obstacle, &error))
    }

    /// Finds out why the protocol check of a connection failed with `error`. Returns `None` if the next connection may
    /// succeed.
    pub async fn diagnose(&self, target: Target<'_>, error: &NoHttp2) -> Option<Fault> {
        if matches!(error, NoHttp2::Http1) {
            return Some(Fault { obstacle: Obstacle::NoClientPort, ..self.fault(NO_CLIENT_PORT.to_owned()) });
        }
        if !self.uses_tls {
            let cause = self.advisor().explain_tls_server(&self.endpoint, self.settings.is_configured());
            return self.speaks_tls(target).await.then(|| self.fault(cause));
        }

        // With TLS 1.3, the server reports only after the handshake that it refuses the client's certificate.
        if let NoHttp2::Failed(error) = error
            && let Some((obstacle, cause)) = self.advisor().explain(error)
        {
            return Some(Fault { obstacle, ..self.fault(cause) });
        }

        let socket = timeout(PROBE_TIMEOUT, self.socket(target)).await.ok()?.ok()?;
        let session = self.handshake(target, socket).await.ok()?;
        let error = timeout(PROBE_TIMEOUT, exchange_prefaces(session)).await.ok()?.err()?;
        match self.advisor().explain(&error) {
            Some((obstacle, cause)) => Some(Fault { obstacle, ..self.fault(cause) }),
            None => Some(self.fault(self.advisor().explain_closed_after_handshake(&error))),
        }
    }

    /// Returns whether the server responds to HTTP without TLS.
    async fn speaks_plain_http(&self, target: Target<'_>) -> bool {
        let probe = async { exchange_prefaces(self.socket(target).await.ok()?).await.ok() };
        matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Some(())))
    }

    /// Returns whether the server responds to a TLS handshake.
    async fn speaks_tls(&self, target: Target<'_>) -> bool {
        let files = ClientFiles { skip_verify: true, ..ClientFiles::default() };
        let Ok(connector) = Connector::new(&files, &Protocols::default(), &["h2"]) else { return false };
        let probe = async {
            let socket = self.socket(target).await.ok()?;
            Some(connector.connect(socket, self.endpoint.host()).await)
        };
        match timeout(PROBE_TIMEOUT, probe).await {
            Ok(Some(Ok(_))) => true,
            Ok(Some(Err(error))) => matches!(error.kind(), ErrorKind::Alert(_)),
            Ok(None) | Err(_) => false,
        }
    }

    fn advisor(&self) -> Advisor<'_> {
        let TlsSettings { files, flag_prefix, alpn, .. } = &*self.settings;
        Advisor { files: files.as_ref(), flag_prefix, is_for_pages: *alpn != "h2" }
    }

    fn fault_error(&self, cause: String) -> DialError {
        DialError::Fault(self.fault(cause))
    }

    fn fault(&self, cause: String) -> Fault {
        let url = self.endpoint.url(self.uses_tls);
        Fault { obstacle: Obstacle::Tls, text: format!("cannot connect to {url}: {cause}") }
    }
}

fn dial_failed(obstacle: Obstacle, text: &str) -> DialError {
    DialError::Temporary(obstacle, format!("transport: Error while dialing: {text}"))
}

fn handshake_failed(obstacle: Obstacle, error: &tls::Error) -> DialError {
    DialError::Temporary(obstacle, format!("transport: authentication handshake failed: {error}"))
}

/// Sends the client's HTTP/2 preface and waits for that of the server.
async fn exchange_prefaces(mut socket: impl Socket) -> Result<(), tls::Error> {
    // If writing fails because the server has closed the connection, reading returns the reason.
    let _ = socket.write_all(CLIENT_PREFACE).await;
    let _ = socket.flush().await;

    let mut response = [0; 5];
    socket.read_exact(&mut response).await.map_err(|error| tls::Error::from(&error))?;
    match response[3..] == SETTINGS || response == *b"HTTP/" {
        true => Ok(()),
        false => Err(other("unknown protocol")),
    }
}

/// Describes a failed `operation` with the message of the operating system, which is the innermost source of the error.
fn describe(operation: &str, error: &(dyn std::error::Error + 'static)) -> DialError {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    let text = cause.to_string();

    // Only the resolver fails without a code.
    let Some(error) = cause.downcast_ref::<io::Error>().filter(|error| error.raw_os_error().is_some()) else {
        return dial_failed(Obstacle::UnknownName, &format!("{operation}: {text}"));
    };
    let obstacle = match error.kind() {
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound => Obstacle::NobodyListens,
        _ => Obstacle::Unreachable,
    };
    dial_failed(obstacle, &format!("{operation}: connect: {}", tls::error_text(error).to_lowercase()))
}

/// Passes an open connection to tonic. When that has ended, calls fail without being sent, and the balancer connects
/// again.
pub(crate) struct TonicConnector(pub Option<CheckedSocket>);

impl Service<Uri> for TonicConnector {
    type Response = TokioIo<CheckedSocket>;
    type Error = io::Error;
    type Future = Ready<io::Result<TokioIo<CheckedSocket>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or_else(|| io::Error::other("the connection is closed")))
    }
}
