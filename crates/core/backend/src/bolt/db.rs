//! The open database file: its creation, its lock and its memory mapping.

mod commit;
mod defragment;
mod write;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, File, Lock, Map, Open, StableBorrows};

use super::check::{PageSet, used_pages};
use super::coverage::Coverage;
use super::defragmentation::{DefragmentRequest, Defragmentation};
use super::disk_space::DiskSpace;
use super::fingerprint;
use super::freelist::{Extent, Freelist};
use super::meta::Meta;
use super::outline::{Keeper, Outline, OutlineOptions, OutlineUse};
use super::page::{FREELIST, Header, LEAF, META_PAGES};
use super::residency::ReleaseCycle;
use super::snapshot::{Pages, Readers, Root, Snapshot};
use crate::error::Error;
use crate::schema::Bucket;
use crate::write_buffer::WriteBuffer;

const FILE_MODE: u32 = 0o600;
/// Temporary name of a new file. Go etcd removes files with such names.
const NEW_FILE: &str = "db.tmp.new";
const MAP_STEP: u64 = 1 << 30;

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
    /// Commits get no fingerprints if the file had none. A member recognizes its first start after Go etcd by their
    /// absence.
    pub keeps_go_mark: bool,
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
            keeps_go_mark: false,
            outline: None,
        }
    }
}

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
        let used = match outlined {
            Some(used) => used,
            None => used_pages(&pages, &meta, opts.check_order, &coverage)?,
        };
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
        // Only a new file gets its buckets here. A file with content stays unchanged until the caller has checked it.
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

    /// Maps at least the first `needed` bytes.
    fn extend_map(&mut self, needed: u64) -> Result<(), Error> {
        if needed > self.map.len() {
            // Readers may keep the old mapping, whose locks would count against the limit of the process.
            if self.locked_bytes > 0 {
                self.locked_bytes = 0;
                self.map.unlock().map_err(Error::disk("unlock the pages of the bolt file"))?;
            }
            self.map = map(&*self.file, map_len(needed, &self.opts))
                .map_err(Error::disk("map the grown bolt file"))?;
        }
        self.lock_in_memory(needed)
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

/// What [`open_read_only`] checks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Checks {
    /// The structure of the tree.
    Structure,
    /// Also the fingerprints and the order of all keys.
    Thorough,
}

/// Opens the latest committed state of a file read-only, with a shared lock.
pub(crate) fn open_read_only(disk: &dyn Disk, path: &Path, checks: Checks) -> Result<Arc<Snapshot>, Error> {
    let file = open_shared(disk, path)?;
    let meta = Meta::read(&*file, path)?;
    meta.check(file.len().map_err(Error::disk("read the length of the bolt file"))?)?;

    let len = meta.hwm * u64::from(meta.page_size);
    let map = map(&*file, len).map_err(Error::disk("map the bolt file"))?;
    let pages = Pages::new(map, &meta, &Readers::default());
    let is_thorough = checks == Checks::Thorough;
    if is_thorough {
        fingerprint::verify(&*file, &meta, &pages)?;
    }

    let coverage = Coverage::default();
    let freelist = rebuild_freelist(&used_pages(&pages, &meta, is_thorough, &coverage)?, &meta)?;
    Ok(Arc::new(Snapshot::new(pages, meta, file, freelist.unused_pages(), 0, coverage)?))
}

/// Creates the freelist from all pages that are not part of the tree.
fn rebuild_freelist(used: &PageSet, meta: &Meta) -> Result<Freelist, Error> {
    let mut freelist = Freelist::default();
    let mut page = META_PAGES;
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

#[cfg(test)]
mod tests;
