//! A workload like that of kube-apiserver, whose results are checked: creates with a comparison of the revision,
//! optimistic updates, paginated lists, a watch with previous values and progress requests, compactions, and values of
//! 1 KB to 100 KB.
use etcd_client::{
    Client, Compare, CompareOp, Error, EventType, GetOptions, Txn, TxnOp, TxnOpResponse, WatchOptions,
};
use harness::server::eventually_async;
use harness::{Member, Ports, WAIT_MAX, balsa, long_tests_enabled};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PREFIX: &str = "/registry/";
const WRITERS: usize = 12;
const OBJECTS: u64 = 40;

/// Minimum duration of the load: ten seconds, or ten minutes with `BALSA_LONG`.
fn load_duration() -> Duration {
    Duration::from_secs(if long_tests_enabled() { 600 } else { 10 })
}

/// Returns the seed in `BALSA_SEED`, a new one with `BALSA_LONG`, or a fixed one.
fn seed() -> u64 {
    let chosen = std::env::var("BALSA_SEED").ok().and_then(|seed| seed.parse().ok());
    chosen.unwrap_or_else(|| if long_tests_enabled() { rand::random::<u32>().into() } else { 1 })
}

/// All objects at a revision: mod revision and checksum of the value by key.
#[derive(Clone, Default)]
struct State {
    revision: i64,
    objects: BTreeMap<Vec<u8>, (i64, u32)>,
}

/// State of the watch, with previous states for comparison with lists at older revisions.
#[derive(Default)]
struct Cache {
    current: State,
    history: BTreeMap<i64, State>,
    events: u64,
    progress: u64,
}

struct Shared {
    cache: Mutex<Cache>,
    compacted: AtomicI64,
    stop: AtomicBool,
    /// Set after `stop`, when the watch has received all writes.
    stop_watch: AtomicBool,
    writes: AtomicI64,
    conflicts: AtomicI64,
    lists: AtomicI64,
}

impl Shared {
    /// Returns whether each kind of operation has occurred often enough for a meaningful result.
    fn has_enough_operations(&self) -> bool {
        let count = |counter: &AtomicI64| counter.load(Ordering::Relaxed);
        count(&self.writes) > 100
            && count(&self.lists) > 5
            && count(&self.conflicts) > 0
            && count(&self.compacted) > 0
            && self.cache.lock().expect("not poisoned").progress > 0
    }
}

/// Returns a random value of 1 to 100 KB.
fn value(random: &mut StdRng) -> Vec<u8> {
    let size = match random.random_range(0..20) {
        0 => 100_000,
        1..4 => 20_000,
        _ => random.random_range(1_000..3_000),
    };
    let mut value = vec![0; size];
    random.fill(&mut value[..]);
    value
}

fn fingerprint(value: &[u8]) -> u32 {
    crc32c::crc32c(value)
}

/// Creates, updates and deletes shared objects. Each change is only executed if the object has not changed since it was
/// read.
async fn write(mut client: Client, shared: Arc<Shared>, mut random: StdRng) -> Result<(), Error> {
    while !shared.stop.load(Ordering::Relaxed) {
        let key =
            format!("{PREFIX}pods/ns-{}/pod-{}", random.random_range(0..4), random.random_range(0..OBJECTS));
        let read = client.get(key.clone(), None).await?;
        let read_revision = read.kvs().first().map_or(0, |kv| kv.mod_revision());
        let guard = Compare::mod_revision(key.clone(), CompareOp::Equal, read_revision);
        let change = match (read_revision, random.random_range(0..5)) {
            (0, _) => TxnOp::put(key.clone(), value(&mut random), None),
            (_, 0) => TxnOp::delete(key.clone(), None),
            _ => TxnOp::put(key.clone(), value(&mut random), None),
        };
        let txn = Txn::new().when([guard]).and_then([change]).or_else([TxnOp::get(key.clone(), None)]);
        let response = client.txn(txn).await?;
        if response.succeeded() {
            shared.writes.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        shared.conflicts.fetch_add(1, Ordering::Relaxed);
        let Some(TxnOpResponse::Get(now)) = response.op_responses().into_iter().next() else {
            panic!("a response to the get");
        };
        let now = now.kvs().first().map_or(0, |kv| kv.mod_revision());
        assert_ne!(now, read_revision, "{key}: refused although nothing had changed");
    }
    Ok(())
}

/// Checks that each event matches the previous state, and records the resulting states.
async fn watch(mut client: Client, shared: Arc<Shared>) -> Result<(), Error> {
    let options =
        WatchOptions::new().with_prefix().with_start_revision(1).with_prev_key().with_progress_notify();
    let mut stream = client.watch(PREFIX, Some(options)).await?;
    let mut requested_at = Instant::now();
    while !shared.stop_watch.load(Ordering::Relaxed) {
        if requested_at.elapsed() > Duration::from_millis(500) {
            stream.request_progress().await?;
            requested_at = Instant::now();
        }
        let Ok(response) = tokio::time::timeout(Duration::from_millis(200), stream.message()).await else {
            continue;
        };
        let Some(response) = response? else { panic!("the watch ended") };
        assert!(!response.canceled(), "cancelled: {}", response.cancel_reason());
        let mut cache = shared.cache.lock().expect("not poisoned");
        let header = response.header().expect("header").revision();
        if response.events().is_empty() && !response.created() {
            cache.progress += 1;
            assert!(
                header >= cache.current.revision,
                "progress notification for {header} after events of {}",
                cache.current.revision
            );
        }
        for event in response.events() {
            let kv = event.kv().expect("a key-value pair");
            let revision = kv.mod_revision();
            assert!(revision > cache.current.revision, "event {revision} after {}", cache.current.revision);
            let before = cache.current.objects.get(kv.key()).copied();
            let previous = event.prev_kv().map(|prev| (prev.mod_revision(), fingerprint(prev.value())));
            // The previous value is only missing if it was compacted.
            assert!(
                previous == before
                    || previous.is_none() && revision <= shared.compacted.load(Ordering::SeqCst) + 1
            );
            match event.event_type() {
                EventType::Put => {
                    cache.current.objects.insert(kv.key().to_vec(), (revision, fingerprint(kv.value())))
                }
                EventType::Delete => cache.current.objects.remove(kv.key()),
            };
            cache.current.revision = revision;
            cache.events += 1;
            let state = cache.current.clone();
            cache.history.insert(revision, state);
        }
        while cache.history.len() > 2000 {
            cache.history.pop_first();
        }
    }
    Ok(())
}

/// Lists all objects in pages at the revision of the first page. Compares the result with the state of the watch.
async fn list(mut client: Client, shared: Arc<Shared>, mut random: StdRng) -> Result<(), Error> {
    while !shared.stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let (mut next, mut revision, mut found) = (PREFIX.as_bytes().to_vec(), 0, BTreeMap::new());
        let limit = random.random_range(1..=30);
        let mut remaining = None;
        loop {
            let options =
                GetOptions::new().with_range("/registry0").with_limit(limit).with_revision(revision);
            let page = match client.get(next.clone(), Some(options)).await {
                Ok(page) => page,
                Err(error) if error.to_string().contains("compacted") && revision > 0 => break,
                Err(error) => return Err(error),
            };
            revision = if revision == 0 { page.header().expect("header").revision() } else { revision };
            assert_eq!(page.more(), page.count() > page.kvs().len() as i64);
            if let Some(remaining) = remaining {
                assert_eq!(page.count(), remaining, "pages of one revision have different counts");
            }
            remaining = Some(page.count() - page.kvs().len() as i64);
            for kv in page.kvs() {
                found.insert(kv.key().to_vec(), (kv.mod_revision(), fingerprint(kv.value())));
                next = [kv.key(), b"\0"].concat();
            }
            if !page.more() {
                assert_matches_cache(&shared, revision, &found).await;
                break;
            }
        }
    }
    Ok(())
}

/// Waits until the watch has received `revision`, and compares the states.
async fn assert_matches_cache(shared: &Shared, revision: i64, found: &BTreeMap<Vec<u8>, (i64, u32)>) {
    let start = Instant::now();
    while start.elapsed() < WAIT_MAX {
        {
            let cache = shared.cache.lock().expect("not poisoned");
            let state = cache.history.range(..=revision).next_back().map(|(_, state)| state);
            let has_reached = cache.current.revision >= revision;
            if let Some(state) = state.filter(|state| has_reached && state.revision == revision) {
                assert!(
                    state.objects == *found,
                    "the list at {revision} differs from the state of the watch"
                );
                shared.lists.fetch_add(1, Ordering::Relaxed);
                return;
            }
            if cache.current.revision > revision || shared.stop.load(Ordering::Relaxed) {
                return; // the state is no longer kept, or the test is ending
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the watch did not reach revision {revision}");
}

/// Compacts to a revision shortly before the current one, like kube-apiserver.
async fn compact(mut client: Client, shared: Arc<Shared>) -> Result<(), Error> {
    while !shared.stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let target = shared.cache.lock().expect("not poisoned").current.revision - 200;
        if target > shared.compacted.load(Ordering::SeqCst) {
            shared.compacted.store(target, Ordering::SeqCst);
            client.compact(target, None).await?;
        }
    }
    Ok(())
}

#[test]
fn kubernetes_workload_has_consistent_results() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let member = Member::start(&balsa(), &dir.path().join("data"), Ports::free(), &["--snapshot-count=500"]);
    let seed = seed();
    println!("seed {seed}");
    let shared = Arc::new(Shared {
        cache: Mutex::default(),
        compacted: AtomicI64::new(0),
        stop: AtomicBool::new(false),
        stop_watch: AtomicBool::new(false),
        writes: AtomicI64::new(0),
        conflicts: AtomicI64::new(0),
        lists: AtomicI64::new(0),
    });
    let runtime = tokio::runtime::Runtime::new().expect("runtime");
    runtime.block_on(async {
        let client = Client::connect([member.ports.endpoint()], None).await.expect("connect");
        let watcher = tokio::spawn(watch(client.clone(), shared.clone()));
        let mut tasks = vec![
            tokio::spawn(compact(client.clone(), shared.clone())),
            tokio::spawn(list(client.clone(), shared.clone(), StdRng::seed_from_u64(seed + 1000))),
        ];
        for writer in 0..WRITERS as u64 {
            tasks.push(tokio::spawn(write(
                client.clone(),
                shared.clone(),
                StdRng::seed_from_u64(seed + writer),
            )));
        }
        let until = Instant::now() + load_duration();
        let has_failed = || watcher.is_finished() || tasks.iter().any(|task| task.is_finished());
        while Instant::now() < until && !has_failed() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        eventually_async("enough operations", async || has_failed() || shared.has_enough_operations()).await;
        shared.stop.store(true, Ordering::Relaxed);
        for task in tasks {
            task.await.expect("no check failed").expect("no call failed");
        }
        eventually_async("the watch receives all writes", async || {
            watcher.is_finished()
                || shared.cache.lock().expect("not poisoned").events as i64
                    >= shared.writes.load(Ordering::Relaxed)
        })
        .await;
        shared.stop_watch.store(true, Ordering::Relaxed);
        watcher.await.expect("no check failed").expect("no call failed");
    });
    let cache = shared.cache.lock().expect("not poisoned");
    let count = |counter: &AtomicI64| counter.load(Ordering::Relaxed);
    let (writes, conflicts, lists) = (count(&shared.writes), count(&shared.conflicts), count(&shared.lists));
    println!("{writes} writes, {conflicts} conflicts, {lists} lists compared, {} events", cache.events);
    assert_eq!(cache.events as i64, writes, "each write has one event");
}
