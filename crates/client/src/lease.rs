//! Keeps leases alive.
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::codec::encode;
use crate::refusals::refusal_in;
use crate::{Client, Error, Incoming};

const METHOD: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
/// Pause after a failure, and shortest time between two renewals.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// Pause after a member has refused a renewal. The renewal may already have waited there.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);
/// Time for the first renewal if there is no dial timeout, as in etcd's client.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);

/// Limit on the time to live, so that the time of expiry can be computed.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Renews a lease each time a third of its time to live has passed, until it expires or is revoked.
pub struct KeepAlive {
    client: Client,
    id: i64,
    stream: Option<(mpsc::Sender<Bytes>, Incoming<LeaseKeepAliveResponse>)>,
    /// Time of the next renewal.
    due: Instant,
    /// Time at which the lease expires unless it is renewed.
    expiry: Instant,
}

impl Client {
    /// Renews a lease once. A TTL of 0 in the response means that the lease does not exist.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn lease_keep_alive_once(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let request = encode(&LeaseKeepAliveRequest { id });
        let mut responses = Incoming::new(self.request_stream(request, METHOD).await?);
        let ended = || Status::unavailable("the stream ended before the lease was renewed; try again");
        Ok(responses.next().await?.ok_or_else(ended)?)
    }

    /// Returns a handle that renews a lease. The first call of [`KeepAlive::next`] sends the first renewal.
    #[must_use]
    pub fn lease_keep_alive(&self, id: i64) -> KeepAlive {
        // The TTL is only known after the first renewal. etcd's client uses the same timeout for that renewal.
        let timeout = self.options.dial_limit().map_or(FIRST_TIMEOUT, |limit| limit + Duration::from_secs(1));
        let now = Instant::now();
        KeepAlive {
            client: self.clone().with_timeout(None),
            id,
            stream: None,
            due: now,
            expiry: now + timeout,
        }
    }
}

/// Renews a lease at the next endpoint, if there is one, after waiting for `delay`. The connection to a member that hangs
/// would be given up only after a short lease has expired.
async fn renew_elsewhere(client: &Client, id: i64, delay: Duration) -> Option<LeaseKeepAliveResponse> {
    if client.balancer.endpoint_count() < 2 {
        return None;
    }
    let silent = client.balancer.connection().await.ok()?;
    tokio::time::sleep(delay).await;
    client.balancer.discard(&silent);
    client.lease_keep_alive_once(id).await.ok()
}

impl KeepAlive {
    /// Waits until the next renewal is due, and sends it. A renewal that fails is sent again until the lease expires.
    /// Returns `None` if the lease no longer exists, or if no member was available within its time to live.
    ///
    /// # Errors
    /// [`Error::Tls`], or the error with which a member refused the last renewal before the lease expired.
    pub async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let mut last_error = None;
        loop {
            let expiry = self.expiry;
            let Ok(renewed) = tokio::time::timeout_at(expiry, self.renew()).await else {
                return last_error.map_or(Ok(None), Err);
            };

            let is_refused = matches!(&renewed, Err(Error::Server(status)) if refusal_in(status).is_some());
            last_error = match renewed {
                Ok(Some(response)) => return Ok(Some(response).filter(|response| response.ttl > 0)),
                Ok(None) | Err(Error::Deadline) => None,
                Err(Error::Server(status))
                    if matches!(status.code(), Code::Unavailable | Code::Cancelled) =>
                {
                    None
                }
                Err(error @ Error::Server(_)) => Some(error),
                Err(error) => return Err(error),
            };

            self.stream = None;
            self.due = Instant::now() + if is_refused { REFUSAL_PAUSE } else { PAUSE_MIN };
        }
    }

    /// Notes that the lease lasts for `seconds` from `start` on, and returns that time.
    pub(crate) fn confirm(&mut self, start: Instant, seconds: i64) -> Duration {
        let ttl = Duration::from_secs(seconds.unsigned_abs()).min(TTL_MAX);
        self.expiry = start + ttl;
        ttl
    }

    /// Sends a renewal when it is due. Returns `None` if the stream has ended.
    fn renew(&mut self) -> BoxFuture<'_, Result<Option<LeaseKeepAliveResponse>, Error>> {
        Box::pin(async move {
            tokio::time::sleep_until(self.due).await;
            if self.stream.is_none() {
                // The wait for a connection must not be subtracted from the new time to live.
                self.client.balancer.connection().await?;
            }

            let sent_at = Instant::now();
            let client = self.client.clone();
            let id = self.id;
            let failover_delay = (self.expiry - sent_at) / 3;
            let renewed = tokio::select! {
                renewed = self.send() => renewed,
                Some(response) = renew_elsewhere(&client, id, failover_delay) => {
                    self.stream = None;
                    Ok(Some(response))
                }
            };

            match &renewed {
                Ok(Some(response)) => {
                    let ttl = self.confirm(sent_at, response.ttl);
                    self.due = sent_at + (ttl / 3).max(PAUSE_MIN);
                }
                Ok(None) => {}
                Err(error) => {
                    self.client.renew_credentials(error.server_message()).await?;
                }
            }
            renewed
        })
    }

    async fn send(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Error> {
        let request = encode(&LeaseKeepAliveRequest { id: self.id });
        let (_, incoming) = match &mut self.stream {
            Some(stream) => {
                // If the stream is closed, reading from it returns the error.
                let _ = stream.0.send(request).await;
                stream
            }
            closed => {
                let (requests, responses) = self.client.open_bidirectional(request, METHOD).await?;
                closed.insert((requests, Incoming::new(responses)))
            }
        };
        incoming.next().await
    }
}
