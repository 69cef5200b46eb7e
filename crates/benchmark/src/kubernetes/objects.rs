//! The keys of the Kubernetes workload, and the requests that read and write them.
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use client::range::prefix_end;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, TxnRequest, TxnResponse};

use super::calls;
use crate::Result;
use crate::request;
use crate::wire::Client;

const PAGE_KEYS: usize = 500;
/// Size of the values that one transaction creates at most, unless a single value is larger.
const BATCH_BYTES: usize = 256 << 10;

/// A key, and the revision of its last known change.
pub struct Object {
    number: usize,
    pub mod_revision: i64,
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
}

impl Objects {
    /// An updated value starts with the number of its call, which relates events to writes.
    pub const VALUE_BYTES_MIN: usize = size_of::<u32>();

    pub fn new(prefix: &str, count: usize, value_bytes: RangeInclusive<usize>) -> Objects {
        let (content, random) = (request::value(*value_bytes.end()), Rng::with_seed(count as u64));
        Objects { prefix: prefix.to_owned(), count, value_bytes, content, random, idle: Vec::new() }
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
        self.idle.extend(numbers.map(|number| Object { number, mod_revision }));
        Ok(Some(mod_revision))
    }

    pub(super) fn has_idle(&self) -> bool {
        !self.idle.is_empty()
    }

    /// Takes a random idle object, and returns it with a transaction that updates it. There must be one.
    pub(super) fn update(&mut self, call: u32) -> (Object, Vec<u8>) {
        let object = self.idle.swap_remove(self.random.usize(..self.idle.len()));
        let key = self.key(object.number);
        let value = [&call.to_be_bytes(), &self.value()[Objects::VALUE_BYTES_MIN..]].concat();
        let txn = calls::guarded(key.clone(), object.mod_revision, request::put_op(key, value.into()));
        (object, txn.encode_to_vec())
    }

    /// Makes an object available for the next update.
    pub(super) fn release(&mut self, object: Object) {
        self.idle.push(object);
    }

    /// Returns a request for a page that starts at a random object.
    pub(super) fn list(&mut self) -> Vec<u8> {
        let first = self.random.usize(..=self.count.saturating_sub(PAGE_KEYS));
        let (key, range_end) = (self.key(first), prefix_end(self.prefix.as_bytes()));
        RangeRequest { key, range_end, limit: PAGE_KEYS as i64, ..RangeRequest::default() }.encode_to_vec()
    }

    /// Returns the minimum length of the response to [`Objects::list`].
    pub(super) fn page_bytes_min(&self) -> usize {
        self.count.min(PAGE_KEYS) * self.value_bytes.start()
    }

    /// Returns a request that watches all objects.
    pub(super) fn watch(&self, start_revision: i64) -> Vec<u8> {
        calls::watch(&self.prefix, start_revision, true)
    }

    fn key(&self, number: usize) -> Bytes {
        format!("{}pods/default/pod-{number:010}", self.prefix).into()
    }

    fn value(&mut self) -> Bytes {
        self.content.slice(..self.random.usize(self.value_bytes.clone()))
    }
}

/// Returns the number of the call that has written a value.
pub fn call_of(mut value: &[u8]) -> Option<u32> {
    value.try_get_u32().ok()
}
