//! Enforces `--prefix-quota` before a write is proposed, and reports it in metrics.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use engine::grpc_status::{Code, OrStatus, Status};
use engine::metrics::{Counter, Family, Gauge, Row};
use engine::{AuthInfo, Engine};
use mvcc::prefix_quota::{Decision, InFlight, Reservation};
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{Instant, timeout_at};
use usage::QuotaUse;

use crate::write::Write;

engine::define_metrics! {
    balsa_prefix_quota_limit_bytes: Family<Gauge> = "gauge" Family::new(&["pattern"], Gauge::default),
        "The limit of each prefix that matches the pattern.";
    balsa_prefix_quota_live_bytes: Family<Gauge> = "gauge" Family::new(&["pattern"], Gauge::default),
        "Size of the current keys of the fullest prefix that matches the pattern.";
    balsa_prefix_quota_refused_requests_total: Family<Counter> = "counter" Family::new(&["pattern"], Counter::default),
        "The total number of writes that were refused because a prefix that matches the pattern was full.";
    balsa_prefix_quota_used_bytes: Family<Gauge> = "gauge" Family::new(&["pattern"], Gauge::default),
        "Size of the keys and the history of the fullest prefix that matches the pattern.";
}

/// Number of queues for the writes that wait. Only the first of each asks again when a write ends.
const QUEUES: usize = 32;
/// The memory that a waiting write counts at least.
const WAITING_BYTES_MIN: usize = 4 << 10;
/// The database has room for a write if it stays below this share of its quota.
const ROOM_PERCENT: u64 = 85;
/// Factor on the size of a write when its room is checked. It allows for other members that admit writes at the same time.
const ROOM_FACTOR: u64 = 4;
/// A report of the space in use is reused for this many times as long as it took to compute.
const REUSE_FACTOR: u32 = 50;
/// Maximum wait for a report of the space in use.
const SPACE_USE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Quotas {
    queues: [Mutex<()>; QUEUES],
    waiting_bytes: Semaphore,
    in_flight: InFlight,
    released: Notify,
    metrics: Metrics,
}

/// An admitted write. It must be kept until the write is applied.
pub struct Permit<'a> {
    reservation: Option<Reservation<'a>>,
    released: &'a Notify,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        drop(self.reservation.take());
        self.released.notify_waiters();
    }
}

impl Quotas {
    pub fn new(config: &settings::Config) -> Quotas {
        Quotas {
            queues: Default::default(),
            waiting_bytes: Semaphore::new(engine::resources::Budgets::new(config).proposals / 2),
            in_flight: InFlight::default(),
            released: Notify::new(),
            metrics: Metrics::default(),
        }
    }

    /// Admits or refuses a write. Near a limit, it first waits for earlier writes to the same prefix, in the queue of the
    /// flow that `before_wait` returns.
    pub async fn admit(
        &self,
        engine: &Engine,
        auth_info: &AuthInfo,
        write: &impl Write,
        mut before_wait: impl FnMut() -> usage::Flow,
    ) -> Result<Option<Permit<'_>>, Status> {
        let store = engine.store();
        let mut puts = Vec::new();
        write.puts(&mut puts);
        // Puts of the same key are in different branches, so only the largest counts.
        puts.sort_by_key(|&put| (&put.key, put.ignore_value, Reverse(put.value.len())));
        puts.dedup_by(|a, b| a.key == b.key && a.ignore_value == b.ignore_value);

        let has_room = |bytes| {
            store.quota_bytes().is_none_or(|quota| {
                let (_, in_use_bytes) = store.reported_sizes();
                in_use_bytes + ROOM_FACTOR * bytes < quota / 100 * ROOM_PERCENT
            })
        };
        let deadline = Instant::now() + engine.request_timeout();
        let mut place = None;
        loop {
            let released = self.released.notified();
            match self.in_flight.decide(store.kv(), &puts, has_room) {
                Decision::Unlimited => return Ok(None),
                Decision::Admit(reservation) => {
                    return Ok(Some(Permit { reservation: Some(reservation), released: &self.released }));
                }
                Decision::Wait if place.is_none() => {
                    let flow = before_wait();
                    let bytes = write.encoded_len().max(WAITING_BYTES_MIN) as u32;
                    let memory = self
                        .waiting_bytes
                        .try_acquire_many(bytes)
                        .map_err(|_| engine.stats().overloaded(engine::request_limits::QUEUED_WRITES))?;
                    let queue = &self.queues[(flow.client ^ flow.prefix ^ flow.connection) as usize % QUEUES];
                    place = Some((
                        memory,
                        timeout_at(deadline, queue.lock())
                            .await
                            .map_err(|_| engine.stats().overloaded(engine::request_limits::QUEUED_WRITES))?,
                    ));
                }
                Decision::Wait => timeout_at(deadline, released)
                    .await
                    .map_err(|_| engine.stats().overloaded(engine::request_limits::QUEUED_WRITES))?,
                Decision::Refuse(full) => {
                    store
                        .check(auth_info.identity(), |permission| {
                            puts.iter().try_for_each(|put| permission.put(put))
                        })
                        .or_status()?;
                    self.metrics.balsa_prefix_quota_refused_requests_total.with(&[&full.pattern]).inc();
                    return Err(refusal(&full));
                }
            }
        }
    }

    pub fn metrics(&self, engine: &Engine) -> Vec<Row<'_>> {
        let metrics = &self.metrics;
        for fullest in engine.store().kv().fullest_prefix_by_rule() {
            let labels = [fullest.pattern.as_str()];
            metrics.balsa_prefix_quota_limit_bytes.with(&labels).set(fullest.limit_bytes as f64);
            metrics.balsa_prefix_quota_live_bytes.with(&labels).set(fullest.live_bytes as f64);
            metrics.balsa_prefix_quota_used_bytes.with(&labels).set(fullest.used_bytes as f64);
            metrics.balsa_prefix_quota_refused_requests_total.with(&labels);
        }
        metrics.all()
    }
}

fn refusal(full: &QuotaUse) -> Status {
    let [used, limit] = [full.used_bytes, full.limit_bytes].map(golang::size);
    let advice = full.filler().advice("--prefix-quota");
    let prefix = full.prefix.escape_debug();
    let text = format!(
        "etcdserver: prefix quota exceeded: {prefix} uses {used} of {limit} and has no room for this write; {advice}"
    );
    Status::new(Code::ResourceExhausted, text)
}

/// The latest report of what fills the database, and until when it is reused. Tools ask every second, and computing a report
/// visits all keys.
#[derive(Default)]
pub struct RecentSpaceUse(Arc<Mutex<Option<(Instant, usage::SpaceUse)>>>);

impl RecentSpaceUse {
    /// Returns `None` if the database has room, or if the answer is not ready in time.
    pub async fn near_quota(
        &self,
        engine: &Arc<impl std::ops::Deref<Target = Engine> + Send + Sync + 'static>,
    ) -> Option<usage::SpaceUse> {
        if engine.store().size_bytes() < engine.store().quota_bytes()? / 100 * usage::NEAR_QUOTA_PERCENT {
            return None;
        }

        let mut recent = self.0.clone().try_lock_owned().ok()?;
        let engine = engine.clone();
        let start = Instant::now();
        let update = tokio::spawn(async move {
            if recent.as_ref().is_none_or(|(until, _)| start >= *until) {
                *recent =
                    engine.space_use().await.map(|usage| (start + REUSE_FACTOR * start.elapsed(), usage));
            }
            recent.clone().map(|(_, usage)| usage)
        });
        timeout_at(start + SPACE_USE_TIMEOUT, update).await.ok()?.ok()?
    }
}
