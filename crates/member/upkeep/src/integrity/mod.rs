//! Finds and repairs damaged data (docs/integrity.md).
//!
//! [`task`] compares the members, with the requests of [`survey`], which [`routes`] serves from the states that are
//! pinned here. The crate `start` fetches a copy while the member is stopped. [`corruption`] has the optional checks of etcd.
//! [`go_voters`] compares this member with Go voters. [`unreadable`] names damaged values, and looks for an intact peer.

mod compaction;
mod corruption;
mod go_voters;
mod members;
mod metrics;
mod routes;
pub mod survey;
mod task;
mod unreadable;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::Engine;
use engine::copy::PinnedCopy;
use engine::feature::{Feature, HealthProblem, Route, health_field};
use engine::metrics::Row;
use engine::thread::background::WorkLimit;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::Index;
use replica::{PinRequest, Pinned};
use store::Digest;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;
use usage::health::{Data, DataState, GoComparisons};

use crate::sender::serve_member;
use survey::{APPLY_WAIT, ENTRY_WAIT, PinResponse, Status, digest_timeout};

/// Interval at which finished compactions and expired pins are noticed.
const POLL: Duration = Duration::from_secs(1);

/// The state of comparisons and repairs.
pub struct Integrity {
    engine: Arc<Engine>,
    metrics: metrics::Metrics,
    /// Time after the start for which the member does not stop for a repair.
    repair_delay_ms: u64,
    digests: WorkLimit,
    /// Index of the last comparison that had a result, and whether the member was intact.
    compared: Mutex<Option<(Index, bool)>>,
    /// The results of [`go_voters`], once it has found a Go voter.
    go_comparisons: Mutex<Option<GoComparisons>>,
    /// Index of the last digest that this member has computed.
    digested: Mutex<Option<Index>>,
    /// Whether another member has found that digest right, until the schedule knows it.
    is_confirmed: AtomicBool,
    /// Number of requests for a comparison.
    requested: watch::Sender<u64>,
    /// Number of those requests after which a comparison has begun and ended.
    pub served: watch::Sender<u64>,
    /// Whether this member is about to stop for a repair.
    claims_turn: AtomicBool,
    /// Whether [`replica::Finding::Conflict`] holds.
    has_conflict: AtomicBool,
    /// Notified when the member must stop for a repair.
    needs_repair: Arc<Notify>,
    /// Permits one copy of the database at a time.
    copies: Arc<Semaphore>,
    /// The state that each member has asked for last.
    pins: Mutex<HashMap<u64, Pin>>,
}

#[derive(Clone)]
struct Pin {
    index: Index,
    expires: Instant,
    pinned: Arc<Pinned>,
    copy: Option<PinnedCopy>,
}

/// Returns whether a comparison must give way to a defragmentation that a client has requested, which cannot release
/// pinned pages. The schedule repeats the comparison. One that leads to a copy for a repair goes on.
fn must_yield(engine: &Engine, with_copy: bool) -> bool {
    !with_copy && engine.is_defragmenting()
}

impl Integrity {
    pub fn new(engine: Arc<Engine>, repair_delay_ms: u64, needs_repair: Arc<Notify>) -> Integrity {
        let integrity = Integrity {
            engine,
            metrics: metrics::Metrics::default(),
            repair_delay_ms,
            digests: WorkLimit::new(1),
            compared: Mutex::default(),
            go_comparisons: Mutex::default(),
            digested: Mutex::default(),
            is_confirmed: AtomicBool::new(false),
            requested: watch::Sender::new(0),
            served: watch::Sender::new(0),
            claims_turn: AtomicBool::new(false),
            has_conflict: AtomicBool::new(false),
            needs_repair,
            copies: Arc::new(Semaphore::new(1)),
            pins: Mutex::default(),
        };
        integrity.update_metrics();
        integrity
    }

    /// Asks for a comparison. Returns the value that [`Integrity::served`] reaches afterwards.
    pub fn request_comparison(&self) -> u64 {
        self.requested.send_modify(|count| *count += 1);
        *self.requested.borrow()
    }

    /// Adopts the result of another member's comparison, if this member has read its file for that comparison. This does
    /// not clear a finding of damage or a dispute.
    fn accept_confirmation(&self, index: Index) {
        if self.digested.lock().take_if(|own| *own == index).is_some() {
            self.is_confirmed.store(true, Ordering::Relaxed);
            self.record_result(index, true);
        }
    }

    fn record_result(&self, index: Index, is_intact: bool) {
        self.metrics.balsa_data_last_comparison_timestamp_seconds.set(engine::unix_seconds() as f64);
        *self.compared.lock() = Some((index, is_intact));
    }

    /// Returns the state that is pinned at `index` for `member`, and releases it unless `keep` returns true.
    fn take(&self, member: u64, index: Index, keep: fn(&Pin) -> bool) -> Option<Pin> {
        let mut pins = self.pins.lock();
        let pinned = pins.get(&member).filter(|pin| pin.index == index)?.clone();
        if !keep(&pinned) {
            pins.remove(&member);
        }
        Some(pinned)
    }

    /// Releases the state that is pinned for `member`.
    fn release(&self, member: u64) {
        self.pins.lock().remove(&member);
    }

    /// Releases the states that were not used in time or must yield, so that their pages can be reused.
    fn release_expired(&self) {
        self.pins
            .lock()
            .retain(|_, pin| pin.expires > Instant::now() && !must_yield(&self.engine, pin.copy.is_some()));
    }

    async fn survey(&self) -> survey::Survey<'_> {
        let peers = self.engine.peers();
        survey::Survey::new(peers.dialer(), peers.identity(), &self.status().members).await
    }

    fn covered_share(&self) -> Option<f64> {
        self.engine.store().backend().read().covered_share()
    }

    fn update_metrics(&self) {
        let data_status = self.engine.database().data_status();
        let has_conflict = self.has_conflict.load(Ordering::Relaxed);
        self.metrics.balsa_data_contradicted.set_bool(has_conflict || data_status.log_status.loss.is_some());
        self.metrics.balsa_data_damaged.set_bool(data_status.is_damaged());
        self.metrics.balsa_data_disputed.set_bool(data_status.is_disputed());
    }

    /// Pins the state at `index` for a comparison that `member` runs.
    async fn pin_for(&self, member: u64, index: Index, with_copy: bool) -> PinResponse {
        self.release(member);
        if with_copy && self.engine.database().data_status().disputed_with.contains_key(&member) {
            let database = self.engine.database().clone();
            // The comparison reports an error, and publishes the new data status.
            let _ = self.engine.background().run(move || database.end_dispute(member)).await;
            self.request_comparison();
        }

        let (sender, receiver) = oneshot::channel();
        let deliver = Box::new(move |pinned| drop(sender.send(pinned)));
        // If the member stops, the request is dropped, which ends the wait.
        self.engine.pin_at(PinRequest { member, index, with_copy, deliver });
        let timeout = async {
            tokio::time::sleep(ENTRY_WAIT).await;
            if self.engine.leadership().commit_index() >= index.0 {
                tokio::time::sleep(APPLY_WAIT).await;
            }
        };
        let pinned: Option<Pinned> = tokio::select! {
            pinned = receiver => pinned.ok(),
            () = timeout => None,
            () = self.engine.wait_stopping() => None,
        };

        let pinned = pinned.filter(|_| !must_yield(&self.engine, with_copy));
        let is_pinned = pinned.is_some();
        if let Some(mut pinned) = pinned {
            let copy =
                pinned.copy.take().map(|source| PinnedCopy::new(source, self.engine.database().clone()));
            let mut expires = Instant::now() + 2 * APPLY_WAIT;
            if with_copy {
                expires += digest_timeout(self.engine.store().size_bytes());
            }
            self.pins.lock().insert(member, Pin { index, expires, pinned: Arc::new(pinned), copy });
        }
        PinResponse { is_pinned, applied: self.engine.store().applied_index() }
    }

    /// Hashes the state of [`Integrity::pin_for`]. Returns `None` if it is unavailable, and an error if it is damaged.
    async fn digest_for(&self, member: u64, index: Index) -> Option<Result<Digest, String>> {
        let (pinned, with_copy) =
            self.take(member, index, |pin| pin.copy.is_some()).map(|pin| (pin.pinned, pin.copy.is_some()))?;
        let must_end = self.digest_limit(with_copy);
        let hashed = self.engine.background().run_for(None, &self.digests, move |caller| {
            pinned.state.digest(&|| caller.is_canceled() || must_end())
        });
        let digest = hashed.await?;

        *self.digested.lock() = matches!(digest, Ok(Some(_))).then_some(index);
        let is_for_peer = member != self.engine.id();
        if digest.is_err() && is_for_peer && !self.engine.database().data_status().is_damaged() {
            self.request_comparison();
        }
        digest.map_err(|error| error.to_string()).transpose()
    }

    /// Returns the test whether a digest must end. No page is reused while it reads, so it gives up when the database has
    /// grown half the way to its quota.
    fn digest_limit(&self, with_copy: bool) -> impl Fn() -> bool + Send + use<> {
        const GROWTH_MIN_BYTES: u64 = 16 << 20;
        let engine = self.engine.clone();
        let held_bytes = self.engine.store().size_held_bytes();
        let room_bytes = engine.store().quota_bytes().unwrap_or(u64::MAX).saturating_sub(held_bytes);
        let bytes_max = held_bytes + (room_bytes / 2).max(GROWTH_MIN_BYTES);
        move || {
            let has_grown = engine.store().size_held_bytes() > bytes_max;
            if has_grown {
                logging::warning!(
                    "gave up a comparison, because the database grows toward its quota meanwhile; raise --quota-backend-bytes"
                );
            }
            has_grown || must_yield(&engine, with_copy) || engine.is_stopping()
        }
    }

    /// Checks and hashes the current state, without other members.
    async fn digest_alone(&self) -> Option<Result<Digest, String>> {
        if must_yield(&self.engine, false) {
            return None;
        }
        let state = self.engine.with_store(|store| store.pin()).await.ok()?;
        let must_end = self.digest_limit(false);
        let hashed = self
            .engine
            .background()
            .run_for(None, &self.digests, move |caller| state.digest(&|| caller.is_canceled() || must_end()));
        hashed.await?.map_err(|error| error.to_string()).transpose()
    }

    fn status(&self) -> Status {
        let hashes = self.engine.store().kv().compaction_hashes().into_iter();
        Status {
            id: self.engine.id(),
            data_status: Some(self.engine.database().data_status()),
            claims_turn: self.claims_turn.load(Ordering::SeqCst),
            applied: self.engine.store().applied_index(),
            size_bytes: self.engine.store().size_bytes(),
            members: self.engine.store().members().list.values().cloned().collect(),
            removed: self.engine.store().members().removed.iter().copied().collect(),
            compactions: hashes.map(|kv| (kv.hash_revision, (kv.compact_revision, kv.hash))).collect(),
        }
    }
}

impl Feature for Integrity {
    fn check(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            members::ask_last_cluster(&self.engine).await?;
            if !self.engine.config().features.initial_corrupt_check {
                return Ok(());
            }
            let checked = corruption::initial_check(&self.engine).await;
            // An exit would repeat at each start, and no repair could ever begin.
            if checked.is_err() && self.engine.config().auto_repair && task::settle_difference(self).await {
                return Ok(());
            }
            checked.inspect_err(|reason| logging::error!("checkInitialHashKV failed", "error" = reason))
        })
    }

    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        self.engine.failure().spawn_task(corruption::run(self.engine.clone()));
        Box::pin(async move { task::run(&self).await })
    }

    /// Like a stream of Raft messages, which also carries the data, a request must come from a current member.
    fn route<'a>(&'a self, request: &'a http::request::Parts) -> Route<'a> {
        let path = request.uri.path().strip_prefix(survey::PREFIX)?;
        let query = request.uri.query();
        Some(Box::pin(serve_member(&self.engine, request, move |from| {
            routes::serve(self, from, path, query)
        })))
    }

    fn metrics(&self) -> Vec<Row<'_>> {
        self.metrics.balsa_data_checksummed_ratio.set(self.covered_share().unwrap_or(-1.0));
        self.metrics.all()
    }

    /// A list that has shrunk to this member lets it bootstrap or restore a cluster, beside the one that has the data.
    fn is_unready(&self) -> bool {
        !self.engine.config().members_file.is_empty() && self.has_conflict.load(Ordering::Relaxed)
    }

    fn problem(&self) -> Option<HealthProblem> {
        let log_status = self.engine.database().data_status().log_status;
        let name = self.engine.database().member_name();
        if log_status.loss.is_some() {
            let explanation = replica::Finding::LostEntries.explain(name).to_string();
            return Some(HealthProblem { name: "LOST ENTRIES", explanation });
        }
        self.has_conflict.load(Ordering::Relaxed).then(|| HealthProblem {
            name: "CONFLICT",
            explanation: replica::Finding::Conflict.explain(name).to_string(),
        })
    }

    fn health(&self) -> Option<String> {
        let (index, is_intact) = (*self.compared.lock()).unzip();
        let state = match self.engine.database().data_status() {
            data_status if data_status.is_damaged() => DataState::Damaged,
            data_status if data_status.is_disputed() => DataState::Disputed,
            _ if is_intact == Some(true) => DataState::Intact,
            _ => DataState::Unknown,
        };
        let checksummed_percent = self.covered_share().map(|share| (share * 1000.0).floor() / 10.0);
        let go_comparisons = self.go_comparisons.lock().clone();
        Some(health_field(
            "data",
            Data { state, compared_index: index.map(|index| index.0), checksummed_percent, go_comparisons },
        ))
    }
}
