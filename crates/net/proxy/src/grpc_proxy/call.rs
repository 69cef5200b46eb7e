//! Begins and ends the calls of clients: headers, deadline, metrics and the log.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use grpc::frame::{self, Decompressor, Messages};
use grpc::listener::{Client, Remote};
use grpc::request_body::RequestBody;
use grpc::response_body::{StreamResponse, StreamResponseFuture};
use grpc::status::{self, Code, Status};
use http::HeaderMap;
use http2::Head;
use proto::methods::{Kind, Method};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::budget::Budget;
use super::{Proxy, forward, metadata, upstream, watch};

/// The default of gRPC for Go. Requests up to this size are read, so that they fail with the error of
/// `--max-send-bytes`.
const REQUEST_BYTES_MIN: usize = 4 << 20;
/// Longer timeouts are shortened, so that the deadline can be computed.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

pub const TOO_MANY_CALLS: Status =
    Status::from_static(Code::ResourceExhausted, "grpc-proxy: too many requests");

/// A call of a client. It is counted and logged when it is dropped.
pub struct Call {
    pub proxy: Arc<Proxy>,
    pub method: Method,
    /// The metadata for the member.
    pub metadata: HeaderMap,
    pub deadline: Option<Instant>,
    remote: Remote,
    started_at: Instant,
    /// Canceled, until the call has a result.
    code: Code,
}

/// Handles a gRPC request.
pub fn serve(proxy: &Arc<Proxy>, head: &Head, body: RequestBody, client: &Client) -> StreamResponseFuture {
    let timeout = match frame::check_headers(&head.method, &head.fields) {
        Ok(timeout) => timeout,
        Err((http, status)) => return Box::pin(ready(StreamResponse::Rejected(http, status))),
    };
    let path = String::from_utf8_lossy(&head.path);
    let Some(method) = Method::of_path(&path) else {
        let status = Status::new(Code::Unimplemented, format!("unknown method {path:.200}"));
        return Box::pin(ready(StreamResponse::Status(status)));
    };

    proxy.metrics.count_started(method);
    let started_at = Instant::now();
    let mut call = Call {
        proxy: proxy.clone(),
        method,
        metadata: HeaderMap::new(),
        deadline: timeout.map(|timeout| started_at + timeout.min(TIMEOUT_MAX)),
        remote: client.remote,
        started_at,
        code: Code::Canceled,
    };

    match metadata::forwarded(&head.fields) {
        Ok(metadata) => call.metadata = metadata,
        Err(status) => return Box::pin(ready(call.fail(status))),
    }

    let mut messages =
        Messages::new(body, proxy.upstream.send_bytes_max.max(REQUEST_BYTES_MIN), Arc::new(()));
    if head.fields.get("grpc-encoding").is_some_and(|encoding| encoding == "gzip") {
        messages =
            messages.with_gzip(decompressor(proxy.budgets.calls.clone(), proxy.decompressions.clone()));
    }

    match method.info().kind {
        Kind::Unary => Box::pin(forward::unary(call, messages)),
        Kind::ServerStream => Box::pin(forward::server_stream(call, messages)),
        Kind::BidiStream if method == Method::Watch => Box::pin(watch::serve(call, messages)),
        Kind::BidiStream => Box::pin(forward::keep_alive(call, messages)),
    }
}

fn decompressor(budget: Budget, permits: Arc<Semaphore>) -> Decompressor {
    Box::new(move |compressed, limit_bytes| {
        let budget = budget.clone();
        let permits = permits.clone();
        // A stream is not polled while its client does not read.
        let decompressed = nonblocking::task::run(async move {
            let charge = budget.try_charge(compressed.len()).ok_or(TOO_MANY_CALLS)?;
            let permit = permits.acquire_owned().await;
            let decompress = move || {
                let _held = (charge, permit);
                grpc::gzip::decompress(&compressed, limit_bytes)
            };
            nonblocking::blocking::run(decompress).await.unwrap_or(Err(status::CANCELED))
        });
        Box::pin(async move { decompressed.await.unwrap_or(Err(status::CANCELED)) })
    })
}

impl Call {
    /// Runs `work` until the deadline of the call.
    pub async fn in_time<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        match self.deadline {
            Some(deadline) if deadline <= Instant::now() => Err(status::DEADLINE),
            Some(deadline) => tokio::time::timeout_at(deadline, work).await.unwrap_or(Err(status::DEADLINE)),
            None => work.await,
        }
    }

    /// Returns the metadata for the member, with the time that remains.
    pub fn metadata_with_timeout(&self) -> HeaderMap {
        let mut metadata = self.metadata.clone();
        if let Some(deadline) = self.deadline {
            upstream::set_timeout(&mut metadata, deadline);
        }
        metadata
    }

    /// Records the result of the call.
    pub fn end(&mut self, code: Code) {
        self.code = code;
    }

    /// Ends a call that has no responses.
    pub fn fail(mut self, status: Status) -> StreamResponse {
        self.end(status.code);
        StreamResponse::Status(status)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.proxy.metrics.count_handled(self.method, self.code);
        if self.proxy.logs_calls {
            // Messages, metadata and the texts of errors may contain secrets and values.
            logging::info!(
                "finished call",
                "grpc.service" = self.method.info().service,
                "grpc.method" = self.method.info().name,
                "grpc.code" = self.code.name(),
                "peer.address" = self.remote.to_string(),
                "took" = self.started_at.elapsed()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stream_that_is_not_polled_does_not_block_the_decompression_of_others() {
        let turns = Arc::new(Semaphore::new(0));
        let decompress = decompressor(Budget::new(1 << 20), turns.clone());
        let compressed = bytes::Bytes::from(grpc::gzip::compress(b"request"));
        let mut neglected = decompress(compressed.clone(), 100);
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(neglected.as_mut().poll(&mut context).is_pending());
        turns.add_permits(1);

        let other = tokio::time::timeout(Duration::from_secs(30), decompress(compressed, 100)).await;
        assert_eq!(other, Ok(Ok(Some(b"request".to_vec()))));
    }
}
