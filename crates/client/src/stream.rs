//! Opens streams: snapshots and streamed ranges here, watches and keep-alives in their own modules.
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::uri::PathAndQuery;
use prost::Message;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse, SnapshotRequest, SnapshotResponse,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status, Streaming};

use crate::balancer::{Balancer, Connection};
use crate::codec::{Encoded, decode, encode};
use crate::refusals::refusal_in;
use crate::retry::RetryPolicy;
use crate::{Client, Error};

/// Capacity of the queue for the requests of a stream.
pub(crate) const REQUESTS_MAX: usize = 16;

/// A stream of responses.
pub struct Incoming<R> {
    responses: Responses,
    decode: fn(Bytes) -> Result<R, Status>,
}

/// A stream of encoded responses.
pub(crate) struct Responses {
    /// A response that was received in advance.
    first: Option<Bytes>,
    rest: Streaming<Bytes>,
    /// Set if the stream is opened again after an error, so that it then goes to another endpoint.
    origin: Option<(Arc<Balancer>, Connection)>,
}

impl Responses {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if let Some(first) = self.first.take() {
            return Ok(Some(first));
        }
        let next = self.rest.message().await;
        if let (Err(status), Some((balancer, connection))) = (&next, &self.origin)
            && refusal_in(status).is_some()
        {
            balancer.switch_after(status, connection);
        }
        next
    }
}

impl<R> Incoming<R> {
    pub(crate) fn new(responses: Responses) -> Incoming<R>
    where
        R: Message + Default,
    {
        Incoming { responses, decode }
    }

    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream ended with an error.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        Ok(self.responses.next().await?.map(self.decode).transpose()?)
    }
}

impl Client {
    /// Requests a snapshot: the backend file of the member, followed by its SHA-256 hash. The request is retried until
    /// the first response arrives.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn snapshot(&self) -> Result<Incoming<SnapshotResponse>, Error> {
        let request = encode(&SnapshotRequest {});
        Ok(Incoming::new(self.request_stream(request, "/etcdserverpb.Maintenance/Snapshot").await?))
    }

    /// Reads keys like [`Client::range`], but with the RPC `RangeStream`, and merges the responses.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        const METHOD: &str = "/etcdserverpb.KV/RangeStream";
        let request = encode(&request);
        let gather = |connection| {
            let request = self.single(request.clone());
            async move {
                let mut parts = self.open(connection, request, METHOD).await?;
                let mut whole = RangeResponse::default();
                while let Some(part) = parts.message().await? {
                    let Some(mut part) = decode::<RangeStreamResponse>(part)?.range_response else {
                        continue;
                    };
                    whole.kvs.append(&mut part.kvs);
                    whole = RangeResponse { kvs: whole.kvs, ..part };
                }
                Ok(whole)
            }
        };
        self.call(METHOD, RetryPolicy::Stream, gather).await
    }

    /// Opens a stream with a single request. The retries and the client's timeout end with the first response.
    pub(crate) fn request_stream(
        &self,
        request: Bytes,
        method: &'static str,
    ) -> BoxFuture<'_, Result<Responses, Error>> {
        let start = move |connection| {
            let request = self.single(request.clone());
            async move {
                let mut rest = self.open(connection, request, method).await?;
                Ok(Responses { first: rest.message().await?, rest, origin: None })
            }
        };
        Box::pin(self.call(method, RetryPolicy::Stream, start))
    }

    /// Opens a stream with its first request, and returns the queue for further requests. Makes one attempt. After a
    /// failure of the member, the next attempt uses another endpoint.
    pub(crate) fn open_bidirectional(
        &self,
        first: Bytes,
        method: &'static str,
    ) -> BoxFuture<'_, Result<(mpsc::Sender<Bytes>, Responses), Error>> {
        Box::pin(async move {
            let connection = self.balancer.connection().await?;
            let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
            // Servers may send their headers only after the first request. The channel is new, so it has capacity.
            let _ = sender.try_send(first);
            let mut request = self.with_metadata(Box::pin(ReceiverStream::new(receiver)) as BoxStream<_>);
            // A member without a leader then refuses the stream.
            request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));

            let opened = self.open(connection.clone(), request, method).await;
            let rest = opened.inspect_err(|status| self.balancer.switch_after(status, &connection))?;
            Ok((sender, Responses { first: None, rest, origin: Some((self.balancer.clone(), connection)) }))
        })
    }

    fn single(&self, request: Bytes) -> Request<BoxStream<'static, Bytes>> {
        self.with_metadata(Box::pin(tokio_stream::once(request)) as BoxStream<_>)
    }

    fn open(
        &self,
        connection: Connection,
        mut request: Request<BoxStream<'static, Bytes>>,
        method: &'static str,
    ) -> BoxFuture<'_, Result<Streaming<Bytes>, Status>> {
        Box::pin(async move {
            crate::unary::announce_alternative(&mut request, &connection);
            let mut grpc = self.grpc(&connection).await?;
            let response = pin!(grpc.streaming(request, PathAndQuery::from_static(method), Encoded));
            Ok(connection.unless_closed(response).await?.into_inner())
        })
    }
}
