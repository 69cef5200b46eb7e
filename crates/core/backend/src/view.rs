//! Consistent views of the backend: the committed file, the sealed write buffer that is being committed, and the active
//! write buffer. Newer changes hide older ones.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::iter::Peekable;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Acquire};

use bytes::Bytes;
use disk::Disk;
use parking_lot::{Mutex, RwLock};

use crate::bolt::{
    self, Checks, Direction, Pages, Readers, Scanned, Snapshot, SnapshotSource, Stored, ValueLocation,
};
use crate::error::Error;
use crate::revocable::Registry;
use crate::schema::Bucket;
use crate::write_buffer::{Change, Record, WriteBuffer};

/// The committed file and both write buffers. Replaced atomically, so a reader finds each put exactly once.
pub(crate) struct View {
    pub(crate) committed: Arc<Snapshot>,
    pub(crate) sealed: Option<Arc<WriteBuffer>>,
    pub(crate) active: Arc<WriteBuffer>,
}

/// The current view, shared with readers and committers.
pub(crate) struct CurrentView {
    pub(crate) view: RwLock<Arc<View>>,
    /// Size of the committed file, readable without a lock.
    pub(crate) size: AtomicU64,
    /// See [`Reader::charged_size`].
    pub(crate) charged_size: AtomicU64,
    pub(crate) readers: Mutex<Readers>,
    pub(crate) revocable: Registry,
}

/// Number of changes copied from a write buffer at once. Limits how long a reader blocks the writer.
const PENDING_MAX: usize = 256;

/// Starts read transactions, from any thread. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    pub(crate) current: Arc<CurrentView>,
}

impl Reader {
    /// Opens a file read-only, for tools. The file is locked (shared) while the reader or a transaction exists. Missing
    /// buckets are empty.
    ///
    /// # Errors
    /// Returns [`Error::Locked`], [`Error::NotBolt`], [`Error::Damaged`] or [`Error::Disk`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Reader, Error> {
        Ok(Reader::from_file(bolt::open_read_only(disk, path, Checks::Structure)?))
    }

    /// Like [`Reader::open`], but also checks the order of all keys. Cheaper than a separate [`ReadTx::check`], which
    /// reads all pages again.
    ///
    /// # Errors
    /// See [`Reader::open`].
    pub fn open_checked(disk: &dyn Disk, path: &Path) -> Result<Reader, Error> {
        Ok(Reader::from_file(bolt::open_read_only(disk, path, Checks::Thorough)?))
    }

    fn from_file(committed: Arc<Snapshot>) -> Reader {
        let size = committed.size();
        let view = Arc::new(View { committed, sealed: None, active: Arc::default() });
        let current = CurrentView {
            view: RwLock::new(view),
            size: size.into(),
            charged_size: size.into(),
            readers: Mutex::default(),
            revocable: Registry::default(),
        };
        Reader { current: Arc::new(current) }
    }

    /// Starts a read transaction, which pins the committed pages and both write buffers. Until the active write buffer
    /// is sealed, later puts may become visible. Records of bucket `key` stay visible. In other buckets, a later delete
    /// may hide a record.
    pub fn read(&self) -> ReadTx {
        ReadTx { view: self.current.view.read().clone() }
    }

    /// Returns the current [`ReadTx::size`] without starting a transaction.
    pub fn size(&self) -> u64 {
        self.current.size.load(Acquire)
    }

    /// Returns the size that counts against the quota. It leaves out the unused pages by which a long reader, such as a
    /// snapshot, has made the file grow.
    pub fn charged_size(&self) -> u64 {
        self.current.charged_size.load(Acquire)
    }

    /// Returns the size of all pages written or freed since the state of `source`, which limits the file space that
    /// `source` retains.
    pub fn retained_bytes_max(&self, source: &SnapshotSource) -> u64 {
        self.current.view.read().committed.turnover_bytes().saturating_sub(source.turnover_bytes())
    }

    /// Returns the number of committed states in use, including the latest one.
    pub fn pinned_snapshot_count(&self) -> usize {
        self.current.readers.lock().pinned().len()
    }

    /// Returns the number of commits since the oldest state in use. No page that they have replaced can be reused.
    pub fn commits_since_oldest_reader(&self) -> u64 {
        let pinned = self.current.readers.lock().pinned();
        pinned.last().zip(pinned.first()).map_or(0, |(latest, oldest)| latest - oldest)
    }
}

/// A read transaction. Pins its pages and write buffers. Use [`crate::RevocableTx`] while a response waits for a slow
/// client. The returned `Bytes` are copies and pin nothing.
#[derive(Clone)]
pub struct ReadTx {
    pub(crate) view: Arc<View>,
}

impl ReadTx {
    /// Opens a file read-only, like [`Reader::open`].
    ///
    /// # Errors
    /// See [`Reader::open`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<ReadTx, Error> {
        Ok(Reader::open(disk, path)?.read())
    }

    /// Returns whether the committed file has the bucket.
    pub fn has_bucket(&self, bucket: Bucket) -> bool {
        self.view.committed.root(bucket).is_some()
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if a page is invalid.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let buffers = std::iter::once(&self.view.active).chain(&self.view.sealed);
        for buffer in buffers {
            if let Some(found) = buffer.get(bucket, key) {
                return Ok(found);
            }
        }
        self.view.committed.get(bucket, key)
    }

    /// Returns a [`Lookup`], which finds many records much faster than [`ReadTx::get`].
    pub fn lookup(&self, bucket: Bucket) -> Lookup<'_> {
        let buffers = std::iter::once(&self.view.active).chain(&self.view.sealed);
        let buffers = buffers.filter_map(|buffer| Some((&**buffer, buffer.lowest(bucket)?))).collect();
        let committed = &self.view.committed;
        Lookup {
            buffers,
            bucket,
            checks_values: true,
            snapshot: committed,
            committed: bolt::Seeker::new(committed, bucket),
        }
    }

    /// Returns the value at a location returned by [`Committed::location`] in this transaction or a clone of it. A
    /// location from another transaction returns arbitrary bytes or `None`.
    pub fn value_at(&self, location: ValueLocation) -> Option<Stored<'_>> {
        self.view.committed.pages.value_at(location)
    }

    /// Prefetches a value for [`ReadTx::value_at`].
    pub fn prefetch(&self, location: ValueLocation) {
        self.view.committed.pages.prefetch(location);
    }

    /// Returns the records with `from <= key < to` in ascending order. If `to` is `None`, the range extends to the end
    /// of the bucket. The iterator ends after an error.
    pub fn range(&self, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        Range::new(&self.view, bucket, (from, to), Direction::Ascending)
    }

    /// Like [`ReadTx::range`], in descending order.
    pub fn range_rev(&self, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        Range::new(&self.view, bucket, (from, to), Direction::Descending)
    }

    /// Returns keys that divide the committed part of a bucket into at most `parts` parts of similar size.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if a page is invalid.
    pub fn partition_keys(&self, bucket: Bucket, parts: usize) -> Result<Vec<Vec<u8>>, Error> {
        self.view.committed.partition_keys(bucket, parts)
    }

    /// Calls `each` with the records of [`ReadTx::range`]. Cheaper than the iterator, because records are not copied.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if a page is invalid, and the errors of `each`.
    pub fn for_each<E: From<Error>>(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        mut each: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        self.scan(bucket, from, to, |scanned| {
            let (key, stored) = scanned?;
            each(key, stored.value()?)
        })
    }

    /// Like [`ReadTx::for_each`], for a caller that needs no values, or that goes on after damage.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if the tree cannot be followed, and the errors of `each`.
    pub fn scan<E: From<Error>>(
        &self,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        mut each: impl FnMut(Scanned<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut pending = Pending::new(&self.view, bucket, (from, to), Direction::Ascending);
        self.view.committed.scan(bucket, (from, to), |scanned| {
            let Ok((key, _)) = scanned else { return each(scanned) };
            pending.visit_below(Some(key), &mut each)?;
            match pending.peek() {
                // Replaced by the pending change.
                Some((changed, _)) if changed[..] == *key => Ok(()),
                _ => each(scanned),
            }
        })?;
        pending.visit_below(None, &mut each)
    }

    /// Releases the memory of the mapped file. To be called after reading the whole file, which remains in the page
    /// cache.
    pub fn advise_dont_need(&self) {
        self.view.committed.advise_dont_need();
    }

    /// Returns the size in bytes of the committed file up to its high-water mark. Reported by the Status RPC.
    pub fn size(&self) -> u64 {
        self.view.committed.size()
    }

    /// Returns [`ReadTx::size`] without free pages, including those that older transactions still pin.
    pub fn size_in_use(&self) -> u64 {
        self.view.committed.size_in_use()
    }

    /// Returns the size of the pages in use, of those that readers may still access, and of the write buffers.
    pub fn size_held(&self) -> u64 {
        let committed = &self.view.committed;
        committed.size_in_use()
            + committed.pending * u64::from(committed.meta.page_size)
            + self.buffered_bytes()
    }

    /// Returns the size of the keys and values in the write buffers.
    pub fn buffered_bytes(&self) -> u64 {
        std::iter::once(&self.view.active).chain(&self.view.sealed).map(|buffer| buffer.bytes() as u64).sum()
    }

    /// Returns the share of the used pages whose nodes have checksums, from 0 to 1. After a start from the outline, it is
    /// unknown until the first [`ReadTx::check`].
    pub fn covered_share(&self) -> Option<f64> {
        self.view.committed.covered_share()
    }

    /// Returns at most how many bytes a defragmentation adds to the file, if pages are known to lack checksums.
    pub fn growth_by_checksums(&self) -> Option<u64> {
        self.view.committed.growth_by_checksums()
    }

    /// Returns the id of the transaction that has written the committed state.
    pub fn txid(&self) -> u64 {
        self.view.committed.txid()
    }

    /// Returns a transaction that no later write changes, for all buckets but `key`. Copies their part of the active write
    /// buffer.
    #[must_use]
    pub fn freeze_without_keys(&self) -> ReadTx {
        let View { committed, sealed, active } = &*self.view;
        let active = Arc::new(active.copy_without_keys());
        ReadTx { view: Arc::new(View { committed: committed.clone(), sealed: sealed.clone(), active }) }
    }

    /// Returns the committed state as the content of a bolt file. Does not include the write buffers, so commit first.
    pub fn snapshot_source(&self) -> SnapshotSource {
        SnapshotSource::new(self.view.committed.clone())
    }

    /// Checks that the file has the buckets of etcd, and that all but [`Bucket::Key`] hold nothing but records.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`].
    pub fn check_buckets(&self) -> Result<(), Error> {
        self.view.committed.check_buckets()?;
        for bucket in Bucket::ALL.into_iter().filter(|bucket| *bucket != Bucket::Key) {
            self.view.committed.scan(bucket, (&[], None), |scanned| scanned.map(drop))?;
        }
        Ok(())
    }

    /// Checks the committed file, see [`crate::Backend::check`].
    pub fn check(&self) -> Vec<Error> {
        self.view.committed.check()
    }
}

/// A value that is not copied yet.
pub enum ValueRef<'a> {
    /// Value in the file.
    Committed(Committed<'a>),
    /// Value in a write buffer.
    Pending(Bytes),
}

/// A committed value.
pub struct Committed<'a> {
    stored: Stored<'a>,
    pages: &'a Pages,
}

impl Committed<'_> {
    /// Returns the location for [`ReadTx::value_at`].
    pub fn location(&self) -> ValueLocation {
        self.pages.location_of(self.stored)
    }
}

impl Deref for ValueRef<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            ValueRef::Committed(committed) => committed.stored.unchecked_value(),
            ValueRef::Pending(value) => value,
        }
    }
}

impl From<ValueRef<'_>> for Bytes {
    fn from(stored: ValueRef<'_>) -> Bytes {
        match stored {
            ValueRef::Committed(Committed { stored, .. }) => Bytes::copy_from_slice(stored.unchecked_value()),
            ValueRef::Pending(value) => value,
        }
    }
}

/// Lookup of many records in a bucket, see [`ReadTx::lookup`].
pub struct Lookup<'a> {
    /// Write buffers with changes of this bucket, newest first, with the lowest changed key.
    buffers: Vec<(&'a WriteBuffer, Bytes)>,
    bucket: Bucket,
    checks_values: bool,
    snapshot: &'a Snapshot,
    committed: bolt::Seeker<'a>,
}

impl<'a> Lookup<'a> {
    /// Leaves the values unread and unchecked, for a caller that takes only their lengths or locations.
    #[must_use]
    pub fn without_values(self) -> Lookup<'a> {
        Lookup { checks_values: false, ..self }
    }

    /// Like [`ReadTx::get`] for many keys in ascending order. Calls `each` with the index of each key and its value,
    /// without copying the value. If a write buffer was empty when the lookup was created, its later changes
    /// are not visible.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if a page is invalid.
    pub fn find_all<K: AsRef<[u8]>>(
        &mut self,
        keys: &[K],
        mut each: impl FnMut(usize, Option<ValueRef<'a>>),
    ) -> Result<(), Error> {
        let bucket = self.bucket;
        let pages = &self.snapshot.pages;
        let first_index_at_or_above = |lowest: &Bytes| keys.partition_point(|key| key.as_ref() < &lowest[..]);
        let buffers: Vec<_> =
            self.buffers.iter().map(|(buffer, lowest)| (*buffer, first_index_at_or_above(lowest))).collect();

        self.committed.find_all(keys, |index, value| {
            let in_buffer = |(buffer, first_index): &(&WriteBuffer, usize)| {
                if *first_index <= index { buffer.get(bucket, keys[index].as_ref()) } else { None }
            };
            // Newer changes hide older ones.
            let stored = match buffers.iter().find_map(in_buffer) {
                Some(found) => found.map(ValueRef::Pending),
                // Damage on the unchecked path to a revision can hide its record. A get checks that path.
                None if value.is_none() => {
                    self.snapshot.get(bucket, keys[index].as_ref())?.map(ValueRef::Pending)
                }
                None => value.map(|stored| ValueRef::Committed(Committed { stored, pages })),
            };

            if self.checks_values
                && let Some(ValueRef::Committed(committed)) = &stored
            {
                committed.stored.value()?;
            }
            each(index, stored);
            Ok(())
        })
    }
}

/// Merged changes of both write buffers, copied in small batches. The active write buffer has priority.
struct Pending {
    view: Arc<View>,
    bucket: Bucket,
    /// Range that is not copied yet, or `None` at the end.
    remaining_range: Option<(Bytes, Option<Bytes>)>,
    direction: Direction,
    batch: VecDeque<Change>,
}

impl Pending {
    fn new(
        view: &Arc<View>,
        bucket: Bucket,
        (from, to): (&[u8], Option<&[u8]>),
        direction: Direction,
    ) -> Pending {
        let remaining_range = Some((Bytes::copy_from_slice(from), to.map(Bytes::copy_from_slice)));
        Pending { view: view.clone(), bucket, remaining_range, direction, batch: VecDeque::new() }
    }

    /// Calls `each` with the records below `to` and removes them.
    fn visit_below<E>(
        &mut self,
        to: Option<&[u8]>,
        each: &mut impl FnMut(Scanned<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        while self.peek().is_some_and(|(key, _)| to.is_none_or(|to| key[..] < *to)) {
            if let Some((key, Some(value))) = self.pop() {
                each(Ok((&key, Stored::pending(&value))))?;
            }
        }
        Ok(())
    }

    fn peek(&mut self) -> Option<&Change> {
        while self.batch.is_empty() && self.remaining_range.is_some() {
            self.refill();
        }
        self.batch.front()
    }

    fn pop(&mut self) -> Option<Change> {
        self.batch.pop_front()
    }

    fn refill(&mut self) {
        let Some((from, to)) = self.remaining_range.take() else { return };
        let take = |buffer: &Arc<WriteBuffer>| {
            buffer.range(self.bucket, (&from, to.as_deref()), self.direction, PENDING_MAX)
        };
        let newer = take(&self.view.active);
        let older = self.view.sealed.as_ref().map_or_else(Vec::new, take);
        let is_before = |a: &Bytes, b: &Bytes| match self.direction {
            Direction::Ascending => a < b,
            Direction::Descending => a > b,
        };

        // A full batch may be followed by more changes in its buffer, so the merge is only complete up to the last key
        // of that batch.
        let ends = [&newer, &older].into_iter().filter(|changes| changes.len() >= PENDING_MAX);
        let ends = ends.filter_map(|changes| Some(changes.last()?.0.clone()));
        let end = ends.reduce(|a, b| if is_before(&b, &a) { b } else { a });

        let mut older = older.into_iter().peekable();
        for change in newer {
            while let Some(first) = older.next_if(|o| is_before(&o.0, &change.0)) {
                self.batch.push_back(first);
            }
            // The newer change replaces the older one.
            older.next_if(|o| o.0 == change.0);
            self.batch.push_back(change);
        }
        self.batch.extend(older);

        if let Some(end) = end {
            while self.batch.back().is_some_and(|last| is_before(&end, &last.0)) {
                self.batch.pop_back();
            }
            self.remaining_range = Some(match self.direction {
                // The smallest key after `end`.
                Direction::Ascending => ([&end[..], &[0]].concat().into(), to),
                Direction::Descending => (from, Some(end)),
            });
        }
    }
}

/// Iterator over the records of a bucket, merged from the write buffers and the committed pages.
pub struct Range {
    pending: Pending,
    committed: Peekable<bolt::Range>,
    failed: bool,
}

impl Range {
    fn new(
        view: &Arc<View>,
        bucket: Bucket,
        (from, to): (&[u8], Option<&[u8]>),
        direction: Direction,
    ) -> Range {
        let committed = match direction {
            Direction::Ascending => view.committed.range(bucket, from, to),
            Direction::Descending => view.committed.range_rev(bucket, from, to),
        };
        let pending = Pending::new(view, bucket, (from, to), direction);
        Range { pending, committed: committed.peekable(), failed: false }
    }

    /// Returns where the next record is: `Less` for the write buffers, `Greater` for the file, `Equal` if both have the
    /// same key.
    fn order(&mut self) -> Option<Ordering> {
        let direction = self.pending.direction;
        match (self.pending.peek(), self.committed.peek()) {
            (None, None) => None,
            (Some(_), None) => Some(Ordering::Less),
            (_, Some(Err(_))) | (None, Some(_)) => Some(Ordering::Greater),
            (Some((new, _)), Some(Ok((old, _)))) => Some(match direction {
                Direction::Ascending => new.cmp(old),
                Direction::Descending => old.cmp(new),
            }),
        }
    }
}

impl Iterator for Range {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.failed {
            let order = self.order()?;
            if order == Ordering::Greater {
                let record = self.committed.next()?;
                self.failed = record.is_err();
                return Some(record);
            }
            if order == Ordering::Equal {
                self.committed.next();
            }
            if let (key, Some(value)) = self.pending.pop()? {
                return Some(Ok((key, value)));
            }
        }
        None
    }
}
