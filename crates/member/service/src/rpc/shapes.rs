//! Runs a handler in the shape of its method: unary, or with one or two streams.

use std::future::{Future, ready};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use engine::grpc_status::{self, Code, Status};
use engine::request_limits;
use futures_util::FutureExt as _;
use futures_util::TryFutureExt as _;
use futures_util::future::OptionFuture;
use grpc::frame::{self, Messages};
use grpc::message::{Message, Reply};
use grpc::response_body::{Body, StreamResponse, StreamResponseFuture};
use grpc::status::Referral;
use proto::methods::Method;
use tokio::sync::mpsc;

use super::steps::fields::{self, Part};
use super::steps::{intercept, login, steer};
use super::{Call, STREAM_AHEAD_MAX, Sink, keeps_request, not_received, path_of, report_limit};
use crate::audit::{AuditedCall, Describe};
use crate::member::Member;
use crate::trace::Span;
use crate::traffic::Meter;

/// Runs a unary handler.
pub(super) fn unary<Q, A, F, W>(call: Call, messages: Messages, handler: F) -> StreamResponseFuture
where
    Q: prost::Message + prost::Name + Default + Describe + 'static,
    A: Reply,
    F: FnOnce(Call, Q) -> W + Send + 'static,
    W: Future<Output = Result<A, Status>> + Send + 'static,
{
    receive_then(call, messages, |call, bytes| {
        let meter = call.meter.clone();
        if !fields::is_quick_to_decode(Part::Plain, &bytes) {
            return Box::pin(async move {
                let response = async {
                    let request = call.long_read(move |_| frame::decode_unary::<Q>(&bytes)).await??;
                    call.audited.describe(&request);
                    if let Some(refusal) = steer::refusal(&call, &request) {
                        refusal.await?;
                    }
                    handler(call, request).await
                };
                reply(response.await, &meter)
            });
        }

        match frame::decode_unary::<Q>(&bytes) {
            Ok(request) => {
                call.audited.describe(&request);
                if let Some(refusal) = steer::refusal(&call, &request) {
                    let response = refusal.and_then(move |()| handler(call, request));
                    return Box::pin(response.map(move |response| reply(response, &meter)));
                }
                Box::pin(handler(call, request).map(move |response| reply(response, &meter)))
            }
            Err(status) => Box::pin(ready(StreamResponse::Status(status))),
        }
    })
}

/// Runs a unary handler that takes the encoded request. The handler must decode it and describe it for the audit log.
pub(super) fn unary_bytes<A, F, W>(call: Call, messages: Messages, handler: F) -> StreamResponseFuture
where
    A: Reply,
    F: FnOnce(Call, Bytes) -> W + Send + 'static,
    W: Future<Output = Result<A, Status>> + Send + 'static,
{
    receive_then(call, messages, |call, bytes| {
        let meter = call.meter.clone();
        Box::pin(handler(call, bytes).map(move |response| reply(response, &meter)))
    })
}

/// Receives the request message and passes it to `begin`.
pub(super) fn receive_then(
    call: Call,
    mut messages: Messages,
    begin: impl FnOnce(Call, Bytes) -> StreamResponseFuture + Send + 'static,
) -> StreamResponseFuture {
    // The message has usually been received together with the headers, so that no future is needed to wait for it.
    if let Poll::Ready(received) = messages.try_one() {
        return match received {
            Ok(bytes) => begin(call, bytes),
            Err(status) => Box::pin(ready(not_received(&call, status))),
        };
    }
    receive_later(call, messages, Box::new(begin))
}

pub(super) fn receive_later(
    call: Call,
    mut messages: Messages,
    begin: Box<dyn FnOnce(Call, Bytes) -> StreamResponseFuture + Send>,
) -> StreamResponseFuture {
    Box::pin(async move {
        let received = messages.one(call.meter.memory()).await;
        // Free the request body before a handler that may take long.
        drop(messages);
        match received {
            Ok((bytes, memory)) => {
                let _memory =
                    memory.filter(|_| Method::of_path(path_of(&call.head)).is_some_and(keeps_request));
                begin(call, bytes).await
            }
            Err(status) => not_received(&call, status),
        }
    })
}

pub(super) fn reply(result: Result<impl Reply, Status>, meter: &Meter) -> StreamResponse {
    match result {
        Ok(reply) => {
            let message = reply.into_message();
            meter.count_response(message.encoded_len());
            StreamResponse::Body(Body::unary(message))
        }
        Err(status) => {
            // etcd counts an error as a sent message, too.
            meter.count_response(0);
            StreamResponse::Status(status)
        }
    }
}

/// Runs a handler that streams responses to a single request. The handler is a separate task, which is canceled when
/// the client disconnects.
pub(super) async fn server_stream<Q, F, W>(call: Call, mut messages: Messages, handler: F) -> StreamResponse
where
    Q: prost::Message + prost::Name + Default + Describe + 'static,
    F: FnOnce(Call, Q, Sink) -> W,
    W: Future<Output = Result<(), Status>> + Send + 'static,
{
    let request = async { call.decode_streamed::<Q>(messages.one(call.meter.memory()).await?.0).await };
    let request = match request.await {
        Ok(request) => request,
        Err(status) => return not_received(&call, status),
    };

    call.audited.describe(&request);
    if let Some(refusal) = steer::refusal(&call, &request)
        && let Err(status) = refusal.await
    {
        return StreamResponse::Status(status);
    }

    let (sink, mut source) = mpsc::channel(STREAM_AHEAD_MAX);
    let work = handler(call.clone(), request, sink.clone());
    let is_movable = path_of(&call.head) == Method::KvRangeStream.info().path
        && steer::is_movable(Method::KvRangeStream, &call.head, call.uses_gateway);
    if !is_movable {
        spawn_stream(sink, call.clone(), work);
        return StreamResponse::Body(Body::from_channel(source, call.meter));
    }

    spawn_stream(sink, call.clone(), engine::movable(work));
    // A read that waits for a quorum can only be refused until the headers are sent.
    let mut first = source.recv().await;
    if let Some(Err(status)) = &first
        && let refusal @ StreamResponse::Refused { .. } =
            steer::response(&call.head, call.uses_gateway, status.clone())
    {
        return refusal;
    }

    let all = move |cx: &mut Context<'_>| {
        if first.is_some() { Poll::Ready(first.take()) } else { source.poll_recv(cx) }
    };
    StreamResponse::Body(Body::from_poll_fn(all, call.meter))
}

/// Runs a handler that reads and writes a stream of messages. The transport polls it directly, without a separate task.
pub(super) fn bidi_stream<H>(
    mut call: Call,
    messages: Messages,
    begin: impl FnOnce(Call, Messages) -> H,
) -> StreamResponseFuture
where
    H: FnMut(&mut Context<'_>) -> Poll<Option<Result<Message, Status>>> + Send + 'static,
{
    if steer::refuses_watch(&call) {
        return Box::pin(ready(StreamResponse::Status(grpc_status::SICK)));
    }

    call.login = login::Login::begin(&call);
    let mut login = OptionFuture::from(call.login.as_ref().map(|login| login.session.clone())).fuse();
    let mut eviction = steer::eviction(&call);
    let meter = call.meter.clone();
    let mut end = StreamEnd::of(&call);
    let is_limited = call.deadline.is_some() || intercept::requires_leader(&call.head.fields);
    let mut limit = is_limited.then(|| Box::pin(limit(call.clone())));
    let is_watch = path_of(&call.head) == Method::Watch.info().path;
    let mut handler = begin(call, messages);

    let source = move |cx: &mut Context<'_>| {
        let _ = login.poll_unpin(cx);
        // Check the limit first, because a busy handler may never be pending.
        let limit_reached = match (eviction.poll_unpin(cx), &mut limit) {
            (Poll::Ready(status), _) => Poll::Ready(status.unwrap_or(grpc_status::STOPPED)),
            (Poll::Pending, Some(limit)) => limit.as_mut().poll(cx),
            (Poll::Pending, None) => Poll::Pending,
        };

        let mut next = match limit_reached {
            Poll::Ready(status) => Some(Err(status)),
            Poll::Pending => ready!(handler(cx)),
        };

        match &next {
            Some(Ok(_)) => {}
            Some(Err(status)) => end.set(Some(status)),
            None => end.set(None),
        }
        if let Some(Err(status)) = &mut next
            && is_watch
            && *status == grpc_status::STOPPED
        {
            status.referral = Some(Referral::Stop);
        }
        Poll::Ready(next)
    };
    Box::pin(ready(StreamResponse::Body(Body::from_poll_fn(source, meter))))
}

/// Waits for the deadline of a stream, or for the loss of the leader if the client requires one.
pub(super) async fn limit(call: Call) -> Status {
    let expired = async {
        match call.deadline {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = expired => grpc_status::DEADLINE,
        () = intercept::leader_lost(&call) => grpc_status::NO_LEADER,
    }
}

/// Records the end of a stream. The code is `Canceled` if the stream is dropped before it has ended.
struct StreamEnd {
    meter: Arc<Meter>,
    audited: AuditedCall,
    span: Span,
    code: Code,
}

impl StreamEnd {
    fn of(call: &Call) -> StreamEnd {
        let audited = call.audited.clone();
        let span = call.span.clone();
        StreamEnd { meter: call.meter.clone(), audited, span, code: Code::Canceled }
    }

    /// Sets the result of the stream.
    fn set(&mut self, error: Option<&Status>) {
        self.code = error.map_or(Code::Ok, |status| status.code);
        self.span.end_call(error);
        if let Some(error) = error {
            report_limit(&self.meter, error);
        }
    }
}

impl Drop for StreamEnd {
    fn drop(&mut self) {
        let took = self.meter.stats.started_at().elapsed();
        self.meter.end(self.code, took);
        self.audited.end(self.code, None, took);
    }
}

/// Runs a streaming handler as a task. Cancels it when the client disconnects, or when [`limit`] returns.
pub(super) fn spawn_stream<W>(sink: Sink, call: Call, work: W)
where
    W: Future<Output = Result<(), Status>> + Send + 'static,
{
    tokio::spawn(async move {
        let mut end = StreamEnd::of(&call);
        let member = call.member.clone();
        let method = Method::of_path(path_of(&call.head));
        let ended = tokio::select! {
            () = member.wait_wrong(), if method.is_some_and(intercept::needs_right_data) => Err(grpc_status::WRONG_DATA),
            ended = work => ended,
            () = sink.closed() => Err(grpc_status::CANCELED),
            status = limit(call) => Err(status),
        };

        end.set(ended.as_ref().err());
        drop(end);
        if let Err(status) = ended {
            // An error means that the client has disconnected and does not need the status.
            let _ = sink.send(Err(status)).await;
        }
    });
}

/// Logs a failure to read from a stream, unless the client has disconnected.
pub(super) fn log_receive_error(member: &Member, status: &Status, api: &str) {
    if status.code == Code::ResourceExhausted {
        member.stats().refusals.add(request_limits::REQUEST_SIZE, None);
    }
    if !matches!(status.code, Code::Canceled | Code::DeadlineExceeded) {
        let what = api.replace('-', " ");
        logging::warning!(
            format!("failed to receive {what} request from gRPC stream"),
            "error" = status.message.as_ref()
        );
        member.stats().count_stream_failure("receive", api);
    }
}
