//! Reads the JSON objects of a request body, and converts them to gRPC messages.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::status::{self, Code, Status};
use futures_util::{StreamExt as _, stream};
use grpc::listener::Remote;
use grpc::request_body::RequestBody;
use json::{Ignored, Splitter};
use proto::methods::{Kind, Method};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::member::Member;
use crate::rpc;

/// A JSON object may be this many times as long as a gRPC message. Base64 needs a third more; the rest is for names and
/// indentation.
const JSON_BYTES_PER_MESSAGE_BYTE: usize = 4;
/// No request counts more than this, so that each fits into the budget whatever `--max-request-bytes` is.
const REQUEST_KIB_MAX: u32 = 64 * 1024;
/// Longer objects are converted on a background thread.
const INLINE_BYTES_MAX: usize = 32 * 1024;
/// Time for which the rest of a body is discarded before the response. Many clients cannot read a response while they
/// send, and see a reset if the connection is closed with unread data.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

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
    pub memory: Option<OwnedSemaphorePermit>,
}

/// The requests of one call.
pub struct Requests {
    member: Arc<Member>,
    method: Method,
    body: RequestBody,
    remote: Remote,
    splitter: Splitter,
}

type LaterRequests = (Requests, oneshot::Sender<Status>);

impl Requests {
    /// `remote` is the client.
    pub fn new(member: &Arc<Member>, method: Method, body: RequestBody, remote: Remote) -> Requests {
        let splitter = Splitter::new(rpc::message_limit(member).saturating_mul(JSON_BYTES_PER_MESSAGE_BYTE));
        Requests { member: member.clone(), method, body, remote, splitter }
    }

    /// Waits for the first request. Stores its unknown names in `ignored`.
    pub async fn into_input(mut self, ignored: &mut Ignored) -> Result<Input, Status> {
        let (first, memory) = match self.next().await {
            Ok(Some((request, memory))) => {
                *ignored = request.ignored;
                (Some(request.frame), Some(memory))
            }
            Ok(None) if self.method == Method::Watch => return Err(NO_WATCH_REQUEST),
            Ok(None) => (None, None),
            Err(status) => {
                discard(self.into_body()).await;
                return Err(status);
            }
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
        discard(self.into_body()).await;
        Ok(Input {
            messages: RequestBody::Full(first.unwrap_or(Bytes::from_static(&[0; 5]))),
            refusal: None,
            memory,
        })
    }

    /// Frees the memory of an incomplete request.
    fn into_body(self) -> RequestBody {
        self.body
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
            Err(_) if requests.method == Method::Watch => discard_all(requests.into_body()).await,
            Err(_) => {}
        }
        None
    }

    async fn next(&mut self) -> Result<Option<(json::Request, OwnedSemaphorePermit)>, Status> {
        let object = loop {
            if let Some(object) = self.splitter.next_object().map_err(refusal)? {
                break object;
            }
            let is_within_object = self.splitter.is_within_object();
            if !is_within_object {
                self.body.release_capacity();
            }
            let data = match self.is_stream() && !is_within_object || self.body.may_lack_window() {
                true => self.body.data().await,
                false => tokio::time::timeout(self.member.request_timeout(), self.body.data())
                    .await
                    .map_err(|_| STALLED)?,
            };
            match data {
                Ok(Some(data)) => self.splitter.push(&data),
                Ok(None) => return self.splitter.finish().map(|()| None).map_err(refusal),
                Err(_) => return Err(Status::from_static(Code::InvalidArgument, "unexpected EOF")),
            }
        };
        let kib = u32::try_from(object.len().div_ceil(1024)).unwrap_or(u32::MAX);
        let memory = self.member.gateway.waiting_kib.clone().try_acquire_many_owned(kib.min(REQUEST_KIB_MAX));
        let (method, memory) = (self.method, memory.map_err(|_| TOO_MANY_WAITING)?);
        let request = if object.len() <= INLINE_BYTES_MAX {
            json::request(method, &object)
        } else {
            let (background, convert) =
                (self.member.background(), move |_: &_| json::request(method, &object));
            Box::pin(background.run_for(Some(self.remote), &background.reads, convert))
                .await
                .ok_or(status::STOPPED)?
        };
        self.body.release_capacity();
        Ok(Some((request.map_err(refusal)?, memory)))
    }
}

/// Discards the rest of a body before a response, for a limited time.
pub async fn discard(body: RequestBody) {
    let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard_all(body)).await;
}

async fn discard_all(mut body: RequestBody) {
    loop {
        body.release_capacity();
        if !matches!(body.data().await, Ok(Some(_))) {
            return;
        }
    }
}

fn refusal(error: json::Error) -> Status {
    match error {
        json::Error::Invalid(text) => Status::new(Code::InvalidArgument, text),
        json::Error::TooLong(_) => Status::new(Code::ResourceExhausted, error.to_string()),
        // Only txns can be nested, and gRPC gives this error for them.
        json::Error::TooDeep => engine::status::TOO_MANY_OPS,
    }
}
