//! A store on a simulated disk, and helpers for randomized tests.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Options};
use bytes::{Buf, Bytes, BytesMut};
use disk::MemDisk;
use mvcc::{CompactProgress, Error, EventBatch, HashKv, Kv, KvReader, LazyRange, RangeQuery};
use prost::Message;
use proto::mvccpb::KeyValue;

/// Reads a lazy range to its end, in pieces that do not match record boundaries, and splits it into records.
/// `already_read` is the part that was read before.
pub fn records_of(mut lazy: LazyRange, already_read: BytesMut) -> Result<Vec<Bytes>, Error> {
    let (mut out, mut records) = (already_read, Vec::new());
    while !lazy.is_empty() {
        let until = out.len() + 1 + out.len() % 5000;
        lazy.read(&mut out, until)?;
    }
    let mut rest = out.freeze();
    while rest.has_remaining() {
        assert_eq!(rest.get_u8(), 0x12);
        let len = prost::decode_length_delimiter(&mut rest).unwrap();
        records.push(rest.split_to(len));
    }
    Ok(records)
}

/// A store with its backend.
pub struct Store {
    pub backend: Backend,
    pub kv: Kv,
    disk: MemDisk,
}

impl Store {
    pub fn new() -> Store {
        let disk = MemDisk::new(1);
        disk::Disk::create_dir_all(&disk, Path::new("/d"), 0o700).unwrap();
        let store = Store::open(disk);
        for dir in ["/", "/d"] {
            disk::Disk::sync_dir(&store.disk, Path::new(dir)).unwrap();
        }
        store
    }

    fn open(disk: MemDisk) -> Store {
        let path = Path::new("/d/db");
        let mut backend = Backend::open(Arc::new(disk.clone()), path, Options::default()).unwrap();
        let kv = Kv::open(&mut backend).unwrap();
        Store { backend, kv, disk }
    }

    /// Reopens the store after a simulated power loss.
    pub fn crash(self, seed: u64) -> Store {
        let disk = self.disk.crash(seed);
        drop(self);
        Store::open(disk)
    }

    /// Reopens the store from the backend. Returns the keys attached to leases.
    pub fn reopen(&mut self) -> Vec<(Bytes, i64)> {
        self.kv = Kv::open(&mut self.backend).unwrap();
        let mut attached = Vec::new();
        self.kv.for_each_leased(|key, lease| attached.push((Bytes::copy_from_slice(key), lease)));
        attached
    }

    pub fn put(&mut self, key: &str, value: &str) -> Arc<EventBatch> {
        let mut txn = self.kv.begin(&mut self.backend);
        txn.put(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(value.as_bytes()), 0).unwrap();
        txn.finish().unwrap()
    }

    pub fn delete(&mut self, key: &str) -> Option<Arc<EventBatch>> {
        self.delete_range(key, "")
    }

    pub fn delete_range(&mut self, key: &str, end: &str) -> Option<Arc<EventBatch>> {
        let mut txn = self.kv.begin(&mut self.backend);
        txn.delete_range(Bytes::copy_from_slice(key.as_bytes()), Bytes::copy_from_slice(end.as_bytes()))
            .unwrap();
        txn.finish()
    }

    /// Runs a compaction to its end and commits.
    pub fn compact(&mut self, revision: i64) -> Option<HashKv> {
        self.kv.compact(&mut self.backend, revision).unwrap();
        self.finish_compactions()
    }

    /// Returns the hash of the last compaction that finished.
    pub fn finish_compactions(&mut self) -> Option<HashKv> {
        let mut last = None;
        loop {
            match self.kv.compact_step(&mut self.backend, 7).unwrap() {
                CompactProgress::Idle => break,
                CompactProgress::More => {}
                CompactProgress::Done { hash, .. } => last = hash,
            }
        }
        self.backend.commit().unwrap();
        last
    }

    /// Flips a bit wherever the file contains `text`.
    pub fn damage(&self, text: &str) {
        let file = disk::Disk::open(&self.disk, Path::new("/d/db"), disk::Open::write()).unwrap();
        let bytes = disk::read_what_is_left(&*file, 0, file.len().unwrap() as usize);
        for at in (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes())) {
            file.write_at(&[bytes[at] ^ 1], at as u64).unwrap();
        }
    }

    pub fn reader(&self) -> KvReader {
        self.kv.reader(&self.backend)
    }

    /// Returns the hash at a revision and its compact revision.
    pub fn hash(&self, revision: i64) -> (u32, i64) {
        let hash = self.reader().hash_kv(revision).unwrap();
        (hash.hash, hash.compact_revision)
    }

    pub fn get(&self, key: &str) -> Option<KeyValue> {
        let found = self.reader().range(&RangeQuery::key(key.to_owned())).unwrap();
        found.kvs.first().map(kv_of)
    }
}

pub fn kv_of(record: &Bytes) -> KeyValue {
    KeyValue::decode(record.clone()).unwrap()
}

/// Returns whether long versions of tests should run. Only these check timings, which depend on the machine.
pub fn long_tests_enabled() -> bool {
    std::env::var_os("BALSA_LONG").is_some()
}

/// Returns the number of cases for a randomized test.
pub fn cases(quick: u64) -> u64 {
    let factor =
        std::env::var("BALSA_LONG").ok().map_or(1, |factor| factor.parse::<u64>().unwrap_or(1).max(20));
    quick * factor
}

/// Random keys for tests.
pub trait RandomKeys {
    /// Returns one of a dozen keys, some of which are prefixes of others.
    fn key(&mut self) -> String;
    /// Returns a range end, which may be empty, "\0" or less than the start.
    fn end(&mut self) -> String;
}

impl RandomKeys for fastrand::Rng {
    fn key(&mut self) -> String {
        let letters = ["a", "aa", "ab", "b", "b\0", "ba", "c", "ca", "d", "e", "ea", "f"];
        letters[self.usize(..letters.len())].to_owned()
    }

    fn end(&mut self) -> String {
        match self.u64(..4) {
            0 => String::new(),
            1 => "\0".to_owned(),
            _ => self.key(),
        }
    }
}

/// Runs `test` with several seeds and prints the seed that fails.
#[allow(clippy::print_stderr, reason = "shown if the test fails")]
pub fn for_seeds(quick: u64, test: impl Fn(u64)) {
    for seed in 0..cases(quick) {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| test(seed)));
        if let Err(cause) = outcome {
            eprintln!("failing seed: {seed}");
            std::panic::resume_unwind(cause);
        }
    }
}
