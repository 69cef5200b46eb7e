//! Leases and the keys attached to them. The bucket `lease` stores the leases; the attached keys are restored from the
//! records of the keys.

use std::collections::BTreeMap;
use std::ops::Bound;

use backend::{Backend, Bucket};
use bytes::Bytes;
use mvcc::{KeySet, Kv};
use prost::Message;
use proto::leasepb;

use crate::Error;
use crate::record::{damaged, decode_u64};

/// A lease without its attached keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// Id.
    pub id: i64,
    /// Granted TTL in seconds.
    pub ttl: i64,
    /// Remaining seconds at the last checkpoint, or 0.
    pub remaining_ttl: i64,
}

#[derive(Debug, Default)]
struct LeaseEntry {
    ttl: i64,
    remaining_ttl: i64,
    keys: KeySet,
}

/// All leases. Protected by a mutex, which must only be held for a short time.
#[derive(Debug, Default)]
pub struct LeaseTable {
    leases: BTreeMap<i64, LeaseEntry>,
    /// Number of times that a key was attached to a lease. Detaching a key does not lower it.
    pub(crate) attachments: u64,
}

impl LeaseTable {
    /// Returns a lease.
    #[must_use]
    pub fn get(&self, id: i64) -> Option<Lease> {
        self.leases.get(&id).map(|entry| entry.lease(id))
    }

    /// Returns the keys attached to a lease, or `None` if it does not exist.
    pub(crate) fn keys(&self, id: i64) -> Option<&KeySet> {
        self.leases.get(&id).map(|entry| &entry.keys)
    }

    /// Returns the attached keys after `last`, or all of them.
    pub(crate) fn keys_after(&self, id: i64, last: Option<&Bytes>) -> impl Iterator<Item = Bytes> {
        let from = last.map(|last| mvcc::key_after(last)).unwrap_or_default();
        self.keys(id).map(|keys| keys.iter_from(&from)).into_iter().flatten().map(Bytes::copy_from_slice)
    }

    /// Moves a key from one lease to another. Either id may be 0 or belong to a lease that no longer exists.
    pub(crate) fn move_key(&mut self, key: &[u8], from: i64, to: i64) {
        if from != 0
            && from != to
            && let Some(entry) = self.leases.get_mut(&from)
        {
            entry.keys.remove(key);
        }
        if to != 0
            && let Some(entry) = self.leases.get_mut(&to)
        {
            let is_new = entry.keys.insert(key);
            self.attachments += u64::from(is_new);
        }
    }

    /// Panics unless the leases list exactly the keys that refer to them.
    pub(crate) fn assert_matches(&self, kv: &Kv) {
        let mut count = 0;
        kv.for_each_leased(|key, id| {
            if let Some(keys) = self.keys(id) {
                assert_eq!(keys.iter_from(key).next(), Some(key), "lease {id:x} does not list its key");
                count += 1;
            }
        });
        let listed: usize = self.leases.values().map(|entry| entry.keys.len()).sum();
        assert_eq!(listed, count, "a lease has the key of another");
    }

    /// Returns all leases, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = Lease> + '_ {
        self.after(None)
    }

    /// Returns the leases after lease `last`, sorted by id.
    pub fn after(&self, last: Option<i64>) -> impl Iterator<Item = Lease> + '_ {
        let after = (last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.leases.range(after).map(|(&id, entry)| entry.lease(id))
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Returns whether there are no leases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Loads the bucket. As in etcd, a TTL below the minimum is raised in memory only.
    pub(crate) fn load(backend: &Backend, ttl_min: i64) -> Result<Self, Error> {
        let mut table = Self::default();
        for record in backend.range(Bucket::Lease, b"", None) {
            let (key, value) = record?;
            let id = decode_u64(Bucket::Lease, &key, &key)?;
            let lease = leasepb::Lease::decode(value).map_err(|e| damaged(Bucket::Lease, &key, e))?;
            if lease.id.cast_unsigned() != id {
                return Err(damaged(Bucket::Lease, &key, "not the record of this lease"));
            }
            let entry = LeaseEntry {
                ttl: lease.ttl.max(ttl_min),
                remaining_ttl: lease.remaining_ttl,
                ..LeaseEntry::default()
            };
            table.leases.insert(lease.id, entry);
        }
        Ok(table)
    }

    pub(crate) fn grant(&mut self, id: i64, ttl: i64, backend: &mut Backend) {
        self.leases.insert(id, LeaseEntry { ttl, ..LeaseEntry::default() });
        save(backend, Lease { id, ttl, remaining_ttl: 0 });
    }

    /// Sets the remaining TTL. Returns false if the lease does not exist.
    pub(crate) fn checkpoint(&mut self, id: i64, remaining_ttl: i64, save_to: Option<&mut Backend>) -> bool {
        let Some(entry) = self.leases.get_mut(&id) else { return false };
        entry.remaining_ttl = remaining_ttl;
        if let Some(backend) = save_to {
            save(backend, entry.lease(id));
        }
        true
    }

    pub(crate) fn remove(&mut self, id: i64, backend: &mut Backend) {
        self.leases.remove(&id);
        backend.delete(Bucket::Lease, &bucket_key(id));
    }
}

impl LeaseEntry {
    fn lease(&self, id: i64) -> Lease {
        Lease { id, ttl: self.ttl, remaining_ttl: self.remaining_ttl }
    }
}

fn bucket_key(id: i64) -> [u8; 8] {
    id.to_be_bytes()
}

fn save(backend: &mut Backend, lease: Lease) {
    let record = leasepb::Lease { id: lease.id, ttl: lease.ttl, remaining_ttl: lease.remaining_ttl };
    backend.put(Bucket::Lease, Bytes::copy_from_slice(&bucket_key(lease.id)), record.encode_to_vec().into());
}
