//! The watch cache of one API server for one kind, reduced to its revision and the reads that wait for it.
//!
//! A read from the cache first asks etcd for the current revision, and then waits until the watch has reached it.
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use proto::mvccpb::Event;

use super::{Observer, Operation, Release};
use crate::wire::{CallId, Client};
use crate::{Result, request};

/// While reads wait, an API server requests progress at once, but at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// An API server fails a read that has waited for this long.
const WAIT_MAX: Duration = Duration::from_secs(3);

struct WaitingRead {
    revision: i64,
    started: Instant,
    deadline: Instant,
}

pub struct WatchCache {
    stream: CallId,
    event_revision: i64,
    progress_revision: i64,
    reads: Vec<WaitingRead>,
    next_progress_request: Instant,
}

/// Returns the request that watches a prefix for the changes after `revision`.
pub fn watch_request(prefix: &str, revision: i64, release: Release) -> Vec<u8> {
    let (key, range_end) = client::range::prefix(prefix.as_bytes());
    let create = WatchCreateRequest {
        key,
        range_end,
        start_revision: revision + 1,
        prev_kv: release == Release::Earlier,
        progress_notify: release == Release::Current,
        ..WatchCreateRequest::default()
    };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }.encode_to_vec()
}

/// Returns the request for the current revision: a get of the prefix without its last slash, where no key exists.
pub fn revision_request(prefix: &str) -> RangeRequest {
    RangeRequest { key: prefix.trim_end_matches('/').to_owned().into(), ..RangeRequest::default() }
}

impl WatchCache {
    /// Creates the cache for a stream that has begun with a [`watch_request`] for `revision`.
    pub fn new(stream: CallId, revision: i64) -> WatchCache {
        WatchCache {
            stream,
            event_revision: revision,
            progress_revision: revision,
            reads: Vec::new(),
            next_progress_request: Instant::now(),
        }
    }

    /// Returns the revision of the last event.
    pub fn event_revision(&self) -> i64 {
        self.event_revision
    }

    pub fn waiting_reads(&self) -> usize {
        self.reads.len()
    }

    /// Takes a response of the watch, and returns its events. Fails unless each has a newer revision than the last.
    pub fn receive(&mut self, response: Bytes) -> Result<Vec<Event>> {
        let response = WatchResponse::decode(response)?;
        if response.canceled {
            let reason = if response.compact_revision > 0 { "compacted" } else { &response.cancel_reason };
            return Err(format!("a watcher was canceled: {reason}").into());
        }
        if response.events.is_empty() && !response.created {
            self.progress_revision = request::revision(response.header)?;
        }

        for event in &response.events {
            let revision = event.kv.as_ref().ok_or("an event has no key")?.mod_revision;
            if revision <= self.event_revision {
                let last = self.event_revision;
                return Err(format!("a watcher received revision {revision} after {last}").into());
            }
            self.event_revision = revision;
        }
        Ok(response.events)
    }

    /// Lets a read wait for the revision in the response to its [`revision_request`].
    pub fn add_read(&mut self, response: Bytes, started: Instant) -> Result<()> {
        let revision = request::revision(RangeResponse::decode(response)?.header)?;
        self.reads.push(WaitingRead { revision, started, deadline: Instant::now() + WAIT_MAX });
        Ok(())
    }

    /// Records the reads that have ended, and requests progress for the others. Returns the time of the next request,
    /// if reads still wait.
    pub fn serve_reads(&mut self, client: &mut Client, observer: &mut dyn Observer) -> Option<Instant> {
        let now = Instant::now();
        let revision = self.event_revision.max(self.progress_revision);
        for read in self.reads.extract_if(.., |read| read.revision <= revision) {
            observer.record(Operation::List, read.started, Ok(()));
        }
        for read in self.reads.extract_if(.., |read| read.deadline <= now) {
            let error = format!("the watch did not reach the revision of a read within {WAIT_MAX:?}");
            observer.record(Operation::List, read.started, Err(error));
        }
        if self.reads.is_empty() {
            return None;
        }

        if self.next_progress_request <= now {
            let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
            client.send(self.stream, &WatchRequest { request_union: Some(progress) }.encode_to_vec());
            self.next_progress_request = now + PROGRESS_INTERVAL;
        }
        Some(self.next_progress_request)
    }
}
