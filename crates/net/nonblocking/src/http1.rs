//! The HTTP/1.1 client for peers, buckets and metrics: connections, their reuse, and bodies with limits.
//!
//! Callers open the sockets, because their rules for TLS, proxies and timeouts differ. The pool of `hyper-util` is not
//! used, because it cannot discard the connections to a server that has failed.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// A socket, encrypted or not.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// The body of a request.
pub trait Payload: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static {}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static> Payload for B {}

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A connection to a server. Dropping it closes the socket, even during an upload.
#[derive(Debug)]
pub struct Connection<B> {
    sender: SendRequest<B>,
    driver: JoinSet<hyper::Result<()>>,
}

impl<B: Payload> Connection<B> {
    async fn open(stream: Box<dyn Stream>) -> hyper::Result<Self> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection.with_upgrades());
        Ok(Connection { sender, driver })
    }
}

/// Sends a single request. The stream is closed after the body of the response, unless it is upgraded.
pub async fn send<B: Payload>(
    stream: Box<dyn Stream>,
    request: Request<B>,
) -> hyper::Result<Response<Incoming>> {
    let mut connection = Connection::open(stream).await?;
    connection.driver.detach_all();
    connection.sender.send_request(request).await
}

/// Idle connections, by the name of their server.
#[derive(Debug)]
pub struct Pool<B> {
    idle: Mutex<Vec<IdleConnection<B>>>,
    idle_max: usize,
    idle_timeout: Duration,
    /// Minimum time between two new connections.
    opening_interval: Duration,
    next_opening: Mutex<Instant>,
    /// Requests wait here, in order, for an idle connection or the next opening.
    waiters: tokio::sync::Mutex<()>,
    freed: Notify,
}

#[derive(Debug)]
struct IdleConnection<B> {
    server: String,
    since: Instant,
    connection: Connection<B>,
}

impl<B: Payload> Pool<B> {
    /// Creates a pool that keeps `idle_max` connections to each server, and reuses them within `idle_timeout`.
    pub fn new(idle_max: usize, idle_timeout: Duration) -> Self {
        Pool {
            idle: Mutex::default(),
            idle_max,
            idle_timeout,
            opening_interval: Duration::ZERO,
            next_opening: Mutex::new(Instant::now()),
            waiters: tokio::sync::Mutex::default(),
            freed: Notify::new(),
        }
    }

    /// Limits the connections that are opened in a second. Further requests take those that become free meanwhile.
    #[must_use]
    pub fn with_openings_per_second(self, openings: u32) -> Self {
        Pool { opening_interval: Duration::from_secs(1) / openings, ..self }
    }

    /// Sends a request over an idle connection. Awaits `dial` if there is none, or if the idle ones were closed before
    /// the request was sent. The caller holds the connection while it reads the response.
    pub async fn send<E: From<hyper::Error>>(
        &self,
        server: &str,
        mut request: Request<B>,
        dial: impl Future<Output = Result<Box<dyn Stream>, E>>,
    ) -> Result<(Response<Incoming>, Connection<B>), E> {
        while let Some(mut connection) = self.wait_for_turn(server).await {
            match connection.sender.try_send_request(request).await {
                Ok(response) => return Ok((response, connection)),
                Err(mut failed) => request = failed.take_message().ok_or_else(|| failed.into_error())?,
            }
        }

        let stream = dial.await.inspect_err(|_| {
            // The waiting requests must learn of the failure quickly, because their server may have another address.
            *self.next_opening.lock() = Instant::now();
            self.freed.notify_one();
        })?;
        let mut connection = Connection::open(stream).await?;
        Ok((connection.sender.send_request(request).await?, connection))
    }

    /// Returns an idle connection, or `None` as soon as the caller may open one.
    async fn wait_for_turn(&self, server: &str) -> Option<Connection<B>> {
        // Event loops share a pool, so they only depend on each other if they must wait anyway.
        let must_wait = *self.next_opening.lock() > Instant::now();
        let _first_waiter = if must_wait { Some(self.waiters.lock().await) } else { None };
        loop {
            if let Some(connection) = self.take(server) {
                return Some(connection);
            }
            let Err(next_opening) = self.claim_opening() else { return None };
            let _ = timeout_at(next_opening, self.freed.notified()).await;
        }
    }

    /// Counts a new connection, or returns the time from which one is permitted.
    fn claim_opening(&self) -> Result<(), Instant> {
        let mut next = self.next_opening.lock();
        let now = Instant::now();
        if now < *next {
            return Err(*next);
        }
        *next = now + self.opening_interval;
        Ok(())
    }

    /// Keeps a connection whose response has been read.
    pub fn keep(&self, server: &str, connection: Connection<B>) {
        let mut idle = self.idle.lock();
        if idle.iter().filter(|kept| kept.server == server).count() < self.idle_max {
            idle.push(IdleConnection { server: server.into(), since: Instant::now(), connection });
            self.freed.notify_one();
        }
    }

    /// Returns the number of idle connections that are still open.
    pub fn open_count(&self) -> usize {
        self.idle.lock().iter().filter(|kept| !kept.connection.sender.is_closed()).count()
    }

    /// Closes the idle connections to a server.
    pub fn discard(&self, server: &str) {
        self.idle.lock().retain(|kept| kept.server != server);
    }

    fn take(&self, server: &str) -> Option<Connection<B>> {
        let mut idle = self.idle.lock();
        let now = Instant::now();
        idle.retain(|kept| now - kept.since < self.idle_timeout && !kept.connection.sender.is_closed());

        let newest =
            idle.iter().rposition(|kept| kept.server == server && kept.connection.sender.is_ready())?;
        Some(idle.remove(newest).connection)
    }
}

/// Why a body could not be read.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum BodyError {
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error(transparent)]
    Stalled(#[from] tokio::time::error::Elapsed),
    #[error("length limit exceeded")]
    TooLong,
}

/// Returns the next chunk of a body, or `None` at its end. Trailers are ignored.
pub async fn next_chunk(body: &mut Incoming) -> Option<hyper::Result<Bytes>> {
    body.frame().await?.map(|frame| frame.into_data().ok()).transpose()
}

/// Reads a whole body. Fails if it is longer than `max` bytes, or if no data arrives for `idle_timeout`. Whenever the
/// buffer grows, `on_growth` is called with its capacity in bytes.
pub async fn collect(
    mut body: Incoming,
    max: usize,
    idle_timeout: Duration,
    mut on_growth: impl FnMut(usize),
) -> Result<Bytes, BodyError> {
    let mut all = BytesMut::new();
    while let Some(chunk) = timeout(idle_timeout, next_chunk(&mut body)).await?.transpose()? {
        if all.len() + chunk.len() > max {
            return Err(BodyError::TooLong);
        }
        if all.is_empty() && body.is_end_stream() {
            return Ok(chunk);
        }
        all.extend_from_slice(&chunk);
        on_growth(all.capacity());
    }
    Ok(all.freeze())
}
