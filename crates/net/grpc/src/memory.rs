//! The memory that the connections of a server share for requests and responses (docs/decisions/0022).
//!
//! A large message reserves its size before it is received or built, and waits while the memory is in use. All other
//! memory is measured afterwards. Either way, a connection is only closed if its memory is needed and it makes no
//! progress.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// Each connection can reserve this much for responses and small requests, whatever the others do.
const ALLOWANCE_BYTES: usize = 256 << 10;
/// Longer messages have pools of their own, so that short ones do not wait for them.
const SHORT_BYTES_MAX: usize = 4 << 20;
/// A connection makes progress by moving this much. Pings alone are no progress.
const PROGRESS_BYTES: usize = 16 << 10;
/// Buffers make steady progress look like bursts, so a transfer earns a longer pause with each byte.
const BYTES_PER_EARNED_MS: usize = 1024;
pub(crate) const EARNED_PAUSE_MAX: Duration = Duration::from_secs(10);
/// An upload that has not advanced for this time gives up memory that others need.
pub(crate) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Memory is measured in multiples of this size, so that most requests touch no shared counter.
const STEP_BYTES: usize = 64 << 10;
/// Open streams are counted in multiples of this number. A connection with fewer can always open another one.
const STEP_STREAMS: usize = 64;
/// The budget permits one open stream for this many bytes. A stream takes about four times as much.
const BYTES_PER_STREAM: usize = 640;
/// Each [`Stage`] has a pool for short messages, for long ones, and for those that exceed a pool.
const SIZES: usize = 3;
const STAGES: usize = 3;
const POOLS: usize = STAGES * SIZES;

/// What memory is reserved for. A call reserves in this order, and once for each stage, so that no deadlock can occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// A request, from its first bytes until it has been executed.
    Request,
    /// A response, until the client has read it.
    Response,
    /// A response in another format.
    Conversion,
}

/// The memory of all connections.
pub(crate) struct Budget {
    max_bytes: usize,
    pools: [Pool; POOLS],
    /// Measured memory that no reservation covers.
    unreserved_bytes: AtomicUsize,
    streams: AtomicUsize,
    /// Messages that wait for any pool or share.
    waiters: AtomicUsize,
    /// The present limit on the pause that a transfer can earn.
    earned_ms_max: AtomicUsize,
    /// Notified when memory has become short.
    pub(crate) shortage: Notify,
    start: Instant,
}

/// Memory that is handed out in the order of arrival. A message that exceeds the pool takes all of it.
struct Pool {
    free_kib: Semaphore,
    size_kib: u32,
    waiters: AtomicUsize,
}

/// The memory of one connection. Cheap to clone.
#[derive(Clone)]
pub struct Account(Arc<Usage>);

struct Usage {
    budget: Arc<Budget>,
    shares: [Share; POOLS],
    /// The used part of [`ALLOWANCE_BYTES`].
    allowance_bytes: AtomicUsize,
    /// Memory that is reserved from pools.
    reserved_bytes: AtomicUsize,
    unreserved_bytes: AtomicUsize,
    streams: AtomicUsize,
    /// Messages that the client cannot continue, because they wait for memory.
    suspended: AtomicUsize,
    socket: Progress,
}

/// The part of a pool that one connection may take.
struct Share {
    pool: Pool,
    /// Reservations that only the client can end. An increment (`Release`) publishes the start time in `progress` to
    /// [`Account::stalled_for`] (`Acquire`). With the time of an earlier transfer, a healthy connection would be closed.
    transfers: AtomicUsize,
    progress: Progress,
}

#[derive(Default)]
struct Progress {
    at_ms: AtomicU64,
    /// Bytes since the transfer began.
    bytes: AtomicUsize,
}

/// Memory that is free again when this is dropped.
pub struct Reservation {
    account: Account,
    /// `None` for a part of the allowance.
    pool: Option<usize>,
    bytes: usize,
    awaits_client: bool,
}

/// Increments a counter until it is dropped.
struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    fn new(counter: &'a AtomicUsize) -> Counted<'a> {
        counter.fetch_add(1, Relaxed);
        Counted(counter)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Pool {
    fn new(bytes: usize) -> Pool {
        let size_kib = (bytes / 1024).clamp(1, 1 << 28);
        Pool { free_kib: Semaphore::new(size_kib), size_kib: size_kib as u32, waiters: 0.into() }
    }

    fn cost_kib(&self, bytes: usize) -> u32 {
        bytes.div_ceil(1024).min(self.size_kib as usize) as u32
    }

    fn has_waiters(&self) -> bool {
        self.waiters.load(Relaxed) > 0
    }
}

impl Progress {
    #[inline]
    fn add(&self, bytes: usize, budget: &Budget) {
        let before = self.bytes.fetch_add(bytes, Relaxed);
        if before % PROGRESS_BYTES + bytes >= PROGRESS_BYTES {
            self.touch(budget);
        }
    }

    /// Returns the time from which a pause counts as a stall.
    fn stalls_at_ms(&self, budget: &Budget) -> u64 {
        let earned_ms =
            (self.bytes.load(Relaxed) / BYTES_PER_EARNED_MS).min(budget.earned_ms_max.load(Relaxed));
        self.at_ms.load(Relaxed) + if budget.is_critical() { 0 } else { earned_ms as u64 }
    }

    fn restart(&self, budget: &Budget) {
        self.bytes.store(0, Relaxed);
        self.touch(budget);
    }

    fn touch(&self, budget: &Budget) {
        self.at_ms.store(budget.now_ms(), Relaxed);
    }
}

impl Budget {
    pub(crate) fn new(max_bytes: usize) -> Arc<Budget> {
        Arc::new(Budget {
            max_bytes,
            pools: std::array::from_fn(|_| Pool::new(max_bytes / 2)),
            unreserved_bytes: 0.into(),
            streams: 0.into(),
            waiters: 0.into(),
            earned_ms_max: (EARNED_PAUSE_MAX.as_millis() as usize).into(),
            shortage: Notify::new(),
            start: Instant::now(),
        })
    }

    pub(crate) fn open_account(self: &Arc<Self>) -> Account {
        let share = |_| Share {
            pool: Pool::new(self.max_bytes / 4),
            transfers: 0.into(),
            progress: Progress::default(),
        };
        Account(Arc::new(Usage {
            budget: self.clone(),
            shares: std::array::from_fn(share),
            allowance_bytes: 0.into(),
            reserved_bytes: 0.into(),
            unreserved_bytes: 0.into(),
            streams: 0.into(),
            suspended: 0.into(),
            socket: Progress::default(),
        }))
    }

    pub(crate) fn set_earned_pause_max(&self, pause: Duration) {
        self.earned_ms_max.store(pause.as_millis() as usize, Relaxed);
    }

    /// Returns whether a message waits, or the measured memory exceeds the budget.
    pub(crate) fn is_short(&self) -> bool {
        self.is_exceeded() || self.waiters.load(Relaxed) > 0
    }

    fn is_exceeded(&self) -> bool {
        self.unreserved_bytes.load(Relaxed) > self.max_bytes
    }

    /// Returns whether the measured memory endangers the process.
    pub(crate) fn is_critical(&self) -> bool {
        self.unreserved_bytes.load(Relaxed) / 4 > self.max_bytes
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Returns the index of the pool for a message.
    fn pool_of(&self, stage: Stage, bytes: usize) -> usize {
        let size = if bytes <= SHORT_BYTES_MAX {
            0
        } else if bytes <= self.max_bytes / 2 {
            1
        } else {
            2
        };
        SIZES * stage as usize + size
    }
}

impl Account {
    /// Returns an account that shares its memory with no other.
    pub fn unlimited() -> Account {
        Budget::new(usize::MAX).open_account()
    }

    /// Reserves memory if that needs no waiting.
    pub fn try_reserve(&self, stage: Stage, bytes: usize) -> Option<Reservation> {
        let within_allowance = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= ALLOWANCE_BYTES);
        let may_use_allowance = stage != Stage::Request || bytes <= STEP_BYTES;
        if may_use_allowance && self.0.allowance_bytes.try_update(Relaxed, Relaxed, within_allowance).is_ok()
        {
            return Some(Reservation { account: self.clone(), pool: None, bytes, awaits_client: false });
        }

        let at = self.0.budget.pool_of(stage, bytes);
        let [own, shared] = self.pools(at);
        let own = own.free_kib.try_acquire_many(own.cost_kib(bytes)).ok()?;
        shared.free_kib.try_acquire_many(shared.cost_kib(bytes)).ok()?.forget();
        own.forget();
        Some(self.reservation(at, bytes))
    }

    /// Waits until the memory is free. The future must be polled or dropped, because others wait behind it.
    pub async fn reserve(&self, stage: Stage, bytes: usize) -> Reservation {
        match self.try_reserve(stage, bytes) {
            Some(reservation) => reservation,
            None => Box::pin(self.wait(stage, bytes)).await,
        }
    }

    async fn wait(&self, stage: Stage, bytes: usize) -> Reservation {
        let at = self.0.budget.pool_of(stage, bytes);
        let [own, shared] = self.pools(at);
        let _suspended = (stage != Stage::Response).then(|| Counted::new(&self.0.suspended));
        let _waits = [&own.waiters, &self.0.budget.waiters].map(Counted::new);
        self.0.budget.shortage.notify_one();
        let own_permit = own.free_kib.acquire_many(own.cost_kib(bytes)).await;

        let _waits_for_others = Counted::new(&shared.waiters);
        let shared_permit = shared.free_kib.acquire_many(shared.cost_kib(bytes)).await;
        // The semaphores are never closed.
        for permit in [own_permit, shared_permit].into_iter().flatten() {
            permit.forget();
        }

        self.0.socket.touch(&self.0.budget);
        self.reservation(at, bytes)
    }

    /// Returns this connection's share of a pool, and the pool itself.
    fn pools(&self, at: usize) -> [&Pool; 2] {
        [&self.0.shares[at].pool, &self.0.budget.pools[at]]
    }

    fn reservation(&self, pool: usize, bytes: usize) -> Reservation {
        self.0.reserved_bytes.fetch_add(bytes, Relaxed);
        Reservation { account: self.clone(), pool: Some(pool), bytes, awaits_client: false }
    }

    /// Returns whether all connections together hold more unreserved memory than they should.
    pub fn is_budget_exceeded(&self) -> bool {
        self.0.budget.is_exceeded()
    }

    /// Returns whether so much memory is in use that no further request may wait with its first bytes.
    pub(crate) fn is_budget_critical(&self) -> bool {
        self.0.budget.is_critical()
    }

    /// Returns whether the memory is critical, and this connection has more of it than a few slow uploads take.
    pub(crate) fn endangers_process(&self) -> bool {
        self.is_budget_critical() && self.0.unreserved_bytes.load(Relaxed) > 2 * ALLOWANCE_BYTES
    }

    /// Counts bytes that the socket has read or written.
    #[inline]
    pub(crate) fn count_transferred(&self, bytes: usize) {
        self.0.socket.add(bytes, &self.0.budget);
    }

    /// Returns the time since the socket last made progress with a transfer.
    pub(crate) fn transfer_age(&self) -> Duration {
        match self.0.socket.at_ms.load(Relaxed) {
            0 => Duration::MAX,
            at_ms => Duration::from_millis(self.0.budget.now_ms().saturating_sub(at_ms)),
        }
    }

    /// Reports the memory that incomplete requests and unread responses take.
    pub(crate) fn set_measured(&self, bytes: usize) {
        let Usage { budget, reserved_bytes, unreserved_bytes, socket, .. } = &*self.0;
        let bytes = bytes.saturating_sub(reserved_bytes.load(Relaxed)) / STEP_BYTES * STEP_BYTES;
        let before = set_part(unreserved_bytes, bytes, &budget.unreserved_bytes);
        if before == 0 && bytes > 0 {
            socket.restart(budget);
        }
        if bytes > before && budget.is_exceeded() {
            budget.shortage.notify_one();
        }
    }

    /// Reports the number of open streams.
    pub(crate) fn set_streams(&self, count: usize) {
        set_part(&self.0.streams, count / STEP_STREAMS * STEP_STREAMS, &self.0.budget.streams);
    }

    pub(crate) fn may_open_stream(&self) -> bool {
        let Usage { budget, streams, .. } = &*self.0;
        streams.load(Relaxed) == 0 || budget.streams.load(Relaxed) < budget.max_bytes / BYTES_PER_STREAM
    }

    /// Returns for how long the client has made no progress with memory that others need.
    pub(crate) fn stalled_for(&self) -> Duration {
        let Usage { budget, shares, socket, .. } = &*self.0;
        let socket_ms = socket.stalls_at_ms(budget);
        let conversions = &shares[budget.pool_of(Stage::Conversion, 0)..];
        let waits_to_convert = conversions.iter().any(|share| share.pool.has_waiters());
        let sends_conversion = conversions.iter().any(|share| share.transfers.load(Relaxed) > 0);

        let now_ms = budget.now_ms();
        let mut since_ms = now_ms;
        for (at, share) in shares.iter().enumerate() {
            // Calls that wait for the share of their own connection can hold memory of an earlier stage.
            let is_needed = self.pools(at).into_iter().any(Pool::has_waiters);
            if share.transfers.load(Acquire) == 0 || !is_needed {
                continue;
            }

            let progress_ms = share.progress.stalls_at_ms(budget);
            if at / SIZES != Stage::Response as usize || sends_conversion {
                since_ms = since_ms.min(progress_ms.max(socket_ms));
            } else if !waits_to_convert {
                // The socket does not count, because a client can abandon one stream and go on using the others.
                since_ms = since_ms.min(progress_ms);
            }
        }

        let holds_unreserved = self.0.unreserved_bytes.load(Relaxed) > 0 && budget.is_exceeded();
        if holds_unreserved && self.0.suspended.load(Relaxed) == 0 {
            since_ms = since_ms.min(socket_ms);
        }
        Duration::from_millis(now_ms - since_ms)
    }
}

/// Sets a value that is part of `total`, and returns the former one. Only one task may write `part`.
#[inline]
fn set_part(part: &AtomicUsize, value: usize, total: &AtomicUsize) -> usize {
    let before = part.load(Relaxed);
    if value != before {
        part.store(value, Relaxed);
        total.fetch_add(value.wrapping_sub(before), Relaxed);
    }
    before
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Account").finish_non_exhaustive()
    }
}

impl Reservation {
    /// Returns the reserved size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets whether it is up to the client to send or read the message. Only then can the connection stall.
    pub fn set_awaits_client(&mut self, awaits_client: bool) {
        if self.awaits_client == awaits_client {
            return;
        }
        self.awaits_client = awaits_client;

        let Some(share) = self.share() else { return };
        if !awaits_client {
            share.transfers.fetch_sub(1, Relaxed);
            return;
        }
        if share.transfers.load(Relaxed) == 0 {
            share.progress.restart(&self.account.0.budget);
        }
        share.transfers.fetch_add(1, Release);
    }

    /// Returns a chunk of a response that keeps this reservation until it has been sent.
    pub fn attach_to(mut self, chunk: Vec<u8>) -> Bytes {
        self.shrink(chunk.len());
        self.set_awaits_client(true);
        crate::message::holding(chunk, self)
    }

    /// Frees all but `bytes`, once the size of the message is known.
    pub fn shrink(&mut self, bytes: usize) {
        let Some(at) = self.pool.filter(|_| bytes < self.bytes) else { return };
        self.account.0.reserved_bytes.fetch_sub(self.bytes - bytes, Relaxed);
        for pool in self.account.pools(at) {
            pool.free_kib.add_permits((pool.cost_kib(self.bytes) - pool.cost_kib(bytes)) as usize);
        }
        self.bytes = bytes;
    }

    /// Counts bytes of the message that the transport has taken or delivered.
    pub fn count_moved(&self, bytes: usize) {
        if let Some(share) = self.share() {
            share.progress.add(bytes, &self.account.0.budget);
        }
    }

    /// Returns whether others wait for this memory, and no upload of the connection has advanced for [`UPLOAD_TIMEOUT`].
    /// The connection itself can be busy, as that of a proxy is.
    pub(crate) fn is_abandoned(&self) -> bool {
        let Some(at) = self.pool else { return false };
        let Usage { budget, shares, .. } = &*self.account.0;
        let stalled_ms = budget.now_ms().saturating_sub(shares[at].progress.stalls_at_ms(budget));
        Duration::from_millis(stalled_ms) >= UPLOAD_TIMEOUT
            && self.account.pools(at).into_iter().any(Pool::has_waiters)
    }

    fn share(&self) -> Option<&Share> {
        self.pool.map(|at| &self.account.0.shares[at])
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Some(at) = self.pool else {
            self.account.0.allowance_bytes.fetch_sub(self.bytes, Relaxed);
            return;
        };
        if at / SIZES == Stage::Conversion as usize {
            // The responses of this connection could not advance meanwhile.
            self.account.0.shares.iter().for_each(|share| share.progress.touch(&self.account.0.budget));
        }

        self.set_awaits_client(false);
        self.account.0.reserved_bytes.fetch_sub(self.bytes, Relaxed);
        for pool in self.account.pools(at) {
            pool.free_kib.add_permits(pool.cost_kib(self.bytes) as usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::advance;

    use super::*;

    const MIB: usize = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    fn accounts<const N: usize>() -> [Account; N] {
        let budget = Budget::new(32 * MIB);
        std::array::from_fn(|_| budget.open_account())
    }

    #[tokio::test]
    async fn message_beyond_the_budget_passes_alone_and_delays_no_short_one() {
        let [first, second] = accounts();
        let huge = first.try_reserve(Stage::Response, 100 * MIB).unwrap();
        let mut next = Box::pin(second.reserve(Stage::Response, 20 * MIB));
        assert!((&mut next).now_or_never().is_none());
        assert!(first.try_reserve(Stage::Response, MIB).is_some());
        assert!(first.try_reserve(Stage::Response, 5 * MIB).is_some());
        drop(huge);
        assert_eq!(next.await.bytes(), 20 * MIB);
        assert!(!first.0.budget.is_short());
    }

    #[tokio::test]
    async fn connection_gets_half_of_a_pool_and_always_its_allowance() {
        let [first, second, third] = accounts();
        let fill = |account: &Account| {
            Vec::from_iter(std::iter::from_fn(|| account.try_reserve(Stage::Response, MIB)))
        };
        let held = [&first, &second, &third].map(fill);
        assert_eq!(held.each_ref().map(Vec::len), [8, 8, 0]);
        assert!(third.try_reserve(Stage::Response, ALLOWANCE_BYTES).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn reader_stalls_only_while_it_reads_nothing_and_another_waits() {
        let [reader, other] = accounts();
        let mut response = reader.reserve(Stage::Response, 40 * MIB).await;
        let mut waiting = Box::pin(other.reserve(Stage::Response, 40 * MIB));
        assert!((&mut waiting).now_or_never().is_none());
        advance(9 * SECOND).await;
        assert_eq!(reader.stalled_for(), Duration::ZERO, "the response is still being built");

        response.set_awaits_client(true);
        advance(SECOND).await;
        reader.count_transferred(MIB);
        assert_eq!([&reader, &other].map(Account::stalled_for), [SECOND, Duration::ZERO]);
        response.count_moved(2 * MIB);
        advance(2 * SECOND).await;
        assert_eq!(reader.stalled_for(), Duration::ZERO);

        advance(SECOND).await;
        drop(waiting);
        assert_eq!(reader.stalled_for(), Duration::ZERO);
    }

    #[tokio::test]
    async fn only_connections_with_many_streams_are_refused_further_ones() {
        let [heavy, light] = accounts();
        light.set_streams(10);
        heavy.set_streams(50_000);
        assert!(heavy.may_open_stream());
        heavy.set_streams(60_000);
        assert_eq!([&heavy, &light].map(Account::may_open_stream), [false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn response_stalls_while_its_conversion_is_not_read() {
        let [reader, other] = accounts();
        let mut response = reader.reserve(Stage::Response, 40 * MIB).await;
        response.set_awaits_client(true);
        let _chunk = reader.reserve(Stage::Conversion, 80 * MIB).await.attach_to(Vec::new());
        let mut waiting = Box::pin(other.reserve(Stage::Response, 20 * MIB));
        assert!((&mut waiting).now_or_never().is_none());
        advance(5 * SECOND).await;
        assert_eq!(reader.stalled_for(), 5 * SECOND);
        reader.count_transferred(MIB);
        assert_eq!(reader.stalled_for(), Duration::ZERO);
    }

    #[tokio::test]
    async fn request_of_unknown_size_keeps_only_what_it_needs() {
        let [account] = accounts();
        let mut held = account.try_reserve(Stage::Request, 8 * MIB).unwrap();
        assert!(account.try_reserve(Stage::Request, 7 * MIB).is_none());
        held.shrink(MIB);
        assert!(account.try_reserve(Stage::Request, 7 * MIB).is_some());
        drop(held);
        let _all = account.try_reserve(Stage::Request, 8 * MIB).unwrap();
        assert!(account.try_reserve(Stage::Request, 5 * MIB).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn upload_on_a_busy_connection_is_abandoned_only_while_another_waits() {
        let [account] = accounts();
        let mut uploads = [(); 2].map(|()| account.try_reserve(Stage::Request, 4 * MIB).unwrap());
        uploads[0].set_awaits_client(true);
        advance(UPLOAD_TIMEOUT).await;
        account.count_transferred(MIB);
        assert!(!uploads[0].is_abandoned());
        let mut waiting = Box::pin(account.reserve(Stage::Request, MIB));
        assert!((&mut waiting).now_or_never().is_none());
        assert!(uploads[0].is_abandoned());
        uploads[0].count_moved(PROGRESS_BYTES);
        assert!(!uploads[0].is_abandoned());
    }
}
