//! Reads the JSON objects of a request body, and converts them to gRPC messages.

use std::sync::Arc;

use bytes::Bytes;
use engine::grpc_status::{self, Code, Status};
use engine::request_limits;
use futures_util::{StreamExt as _, stream};
use grpc::listener::{Client, Remote};
use grpc::memory::{Account, Reservation, Stage};
use grpc::request_body::RequestBody;
use proto::methods::{Kind, Method};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::json::{self, Ignored, Splitter};
use crate::member::Member;
use crate::rpc;

/// A JSON object may be this many times as long as a gRPC message. Base64 needs a third more; the rest is for names and
/// indentation.
const JSON_BYTES_PER_MESSAGE_BYTE: usize = 4;
/// A longer object reserves its memory before the rest of it is read, and is converted on a background thread.
const INLINE_BYTES_MAX: usize = 32 * 1024;
/// Reading more of a body takes one of the few large windows of HTTP/2, which a request must not hold while it waits.
const UNANNOUNCED_BYTES_MAX: usize = 8 * 1024;
/// An empty gRPC message, which consists of its frame header.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

const STALLED: Status = Status::from_static(
    Code::DeadlineExceeded,
    "the rest of the request body did not arrive; check its Content-Length",
);
const NO_WATCH_REQUEST: Status = Status::from_static(
    Code::InvalidArgument,
    r#"the request body is empty; send {"create_request":{"key":"<base64>"}}"#,
);

const TOO_MANY_WAITING: Status = Status::from_static(
    Code::ResourceExhausted,
    "too many JSON requests are waiting; send fewer at a time, or raise --max-concurrent-streams",
);

/// The input of a gRPC call.
pub struct Input {
    /// The gRPC messages.
    pub messages: RequestBody,
    /// Receives the error if a later request of a stream is refused.
    pub refusal: Option<oneshot::Receiver<Status>>,
    /// The memory of the first request, to be held until the call has begun.
    pub memory: Option<RequestMemory>,
}

/// The memory of a complete request.
pub struct RequestMemory {
    pub long: Option<Reservation>,
    /// A short request arrives before it can be made to wait, so it only counts against the limit of waiting requests.
    _short: Option<OwnedSemaphorePermit>,
}

/// The requests of one call.
pub struct Requests {
    member: Arc<Member>,
    method: Method,
    body: RequestBody,
    remote: Remote,
    splitter: Splitter,
    account: Account,
    /// The memory is reserved once this much of an object has arrived.
    reserves_at_bytes: usize,
    /// No object of the body is longer.
    object_bytes_max: usize,
}

type LaterRequests = (Requests, oneshot::Sender<Status>);

impl Requests {
    /// `length` is the length of the body, if the client has announced it.
    pub fn new(
        member: &Arc<Member>,
        method: Method,
        body: RequestBody,
        length: Option<usize>,
        client: &Client,
    ) -> Requests {
        let limit = rpc::message_limit(member).saturating_mul(JSON_BYTES_PER_MESSAGE_BYTE);
        Requests {
            member: member.clone(),
            method,
            body,
            remote: client.remote,
            splitter: Splitter::new(limit),
            account: client.memory.clone(),
            reserves_at_bytes: match length {
                Some(..=INLINE_BYTES_MAX) => usize::MAX,
                Some(_) => 0,
                None => UNANNOUNCED_BYTES_MAX,
            },
            object_bytes_max: length.unwrap_or(limit).min(limit),
        }
    }

    /// Waits for the first request. Stores its unknown names in `ignored`.
    pub async fn into_input(mut self, ignored: &mut Ignored) -> Result<Input, Status> {
        let (first, memory) = match self.next().await? {
            Some((request, memory)) => {
                *ignored = request.ignored;
                (Some(request.frame), Some(memory))
            }
            None if self.method == Method::Watch => return Err(NO_WATCH_REQUEST),
            None => (None, None),
        };

        if self.is_stream() {
            let (sender, receiver) = oneshot::channel();
            let messages =
                stream::iter(first).chain(stream::unfold((self, sender), Requests::next_of_stream));
            return Ok(Input {
                messages: RequestBody::Other(Box::new(messages.boxed())),
                refusal: Some(receiver),
                memory,
            });
        }

        // As in Go, only the first object counts, and an empty body stands for `{}`.
        Ok(Input {
            messages: RequestBody::Full(first.unwrap_or(Bytes::from_static(EMPTY_MESSAGE))),
            refusal: None,
            memory,
        })
    }

    /// Frees the memory of an incomplete request.
    fn into_body(self) -> RequestBody {
        self.body
    }

    fn admit_short(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Status> {
        let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        let permit = self.member.gateway.waiting_kib.clone().try_acquire_many_owned(kib);
        permit.inspect_err(|_| self.report(request_limits::WAITING_JSON)).map_err(|_| TOO_MANY_WAITING)
    }

    fn report(&self, limit: grpc::refusals::Limit) {
        self.member.stats().refusals.add(limit, Some(self.remote));
    }

    fn is_stream(&self) -> bool {
        self.method.info().kind == Kind::BidiStream
    }

    /// Returns a further message of a stream. As in Go, invalid JSON ends the requests without an error.
    async fn next_of_stream((mut requests, refuse): LaterRequests) -> Option<(Bytes, LaterRequests)> {
        match requests.next().await {
            Ok(request) => return Some((request?.0.frame, (requests, refuse))),
            // The call may have ended.
            Err(status) if status.code != Code::InvalidArgument => _ = refuse.send(status),
            // A watch goes on. Its connection only notices that the client has left if the body is read.
            Err(_) if requests.method == Method::Watch => requests.into_body().discard().await,
            Err(_) => {}
        }
        None
    }

    async fn next(&mut self) -> Result<Option<(json::Request, RequestMemory)>, Status> {
        let mut long: Option<Reservation> = None;
        let mut received_bytes = 0;
        let object = loop {
            let object = self.splitter.next_object();
            if matches!(object, Err(json::Error::TooLong(_))) {
                self.report(request_limits::REQUEST_SIZE);
            }
            if let Some(object) = object.map_err(refusal)? {
                break object;
            }

            let is_within_object = self.splitter.is_within_object();
            if !is_within_object {
                self.body.release_capacity();
            }

            // A stream is not polled while its client does not read, so it must not wait in a queue with others.
            if received_bytes >= self.reserves_at_bytes && long.is_none() && !self.is_stream() {
                let memory = self.account.reserve(Stage::Request, self.object_bytes_max).await;
                long.insert(memory).set_awaits_client(true);
            }
            let is_between_requests = self.is_stream() && !is_within_object;
            let data = match is_between_requests || self.body.may_lack_window() {
                true => self.body.data().await,
                false => tokio::time::timeout(self.member.request_timeout(), self.body.data())
                    .await
                    .inspect_err(|_| self.report(grpc::refusals::SILENT_CLIENT))
                    .map_err(|_| STALLED)?,
            };

            match data {
                Ok(Some(data)) => {
                    received_bytes += data.len();
                    self.splitter.push(&data);
                }
                Ok(None) => return self.splitter.finish().map(|()| None).map_err(refusal),
                Err(_) => return Err(Status::from_static(Code::InvalidArgument, "unexpected EOF")),
            }
        };

        if let Some(memory) = &mut long {
            memory.set_awaits_client(false);
            memory.shrink(object.len());
        }
        let short = if long.is_none() { Some(self.admit_short(object.len())?) } else { None };
        let memory = RequestMemory { long, _short: short };

        let method = self.method;
        let request = if object.len() <= INLINE_BYTES_MAX {
            json::request(method, &object)
        } else {
            let background = self.member.background();
            let convert = move |_: &_| json::request(method, &object);
            Box::pin(background.run_for(Some(self.remote), &background.reads, convert))
                .await
                .ok_or(grpc_status::STOPPED)?
        };

        self.body.release_capacity();
        Ok(Some((request.map_err(refusal)?, memory)))
    }
}

fn refusal(error: json::Error) -> Status {
    match error {
        json::Error::Invalid(text) => Status::new(Code::InvalidArgument, text),
        json::Error::TooLong(_) => Status::new(Code::ResourceExhausted, error.to_string()),
        // Only txns can be nested, and gRPC gives this error for them.
        json::Error::TooDeep => engine::grpc_status::TOO_MANY_OPS,
    }
}
