//! gRPC services: a call from its head to its response. `routes.rs` has the handler of each method.
//!
//! Unary handlers are async functions from request to response. Streaming handlers send messages to a channel, or are
//! polled by the transport.

pub mod handlers;
mod routes;
mod shapes;
pub mod steps;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::grpc_status::{self, Code, Status};
use engine::request_limits;
use engine::stats::MethodStats;
use engine::thread::background::Cancellation;
use futures_util::FutureExt as _;
use grpc::frame::{self, Decompressor, Messages};
use grpc::gzip;
use grpc::listener::{Client, Remote};
use grpc::message::Message;
use grpc::request_body::RequestBody;
use grpc::response_body::{Body, StreamResponse, StreamResponseFuture};
use http2::Head;
use proto::methods::{Kind, Method};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::audit::{self, AuditedCall};
use crate::member::Member;
use crate::trace::{Span, TracedMethod};
use crate::traffic::{Caller, Meter};
pub use handlers::maintenance::quota;
pub use proto::methods::PATHS;
use routes::{handler, unknown};
use steps::fields::{self, Part};
pub use steps::intercept::token_in;
use steps::{intercept, login, steer};

/// Number of responses that a streaming handler may queue.
pub const STREAM_AHEAD_MAX: usize = 4;
/// Number of bytes by which a gRPC message may exceed `--max-request-bytes`.
pub const GRPC_OVERHEAD_BYTES: usize = 512 * 1024;
/// Longer timeouts of clients are shortened to one year.
const TIMEOUT_MAX: Duration = Duration::from_secs(86_400 * 365);
/// Pause before a member with wrong data refuses a stream, because Go's client opens the stream again at once.
const REFUSAL_PAUSE: Duration = Duration::from_millis(100);

/// A gRPC call.
#[derive(Clone)]
pub struct Call {
    /// The member that handles the call.
    pub member: Arc<Member>,
    /// Method, path and gRPC metadata.
    pub head: Arc<Head>,
    /// The deadline from `grpc-timeout`.
    pub deadline: Option<Instant>,
    /// Metrics and counts of the call.
    pub meter: Arc<Meter>,
    /// The address of the client.
    pub remote: Remote,
    /// The client certificate, if it identifies the user.
    pub certificate: Option<Arc<tls::ClientCertificate>>,
    /// Set for a stream of watches or renewals that has a token.
    login: Option<Arc<login::Login>>,
    /// Whether the call came through the JSON gateway.
    pub uses_gateway: bool,
    /// The record of the call in the audit log.
    pub audited: AuditedCall,
    /// The span of the call in a trace.
    pub span: Span,
}

impl Call {
    /// Runs a long `read` on a background thread, after it has waited in the queue of its flow.
    async fn long_read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Cancellation) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let background = self.member.background();
        background
            .run_in_flow(self.meter.flow(), Some(self.remote), &background.reads, read)
            .await
            .ok_or(grpc_status::STOPPED)
    }

    /// Decodes a message of a streaming call, on a background thread if that takes long.
    async fn decode_streamed<Q>(&self, bytes: Bytes) -> Result<Q, Status>
    where
        Q: prost::Message + prost::Name + Default + 'static,
    {
        // A watch request contains a single message, like an operation of a transaction.
        if fields::is_quick_to_decode(Part::Operation, &bytes) {
            return frame::decode_streamed(&bytes);
        }
        self.long_read(move |_| frame::decode_streamed(&bytes)).await?
    }
}

/// Maximum number of keys that a request visits on the event loop. They take about 100 µs.
const KEYS_PER_LOOP_MAX: usize = 512;

type Handler = fn(Call, Messages) -> StreamResponseFuture;

/// The sender for responses of a streaming handler. The stream ends when it is dropped.
pub type Sink = mpsc::Sender<Result<Message, Status>>;

/// Sends a message that may be large, and waits until the transport has taken it. This limits memory usage to one
/// message.
async fn send_and_wait(sink: &Sink, message: Message) -> Result<(), Status> {
    let sent = async {
        sink.send(Ok(message)).await.ok()?;
        sink.reserve_many(STREAM_AHEAD_MAX).await.ok()
    };
    sent.await.map(drop).ok_or(grpc_status::CANCELED)
}

/// A method with the metadata of a call. It is cached with the request head, which calls with the same headers share.
struct ResolvedMethod {
    handler: Handler,
    stats: Arc<MethodStats>,
    caller: Arc<Caller>,
    is_bidi: bool,
    /// See [`steer::is_movable`].
    is_movable: bool,
    /// How calls are recorded in the audit log. `None` if they are not.
    audit: Option<Arc<audit::Method>>,
    /// How calls are traced. `None` if they are never sampled.
    trace: Option<Box<TracedMethod>>,
    timeout: Option<Duration>,
    /// Whether the client may compress its messages.
    is_compressed: bool,
    conditions: Result<intercept::Conditions, Status>,
}

impl ResolvedMethod {
    fn of(member: &Member, head: &Head, client: &Client) -> Result<ResolvedMethod, Box<StreamResponse>> {
        let timeout = frame::check_headers(&head.method, &head.fields)
            .map_err(|(http, status)| Box::new(StreamResponse::Rejected(http, status)))?;
        let path = path_of(head);
        let method = Method::of_path(path).ok_or_else(|| Box::new(StreamResponse::Status(unknown(path))))?;

        let handler = handler(method);
        let stats = MethodStats::new(member.stats(), method);
        let conditions = intercept::Conditions::for_call(method, &head.fields, &stats);
        let is_compressed = head.fields.get("grpc-encoding").is_some_and(|encoding| encoding == gzip::NAME);
        let audit = member.audit.as_ref().and_then(|audit| audit.method(path));
        let trace = member.tracer.as_ref().and_then(|tracer| tracer.method(method.info().path, &head.fields));
        let caller = Arc::new(Caller::new(&member.traffic, client, method_name(method)));
        let is_bidi = method.info().kind == Kind::BidiStream;
        Ok(ResolvedMethod {
            handler,
            stats,
            caller,
            is_bidi,
            is_movable: steer::is_movable(method, head, client.uses_gateway),
            audit,
            trace,
            timeout,
            is_compressed,
            conditions,
        })
    }
}

/// Returns a name such as `KV/Put`.
pub fn method_name(method: Method) -> &'static str {
    method.info().path.rsplit('.').next().unwrap_or_default()
}

fn path_of(head: &Head) -> &str {
    std::str::from_utf8(&head.path).unwrap_or("")
}

/// Handles a gRPC request.
pub fn serve(
    member: &Arc<Member>,
    head: Arc<Head>,
    body: RequestBody,
    client: &Client,
) -> StreamResponseFuture {
    let cached = head.extension.get().cloned().and_then(|any| any.downcast::<ResolvedMethod>().ok());
    let resolved = match cached.map_or_else(|| ResolvedMethod::of(member, &head, client).map(Arc::new), Ok) {
        Ok(resolved) => resolved,
        Err(response) => return Box::pin(ready(*response)),
    };
    // Another call may have cached the same value already.
    let _ = head.extension.set(resolved.clone());

    let Some(span) = resolved.trace.as_ref().and_then(|trace| trace.begin(&client.local)) else {
        return start(member, head, body, client, resolved, Span::NONE);
    };
    let response = start(member, head, body, client, resolved, span.clone());
    Box::pin(response.inspect(move |response| match response {
        StreamResponse::Status(status) | StreamResponse::Rejected(_, status) => span.end_call(Some(status)),
        // Streams record their own end.
        StreamResponse::Body(Body::Stream(_)) | StreamResponse::CompressibleBody(Body::Stream(_)) => {}
        StreamResponse::Refused { .. } | StreamResponse::Redirected(_) => {
            span.end_call(Some(&grpc_status::SICK))
        }
        _ => span.end_call(None),
    }))
}

/// Starts a call. The call first waits while the member starts, for an early election if it needs a leader, and until the
/// audit log can record it.
fn start(
    member: &Arc<Member>,
    head: Arc<Head>,
    body: RequestBody,
    client: &Client,
    resolved: Arc<ResolvedMethod>,
    span: Span,
) -> StreamResponseFuture {
    let meter = Meter::new(resolved.stats.start_call(), resolved.caller.clone(), resolved.is_bidi);
    let deadline = resolved.timeout.map(|timeout| Instant::now() + timeout.min(TIMEOUT_MAX));
    let is_blocked = resolved.audit.as_ref().is_some_and(|audit| audit.is_blocked());
    let awaits_leader = resolved.conditions.as_ref().is_ok_and(|conditions| conditions.must_wait(member));
    if !is_blocked && !awaits_leader && !member.leadership().is_starting() {
        return run(member, head, body, client, resolved, (meter, span), deadline);
    }

    let member = member.clone();
    let client = client.clone();
    Box::pin(async move {
        if let Err(status) = steer::wait_started(&member, &head, &client, deadline).await {
            meter.end(status.code, meter.stats.started_at().elapsed());
            return steer::response(&head, client.uses_gateway, status);
        }

        let timeout = Instant::now() + member.request_timeout();
        let until = deadline.map_or(timeout, |deadline| deadline.min(timeout));
        if awaits_leader {
            let _ = tokio::time::timeout_at(until, member.leadership().wait_for_early_election()).await;
        }
        if let Some(audit) = resolved.audit.as_ref().filter(|audit| audit.is_blocked())
            && let Err(status) = audit.wait_unblocked(until).await
        {
            meter.end(status.code, meter.stats.started_at().elapsed());
            return StreamResponse::Status(status);
        }

        run(&member, head, body, &client, resolved, (meter, span), deadline).await
    })
}

/// Runs the handler of a call.
fn run(
    member: &Arc<Member>,
    head: Arc<Head>,
    body: RequestBody,
    client: &Client,
    resolved: Arc<ResolvedMethod>,
    (meter, span): (Arc<Meter>, Span),
    deadline: Option<Instant>,
) -> StreamResponseFuture {
    let remote = client.remote;
    let uses_gateway = client.uses_gateway;
    let audited = resolved
        .audit
        .as_ref()
        .map(|audit| audit.begin(client, meter.stats.started_at()))
        .unwrap_or_default();

    let admitted = resolved.conditions.as_ref().map_err(Status::clone).and_then(|conditions| {
        conditions.admit(member).or_else(|unmet| steer::not_admitted(member, &head, client, deadline, unmet))
    });
    if let Err(status) = admitted {
        let took = meter.stats.started_at().elapsed();
        meter.end(status.code, took);
        audited.end(status.code, None, took);
        let pauses = resolved.is_bidi && member.database().is_wrong();
        return Box::pin(async move {
            if pauses {
                tokio::time::sleep(REFUSAL_PAUSE).await;
            }
            steer::response(&head, uses_gateway, status)
        });
    }

    let mut messages = Messages::new(body, message_limit(member), meter.clone());
    if resolved.is_compressed {
        messages = messages.with_gzip(decompressor(member.clone(), remote));
    }

    let is_compressed = resolved.is_compressed;
    let warn_after = member.config().warning_unary_request_duration;
    let call = Call {
        member: member.clone(),
        head: head.clone(),
        deadline,
        meter: meter.clone(),
        remote,
        certificate: client.certificate.clone().filter(|_| !client.uses_gateway),
        login: None,
        uses_gateway,
        audited: audited.clone(),
        span,
    };

    let end = move |response: StreamResponse| {
        let took = meter.stats.started_at().elapsed();
        match &response {
            StreamResponse::Status(status) | StreamResponse::Rejected(_, status) => {
                report_limit(&meter, status);
                meter.end(status.code, took);
                audited.end(status.code, None, took);
            }
            StreamResponse::Http(_) | StreamResponse::Refused { .. } | StreamResponse::Redirected(_) => {}
            // Streams record their own end.
            StreamResponse::Body(Body::Stream(_)) | StreamResponse::CompressibleBody(Body::Stream(_)) => {}
            StreamResponse::Body(body) | StreamResponse::CompressibleBody(body) => {
                meter.end(Code::Ok, took);
                audited.end(Code::Ok, Some(body), took);
            }
        }

        if took > warn_after && !warn_after.is_zero() {
            meter.log_slow(path_of(&head), took);
        }

        match response {
            StreamResponse::Body(body) if is_compressed => {
                StreamResponse::CompressibleBody(body.compress_with(gzip::compress))
            }
            StreamResponse::Status(status) => steer::response(&head, uses_gateway, status),
            response => response,
        }
    };

    let work = (resolved.handler)(call, messages);
    let work = if resolved.is_movable { engine::movable(work).left_future() } else { work.right_future() };
    match deadline {
        None => Box::pin(work.map(end)),
        Some(at) => Box::pin(async move {
            let in_time = match grpc::deadline::arm(at) {
                true => tokio::time::timeout_at(at, work).await.ok(),
                false => None,
            };
            end(in_time.unwrap_or(StreamResponse::Status(grpc_status::DEADLINE)))
        }),
    }
}

/// Counts and logs an error that stands for one limit. `too many requests` stands for several, which report themselves.
#[cold]
fn report_limit(meter: &Meter, error: &Status) {
    let limit = if *error == grpc_status::TOO_MANY_OPS {
        request_limits::TXN_OPERATIONS
    } else if [grpc_status::RESPONSE_TOO_LONG, grpc_status::RESPONSE_WOULD_BE_TOO_LONG].contains(error) {
        request_limits::RESPONSE_SIZE
    } else if *error == grpc_status::REQUEST_TOO_LARGE {
        request_limits::REQUEST_SIZE
    } else if *error == grpc_status::DELETE_TOO_LARGE {
        request_limits::DELETE_SIZE
    } else if *error == grpc_status::SNAPSHOT_TOO_SLOW {
        request_limits::SLOW_READER
    } else {
        return;
    };
    meter.report(limit);
}

/// Returns the response to a request that could not be received.
#[cold]
fn not_received(call: &Call, error: Status) -> StreamResponse {
    if error == frame::TOO_MANY_UPLOADS {
        call.meter.report(request_limits::UPLOADS);
    } else if error == frame::UPLOAD_STALLED {
        call.meter.report(grpc::refusals::STALLED_CLIENT);
    } else if error.code == Code::ResourceExhausted {
        call.meter.report(request_limits::REQUEST_SIZE);
    }
    StreamResponse::Status(error)
}

/// Returns a function that decompresses the long messages of a client on the background threads.
fn decompressor(member: Arc<Member>, remote: Remote) -> Decompressor {
    Box::new(move |compressed, limit| {
        let member = member.clone();
        Box::pin(async move {
            let background = member.background();
            let decompress = move |_: &_| gzip::decompress(&compressed, limit);
            background
                .run_for(Some(remote), &background.reads, decompress)
                .await
                .ok_or(grpc_status::CANCELED)?
        })
    })
}

/// Returns the maximum size of a request message in bytes.
pub fn message_limit(member: &Member) -> usize {
    usize::try_from(member.config().max_request_bytes)
        .unwrap_or(usize::MAX)
        .saturating_add(GRPC_OVERHEAD_BYTES)
}

/// Returns whether a large request stays reserved until its response. Further writes then wait in their clients, and do
/// not overflow the queue. Other calls, such as locks, may wait for ever.
pub fn keeps_request(method: Method) -> bool {
    matches!(method, Method::KvPut | Method::KvTxn)
}
