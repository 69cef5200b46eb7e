//! The keys of the Kubernetes workload, and the requests that read and write them.
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use client::range::prefix_end;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse};
use proto::mvccpb::Event;

use super::{Release, calls};
use crate::Result;
use crate::request;
use crate::wire::Client;

const PAGE_KEYS: usize = 500;
/// Size of the values that one transaction creates at most, unless a single value is larger.
const BATCH_BYTES: usize = 256 << 10;

/// A key, and the revision of its last known change.
pub struct Object {
    number: usize,
    mod_revision: i64,
}

/// Numbered keys below a prefix, with values of random sizes.
pub struct Objects {
    prefix: String,
    count: usize,
    value_bytes: RangeInclusive<usize>,
    /// Values are prefixes of these bytes.
    content: Bytes,
    random: Rng,
    /// Objects without a write in progress.
    idle: Vec<Object>,
    /// Revision of the last event of each object.
    watched_revisions: Vec<i64>,
}

impl Objects {
    /// An updated value starts with the number of its call, which relates events to writes.
    pub const VALUE_BYTES_MIN: usize = size_of::<u32>();

    pub fn new(prefix: &str, count: usize, value_bytes: RangeInclusive<usize>) -> Objects {
        let content = request::value(*value_bytes.end());
        let random = Rng::with_seed(count as u64);
        Objects {
            prefix: prefix.to_owned(),
            count,
            value_bytes,
            content,
            random,
            idle: Vec::new(),
            watched_revisions: Vec::new(),
        }
    }

    /// Creates the next objects and returns their revision, or `None` if all exist.
    pub(super) fn create_batch(&mut self, client: &mut Client) -> Result<Option<i64>> {
        let batch = (BATCH_BYTES / self.content.len()).clamp(1, request::TXN_OPS_MAX);
        let numbers = self.idle.len()..self.count.min(self.idle.len() + batch);
        if numbers.is_empty() {
            return Ok(None);
        }
        let success = numbers.clone().map(|number| request::put_op(self.key(number), self.value())).collect();
        let response = client.unary(request::TXN, &TxnRequest { success, ..TxnRequest::default() })?;
        let mod_revision = request::revision(TxnResponse::decode(&*response)?.header)?;
        self.watched_revisions.resize(numbers.end, mod_revision);
        self.idle.extend(numbers.map(|number| Object { number, mod_revision }));
        Ok(Some(mod_revision))
    }

    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Takes a random idle object, and returns it with a transaction that updates it. There must be one.
    pub(super) fn update(&mut self, call: u32, release: Release) -> (Object, Vec<u8>) {
        let object = self.idle.swap_remove(self.random.usize(..self.idle.len()));
        let key = self.key(object.number);
        let value = [&call.to_be_bytes(), &self.value()[Objects::VALUE_BYTES_MIN..]].concat();
        let txn =
            calls::guarded(key.clone(), object.mod_revision, request::put_op(key, value.into()), release);
        (object, txn.encode_to_vec())
    }

    /// Takes the response to an update. Fails if the object had changed.
    pub(super) fn refresh(&self, object: &mut Object, response: Bytes) -> Result<()> {
        calls::refresh(&mut object.mod_revision, self.watched_revisions[object.number], response)
    }

    /// Takes an event from the watch of the first server.
    pub(super) fn observe(&mut self, event: &Event) {
        let number = event.kv.as_ref().and_then(|kv| number_of(&kv.key));
        if let Some(revision) = number.and_then(|number| self.watched_revisions.get_mut(number)) {
            *revision = calls::revision_after(event);
        }
    }

    /// Makes an object available for the next update.
    pub(super) fn release(&mut self, object: Object) {
        self.idle.push(object);
    }

    /// Returns a request for a page that starts at a random object.
    pub(super) fn list(&mut self) -> Vec<u8> {
        let first = self.random.usize(..=self.count.saturating_sub(PAGE_KEYS));
        let key = self.key(first);
        let range_end = prefix_end(self.prefix.as_bytes());
        RangeRequest { key, range_end, limit: PAGE_KEYS as i64, ..RangeRequest::default() }.encode_to_vec()
    }

    /// Returns the minimum length of the response to [`Objects::list`].
    pub(super) fn page_bytes_min(&self) -> usize {
        self.count.min(PAGE_KEYS) * self.value_bytes.start()
    }

    /// Returns the prefix of the kind.
    pub(super) fn prefix(&self) -> String {
        format!("{}pods/", self.prefix)
    }

    fn key(&self, number: usize) -> Bytes {
        format!("{}pods/default/pod-{number:010}", self.prefix).into()
    }

    fn value(&mut self) -> Bytes {
        self.content.slice(..self.random.usize(self.value_bytes.clone()))
    }
}

fn number_of(key: &[u8]) -> Option<usize> {
    str::from_utf8(key).ok()?.rsplit_once('-')?.1.parse().ok()
}

/// Returns the number of the call that has written a value.
pub fn call_of(mut value: &[u8]) -> Option<u32> {
    value.try_get_u32().ok()
}
