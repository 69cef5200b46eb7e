//! Clients that read and write a few keys of a cluster, and watchers. Afterwards, checks the results of all operations.
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use etcd_client::{Client, GetOptions, WatchOptions};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use super::WAIT_MAX;
use super::cluster::Cluster;
use super::history::{History, Operation, OperationKind};
use super::server::eventually;

const KEYS: usize = 5;
const CLIENTS_PER_MEMBER: usize = 3;
/// Timeout of an operation. The result of a write is then unknown.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
struct Shared {
    /// Pause between two operations of a client.
    pause: Duration,
    history: Mutex<History>,
    stop: AtomicBool,
    values: AtomicU64,
    /// One entry for each member.
    completed: Vec<Completed>,
}

/// Number of successful operations at a member.
#[derive(Default)]
struct Completed {
    writes: AtomicUsize,
    reads: AtomicUsize,
}

fn name(key: usize) -> String {
    format!("register/{key}")
}

/// Reads and writes at one member until `stop` is set.
async fn client(endpoint: String, member: usize, shared: Arc<Shared>, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut connected = None;
    while !shared.stop.load(Ordering::Relaxed) {
        let Some(client) = &mut connected else {
            connected = Client::connect([&endpoint], None).await.ok();
            continue;
        };
        let key = random.random_range(0..KEYS);
        let begun = Instant::now();
        let kind =
            if random.random() { Some(write(client, &shared, key).await) } else { read(client, key).await };
        let is_known =
            kind.as_ref().is_some_and(|kind| !matches!(kind, OperationKind::Write { revision: 0, .. }));
        if let Some(kind) = kind {
            let Completed { writes, reads } = &shared.completed[member];
            let counter = if matches!(kind, OperationKind::Write { .. }) { writes } else { reads };
            counter.fetch_add(usize::from(is_known), Ordering::Relaxed);
            let operation = Operation { key, begun, ended: is_known.then(Instant::now), kind };
            shared.history.lock().expect("not poisoned").0.push(operation);
        }
        let pause = if is_known { shared.pause } else { Duration::from_millis(50) };
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

async fn write(client: &mut Client, shared: &Shared, key: usize) -> OperationKind {
    let value = shared.values.fetch_add(1, Ordering::Relaxed) + 1;
    let put = client.put(name(key), value.to_string(), None);
    let revision = match tokio::time::timeout(OPERATION_TIMEOUT, put).await {
        Ok(Ok(response)) => response.header().map_or(0, |header| header.revision()),
        _ => 0,
    };
    OperationKind::Write { value, revision }
}

async fn read(client: &mut Client, key: usize) -> Option<OperationKind> {
    let response = tokio::time::timeout(OPERATION_TIMEOUT, client.get(name(key), None)).await.ok()?.ok()?;
    let found = response
        .kvs()
        .first()
        .map(|kv| (kv.value_str().ok().and_then(|v| v.parse().ok()), kv.mod_revision()));
    let (value, revision) = found.map_or((0, 0), |(value, revision)| (value.expect("a number"), revision));
    Some(OperationKind::Read { value, revision })
}

/// Watches all keys at one member, and resumes after errors. Returns the received revisions.
async fn watch(endpoint: String, until: Arc<Mutex<Option<i64>>>) -> Vec<i64> {
    let mut seen: Vec<i64> = Vec::new();
    let done = |seen: &[i64]| {
        let until = *until.lock().expect("not poisoned");
        until.is_some_and(|until| seen.last().is_some_and(|last| *last >= until))
    };
    while !done(&seen) {
        let Ok(mut client) = Client::connect([&endpoint], None).await else { continue };
        let from = seen.last().map_or(1, |last| last + 1);
        let options = WatchOptions::new().with_prefix().with_start_revision(from);
        let Ok(Ok(mut stream)) =
            tokio::time::timeout(OPERATION_TIMEOUT, client.watch("register/", Some(options))).await
        else {
            continue;
        };
        while !done(&seen) {
            match tokio::time::timeout(Duration::from_secs(1), stream.message()).await {
                Ok(Ok(Some(response))) => {
                    let revisions =
                        response.events().iter().filter_map(|event| Some(event.kv()?.mod_revision()));
                    seen.extend(revisions);
                }
                Ok(_) => break,
                // There are no events, or the member is disconnected. The stream continues later.
                Err(_) => {}
            }
        }
    }
    seen
}

/// A running load.
pub struct Load {
    runtime: Runtime,
    shared: Arc<Shared>,
    /// Revision that the watchers must reach, once it is known.
    until: Arc<Mutex<Option<i64>>>,
    endpoints: Vec<String>,
    clients: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<Vec<i64>>>,
}

/// Results of a load.
pub struct Summary {
    pub acknowledged: usize,
    pub reads: usize,
}

impl Load {
    /// Starts clients and watchers at each endpoint.
    pub fn start(endpoints: &[String]) -> Load {
        Load::paced(endpoints, Duration::ZERO)
    }

    /// Starts clients that pause after each operation, so that the history of a long test fits into memory.
    pub fn paced(endpoints: &[String], pause: Duration) -> Load {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let completed = endpoints.iter().map(|_| Completed::default()).collect();
        let shared = Arc::new(Shared { pause, completed, ..Shared::default() });
        let until = Arc::new(Mutex::new(None));
        let count = endpoints.len();
        let clients = (0..count * CLIENTS_PER_MEMBER)
            .map(|at| {
                runtime.spawn(client(endpoints[at % count].clone(), at % count, shared.clone(), at as u64))
            })
            .collect();
        let watchers =
            endpoints.iter().map(|endpoint| runtime.spawn(watch(endpoint.clone(), until.clone()))).collect();
        Load { runtime, shared, until, endpoints: endpoints.to_vec(), clients, watchers }
    }

    /// Returns the longest time since `from` in which no write was acknowledged.
    pub fn longest_gap(&self, from: Instant) -> Duration {
        self.shared.history.lock().expect("not poisoned").longest_gap(from, Instant::now())
    }

    /// Waits until each member has acknowledged some more writes.
    pub fn wait_for_writes(&self, cluster: &Cluster) {
        const WRITES: usize = 10;
        let writes = |completed: &Completed| completed.writes.load(Ordering::Relaxed);
        let before: Vec<usize> = self.shared.completed.iter().map(writes).collect();
        let start = Instant::now();
        for (at, completed) in self.shared.completed.iter().enumerate() {
            while writes(completed) < before[at] + WRITES {
                assert!(start.elapsed() < WAIT_MAX, "member {at} acknowledges no writes\n{}", cluster.logs());
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Waits until `count` writes and `count` reads have succeeded since the start.
    pub fn wait_for_total(&self, count: usize) {
        eventually("enough writes and reads succeed", || {
            let all = || self.shared.completed.iter();
            all().map(|completed| completed.writes.load(Ordering::Relaxed)).sum::<usize>() >= count
                && all().map(|completed| completed.reads.load(Ordering::Relaxed)).sum::<usize>() >= count
        });
    }

    /// Stops the clients, waits for the watchers, and checks all results. All members must be running.
    pub fn finish(self) -> Summary {
        self.shared.stop.store(true, Ordering::Relaxed);
        let seen = self.runtime.block_on(async {
            for client in self.clients {
                client.await.expect("a client");
            }
            let mut client = Client::connect([&self.endpoints[0]], None).await.expect("a client");
            let options = GetOptions::new().with_prefix();
            let all = client.get("register/", Some(options)).await.expect("a list");
            let newest = all.kvs().iter().map(|kv| kv.mod_revision()).max().unwrap_or(0);
            *self.until.lock().expect("not poisoned") = Some(newest);
            let mut seen = Vec::new();
            for watcher in self.watchers {
                let ended = tokio::time::timeout(WAIT_MAX, watcher).await;
                seen.push(ended.expect("the watcher catches up").expect("a watcher"));
            }
            seen
        });
        let history = std::mem::take(&mut *self.shared.history.lock().expect("not poisoned"));
        let violations = history.violations();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        let is_acknowledged = |o: &Operation| matches!(o.kind, OperationKind::Write { revision: 1.., .. });
        // Each revision is a write of one key, so that a missing acknowledged revision is detected.
        for revisions in &seen {
            assert!(
                revisions.windows(2).all(|pair| pair[1] > pair[0]),
                "out of order or twice: {revisions:?}"
            );
            let revisions: std::collections::HashSet<i64> = revisions.iter().copied().collect();
            let lost = history.count(|o| is_acknowledged(o) && !revisions.contains(&o.revision()));
            assert_eq!(lost, 0, "acknowledged writes without an event");
        }
        assert!(seen.windows(2).all(|pair| pair[0] == pair[1]), "the watchers received different revisions");
        Summary {
            acknowledged: history.count(is_acknowledged),
            reads: history.count(|o| matches!(o.kind, OperationKind::Read { .. })),
        }
    }
}
