//! Reports the current faults of disks and links in the log, the metrics and the health page. The cluster hides most of
//! them from its clients, so the operator would not notice them otherwise.

mod journal;
mod observer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engine::feature::health_field;
use engine::metrics::{Family, Gauge, Row};
use engine::stats::fault_cause::Cause;
use engine::{Engine, Feature};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::MemberId;

use journal::Journal;
use observer::Observer;

/// Pause between two observations.
const INTERVAL: Duration = Duration::from_millis(500);

engine::define_metrics! {
    balsa_member_sick: Gauge = "gauge" Gauge::default(),
        "1 if this member cannot serve writes and linearizable reads although another can, otherwise 0.";
    balsa_member_fault: Family<Gauge> = "gauge" Family::new(&["cause"], Gauge::default),
        "1 while this member observes a fault of this kind, otherwise 0.";
    balsa_early_elections_paused_seconds: Gauge = "gauge" Gauge::default(),
        "Time for which this member still waits for the whole election timeout, because an early election was needless.";
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Fault {
    cause: Cause,
    peer: Option<MemberId>,
    /// Whether the fault keeps this member from serving.
    is_sick: bool,
}

impl Fault {
    fn advice(&self, engine: &Engine) -> &'static str {
        match self.cause {
            Cause::NoQuorum if engine.peers().tls_failure().is_some() => Cause::PeerTls.advice(),
            cause => cause.advice(),
        }
    }
}

pub struct Faults {
    engine: Arc<Engine>,
    current: Mutex<BTreeSet<Fault>>,
    metrics: Metrics,
}

impl Faults {
    pub fn new(engine: Arc<Engine>) -> Faults {
        Faults { engine, current: Mutex::default(), metrics: Metrics::default() }
    }
}

impl Feature for Faults {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut observer = Observer::default();
            let mut journal = Journal::default();
            let mut sickness = self.engine.leadership().subscribe_sickness();
            let mut rounds = tokio::time::interval(INTERVAL);
            rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    _ = rounds.tick() => observer.observe_peers(&self.engine).await,
                    // Clients notice even a sickness that ends before the next round.
                    Ok(()) = sickness.changed() => {}
                    () = self.engine.wait_stopping() => return,
                }
                let faults = observer.faults(&self.engine);
                journal.write(&self.engine, &faults, Instant::now());
                *self.current.lock() = faults;
            }
        })
    }

    fn metrics(&self) -> Vec<Row<'_>> {
        let sickness = self.engine.leadership().sickness();
        self.metrics.balsa_member_sick.set_bool(sickness.is_some_and(|sickness| sickness.others_serve));
        self.metrics
            .balsa_early_elections_paused_seconds
            .set(self.engine.peers().early_election_pause().as_secs_f64().ceil());

        let current = self.current.lock();
        for cause in Cause::ALL {
            let is_present = current.iter().any(|fault| fault.cause == cause);
            self.metrics.balsa_member_fault.with(&[cause.name()]).set_bool(is_present);
        }
        self.metrics.all()
    }

    fn health(&self) -> Option<String> {
        let describe = |fault: &Fault| usage::health::Fault {
            cause: fault.cause.name().into(),
            peer_id: fault.peer.map(|id| id.to_string()),
            is_sick: fault.is_sick,
            problem: fault.cause.problem().into(),
            advice: fault.advice(&self.engine).into(),
        };
        let faults: Vec<_> = self.current.lock().iter().map(describe).collect();
        (!faults.is_empty()).then(|| health_field("faults", faults))
    }
}
