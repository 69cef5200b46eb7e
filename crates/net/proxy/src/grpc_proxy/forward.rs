//! Forwards all calls but watches. Nothing is cached: each call reaches a member, with the credentials of its client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use grpc::frame::Messages;
use grpc::message::Message;
use grpc::response_body::{Body, StreamResponse};
use grpc::status::{Code, Status};
use proto::methods::Method;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::budget::Charge;
use super::call::{Call, TOO_MANY_CALLS};
use super::observer::Observer;
use super::renewals::Renewals;
use super::upstream::{Responses, SMALL_RESPONSE_BYTES};
use super::{members, ordering};

/// Estimated memory of a call without its request and metadata.
const CALL_BYTES: usize = SMALL_RESPONSE_BYTES + (8 << 10);
/// Time that a snapshot or a streamed range waits for a permit.
const DOWNLOAD_WAIT_MAX: Duration = Duration::from_secs(10);

/// Charges a call. Its request exists twice: as received, and with a frame header for the member.
pub fn charge(proxy: &super::Proxy, request_bytes: usize) -> Result<Charge, Status> {
    proxy.budgets.calls.try_charge(CALL_BYTES + 2 * request_bytes).ok_or(TOO_MANY_CALLS)
}

fn metadata_bytes(call: &Call) -> usize {
    call.metadata.values().map(|value| value.len()).sum()
}

/// Returns the only request of a call, within the namespace.
async fn receive(call: &Call, mut messages: Messages) -> Result<(Bytes, Charge), Status> {
    let request = std::future::poll_fn(|cx| messages.poll_one(cx)).await?;
    // The copy does not keep the read buffer of the connection while the call waits.
    let request = call.proxy.namespace.request(call.method, Bytes::copy_from_slice(&request))?;
    let charge = charge(&call.proxy, request.len() + metadata_bytes(call))?;
    Ok((request, charge))
}

pub async fn unary(mut call: Call, messages: Messages) -> StreamResponse {
    match call.in_time(exchange(&call, messages)).await {
        Ok(response) => {
            call.end(Code::Ok);
            StreamResponse::Body(Body::unary(Message::Encoded(response)))
        }
        Err(status) => call.fail(status),
    }
}

async fn exchange(call: &Call, messages: Messages) -> Result<Bytes, Status> {
    let proxy = &call.proxy;
    let method = call.method;
    let (request, _charge) = receive(call, messages).await?;

    let metadata = call.metadata_with_timeout();
    if method == Method::ClusterMemberList && !proxy.identity.url.is_empty() {
        return Box::pin(members::list(proxy, &metadata)).await;
    }

    let ordering = proxy.ordering.as_ref().map(|ordering| (ordering, ordering.revision()));
    let mut response = proxy.upstream.unary(method, &metadata, &request).await?;
    if let Some((ordering, before)) = ordering
        && ordering.observe(method, &response).is_some_and(|revision| revision < before)
        && let Some(request) = ordering::linearizable(method, &request)
    {
        drop(response);
        response = Box::pin(proxy.upstream.unary(method, &metadata, &request)).await?;
        ordering.observe(method, &response);
    }
    proxy.namespace.response(method, response)
}

/// Forwards a call with one request and a stream of responses.
pub async fn server_stream(call: Call, messages: Messages) -> StreamResponse {
    let proxy = &call.proxy;
    let open = async {
        let (mut request, charge) = receive(&call, messages).await?;

        let permit = match call.method {
            Method::MaintenanceSnapshot | Method::KvRangeStream => {
                let acquired = timeout(DOWNLOAD_WAIT_MAX, proxy.downloads.clone().acquire_owned()).await;
                if acquired.is_err() {
                    proxy.budgets.refusals.add(super::budget::EXHAUSTED, None);
                }
                Some(acquired.ok().and_then(Result::ok).ok_or(TOO_MANY_CALLS)?)
            }
            _ => None,
        };

        if proxy.ordering.is_some() {
            // The revision of a streamed range is only known after its keys were sent.
            request = ordering::linearizable(call.method, &request).unwrap_or(request);
        }

        let (_, responses) =
            proxy.upstream.open(call.method, &call.metadata_with_timeout(), &request).await?;
        let source = match permit {
            Some(permit) => Source::Download { responses: Box::new(responses), _permit: permit },
            None => Source::Observer(Observer::start(responses, proxy.budgets.windows.clone())),
        };
        Ok(Stream { source, _charge: charge })
    };

    let opened = call.in_time(open).await;
    respond(call, opened)
}

/// Forwards Lease/LeaseKeepAlive.
pub async fn keep_alive(mut call: Call, messages: Messages) -> StreamResponse {
    let open = async {
        let charge = charge(&call.proxy, metadata_bytes(&call))?;
        let renewals = Renewals::open(&call, messages).await?;
        Ok(renewals.map(|renewals| Stream { source: Source::Renewals(Box::new(renewals)), _charge: charge }))
    };
    let opened = call.in_time(open).await.transpose();
    let Some(opened) = opened else {
        call.end(Code::Ok);
        return StreamResponse::Body(Body::from_poll_fn(|_| None.into(), Arc::new(())));
    };
    respond(call, opened)
}

/// An open call to a member.
struct Stream {
    source: Source,
    _charge: Charge,
}

enum Source {
    Download { responses: Box<Responses>, _permit: OwnedSemaphorePermit },
    Observer(Observer),
    Renewals(Box<Renewals>),
}

impl Stream {
    async fn next(&mut self, call: &Call) -> Result<Option<Bytes>, Status> {
        match &mut self.source {
            Source::Download { responses, .. } => responses.next().await,
            Source::Observer(observer) => observer.next().await,
            Source::Renewals(renewals) => renewals.next(call).await,
        }
    }
}

/// Returns a body that reads the stream only as fast as the client reads. Dropping it cancels the call.
fn respond(call: Call, opened: Result<Stream, Status>) -> StreamResponse {
    let stream = match opened {
        Ok(stream) => stream,
        Err(status) => return call.fail(status),
    };

    // An observer gets its headers at once, as from the member, because the first leader may be elected much later.
    let headers = matches!(stream.source, Source::Observer(_)).then(|| Ok(Message::none()));
    let messages = futures_util::stream::unfold((call, stream), |(mut call, mut stream)| async move {
        let next = call.in_time(stream.next(&call)).await.transpose();
        let next = next.map(|bytes| call.proxy.namespace.response(call.method, bytes?).map(Message::Encoded));
        match &next {
            Some(Ok(_)) => {}
            Some(Err(status)) => call.end(status.code),
            None => call.end(Code::Ok),
        }
        Some((next?, (call, stream)))
    });

    let mut messages = Box::pin(futures_util::stream::iter(headers).chain(messages));
    StreamResponse::Body(Body::from_poll_fn(move |cx| messages.poll_next_unpin(cx), Arc::new(())))
}
