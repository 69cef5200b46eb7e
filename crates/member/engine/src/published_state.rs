//! State that the apply thread and the raft thread publish for all other threads: applied index, role, leader.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use node::Sickness;
use parking_lot::Mutex;
use raft::{Index, Role, SoftState};
use tokio::sync::watch;

/// Index and term of the last applied entry, and the cluster version.
pub struct AppliedState {
    term: AtomicU64,
    /// The applied index, for reads without a lock.
    index: AtomicU64,
    /// The applied index, for tasks that wait for a change.
    index_changes: watch::Sender<u64>,
    /// The latest term whose first entry was applied.
    leader_start: watch::Sender<u64>,
    cluster_version: watch::Sender<Option<store::Version>>,
    restores: watch::Sender<()>,
}

impl AppliedState {
    /// Creates the state with the applied index that was restored from disk.
    pub fn new(index: u64) -> AppliedState {
        AppliedState {
            term: AtomicU64::new(0),
            index: AtomicU64::new(index),
            index_changes: watch::Sender::new(index),
            leader_start: watch::Sender::new(0),
            cluster_version: watch::Sender::new(None),
            restores: watch::Sender::new(()),
        }
    }

    /// Publishes the last applied entry. Must be called before the responses are sent.
    pub fn publish(&self, index: u64, term: u64) {
        self.term.store(term, Ordering::Release);
        self.index.store(index, Ordering::Release);
        self.index_changes.send_replace(index);
    }

    /// Publishes that the first entry of a leader's term was applied.
    pub fn publish_leader_start(&self, term: u64) {
        self.leader_start.send_replace(term);
    }

    /// Publishes that a snapshot from the leader has replaced the store.
    pub fn publish_restore(&self) {
        self.restores.send_replace(());
    }

    /// Returns a receiver that changes whenever a snapshot from the leader replaces the store.
    pub fn subscribe_restores(&self) -> watch::Receiver<()> {
        self.restores.subscribe()
    }

    /// Publishes a new cluster version.
    pub fn publish_cluster_version(&self, version: store::Version) {
        self.cluster_version.send_replace(Some(version));
    }

    /// Returns the term of the last entry that this process has applied, 0 before the first one.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Acquire)
    }

    /// Returns the index of the last applied entry.
    pub fn index(&self) -> u64 {
        self.index.load(Ordering::Acquire)
    }

    /// Waits until `index` is applied.
    pub async fn wait_for_index(&self, index: u64) {
        if self.index() < index {
            let mut changes = self.index_changes.subscribe();
            // The future is boxed, because waiting is rare and would otherwise enlarge the future of every call. `self`
            // owns the sender, so the wait cannot fail.
            let _ = Box::pin(changes.wait_for(|applied| *applied >= index)).await;
        }
    }

    /// Returns a receiver of the latest term whose first entry was applied.
    pub fn subscribe_leader_starts(&self) -> watch::Receiver<u64> {
        self.leader_start.subscribe()
    }

    /// Returns a receiver of the latest cluster version.
    pub fn subscribe_cluster_versions(&self) -> watch::Receiver<Option<store::Version>> {
        self.cluster_version.subscribe()
    }
}

/// Role, leader and commit index, published by the raft thread.
pub struct Leadership {
    soft: watch::Sender<SoftState>,
    sickness: watch::Sender<Option<Sickness>>,
    /// Whether there is a sickness, for reads without a lock.
    is_sick: AtomicBool,
    /// Whether the member has yet to publish itself through a quorum.
    is_starting: AtomicBool,
    started: watch::Sender<bool>,
    sickness_changed: Mutex<Option<Instant>>,
    committed: AtomicU64,
    access_index: AtomicU64,
    /// See [`Leadership::allows_local_reads`].
    local_reads_min_index: AtomicU64,
    /// Number of leader changes.
    changes: AtomicU64,
    /// When this member learned of the current leader.
    since: Mutex<Instant>,
    /// See [`Leadership::expects_leader`].
    expected_until: Mutex<Instant>,
}

impl Leadership {
    /// Creates the state of a follower without a known leader.
    pub fn new() -> Leadership {
        Leadership {
            soft: watch::Sender::new(SoftState::default()),
            sickness: watch::Sender::new(None),
            is_sick: AtomicBool::new(false),
            is_starting: AtomicBool::new(true),
            started: watch::Sender::new(false),
            sickness_changed: Mutex::default(),
            committed: AtomicU64::new(0),
            access_index: AtomicU64::new(0),
            local_reads_min_index: AtomicU64::new(u64::MAX),
            changes: AtomicU64::new(0),
            since: Mutex::new(Instant::now()),
            expected_until: Mutex::new(Instant::now()),
        }
    }

    /// Publishes role, leader and term.
    pub fn publish(&self, state: SoftState) {
        let old = self.soft.send_replace(state);
        if old.leader != state.leader && !state.leader.is_none() {
            self.changes.fetch_add(1, Ordering::Relaxed);
            *self.since.lock() = Instant::now();
        }
    }

    /// Publishes that the member has caught up with a quorum.
    pub fn publish_start(&self) {
        self.is_starting.store(false, Ordering::Release);
        self.started.send_replace(true);
    }

    /// Returns whether the member must not serve keys yet. It may lack entries that clients have read before its restart.
    #[inline]
    pub fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Acquire)
    }

    /// Waits until [`Leadership::is_starting`] returns false.
    pub async fn wait_started(&self) {
        // `self` owns the sender, so the wait cannot fail.
        let _ = self.started.subscribe().wait_for(|has_started| *has_started).await;
    }

    /// Publishes why this member cannot serve.
    pub fn publish_sickness(&self, sickness: Option<Sickness>) {
        *self.sickness_changed.lock() = Some(Instant::now());
        self.is_sick.store(sickness.is_some(), Ordering::Release);
        self.sickness.send_replace(sickness);
    }

    /// Returns the time since [`Leadership::sickness`] has last changed.
    pub fn sickness_age(&self) -> Duration {
        self.sickness_changed.lock().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns why this member cannot serve writes and linearizable reads, or `None` if it can.
    #[inline]
    pub fn sickness(&self) -> Option<Sickness> {
        if self.is_sick.load(Ordering::Acquire) { *self.sickness.borrow() } else { None }
    }

    /// Returns a receiver of changes of [`Leadership::sickness`].
    pub fn subscribe_sickness(&self) -> watch::Receiver<Option<Sickness>> {
        self.sickness.subscribe()
    }

    /// Publishes the commit index.
    pub fn publish_commit_index(&self, index: u64) {
        self.committed.store(index, Ordering::Release);
    }

    /// Publishes a [`replica::Work::AccessChange`].
    pub fn publish_access_index(&self, index: u64) {
        self.access_index.store(index, Ordering::Release);
    }

    /// Returns the index of the last [`replica::Work::AccessChange`].
    pub fn access_index(&self) -> u64 {
        self.access_index.load(Ordering::Acquire)
    }

    /// Sets the lowest applied index at which linearizable reads need no quorum. With `None`, they always need one.
    pub fn set_local_reads_min_index(&self, index: Option<Index>) {
        self.local_reads_min_index.store(index.map_or(u64::MAX, |index| index.0), Ordering::Release);
    }

    /// Whether reads of a store that has applied `index` are linearizable without a quorum, because this member is the
    /// only one.
    pub fn allows_local_reads(&self, index: u64) -> bool {
        index >= self.local_reads_min_index.load(Ordering::Acquire)
    }

    /// Returns the index of the last committed entry that was passed on to be applied.
    pub fn commit_index(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// Returns role, leader and term.
    pub fn soft_state(&self) -> SoftState {
        *self.soft.borrow()
    }

    /// Returns a receiver of changes of role, leader or term.
    pub fn subscribe(&self) -> watch::Receiver<SoftState> {
        self.soft.subscribe()
    }

    /// Whether this member is the leader.
    pub fn is_leader(&self) -> bool {
        self.soft_state().role == Role::Leader
    }

    /// Whether a leader is known.
    pub fn has_leader(&self) -> bool {
        !self.soft_state().leader.is_none()
    }

    /// Records the start of an early election.
    pub fn expect_leader_within(&self, time: Duration) {
        *self.expected_until.lock() = Instant::now() + time;
    }

    /// Returns for how long this member could still follow its leader, had it not started an early election.
    pub fn early_election_left(&self) -> Duration {
        self.expected_until.lock().saturating_duration_since(Instant::now())
    }

    /// Whether a leader is known, or an early election is running. Clients must not get "no leader" during one: the
    /// watchers of the lost leader reconnect just then, and Kubernetes would list all objects again.
    pub fn expects_leader(&self) -> bool {
        self.has_leader() || !self.early_election_left().is_zero()
    }

    /// Waits until an early election has a result, or has taken as long as a regular one.
    pub async fn wait_for_early_election(&self) {
        let mut changes = self.subscribe();
        if !self.has_leader() {
            let elected = changes.wait_for(|soft| !soft.leader.is_none());
            let _ = tokio::time::timeout(self.early_election_left(), elected).await;
        }
    }

    /// Returns how often the leader has changed since the start.
    pub fn leader_changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Returns when this member learned of the current leader.
    pub fn leader_since(&self) -> Instant {
        *self.since.lock()
    }
}

impl Default for Leadership {
    fn default() -> Self {
        Leadership::new()
    }
}
