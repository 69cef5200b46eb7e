//! The Watch service. Connects the streams of clients, the [`hub`] of their credentials, and its stream to a member.

mod feed;
mod hub;
mod outbox;
mod stream;

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use grpc::frame::{Messages, decode_streamed};
use grpc::response_body::{Body, Chunk, Chunks, StreamResponse};
use grpc::status::{self, Code, Status};
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use proto::methods::Method;
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout, timeout_at};

use super::Proxy;
use super::budget::Charge;
use super::call::{Call, TOO_MANY_CALLS};
use super::metadata::Credentials;
use super::upstream::{self, NO_LEADER, Requests, Responses, STUCK};
use hub::{Hub, POLL_INTERVAL, StreamId};

/// Estimated memory of the stream of a client, and of a hub with its stream to the member.
const STREAM_BYTES: usize = 2 << 10;
const HUB_BYTES: usize = 16 << 10;
/// Time after which an unanswered progress request is repeated.
const PROGRESS_RETRY: Duration = Duration::from_millis(100);
/// Time without a read after which a stream is ended, while the budget for events is exhausted.
const STALL_TIME: Duration = Duration::from_secs(1);
/// Received bytes after which the task yields, so that the connections of clients can empty their outboxes.
const YIELD_BYTES: usize = 64 << 10;
/// Time for a member to accept a stream, and the pause before the next attempt.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const RESUME_PAUSE: Duration = Duration::from_millis(100);
/// Time for a member to accept the token of a stream, which otherwise shares no watches.
const TOKEN_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after the loss of a stream in which members may have no leader.
const ELECTION_TIME: Duration = Duration::from_secs(5);

const ENDED: Status =
    Status::from_static(Code::Unavailable, "grpc-proxy: the member has ended the watch stream");

/// The hubs of all credentials that have a stream.
#[derive(Default)]
pub struct Watches {
    /// Locked before any hub.
    hubs: Mutex<HashMap<Credentials, Arc<SharedHub>>>,
    coalesced_responses: AtomicUsize,
}

struct SharedHub {
    hub: Mutex<Hub>,
    has_requests: Notify,
    is_unused: Notify,
    _charge: Charge,
}

impl Watches {
    /// Returns the number of watchers of clients, and of watchers on members.
    pub fn counts(&self) -> (usize, usize) {
        let hubs: Vec<_> = self.hubs.lock().values().cloned().collect();
        let counts = hubs.iter().map(|shared| shared.hub.lock().counts());
        counts.fold((0, 0), |(watchers, feeds), (more_watchers, more_feeds)| {
            (watchers + more_watchers, feeds + more_feeds)
        })
    }

    /// Returns the number of responses that members did not have to send, because watchers shared them.
    pub fn coalesced_responses(&self) -> usize {
        self.coalesced_responses.load(Relaxed)
    }
}

impl SharedHub {
    /// Changes the hub, and wakes the task that sends its requests.
    fn update<T>(&self, change: impl FnOnce(&mut Hub) -> T) -> T {
        let mut hub = self.hub.lock();
        let result = change(&mut hub);
        if hub.has_requests() {
            self.has_requests.notify_one();
        }
        result
    }

    async fn next_request(&self) -> RequestUnion {
        loop {
            let request = self.hub.lock().take_request();
            match request {
                Some(request) => return request,
                None => self.has_requests.notified().await,
            }
        }
    }
}

/// A stream in a hub. It is closed when this is dropped.
struct Subscription {
    shared: Arc<SharedHub>,
    id: StreamId,
    _charge: Charge,
}

impl Subscription {
    fn open(proxy: &Arc<Proxy>, credentials: Credentials) -> Result<Subscription, Status> {
        let budget = &proxy.budgets.watchers;
        let _charge = budget.try_charge(STREAM_BYTES + credentials.len_bytes()).ok_or(TOO_MANY_CALLS)?;

        let mut hubs = proxy.watches.hubs.lock();
        let shared = hubs.entry(credentials).or_insert_with_key(|credentials| {
            let shared = Arc::new(SharedHub {
                hub: Mutex::new(Hub::new(proxy.budgets.clone(), proxy.upstream.send_bytes_max)),
                has_requests: Notify::new(),
                is_unused: Notify::new(),
                _charge: budget.charge(HUB_BYTES),
            });
            tokio::spawn(run_hub(proxy.clone(), credentials.clone(), shared.clone()));
            shared
        });
        let id = shared.hub.lock().open();
        Ok(Subscription { shared: shared.clone(), id, _charge })
    }

    fn poll_read(&self, cx: &Context<'_>) -> Poll<Result<Bytes, Status>> {
        self.shared.update(|hub| hub.read(self.id, cx.waker()))
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.shared.update(|hub| {
            hub.close(self.id);
            if !hub.has_streams() {
                self.shared.is_unused.notify_one();
            }
        });
    }
}

/// Serves a hub until its last stream is closed, or until a status of a member ends the streams of all its clients.
async fn run_hub(proxy: Arc<Proxy>, credentials: Credentials, shared: Arc<SharedHub>) {
    let unused = async {
        loop {
            if timeout(STALL_TIME, shared.is_unused.notified()).await.is_err() {
                shared.update(Hub::end_stalled_streams);
                if shared.hub.lock().awaits_member() {
                    proxy.upstream.unanswered.notify_one();
                }
                continue;
            }
            let mut hubs = proxy.watches.hubs.lock();
            if !shared.hub.lock().has_streams() {
                hubs.remove(&credentials);
                return;
            }
        }
    };

    tokio::select! {
        () = unused => return,
        status = follow_members(&proxy, &credentials, &shared) => {
            proxy.watches.hubs.lock().remove(&credentials);
            shared.hub.lock().end(&status);
        }
    }
    // Outboxes that are not read still hold memory.
    while shared.hub.lock().has_streams() {
        sleep(STALL_TIME).await;
        shared.hub.lock().end_stalled_streams();
    }
}

/// Runs one stream to a member after the other. Returns the first status that clients must see.
async fn follow_members(proxy: &Proxy, credentials: &Credentials, shared: &SharedHub) -> Status {
    let mut lost_at = None;
    let mut leaderless_at = None;
    loop {
        let first = WatchRequest { request_union: Some(shared.next_request().await) }.encode_to_vec();
        let mut left_stuck_member = proxy.upstream.left_stuck_member.subscribe();
        let stream = async {
            let mut metadata = credentials.metadata();
            metadata.insert(grpc::NO_EXTRA_PROGRESS, http::HeaderValue::from_static("true"));
            let open = timeout(OPEN_TIMEOUT, proxy.upstream.open(Method::Watch, &metadata, &first));
            let (requests, responses) = open.await.map_err(|_| STUCK)??;
            exchange(proxy, shared, requests, responses).await
        };
        let status = tokio::select! {
            ended = stream => match ended {
                Ok(()) => return ENDED,
                Err(status) => status,
            },
            _ = left_stuck_member.changed() => STUCK,
        };

        let resumes = match status.code {
            // Clients with `hasleader` ask for this error, but not for the election that follows the loss of a member.
            _ if status.message == NO_LEADER => {
                leaderless_at.take_if(|at: &mut Instant| at.elapsed() > 2 * ELECTION_TIME);
                // The member may be the only one that is cut off.
                let search_time = proxy.upstream.relay.rotation_time().min(ELECTION_TIME);
                let is_searching = leaderless_at.get_or_insert_with(Instant::now).elapsed() < search_time;
                is_searching || lost_at.is_some_and(|at: Instant| at.elapsed() < ELECTION_TIME)
            }
            // Go etcd cancels its streams when it stops.
            Code::Unavailable | Code::Canceled => {
                lost_at = Some(Instant::now());
                true
            }
            _ => false,
        };
        if !resumes {
            return status;
        }

        logging::debug!("resuming watches", "error" = status.to_string());
        sleep(RESUME_PAUSE).await;
        shared.hub.lock().resume();
    }
}

/// Runs an open stream to a member until it ends.
async fn exchange(
    proxy: &Proxy,
    shared: &SharedHub,
    requests: Requests,
    responses: Responses,
) -> Result<(), Status> {
    tokio::select! {
        () = proxy.upstream.wait_stuck(responses.link()) => Err(STUCK),
        status = send_requests(shared, requests) => Err(status),
        ended = receive_responses(proxy, shared, responses) => ended,
    }
}

/// Sends the requests of the hub, polls for progress, and repeats unanswered progress requests. Never returns.
async fn send_requests(shared: &SharedHub, requests: Requests) -> Status {
    let mut retry_at = None;
    let mut poll_at = None;
    loop {
        if poll_at.is_none() && shared.hub.lock().needs_polls() {
            poll_at = Some(Instant::now() + POLL_INTERVAL);
        }
        let request = match retry_at.into_iter().chain(poll_at).min() {
            Some(at) => timeout_at(at, shared.next_request()).await.ok(),
            None => Some(shared.next_request().await),
        };

        let now = Instant::now();
        if poll_at.take_if(|at| *at <= now).is_some() {
            shared.hub.lock().poll_progress();
        }
        let Some(request) = request else {
            if retry_at.take_if(|at| *at <= now).is_some() {
                shared.hub.lock().repeat_progress_request();
            }
            continue;
        };
        if matches!(request, RequestUnion::ProgressRequest(_)) {
            retry_at = Some(Instant::now() + PROGRESS_RETRY);
        }
        requests.send(&WatchRequest { request_union: Some(request) }).await;
    }
}

async fn receive_responses(
    proxy: &Proxy,
    shared: &SharedHub,
    mut responses: Responses,
) -> Result<(), Status> {
    let mut unyielded_bytes = 0;
    while let Some(bytes) = responses.next().await? {
        unyielded_bytes += bytes.len();
        let mut response = upstream::decode(bytes)?;
        proxy.namespace.strip_watch(&mut response);
        let coalesced = shared.update(|hub| hub.on_response(response));
        proxy.watches.coalesced_responses.fetch_add(coalesced, Relaxed);
        if unyielded_bytes >= YIELD_BYTES {
            unyielded_bytes = 0;
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

/// Watch/Watch.
pub async fn serve(call: Call, messages: Messages) -> StreamResponse {
    let mut credentials = Credentials::of(&call.metadata);
    // A member keeps the login of an open stream, so a token that has expired must not join one.
    if credentials.has_token() && call.proxy.watches.hubs.lock().contains_key(&credentials) {
        let check = call.proxy.upstream.unary(Method::ClusterMemberList, &call.metadata, &[]);
        if !matches!(timeout(TOKEN_CHECK_TIMEOUT, check).await, Ok(Ok(_))) {
            credentials = credentials.unshared();
        }
    }

    match Subscription::open(&call.proxy, credentials) {
        Ok(subscription) => StreamResponse::Body(Body::Stream(Box::new(ClientStream {
            deadline: call.deadline.map(|deadline| Box::pin(sleep_until(deadline))),
            call,
            subscription,
            messages: Some(messages),
            last_chunk_bytes: 0,
        }))),
        Err(status) => call.fail(status),
    }
}

/// Waits until a member responds to a new watch, also if it refuses the watch.
pub async fn check(proxy: &Arc<Proxy>, key: &'static str) -> Result<(), Status> {
    let subscription = Subscription::open(proxy, Credentials::default())?;
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: key.into(), ..Default::default() });
    subscription.shared.update(|hub| hub.on_request(subscription.id, create));
    poll_fn(|cx| subscription.poll_read(cx)).await.map(drop)
}

/// The response body of a watch stream. While the client does not read it, its requests are not read either.
struct ClientStream {
    call: Call,
    subscription: Subscription,
    /// `None` after the client has closed its side. Responses are still sent then.
    messages: Option<Messages>,
    deadline: Option<Pin<Box<Sleep>>>,
    last_chunk_bytes: usize,
}

impl ClientStream {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Status>> {
        if self.deadline.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(status::DEADLINE));
        }

        let Subscription { shared, id, .. } = &self.subscription;
        while let Some(messages) = &mut self.messages
            && shared.update(|hub| hub.accepts_request(*id))
            && let Poll::Ready(message) = messages.poll_next(cx)
        {
            let Some(bytes) = message? else {
                self.messages = None;
                break;
            };
            let Some(mut request) = decode_streamed::<WatchRequest>(&bytes)?.request_union else { continue };
            if let RequestUnion::CreateRequest(create) = &mut request {
                self.call.proxy.namespace.add_to_watch(create);
            }
            shared.update(|hub| hub.on_request(*id, request));
        }

        self.subscription.poll_read(cx)
    }
}

impl Chunks for ClientStream {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Chunk> {
        Poll::Ready(match ready!(self.poll_data(cx)) {
            Ok(bytes) => {
                self.last_chunk_bytes = bytes.len();
                Chunk::Data(bytes)
            }
            Err(status) => {
                self.call.end(status.code);
                Chunk::Status(Err(status))
            }
        })
    }

    fn buffered_bytes(&self) -> usize {
        self.last_chunk_bytes
    }
}
