//! The hashes by which members compare their data. See `docs/formats/buckets.md` for the rules.

use std::collections::VecDeque;

use backend::{Bucket, YieldBudget, schema};
use bytes::Bytes;

use crate::revision_set::RevisionSet;
use crate::{Error, KvReader, RecordKey, Revision, record};

/// Number of compaction hashes kept.
const STORED_MAX: usize = 10;
/// Keys visited per acquisition of the index lock.
const KEYS_PER_LOCK: usize = 256;

/// The hash of the key-value store at a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashKv {
    /// CRC-32C of the records included.
    pub hash: u32,
    /// Compact revision that the hash is based on; -1 if there was none. Hashes are only comparable if these are equal.
    pub compact_revision: i64,
    /// Revision of the hashed state.
    pub hash_revision: i64,
    /// Current revision at the time of the request, for the response header.
    pub revision: i64,
}

/// The hashes computed by the newest compactions. They are returned for revisions that have been compacted since.
#[derive(Debug, Default)]
pub(crate) struct StoredHashes {
    newest_last: VecDeque<HashKv>,
}

impl StoredHashes {
    pub fn store(&mut self, hash: HashKv) {
        self.newest_last.push_back(hash);
        if self.newest_last.len() > STORED_MAX {
            self.newest_last.pop_front();
        }
    }

    fn at(&self, revision: i64) -> Option<HashKv> {
        self.newest_last.iter().find(|hash| hash.hash_revision == revision).copied()
    }
}

/// Computes a hash from records in the order of bucket keys.
#[derive(Debug)]
pub(crate) struct Digest {
    crc: u32,
    revision: i64,
    compacted: i64,
    keep_is_empty: bool,
}

impl Digest {
    /// Starts a hash at `revision` of a store compacted at `compacted`.
    pub fn new(revision: i64, compacted: i64) -> Digest {
        let crc = crc32c::crc32c(Bucket::Key.name().as_bytes());
        Digest { crc, revision, compacted, keep_is_empty: true }
    }

    /// Sets whether the set of revisions to keep is empty. As in etcd, an empty set excludes nothing.
    pub fn set_keep_is_empty(&mut self, empty: bool) {
        self.keep_is_empty = empty;
    }

    /// Adds a record unless the hash excludes it. `kept` is whether its revision is in the set of revisions to keep.
    pub fn record(&mut self, stored: RecordKey, kept: bool, key: &[u8], value: &[u8]) {
        let main = stored.revision.main;
        let dropped = main <= self.compacted && !self.keep_is_empty && !kept;
        // Older versions of etcd delete this tombstone, newer ones keep it, so it is always excluded.
        let compacted_tombstone = main == self.compacted && stored.tombstone;
        if main <= self.revision && !dropped && !compacted_tombstone {
            self.crc = crc32c::crc32c_append(crc32c::crc32c_append(self.crc, key), value);
        }
    }

    pub fn finish(&self, current: i64) -> HashKv {
        HashKv {
            hash: self.crc,
            compact_revision: self.compacted,
            hash_revision: self.revision,
            revision: current,
        }
    }
}

impl KvReader {
    /// Returns the hashes of the newest compactions, oldest first.
    #[must_use]
    pub fn compaction_hashes(&self) -> Vec<HashKv> {
        self.shared.hashes.lock().newest_last.iter().copied().collect()
    }

    /// Hashes the store at `revision` (0: the current one). If a compaction at exactly that revision has stored its
    /// hash, returns that. Otherwise reads every record, so do not call it on a thread that must not block.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`], [`Error::Damaged`], [`Error::Backend`].
    pub fn hash_kv(&self, revision: i64) -> Result<HashKv, Error> {
        if let Some(stored) = self.shared.hashes.lock().at(revision) {
            return Ok(HashKv { revision: self.shared.current(), ..stored });
        }
        loop {
            let compacted = self.shared.compacted();
            let result = self.hash_compacted(revision, compacted);
            // Retry if a compaction has changed the set of revisions to keep.
            if self.shared.compacted() == compacted {
                return result.inspect_err(|error| self.shared.record_damage(error));
            }
        }
    }

    fn hash_compacted(&self, revision: i64, compacted: i64) -> Result<HashKv, Error> {
        let current = self.shared.current();
        if revision > 0 && revision < compacted {
            return Err(Error::Compacted);
        }
        if revision > current {
            return Err(Error::FutureRevision);
        }

        let at = if revision == 0 { current } else { revision };
        let finished = self.shared.finished_compact_revision();
        let tx = self.backend.read();
        let kept = self.revisions_to_keep(at, compacted);
        let mut digest = Digest::new(at, compacted);
        digest.set_keep_is_empty(kept.is_empty);

        tx.for_each(Bucket::Key, &[], None, |key, value| {
            let stored = record::decode_key(key)?;
            let revision = stored.revision;
            // The record has been compacted, although the pinned transaction still has it.
            if kept.is_empty && revision.main <= finished && !self.is_indexed(revision, value)? {
                return Ok(());
            }
            digest.record(stored, kept.revisions.contains(revision), key, value);
            Ok::<(), Error>(())
        })?;

        tx.advise_dont_need();
        Ok(digest.finish(current))
    }

    fn is_indexed(&self, revision: Revision, value: &[u8]) -> Result<bool, Error> {
        let key = record::fields(value, revision)?.key;
        Ok(self.shared.index.read().contains_revision(key, revision))
    }

    pub(crate) fn revisions_to_keep(&self, at: i64, compacted: i64) -> KeptRevisions {
        let mut kept = KeptRevisions { revisions: RevisionSet::default(), is_empty: true };
        let mut after: Option<Bytes> = None;
        let mut yields = YieldBudget::default();
        loop {
            after = self.shared.index.read().keep(after.as_deref(), at, KEYS_PER_LOCK, |revision| {
                kept.is_empty = false;
                // Records above the compact revision are always included.
                if revision.main <= compacted {
                    kept.revisions.insert(revision);
                }
            });
            if after.is_none() {
                return kept;
            }
            yields.consume(KEYS_PER_LOCK / 8);
        }
    }

    /// Hashes all buckets of the backend, except for the keys of bucket `meta` that differ between equal members.
    /// Records that a compaction has deleted are included until the backend has committed, so commit first. Reads the
    /// whole backend.
    ///
    /// # Errors
    /// [`Error::Backend`].
    pub fn hash(&self) -> Result<u32, Error> {
        const IGNORED: [&[u8]; 4] = [
            schema::meta::CONSISTENT_INDEX,
            schema::meta::TERM,
            schema::meta::STORAGE_VERSION,
            schema::meta::EMULATION,
        ];

        let tx = self.backend.read();
        let mut crc = 0;
        for bucket in Bucket::BY_NAME {
            crc = crc32c::crc32c_append(crc, bucket.name().as_bytes());
            tx.for_each(bucket, &[], None, |key, value| {
                if bucket != Bucket::Meta || !IGNORED.contains(&key) {
                    crc = crc32c::crc32c_append(crc32c::crc32c_append(crc, key), value);
                }
                Ok::<(), Error>(())
            })
            .inspect_err(|error| self.shared.record_damage(error))?;
        }
        tx.advise_dont_need();
        Ok(crc)
    }
}

/// The revisions to keep, up to the compact revision.
pub(crate) struct KeptRevisions {
    pub revisions: RevisionSet,
    /// Whether no revision is kept at all, not even one above the compact revision.
    is_empty: bool,
}
