//! Opens streams: snapshots and streamed ranges here, watches and keep-alives in their own modules.
use std::pin::pin;

use http::uri::PathAndQuery;
use prost::Message;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse, SnapshotRequest, SnapshotResponse,
};
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::balancer::Connection;
use crate::retry::RetryPolicy;
use crate::{Client, Error};

/// Capacity of the queue for the requests of a stream.
pub(crate) const REQUESTS_MAX: usize = 16;

/// A stream of responses.
pub struct Incoming<R> {
    /// A response that was received in advance. Within a closure, it leaves the stream `Send`, `Sync` and `Unpin` for
    /// every `R`.
    first: Option<Box<dyn FnOnce() -> R + Send + Sync>>,
    rest: Streaming<R>,
}

impl<R> Incoming<R> {
    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream ended with an error.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        match self.first.take() {
            Some(first) => Ok(Some(first())),
            None => Ok(self.rest.message().await?),
        }
    }
}

impl Client {
    /// Requests a snapshot: the backend file of the member, followed by its SHA-256 hash. The request is repeated until
    /// the first response arrives.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn snapshot(&self) -> Result<Incoming<SnapshotResponse>, Error> {
        self.request_stream(SnapshotRequest {}, "/etcdserverpb.Maintenance/Snapshot").await
    }

    /// Reads keys like [`Client::range`], but with the RPC `RangeStream`, and merges the responses.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        const METHOD: &str = "/etcdserverpb.KV/RangeStream";
        let gather = |connection| {
            let request = self.with_metadata(tokio_stream::once(request.clone()));
            async move {
                let mut parts: Streaming<RangeStreamResponse> =
                    self.open(connection, request, METHOD).await?;
                let mut whole = RangeResponse::default();
                while let Some(part) = parts.message().await? {
                    let Some(mut part) = part.range_response else { continue };
                    whole.kvs.append(&mut part.kvs);
                    whole = RangeResponse { kvs: whole.kvs, ..part };
                }
                Ok(whole)
            }
        };
        self.call(METHOD, RetryPolicy::Stream, gather).await
    }

    /// Opens a stream with a single request. The retries and the client's timeout end with the first response.
    pub(crate) async fn request_stream<Q, R>(
        &self,
        request: Q,
        method: &'static str,
    ) -> Result<Incoming<R>, Error>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let start = |connection| {
            let request = self.with_metadata(tokio_stream::once(request.clone()));
            async move {
                let mut rest = self.open(connection, request, method).await?;
                let first: Option<R> = rest.message().await?;
                Ok(Incoming { first: first.map(|first| Box::new(move || first) as _), rest })
            }
        };
        self.call(method, RetryPolicy::Stream, start).await
    }

    /// Opens a stream with its first request, and returns the queue for further requests. Makes one attempt. After a
    /// failure of the member, the next attempt uses another endpoint.
    pub(crate) async fn open_bidirectional<Q, R>(
        &self,
        first: Q,
        method: &'static str,
    ) -> Result<(mpsc::Sender<Q>, Incoming<R>), Error>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let connection = self.balancer.connection().await?;
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        // Servers may send their headers only after the first request. The channel is new, so it has capacity.
        let _ = sender.try_send(first);
        let mut request = self.with_metadata(ReceiverStream::new(receiver));
        // A member without a leader then refuses the stream.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        let opened = self.open(connection.clone(), request, method).await;
        let rest = opened.inspect_err(|status| self.switch_endpoint_after(status, &connection))?;
        Ok((sender, Incoming { first: None, rest }))
    }

    async fn open<Q, R>(
        &self,
        connection: Connection,
        mut request: Request<impl Stream<Item = Q> + Send + 'static>,
        method: &'static str,
    ) -> Result<Streaming<R>, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        crate::unary::announce_alternative(&mut request, &connection);
        let mut grpc = self.grpc(&connection).await?;
        let codec = ProstCodec::<Q, R>::default();
        let response = pin!(grpc.streaming(request, PathAndQuery::from_static(method), codec));
        Ok(connection.unless_closed(response).await?.into_inner())
    }
}
