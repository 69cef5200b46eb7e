//! Explores the interleavings of several callers against a real store. After each step, checks that the name was
//! granted to at most one session, and that this session owns the name.

use std::collections::HashSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use store::{Entry, Response, Store};

use super::*;

#[test]
fn prefix_end_is_the_next_sibling() {
    assert_eq!(prefix_end(b"a/"), &b"a0"[..]);
    assert_eq!(prefix_end(&prefix(b"\xff/")), &b"\xff/0"[..]);
}

type Work = Pin<Box<dyn Future<Output = ()> + Send>>;

/// What a task is waiting for.
enum WaitingFor {
    /// The scheduler. The next step accesses the store, and fails if the leader is lost.
    Turn,
    /// The scheduler. The next step cannot fail.
    Infallible,
    /// The deletion of one of the keys at or after a revision.
    Deleted([Bytes; 2], i64),
    /// Another task.
    Task,
}

#[derive(Default)]
struct State {
    /// What the running task is waiting for.
    waiting_for: Option<WaitingFor>,
    spawned: Vec<Work>,
    deleted: Vec<(Bytes, i64)>,
    /// The current step fails because the leader is lost.
    no_leader: bool,
    /// Keys that have been the oldest, with their create revisions.
    owners: HashSet<(Bytes, i64)>,
    /// Lease and key of the sessions that were granted the name and have not released it.
    holders: Vec<(i64, Bytes)>,
    ended_leases: HashSet<i64>,
    /// Keys that their sessions have deleted, with their create revisions.
    unlocked: HashSet<(Bytes, i64)>,
    /// Sessions with a canceled or failed call.
    gave_up: HashSet<i64>,
}

/// A store with the state of a run.
#[derive(Clone)]
struct Model {
    store: Arc<Mutex<(Store, u64)>>,
    prefix: Bytes,
    state: Arc<Mutex<State>>,
}

fn new_store() -> Arc<Mutex<(Store, u64)>> {
    let disk: Arc<dyn disk::Disk> = Arc::new(disk::MemDisk::new(1));
    disk.create_dir_all(std::path::Path::new("/data"), 0o700).expect("a directory");
    let options = backend::Options { growth_bytes: 64 << 10, map_min_bytes: 1 << 20, ..Default::default() };
    let backend = backend::Backend::open(disk, std::path::Path::new("/data/db"), options).expect("a file");
    let options = store::Options { member_id: 1, quota_bytes: -1, ..Default::default() };
    Arc::new(Mutex::new((Store::open(backend, options).expect("a store"), 0)))
}

impl Model {
    /// Ends the step. The scheduler decides when the next one begins.
    async fn stop_at(&self, waiting_for: WaitingFor) {
        let mut waiting_for = Some(waiting_for);
        std::future::poll_fn(|_| match waiting_for.take() {
            Some(waiting_for) => {
                self.state.lock().waiting_for = Some(waiting_for);
                Poll::Pending
            }
            None => Poll::Ready(()),
        })
        .await;
    }

    /// Applies a request, and checks that the session that was granted the name still owns it.
    fn apply(&self, request: pb::InternalRaftRequest) -> Result<Response, Status> {
        let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
        let data: Bytes = pb::InternalRaftRequest { header, ..request }.encode_to_vec().into();
        let mut store = self.store.lock();
        store.1 += 1;
        let index = store.1;
        let outcome = store.0.apply(Entry { index, term: 1, data: &data }, |_| true);
        let oldest = store.0.reader().kv().range(&oldest(&self.prefix)).expect("a range");
        let oldest = first_record(oldest.kvs).expect("a record");
        let mut state = self.state.lock();
        for event in outcome.events.iter().flat_map(|batch| batch.events()) {
            if event.kind == mvcc::EventKind::Delete {
                state.deleted.push((event.key.clone(), event.mod_revision));
            }
        }
        if let Some(owner) = &oldest {
            state.owners.insert((owner.key.clone(), owner.create_revision));
        }
        for (lease, key) in &state.holders {
            let owns = oldest.as_ref().is_some_and(|owner| owner.key == key);
            assert!(
                owns || state.ended_leases.contains(lease),
                "{key:?} was granted, {oldest:?} owns the name"
            );
        }
        outcome.result.or_status()
    }

    async fn revoke(self, id: i64) {
        self.stop_at(WaitingFor::Infallible).await;
        self.state.lock().ended_leases.insert(id);
        let lease_revoke = Some(pb::LeaseRevokeRequest { id });
        self.apply(pb::InternalRaftRequest { lease_revoke, ..Default::default() }).expect("revoked");
    }

    /// Writes an unrelated key, and compacts the store to the revision of that write.
    async fn compact(self) {
        self.stop_at(WaitingFor::Infallible).await;
        let put = Some(pb::PutRequest { key: "other".into(), ..Default::default() });
        self.apply(pb::InternalRaftRequest { put, ..Default::default() }).expect("written");
        let revision = self.store.lock().0.reader().revision();
        let compaction = Some(pb::CompactionRequest { revision, physical: false });
        self.apply(pb::InternalRaftRequest { compaction, ..Default::default() }).expect("compacted");
    }

    async fn unlock(self, lease: i64) {
        self.stop_at(WaitingFor::Infallible).await;
        let key: Bytes = [&self.prefix[..], format!("{lease:x}").as_bytes()].concat().into();
        let kv = self.store.lock().0.reader().kv().clone();
        let found = kv.range(&RangeQuery::key(key.clone())).expect("a range");
        let mut state = self.state.lock();
        if let Some(record) = first_record(found.kvs).expect("a record") {
            state.unlocked.insert((record.key, record.create_revision));
        }
        let held = state.holders.len();
        state.holders.retain(|(holder, _)| *holder != lease);
        if held == state.holders.len() {
            // The deleted claim was still waiting.
            state.gave_up.insert(lease);
        }
        drop(state);
        let delete_range = Some(pb::DeleteRangeRequest { key, ..Default::default() });
        self.apply(pb::InternalRaftRequest { delete_range, ..Default::default() }).expect("deleted");
    }

    /// Claims the name, with one retry.
    async fn lock(self, lease: i64) {
        for _ in 0..2 {
            let name = &self.prefix[..self.prefix.len() - 1];
            let claimed = async {
                let mut claim = Claim::new(&self, name, None, lease).await?;
                Ok::<_, Status>((claim.wait_granted().await?.is_some(), claim.key.clone(), claim.revision))
            };
            let claimed = claimed.await;
            let mut state = self.state.lock();
            match claimed {
                Ok((true, key, revision)) => {
                    assert!(state.owners.contains(&(key.clone(), revision)), "{key:?} never owned the name");
                    let unlocked = state.unlocked.contains(&(key.clone(), revision));
                    if !unlocked && !state.ended_leases.contains(&lease) {
                        let other = state
                            .holders
                            .iter()
                            .find(|(holder, _)| *holder != lease && !state.ended_leases.contains(holder));
                        assert!(other.is_none(), "{key:?} was granted, but {other:?} holds the name");
                        state.holders.push((lease, key));
                    }
                    return;
                }
                Ok((false, key, _)) => {
                    let explained = state.ended_leases.contains(&lease) || state.gave_up.contains(&lease);
                    assert!(explained, "{key:?} expired without a reason");
                    return;
                }
                Err(error) if error.message.contains("lease not found") => {
                    assert!(state.ended_leases.contains(&lease));
                    return;
                }
                Err(_) => drop(state.gave_up.insert(lease)),
            }
        }
    }
}

impl ClaimClient for Model {
    async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        for operation in request.success.iter().chain(&request.failure) {
            if let Some(Op::RequestRange(range)) = &operation.request {
                let is_short = range.range_end.is_empty() || range.count_only;
                assert!(is_short, "all writes wait while members execute {range:?}");
            }
        }
        self.stop_at(WaitingFor::Turn).await;
        let txn = pb::InternalRaftRequest { txn: Some(request), ..Default::default() };
        if self.state.lock().no_leader {
            // A proposal of the old leader may still be committed later.
            let late = self.clone();
            self.spawn(async move {
                late.stop_at(WaitingFor::Infallible).await;
                let _ = late.apply(txn);
            });
            return Err(grpc_status::TIMEOUT);
        }
        match self.apply(txn)? {
            Response::Txn(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    async fn clean_up(&self, request: pb::TxnRequest) {
        let _ = self.txn(request).await;
    }

    async fn read<T: Send + 'static>(
        &self,
        _: &Bytes,
        read: impl FnOnce(&KvReader) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        self.stop_at(WaitingFor::Turn).await;
        if self.state.lock().no_leader {
            return Err(grpc_status::TIMEOUT);
        }
        let kv = self.store.lock().0.reader().kv().clone();
        read(&kv)
    }

    async fn wait_for_delete(&self, keys: [Bytes; 2], from: i64) -> Result<(), Status> {
        self.stop_at(WaitingFor::Deleted(keys, from)).await;
        Ok(())
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.state.lock().spawned.push(Box::pin(work));
    }
}

/// An event of a run. Sessions are numbered from 0. Session 0 owns the name at the beginning.
#[derive(Clone, Copy, Debug)]
enum Event {
    Lock(i64),
    Unlock(i64),
    Revoke(i64),
    /// The client cancels the first [`Event::Lock`] of this session.
    GiveUp(i64),
    /// All requests in progress fail.
    LeaderChange,
    /// All revisions are compacted.
    Compact,
}

enum Task {
    Work(Work, WaitingFor),
    GiveUp(usize),
    LeaderChange,
    Done,
}

struct Run {
    model: Model,
    tasks: Vec<Task>,
}

impl Run {
    fn new(store: &Arc<Mutex<(Store, u64)>>, number: i64, plan: &[Event]) -> Run {
        let prefix = prefix(format!("name{number}").as_bytes());
        let model = Model { store: store.clone(), prefix, state: Arc::default() };
        let lease = |session: i64| number * 8 + session + 1;
        for session in 0..4 {
            let lease_grant = Some(pb::LeaseGrantRequest { ttl: 60, id: lease(session) });
            model.apply(pb::InternalRaftRequest { lease_grant, ..Default::default() }).expect("granted");
        }
        let mut run = Run { model: model.clone(), tasks: Vec::new() };
        run.add(Box::pin(model.clone().lock(lease(0))));
        run.settle();
        while let Some(&next) = run.enabled().first() {
            run.step(next);
        }
        assert_eq!(model.state.lock().holders.len(), 1);
        run.tasks.clear();
        for (at, event) in plan.iter().enumerate() {
            match *event {
                Event::Lock(session) => run.add(Box::pin(model.clone().lock(lease(session)))),
                Event::Unlock(session) => run.add(Box::pin(model.clone().unlock(lease(session)))),
                Event::Revoke(session) => run.add(Box::pin(model.clone().revoke(lease(session)))),
                Event::GiveUp(session) => {
                    let is_lock_of_session = |event: &Event| matches!(event, Event::Lock(s) if *s == session);
                    let call = plan.iter().position(is_lock_of_session).expect("the call is in the plan");
                    assert!(call < at);
                    // Other calls of the session may find the claim deleted.
                    model.state.lock().gave_up.insert(lease(session));
                    run.tasks.push(Task::GiveUp(call));
                }
                Event::LeaderChange => run.tasks.push(Task::LeaderChange),
                Event::Compact => run.add(Box::pin(model.clone().compact())),
            }
            // Spawned tasks are appended later, so that a task has the same index as its event in the plan.
        }
        run.settle();
        run
    }

    fn add(&mut self, work: Work) {
        self.tasks.push(Task::Work(work, WaitingFor::Task));
    }

    /// Polls a task once.
    fn poll(&mut self, at: usize) {
        let Task::Work(work, waiting_for) = &mut self.tasks[at] else { return };
        match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(()) => self.tasks[at] = Task::Done,
            Poll::Pending => {
                *waiting_for = self.model.state.lock().waiting_for.take().unwrap_or(WaitingFor::Task)
            }
        }
    }

    /// Polls the tasks that only wait for other tasks, until each of them waits for the scheduler or a deletion.
    fn settle(&mut self) {
        loop {
            let spawned = std::mem::take(&mut self.model.state.lock().spawned);
            spawned.into_iter().for_each(|work| self.add(work));
            let mut has_progress = false;
            for at in 0..self.tasks.len() {
                if matches!(self.tasks[at], Task::Work(_, WaitingFor::Task)) {
                    self.poll(at);
                    has_progress |= !matches!(self.tasks[at], Task::Work(_, WaitingFor::Task));
                }
            }
            if !has_progress && self.model.state.lock().spawned.is_empty() {
                return;
            }
        }
    }

    /// Returns the tasks that can take a step.
    fn enabled(&self) -> Vec<usize> {
        let state = self.model.state.lock();
        let is_enabled = |task: &Task| match task {
            Task::Work(_, WaitingFor::Deleted(keys, from)) => {
                state.deleted.iter().any(|(key, at)| keys.contains(key) && at >= from)
            }
            Task::Work(_, waiting_for) => {
                matches!(waiting_for, WaitingFor::Turn | WaitingFor::Infallible)
            }
            Task::GiveUp(_) | Task::LeaderChange => true,
            Task::Done => false,
        };
        (0..self.tasks.len()).filter(|at| is_enabled(&self.tasks[*at])).collect()
    }

    fn step(&mut self, at: usize) {
        match self.tasks[at] {
            Task::Work(..) => self.poll(at),
            Task::GiveUp(call) => {
                self.tasks[call] = Task::Done;
                self.tasks[at] = Task::Done;
            }
            Task::LeaderChange => {
                self.tasks[at] = Task::Done;
                self.model.state.lock().no_leader = true;
                for at in 0..self.tasks.len() {
                    if matches!(self.tasks[at], Task::Work(_, WaitingFor::Turn)) {
                        self.poll(at);
                    }
                }
                self.model.state.lock().no_leader = false;
            }
            Task::Done => {}
        }
        self.settle();
    }

    /// Checks that a call only waits if another session holds the name, or if the call of the owner was canceled just
    /// when the name was granted.
    fn check_end(&self) {
        if !self.tasks.iter().any(|task| matches!(task, Task::Work(..))) {
            return;
        }
        let kv = self.model.store.lock().0.reader().kv().clone();
        let oldest = first_record(kv.range(&oldest(&self.model.prefix)).expect("a range").kvs);
        let owner = oldest.expect("a record").expect("a call waits, but the name has no owner");
        let state = self.model.state.lock();
        let held = state.holders.iter().any(|(_, key)| *key == owner.key);
        assert!(
            held || state.gave_up.contains(&owner.lease),
            "a call waits for {owner:?}, which no session holds"
        );
    }
}

/// Runs a plan in all possible orders of its steps. Returns the number of orders.
fn all_orders(plan: &[Event]) -> i64 {
    let mut schedule: Vec<(usize, usize)> = Vec::new();
    let mut store = new_store();
    for number in 1.. {
        if number % 1000 == 0 {
            store = new_store();
        }
        let mut depth = 0;
        run(&store, number, plan, |enabled| {
            if depth == schedule.len() {
                schedule.push((0, enabled));
            }
            depth += 1;
            schedule[depth - 1].0
        });
        while let Some((chosen, options)) = schedule.pop() {
            if chosen + 1 < options {
                schedule.push((chosen + 1, options));
                break;
            }
        }
        if schedule.is_empty() {
            return number;
        }
    }
    0
}

/// Runs a plan `count` times in random order.
fn some_orders(plan: &[Event], count: i64) {
    let (store, mut random) = (new_store(), StdRng::seed_from_u64(1));
    for number in 1..=count {
        run(&store, number, plan, |enabled| random.random_range(0..enabled));
    }
}

/// Runs a plan once. `choose` selects the next step by its index.
fn run(
    store: &Arc<Mutex<(Store, u64)>>,
    number: i64,
    plan: &[Event],
    mut choose: impl FnMut(usize) -> usize,
) {
    let mut run = Run::new(store, number, plan);
    loop {
        let enabled = run.enabled();
        if enabled.is_empty() {
            return run.check_end();
        }
        run.step(enabled[choose(enabled.len())]);
    }
}

#[test]
fn a_name_has_one_owner_in_every_order_of_expiry_revocation_unlock_and_leader_change() {
    use Event::{Compact, GiveUp, LeaderChange, Lock, Revoke, Unlock};
    all_orders(&[Lock(1), Revoke(1), Unlock(0)]);
    all_orders(&[Lock(1), Revoke(1), LeaderChange, Unlock(0)]);
    all_orders(&[Lock(1), Lock(2), Revoke(1), Unlock(0)]);
    let plans: &[&[Event]] = &[
        &[Lock(1), Lock(2), Revoke(0), Unlock(1)],
        &[Lock(1), Lock(1), Revoke(0), Revoke(1)],
        &[Lock(0), Lock(1), Unlock(0)],
        &[Lock(1), Lock(1), GiveUp(1), Unlock(0)],
        &[Lock(1), Lock(2), GiveUp(1), Unlock(0)],
        &[Lock(1), Lock(2), LeaderChange, Unlock(0)],
        &[Lock(1), Lock(1), Compact, GiveUp(1), Unlock(0)],
        &[Lock(1), Lock(1), Lock(2), GiveUp(1), Unlock(0)],
        &[Lock(1), Lock(1), Lock(2), GiveUp(1), LeaderChange, Unlock(0), Revoke(2)],
    ];
    let is_long = std::env::var_os("BALSA_LONG").is_some();
    for plan in plans {
        println!("{plan:?}");
        some_orders(plan, if is_long { 20_000 } else { 500 });
        // A change of the leader can interrupt every step, so that there are too many orders.
        if is_long && plan.len() < 5 && !plan.iter().any(|event| matches!(event, LeaderChange)) {
            println!("{plan:?}: {} orders", all_orders(plan));
        }
    }
}
