//! Unary calls: timeout, metadata and retries.
use std::time::Duration;

use http::uri::PathAndQuery;
use prost::Message;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::balancer::Connection;
use crate::error::{self, Error};
use crate::{Client, FailedAttempt};

/// Attempts of a repeatable call, as in etcd's client.
const ATTEMPTS_MAX: usize = 100;
const PAUSE_BETWEEN_ATTEMPTS: Duration = Duration::from_millis(25);
pub(crate) const CLOSED: &str = "the server closed the connection";
/// Sent as the metadata `client-api-version`. Servers count clients by version in a metric.
const API_VERSION: &str = "3.7";

/// Whether a call may be sent again if the server may have executed it. The names are those of etcd's client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Executing the call twice is harmless.
    Repeatable,
    /// The call must not be executed twice.
    NonRepeatable,
}

impl Client {
    /// Sends a request, with retries according to `policy`, within the client's timeout.
    pub(crate) async fn unary<Q, R>(
        &self,
        method: &'static str,
        policy: RetryPolicy,
        request: Q,
    ) -> Result<R, Error>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let attempts = self.call_with_retries(method, policy, request);
        let Some(limit) = self.timeout else { return attempts.await };
        match tokio::time::timeout(limit, attempts).await {
            Ok(result) => result,
            Err(_) => {
                self.report_failed_attempt(method, 0, None, &self.deadline_text());
                Err(self.balancer.timeout_error())
            }
        }
    }

    async fn call_with_retries<Q, R>(
        &self,
        method: &'static str,
        policy: RetryPolicy,
        request: Q,
    ) -> Result<R, Error>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let size = request.encoded_len();
        if size > self.options.max_send_bytes {
            let max = self.options.max_send_bytes;
            let text = format!("trying to send message larger than max ({size} vs. {max})");
            let status = Status::resource_exhausted(text);
            self.report_failed_attempt(method, 0, None, &error::rpc_error_text(&status));
            return Err(status.into());
        }
        let mut has_new_token = false;
        for attempt in 0.. {
            let connection = self.balancer.connection().await?;
            let status = match self.send(&connection, method, request.clone()).await {
                Ok(response) => return Ok(response),
                // A server resets the stream with CANCEL when the request's `grpc-timeout` has passed.
                Err(status) if status.code() == Code::Cancelled && status.message().starts_with("h2 ") => {
                    Status::deadline_exceeded("context deadline exceeded")
                }
                Err(status) => error::with_go_text(status),
            };
            let is_broken = status.code() == Code::Unavailable || connection.is_refused();
            if is_broken && self.balancer.discard(&connection).await.is_some() {
                // The request was not sent. Another server may accept the connection; if none does, the next attempt
                // returns the fault.
                continue;
            }
            self.report_failed_attempt(
                method,
                attempt,
                Some(&connection.address),
                &error::rpc_error_text(&status),
            );
            if !has_new_token && Box::pin(self.renew_token_if_rejected(status.message())).await? {
                has_new_token = true;
                continue;
            }
            if status.code() != Code::Unavailable {
                return Err(status.into());
            }
            // No request is sent on a connection that the server has refused.
            let may_repeat = policy == RetryPolicy::Repeatable || connection.is_refused();
            if !may_repeat || attempt + 1 >= ATTEMPTS_MAX {
                return Err(status.into());
            }
            tokio::time::sleep(PAUSE_BETWEEN_ATTEMPTS).await;
        }
        Err(Error::Deadline)
    }

    async fn send<Q, R>(&self, connection: &Connection, method: &'static str, request: Q) -> Result<R, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let mut request = self.with_metadata(request);
        if let Some(limit) = self.timeout {
            request.set_timeout(limit);
        }
        // Passwords, tokens and values must not be sent unencrypted to a port that expects TLS.
        if !connection.is_accepted().await {
            return Err(Status::unavailable(CLOSED));
        }
        let mut grpc = self.grpc(connection);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec = ProstCodec::<Q, R>::default();
        Ok(grpc.unary(request, PathAndQuery::from_static(method), codec).await?.into_inner())
    }

    pub(crate) fn grpc(&self, connection: &Connection) -> tonic::client::Grpc<tonic::transport::Channel> {
        tonic::client::Grpc::new(connection.channel.clone())
            .max_decoding_message_size(self.options.max_recv_bytes)
            .max_encoding_message_size(usize::MAX)
    }

    /// Adds the metadata that all calls have: API version and auth token.
    pub(crate) fn with_metadata<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", AsciiMetadataValue::from_static(API_VERSION));
        if let Some(token) = self.token.read().as_ref().and_then(|token| token.parse().ok()) {
            metadata.insert("token", token);
        }
        request
    }

    /// Requests a new token if a call failed with an error about an invalid token. Returns whether there
    /// is a new one, so that the call can be repeated.
    pub(crate) async fn renew_token_if_rejected(&self, error: &str) -> Result<bool, Error> {
        if self.options.user.is_none() || !error::TOKEN_REJECTED.iter().any(|text| error.ends_with(text)) {
            return Ok(false);
        }
        self.authenticate().await?;
        Ok(true)
    }

    fn report_failed_attempt(&self, method: &str, attempt: usize, peer: Option<&str>, error: &str) {
        if let Some(callback) = &self.options.on_failed_attempt {
            callback(&FailedAttempt {
                endpoint: self.balancer.first_address(),
                peer,
                method,
                attempt,
                error,
            });
        }
    }

    fn deadline_text(&self) -> String {
        match self.balancer.last_failure() {
            Some(reason) => format!(
                "rpc error: code = DeadlineExceeded desc = latest balancer error: connection error: desc = {reason:?}"
            ),
            None => "rpc error: code = DeadlineExceeded desc = context deadline exceeded".to_owned(),
        }
    }
}
