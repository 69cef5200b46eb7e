//! The writer: puts and deletes go to the active write buffer. A [`Committer`] writes sealed write buffers to the
//! file.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

use bytes::Bytes;
use disk::Disk;
use parking_lot::{Mutex, RwLock};

use crate::bolt::{self, Db, Outline, OutlineUse, Snapshot};
use crate::error::{DefragmentError, Error};
use crate::pruning::Pruning;
use crate::revocable::Registry;
use crate::schema::Bucket;
use crate::view::{CurrentView, Range, ReadTx, Reader, View};
use crate::write_buffer::{Records, WriteBuffer};

pub use crate::bolt::{Options, Phase};

/// The only writer. Owned by the apply thread. Only [`Backend::commit`] and [`Backend::defragment`] wait for the file.
pub struct Backend {
    active: Arc<WriteBuffer>,
    current: Arc<CurrentView>,
    db: Arc<Mutex<Db>>,
    first_error: Arc<std::sync::OnceLock<Error>>,
    defragmentation: Arc<bolt::DefragmentRequest>,
}

impl Backend {
    /// Opens and locks the file. Creates it with all buckets of [`Bucket::ALL`] if it does not exist. Otherwise only
    /// a commit changes it.
    ///
    /// # Errors
    /// Returns [`Error::Locked`] if another process uses the file, [`Error::NotBolt`], [`Error::Damaged`] or
    /// [`Error::Disk`].
    pub fn open(disk: Arc<dyn Disk>, path: &Path, opts: Options) -> Result<Backend, Error> {
        let db = Db::open(disk, path, opts)?;
        let active = Arc::new(WriteBuffer::default());
        let view = View { committed: db.snapshot(), sealed: None, active: active.clone() };
        let defragmentation = db.defragment_request();
        let size = view.committed.size();
        Ok(Backend {
            active,
            current: Arc::new(CurrentView {
                view: RwLock::new(Arc::new(view)),
                size: size.into(),
                charged_size: size.into(),
                readers: Mutex::new(db.readers()),
                revocable: Registry::default(),
            }),
            db: Arc::new(Mutex::new(db)),
            first_error: Arc::default(),
            defragmentation,
        })
    }

    /// Returns the summaries of all records once, if the file has an outline and nothing was changed since it was opened.
    pub fn take_outline(&mut self) -> Option<Outline> {
        let is_unchanged = self.active.ops() == 0 && self.current.view.read().sealed.is_none();
        self.db.lock().take_outline().filter(|_| is_unchanged)
    }

    /// Returns whether the file was opened from its outline. Waits for a running commit.
    pub fn outline_use(&self) -> OutlineUse {
        self.db.lock().outline_use()
    }

    /// Returns whether the last commit before the file was opened has fingerprints, which Go etcd does not write.
    pub fn had_fingerprints(&self) -> bool {
        self.db.lock().had_fingerprints
    }

    /// Returns whether the last commit of this backend has left a complete outline. Waits for a running commit.
    pub fn has_outline(&self) -> bool {
        self.db.lock().has_outline()
    }

    /// Puts a record. It is immediately visible to [`Backend::get`] and to readers.
    pub fn put(&mut self, bucket: Bucket, key: Bytes, value: Bytes) {
        self.active.put(bucket, key, value);
    }

    /// Puts records into [`Bucket::Key`]. They are immediately visible, like those of [`Backend::put`].
    pub fn put_many(&mut self, records: Arc<dyn Records>) {
        self.active.put_many(records);
    }

    /// Deletes a record. In [`Bucket::Key`], the record remains visible until the commit.
    pub fn delete(&mut self, bucket: Bucket, key: &[u8]) {
        self.active.delete(bucket, key);
    }

    /// Deletes records of [`Bucket::Key`] like [`Backend::delete`], and adds to [`Backend::pending_prune_cost`].
    pub fn prune(&mut self, pruning: Pruning) {
        self.active.prune(pruning);
    }

    /// Returns the value of `key`, including uncommitted changes.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if a page is invalid.
    pub fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.read().get(bucket, key)
    }

    /// Returns the records with `from <= key < to` in ascending order, including uncommitted changes. If `to` is
    /// `None`, the range extends to the end of the bucket.
    pub fn range(&self, bucket: Bucket, from: &[u8], to: Option<&[u8]>) -> Range {
        self.read().range(bucket, from, to)
    }

    /// Returns the number of puts and deletes since the last seal.
    pub fn pending_ops(&self) -> usize {
        self.active.ops()
    }

    /// Returns the size of the keys and values of all puts and deletes since the last seal.
    pub fn pending_bytes(&self) -> usize {
        self.active.bytes()
    }

    /// Estimates the work of committing what was pruned since the last seal, as a number of written bytes.
    pub fn pending_prune_cost(&self) -> usize {
        self.active.prune_cost()
    }

    /// Seals the active write buffer and starts a new one. Returns false if the active write buffer is empty, or if the
    /// previous sealed write buffer is not committed yet. In the latter case the active write buffer continues to grow.
    pub fn seal(&mut self) -> bool {
        if self.active.ops() == 0 {
            return false;
        }
        let mut current = self.current.view.write();
        if current.sealed.is_some() {
            return false;
        }

        let active = Arc::new(WriteBuffer::default());
        let sealed = Some(std::mem::replace(&mut self.active, active.clone()));
        *current = Arc::new(View { committed: current.committed.clone(), sealed, active });
        true
    }

    /// Records the position in the caller's log that the active write buffer has reached. See [`Committer::commit_up_to`].
    pub fn set_position(&mut self, position: u64) {
        self.active.position.store(position, Release);
    }

    /// Returns a handle for the commit thread.
    pub fn committer(&self) -> Committer {
        Committer {
            current: self.current.clone(),
            db: self.db.clone(),
            first_error: self.first_error.clone(),
        }
    }

    /// Seals and commits all changes, after any commit in progress.
    ///
    /// # Errors
    /// See [`Committer::commit_sealed`].
    pub fn commit(&mut self) -> Result<(), Error> {
        let committer = self.committer();
        committer.commit_sealed()?;
        if self.seal() {
            committer.commit_sealed()?;
        }
        Ok(())
    }

    /// Replaces the file with that of another backend. The old file remains unchanged, and pending changes are
    /// discarded. Existing committers and readers continue with the new file. Open transactions keep their old state.
    pub fn replace(&mut self, other: Backend) {
        // The lock prevents a commit during the replacement.
        let mut db = self.db.lock();
        let view = other.current.view.read().clone();
        self.current.size.store(other.size(), Release);
        self.current.charged_size.store(other.charged_size(), Release);
        *self.current.readers.lock() = other.current.readers.lock().clone();

        self.active = view.active.clone();
        *self.current.view.write() = view;
        self.current.revocable.revoke_all();
        self.defragmentation = other.defragmentation.clone();
        std::mem::swap(&mut *db, &mut *other.db.lock());
    }

    /// Returns a source of read transactions.
    pub fn reader(&self) -> Reader {
        Reader { current: self.current.clone() }
    }

    /// Starts a read transaction, like [`Reader::read`].
    pub fn read(&self) -> ReadTx {
        ReadTx { view: self.current.view.read().clone() }
    }

    /// Starts a defragmentation. From now on, each commit moves some pages from the end of the file towards its
    /// beginning, and [`Committer::commit_sealed`] commits such a step even if no write buffer is sealed. Writes
    /// continue in the meantime.
    pub fn start_defragment(&self) {
        self.defragmentation.start();
    }

    /// Returns whether a defragmentation is in progress.
    pub fn is_defragmenting(&self) -> bool {
        self.defragmentation.is_running()
    }

    /// Returns why the last defragmentation was incomplete, if it was.
    pub fn defragment_error(&self) -> Option<DefragmentError> {
        self.defragmentation.error()
    }

    /// Runs a defragmentation to its end, which [`Backend::defragment_error`] then describes. For tools and tests.
    ///
    /// # Errors
    /// See [`Committer::commit_sealed`].
    pub fn defragment(&mut self) -> Result<(), Error> {
        self.commit()?;
        self.start_defragment();
        let committer = self.committer();
        while self.is_defragmenting() {
            committer.commit_sealed()?;
        }
        Ok(())
    }

    /// Checks the committed state of the file while it is in use: each page is referenced once, keys are in order and
    /// within the bounds of their branch, and all other pages are free. Returns all problems found.
    pub fn check(&self) -> Vec<Error> {
        self.read().check()
    }

    /// Returns the size in bytes of the committed file up to its high-water mark.
    pub fn size(&self) -> u64 {
        self.current.size.load(Acquire)
    }

    /// See [`Reader::charged_size`].
    pub fn charged_size(&self) -> u64 {
        self.current.charged_size.load(Acquire)
    }

    /// Returns [`Backend::size`] without the pages that are not part of the committed state.
    pub fn size_in_use(&self) -> u64 {
        self.read().size_in_use()
    }
}

/// Writes sealed write buffers to the file. Used by the commit thread.
#[derive(Clone)]
pub struct Committer {
    current: Arc<CurrentView>,
    db: Arc<Mutex<Db>>,
    first_error: Arc<std::sync::OnceLock<Error>>,
}

impl Committer {
    /// See [`Backend::has_outline`].
    pub fn has_outline(&self) -> bool {
        self.db.lock().has_outline()
    }

    /// Writes and syncs the sealed write buffer in one transaction. From then on, readers read these records from the
    /// file. Returns false if there is nothing to commit.
    ///
    /// # Errors
    /// Any error is fatal, because the state on disk is unknown: the process must exit. Later calls return
    /// [`Error::Poisoned`] after an error of the disk, and otherwise the same error.
    pub fn commit_sealed(&self) -> Result<bool, Error> {
        self.commit_up_to(u64::MAX, &mut |_| {})
    }

    /// Like [`Committer::commit_sealed`], but does not commit a write buffer whose position is beyond `position`. Calls
    /// `phase_done` after each phase.
    ///
    /// # Errors
    /// See [`Committer::commit_sealed`].
    pub fn commit_up_to(&self, position: u64, phase_done: &mut dyn FnMut(Phase)) -> Result<bool, Error> {
        let mut db = self.db.lock();
        let sealed = self
            .current
            .view
            .read()
            .sealed
            .clone()
            .filter(|buffer| buffer.position.load(Acquire) <= position);

        // Two threads commit. The first error is kept, so that `Poisoned` cannot hide damage if the other thread reports
        // its error first.
        let first_cause = |error| match error {
            Error::Disk { .. } => error,
            _ => self.first_error.get_or_init(|| error).clone(),
        };
        let committed = match &sealed {
            Some(buffer) => db.commit_buffer(buffer, phase_done).map_err(first_cause)?,
            None => match db.commit_defragment_step(phase_done).map_err(first_cause)? {
                Some(committed) => committed,
                None => return Ok(false),
            },
        };

        self.publish(committed, sealed.as_ref());
        Ok(true)
    }

    /// Returns whether a defragmentation needs another commit, even if no write buffer is sealed.
    pub fn is_defragmenting(&self) -> bool {
        self.db.lock().defragment_request().is_running()
    }

    /// Publishes a new committed state and removes `done`, the write buffer that was committed, from the view. A write
    /// buffer that was sealed during a commit of only a defragmentation step remains for the next commit.
    fn publish(&self, committed: Arc<Snapshot>, done: Option<&Arc<WriteBuffer>>) {
        let lent_bytes = committed.lent * u64::from(committed.meta.page_size);
        self.current.size.store(committed.size(), Release);
        self.current.charged_size.store(committed.size() - lent_bytes, Release);

        let mut current = self.current.view.write();
        let is_done = |buffer: &Arc<WriteBuffer>| done.is_some_and(|done| Arc::ptr_eq(done, buffer));
        let sealed = current.sealed.clone().filter(|buffer| !is_done(buffer));
        *current = Arc::new(View { committed: committed.clone(), sealed, active: current.active.clone() });
        drop(current);
        self.current.revocable.revoke_before(&committed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_and_committers_continue_with_the_replacing_file() {
        let disk = Arc::new(disk::MemDisk::new(0));
        let open = |path| Backend::open(disk.clone(), Path::new(path), Options::default()).unwrap();
        let value = |tx: &ReadTx| tx.get(Bucket::Key, b"1").unwrap();
        let (mut backend, mut other) = (open("/db"), open("/other"));
        backend.put(Bucket::Key, Bytes::from_static(b"1"), Bytes::from_static(b"old"));
        backend.commit().unwrap();
        backend.put(Bucket::Meta, Bytes::from_static(b"m"), Bytes::from_static(b"lost"));
        assert!(backend.seal());
        other.put(Bucket::Key, Bytes::from_static(b"1"), Bytes::from_static(b"new"));
        other.commit().unwrap();
        let (reader, committer) = (backend.reader(), backend.committer());
        let before = reader.read();
        backend.replace(other);
        assert_eq!((value(&before).unwrap(), value(&reader.read()).unwrap()), ("old".into(), "new".into()));
        assert!(!committer.commit_sealed().unwrap(), "pending changes of the old file are discarded");
        backend.put(Bucket::Key, Bytes::from_static(b"1"), Bytes::from_static(b"newer"));
        assert!(backend.seal() && committer.commit_sealed().unwrap());
        assert_eq!(value(&reader.read()).unwrap(), "newer");
        assert!(backend.get(Bucket::Meta, b"m").unwrap().is_none() && backend.check().is_empty());
        drop((backend, reader, committer));
        assert_eq!(value(&open("/other").read()).unwrap(), "newer");
        assert_eq!(value(&before).unwrap(), "old");
    }

    #[test]
    fn growth_for_a_long_reader_is_not_charged_until_it_is_used() {
        let disk = Arc::new(disk::MemDisk::new(0));
        let mut backend = Backend::open(disk, Path::new("/db"), Options::default()).unwrap();
        let write = |backend: &mut Backend, keys: std::ops::Range<u8>| {
            for key in keys {
                backend.put(Bucket::Key, vec![key].into(), vec![key; 100_000].into());
                backend.commit().unwrap();
            }
        };
        write(&mut backend, 0..40);
        let (reader, before) = (backend.read(), backend.size());
        write(&mut backend, 0..40);
        assert!(backend.size() > before + 3_000_000);
        assert!(backend.charged_size() < before + 1_000_000);
        drop(reader);
        write(&mut backend, 40..100);
        assert!(backend.size() - backend.charged_size() < 1_000_000);
    }

    #[test]
    fn commit_reports_its_phases_in_order() {
        let disk = Arc::new(disk::MemDisk::new(0));
        let mut backend = Backend::open(disk, Path::new("/db"), Options::default()).unwrap();
        let committer = backend.committer();
        let mut phases = Vec::new();
        assert!(!committer.commit_up_to(0, &mut |phase| phases.push(phase)).unwrap());
        assert_eq!(phases, [], "nothing to commit");
        backend.put(Bucket::Key, Bytes::from_static(b"1"), Bytes::from_static(b"x"));
        assert!(backend.seal());
        assert!(committer.commit_up_to(0, &mut |phase| phases.push(phase)).unwrap());
        assert_eq!(phases, [Phase::Change, Phase::Rebalance, Phase::Spill, Phase::Write]);
    }

    #[test]
    fn write_buffer_sealed_during_a_defragmentation_step_is_committed_next() {
        let disk = Arc::new(disk::MemDisk::new(0));
        let mut backend = Backend::open(disk, Path::new("/db"), Options::default()).unwrap();
        let committer = backend.committer();
        backend.start_defragment();
        let committed = backend.db.lock().commit_defragment_step(&mut |_| {}).unwrap().unwrap();
        backend.put(Bucket::Key, Bytes::from_static(b"1"), Bytes::from_static(b"x"));
        assert!(backend.seal());
        committer.publish(committed, None);
        assert!(backend.get(Bucket::Key, b"1").unwrap().is_some());
        assert!(!backend.seal(), "the buffer is not committed yet");
        assert!(committer.commit_sealed().unwrap());
        assert!(backend.get(Bucket::Key, b"1").unwrap().is_some());
        assert!(backend.read().view.sealed.is_none());
    }
}
