//! Unary calls, and the metadata of all calls.
use std::any::Any;
use std::pin::pin;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use proto::refusal::HAS_ALTERNATIVE;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};

use crate::balancer::Connection;
use crate::codec::{self, Encoded};
use crate::retry::RetryPolicy;
use crate::{Client, Error};

/// Sent as the metadata `client-api-version`. Servers count clients by version in a metric.
const API_VERSION: &str = "3.7";

type AnyResponse = Box<dyn Any + Send>;

/// Tells the member if the call can go to another endpoint.
pub(crate) fn announce_alternative<Q>(request: &mut Request<Q>, connection: &Connection) {
    if connection.has_alternative() {
        request.metadata_mut().insert(HAS_ALTERNATIVE, AsciiMetadataValue::from_static("true"));
    }
}

impl Client {
    /// Sends a request, with retries according to `policy`, within the client's timeout.
    pub(crate) async fn unary<R: Message + Default + 'static>(
        &self,
        method: &'static str,
        policy: RetryPolicy,
        request: Bytes,
    ) -> Result<R, Error> {
        let decode = |message| Ok(Box::new(codec::decode::<R>(message)?) as AnyResponse);
        let response = self.unary_any(method, policy, request, decode).await?;
        Ok(*response.downcast().expect("decode returns this type"))
    }

    /// The part of [`Client::unary`] that all types of responses share, so that it is compiled once.
    fn unary_any(
        &self,
        method: &'static str,
        policy: RetryPolicy,
        request: Bytes,
        decode: fn(Bytes) -> Result<AnyResponse, Status>,
    ) -> BoxFuture<'_, Result<AnyResponse, Error>> {
        Box::pin(async move {
            let size = request.len();
            let max = self.options.max_send_bytes;
            if size > max {
                let text = format!("trying to send message larger than max ({size} vs. {max})");
                let status = Status::resource_exhausted(text);
                self.report_failed_attempt(method, 0, None, &status);
                return Err(status.into());
            }

            let attempt =
                |connection| async { decode(self.send(connection, method, request.clone()).await?) };
            self.call(method, policy, attempt).await
        })
    }

    async fn send(
        &self,
        connection: Connection,
        method: &'static str,
        request: Bytes,
    ) -> Result<Bytes, Status> {
        let mut request = self.with_metadata(request);
        if let Some(limit) = self.time_limit() {
            request.set_timeout(limit);
        }

        announce_alternative(&mut request, &connection);
        let mut grpc = self.grpc(&connection).await?;
        let response = pin!(grpc.unary(request, PathAndQuery::from_static(method), Encoded));
        Ok(connection.unless_closed(response).await?.into_inner())
    }

    /// Waits until the connection can take another call.
    pub(crate) async fn grpc(
        &self,
        connection: &Connection,
    ) -> Result<tonic::client::Grpc<tonic::transport::Channel>, Status> {
        let mut grpc = tonic::client::Grpc::new(connection.channel.clone())
            .max_decoding_message_size(self.options.max_recv_bytes)
            .max_encoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }

    /// Adds the metadata that all calls have: API version and auth token.
    pub(crate) fn with_metadata<Q>(&self, message: Q) -> Request<Q> {
        let mut request = Request::new(message);
        let metadata = request.metadata_mut();
        if self.accepts_damage {
            metadata.insert("balsa-accepts-damage", AsciiMetadataValue::from_static("true"));
        }
        metadata.insert("client-api-version", AsciiMetadataValue::from_static(API_VERSION));
        if let Some(token) = self.tokens.read().get(self.endpoints()).and_then(|token| token.parse().ok()) {
            metadata.insert("token", token);
        }
        request
    }
}
