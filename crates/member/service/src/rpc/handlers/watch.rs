//! The Watch service. A stream carries many watchers.

use std::future::Future;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::Bytes;
use engine::AuthInfo;
use engine::grpc_status::{self, OrStatus, Status};
use engine::thread::watch::{Responses, WatchSender};
use grpc::frame::Messages;
use grpc::message::{Batch, Message};
use mvcc::watch::{EventList, Kind, Refusal, WatchId, WatchOutput, WatchSpec};
use prost::{Message as _, encoding};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use rand::RngExt;
use store::Session;

use crate::audit::Watches;
use crate::member::Member;
use crate::rpc::Call;
use crate::trace::WatchSpans;
use crate::traffic::Meter;

/// Field numbers of WatchResponse.
const HEADER_TAG: u32 = 1;
const WATCH_ID_TAG: u32 = 2;
/// Maximum size of an encoded watch id with its tag.
const WATCH_ID_BYTES_MAX: usize = 11;

/// The status of a watcher whose next response does not fit into the memory.
const TOO_LONG: Status = Status::from_static(grpc_status::Code::ResourceExhausted, mvcc::watch::TOO_LONG);

/// The result of polling a stream: a response, an error status, or the end of the stream.
type PollMessage = Poll<Option<Result<Message, Status>>>;

/// Maximum number of responses in a row before the requests of the client are read.
const SENT_IN_A_ROW_MAX: usize = 16;

/// Watch/Watch. Runs on the task of the connection, which encodes the events of the hub directly into its output. While
/// the client does not read responses, its requests are not read either.
///
/// Many clients of the JSON gateway ignore `canceled`. Their stream therefore ends with an error if a watcher is canceled
/// or refused for a reason that Go etcd does not have.
pub fn watch(call: Call, messages: Messages) -> impl FnMut(&mut Context<'_>) -> PollMessage + Send + 'static {
    let member = call.member.clone();
    let meter = call.meter.clone();
    let uses_gateway = call.uses_gateway;
    let limit_bytes = crate::rpc::message_limit(&member);
    let mut stream = member.hub().open(meter.memory());
    let audited = call.audited.clone().into_watches();
    let spans = WatchSpans::of(&call.span);
    let must_move = crate::rpc::steps::steer::watch_moves(&call, stream.sender());
    let mut requests =
        Box::pin(handle_requests(call, messages, stream.sender(), audited.clone(), spans.clone()));

    let mut sent_in_a_row = 0;
    let mut end = None;

    move |cx| loop {
        if let Some(status) = end.take() {
            return Poll::Ready(Some(Err(status)));
        }

        let may_send = sent_in_a_row < SENT_IN_A_ROW_MAX;
        if may_send && let Poll::Ready(responses) = stream.poll_next(cx) {
            let Some(Responses { outputs, memory, .. }) = responses else {
                return Poll::Ready(Some(Err(grpc_status::STOPPED)));
            };
            sent_in_a_row += 1;

            if let Some(audited) = &audited {
                outputs.iter().for_each(|output| audited.record_response(output));
            }
            if let Some(spans) = &spans {
                outputs.iter().for_each(|output| spans.record_response(output));
            }
            if uses_gateway {
                end = outputs.iter().find_map(revocation);
            }

            // A stream moves to another member only after a progress notification, from which the client resumes. The
            // revision of its last event may have been compacted long ago.
            let is_progress =
                |output: &WatchOutput| matches!(output.kind, Kind::Progress) && output.watch_id < 0;
            if let Some(must_move) = &must_move
                && outputs.iter().any(is_progress)
                && *must_move.borrow()
            {
                end = Some(grpc_status::SICK);
            }

            let message = encode_outputs(&member, &meter, outputs, limit_bytes).holding(memory);
            return Poll::Ready(Some(Ok(message)));
        }

        sent_in_a_row = 0;
        if let Poll::Ready(ended) = requests.as_mut().poll(cx) {
            return Poll::Ready(ended.err().map(Err));
        }
        if may_send {
            return Poll::Pending;
        }
    }
}

fn revocation(output: &WatchOutput) -> Option<Status> {
    match &output.kind {
        Kind::Revoked(reason) => Some(grpc_status::of_cancel_reason(reason)),
        Kind::TooLong => Some(TOO_LONG),
        _ => None,
    }
}

/// Reads the requests of a stream and triggers its periodic progress notifications. Returns when the stream must end.
async fn handle_requests(
    call: Call,
    messages: Messages,
    sender: WatchSender,
    audited: Option<Arc<Watches>>,
    spans: Option<Arc<WatchSpans>>,
) -> Result<(), Status> {
    let log_error = |status: &Status| crate::rpc::shapes::log_receive_error(&call.member, status, "watch");
    tokio::select! {
        ended = read_requests(&call, messages, &sender, audited.as_deref(), spans.as_deref()) => {
            ended.inspect_err(log_error)
        }
        () = request_progress(&call.member, &sender) => Ok(()),
    }
}

/// Reads requests. After the client has closed its side, responses are still sent.
async fn read_requests(
    call: &Call,
    mut messages: Messages,
    sender: &WatchSender,
    audited: Option<&Watches>,
    spans: Option<&WatchSpans>,
) -> Result<(), Status> {
    let wants_extra_progress = !call.head.fields.contains_key(grpc::NO_EXTRA_PROGRESS);
    loop {
        sender.ready().await;
        let bytes = match messages.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return std::future::pending().await,
            Err(status) if status == grpc_status::CANCELED => return Err(grpc_status::WATCH_CANCELED),
            Err(status) => return Err(status),
        };

        match call.decode_streamed::<pb::WatchRequest>(bytes).await?.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                if let Some(spans) = spans {
                    spans.record_request(&create);
                }
                self::create(call, create, sender, audited).await?;
            }
            Some(RequestUnion::CancelRequest(cancel)) => sender.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                sender.progress();
                if wants_extra_progress {
                    sender.extra_progress();
                }
            }
            None => {}
        }
    }
}

/// Creates a watcher, or sends the reason for a refusal.
async fn create(
    call: &Call,
    create: pb::WatchCreateRequest,
    sender: &WatchSender,
    audited: Option<&Watches>,
) -> Result<(), Status> {
    let refuse = |status: Status| {
        sender.refuse(Refusal::Other(grpc_status::to_cancel_reason(&status)));
        Ok(())
    };

    let key = if create.key.is_empty() { Bytes::from_static(b"\0") } else { create.key.clone() };
    if let Some(audited) = audited
        && let Err(status) =
            audited.wait_unblocked(tokio::time::Instant::now() + call.member.request_timeout()).await
    {
        return if call.uses_gateway { Err(status) } else { refuse(status) };
    }

    let caller = session(call).await;
    if let Some(audited) = audited {
        let user = caller.as_ref().map_or("", |(auth_info, _)| &auth_info.user);
        audited.record_request(&create, user);
    }
    let caller = match caller {
        Ok((_, caller)) => caller,
        Err(status) => return refuse(status),
    };

    let filtered = |kind: FilterType| create.filters.contains(&i32::from(kind));
    let spec = WatchSpec {
        id: create.watch_id,
        no_put: filtered(FilterType::Noput),
        no_delete: filtered(FilterType::Nodelete),
        key,
        end: create.range_end,
        start_revision: create.start_revision,
        prev_kv: create.prev_kv,
        fragment: create.fragment,
        progress_notify: create.progress_notify,
        is_of_lost_history: crate::future_watches::must_cancel(&call.member, create.start_revision).await,
    };
    sender.add(caller, spec);
    Ok(())
}

async fn session(call: &Call) -> Result<(AuthInfo, Session), Status> {
    let (auth_info, of_stream) = call.stream_user().await?;
    let session = match of_stream {
        Some(session) => session,
        None => call.member.store().begin_session(auth_info.identity()).or_status()?,
    };
    Ok((auth_info, session))
}

/// Encodes the outputs of the hub for a stream.
fn encode_outputs(member: &Member, meter: &Meter, outputs: Vec<WatchOutput>, limit_bytes: usize) -> Message {
    let start = Instant::now();
    let outputs = mvcc::watch::merge(outputs);
    let mut batch = Batch::with_capacity(outputs.iter().map(buffer_bytes).sum());
    let mut batches = 0;
    let mut events = 0;
    let mut controls = 0;
    let header = member.bare_header().unwrap_or_default();

    for mut output in outputs {
        let responses = output.response_count();
        match &output.kind {
            Kind::Events { events: sent, .. } => {
                batches += responses;
                events += responses * sent.len();
                meter.count_events(sent, responses);
            }
            Kind::Progress | Kind::Compacted { .. } => batches += responses,
            Kind::TooLong => {
                meter.report(engine::request_limits::RESPONSE_SIZE);
                output.revision = member.store().kv().current_revision();
            }
            Kind::Created | Kind::Refused(_) | Kind::Canceled | Kind::Revoked(_) => controls += responses,
        }

        let header = pb::ResponseHeader { revision: output.revision, ..header };
        encode(header, output, limit_bytes, &mut batch);
    }

    member.stats().observe_watch_responses(start, batches, events, controls);
    Message::Batch(batch)
}

/// Estimates the buffer size for an output, without large events, which are not copied.
fn buffer_bytes(output: &WatchOutput) -> usize {
    const RESPONSE_OVERHEAD_BYTES: usize = 64;
    let copied = |piece: &&Bytes| piece.len() < grpc::message::ZERO_COPY_MIN_BYTES;
    let each = match &output.kind {
        Kind::Events { events, .. } => {
            let events = events.encoded().iter().filter(copied);
            RESPONSE_OVERHEAD_BYTES + events.map(Bytes::len).sum::<usize>()
        }
        _ => RESPONSE_OVERHEAD_BYTES,
    };
    output.response_count() * each
}

/// Encodes the responses for an output.
fn encode(header: pb::ResponseHeader, output: WatchOutput, limit_bytes: usize, batch: &mut Batch) {
    let WatchOutput { watch_id, others, kind, .. } = output;
    let mut response = pb::WatchResponse { header: Some(header), watch_id, ..Default::default() };
    match kind {
        Kind::Events { events, fragment } => {
            let longest = response.encoded_len() + WATCH_ID_BYTES_MAX + events.encoded_len();
            let ids = std::iter::once(watch_id).chain(others);
            if fragment && longest >= limit_bytes {
                ids.for_each(|id| encode_split(&header, id, &events, limit_bytes, batch));
            } else {
                encode_shared(&header, ids, events.encoded(), batch);
            }
            // No connection counts bytes that it shares with another. The hub counts them while the list lives.
            if longest > mvcc::watch::LONG_LIST_BYTES && Arc::strong_count(&events) > 1 {
                batch.hold(events);
            }
            return;
        }
        Kind::Created => response.created = true,
        Kind::Refused(refusal) => {
            response.created = true;
            response.canceled = true;
            response.cancel_reason = refusal.reason().to_owned();
        }
        Kind::Progress => {}
        Kind::Canceled => response.canceled = true,
        Kind::Revoked(reason) => {
            response.canceled = true;
            response.cancel_reason = reason.text.into();
        }
        Kind::TooLong => {
            response.canceled = true;
            response.cancel_reason = TOO_LONG.as_rpc_error();
            // etcd's Go client drops the reason. Only this field makes it report an error, so that its user reads again.
            response.compact_revision = output.revision + 1;
        }
        Kind::Compacted { compact_revision } => {
            response.canceled = true;
            response.compact_revision = compact_revision;
        }
    }
    add(batch, &response, &[]);
}

/// Adds a response for each watcher. The responses differ only in the watch id, so the events are encoded once.
fn encode_shared(
    header: &pb::ResponseHeader,
    ids: impl Iterator<Item = WatchId>,
    events: &[Bytes],
    batch: &mut Batch,
) {
    let mut head = Vec::with_capacity(64);
    encoding::message::encode(HEADER_TAG, header, &mut head);
    let header_len = head.len();
    for id in ids {
        head.truncate(header_len);
        if id != 0 {
            encoding::int64::encode(WATCH_ID_TAG, &id, &mut head);
        }
        batch.add(head.len(), |out| out.extend_from_slice(&head), events);
    }
}

/// Adds the responses for a watcher that accepts fragments. Splits the events if they are too large.
fn encode_split(
    header: &pb::ResponseHeader,
    watch_id: WatchId,
    events: &EventList,
    limit_bytes: usize,
    batch: &mut Batch,
) {
    let mut response = pb::WatchResponse { header: Some(*header), watch_id, ..Default::default() };
    let overhead_bytes = response.encoded_len();
    if overhead_bytes + events.encoded_len() < limit_bytes {
        return add(batch, &response, events.encoded());
    }

    let parts = events.fragments(overhead_bytes, limit_bytes);
    let last = parts.len() - 1;
    for (at, part) in parts.into_iter().enumerate() {
        response.fragment = at < last;
        add(batch, &response, &part);
    }
}

/// Adds a response with encoded events.
fn add(batch: &mut Batch, response: &pb::WatchResponse, events: &[Bytes]) {
    batch.add(response.encoded_len(), |out| response.encode_raw(out), events);
}

/// Requests progress notifications at each interval. The jitter prevents all streams from doing so at the same time.
async fn request_progress(member: &Member, sender: &WatchSender) {
    let jitter = rand::rng().random_range(0.0..0.1);
    let interval = member.config().progress_interval().mul_f64(1.0 + jitter);
    loop {
        tokio::time::sleep(interval).await;
        let start = Instant::now();
        sender.send_periodic_progress();
        member
            .stats()
            .metrics
            .etcd_debugging_server_watch_send_loop_progress_duration_seconds
            .observe_time(start.elapsed());
    }
}
