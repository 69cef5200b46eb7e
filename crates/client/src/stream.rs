//! Opens streams: snapshots and streamed ranges here, watches and keep-alives in their own modules.
use http::uri::PathAndQuery;
use prost::Message;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse, SnapshotRequest, SnapshotResponse,
};
use tokio_stream::Stream;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

use crate::balancer::Connection;
use crate::unary::CLOSED;
use crate::{Client, Error};

/// A stream of responses.
pub struct Incoming<R>(Streaming<R>);

impl<R> Incoming<R> {
    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream ended with an error.
    pub async fn next(&mut self) -> Result<Option<R>, Error> {
        Ok(self.0.message().await?)
    }
}

impl Client {
    /// Requests a snapshot: the backend file of the member, followed by its SHA-256 hash.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn snapshot(&self) -> Result<Incoming<SnapshotResponse>, Error> {
        let request = self.with_metadata(tokio_stream::once(SnapshotRequest {}));
        self.open(request, "/etcdserverpb.Maintenance/Snapshot").await
    }

    /// Reads keys like [`Client::range`], but with the RPC `RangeStream`, and merges the responses.
    ///
    /// # Errors
    /// The server's error, or the client's timeout.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        let gather = async {
            let request = self.with_metadata(tokio_stream::once(request));
            let mut parts: Incoming<RangeStreamResponse> =
                self.open(request, "/etcdserverpb.KV/RangeStream").await?;
            let mut whole = RangeResponse::default();
            while let Some(part) = parts.next().await? {
                let Some(mut part) = part.range_response else { continue };
                whole.kvs.append(&mut part.kvs);
                whole = RangeResponse { kvs: whole.kvs, ..part };
            }
            Ok(whole)
        };
        match self.timeout {
            Some(limit) => tokio::time::timeout(limit, gather).await.unwrap_or(Err(Error::Deadline)),
            None => gather.await,
        }
    }

    /// Opens a stream within the client's timeout.
    pub(crate) async fn open<Q, R, S>(
        &self,
        request: Request<S>,
        method: &'static str,
    ) -> Result<Incoming<R>, Error>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
        S: Stream<Item = Q> + Send + 'static,
    {
        let opening = async {
            let connection = self.accepted_connection().await?;
            let mut grpc = self.grpc(&connection);
            let opened = match grpc.ready().await {
                Ok(()) => {
                    let codec = ProstCodec::<Q, R>::default();
                    grpc.streaming(request, PathAndQuery::from_static(method), codec).await
                }
                Err(error) => Err(Status::unavailable(error.to_string())),
            };
            if opened.as_ref().is_err_and(|status| status.code() == Code::Unavailable) {
                self.balancer.discard(&connection).await;
            }
            Ok(Incoming(opened?.into_inner()))
        };
        match self.timeout {
            Some(limit) => tokio::time::timeout(limit, opening)
                .await
                .unwrap_or_else(|_| Err(self.balancer.timeout_error())),
            None => opening.await,
        }
    }

    /// Returns a connection on which the server has responded. The check comes first because the requests of a stream
    /// cannot be sent again on another connection.
    async fn accepted_connection(&self) -> Result<Connection, Error> {
        loop {
            let connection = self.balancer.connection().await?;
            if connection.is_accepted().await {
                return Ok(connection);
            }
            if self.balancer.discard(&connection).await.is_none() {
                return Err(Status::unavailable(CLOSED).into());
            }
        }
    }
}
