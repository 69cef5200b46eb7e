//! Lease/LeaseKeepAlive. The requests of a stream that have arrived together are renewed and answered together.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use engine::grpc_status::{OrStatus, Status};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use grpc::frame::{self, Messages};
use grpc::message::{Batch, Message};
use prost::Message as _;
use proto::etcdserverpb as pb;
use replica::Confirmation;
use tokio::time::Instant;

use super::lease;
use crate::leases::{self, BATCH_MAX, KeepAlive, unanswered};
use crate::rpc::Call;
use crate::rpc::steps::fields::{self, Part};
use crate::rpc::steps::steer;
use crate::trace::Span;

/// Maximum number of responses that are encoded at a time.
const RESPONSES_MAX: usize = 512;
/// Size from which no further requests are taken together. A request can be padded with unknown fields.
const REQUESTS_BYTES_MAX: usize = 128 << 10;

/// A request of a stream, its end, or its error.
type Received = Result<Option<Bytes>, Status>;

/// Responses that are ready to be sent.
#[derive(Default)]
struct Renewed {
    /// The header is filled before the renewal, because its revision must not be newer than the state that the renewal has
    /// seen.
    header: Option<pb::ResponseHeader>,
    leases: std::vec::IntoIter<KeepAlive>,
    /// Set if the stream ends after these responses.
    end: Option<Result<(), Status>>,
}

/// Sends a response for each request.
pub fn serve(
    call: Call,
    mut messages: Messages,
) -> impl FnMut(&mut Context<'_>) -> Poll<Option<Result<Message, Status>>> + Send + 'static {
    let mut renewing: Option<BoxFuture<'static, Renewed>> = None;
    let mut renewed = Renewed::default();
    move |cx| {
        let mut responses = Batch::default();
        while responses.len() < RESPONSES_MAX {
            if let Some(lease) = renewed.leases.next() {
                add(&mut responses, renewed.header, lease);
            } else if !responses.is_empty() && (renewing.is_some() || renewed.end.is_some()) {
                // A renewal begins only after these responses are read, so that it is polled to its end.
                break;
            } else if let Some(end) = renewed.end.take() {
                return Poll::Ready(end.err().map(Err));
            } else if let Some(work) = &mut renewing {
                renewed = ready!(work.poll_unpin(cx));
                renewing = None;
            } else if let Poll::Ready(first) = messages.poll_next(cx) {
                if renew_alone(&call, &first, &mut responses).is_none() {
                    renewing = Some(renew_all(call.clone(), take_arrived(first, &mut messages, cx)).boxed());
                }
            } else if responses.is_empty() {
                return Poll::Pending;
            } else {
                break;
            }
        }
        Poll::Ready(Some(Ok(Message::Batch(responses))))
    }
}

/// Adds the response for a lease. Returns `None` if the lease has no TTL yet.
fn add(responses: &mut Batch, header: Option<pb::ResponseHeader>, lease: KeepAlive) -> Option<()> {
    let response = pb::LeaseKeepAliveResponse { header, id: lease.id, ttl: lease.ttl? };
    responses.add(response.encoded_len(), |out| response.encode_raw(out), &[]);
    Some(())
}

/// Renews a lease at once, if this is the only member and no permission has to be checked. Returns `None` if the request
/// must take the general path.
fn renew_alone(call: &Call, received: &Received, responses: &mut Batch) -> Option<()> {
    let member = &call.member;
    let bytes = received.as_ref().ok()?.as_ref()?;
    if !member.leadership().allows_local_reads(member.applied().index())
        || member.store().is_auth_enabled()
        || !fields::is_quick_to_decode(Part::Plain, bytes)
    {
        return None;
    }

    let request: pb::LeaseKeepAliveRequest = frame::decode_streamed(bytes).ok()?;
    let header = member.header();
    let mut lease = KeepAlive::of(request.id);
    leases::renew(member, &mut lease, Confirmation::Applied);
    add(responses, header, lease)?;
    drop(call.span.child(&request));
    Some(())
}

/// Returns `first` and the requests that have arrived with it.
fn take_arrived(first: Received, messages: &mut Messages, cx: &mut Context<'_>) -> Vec<Received> {
    let mut arrived = vec![first];
    let mut bytes = 0;
    while let Some(Ok(Some(last))) = arrived.last() {
        bytes += last.len();
        if arrived.len() == BATCH_MAX || bytes >= REQUESTS_BYTES_MAX {
            break;
        }
        let Poll::Ready(next) = messages.poll_next(cx) else { break };
        arrived.push(next);
    }
    arrived
}

/// Renews the leases up to the first request that ends the stream.
async fn renew_all(call: Call, requests: Vec<Received>) -> Renewed {
    let has_request = matches!(requests.first(), Some(Ok(Some(_))));
    let confirmation = if has_request { call.member.ask_quorum().await } else { Ok(None) };

    let mut permitted = Vec::with_capacity(requests.len());
    let mut end = match check(&call, requests, &mut permitted).await {
        Ok(goes_on) => (!goes_on).then_some(Ok(())),
        Err(status) => Some(Err(status)),
    };
    let (mut leases, _spans): (Vec<KeepAlive>, Vec<Span>) = permitted.into_iter().unzip();

    let renewal = steer::Renewal::begin(&call, leases.first().map(|lease| lease.id));
    let header = call.member.header();
    let result = tokio::select! {
        biased;
        result = async { renew(&call, renewal, &mut leases, confirmation?).await } => result,
        status = steer::renewal_moves(&call, renewal) => Err(status),
    };

    if let Some(failed) = leases.iter().position(|lease| lease.ttl.is_none()) {
        leases.truncate(failed);
        end = Some(result);
    }
    Renewed { header, leases: leases.into_iter(), end }
}

/// Decodes requests and checks their permissions. Returns false if the client has closed the stream.
async fn check(
    call: &Call,
    requests: Vec<Received>,
    permitted: &mut Vec<(KeepAlive, Span)>,
) -> Result<bool, Status> {
    let failed =
        |status: &Status| crate::rpc::shapes::log_receive_error(&call.member, status, "lease-keepalive");
    let mut user = None;
    for received in requests {
        let Some(bytes) = received.inspect_err(failed)? else { return Ok(false) };
        let request: pb::LeaseKeepAliveRequest = call.decode_streamed(bytes).await.inspect_err(failed)?;
        let span = call.span.child(&request);

        let auth_info = match &user {
            Some(auth_info) => auth_info,
            None => user.insert(call.stream_user().await?.0),
        };
        let store = call.member.store();
        store
            .check(auth_info.identity(), |permission| {
                permission.user()?;
                permission.lease_keys_write(request.id)
            })
            .or_status()?;
        permitted.push((KeepAlive::of(request.id), span));
    }
    Ok(true)
}

/// Renews leases on the leader, wherever that is.
async fn renew(
    call: &Call,
    renewal: steer::Renewal,
    leases: &mut [KeepAlive],
    mut confirmation: Option<Confirmation>,
) -> Result<(), Status> {
    let member = &call.member;
    let deadline = Instant::now() + member.request_timeout();
    loop {
        leases::renew_local(member, leases, confirmation.take()).await?;
        if unanswered(leases).next().is_some() {
            let _ = tokio::time::timeout_at(deadline, Box::pin(member.forwarder.renew(leases))).await;
        }
        if unanswered(leases).next().is_none() {
            return Ok(());
        }

        lease::wait_for_retry(member, deadline).await?;
        if let Some(refusal) = steer::refuse_renewal(call, renewal) {
            return Err(refusal);
        }
    }
}
