//! Samples and diagnoses the cluster in the background, so that all open pages together cause the load of one.
mod observer;

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

use diagnosis::collect::Report;
use diagnosis::load::{self, LATENCY};
use diagnosis::sample::{MemberSample, Sample};
use serde::Serialize;
use tokio::sync::watch;

use self::observer::Observer;
use crate::source::Cluster;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The cluster is also diagnosed when a member, the leader, a fault or an alarm comes or goes.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(15);
/// Time that the plots cover. Sampling stops if no page has asked for this long.
const HISTORY: Duration = Duration::from_secs(600);

const READS: &[&str] = &["Range", "RangeStream"];
const WRITES: &[&str] = &["Put", "DeleteRange", "Txn"];

#[derive(Default)]
pub struct Monitor {
    asked: watch::Sender<Option<Instant>>,
    state: watch::Sender<Option<State>>,
}

pub struct State {
    pub sample: Sample,
    pub report: Report,
    /// Whether a diagnosis was due, but was left out because no page showed it.
    pub is_report_stale: bool,
    pub points: VecDeque<Point>,
}

/// The load of the members between two samples.
#[derive(Serialize)]
pub struct Point {
    /// Seconds since 1970.
    pub time: f64,
    members: Vec<Load>,
}

/// Rates per second, and 99th percentiles in seconds.
#[derive(Serialize)]
struct Load {
    id: String,
    reads: f64,
    writes: f64,
    others: f64,
    latency: Option<f64>,
    /// Duration of a read of the console, if the member has no metric for `latency`.
    probe: Option<f64>,
    sync: Option<f64>,
    commit: Option<f64>,
}

impl Monitor {
    /// Starts sampling if it has stopped, and passes the latest state to `read`.
    pub async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> Option<T> {
        self.asked.send_replace(Some(Instant::now()));
        self.state.subscribe().wait_for(Option::is_some).await.ok()?.as_ref().map(read)
    }

    pub async fn run(&self, cluster: &Cluster) {
        let is_recent = |asked: &Option<Instant>| asked.is_some_and(|time| time.elapsed() < HISTORY);
        let mut observer = Observer::new(cluster);
        while self.asked.subscribe().wait_for(is_recent).await.is_ok() {
            let sample = observer.sample().await;
            let report = observer.diagnose().await;
            self.state.send_replace(Some(State {
                sample,
                report,
                is_report_stale: false,
                points: VecDeque::new(),
            }));

            while is_recent(&self.asked.borrow()) {
                tokio::time::sleep(SAMPLE_INTERVAL).await;
                let sample = observer.sample().await;
                let probes = observer.probe(&sample).await;
                // A diagnosis costs Raft entries, and the next one replaces it.
                let is_shown = self.asked.borrow().is_some_and(|time| time.elapsed() < 2 * SAMPLE_INTERVAL);
                let is_due = is_shown
                    && self.state.borrow().as_ref().is_some_and(|state| state.is_diagnosis_due(&sample));
                let report = if is_due { Some(observer.diagnose().await) } else { None };
                self.state.send_modify(|state| {
                    if let Some(state) = state {
                        state.update(sample, probes, report, is_shown);
                    }
                });
            }
            self.state.send_replace(None);
        }
    }
}

impl State {
    fn is_diagnosis_due(&self, sample: &Sample) -> bool {
        let health = |member: &MemberSample| {
            let faults = member.metrics.as_ref().ok().and_then(|metrics| metrics.sum("balsa_member_fault"));
            member.status.as_ref().ok().map(|status| (status.leader, status.errors.clone(), faults))
        };
        self.is_report_stale
            || !self.report.time.elapsed().is_ok_and(|age| age < DIAGNOSIS_INTERVAL)
            || self.sample.members.iter().map(health).ne(sample.members.iter().map(health))
    }

    fn update(&mut self, sample: Sample, probes: Vec<Option<f64>>, report: Option<Report>, is_shown: bool) {
        let time = unix_seconds(sample.time);
        let members = sample.members.iter().zip(probes).filter_map(|(now, probe)| {
            Load::between(self.sample.members.iter().find(|before| before.id == now.id)?, now, probe)
        });
        self.points.retain(|point| (time - HISTORY.as_secs_f64()..time).contains(&point.time));
        self.points.push_back(Point { time, members: members.collect() });
        self.is_report_stale = !is_shown && self.is_diagnosis_due(&sample);
        self.sample = sample;
        if let Some(report) = report {
            self.report = report;
        }
    }
}

impl Load {
    fn between(before: &MemberSample, now: &MemberSample, probe: Option<f64>) -> Option<Load> {
        let old = before.metrics.as_ref().ok()?;
        let new = now.metrics.as_ref().ok()?;
        let p99 = |name: &str| new.histogram(name).since(&old.histogram(name)).quantile(0.99);

        let mut reads = 0.0;
        let mut writes = 0.0;
        let mut others = 0.0;
        for method in load::methods(old, new, (now.time - before.time).as_secs_f64()) {
            match method.name.as_str() {
                name if READS.contains(&name) => reads += method.rate,
                name if WRITES.contains(&name) => writes += method.rate,
                _ => others += method.rate,
            }
        }

        Some(Load {
            id: format!("{:x}", now.id),
            reads,
            writes,
            others,
            latency: p99(LATENCY),
            probe,
            sync: p99("etcd_disk_wal_fsync_duration_seconds"),
            commit: p99("etcd_disk_backend_commit_duration_seconds"),
        })
    }
}

pub fn unix_seconds(time: SystemTime) -> f64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
