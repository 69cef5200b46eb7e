//! Many deletes of one transaction, stored as little more than their keys. Records and events are created on demand, so
//! that deleting a million keys does not delay other writes.

use backend::Records;
use bytes::Bytes;

use crate::block::Keys;
use crate::{Event, Revision, record};

/// Consecutive deletes of a transaction.
#[derive(Debug)]
pub(crate) struct Deletes {
    first: Revision,
    keys: Keys,
}

impl Deletes {
    /// Creates an empty list whose first delete has revision `first`.
    pub fn new(first: Revision) -> Deletes {
        Deletes { first, keys: Keys::default() }
    }

    /// Appends a key, given in two parts.
    pub fn push(&mut self, start: &[u8], rest: &[u8]) {
        self.keys.push(start, rest);
    }

    /// Returns the revision of the next delete.
    pub fn next(&self) -> Revision {
        self.revision(self.keys.len())
    }

    /// Returns the total length of all keys in bytes.
    pub fn keys_bytes(&self) -> usize {
        self.keys.bytes_len()
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the deleted keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|nth| self.keys.get(nth))
    }

    /// Returns the first and the last key of a list that is not empty.
    pub fn ends(&self) -> [&[u8]; 2] {
        [0, self.len() - 1].map(|nth| self.keys.get(nth))
    }

    /// Returns the events for watchers.
    pub fn events(&self) -> impl Iterator<Item = Event> {
        (0..self.len()).map(|nth| self.event(nth))
    }

    pub fn event(&self, nth: usize) -> Event {
        self.delete(nth).event(self.first.main)
    }

    pub fn all(&self) -> impl Iterator<Item = record::Delete> {
        (0..self.len()).map(|nth| self.delete(nth))
    }

    fn revision(&self, nth: usize) -> Revision {
        Revision::new(self.first.main, self.first.sub + nth as i64)
    }

    fn delete(&self, nth: usize) -> record::Delete {
        record::encode_delete(self.keys.get(nth), self.revision(nth))
    }
}

impl Records for Deletes {
    fn count(&self) -> usize {
        self.len()
    }

    fn bytes(&self) -> usize {
        self.len() * record::TOMBSTONE_OVERHEAD + self.keys_bytes()
    }

    fn key(&self, nth: usize) -> Bytes {
        Bytes::copy_from_slice(&self.revision(nth).to_tombstone_bytes())
    }

    fn record(&self, nth: usize) -> (Bytes, Bytes) {
        let delete = self.delete(nth);
        (delete.stored_key, delete.stored)
    }
}
