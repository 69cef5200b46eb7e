//! A keep-alive stream of a client, which outlasts the streams to the members. The proxy renews no lease by itself, so a
//! lease expires when its client falls silent.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use grpc::frame::{Messages, decode_streamed};
use grpc::status::{Code, Status};
use prost::Message as _;
use proto::etcdserverpb::LeaseKeepAliveRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::budget::Charge;
use super::call::Call;
use super::upstream::{NO_LEADER, Requests, Responses, STUCK};

/// Unanswered renewals of a stream, and the estimated memory of each.
const RENEWALS_MAX: usize = 4096;
const RENEWAL_BYTES: usize = 512;
/// Age up to which a renewal is sent again while members are unavailable, and the pause before each further attempt.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A keep-alive stream.
pub struct Renewals {
    /// The further requests, until the client closes its side.
    messages: Option<Messages>,
    /// The stream to a member. After it is lost, the next one opens only for a renewal.
    member: Option<(Requests, Responses)>,
    /// Limited, so that a client that does not read cannot fill the windows of the shared connection.
    unanswered: VecDeque<Renewal>,
    left_stuck_member: watch::Receiver<()>,
}

struct Renewal {
    request: LeaseKeepAliveRequest,
    received_at: Instant,
    _charge: Charge,
}

impl Renewal {
    fn new(call: &Call, request: LeaseKeepAliveRequest) -> Renewal {
        Renewal {
            request,
            received_at: Instant::now(),
            _charge: call.proxy.budgets.windows.charge(RENEWAL_BYTES),
        }
    }
}

impl Renewals {
    /// Waits for the first renewal. Returns `None` if the client closes its side instead.
    pub async fn open(call: &Call, mut messages: Messages) -> Result<Option<Renewals>, Status> {
        let Some(first) = next_renewal(&mut messages).await? else { return Ok(None) };
        Ok(Some(Renewals {
            messages: Some(messages),
            member: None,
            unanswered: [Renewal::new(call, first)].into(),
            left_stuck_member: call.proxy.upstream.left_stuck_member.subscribe(),
        }))
    }

    /// Returns the next response, or `None` after the last one.
    pub async fn next(&mut self, call: &Call) -> Result<Option<Bytes>, Status> {
        let mut pause = Duration::ZERO;
        loop {
            let mut left_stuck_member = self.left_stuck_member.clone();
            let status = tokio::select! {
                response = self.exchange(call) => match response {
                    Err(status) if status.code == Code::Unavailable && status.message != NO_LEADER => status,
                    response => return response,
                },
                _ = left_stuck_member.changed() => STUCK,
            };

            self.left_stuck_member.mark_unchanged();
            self.member = None;
            if let Some(oldest) = self.unanswered.front() {
                if oldest.received_at.elapsed() >= RETRY_TIME {
                    return Err(status);
                }
                sleep(pause).await;
                pause = RETRY_PAUSE;
            }
        }
    }

    /// Passes renewals to one member until it responds.
    async fn exchange(&mut self, call: &Call) -> Result<Option<Bytes>, Status> {
        loop {
            if self.member.is_none() {
                self.member = self.connect(call).await?;
            }
            if self.messages.is_none() {
                let Some((requests, _)) = &mut self.member else { return Ok(None) };
                requests.close();
            }

            let limit = if call.proxy.budgets.windows.is_exhausted() { 1 } else { RENEWALS_MAX };
            let response = self.member.as_mut().map(|(_, responses)| responses.next());
            let request = self.messages.as_mut().filter(|_| self.unanswered.len() < limit).map(next_renewal);
            let request = tokio::select! {
                Some(response) = OptionFuture::from(response) => {
                    let response = response?;
                    self.unanswered.pop_front();
                    return Ok(response);
                }
                Some(request) = OptionFuture::from(request) => request?,
            };

            let Some(request) = request else {
                self.messages = None;
                continue;
            };
            self.unanswered.push_back(Renewal::new(call, request));
            if let Some((requests, _)) = &self.member {
                requests.send(&request).await;
            }
        }
    }

    /// Opens a stream to a member with all unanswered renewals. Returns `None` if there are none.
    async fn connect(&mut self, call: &Call) -> Result<Option<(Requests, Responses)>, Status> {
        let Some(first) = self.unanswered.front() else { return Ok(None) };
        let metadata = call.metadata_with_timeout();
        let first = first.request.encode_to_vec();
        let (requests, responses) = call.proxy.upstream.open(call.method, &metadata, &first).await?;
        for renewal in self.unanswered.iter().skip(1) {
            requests.send(&renewal.request).await;
        }
        Ok(Some((requests, responses)))
    }
}

async fn next_renewal(messages: &mut Messages) -> Result<Option<LeaseKeepAliveRequest>, Status> {
    messages.next().await?.map(|bytes| decode_streamed(&bytes)).transpose()
}
