//! A client that sends puts and gets beside other load. Its requests must succeed while the load lasts. Their latency
//! depends on the machine, and is only checked with `BALSA_LONG=1`.
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Member, Ports, WAIT_MAX, balsa, long_tests_enabled};
use etcd_client::Client;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout};

/// Number of connections. They are distributed over the server's event loops, so that a single blocked event loop is
/// noticed.
const CONNECTIONS: usize = 4;
/// Interval between two requests of a connection. In unoptimised builds, a higher rate can saturate two slow cores.
const PERIOD: Duration = Duration::from_millis(20);
/// Minimum duration of a phase, with and without load.
const PHASE: Duration = Duration::from_millis(800);
/// Maximum number of phases with load. If the latency is too high in all of them, the test fails.
const ROUNDS_MAX: usize = 6;
/// Latency that the scheduler can add to a request on a busy machine with two cores.
const SCHEDULING: Duration = Duration::from_millis(20);
/// Held while a test of this process measures.
static MEASURING: Mutex<()> = Mutex::const_new(());

/// Latencies of the requests of a phase.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Latencies {
    pub p99: Duration,
    pub max: Duration,
    pub requests: usize,
}

impl fmt::Debug for Latencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p99 {:.1?}, max {:.1?} of {}", self.p99, self.max, self.requests)
    }
}

/// The client. It has its own thread, so that tasks on the caller's runtime do not affect the latencies.
pub struct LatencyProbe {
    runtime: Option<Runtime>,
    clients: Vec<Client>,
}

impl LatencyProbe {
    /// Connects to the member on `port`.
    pub async fn connect(port: u16) -> LatencyProbe {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let mut clients = Vec::new();
        for index in 0..CONNECTIONS {
            let connected = runtime.spawn(async move {
                let mut client =
                    Client::connect([format!("127.0.0.1:{port}")], None).await.expect("an endpoint");
                // The connection is established with the first request.
                put(&mut client, &key(index)).await;
                client
            });
            clients.push(connected.await.expect("a connection"));
        }
        LatencyProbe { runtime: Some(runtime), clients }
    }

    /// Starts to send puts and gets at a fixed rate over all connections.
    pub fn start(&self) -> Measurement {
        let stop = Arc::new(AtomicBool::new(false));
        let runtime = self.runtime.as_ref().expect("a runtime");
        let start = |(index, client): (usize, &Client)| {
            runtime.spawn(requests(client.clone(), key(index), stop.clone()))
        };
        let connections = self.clients.iter().enumerate().map(start).collect();
        Measurement { stop, connections }
    }

    /// Measures latencies for the duration of `phase`.
    pub async fn measure(&self, phase: Duration) -> Latencies {
        let measurement = self.start();
        tokio::time::sleep(phase).await;
        measurement.finish().await
    }
}

impl Drop for LatencyProbe {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// A running measurement; see [`LatencyProbe::start`].
pub struct Measurement {
    stop: Arc<AtomicBool>,
    connections: Vec<JoinHandle<Vec<Duration>>>,
}

impl Measurement {
    /// Stops sending requests, and returns the latencies of all.
    pub async fn finish(self) -> Latencies {
        self.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for connection in self.connections {
            all.extend(connection.await.expect("the probe's requests succeed"));
        }
        all.sort_unstable();
        let last = all.len().checked_sub(1).expect("some requests");
        Latencies { p99: all[last * 99 / 100], max: all[last], requests: all.len() }
    }
}

fn key(index: usize) -> String {
    format!("probe/{index}")
}

async fn put(client: &mut Client, key: &str) {
    let put = client.put(key, [b'v'; 64], None);
    timeout(WAIT_MAX, put).await.expect("a put in time").expect("a put");
}

async fn get(client: &mut Client, key: &str) {
    let got = timeout(WAIT_MAX, client.get(key, None)).await.expect("a get in time");
    assert_eq!(got.expect("a get").count(), 1);
}

/// Sends at least one put and one get, and returns the latencies of all requests, measured from their scheduled times.
///
/// A request does not wait for the previous one. Otherwise requests that take slightly longer than [`PERIOD`] would
/// accumulate in the client, and look like a stall of the member.
async fn requests(client: Client, key: String, stop: Arc<AtomicBool>) -> Vec<Duration> {
    let mut sent = JoinSet::new();
    let mut due = Instant::now();
    while sent.len() < 2 || !stop.load(Ordering::Relaxed) {
        tokio::time::sleep_until(due).await;
        let (mut client, key, is_put) = (client.clone(), key.clone(), sent.len() % 2 == 0);
        sent.spawn(async move {
            if is_put {
                put(&mut client, &key).await;
            } else {
                get(&mut client, &key).await;
            }
            due.elapsed()
        });
        due += PERIOD;
    }
    sent.join_all().await
}

/// Asserts that the member on `port` responds to requests while `begin` runs and while its load continues. The result
/// of `begin` is dropped after the last response, and must then end the load (a [`tokio::task::JoinSet`] aborts its
/// tasks, a connection closes).
///
/// With `BALSA_LONG=1`, also asserts that the p99 latency is at most twice that of an idle member at the same time.
/// Other load on the machine affects both members. If the latency is too high, the measurement is repeated several
/// times.
pub async fn assert_served_during<Load>(port: u16, begin: impl AsyncFnMut() -> Load) {
    assert_served_within(port, SCHEDULING, begin).await;
}

/// Like [`assert_served_during`], for a load that takes much longer without compiler optimisations. `allowance`
/// replaces [`SCHEDULING`] as the permitted additional latency.
pub async fn assert_served_within<Load>(
    port: u16,
    allowance: Duration,
    mut begin: impl AsyncFnMut() -> Load,
) {
    if !long_tests_enabled() {
        let probe = LatencyProbe::connect(port).await;
        let measurement = probe.start();
        let _load = begin().await;
        tokio::time::sleep(PHASE).await;
        measurement.finish().await;
        return;
    }
    // The load of another test would affect the result.
    let _guard = MEASURING.lock().await;
    let dir = tempfile::tempdir().expect("a directory");
    let none: &[&str] = &[];
    let idle = Member::start(&balsa(), &dir.path().join("idle"), Ports::free(), none);
    let (loaded_probe, idle_probe) =
        (LatencyProbe::connect(port).await, LatencyProbe::connect(idle.ports.client).await);
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let measurements = (loaded_probe.start(), idle_probe.start());
        let load = begin().await;
        tokio::time::sleep(PHASE).await;
        let (busy, quiet) = (measurements.0.finish().await, measurements.1.finish().await);
        drop(load);
        if busy.p99 <= 2 * quiet.p99 + allowance {
            return;
        }
        rounds.push((busy, quiet));
        // Waits until the load has ended.
        tokio::time::sleep(PHASE).await;
    }
    panic!("requests during the load take too long; (loaded member, idle member): {rounds:?}");
}

/// Returns whether the best phase with load is close enough to the best phase without load.
fn is_bounded(quiet: &[Latencies], busy: &[Latencies]) -> bool {
    let best = |phases: &[Latencies]| phases.iter().min().map_or(Duration::MAX, |phase| phase.p99);
    best(busy) <= 2 * best(quiet) + SCHEDULING
}

/// Latencies before a load that cannot be interrupted.
pub struct Baseline {
    probe: LatencyProbe,
    phases: Vec<Latencies>,
}

impl Baseline {
    /// Measures the member on `port` before the load starts.
    pub async fn measure(port: u16) -> Baseline {
        let probe = LatencyProbe::connect(port).await;
        if !long_tests_enabled() {
            return Baseline { probe, phases: Vec::new() };
        }
        let _guard = MEASURING.lock().await;
        let phases = vec![probe.measure(PHASE).await, probe.measure(PHASE).await];
        Baseline { probe, phases }
    }

    /// Asserts the same as [`assert_served_during`] for the current load.
    pub async fn assert_served_as_before(&self) {
        if !long_tests_enabled() {
            self.probe.start().finish().await;
            return;
        }
        let _guard = MEASURING.lock().await;
        let mut busy = Vec::new();
        while !is_bounded(&self.phases, &busy) {
            assert!(
                busy.len() < ROUNDS_MAX,
                "requests take too long\n before: {:?}\n now: {busy:?}",
                self.phases
            );
            busy.push(self.probe.measure(PHASE).await);
        }
    }
}
