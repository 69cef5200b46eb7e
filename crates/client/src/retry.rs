//! Decides whether a failed call is sent again.
use std::error::Error as _;
use std::time::Duration;

use proto::refusal::Refusal;
use tonic::{Code, Status};

use crate::balancer::Connection;
use crate::error::{self, Error};
use crate::refusals::{Next, Refusals, STUCK_PAUSE, refusal_in};
use crate::{Client, FailedAttempt};

/// Attempts of a call that a server has responded to, as in etcd's client.
const ATTEMPTS_MAX: usize = 100;
const PAUSE_BETWEEN_ATTEMPTS: Duration = Duration::from_millis(25);
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

/// Whether a call may be sent again if the server may have executed it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Executing the call twice is harmless.
    Repeatable,
    /// The call must not be executed twice.
    NonRepeatable,
    /// A repeatable call with a stream. It is retried for as long as servers are unavailable, and its failed attempts
    /// are not reported.
    Stream,
}

/// What the transport knows about a failed request.
#[derive(PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The connection had ended before.
    NotSent,
    /// The server's HTTP/2 layer refused the request, with `REFUSED_STREAM` or with a `GOAWAY` that excludes it.
    Refused,
    /// The server may have executed the request.
    Possible,
}

impl Delivery {
    pub fn of(status: &Status) -> Delivery {
        let mut causes = std::iter::successors(status.source(), |&cause| cause.source());
        let known = causes.find_map(|cause| {
            let is_canceled = cause.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled);
            if is_canceled || cause.is::<tonic::ConnectError>() {
                return Some(Delivery::NotSent);
            }
            let error = cause.downcast_ref::<h2::Error>().filter(|error| error.is_remote())?;
            let is_refused = error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM);
            is_refused.then_some(Delivery::Refused)
        });
        known.unwrap_or(Delivery::Possible)
    }
}

impl Client {
    /// Calls `send` with a connection until it succeeds, within the client's timeout and the limits of `policy`.
    pub(crate) async fn call<R, F: Future<Output = Result<R, Status>>>(
        &self,
        method: &'static str,
        policy: RetryPolicy,
        send: impl Fn(Connection) -> F,
    ) -> Result<R, Error> {
        let mut last_refusal = None;
        let attempts = self.call_with_retries(method, policy, send, &mut last_refusal);
        let result = match self.time_limit() {
            None => attempts.await,
            Some(limit) => tokio::time::timeout(limit, attempts).await.unwrap_or_else(|_| {
                if policy != RetryPolicy::Stream {
                    self.report_failed_attempt(method, 0, None, &self.deadline_status());
                }
                Err(self.balancer.timeout_error())
            }),
        };

        // `Error::Deadline` cannot carry a cause, so the refusal is reported separately.
        if let (Err(Error::Deadline), Some((address, status))) = (&result, &last_refusal) {
            self.report_failed_attempt(method, 0, Some(address), status);
        }
        result
    }

    /// Retries a call. `last_refusal` gets the latest refusal that did not end the call, with the address of its member.
    async fn call_with_retries<R, F: Future<Output = Result<R, Status>>>(
        &self,
        method: &'static str,
        policy: RetryPolicy,
        send: impl Fn(Connection) -> F,
        last_refusal: &mut Option<(String, Status)>,
    ) -> Result<R, Error> {
        let mut attempts = 0;
        let mut was_refused = false;
        let mut refusals = Refusals::default();
        loop {
            let connection = refusals.prepare(self.balancer.connection().await?);
            let status = match send(connection.clone()).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };

            let refusal = refusal_in(&status);
            let next = refusal.map(|refusal| refusals.add(refusal, &connection, &self.balancer));
            if let Some(next @ (Next::Endpoint | Next::Stuck)) = next {
                *last_refusal = Some((connection.address, status));
                if next == Next::Stuck {
                    tokio::time::sleep(STUCK_PAUSE).await;
                }
                continue;
            }

            // As in gRPC, requests that the transport has not delivered do not count as attempts. A refusal by the
            // HTTP/2 layer is only ignored once.
            let delivery = Delivery::of(&status);
            let is_first_refusal = delivery == Delivery::Refused && !was_refused;
            if delivery == Delivery::NotSent || is_first_refusal {
                was_refused |= is_first_refusal;
                self.balancer.discard(&connection);
                tokio::time::sleep(PAUSE_BETWEEN_ATTEMPTS).await;
                continue;
            }

            let status = match delivery {
                Delivery::Possible => error::with_go_text(status),
                _ => Status::unavailable(status.message()),
            };
            if policy != RetryPolicy::Stream {
                self.report_failed_attempt(method, attempts, Some(&connection.address), &status);
            }

            attempts += 1;
            let has_attempts = attempts < ATTEMPTS_MAX;
            self.balancer.switch_after(&status, &connection);

            let may_retry = match status.code() {
                _ if refusal == Some(Refusal::Lasting) => false,
                Code::Unavailable if policy == RetryPolicy::Stream => true,
                Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => {
                    has_attempts && policy != RetryPolicy::NonRepeatable
                }
                _ if method == AUTHENTICATE => has_attempts && status.message() == error::AUTH_OLD_REVISION,
                _ => has_attempts && Box::pin(self.renew_credentials(status.message())).await?,
            };
            if !may_retry {
                return Err(status.into());
            }
            tokio::time::sleep(PAUSE_BETWEEN_ATTEMPTS).await;
        }
    }

    /// Returns whether a call to which the server has responded with `message` was rejected only for outdated
    /// credentials, and so may be retried. Requests a new token if the client has a password. A client that is known by
    /// its certificate needs none, because the server looks up its user for each call.
    pub(crate) async fn renew_credentials(&self, message: &str) -> Result<bool, Error> {
        let has_password = self.options.user.is_some();
        let is_outdated = message.ends_with(error::AUTH_OLD_REVISION)
            || message.ends_with(error::INVALID_TOKEN)
            || (has_password && message.ends_with(error::USER_EMPTY));
        // A token from the options cannot be replaced.
        let has_fixed_token = !has_password && self.options.token.is_some();
        if !is_outdated || has_fixed_token {
            return Ok(false);
        }

        self.authenticate().await?;
        Ok(true)
    }

    pub(crate) fn report_failed_attempt(
        &self,
        method: &str,
        attempt: usize,
        peer: Option<&str>,
        status: &Status,
    ) {
        if let Some(callback) = &self.options.on_failed_attempt {
            let endpoint = self.balancer.first_address();
            let error = &error::rpc_error_text(status);
            callback(&FailedAttempt { endpoint, peer, method, attempt, error, status });
        }
    }

    fn deadline_status(&self) -> Status {
        Status::deadline_exceeded(match self.balancer.last_failure() {
            Some(reason) => format!("latest balancer error: connection error: desc = {reason:?}"),
            None => "context deadline exceeded".to_owned(),
        })
    }
}
