//! The open database file and its commits.
//!
//! A commit writes and syncs the new pages, then writes and syncs one of the two meta pages. Until the second sync is
//! complete, the other meta page refers to the previous state, whose pages are unchanged.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, File, Lock, Map, Open, StableBorrows};

use super::check::{PageSet, used_pages};
use super::coverage::Coverage;
use super::defragmentation::{DefragmentRequest, Defragmentation, growth_by_checksums};
use super::disk_space::{DiskSpace, WriteSize};
use super::fingerprint;
use super::freelist::{Extent, Freelist};
use super::meta::Meta;
use super::node::Appendix;
use super::outline::{Keeper, Outline, OutlineOptions, OutlineUse, Stamp};
use super::page::{FREELIST, Header, LEAF, PageId};
use super::residency::ReleaseCycle;
use super::snapshot::{Pages, Readers, Root, Snapshot};
use super::tx::{NewPage, Phase, Tx, TxOutput, new_item};
use crate::error::Error;
use crate::schema::Bucket;
use crate::write_buffer::WriteBuffer;
use crate::yield_budget::YieldBudget;

const FILE_MODE: u32 = 0o600;
/// Temporary name of a new file. Go etcd removes files with such names.
const NEW_FILE: &str = "db.tmp.new";
const MAP_STEP: u64 = 1 << 30;
/// Maximum number of bytes truncated in one step. While a file system frees space, it can block other writes and page
/// faults in the mapping (docs/decisions/0015).
const TRUNCATE_BYTES_MAX: u64 = 4 << 20;
/// With less free disk space, a compaction only rewrites the leaves from which it deletes.
const REPACK_FREE_BYTES_MIN: u64 = 64 << 20;
/// Maximum number of pages in one vectored write.
const RUN_PAGES: usize = 1024;
/// A reader that is older than this many commits is a long one, such as a snapshot. Others end while a commit runs.
const SHORT_READER_COMMITS: u64 = 2;

/// Options of a backend.
#[derive(Clone, Debug)]
pub struct Options {
    /// Page size of a new file in bytes: a power of two from 1024 to 65536. Existing files keep their page size.
    pub page_size: u32,
    /// Additional space allocated when the file grows, if the disk can spare it.
    pub growth_bytes: u64,
    /// Minimum size of the memory mapping, which doubles as the file grows. From 2^63 on, it has no effect.
    pub map_min_bytes: u64,
    /// A defragmentation adds no checksums if they could make the file larger than this.
    pub quota_bytes: u64,
    /// A commit with this many bytes of [`crate::Records`] writes its leaves while it creates them. They would take eight times
    /// as much memory.
    pub streamed_bytes_min: usize,
    /// Disables all syncs (`--unsafe-no-fsync`).
    pub unsafe_no_sync: bool,
    /// Opens an existing file with a shared lock. Commits fail.
    pub read_only: bool,
    /// Also checks the order of all keys when the file is opened.
    pub check_order: bool,
    /// Keeps all pages below the high-water mark in memory (`--memory-mlock`).
    pub lock_in_memory: bool,
    /// Keeps an outline, from which the file is opened without reading and checking its tree.
    pub outline: Option<OutlineOptions>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            page_size: 4096,
            growth_bytes: 16 << 20,
            map_min_bytes: 256 << 20,
            quota_bytes: u64::MAX,
            streamed_bytes_min: 4 << 20,
            unsafe_no_sync: false,
            read_only: false,
            check_order: true,
            lock_in_memory: false,
            outline: None,
        }
    }
}

/// The changes of a commit. They are made again if the transaction is rolled back.
type Change<'a> = &'a dyn Fn(&mut Tx<'_>) -> Result<(), Error>;

/// The database file, open for writing.
pub struct Db {
    file: Arc<dyn File>,
    file_len: u64,
    space: DiskSpace,
    map: Map,
    /// Length of the beginning of `map` that is locked in memory.
    locked_bytes: u64,
    release_cycle: ReleaseCycle,
    opts: Options,
    readers: Readers,
    freelist: Freelist,
    outline: Keeper,
    snapshot: Arc<Snapshot>,
    defragmentation: Option<Defragmentation>,
    defragment_request: Arc<DefragmentRequest>,
    /// Whether the older meta page may refer to a transaction that was rolled back.
    has_stray_meta: bool,
    /// Whether the last commit before the file was opened has fingerprints.
    pub(crate) had_fingerprints: bool,
    /// Set during a commit, and permanently if it fails.
    poisoned: bool,
}

impl Db {
    pub(crate) fn open(disk: Arc<dyn Disk>, path: &Path, opts: Options) -> Result<Db, Error> {
        let file = open_locked(&*disk, path, &opts)?;
        let meta = Meta::read(&*file, path)?;
        let file_len = file.len().map_err(Error::disk("read the length of the bolt file"))?;
        meta.check(file_len)?;
        let needed = meta.hwm * u64::from(meta.page_size);
        let map = map(&*file, map_len(needed, &opts)).map_err(Error::disk("map the bolt file"))?;
        let readers = Readers::default();
        let pages = Pages::new(map.clone(), &meta, &readers);
        let had_fingerprints = fingerprint::verify(&*file, &meta, &pages)?;
        let mut outline = Keeper::new(disk.clone(), opts.outline.clone().filter(|_| !opts.read_only));
        let outlined = outline.load(&*file, &meta, &pages)?;
        let coverage = Coverage::default();
        let used = outlined.map_or_else(|| used_pages(&pages, &meta, opts.check_order, &coverage), Ok)?;
        let freelist = rebuild_freelist(&used, &meta)?;
        let snapshot =
            Arc::new(Snapshot::new(pages, meta, file.clone(), freelist.unused_pages(), 0, coverage)?);
        outline.build(&snapshot);
        let mut db = Db {
            file,
            file_len,
            space: DiskSpace::new(disk, path),
            map,
            locked_bytes: 0,
            release_cycle: ReleaseCycle::default(),
            opts,
            readers,
            freelist,
            outline,
            snapshot,
            defragmentation: None,
            defragment_request: Arc::default(),
            has_stray_meta: false,
            had_fingerprints,
            poisoned: false,
        };
        db.lock_in_memory(needed)?;
        // A file with content stays unchanged until the caller has judged it.
        if meta.txid <= 1 && !db.opts.read_only {
            db.commit_buffer(&WriteBuffer::default(), &mut |_| {})?;
        }
        Ok(db)
    }

    /// Locks the first `len` bytes of the file in memory, if the options ask for it.
    fn lock_in_memory(&mut self, len: u64) -> Result<(), Error> {
        if self.opts.lock_in_memory {
            let doing = "lock the bolt file in memory (raise `ulimit -l`, or remove --memory-mlock)";
            self.map.lock(self.locked_bytes..len).map_err(Error::disk(doing))?;
            // The value also decreases, because pages that are truncated must be loaded again when the file grows.
            self.locked_bytes = len;
        }
        Ok(())
    }

    /// Returns the readers with their committed states.
    pub(crate) fn readers(&self) -> Readers {
        self.readers.clone()
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.clone()
    }

    pub(crate) fn take_outline(&mut self) -> Option<Outline> {
        // An inline bucket has no node of its own.
        self.outline.loaded.take().filter(|_| matches!(self.snapshot.root(Bucket::Key), Some(Root::Page(_))))
    }

    pub(crate) fn outline_use(&self) -> OutlineUse {
        self.outline.at_start.clone()
    }

    pub(crate) fn has_outline(&self) -> bool {
        self.outline.is_stamped
    }

    pub(crate) fn defragment_request(&self) -> Arc<DefragmentRequest> {
        self.defragment_request.clone()
    }

    /// Commits all changes of a write buffer, and a step of a running defragmentation. Creates missing buckets.
    pub(crate) fn commit_buffer(
        &mut self,
        buffer: &WriteBuffer,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Arc<Snapshot>, Error> {
        self.outline.loaded = None;
        let repacks = buffer.prune_cost() == 0 || self.space.free_bytes() >= REPACK_FREE_BYTES_MIN;
        let appended_from = self.streamed_from(buffer);
        let change = |tx: &mut Tx<'_>| {
            tx.repacks = repacks;
            Bucket::ALL.into_iter().try_for_each(|bucket| {
                if tx.base.root(bucket).is_none() {
                    tx.bucket(bucket);
                }
                if bucket == Bucket::Key && appended_from.is_some() {
                    return buffer.for_each_delete(|key| tx.delete(bucket, key));
                }
                buffer.for_each_change(bucket, |key, value| match value {
                    Some(value) => tx.put(bucket, key.clone(), value.clone()),
                    None => tx.delete(bucket, key),
                })
            })
        };
        self.release_cycle.count(buffer.scanned_bytes() as u64);
        let Some(from) = appended_from.clone() else { return self.commit(Some(&change), phase_done) };
        let part_bytes = (self.opts.streamed_bytes_min / 8).max(2 * self.snapshot.pages.page_size());
        buffer.with_kept_puts(|puts| {
            let items = &mut puts.map(|(key, value)| new_item(key, value));
            self.commit_streamed(&change, Appendix { from, items, part_bytes }, phase_done)
        })
    }

    /// Returns the first key that `buffer` puts into the bucket `key`, if those puts are many and follow all stored records.
    fn streamed_from(&self, buffer: &WriteBuffer) -> Option<Bytes> {
        let is_large = buffer.batched_bytes() >= self.opts.streamed_bytes_min;
        let first = is_large.then(|| buffer.lowest(Bucket::Key))??;
        self.snapshot.range(Bucket::Key, &first, None).next().is_none().then_some(first)
    }

    /// Commits `change` and `appendix`, whose leaves go to free pages as soon as they are complete. As in any commit, nothing
    /// refers to them before the meta page does. This cannot be rolled back, so it takes no step of a defragmentation.
    fn commit_streamed(
        &mut self,
        change: Change<'_>,
        appendix: Appendix<'_>,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Arc<Snapshot>, Error> {
        self.begin_commit()?;
        // The outline is made from the pages in memory. Later commits build a new one.
        self.outline.give_up(&self.snapshot);
        let (base, mut freelist) = (self.snapshot(), std::mem::take(&mut self.freelist));
        let pending_before = freelist.pending_pages();
        let mut write_early = |pages: &[NewPage], hwm| self.write_pages(pages, hwm).map(drop);
        let mut tx = Tx::new(base, &mut freelist);
        tx.early_writer = Some(&mut write_early);
        change(&mut tx)?;
        phase_done(Phase::Change);
        let output = tx.finish(Some(appendix), phase_done)?;
        self.freelist = freelist;

        output.assert_invariants(&self.snapshot.meta, &self.freelist);
        self.write_file(&output, None)?;
        phase_done(Phase::Write);
        self.advance(&output, pending_before)?;
        self.poisoned = false;
        Ok(self.snapshot())
    }

    fn begin_commit(&mut self) -> Result<(), Error> {
        if std::mem::replace(&mut self.poisoned, true) {
            return Err(Error::Poisoned);
        }
        // Pages are released only between transactions. A rollback reverts every free since the last release.
        self.freelist.release(&self.readers.pinned())
    }

    /// Commits a defragmentation step. Returns `None` if no defragmentation is running.
    pub(crate) fn commit_defragment_step(
        &mut self,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Option<Arc<Snapshot>>, Error> {
        self.defragment_request.is_running().then(|| self.commit(None, phase_done)).transpose()
    }

    /// Commits `change` together with a step of a running defragmentation, or alone if there is no space for both.
    fn commit(
        &mut self,
        change: Option<Change<'_>>,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Arc<Snapshot>, Error> {
        self.begin_commit()?;
        let txid = self.snapshot.meta.txid;
        debug_assert!(self.readers.pinned().contains(&txid), "the committed state is not pinned");
        if self.defragment_request.is_running() {
            let mut defragmentation =
                self.defragmentation.take().unwrap_or_else(|| self.plan_defragmentation());
            if self.commit_with_step(change, &mut defragmentation, phase_done)? {
                self.defragmentation = Some(defragmentation);
            } else {
                self.defragment_request.finish(defragmentation.error(self.snapshot.meta.hwm, &self.freelist));
            }
        }
        // The rollback of a step also reverts the change, which would be lost unless it is made again.
        if let Some(change) = change.filter(|_| self.snapshot.meta.txid == txid) {
            let pending_before = self.freelist.pending_pages();
            let mut tx = Tx::new(self.snapshot.clone(), &mut self.freelist);
            change(&mut tx)?;
            phase_done(Phase::Change);
            let output = tx.finish(None, phase_done)?;
            self.write(&output)?;
            phase_done(Phase::Write);
            self.advance(&output, pending_before)?;
        }
        assert!(change.is_none() || self.snapshot.meta.txid == txid + 1, "not committed exactly once");
        self.poisoned = false;
        Ok(self.snapshot())
    }

    /// Plans to move no page unless there is space to move all. Half of the work would take space and release none.
    /// Checksums are added only if both the quota and the disk have space for them.
    fn plan_defragmentation(&self) -> Defragmentation {
        let hwm = self.snapshot.meta.hwm;
        let page_size = u64::from(self.snapshot.meta.page_size);
        let used = hwm.saturating_sub(self.freelist.unused_pages());
        let uncovered = self.snapshot.coverage.uncovered_pages().unwrap_or(used);
        let mut plan = Defragmentation::plan(hwm, &self.freelist);
        let moved = plan.pages_to_move(&self.freelist);

        let with_checksums = WriteSize {
            added_bytes: growth_by_checksums(uncovered) * page_size,
            overwritten_bytes: (moved + uncovered).min(hwm) * page_size,
        };
        let fits_quota =
            uncovered == 0 || hwm * page_size + with_checksums.added_bytes < self.opts.quota_bytes;
        if fits_quota && self.space.needed_bytes(with_checksums) <= self.space.free_bytes() {
            plan.add_checksums(uncovered);
            return plan;
        }

        let needed_bytes =
            self.space.needed_bytes(WriteSize { added_bytes: 0, overwritten_bytes: moved * page_size });
        if needed_bytes > self.space.free_bytes() {
            plan.give_up(needed_bytes);
        }
        plan
    }

    /// Commits `change` and a step, or nothing if the disk lacks space. Returns whether the defragmentation continues.
    fn commit_with_step(
        &mut self,
        change: Option<Change<'_>>,
        defragmentation: &mut Defragmentation,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<bool, Error> {
        let Meta { hwm, page_size, .. } = self.snapshot.meta;
        let (page_size, pending_before) = (u64::from(page_size), self.freelist.pending_pages());
        let mut tx = Tx::new(self.snapshot.clone(), &mut self.freelist);
        tx.adds_checksums = defragmentation.adds_checksums || defragmentation.is_draining();
        change.map(|change| change(&mut tx)).transpose()?;
        defragmentation.step(&mut tx)?;
        // `finish` may raise the high-water mark again, which would hide the pages that a rollback must restore.
        let truncated = Extent { start: tx.hwm, pages: hwm - tx.hwm };
        phase_done(Phase::Change);
        let output = tx.finish(None, phase_done)?;

        let written_bytes = (output.page_count() + 1) * page_size;
        let added_bytes = output.meta.hwm.saturating_sub(hwm) * page_size;
        let size = WriteSize { added_bytes, overwritten_bytes: written_bytes - added_bytes };
        let free_bytes = self.space.free_bytes();
        let fits = self.space.needed_bytes(size) <= free_bytes;
        let written = if fits { unless_disk_full(self.write(&output))? } else { None };
        let Some(grew) = written else {
            self.freelist.roll_back(output.extents(), truncated)?;
            debug_assert_eq!(self.freelist.pending_pages(), pending_before, "pages in use stay freed");
            return Ok(defragmentation.give_up(disk::with_reserve(written_bytes)));
        };
        phase_done(Phase::Write);
        self.space.observe(size, free_bytes);
        self.advance(&output, pending_before)?;

        // Both meta pages must stay valid. If this commit grew the file, the new space is kept for the next writes.
        let surplus =
            if grew { 0 } else { self.file_len.saturating_sub(hwm.max(output.meta.hwm) * page_size) };
        if defragmentation.is_draining()
            && surplus > 0
            && unless_disk_full(self.truncate_file(surplus))?.is_none()
        {
            return Ok(defragmentation.give_up(disk::with_reserve(written_bytes)));
        }
        Ok(!defragmentation.is_drained() || surplus > TRUNCATE_BYTES_MAX)
    }

    /// Makes a written transaction the committed state.
    fn advance(&mut self, output: &TxOutput, pending_before: u64) -> Result<(), Error> {
        let meta = output.meta;
        // Readers see the state from here on, so its meta page must be written and its pages must exist.
        assert!(!self.has_stray_meta);
        assert!(meta.hwm * u64::from(meta.page_size) <= self.file_len);
        self.extend_map(meta.hwm * u64::from(meta.page_size))?;
        let pages = Pages::new(self.map.clone(), &meta, &self.readers);
        let changed =
            output.page_count() + output.early_pages + self.freelist.pending_pages() - pending_before;
        let (turnover, unused) = (self.snapshot.turnover + changed, self.freelist.unused_pages());
        let coverage = self.snapshot.coverage.after(&self.snapshot.pages, output);
        let mut snapshot = Snapshot::new(pages, meta, self.file.clone(), unused, turnover, coverage)?;
        snapshot.pending = self.freelist.pending_pages();
        snapshot.lent = self.lent_pages(meta.hwm).min(unused);
        self.snapshot = Arc::new(snapshot);
        self.release_cycle.count(changed * u64::from(meta.page_size));
        for range in self.release_cycle.advance(self.snapshot.size()) {
            self.map.advise_dont_need(range);
        }
        Ok(())
    }

    /// Returns [`Snapshot::lent`] for the next state, which has this high-water mark.
    fn lent_pages(&self, hwm: PageId) -> u64 {
        let base = &self.snapshot;
        let is_long = |reader| reader + SHORT_READER_COMMITS < base.meta.txid;
        let is_held = self.freelist.oldest_pinning_reader().is_some_and(is_long);
        let grown = if is_held { hwm.saturating_sub(base.meta.hwm) } else { 0 };
        (base.lent + grown).saturating_sub(base.meta.hwm.saturating_sub(hwm))
    }

    /// Writes a finished transaction to the outline and the file. Returns whether the file was extended.
    fn write(&mut self, output: &TxOutput) -> Result<bool, Error> {
        assert!(self.poisoned, "a failed write would not stop later commits");
        output.assert_invariants(&self.snapshot.meta, &self.freelist);
        let stamp = self.outline.prepare(&self.snapshot, output);
        let written = self.write_file(output, stamp);
        match &written {
            Ok(_) => self.outline.committed(&self.snapshot, &output.meta),
            // The outline cannot be rolled back, and its space may be enough. Other errors end all commits.
            Err(error) if error.is_disk_full() && self.outline.give_up(&self.snapshot) => {
                return self.write_file(output, None);
            }
            Err(_) => {}
        }
        written
    }

    /// Writes a finished transaction: extends the file, writes and syncs the pages, writes and syncs the meta page.
    /// Returns whether the file was extended.
    ///
    /// Another transaction may follow even a failed sync, because it writes all pages again that it depends on.
    fn write_file(
        &mut self,
        output @ TxOutput { pages, meta, .. }: &TxOutput,
        stamp: Option<Stamp>,
    ) -> Result<bool, Error> {
        let grows = self.write_pages(pages, meta.hwm)?;
        // Without this sync, the meta page could reach the disk first. After a crash, it would refer to unwritten pages.
        if !pages.is_empty() {
            self.sync("sync the pages of the bolt file")?;
        }
        let mut image = meta.page(meta.slot());
        if let Some(stamp) = stamp {
            stamp.write(&*self.file, &mut image);
        }
        fingerprint::write(&self.snapshot.pages, output, &mut image);
        self.write_meta(meta.slot(), &image)?;
        Ok(grows)
    }

    /// Writes pages of the next transaction without a sync. Returns whether the file was extended to `hwm`.
    fn write_pages(&mut self, pages: &[NewPage], hwm: PageId) -> Result<bool, Error> {
        if self.has_stray_meta {
            // After a crash, the stray meta page would refer to pages that this transaction overwrites.
            let unchanged = Meta { txid: self.snapshot.meta.txid + 1, ..self.snapshot.meta };
            self.write_meta(unchanged.slot(), &unchanged.page(unchanged.slot()))?;
        }
        let page_size = u64::from(self.snapshot.meta.page_size);
        let needed = hwm * page_size;
        let grows = needed > self.file_len;
        if grows {
            let ample = needed + page_size + self.opts.growth_bytes;
            let can_spare = disk::with_reserve(ample - self.file_len) <= self.space.free_bytes();
            if !can_spare || unless_disk_full(self.grow_file(ample))?.is_none() {
                self.grow_file(needed)?;
            }
        }
        let mut yields = YieldBudget::default();
        for run in runs(pages, page_size) {
            yields.consume(run.iter().map(|(_, image)| image.len()).sum::<usize>() / page_size as usize);
            let slices: Vec<IoSlice<'_>> = run.iter().map(|(_, image)| IoSlice::new(image)).collect();
            let offset = run.first().map_or(0, |(id, _)| id * page_size);
            self.file
                .write_vectored_at(&slices, offset)
                .map_err(Error::disk("write pages of the bolt file"))?;
        }
        Ok(grows)
    }

    fn write_meta(&mut self, slot: u64, image: &[u8]) -> Result<(), Error> {
        // If this write is torn, the meta page of the committed state is the only valid one.
        assert!(slot != self.snapshot.meta.slot());
        debug_assert_eq!(image.len(), self.snapshot.pages.page_size(), "the offset depends on the length");
        // The flag is set first, because the page may reach the disk even if the write or the sync fails.
        self.has_stray_meta = true;
        self.file.write_at(image, slot * image.len() as u64).map_err(Error::disk("write the meta page"))?;
        self.sync("sync the meta page")?;
        self.has_stray_meta = false;
        Ok(())
    }

    /// Maps at least the first `needed` bytes.
    fn extend_map(&mut self, needed: u64) -> Result<(), Error> {
        if needed > self.map.len() {
            // Readers may keep the old mapping, whose locks would count against the limit of the process.
            if std::mem::take(&mut self.locked_bytes) > 0 {
                self.map.unlock().map_err(Error::disk("unlock the pages of the bolt file"))?;
            }
            self.map = map(&*self.file, map_len(needed, &self.opts))
                .map_err(Error::disk("map the grown bolt file"))?;
        }
        self.lock_in_memory(needed)
    }

    fn sync(&self, doing: &'static str) -> Result<(), Error> {
        if self.opts.unsafe_no_sync { Ok(()) } else { self.file.sync().map_err(Error::disk(doing)) }
    }

    fn grow_file(&mut self, len: u64) -> Result<(), Error> {
        assert!(len > self.file_len, "growing the file would cut off pages");
        self.file.set_len(len).map_err(Error::disk("grow the bolt file"))?;
        self.sync("sync the grown bolt file")?;
        self.file_len = len;
        Ok(())
    }

    /// Shortens the file by one step of at most `surplus` bytes.
    fn truncate_file(&mut self, surplus: u64) -> Result<(), Error> {
        // The length is lowered first. If a failed call shortened the file, the next commit must still grow it.
        self.file_len -= surplus.min(TRUNCATE_BYTES_MAX);
        assert!(self.file_len >= self.snapshot.meta.hwm * u64::from(self.snapshot.meta.page_size));
        self.file.set_len(self.file_len).map_err(Error::disk("truncate the bolt file"))?;
        self.sync("sync the truncated bolt file")
    }
}

/// Converts the error of a full disk to `None`.
fn unless_disk_full<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_disk_full() => Ok(None),
        other => other.map(Some),
    }
}

fn open_shared(disk: &dyn Disk, path: &Path) -> Result<Arc<dyn File>, Error> {
    let file = disk.open(path, Open::read()).map_err(Error::disk("open the bolt file"))?;
    if !file.lock(Lock::FlockShared).map_err(Error::disk("lock the bolt file"))? {
        return Err(Error::Locked(PathBuf::from(path)));
    }
    Ok(file)
}

fn open_locked(disk: &dyn Disk, path: &Path, opts: &Options) -> Result<Arc<dyn File>, Error> {
    if opts.read_only {
        return open_shared(disk, path);
    }
    let exists = disk.exists(path);
    let new_path = path.with_file_name(NEW_FILE);
    let opened = if exists { path } else { &new_path };
    let open_options = if exists { Open::write() } else { Open::create(FILE_MODE) };
    let file = disk.open(opened, open_options).map_err(Error::disk("open the bolt file"))?;
    if !file.lock(Lock::Flock).map_err(Error::disk("lock the bolt file"))? {
        return Err(Error::Locked(PathBuf::from(path)));
    }
    let empty = exists && file.len().map_err(Error::disk("read the length of the bolt file"))? == 0;
    if !exists || empty {
        let image = new_file(opts.page_size);
        file.set_len(image.len() as u64).map_err(Error::disk("create the bolt file"))?;
        file.write_at(&image, 0).map_err(Error::disk("create the bolt file"))?;
        file.sync().map_err(Error::disk("create the bolt file"))?;
    }
    if !exists {
        // The file gets its name only after the sync. Otherwise a crash could leave a database that cannot be opened.
        disk.rename(&new_path, path).map_err(Error::disk("rename the new bolt file"))?;
        disk.sync_dir(disk::parent(path)).map_err(Error::disk("sync the directory of the bolt file"))?;
    }
    Ok(file)
}

/// Maps a locked bolt file.
#[allow(unsafe_code)]
fn map(file: &dyn File, len: u64) -> std::io::Result<Map> {
    // SAFETY: the lock keeps other programs from writing to the file. This process only writes and truncates pages that
    // no committed state in use contains, and only borrows pages of such states ([`Readers`]).
    file.map(len, unsafe { StableBorrows::new_unchecked() })
}

/// Returns a file without buckets: two meta pages, an empty freelist and an empty root page.
fn new_file(page_size: u32) -> Vec<u8> {
    let meta = Meta { page_size, root: 3, sequence: 0, freelist: 2, hwm: 4, txid: 0 };
    let mut image = meta.page(0);
    image.extend_from_slice(&Meta { txid: 1, ..meta }.page(1));
    for (id, flags) in [(2, FREELIST), (3, LEAF)] {
        let start = image.len();
        image.resize(start + page_size as usize, 0);
        Header { id, flags, count: 0, overflow: 0 }.write(&mut image[start..]);
    }
    image
}

/// Opens the latest committed state of a file read-only, with a shared lock.
pub(crate) fn open_read_only(
    disk: &dyn Disk,
    path: &Path,
    check_order: bool,
) -> Result<Arc<Snapshot>, Error> {
    let file = open_shared(disk, path)?;
    let meta = Meta::read(&*file, path)?;
    meta.check(file.len().map_err(Error::disk("read the length of the bolt file"))?)?;
    let len = meta.hwm * u64::from(meta.page_size);
    let map = map(&*file, len).map_err(Error::disk("map the bolt file"))?;
    let pages = Pages::new(map, &meta, &Readers::default());
    if check_order {
        fingerprint::verify(&*file, &meta, &pages)?;
    }
    let coverage = Coverage::default();
    let freelist = rebuild_freelist(&used_pages(&pages, &meta, check_order, &coverage)?, &meta)?;
    Ok(Arc::new(Snapshot::new(pages, meta, file, freelist.unused_pages(), 0, coverage)?))
}

/// Creates the freelist from all pages that are not part of the tree.
fn rebuild_freelist(used: &PageSet, meta: &Meta) -> Result<Freelist, Error> {
    let mut freelist = Freelist::default();
    let mut page = 2;
    while page < meta.hwm {
        let start = page;
        while page < meta.hwm && !used.contains(page) {
            page += 1;
        }
        if page > start {
            freelist.add(Extent { start, pages: page - start })?;
        }
        page += 1;
    }
    Ok(freelist)
}

/// Returns the size of the mapping: a power of two up to 1 GiB, then a multiple of 1 GiB.
fn map_len(needed: u64, opts: &Options) -> u64 {
    // As in bbolt, a minimum that is negative as a signed number has no effect.
    let min = if opts.map_min_bytes.cast_signed() < 0 { 0 } else { opts.map_min_bytes };
    let wanted = needed.max(min).max(1);
    if wanted <= MAP_STEP { wanted.next_power_of_two() } else { wanted.next_multiple_of(MAP_STEP) }
}

/// Divides sorted pages into runs that are contiguous in the file.
fn runs(pages: &[NewPage], page_size: u64) -> impl Iterator<Item = &[NewPage]> {
    let mut rest = pages;
    std::iter::from_fn(move || {
        let mut end = 1.min(rest.len());
        while end < rest.len().min(RUN_PAGES) {
            let (before, image) = &rest[end - 1];
            if before + image.len() as u64 / page_size != rest[end].0 {
                break;
            }
            end += 1;
        }
        let (run, others) = rest.split_at(end);
        rest = others;
        (!run.is_empty()).then_some(run)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    #[test]
    fn mapping_covers_the_file_with_any_minimum() {
        let len = |map_min_bytes| map_len(5000, &Options { map_min_bytes, ..Options::default() });
        assert_eq!([0, 5000, 10_000].map(len), [8192, 8192, 16_384]);
        assert_eq!([1 << 63, u64::MAX].map(len), [8192; 2]);
        assert_eq!(len(i64::MAX.unsigned_abs()), 1 << 63);
    }

    use crate::bolt::meta::NO_FREELIST;
    use disk::MemDisk;

    const PATH: &str = "/db";

    fn open(disk: &MemDisk) -> Result<Db, Error> {
        let opts = Options { growth_bytes: 0, ..Options::default() };
        Db::open(Arc::new(disk.clone()), Path::new(PATH), opts)
    }

    fn put(db: &mut Db, from: u64, to: u64) {
        let buffer = WriteBuffer::default();
        for n in from..to {
            buffer.put(Bucket::Key, Bytes::copy_from_slice(&n.to_be_bytes()), Bytes::from(vec![1; 100]));
        }
        db.commit_buffer(&buffer, &mut |_| {}).unwrap();
    }

    #[test]
    fn new_file_has_two_meta_pages_an_empty_freelist_and_an_empty_root() {
        let image = new_file(4096);
        assert_eq!(image.len(), 16384);
        assert_eq!(image[8192..8208], [2, 0, 0, 0, 0, 0, 0, 0, 0x10, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(image[12288..12304], [3, 0, 0, 0, 0, 0, 0, 0, 0x02, 0, 0, 0, 0, 0, 0, 0]);
        assert!(image[8208..12288].iter().chain(&image[12304..]).all(|byte| *byte == 0));
        assert_eq!(image[..12], [0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0]);
    }

    /// Stores a freelist with `ids` on page `at`, like bbolt does by default.
    fn store_freelist(disk: &MemDisk, at: PageId, ids: &[PageId]) {
        let file = disk.open(Path::new(PATH), Open::write()).unwrap();
        let mut page = vec![0; 4096];
        Header { id: at, flags: FREELIST, count: ids.len() as u16, overflow: 0 }.write(&mut page);
        for (n, id) in ids.iter().enumerate() {
            page[16 + n * 8..24 + n * 8].copy_from_slice(&id.to_le_bytes());
        }
        file.write_at(&page, at * 4096).unwrap();
        let meta = Meta::read(&*file, Path::new(PATH)).unwrap();
        assert_eq!(meta.freelist, NO_FREELIST);
        let meta = Meta { freelist: at, ..meta };
        file.write_at(&meta.page(meta.slot()), meta.slot() * 4096).unwrap();
    }

    /// Commits records of 1 MiB.
    fn put_large(db: &mut Db, keys: Range<u64>, phase_done: &mut dyn FnMut(Phase)) {
        let (buffer, value) = (WriteBuffer::default(), Bytes::from(vec![1; 1 << 20]));
        keys.for_each(|n| buffer.put(Bucket::Key, Bytes::copy_from_slice(&n.to_be_bytes()), value.clone()));
        db.commit_buffer(&buffer, phase_done).unwrap();
    }

    /// Returns a database in which half of the records were deleted.
    fn half_empty_db(growth_bytes: u64, count: u64) -> Db {
        let disk = MemDisk::new(0);
        let opts = Options { growth_bytes, ..Options::default() };
        let mut db = Db::open(Arc::new(disk), Path::new(PATH), opts).unwrap();
        put_large(&mut db, 0..count, &mut |_| {});
        let buffer = WriteBuffer::default();
        (0..count).step_by(2).for_each(|n| buffer.delete(Bucket::Key, &n.to_be_bytes()));
        db.commit_buffer(&buffer, &mut |_| {}).unwrap();
        db
    }

    #[test]
    fn tiny_file_shrinks_too() {
        for count in 2..16u8 {
            let mut db = open(&MemDisk::new(0)).unwrap();
            let (puts, deletes) = (WriteBuffer::default(), WriteBuffer::default());
            (0..count).for_each(|n| puts.put(Bucket::Key, vec![n].into(), vec![n; 3000].into()));
            (1..count).for_each(|n| deletes.delete(Bucket::Key, &[n]));
            for buffer in [puts, deletes] {
                db.commit_buffer(&buffer, &mut |_| {}).unwrap();
            }
            db.defragment_request.start();
            while db.commit_defragment_step(&mut |_| {}).unwrap().is_some() {}
            assert!(db.snapshot.meta.hwm <= 10, "{count} values leave {} pages", db.snapshot.meta.hwm);
        }
    }

    #[test]
    fn file_is_truncated_in_small_steps() {
        let mut db = half_empty_db(16 << 20, 40);
        let (before, mut cuts) = (db.file_len, Vec::new());
        db.defragment_request.start();
        for _ in 0..100 {
            let len = db.file_len;
            db.commit_defragment_step(&mut |_| {}).unwrap();
            cuts.push(len.saturating_sub(db.file_len));
        }
        assert!(!db.defragment_request.is_running());
        assert!(cuts.iter().all(|cut| *cut <= TRUNCATE_BYTES_MAX), "{cuts:?}");
        assert!(db.file_len < before / 2 && db.file_len == db.snapshot.meta.hwm * 4096, "{}", db.file_len);
        assert!(db.snapshot.check().is_empty());
    }

    #[test]
    fn defragmentation_ends_although_every_commit_extends_the_file() {
        let mut db = half_empty_db(8 << 20, 10);
        db.defragment_request.start();
        for n in 10..50 {
            let len = db.file_len;
            put_large(&mut db, n * 10..n * 10 + 10, &mut |_| {});
            assert!(db.file_len > len);
            if !db.defragment_request.is_running() {
                break;
            }
        }
        assert!(!db.defragment_request.is_running() && db.snapshot.check().is_empty());
    }

    #[test]
    fn defragmentation_requested_during_a_commit_continues_after_it() {
        let mut db = half_empty_db(0, 20);
        let (before, request) = (db.file_len, db.defragment_request());
        put_large(&mut db, 100..101, &mut |phase| {
            if phase == Phase::Change {
                request.start();
            }
        });
        assert!(request.is_running());
        (0..100).for_each(|_| drop(db.commit_defragment_step(&mut |_| {}).unwrap()));
        assert!(!request.is_running() && db.file_len < before * 2 / 3, "{before} {}", db.file_len);
    }

    #[test]
    fn stored_freelist_is_checked_and_then_removed() {
        let disk = MemDisk::new(0);
        let mut db = open(&disk).unwrap();
        (0..20).for_each(|n| put(&mut db, n * 100, n * 100 + 100));
        drop(db);
        let free: Vec<PageId> = {
            let db = open(&disk).unwrap();
            (2..db.snapshot.meta.hwm).filter(|page| db.freelist.is_free(*page)).collect()
        };
        assert!(free.len() >= 2, "{free:?}");
        store_freelist(&disk, free[0], &free[1..]);
        let mut db = open(&disk).unwrap();
        assert!(!db.freelist.is_free(free[0]), "the page of the freelist is in use");
        assert!(db.snapshot.check().is_empty());
        put(&mut db, 5000, 5001);
        put(&mut db, 5001, 5002);
        assert_eq!(db.snapshot.meta.freelist, NO_FREELIST);
        assert!(db.snapshot.check().is_empty());
        let root = db.snapshot.meta.root;
        drop(db);
        store_freelist(&disk, free[0], &[root]);
        assert!(matches!(open(&disk), Err(Error::Damaged { .. })), "the freelist contains a used page");
    }

    #[test]
    fn stored_freelist_that_cannot_be_true_is_refused() {
        type List = fn(&[PageId], PageId) -> Vec<PageId>;
        let lists: [(List, &str); 4] = [
            (|free, _| vec![1, free[1]], "outside of the file"),
            (|free, hwm| vec![free[1], hwm], "outside of the file"),
            (|free, _| vec![free[1], free[1]], "not in order"),
            (|free, _| vec![free[1], free[0]], "not in order"),
        ];
        for (list, reason) in lists {
            let disk = MemDisk::new(0);
            let mut db = open(&disk).unwrap();
            (0..20).for_each(|n| put(&mut db, n * 100, n * 100 + 100));
            drop(db);
            let db = open(&disk).unwrap();
            let hwm = db.snapshot.meta.hwm;
            let free: Vec<PageId> = (2..hwm).filter(|page| db.freelist.is_free(*page)).collect();
            drop(db);
            store_freelist(&disk, free[0], &list(&free, hwm));
            let error = open(&disk).err().expect(reason).to_string();
            assert!(error.contains(reason), "{error}");
        }
    }

    /// bbolt panics if it rebalances the only child of a branch.
    #[test]
    fn branches_keep_two_children_when_nearly_all_records_below_them_are_deleted() {
        // Long keys make the tree deep.
        let key = |n: u64| Bytes::from(n.to_be_bytes().repeat(60));
        for (bucket, survivor) in [(Bucket::Key, 700), (Bucket::Key, 1111), (Bucket::Lease, 900)] {
            let mut db = open(&MemDisk::new(0)).unwrap();
            let (puts, deletes) = (WriteBuffer::default(), WriteBuffer::default());
            (0..3000).for_each(|n| puts.put(bucket, key(n), Bytes::new()));
            (300..2000).filter(|n| *n != survivor).for_each(|n| deletes.delete(bucket, &key(n)));
            db.commit_buffer(&puts, &mut |_| {}).unwrap();
            let snapshot = db.commit_buffer(&deletes, &mut |_| {}).unwrap();
            let mut nodes = vec![snapshot.pages.root_page(snapshot.root(bucket).unwrap()).unwrap()];
            while let Some(node) = nodes.pop() {
                assert!(node.leaf || node.count >= 2, "page {}", node.id);
                let children = (0..node.count).filter_map(|index| node.branch_element(index).ok());
                nodes.extend(children.map(|element| snapshot.pages.page(element.child).unwrap()));
            }
        }
    }

    #[test]
    fn defragmentation_ends_with_the_same_high_water_mark_in_both_meta_pages() {
        for pinned_steps in 0..20 {
            let mut db = open(&MemDisk::new(0)).unwrap();
            // The second commit moves the records to the end of the file, where the reader pins them.
            put(&mut db, 0, 1000);
            put(&mut db, 0, 1000);
            let reader = db.snapshot();
            let deletes = WriteBuffer::default();
            (0..1000_u64).for_each(|n| deletes.delete(Bucket::Key, &n.to_be_bytes()));
            db.commit_buffer(&deletes, &mut |_| {}).unwrap();

            db.defragment_request.start();
            for _ in 0..pinned_steps {
                db.commit_defragment_step(&mut |_| {}).unwrap();
            }
            drop(reader);
            while db.commit_defragment_step(&mut |_| {}).unwrap().is_some() {}

            let hwm = |slot: u64| {
                let mut page = [0; 4096];
                db.file.read_exact_at(&mut page, slot * 4096).unwrap();
                Meta::parse(&page).unwrap().hwm
            };
            assert_eq!(hwm(0), hwm(1), "the reader ends after {pinned_steps} steps");
        }
    }
}
