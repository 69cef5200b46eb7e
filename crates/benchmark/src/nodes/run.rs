//! Sends the requests of the nodes when they are due, and checks responses and watches.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantResponse, RangeRequest, RequestOp,
};

use super::model::{EVENTS_PER_LEASE, Kind, POD_WRITES, number_of};
use super::{Nodes, grant_request};
use crate::kubernetes::cache::{self, WatchCache};
use crate::kubernetes::{Observer, Operation, Release, calls};
use crate::wire::{Client, Event, Target};
use crate::{Result, request};

/// Limit on the calls of each kind that are in progress.
const CALLS_MAX: usize = 3000;
/// A kubelet gives up on its renewal after this time. A request that could not be sent by then counts as failed.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the remaining responses and events after the last request was due.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A prime above any stock, with which consecutive requests hit distant objects.
const STRIDE: usize = 2_147_483_647;

#[derive(Clone, Copy)]
enum Call {
    /// The `nth` request of a kind.
    Nth(Kind, usize),
    /// The first step of the `nth` get, if that is served from the cache.
    Revision(usize),
    Grant,
    Compaction,
}

/// The requests of one kind.
#[derive(Default)]
struct Tally {
    next: usize,
    in_progress: usize,
    succeeded: usize,
}

/// A watch of one kind on one server. The number of its call is its position in `Run::watches`.
struct Watch {
    kind: Kind,
    cache: WatchCache,
    events: usize,
}

pub struct Run<'a> {
    nodes: &'a mut Nodes,
    observer: &'a mut dyn Observer,
    client: Client,
    servers: usize,
    start: Instant,
    duration: Duration,
    tallies: [Tally; Kind::ALL.len()],
    watches: Vec<Watch>,
    calls: HashMap<u32, (Call, Bytes)>,
    next_call: u32,
    compaction_interval: Duration,
    /// Time and revision of the next compaction. As in Kubernetes, it keeps the revisions since the previous one.
    compaction: (Duration, i64),
}

impl<'a> Run<'a> {
    pub fn start(
        nodes: &'a mut Nodes,
        targets: &[Target],
        duration: Duration,
        compaction_interval: Duration,
        observer: &'a mut dyn Observer,
    ) -> Result<Run<'a>> {
        let servers = targets.len();
        let revision = nodes.revision;
        let mut client = Client::connect_all(targets, servers * Kind::ALL.len(), true)?;
        let mut watches = Vec::new();
        for kind in Kind::WATCHED.into_iter().flat_map(|kind| std::iter::repeat_n(kind, servers)) {
            let watch = cache::watch_request(&nodes.model.prefix_of(kind), revision, nodes.model.release);
            let stream = client.call(watches.len(), request::WATCH, watches.len() as u32, &watch, false);
            watches.push(Watch { kind, cache: WatchCache::new(stream, revision), events: 0 });
        }

        Ok(Run {
            nodes,
            observer,
            client,
            servers,
            start: Instant::now(),
            duration,
            tallies: Default::default(),
            next_call: watches.len() as u32,
            watches,
            calls: HashMap::new(),
            compaction_interval,
            compaction: (compaction_interval, revision),
        })
    }

    pub fn complete(mut self) -> Result<()> {
        let mut events = Vec::new();
        loop {
            let now = self.start.elapsed();
            let next_progress_request = self.serve_reads();
            self.compact_if_due(now);
            let next = Kind::ALL
                .into_iter()
                .filter_map(|kind| self.send_due(kind, now))
                .chain(next_progress_request)
                .fold(now + CHECK_INTERVAL, Duration::min);

            let missing =
                |watch: &Watch| self.tallies[watch.kind as usize].succeeded.saturating_sub(watch.events);
            match (self.calls.len(), self.watches.iter().map(missing).sum::<usize>()) {
                (0, 0) if now >= self.duration && next_progress_request.is_none() => return Ok(()),
                (responses, events) if now > self.duration + DRAIN_TIMEOUT => {
                    return Err(format!(
                        "{responses} responses and {events} events did not arrive; try fewer --nodes"
                    )
                    .into());
                }
                _ => {}
            }

            self.client.poll_until(self.start + next, &mut events)?;
            for event in events.drain(..) {
                match event {
                    Event::Message { call, body, .. } => match self.calls.get_mut(&call) {
                        Some((_, response)) => *response = body.into(),
                        None => self.handle_events(call as usize, body.into())?,
                    },
                    Event::Ended { call, result } => self.handle_end(call, result)?,
                }
            }
            self.observer.check()?;
        }
    }

    /// Returns the time of the next progress request, if gets still wait for a cache.
    fn serve_reads(&mut self) -> Option<Duration> {
        let caches = self.watches.iter_mut().map(|watch| &mut watch.cache);
        let next = caches.filter_map(|cache| cache.serve_reads(&mut self.client, self.observer)).min()?;
        Some(next - self.start)
    }

    /// Returns the position of the connection, and of the watch, that the `nth` request of a kind uses.
    fn position(&self, kind: Kind, nth: usize) -> usize {
        kind as usize * self.servers + nth % self.servers
    }

    fn due(&self, kind: Kind, nth: usize) -> Duration {
        Duration::from_secs_f64(nth as f64 / self.nodes.model.per_second(kind))
    }

    /// Returns the number of the object for a request.
    fn object_of(&self, kind: Kind, nth: usize) -> usize {
        let (sequence, objects) = match kind {
            Kind::Event => return nth,
            Kind::Get => (nth, Kind::Node),
            // The writes of one pod are a second apart.
            Kind::Pod => (nth / POD_WRITES + nth % POD_WRITES * self.nodes.model.churn() as usize, kind),
            Kind::Renewal | Kind::Node => (nth, kind),
        };
        sequence * STRIDE % self.nodes.objects[objects as usize].len()
    }

    /// Returns when the next request of the kind is due, unless it waits for a response.
    fn send_due(&mut self, kind: Kind, now: Duration) -> Option<Duration> {
        loop {
            let Tally { next: nth, in_progress, .. } = self.tallies[kind as usize];
            let due = self.due(kind, nth);
            let number = self.object_of(kind, nth);
            if due >= self.duration || due > now {
                return (due < self.duration).then_some(due);
            }
            if now > due + SEND_TIMEOUT {
                self.record(kind, nth, Err("not sent in time, because earlier requests are slow".into()));
            } else if in_progress >= CALLS_MAX
                || self.nodes.objects.get(kind as usize).is_some_and(|all| all[number].is_busy)
            {
                return None;
            } else {
                self.send_request(kind, nth, number, due);
                self.tallies[kind as usize].in_progress += 1;
            }
            self.tallies[kind as usize].next += 1;
        }
    }

    fn send_request(&mut self, kind: Kind, nth: usize, number: usize, due: Duration) {
        let release = self.nodes.model.release;
        if kind == Kind::Get && release == Release::Current {
            let request = cache::revision_request(&self.nodes.model.prefix_of(kind));
            return self.send(Call::Revision(nth), request::RANGE, &request);
        }

        let mut generation = 1;
        let mut mod_revision = 0;
        let mut deletes = false;
        if let Some(object) = self.nodes.objects.get_mut(kind as usize).map(|all| &mut all[number]) {
            // The second write of a pod deletes it.
            generation = (object.writes + POD_WRITES - 2) / POD_WRITES;
            deletes = kind == Kind::Pod && object.writes % POD_WRITES == 1 && object.mod_revision != 0;
            mod_revision = object.mod_revision;
            object.is_busy = true;
        }
        let key = Bytes::from(self.nodes.model.key(kind, number, generation));
        if kind == Kind::Get {
            return self.send(
                Call::Nth(kind, nth),
                request::RANGE,
                &RangeRequest { key, ..RangeRequest::default() },
            );
        }

        let change = if deletes {
            let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
            RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
        } else {
            self.nodes.put(kind, key.clone(), nth, due)
        };
        self.send(Call::Nth(kind, nth), request::TXN, &calls::guarded(key, mod_revision, change, release));

        let model = &self.nodes.model;
        let per_lease = (model.per_second(kind) * model.event_ttl.as_secs_f64() / 3.0) as usize;
        if kind == Kind::Event && (nth + 1).is_multiple_of(per_lease.clamp(1, EVENTS_PER_LEASE)) {
            self.send(Call::Grant, request::LEASE_GRANT, &grant_request(model.event_ttl));
        }
    }

    fn compact_if_due(&mut self, now: Duration) {
        let (due, revision) = self.compaction;
        if !self.compaction_interval.is_zero() && (due..self.duration).contains(&now) {
            self.compaction = (due + self.compaction_interval, self.nodes.revision);
            self.send(Call::Compaction, request::COMPACT, &CompactionRequest { revision, physical: false });
        }
    }

    fn send(&mut self, call: Call, method: &str, request: &impl Message) {
        let connection = match call {
            Call::Nth(kind, nth) => self.position(kind, nth),
            Call::Revision(nth) => self.position(Kind::Node, nth),
            Call::Grant | Call::Compaction => self.position(Kind::Get, 0),
        };
        self.client.call(connection, method, self.next_call, &request.encode_to_vec(), true);
        self.calls.insert(self.next_call, (call, Bytes::new()));
        self.next_call += 1;
    }

    fn handle_end(&mut self, number: u32, result: std::result::Result<(), String>) -> Result<()> {
        let Some((call, response)) = self.calls.remove(&number) else {
            return Err(calls::watch_ended(result).into());
        };
        match (call, result) {
            (Call::Nth(kind, nth), mut result) => {
                if kind != Kind::Get {
                    result = self.handle_write(kind, self.object_of(kind, nth), result.map(|()| response));
                }
                self.tallies[kind as usize].in_progress -= 1;
                self.record(kind, nth, result);
            }
            (Call::Revision(nth), result) => {
                self.tallies[Kind::Get as usize].in_progress -= 1;
                let started = self.start + self.due(Kind::Get, nth);
                let watch = self.position(Kind::Node, nth);
                match result {
                    Ok(()) => self.watches[watch].cache.add_read(response, started)?,
                    Err(error) => self.observer.record(Operation::List, started, Err(error)),
                }
            }
            (Call::Grant, Ok(())) => self.nodes.leases.push(LeaseGrantResponse::decode(response)?.id),
            // Another client may compact too.
            (_, Err(error)) if !error.ends_with("has been compacted") => {
                self.observer.record(Operation::Write, self.start, Err(error))
            }
            (Call::Grant | Call::Compaction, _) => {}
        }
        Ok(())
    }

    fn handle_write(
        &mut self,
        kind: Kind,
        number: usize,
        response: std::result::Result<Bytes, String>,
    ) -> std::result::Result<(), String> {
        let mut event = super::Object::default();
        let object = self.nodes.objects.get_mut(kind as usize).map_or(&mut event, |all| &mut all[number]);
        object.is_busy = false;
        calls::refresh(&mut object.mod_revision, object.watched_revision, response?)
            .map_err(|error| error.to_string())?;
        self.nodes.revision = self.nodes.revision.max(object.mod_revision);
        object.writes += 1;
        if kind == Kind::Pod && object.writes % POD_WRITES == 2 {
            object.mod_revision = 0;
        }
        Ok(())
    }

    fn record(&mut self, kind: Kind, nth: usize, result: std::result::Result<(), String>) {
        let operation = match kind {
            Kind::Renewal => Operation::Renewal,
            Kind::Get => Operation::List,
            Kind::Node | Kind::Pod | Kind::Event => Operation::Write,
        };
        self.tallies[kind as usize].succeeded += usize::from(result.is_ok());
        self.observer.record(operation, self.start + self.due(kind, nth), result);
    }

    fn handle_events(&mut self, watch: usize, response: Bytes) -> Result<()> {
        let is_first_server = watch.is_multiple_of(self.servers);
        let watch = &mut self.watches[watch];
        for event in watch.cache.receive(response)? {
            watch.events += 1;
            if is_first_server
                && let Some(number) = event.kv.as_ref().and_then(|kv| number_of(watch.kind, &kv.key))
                && let Some(object) = self.nodes.objects[watch.kind as usize].get_mut(number)
            {
                object.watched_revision = calls::revision_after(&event);
            }

            // A delete has no value.
            if let Some(due_ns) = event.kv.and_then(|mut kv| kv.value.try_get_u64().ok()) {
                self.observer.record(Operation::Event, self.start + Duration::from_nanos(due_ns), Ok(()));
            }
        }
        Ok(())
    }
}
