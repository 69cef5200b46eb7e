//! One run of the Kubernetes workload: sends requests when they are due, and relates responses and events to them.
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::CompactionRequest;

use super::cache::{self, WatchCache};
use super::objects::{Object, call_of};
use super::{Observer, Operation, Release, Schedule, Workload, calls};
use crate::Result;
use crate::request;
use crate::wire::Event;

/// Maximum number of calls in progress. A write that must wait is still timed from its scheduled start.
const CALLS_MAX: usize = 300;
/// Maximum time for the remaining responses and events after the last request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time between calls of [`Observer::check`].
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A request that waits for its response, or for its events.
struct Call {
    kind: Kind,
    started: Instant,
    response: Bytes,
    has_ended: bool,
    missing_events: usize,
}

enum Kind {
    Write(Object),
    /// A page of objects from etcd.
    List,
    /// The first step of a list from the cache of the server with this index.
    Revision(usize),
    Compaction,
}

/// Schedules one kind of request in the middle of each interval.
struct Ticker {
    interval: Duration,
    /// `None` if the interval is zero.
    due: Option<Instant>,
    count: usize,
}

impl Ticker {
    fn new(interval: Duration) -> Ticker {
        Ticker { interval, due: (!interval.is_zero()).then(|| Instant::now() + interval / 2), count: 0 }
    }

    fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// Returns the number and the start of the next request, and schedules the one after it.
    fn advance(&mut self) -> (usize, Instant) {
        let started = self.due.unwrap_or_else(Instant::now);
        self.due = self.due.map(|due| due + self.interval);
        self.count += 1;
        (self.count, started)
    }
}

pub struct Run<'a> {
    workload: &'a mut Workload,
    observer: &'a mut dyn Observer,
    end: Instant,
    writes: Ticker,
    lists: Ticker,
    compactions: Ticker,
    /// As in Kubernetes, a compaction keeps the revisions since the previous one.
    compact_revision: i64,
    calls: HashMap<u32, Call>,
    /// `None` unless a list waits for a cache.
    next_progress_request: Option<Instant>,
}

impl<'a> Run<'a> {
    pub fn new(workload: &'a mut Workload, schedule: Schedule, observer: &'a mut dyn Observer) -> Run<'a> {
        let write_interval_ns = 1_000_000_000u64.checked_div(schedule.writes_per_second).unwrap_or(0);
        Run {
            end: Instant::now() + schedule.duration,
            writes: Ticker::new(Duration::from_nanos(write_interval_ns)),
            lists: Ticker::new(schedule.list_interval),
            compactions: Ticker::new(schedule.compaction_interval),
            compact_revision: watched_by_all(workload),
            calls: HashMap::new(),
            next_progress_request: None,
            workload,
            observer,
        }
    }

    pub fn complete(mut self) -> Result<()> {
        while Instant::now() < self.end {
            self.send_due();
            self.receive(self.next_due())?;
        }

        while !self.calls.is_empty() || self.workload.caches.iter().any(|cache| cache.waiting_reads() > 0) {
            if self.end.elapsed() > DRAIN_TIMEOUT {
                let responses = self.calls.values().filter(|call| !call.has_ended).count();
                let events: usize = self.calls.values().map(|call| call.missing_events).sum();
                return Err(format!("{responses} responses and {events} events did not arrive").into());
            }
            self.receive(self.end + DRAIN_TIMEOUT)?;
        }
        Ok(())
    }

    fn has_capacity(&self) -> bool {
        self.calls.len() < CALLS_MAX
    }

    fn next_due(&self) -> Instant {
        let write = self.writes.due.filter(|_| self.workload.objects.has_idle());
        let due = [write, self.lists.due, self.compactions.due].into_iter().flatten();
        due.filter(|_| self.has_capacity()).fold(self.end, Instant::min)
    }

    fn send_due(&mut self) {
        let now = Instant::now();
        while self.has_capacity() {
            let can_write = self.workload.objects.has_idle();
            let (kind, request, (nth, started)) = if self.compactions.is_due(now) {
                let revision = std::mem::replace(&mut self.compact_revision, watched_by_all(self.workload));
                let request = CompactionRequest { revision, physical: false };
                (Kind::Compaction, request.encode_to_vec(), self.compactions.advance())
            } else if self.lists.is_due(now) {
                let (nth, started) = self.lists.advance();
                let (kind, request) = self.list(nth);
                (kind, request, (nth, started))
            } else if can_write && self.writes.due.is_none_or(|due| due <= now) {
                let (object, request) =
                    self.workload.objects.update(self.workload.next_call, self.workload.release);
                (Kind::Write(object), request, self.writes.advance())
            } else {
                return;
            };
            self.send(kind, &request, nth, started);
        }
    }

    fn list(&mut self, nth: usize) -> (Kind, Vec<u8>) {
        let Workload { objects, release, caches, .. } = self.workload;
        match release {
            Release::Current => (
                Kind::Revision(nth % caches.len()),
                cache::revision_request(&objects.prefix()).encode_to_vec(),
            ),
            Release::Earlier => (Kind::List, objects.list()),
        }
    }

    /// Sends the `nth` request of its kind. The servers take turns.
    fn send(&mut self, kind: Kind, request: &[u8], nth: usize, started: Instant) {
        let (method, missing_events) = match kind {
            Kind::Write(_) => (request::TXN, self.workload.caches.len()),
            Kind::List | Kind::Revision(_) => (request::RANGE, 0),
            Kind::Compaction => (request::COMPACT, 0),
        };
        let number = self.workload.next_call;
        self.workload.next_call += 1;
        self.workload.client.call(nth, method, number, request, true);
        self.calls
            .insert(number, Call { kind, started, response: Bytes::new(), has_ended: false, missing_events });
    }

    fn receive(&mut self, deadline: Instant) -> Result<()> {
        let deadline = self.next_progress_request.map_or(deadline, |next| next.min(deadline));
        let mut events = Vec::new();
        self.workload.client.poll_until(deadline.min(Instant::now() + CHECK_INTERVAL), &mut events)?;
        for event in events {
            match event {
                Event::Message { call, body, .. } => match self.calls.get_mut(&call) {
                    Some(call) => call.response = body.into(),
                    None => self.handle_events(call as usize, body.into())?,
                },
                Event::Ended { call, result } => self.handle_end(call, result)?,
            }
        }

        let Workload { client, caches, .. } = self.workload;
        self.next_progress_request =
            caches.iter_mut().filter_map(|cache| cache.serve_reads(client, self.observer)).min();
        self.observer.check()
    }

    fn handle_end(&mut self, number: u32, result: std::result::Result<(), String>) -> Result<()> {
        let Some(call) = self.calls.get_mut(&number) else {
            return Err(calls::watch_ended(result).into());
        };
        call.has_ended = true;
        let response = std::mem::take(&mut call.response);
        match (&mut call.kind, result) {
            (Kind::Write(object), result) => {
                let result = result.and_then(|()| {
                    self.workload.objects.refresh(object, response).map_err(|e| e.to_string())
                });
                if result.is_err() {
                    call.missing_events = 0;
                }
                self.observer.record(Operation::Write, call.started, result);
            }
            (Kind::List, Ok(())) if response.len() < self.workload.objects.page_bytes_min() => {
                self.observer.record(Operation::List, call.started, Err("the page is incomplete".into()));
            }
            (Kind::Revision(server), Ok(())) => {
                self.workload.caches[*server].add_read(response, call.started)?
            }
            (Kind::List | Kind::Revision(_), result) => {
                self.observer.record(Operation::List, call.started, result)
            }
            // The revision is compacted already if there were no writes, or if another client compacts too.
            (Kind::Compaction, Err(error)) if !error.ends_with("has been compacted") => {
                return Err(format!("compaction: {error}").into());
            }
            (Kind::Compaction, _) => {}
        }
        self.remove_if_complete(number);
        Ok(())
    }

    fn handle_events(&mut self, server: usize, response: Bytes) -> Result<()> {
        for event in self.workload.caches[server].receive(response)? {
            if server == 0 {
                self.workload.objects.observe(&event);
            }

            let number = event
                .kv
                .and_then(|kv| call_of(&kv.value))
                .ok_or("another client has changed a key of the benchmark")?;
            // A write that has timed out may be applied nevertheless.
            let Some(call) = self.calls.get_mut(&number) else { continue };
            call.missing_events = call.missing_events.checked_sub(1).ok_or("a write has too many events")?;
            let result = match (self.workload.release, event.prev_kv) {
                (Release::Earlier, None) => Err("the event has no previous value".into()),
                _ => Ok(()),
            };
            self.observer.record(Operation::Event, call.started, result);
            self.remove_if_complete(number);
        }
        Ok(())
    }

    fn remove_if_complete(&mut self, number: u32) {
        if let Entry::Occupied(call) = self.calls.entry(number)
            && matches!(call.get(), Call { has_ended: true, missing_events: 0, .. })
            && let Kind::Write(object) = call.remove().kind
        {
            self.workload.objects.release(object);
        }
    }
}

/// Returns the last revision that all watchers have received.
fn watched_by_all(workload: &Workload) -> i64 {
    workload.caches.iter().map(WatchCache::event_revision).min().unwrap_or(0)
}
