//! The watch thread: runs the [`WatchHub`]. It takes event batches from the apply thread, reads old events from the
//! store for lagging watchers, and sends responses to the watch streams.
//!
//! A few events for a few watchers are distributed by their event loop instead, which must wake anyway to send them.
//! Events without a watcher wake nobody (docs/decisions/0012).
//!
//! Limits: the hub buffers up to 16 MiB of responses per stream, and at most [`RESPONSE_BATCHES_MAX`] batches of responses
//! wait for the connection of a stream. If the queue of event batches is full, batches are dropped, and the watchers
//! read their events from the store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use grpc::memory::{Account, Reservation, Stage};
use mvcc::watch::{CancelReason, Refusal, StreamId, WatchHub, WatchId, WatchOutput, WatchSpec};
use mvcc::{EventBatch, KvReader};
use parking_lot::Mutex;
use replica::EventQueue;
use store::{ApplyError, AuthState, Session, StoreReader};
use tokio::sync::{Notify, mpsc};

use crate::end_reason::Failure;
use crate::grpc_status::{IntoStatus, to_cancel_reason};
use crate::stats::Stats;
use crate::thread::mailbox::{Receiver, Sender, mailbox};
use crate::thread::space::SpaceRequest;
use crate::waiters;

/// At least this many event batches may wait for the watch thread.
const BATCHES_MIN: usize = 8192;
/// A large budget of the outboxes permits more batches: one for each part of this size.
const BUDGET_PER_BATCH: usize = 32 << 10;
/// Limits on the size of a batch of responses. A single response may be longer.
const BATCH_BYTES_MIN: usize = 64 << 10;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Between these limits, the batches of all streams share this part of the budget of the outboxes.
const BATCHES_PER_BUDGET: usize = 16;
/// Limit on the batches that wait for a stream.
const RESPONSE_BATCHES_MAX: usize = 2;
/// Limit on the requests of a stream that wait for the watch thread.
const REQUESTS_MAX: usize = 256;
/// Interval at which the metrics of watchers are updated.
const COUNT_INTERVAL: Duration = Duration::from_millis(200);
/// The longest sleep of the watch thread without an alarm.
const IDLE_INTERVAL: Duration = COUNT_INTERVAL.saturating_mul(10);
/// Limit on the records that one catch-up step reads.
const CATCH_UP_BUDGET: usize = 1000;
/// A lagging watcher reserves the memory of a longer response; the second size applies while clients hold too much.
const UNRESERVED_BYTES: usize = 1 << 20;
const UNRESERVED_BYTES_MIN: usize = 16 << 10;
/// Limits on the events that an event loop distributes at a time, and on the watchers of the hub while it does.
const INLINE_EVENTS_MAX: usize = 8;
const INLINE_WATCHERS_MAX: usize = 512;

enum Job {
    /// Wakes the thread, because events were queued or the auth state has changed. The thread checks both whenever it
    /// wakes.
    Wake,
    Open(StreamId, Box<StreamOutput>),
    Add(StreamId, Box<(Session, WatchSpec)>),
    Refuse(StreamId, Refusal),
    Cancel(StreamId, WatchId),
    Progress(StreamId),
    Periodic(StreamId),
    ExtraProgress(StreamId),
    /// The stream can take another batch.
    Ready(StreamId),
    /// The memory for which a lagging watcher of the stream has waited.
    Reserved(StreamId, Reservation),
    Drop(StreamId),
    Stop,
}

/// The thread that distributes events in place of the watch thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Distributor {
    /// The thread that has applied the entries. It must not read from the disk for a watcher.
    Applier,
    /// The event loop of a watcher.
    EventLoop,
}

/// The handle of the watch thread. Cheap to clone.
#[derive(Clone)]
pub struct Hub {
    jobs: Sender<Job>,
    shared: Arc<Shared>,
}

struct Shared {
    /// Number of streams opened so far, from which stream ids are taken.
    streams: AtomicU64,
    events: Mutex<EventQueue<Arc<EventBatch>>>,
    /// One queue per event loop.
    queues: Vec<Queue>,
    /// `None` after the watch thread has ended.
    state: Mutex<Option<WatchThread>>,
    failure: Failure,
}

/// Batches for the streams of one event loop, which is woken once for all of them.
#[derive(Default)]
struct Queue {
    batches: Mutex<Vec<ResponseBatch>>,
    /// Whether the event loop was woken to distribute events.
    must_distribute: AtomicBool,
    arrived: Notify,
}

/// Responses for a stream.
#[derive(Default)]
pub struct Responses {
    pub outputs: Vec<WatchOutput>,
    /// Memory to hold until they are sent.
    pub memory: Option<Reservation>,
    /// Memory to reserve for a later response. A client that does not read never gets this far.
    needed_bytes: Option<usize>,
}

/// A batch of responses, and the permit to send it to its stream.
type ResponseBatch = (mpsc::OwnedPermit<Responses>, Responses);

/// Backpressure for a client that sends requests faster than it reads responses.
#[derive(Default)]
struct Backpressure {
    /// Number of requests that wait for the watch thread.
    requests: AtomicUsize,
    /// Whether the response buffer of the stream is full.
    full: AtomicBool,
    changed: Notify,
}

/// The receiving half of a watch stream. Dropping it removes all watchers of the stream.
pub struct WatchStream {
    id: StreamId,
    hub: Hub,
    outputs: mpsc::Receiver<Responses>,
    memory: Account,
    /// The task that waits for memory. The stream itself is not polled while its client does not read.
    reserving: Option<tokio::task::AbortHandle>,
    /// Set while responses wait in the hub because the channel was full.
    space: Arc<SpaceRequest>,
    backpressure: Arc<Backpressure>,
}

/// The sending half of a watch stream: passes requests of the client to the watch thread.
pub struct WatchSender {
    id: StreamId,
    hub: Hub,
    backpressure: Arc<Backpressure>,
}

impl Hub {
    /// Starts the watch thread for streams on `loops` event loops. Their outboxes share `outboxes_bytes`.
    pub fn start(
        store: StoreReader,
        loops: usize,
        outboxes_bytes: usize,
        stats: Arc<Stats>,
        failure: &Failure,
    ) -> std::io::Result<(Hub, std::thread::JoinHandle<()>)> {
        let (jobs, taken) = mailbox();
        let queues: Vec<Queue> = (0..loops.max(1)).map(|_| Queue::default()).collect();
        let state = WatchThread {
            hub: WatchHub::new(store.revision()).with_outboxes_bytes(outboxes_bytes).with_bursts(),
            reader: store.kv().clone(),
            auth: store.auth(),
            store,
            streams: Default::default(),
            batches: Vec::new(),
            batches_bytes: outboxes_bytes / BATCHES_PER_BUDGET,
            outgoing: queues.iter().map(|_| Vec::new()).collect(),
            started: Instant::now(),
            alarm: None,
            counted: Instant::now(),
            watchers: 0,
            stats,
        };

        let shared = Arc::new(Shared {
            streams: AtomicU64::new(0),
            events: Mutex::new(EventQueue::new(
                BATCHES_MIN.max(outboxes_bytes / BUDGET_PER_BATCH),
                outboxes_bytes,
            )),
            queues,
            state: Mutex::new(Some(state)),
            failure: failure.clone(),
        });

        let hub = Hub { jobs, shared: shared.clone() };
        let thread = super::spawn("watch", failure, move || {
            run(&taken, &shared);
            *shared.state.lock() = None;
        })?;
        Ok((hub, thread))
    }

    /// Queues the events of applied entries, and clears `batches`. Never blocks: if the queue is full, watchers read
    /// the events from the store. Must be called after the revisions of the events were published.
    pub fn notify(&self, batches: &mut Vec<Arc<EventBatch>>) {
        let Some(last) = batches.last() else { return };
        let revision = last.revision;
        let must_wake = self.shared.events.lock().push(batches, revision, |batch| batch.put_bytes());
        if must_wake && !self.distribute_on_caller(Distributor::Applier) {
            self.push(Job::Wake);
        }
        batches.clear();
    }

    /// Reports that the store was replaced by a snapshot at `revision`. Watchers read missing events from the store.
    pub fn notify_restored(&self, revision: i64) {
        if self.shared.events.lock().push_missed(revision) {
            self.push(Job::Wake);
        }
    }

    /// Wakes the watch thread after a change of users, roles or the auth status. The thread then cancels watchers
    /// that have lost their permission.
    pub fn auth_changed(&self) {
        self.push(Job::Wake);
    }

    /// See [`WatchHub::future_starts`]. Blocks while the watch thread works.
    pub fn future_starts(&self) -> Vec<i64> {
        self.shared.state.lock().as_ref().map(|state| state.hub.future_starts()).unwrap_or_default()
    }

    /// Opens a stream on the connection with this memory.
    pub fn open(&self, memory: &Account) -> WatchStream {
        self.shared.events.lock().open_stream();
        let id = StreamId(self.shared.streams.fetch_add(1, Ordering::Relaxed));

        let (to, outputs) = mpsc::channel(RESPONSE_BATCHES_MAX);
        let space = Arc::<SpaceRequest>::default();
        let backpressure = Arc::<Backpressure>::default();
        let event_loop = waiters::current_event_loop().min(self.shared.queues.len() - 1);
        let output = StreamOutput {
            to,
            space: space.clone(),
            backpressure: backpressure.clone(),
            event_loop,
            caller: Session::default(),
            memory: memory.clone(),
            needed_bytes: None,
            reserved: None,
            has_new_watcher: false,
        };

        self.push(Job::Open(id, Box::new(output)));
        WatchStream {
            id,
            hub: self.clone(),
            outputs,
            memory: memory.clone(),
            reserving: None,
            space,
            backpressure,
        }
    }

    /// Passes batches to the streams of an event loop. Never returns.
    pub async fn deliver(self, event_loop: usize) {
        let Some(queue) = self.shared.queues.get(event_loop) else { return };
        let mut batches = Vec::new();
        loop {
            queue.arrived.notified().await;
            let must_distribute = queue.must_distribute.swap(false, Ordering::AcqRel);
            if must_distribute && !self.distribute_on_caller(Distributor::EventLoop) {
                self.push(Job::Wake);
            }

            std::mem::swap(&mut *queue.batches.lock(), &mut batches);
            for (permit, outputs) in batches.drain(..) {
                permit.send(outputs);
            }
        }
    }

    /// Distributes the queued events if that is quick. Returns false if work is left for the watch thread.
    ///
    /// Watchers may need previous records from the disk. The applier therefore leaves events that have a watcher to
    /// that watcher's event loop.
    fn distribute_on_caller(&self, caller: Distributor) -> bool {
        let Some(mut held) = self.shared.state.try_lock() else { return false };
        let Some(state) = held.as_mut().filter(|state| state.is_quick()) else { return false };
        let mut events = self.shared.events.lock();
        if !are_few(events.batches()) {
            return false;
        }

        if caller == Distributor::Applier
            && let Some(event_loop) = state.event_loop_for(events.batches())
        {
            // The event loop needs the locks as soon as it wakes.
            drop((events, held));
            let queue = &self.shared.queues[event_loop];
            queue.must_distribute.store(true, Ordering::Release);
            queue.arrived.notify_one();
            return true;
        }

        let missed = events.take(&mut state.batches);
        drop(events);
        let distributed = self.shared.check(state.distribute(missed));
        if distributed {
            state.send(&self.shared);
        }
        let needs_alarm = state.alarm.is_none() && state.hub.owes_extra_progress();
        distributed && !state.hub.has_lagging() && !needs_alarm
    }

    /// Stops the watch thread.
    pub fn stop(&self) {
        self.push(Job::Stop);
    }

    fn push(&self, job: Job) {
        // This only fails if the member is stopping.
        let _ = self.jobs.push(job);
    }
}

fn are_few(batches: &[Arc<EventBatch>]) -> bool {
    batches.len() <= INLINE_EVENTS_MAX
        && batches.iter().map(|batch| batch.len()).sum::<usize>() <= INLINE_EVENTS_MAX
}

impl Shared {
    /// Ends the member after an error. Returns whether there was none.
    fn check(&self, result: Result<(), mvcc::Error>) -> bool {
        result.inspect_err(|error| self.failure.set("failed to read the history of keys", error)).is_ok()
    }
}

impl WatchStream {
    /// Returns the sending half.
    pub fn sender(&self) -> WatchSender {
        WatchSender { id: self.id, hub: self.hub.clone(), backpressure: self.backpressure.clone() }
    }

    /// Waits for the next responses. Returns `None` if the member is stopping.
    pub async fn next(&mut self) -> Option<Vec<WatchOutput>> {
        std::future::poll_fn(|cx| self.poll_next(cx)).await.map(|responses| responses.outputs)
    }

    /// Polls for the next responses. Returns `None` if the member is stopping.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Responses>> {
        loop {
            let Some(responses) = ready!(self.outputs.poll_recv(cx)) else { return Poll::Ready(None) };
            if self.space.take() {
                self.hub.push(Job::Ready(self.id));
            }
            if let Some(bytes) = responses.needed_bytes {
                let id = self.id;
                let hub = self.hub.clone();
                let memory = self.memory.clone();
                let reserve =
                    async move { hub.push(Job::Reserved(id, memory.reserve(Stage::Response, bytes).await)) };
                self.reserving = Some(tokio::spawn(reserve).abort_handle());
            }
            if !responses.outputs.is_empty() {
                return Poll::Ready(Some(responses));
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.hub.shared.events.lock().close_stream();
        self.hub.push(Job::Drop(self.id));
        if let Some(task) = &self.reserving {
            task.abort();
        }
    }
}

impl WatchSender {
    /// Waits until the stream can take another request.
    pub async fn ready(&self) {
        while self.backpressure.requests.load(Ordering::Acquire) >= REQUESTS_MAX
            || self.backpressure.full.load(Ordering::Acquire)
        {
            self.backpressure.changed.notified().await;
        }
    }

    fn request(&self, job: Job) {
        self.backpressure.requests.fetch_add(1, Ordering::AcqRel);
        self.hub.push(job);
    }

    /// Creates a watcher if `caller` may read its range. The response is sent on the stream.
    pub fn add(&self, caller: Session, spec: WatchSpec) {
        self.request(Job::Add(self.id, Box::new((caller, spec))));
    }

    /// Refuses to create a watcher. The response is sent on the stream.
    pub fn refuse(&self, refusal: Refusal) {
        self.request(Job::Refuse(self.id, refusal));
    }

    /// Removes a watcher. The response is sent on the stream if the watcher exists.
    pub fn cancel(&self, id: WatchId) {
        self.request(Job::Cancel(self.id, id));
    }

    /// Requests a progress notification.
    pub fn progress(&self) {
        self.request(Job::Progress(self.id));
    }

    /// Requests [extra notifications](WatchHub::request_extra_progress). Must follow [`WatchSender::progress`].
    pub fn extra_progress(&self) {
        self.hub.push(Job::ExtraProgress(self.id));
    }

    /// Sends progress notifications to idle watchers. Called once per progress interval.
    pub fn send_periodic_progress(&self) {
        self.hub.push(Job::Periodic(self.id));
    }
}

/// Returns the `cancel_reason` of a response.
fn reason(error: ApplyError) -> CancelReason {
    to_cancel_reason(&error.into_status())
}

/// The watch thread's end of a stream.
struct StreamOutput {
    to: mpsc::Sender<Responses>,
    memory: Account,
    /// See [`Responses::needed_bytes`].
    needed_bytes: Option<usize>,
    /// The memory of a response in the outbox, and the number of responses up to that one.
    reserved: Option<(Reservation, usize)>,
    space: Arc<SpaceRequest>,
    backpressure: Arc<Backpressure>,
    /// Number of the event loop on which the stream runs.
    event_loop: usize,
    /// The user who reads the stream.
    caller: Session,
    /// Whether a watcher may have been checked against another auth state than that of the watch thread.
    has_new_watcher: bool,
}

impl StreamOutput {
    /// Adds the memory that belongs to these outputs. Further memory is only requested in a later batch.
    fn pack(&mut self, outputs: Vec<WatchOutput>, batch_bytes: usize) -> Responses {
        let Some((memory, ahead)) = &mut self.reserved else {
            return Responses { outputs, memory: None, needed_bytes: self.needed_bytes.take() };
        };

        *ahead = ahead.saturating_sub(outputs.iter().map(WatchOutput::response_count).sum());
        if *ahead > 0 {
            // A client that reads the responses ahead has not stalled.
            memory.count_moved(batch_bytes);
        }

        let memory = self.reserved.take_if(|(_, ahead)| *ahead == 0 || outputs.is_empty());
        Responses { outputs, memory: memory.map(|(memory, _)| memory), needed_bytes: None }
    }
}

/// State of the watch thread.
struct WatchThread {
    hub: WatchHub,
    store: StoreReader,
    reader: KvReader,
    /// Auth state against which the permissions of all watchers were checked.
    auth: Arc<AuthState>,
    streams: std::collections::HashMap<StreamId, Box<StreamOutput>>,
    /// Events that were taken from the queue.
    batches: Vec<Arc<EventBatch>>,
    /// Size of one batch of responses for each stream.
    batches_bytes: usize,
    /// Batches of the current round, by event loop.
    outgoing: Vec<Vec<ResponseBatch>>,
    /// The moment from which the hub counts time.
    started: Instant,
    /// When the thread wakes for the next round of extra progress notifications.
    alarm: Option<Instant>,
    /// When the watchers were counted.
    counted: Instant,
    /// Upper bound on the number of watchers.
    watchers: usize,
    stats: Arc<Stats>,
}

/// Runs the watch thread until it receives [`Job::Stop`].
fn run(jobs: &Receiver<Job>, shared: &Shared) {
    let mut taken = Vec::new();
    let mut turns = super::turns::Turns::new();
    let mut has_lagging = false;
    let mut alarm: Option<Instant> = None;
    loop {
        if has_lagging {
            turns.give_way();
            jobs.take_now(&mut taken);
        } else {
            jobs.take(&mut taken, alarm.or_else(|| Some(Instant::now() + IDLE_INTERVAL)));
        }

        let mut state = shared.state.lock();
        let Some(state) = state.as_mut() else { return };
        if taken.iter().any(|job| matches!(job, Job::Stop)) {
            return;
        }
        if !shared.check(state.round(&mut taken, shared)) {
            return;
        }

        has_lagging = state.hub.has_lagging();
        alarm = state.set_alarm();
    }
}

impl WatchThread {
    /// Returns whether distributing a few events takes less time than waking the watch thread.
    fn is_quick(&self) -> bool {
        self.watchers.max(self.streams.len()) <= INLINE_WATCHERS_MAX && !self.hub.has_lagging()
    }

    /// Sets the alarm for the end of a pause, even if nothing is owed yet. Events need not wake the thread until then.
    fn set_alarm(&mut self) -> Option<Instant> {
        let now = self.started.elapsed();
        let next_round = self.hub.next_extra_progress(now).or(self.hub.owes_extra_progress().then_some(now));
        self.alarm = next_round.map(|next_round| self.started + next_round);
        self.alarm
    }

    /// Returns the event loop of some watcher of these events.
    fn event_loop_for(&self, batches: &[Arc<EventBatch>]) -> Option<usize> {
        let stream = batches.iter().find_map(|batch| self.hub.stream_for(batch))?;
        Some(self.streams.get(&stream).map_or(0, |output| output.event_loop))
    }

    fn round(&mut self, jobs: &mut Vec<Job>, shared: &Shared) -> Result<(), mvcc::Error> {
        let missed = shared.events.lock().take(&mut self.batches);
        self.distribute(missed)?;
        for job in jobs.drain(..) {
            self.job(job)?;
        }

        if self.hub.has_lagging() {
            let is_memory_short =
                self.streams.values().next().is_some_and(|any| any.memory.is_budget_exceeded());
            self.hub.set_unreserved_bytes(if is_memory_short {
                UNRESERVED_BYTES_MIN
            } else {
                UNRESERVED_BYTES
            });
            self.hub.catch_up_step(&self.reader, CATCH_UP_BUDGET)?;
        }

        // Catching up may have read events that are newer than the jobs of this round.
        self.revoke();
        self.send(shared);
        Ok(())
    }

    fn job(&mut self, job: Job) -> Result<(), mvcc::Error> {
        match job {
            Job::Open(stream, output) => {
                self.streams.insert(stream, output);
            }
            Job::Add(stream, add) => {
                let (caller, spec) = *add;
                self.add(stream, caller, spec);
                self.request_done(stream);
            }
            Job::Refuse(stream, refusal) => {
                self.hub.refuse(stream, refusal, self.reader.current_revision());
                self.request_done(stream);
            }
            Job::Cancel(stream, id) => {
                self.hub.cancel(stream, id);
                self.request_done(stream);
            }
            Job::Progress(stream) => {
                self.hub.progress(stream, self.reader.current_revision());
                self.request_done(stream);
            }
            Job::Periodic(stream) => self.hub.periodic_progress(stream),
            Job::ExtraProgress(stream) => self.hub.request_extra_progress(stream, self.started.elapsed()),
            Job::Ready(stream) => self.deliver(stream),
            Job::Drop(stream) => {
                self.hub.drop_stream(stream);
                self.streams.remove(&stream);
            }
            Job::Reserved(stream, mut memory) => {
                self.hub.serve_reserved(stream, &self.reader, CATCH_UP_BUDGET)?;
                // The events may be newer than the last check of permissions, and the next job may deliver them.
                self.revoke();
                if let Some(output) = self.streams.get_mut(&stream) {
                    memory.set_awaits_client(true);
                    output.reserved = Some((memory, self.hub.outbox_len(stream)));
                    self.deliver(stream);
                }
            }
            Job::Wake | Job::Stop => {}
        }
        Ok(())
    }

    /// Adds a watcher, or sends the reason for the refusal to the stream.
    fn add(&mut self, stream: StreamId, caller: Session, spec: WatchSpec) {
        let current = self.reader.current_revision();
        match self.store.check_session(&caller, |permission| permission.read(&spec.key, &spec.end)) {
            Ok(()) => {
                // If the hub refuses the watcher, it has already sent the reason to the stream.
                let _ = self.hub.add(stream, spec, current);
                self.watchers += 1;
                if let Some(output) = self.streams.get_mut(&stream) {
                    output.has_new_watcher = true;
                }
            }
            Err(error) => self.hub.refuse(stream, Refusal::Other(reason(error)), current),
        }

        // A watcher that is created while auth is disabled does not change the user of the stream.
        if let Some(output) = self.streams.get_mut(&stream)
            && caller != Session::default()
        {
            output.caller = caller;
        }
    }

    /// If the auth state has changed since the last call, cancels watchers that no longer have permission.
    fn revoke(&mut self) {
        let auth = self.store.auth();
        if Arc::ptr_eq(&auth, &self.auth) {
            return;
        }

        let before = std::mem::replace(&mut self.auth, auth);
        for (stream, output) in &mut self.streams {
            let has_new_watcher = std::mem::take(&mut output.has_new_watcher);
            if !has_new_watcher && !self.auth.differs_for(&output.caller, &before) {
                continue;
            }
            self.hub.revoke(*stream, |key, end| {
                self.store
                    .check_session(&output.caller, |permission| permission.read(key, end))
                    .err()
                    .map(reason)
            });
        }
    }

    /// Distributes the events that were taken from the queue. `missed` is the newest revision whose events
    /// were not queued. Watchers read such events from the store.
    fn distribute(&mut self, missed: Option<i64>) -> Result<(), mvcc::Error> {
        // The events were written under this auth state or an older one.
        self.revoke();
        for batch in self.batches.drain(..) {
            self.hub.notify(&batch, &self.reader)?;
        }
        if let Some(revision) = missed {
            self.hub.report_missed(revision);
        }
        Ok(())
    }

    /// Updates the backpressure of a stream after one of its requests was processed.
    fn request_done(&mut self, stream: StreamId) {
        if let Some(output) = self.streams.get(&stream) {
            output.backpressure.requests.fetch_sub(1, Ordering::AcqRel);
            output.backpressure.full.store(self.hub.is_full(stream), Ordering::Release);
            output.backpressure.changed.notify_one();
        }
    }

    /// Queues batches for a stream until its channel is full. Further responses wait in the hub until [`Job::Ready`].
    fn deliver(&mut self, stream: StreamId) {
        let batch_bytes =
            (self.batches_bytes / self.streams.len().max(1)).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX);
        let Some(output) = self.streams.get_mut(&stream) else { return };
        while self.hub.outbox_len(stream) > 0 || output.needed_bytes.is_some() || output.reserved.is_some() {
            let permit = match output.to.clone().try_reserve_owned() {
                Ok(permit) => permit,
                Err(mpsc::error::TrySendError::Full(_)) => {
                    output.space.set();
                    match output.to.clone().try_reserve_owned() {
                        Ok(permit) => permit,
                        Err(_) => return,
                    }
                }
                Err(mpsc::error::TrySendError::Closed(_)) => return,
            };

            let responses = output.pack(self.hub.poll(stream, batch_bytes), batch_bytes);
            self.outgoing[output.event_loop].push((permit, responses));
            if output.backpressure.full.load(Ordering::Acquire) && !self.hub.is_full(stream) {
                output.backpressure.full.store(false, Ordering::Release);
                output.backpressure.changed.notify_one();
            }
        }
    }

    /// Ends a round: sends its responses, and wakes each event loop once.
    fn send(&mut self, shared: &Shared) {
        if self.hub.owes_extra_progress() {
            self.hub.send_extra_progress(self.started.elapsed());
        }

        for (stream, bytes) in self.hub.take_memory_requests() {
            if let Some(output) = self.streams.get_mut(&stream) {
                output.needed_bytes = Some(bytes);
            }
            self.deliver(stream);
        }
        for stream in self.hub.take_ready() {
            self.deliver(stream);
        }

        for (batches, queue) in self.outgoing.iter_mut().zip(&shared.queues) {
            if !batches.is_empty() {
                queue.batches.lock().append(batches);
                queue.arrived.notify_one();
            }
        }

        if self.counted.elapsed() >= COUNT_INTERVAL {
            let stats = self.hub.stats();
            self.counted = Instant::now();
            self.watchers = stats.watchers;
            self.stats.set_watch_gauges(stats);
        }
    }
}
