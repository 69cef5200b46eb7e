//! The KV service: Range, RangeStream, Put, DeleteRange, Txn, Compact.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use engine::grpc_status::{self, OrStatus, Status};
use engine::resources::Budgets;
use engine::stats::Summary;
use engine::thread::background::Cancellation;
use engine::{AuthInfo, Field};
use grpc::memory::{Reservation, Stage};
use grpc::message::{Message, Records, list_len};
use mvcc::{MaybeLazyRange, RangeQuery, RangeResult};
use prost::Message as _;
use prost::encoding::{self, WireType};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use store::permission::PermissionCheck;
use store::{ApplyError, DecodeTxnError, Response};

use crate::audit::AuditedCall;
use crate::member::Member;
use crate::rpc::steps::fields::{self, Part};
use crate::rpc::steps::memory::{NEGLIGIBLE_BYTES, Returned};
use crate::rpc::steps::space::check_quota;
use crate::rpc::steps::{footprint, steer};
use crate::rpc::{Call, KEYS_PER_LOOP_MAX, Sink, frame, send_and_wait};
use crate::trace::{Span, StreamedRange};

/// The result of a range. The records may be read from the store only when they are sent.
struct RangeOutput {
    records: Records,
    count: i64,
    more: bool,
    revision: i64,
    memory: Option<Reservation>,
}

impl From<RangeResult> for RangeOutput {
    fn from(RangeResult { kvs, count, more, revision }: RangeResult) -> RangeOutput {
        RangeOutput { records: kvs.into(), count, more, revision, memory: None }
    }
}

impl RangeOutput {
    fn new(member: &Member, range: MaybeLazyRange) -> RangeOutput {
        match range {
            MaybeLazyRange::InMemory(result) => result.into(),
            MaybeLazyRange::Lazy(range) => {
                let count = range.total();
                let more = range.more();
                let revision = range.revision();
                let records = super::records::of(range, member.stats().refusals.clone());
                RangeOutput { records, count, more, revision, memory: None }
            }
        }
    }
}

/// Maximum size of a response message: Go's `MaxInt32`.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;
/// Estimated memory for the chunk in which lazily read records are sent.
const LAZY_CHUNK_BYTES: usize = 48 << 10;
/// Estimated memory for each record that has not been read yet.
const LAZY_RECORD_BYTES: usize = 4;
/// How often a physical compaction is checked for its end.
const COMPACTION_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// KV/Range.
pub async fn range(call: Call, request: pb::RangeRequest) -> Result<Message, Status> {
    let _span = call.span.child(&request);
    call.meter.set_key(&request.key);
    let _summary = call.summarize_if_slow(&request);

    let start = Instant::now();
    let result = checked_range(&call, &request).await;
    call.member.stats().observe_range(start, result.is_ok());
    call.log_if_slow("read-only range ", &request, result.as_ref(), |RangeOutput { records, .. }| {
        format!("range_response_count:{} size:{}", records.len(), records.encoded_len())
    });

    let mut found = result?;
    let memory = found.memory.take();
    let header = call.member.header_at(found.revision);
    let (head, records, tail) = encode_parts(header, found);
    let len = list_len(&head, &records, &tail);
    check_len(len).inspect_err(|_| call.meter.report(engine::request_limits::RESPONSE_SIZE))?;

    if let Some(turn) = call.meter.turn_to_respond(len, memory_bytes(&records, len)) {
        turn.await;
    }
    Ok(Message::List { head, records, tail }.holding(memory))
}

/// Estimates the memory that a response of `len` bytes takes until it is sent. Lazily read records need only one chunk.
fn memory_bytes(records: &Records, len: usize) -> usize {
    match records {
        Records::InMemory(_) => len,
        Records::Lazy(records) => len.min(LAZY_CHUNK_BYTES) + LAZY_RECORD_BYTES * records.remaining(),
    }
}

/// Rejects messages that are too large for gRPC.
fn check_len(len: usize) -> Result<(), Status> {
    if len > MESSAGE_BYTES_MAX {
        let text = format!("grpc: trying to send message larger than max ({len} vs. {MESSAGE_BYTES_MAX})");
        return Err(Status::new(grpc_status::Code::ResourceExhausted, text));
    }
    Ok(())
}

/// Checks a range request, waits until the read is linearizable, and reads.
async fn checked_range(call: &Call, request: &pb::RangeRequest) -> Result<RangeOutput, Status> {
    let member = &call.member;
    if !request.serializable && member.is_learner() {
        return Err(grpc_status::NOT_FOR_LEARNER);
    }
    store::check::check_range(request).or_status()?;

    if !request.serializable {
        member.linearize().await?;
    }
    let auth_info = call.auth_info().await?;
    member.store().check_range(auth_info.identity(), request).or_status()?;
    let found = read_range(call, store::range::query(request)).await?;

    if auth_info.revision != 0 {
        member.store().check_still_current(auth_info.identity()).or_status()?;
        // The identity from a certificate never has an old auth revision, but may have lost its permission during the read.
        member.store().check_range(auth_info.identity(), request).or_status()?;
    }
    Ok(found)
}

/// Reads a range, and reserves the memory of its response.
async fn read_range(call: &Call, query: RangeQuery) -> Result<RangeOutput, Status> {
    call.member.stats().count_reads(1);
    let mut memory = None;
    if !query.is_streamed() && !call.member.store().kv().is_short(&query, KEYS_PER_LOOP_MAX) {
        let kv = call.member.store().kv().clone();
        let query = query.clone();
        let bytes = Box::pin(call.long_read(move |_| kv.selection_bytes(&query))).await?;
        memory = call.reserve(bytes).await;
    }

    loop {
        let found = select(call, &query).await?;
        let bytes = memory_bytes(&found.records, found.records.encoded_len());
        if memory.is_none() && bytes > NEGLIGIBLE_BYTES {
            memory = call.meter.memory().try_reserve(Stage::Response, bytes);
            if memory.is_none() {
                // A read that waits must hold nothing, so it is repeated afterwards.
                drop(found);
                memory = call.reserve(bytes).await;
                continue;
            }
        }

        // The selection can take much more than its result, and others must not wait for that while the client reads.
        if let Some(large) = memory.as_mut().filter(|memory| memory.bytes() > 2 * bytes) {
            match call.meter.memory().try_reserve(Stage::Response, bytes) {
                Some(small) => *large = small,
                None => large.shrink(bytes),
            }
        }

        call.meter.count_keys(found.count.unsigned_abs().min(query.keys_visited() as u64));
        return Ok(RangeOutput { memory, ..found });
    }
}

/// Selects the records of a range: of a short one on the event loop, of a long one on a background thread.
async fn select(call: &Call, query: &RangeQuery) -> Result<RangeOutput, Status> {
    let kv = call.member.store().kv();
    let found = if kv.is_short(query, KEYS_PER_LOOP_MAX) {
        kv.maybe_lazy_range(query)
    } else {
        let kv = kv.clone();
        let query = query.clone();
        // Box the future of a long read, so that the future of a short read stays small.
        Box::pin(call.long_read(move |_| kv.maybe_lazy_range(&query))).await?
    };
    let found = call.check_range(found, query).await?;
    Ok(RangeOutput::new(&call.member, found))
}

/// Encodes the fields before and after the records of a response.
fn encode_parts(header: Option<pb::ResponseHeader>, found: RangeOutput) -> (Bytes, Records, Bytes) {
    let RangeOutput { records, count, more, .. } = found;
    let head = pb::RangeResponse { header, ..Default::default() }.encode_to_vec();
    let tail = pb::RangeResponse { more, count, ..Default::default() }.encode_to_vec();
    (head.into(), records, tail.into())
}

/// Like [`KEYS_PER_LOOP_MAX`], for a read-only Txn. The limit is lower because a Txn copies the records, each of which
/// may be as large as a request.
const TXN_KEYS_PER_LOOP_MAX: usize = 16;
/// Number of keys in the first chunk of a RangeStream.
const STREAM_CHUNK_FIRST: i64 = 10;
/// Capacity for the key and the length of the field that wraps a RangeResponse.
const FIELD_HEAD_BYTES_MAX: usize = 12;

/// KV/RangeStream: sends a range in chunks of growing size. All are read at the revision of the first.
pub async fn range_stream(call: Call, mut request: pb::RangeRequest, sink: Sink) -> Result<(), Status> {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    // As in etcd, a sort target without a sort order is permitted. The records are then sorted like those of Range.
    let sort = (request.sort_target(), request.sort_order());
    if !matches!(sort, (_, SortOrder::None) | (SortTarget::Key, SortOrder::Ascend)) {
        return Err(grpc_status::RANGE_STREAM_SORT);
    }
    if filters.iter().any(|f| *f != 0) {
        return Err(grpc_status::RANGE_STREAM_FILTER);
    }

    let _span = call.span.child(&StreamedRange(&request));
    let original = request.clone();
    let _summary = call.summarize_if_slow(&original);
    call.meter.set_key(&request.key);
    let caller = call.session().await?;

    let first = checked_range(&call, &pb::RangeRequest { count_only: true, ..request.clone() }).await?;
    let count = first.count;
    let revision = first.revision;
    if request.revision <= 0 {
        request.revision = revision;
    }

    let wanted = if request.limit > 0 { request.limit.min(count) } else { count };
    let mut sent = 0;
    let mut chunk = if request.sort_target == 0 { STREAM_CHUNK_FIRST } else { wanted };
    let target_bytes = usize::try_from(call.member.config().max_request_bytes).unwrap_or(usize::MAX);

    while !request.count_only && sent < wanted {
        // Permissions may have changed since the last chunk.
        call.member.store().check_session(&caller, |permission| permission.range(&request)).or_status()?;
        let limit = chunk.min(wanted - sent);
        let query = RangeQuery { limit, skip_count: true, ..store::range::query(&request) };
        let part = read_range(&call, query).await?;
        let bytes = part.records.encoded_len();

        if let Some(turn) = call.meter.turn_to_respond(bytes, memory_bytes(&part.records, bytes)) {
            turn.await;
        }

        sent += part.records.len() as i64;
        if sent >= wanted {
            let header = call.member.header_at(revision);
            let found = RangeOutput { count, more: count > wanted, revision, ..part };
            return send_and_wait(&sink, stream_message(header, found)?).await;
        }

        // A readable revision fills each chunk to its limit, so there is always a last key.
        let Some(last) = part.records.last_key() else { break };
        request.key = mvcc::key_after(&last);
        send_and_wait(&sink, stream_message(None, RangeOutput { count: 0, more: false, ..part })?).await?;

        if bytes < target_bytes / 2 {
            chunk = chunk.saturating_mul(2);
        } else if bytes > target_bytes * 2 {
            chunk = (chunk / 2).max(1);
        }
    }

    let found = RangeResult { count, revision, ..RangeResult::default() }.into();
    send_and_wait(&sink, stream_message(call.member.header_at(revision), found)?).await
}

/// Encodes a RangeResponse as field 1 of a RangeStreamResponse.
fn stream_message(header: Option<pb::ResponseHeader>, mut found: RangeOutput) -> Result<Message, Status> {
    let memory = found.memory.take();
    let (head, records, tail) = encode_parts(header, found);
    let len = list_len(&head, &records, &tail);
    check_len(len)?;

    let mut wrapped = BytesMut::with_capacity(head.len() + FIELD_HEAD_BYTES_MAX);
    encoding::encode_key(1, WireType::LengthDelimited, &mut wrapped);
    encoding::encode_varint(len as u64, &mut wrapped);
    wrapped.put_slice(&head);
    Ok(Message::List { head: wrapped.freeze(), records, tail }.holding(memory))
}

/// KV/Put.
pub async fn put(call: Call, request: pb::PutRequest) -> Result<Message, Status> {
    let _summary = call.summarize_if_slow(&request);
    call.meter.set_key(&request.key);
    store::check::check_put(&request).or_status()?;
    let span = call.span.child(&request);
    let auth_info = call.auth_info().await?;
    check_quota(&call.member, &auth_info, &request).await?;

    let mut memory = None;
    if request.prev_kv {
        let returned = Returned::by_write(RangeQuery::key(request.key.clone()));
        memory = call.reserve_records(returned, &auth_info, |permission| permission.put(&request)).await?;
    }
    if request.prev_kv || request.ignore_value || request.ignore_lease {
        let reads = |scope| Vec::from_iter(store::txn::read_of_put(&request, scope));
        call.check_reads_of_write(reads, &auth_info, |permission| permission.put(&request)).await?;
    }
    call.check_for_older_members(&auth_info, |permission| permission.put(&request)).await?;

    match call.write(&span, &auth_info, Field::Put, &request, 0).await? {
        Response::Put(mut response) => {
            call.meter.count_keys(1);
            call.member.fill_header(&mut response.header);
            Ok(Message::of(&response).holding(memory))
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

/// KV/DeleteRange.
pub async fn delete_range(call: Call, request: pb::DeleteRangeRequest) -> Result<Message, Status> {
    let _summary = call.summarize_if_slow(&request);
    call.meter.set_key(&request.key);
    store::check::check_delete_range(&request).or_status()?;
    let span = call.span.child(&request);
    let auth_info = call.auth_info().await?;

    let mut memory = None;
    if request.prev_kv {
        let returned = Returned::by_write(RangeQuery::range(request.key.clone(), request.range_end.clone()));
        let check = |permission: &PermissionCheck<'_>| permission.delete_range(&request);
        memory = call.reserve_records(returned, &auth_info, check).await?;
        let reads = |scope| Vec::from_iter(store::txn::read_of_delete(&request, scope));
        call.check_reads_of_write(reads, &auth_info, check).await?;
    }
    call.check_for_older_members(&auth_info, |permission| permission.delete_range(&request)).await?;

    let is_long = footprint::is_long(call.member.store().kv(), &request.key, &request.range_end);
    match call.write(&span, &auth_info, Field::DeleteRange, &request, is_long.into()).await? {
        Response::DeleteRange(mut response) => {
            call.meter.count_keys(response.deleted.unsigned_abs());
            call.member.fill_header(&mut response.header);
            Ok(Message::of(&response).holding(memory))
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

/// KV/Txn.
pub async fn txn(call: Call, bytes: Bytes) -> Result<Message, Status> {
    let request = Arc::new(decode_txn(&call, bytes).await?);
    let _summary = call.summarize_if_slow(&*request);
    call.meter.set_key(footprint::main_key(&request));
    if let Some(refusal) = steer::refusal(&call, &*request) {
        refusal.await?;
    }

    let span = call.span.child(&*request);
    let auth_info = call.auth_info().await?;
    let is_write = !store::check::is_txn_read_only(&request);
    let check = |permission: &PermissionCheck<'_>| permission.txn(&request);
    let memory = call.reserve_records(Returned::by_txn(&request), &auth_info, check).await?;

    let message = if !is_write && store::txn::keys_visited(&request) > TXN_KEYS_PER_LOOP_MAX {
        let result = long_read_only_txn(&call, &auth_info, request.clone()).await;
        call.log_if_slow("read-only txn ", &*request, result.as_ref(), |(_, summary)| summary.clone());
        let (message, _) = result?;
        message
    } else {
        let result = run_txn(&call, &span, &auth_info, &request).await;
        if !is_write {
            call.log_if_slow("read-only txn ", &*request, result.as_ref(), Summary::summary);
        }
        Message::of(&result?)
    };

    let len = message.encoded_len();
    if !is_write && let Some(turn) = call.meter.turn_to_respond(len, len) {
        turn.await;
    }
    Ok(message.holding(memory))
}

/// Decodes and checks a Txn, on a background thread if that takes long. Frees the receive buffer.
async fn decode_txn(call: &Call, bytes: Bytes) -> Result<pb::TxnRequest, Status> {
    if fields::is_quick_to_decode(Part::Txn, &bytes) {
        return checked_txn(&call.member, &call.audited, &bytes);
    }
    let member = call.member.clone();
    let audited = call.audited.clone();
    Box::pin(call.long_read(move |_| checked_txn(&member, &audited, &bytes))).await?
}

/// Decodes and checks a Txn. If it is nested too deeply to be decoded, it also exceeds every reasonable
/// `--max-txn-ops`.
fn checked_txn(member: &Member, audited: &AuditedCall, bytes: &Bytes) -> Result<pb::TxnRequest, Status> {
    let request = store::decode_txn(bytes).map_err(|reason| match reason {
        DecodeTxnError::TooDeep => engine::grpc_status::TOO_MANY_OPS,
        DecodeTxnError::Malformed(reason) => frame::malformed(reason),
    })?;

    let max_ops = usize::try_from(member.config().max_txn_ops).unwrap_or(usize::MAX);
    let checked = store::check::check_txn(&request, max_ops);
    // Do not describe requests with too many operations, because the audit record would be larger than the request.
    if !matches!(checked, Err(store::ApplyError::TooManyOps)) {
        audited.describe(&request);
    }
    checked.or_status()?;
    Ok(request)
}

/// Runs a read-only Txn that visits many keys, on a background thread. Returns the response and its summary.
async fn long_read_only_txn(
    call: &Call,
    auth_info: &AuthInfo,
    request: Arc<pb::TxnRequest>,
) -> Result<(Message, String), Status> {
    let member = call.member.clone();
    if !store::check::is_txn_serializable(&request) {
        member.linearize().await?;
    }
    member.store().check(auth_info.identity(), |permission| permission.txn(&request)).or_status()?;

    let reader = auth_info.clone();
    let txn = request.clone();
    let read = move |cancellation: &Cancellation| {
        let mut response = execute_read_only(&member, &txn, || cancellation.is_canceled())?;
        member.store().check(reader.identity(), |permission| permission.txn(&txn))?;
        member.fill_header(&mut response.header);
        let message = check_len(response.encoded_len()).map(|()| Message::of(&response));
        Ok((message, footprint::keys(&response), response.summary()))
    };

    let (message, keys, summary) = match call.long_read(read).await? {
        Ok(found) => found,
        Err(error) => return Err(call.read_only_txn_failed(error, &request).await),
    };
    let message = message?;
    call.meter.count_keys(keys);
    if auth_info.revision != 0 {
        call.member.store().check_still_current(auth_info.identity()).or_status()?;
    }
    Ok((message, summary))
}

/// Executes a read-only Txn, and counts its reads.
fn execute_read_only(
    member: &Member,
    request: &pb::TxnRequest,
    is_canceled: impl Fn() -> bool,
) -> Result<pb::TxnResponse, ApplyError> {
    let start = Instant::now();
    let reads = Cell::new(0);
    let response_bytes = Budgets::new(member.config()).txn_response;
    let response = store::txn::execute_read_only(member.store().kv(), request, response_bytes, || {
        reads.set(reads.get() + 1);
        is_canceled()
    });
    member.stats().count_reads(reads.get());
    member.stats().observe_read_only_txn(start, response.is_ok());
    response
}

/// Runs a checked Txn. Only a Txn that writes is proposed to Raft.
pub async fn run_txn(
    call: &Call,
    span: &Span,
    auth_info: &AuthInfo,
    request: &pb::TxnRequest,
) -> Result<pb::TxnResponse, Status> {
    let member = &*call.member;
    if store::check::is_txn_read_only(request) {
        if !store::check::is_txn_serializable(request) {
            member.linearize().await?;
        }
        member.store().check(auth_info.identity(), |permission| permission.txn(request)).or_status()?;

        let mut response = match execute_read_only(member, request, || false) {
            Ok(response) => response,
            Err(error) => return Err(call.read_only_txn_failed(error, request).await),
        };

        if auth_info.revision != 0 {
            member.store().check_still_current(auth_info.identity()).or_status()?;
            member.store().check(auth_info.identity(), |permission| permission.txn(request)).or_status()?;
        }

        member.fill_header(&mut response.header);
        call.meter.count_keys(footprint::keys(&response));
        return Ok(response);
    }

    check_quota(member, auth_info, request).await?;
    call.check_space_for_older_members(request).await?;
    let reads = |scope| store::txn::possible_reads(request, scope);
    call.check_reads_of_write(reads, auth_info, |permission| permission.txn(request)).await?;
    call.check_for_older_members(auth_info, |permission| permission.txn_for_older_members(request)).await?;
    call.check_revisions_for_older_members(request).await?;

    let long_ranges = footprint::long_ranges(member.store().kv(), request);
    match call.write(span, auth_info, Field::Txn, request, long_ranges).await? {
        Response::Txn(mut response) => {
            call.meter.count_keys(footprint::keys(&response));
            member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

/// KV/Compact.
pub async fn compact(call: Call, request: pb::CompactionRequest) -> Result<pb::CompactionResponse, Status> {
    let auth_info = call.require_admin().await?;
    let span = call.span.child(&request);
    match call.member.propose_in(&span, &auth_info, Field::Compaction, &request).await? {
        Response::Compaction { mut response, physical, revision } => {
            if physical {
                wait_for_physical_compaction(&call.member, revision).await?;
            }
            call.member.fill_header(&mut response.header);
            Ok(response)
        }
        _ => Err(grpc_status::UNEXPECTED_RESULT),
    }
}

/// Waits until the records of a compaction are deleted and committed to disk.
async fn wait_for_physical_compaction(member: &Member, revision: i64) -> Result<(), Status> {
    while member.store().compaction_done() < revision {
        if member.stats().is_compaction_postponed.load(std::sync::atomic::Ordering::Relaxed) {
            return Err(Status::unknown(
                "the compaction is accepted, but there is no space left on device to finish it: free some disk space, or wait if a snapshot is being saved",
            ));
        }
        tokio::select! {
            () = tokio::time::sleep(COMPACTION_POLL_INTERVAL) => {}
            () = member.wait_stopping() => return Err(grpc_status::STOPPED),
        }
    }
    member.flush().await
}
