//! Calls to the members, as messages. Applies the size limits and the budget for responses.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use client::relay::{self, Link, Relay};
use grpc::message::{FRAME_HEADER_BYTES, put_frame_header};
use grpc::status::{Code, Status};
use http::{HeaderMap, HeaderValue};
use prost::Message;
use proto::etcdserverpb::RangeRequest;
use proto::methods::{Kind, Method};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

use super::budget::{Budget, Charge};

/// Responses up to this size are part of the fixed cost of a call, and are never refused.
pub const SMALL_RESPONSE_BYTES: usize = 8 << 10;
/// `grpc-timeout` has at most eight digits.
const TIMEOUT_AMOUNT_MAX: u128 = 99_999_999;
/// The key that health checks read, as in etcd.
pub const HEALTH_KEY: &str = "a";
/// Interval and timeout of the checks of a member that only serves earlier streams. An election takes less time.
const PROBE_TIME: Duration = Duration::from_secs(3);

/// The error for clients with `hasleader`.
pub const NO_LEADER: &str = "etcdserver: no leader";
pub const STUCK: Status =
    Status::from_static(Code::Unavailable, "grpc-proxy: the member does not answer; try again");
const NO_MEMORY: Status =
    Status::from_static(Code::Unavailable, "grpc-proxy: too many large responses at the same time");
pub const MALFORMED: Status =
    Status::from_static(Code::Internal, "grpc-proxy: malformed response of a member");

/// The members.
pub struct Upstream {
    pub relay: Relay,
    pub send_bytes_max: usize,
    pub recv_bytes_max: usize,
    pub budget: Budget,
    /// Notified when a call has ended before the member answered.
    pub unanswered: Notify,
    /// Changes when the proxy has left a member that does not answer.
    pub left_stuck_member: watch::Sender<()>,
}

/// Notifies [`Upstream::unanswered`] when it is dropped, unless the reference has been removed.
struct Unanswered<'a>(Option<&'a Notify>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if let Some(unanswered) = self.0 {
            unanswered.notify_one();
        }
    }
}

/// The sending side of a call. Dropping it closes that side.
pub struct Requests(Option<mpsc::Sender<Bytes>>);

/// The receiving side of a call.
pub struct Responses {
    source: relay::Responses,
    /// Received bytes that are not yet in `partial`.
    chunk: Bytes,
    /// The beginning of the next frame header, or of the next message if `expected` is set.
    partial: Vec<u8>,
    /// The length of the next message, and its charge.
    expected: Option<(usize, Option<Charge>)>,
    bytes_max: usize,
    budget: Budget,
}

impl Upstream {
    /// Starts a call with its first request.
    pub async fn open(
        &self,
        method: Method,
        metadata: &HeaderMap,
        first: &[u8],
    ) -> Result<(Requests, Responses), Status> {
        if first.len() > self.send_bytes_max {
            let text = format!(
                "trying to send message larger than max ({} vs. {})",
                first.len(),
                self.send_bytes_max
            );
            return Err(Status::new(Code::ResourceExhausted, text));
        }

        let info = method.info();
        let mut unanswered = Unanswered(Some(&self.unanswered));
        let call = self.relay.call(info.path, metadata, framed(first), info.kind == Kind::BidiStream).await;
        let call = call.map_err(|status| convert(status.code().into(), status.message()));
        let has_timed_out = call.as_ref().is_err_and(|status| status.code == Code::DeadlineExceeded);
        if !has_timed_out {
            unanswered.0.take();
        }

        let (sender, source) = call?;
        let responses = Responses {
            source,
            chunk: Bytes::new(),
            partial: Vec::new(),
            expected: None,
            bytes_max: self.recv_bytes_max,
            budget: self.budget.clone(),
        };
        Ok((Requests(sender), responses))
    }

    /// Makes a call with one request and one response.
    pub async fn unary(&self, method: Method, metadata: &HeaderMap, request: &[u8]) -> Result<Bytes, Status> {
        let (_, mut responses) = self.open(method, metadata, request).await?;
        let response = responses.next().await?.ok_or(MALFORMED)?;
        let _charge = self.budget.charge(response.len());
        responses.next().await?.map_or(Ok(response), |_| Err(MALFORMED))
    }

    /// Returns when the member of `link` gets no new calls, which would reveal its failure, and does not answer a read.
    pub async fn wait_stuck(&self, link: Link) {
        let request = framed(&health_request().encode_to_vec());
        loop {
            tokio::time::sleep(PROBE_TIME).await;
            let probe = link.probe(Method::KvRange.info().path, request.clone());
            if !self.relay.is_current(&link) && tokio::time::timeout(PROBE_TIME, probe).await.is_err() {
                return;
            }
        }
    }

    /// Makes a call for the proxy itself, which has no credentials.
    pub async fn own_call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<R, Status> {
        let metadata = HeaderMap::new();
        let request = request.encode_to_vec();
        let response = tokio::time::timeout(timeout, self.unary(method, &metadata, &request)).await;
        decode(response.map_err(|_| grpc::status::DEADLINE)??)
    }
}

/// Returns a linearizable read that is cheap for a member.
pub fn health_request() -> RangeRequest {
    RangeRequest { count_only: true, ..client::range::key(HEALTH_KEY) }
}

/// Decodes the response of a member.
pub fn decode<R: Message + Default>(response: Bytes) -> Result<R, Status> {
    R::decode(response).map_err(|_| MALFORMED)
}

/// Adds the time that remains until `deadline` to the metadata of a call.
pub fn set_timeout(metadata: &mut HeaderMap, deadline: Instant) {
    let millis = deadline.saturating_duration_since(Instant::now()).as_millis() + 1;
    let text = match millis <= TIMEOUT_AMOUNT_MAX {
        true => format!("{millis}m"),
        false => format!("{}S", millis.div_ceil(1000).min(TIMEOUT_AMOUNT_MAX)),
    };
    if let Ok(value) = HeaderValue::try_from(text) {
        metadata.insert("grpc-timeout", value);
    }
}

fn framed(message: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + message.len());
    put_frame_header(&mut out, message.len());
    out.put_slice(message);
    out.into()
}

fn convert(code: i32, message: &str) -> Status {
    Status::new(Code::from_number(code), message)
}

impl Requests {
    /// Closes the sending side.
    pub fn close(&mut self) {
        self.0 = None;
    }

    /// Waits for space in the queue. If the call has ended, its responses have the reason.
    pub async fn send(&self, request: &impl Message) {
        if let Some(sender) = &self.0 {
            let _ = sender.send(framed(&request.encode_to_vec())).await;
        }
    }
}

impl Responses {
    pub fn link(&self) -> Link {
        self.source.link()
    }

    /// Returns the next message, or `None` after the status OK. No data is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let wanted = self.expected.as_ref().map_or(FRAME_HEADER_BYTES, |(len, _)| *len);
            let taken = (wanted - self.partial.len()).min(self.chunk.len());
            self.partial.extend_from_slice(&self.chunk.split_to(taken));
            if self.partial.len() == wanted {
                let complete = std::mem::take(&mut self.partial);
                if self.expected.take().is_some() {
                    return Ok(Some(complete.into()));
                }
                self.begin_message(&complete)?;
                continue;
            }

            // An idle call must not keep the read buffer of the connection.
            self.chunk = Bytes::new();
            let data = self.source.data().await;
            match data.map_err(|status| convert(status.code().into(), status.message()))? {
                Some(chunk) => self.chunk = chunk,
                None if self.partial.is_empty() && self.expected.is_none() => return Ok(None),
                None => return Err(MALFORMED),
            }
        }
    }

    fn begin_message(&mut self, mut frame_header: &[u8]) -> Result<(), Status> {
        let flags = frame_header.get_u8();
        let len = frame_header.get_u32() as usize;
        if flags != 0 {
            return Err(MALFORMED);
        }
        if len > self.bytes_max {
            let text = format!("grpc: received message larger than max ({len} vs. {})", self.bytes_max);
            return Err(Status::new(Code::ResourceExhausted, text));
        }

        let charge = (len > SMALL_RESPONSE_BYTES).then(|| self.budget.try_charge(len).ok_or(NO_MEMORY));
        self.expected = Some((len, charge.transpose()?));
        self.partial.reserve_exact(len);
        Ok(())
    }
}
