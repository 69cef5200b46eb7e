//! Keeps leases alive.
use std::time::Duration;

use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::metadata::AsciiMetadataValue;

use crate::{Client, Error, Incoming};

const METHOD: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// Pause after a failure, and shortest time between two renewals.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// Limit on the time to live, so that the time of expiry can be computed.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Renews a lease each time a third of its time to live has passed, until it expires or is revoked.
pub struct KeepAlive {
    client: Client,
    id: i64,
    stream: Option<(mpsc::Sender<LeaseKeepAliveRequest>, Incoming<LeaseKeepAliveResponse>)>,
    pause: Duration,
    /// Time at which the lease expires unless it is renewed.
    expiry: Instant,
    has_new_token: bool,
}

impl Client {
    /// Renews a lease once. A TTL of 0 in the response means that the lease does not exist.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let request = self.with_metadata(tokio_stream::once(LeaseKeepAliveRequest { id }));
        let renewal = async { self.open(request, METHOD).await?.next().await };
        let response = match self.timeout {
            Some(limit) => tokio::time::timeout(limit, renewal).await.unwrap_or(Err(Error::Deadline)),
            None => renewal.await,
        };
        Ok(response?.unwrap_or_default())
    }

    /// Returns a handle that renews a lease. The first call of [`KeepAlive::next`] sends the first renewal.
    #[must_use]
    pub fn lease_keep_alive(&self, id: i64) -> KeepAlive {
        KeepAlive {
            client: self.clone().with_timeout(None),
            id,
            stream: None,
            pause: Duration::ZERO,
            // The TTL is only known after the first renewal. etcd's client uses the same timeout for that renewal.
            expiry: Instant::now() + self.options.dial_timeout + Duration::from_secs(1),
            has_new_token: false,
        }
    }
}

impl KeepAlive {
    /// Waits until the next renewal is due, and sends it. Returns `None` if the lease no longer exists, or could not be
    /// renewed within its time to live.
    ///
    /// # Errors
    /// The server's error, unless it is `Unavailable`. In that case the renewal is sent again.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        loop {
            tokio::time::sleep(self.pause).await;
            let sent_at = Instant::now();
            let expiry = self.expiry;
            let Ok(renewed) = tokio::time::timeout_at(expiry, self.renew()).await else { return Ok(None) };
            match renewed {
                Ok(Some(response)) if response.ttl <= 0 => return Ok(None),
                Ok(Some(response)) => {
                    let ttl = Duration::from_secs(response.ttl.unsigned_abs());
                    self.expiry = sent_at + ttl.min(TTL_MAX);
                    self.pause = (ttl / 3).max(PAUSE_MIN);
                    self.has_new_token = false;
                    return Ok(Some(response));
                }
                Ok(None) | Err(Error::Deadline) => {}
                Err(Error::Server(status)) if status.code() == Code::Unavailable => {}
                Err(error) => return Err(error),
            }
            self.stream = None;
            self.pause = PAUSE_MIN;
        }
    }

    /// Sends a renewal. If the auth token was rejected, requests a new one and returns `None`.
    async fn renew(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let error = match self.send().await {
            Err(error) if !self.has_new_token => error,
            result => return result,
        };
        self.has_new_token = self.client.renew_token_if_rejected(&error.to_string()).await?;
        if self.has_new_token { Ok(None) } else { Err(error) }
    }

    async fn send(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        if self.stream.is_none() {
            let (sender, receiver) = mpsc::channel(1);
            // Queued before the stream is opened, because servers may send their headers only after the first request.
            let _ = sender.try_send(LeaseKeepAliveRequest { id: self.id });
            let mut request = self.client.with_metadata(ReceiverStream::new(receiver));
            // A member without a leader then refuses the stream, and another member is tried.
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
            let incoming = self.client.open(request, METHOD).await?;
            self.stream = Some((sender, incoming));
        } else if let Some((sender, _)) = &self.stream {
            // If the stream is closed, reading from it returns the error.
            let _ = sender.send(LeaseKeepAliveRequest { id: self.id }).await;
        }
        match self.stream.as_mut() {
            Some((_, incoming)) => incoming.next().await,
            None => Ok(None),
        }
    }
}
