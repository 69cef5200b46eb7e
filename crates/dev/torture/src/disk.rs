//! The disk of a member. It is in memory, so that other work on the machine does not slow it down.
//!
//! Changes that this module makes to files are synced, so that a power cut does not undo them.
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};

use crate::drive::{Drive, FileSystem};
use crate::plan::{Fault, Kind};
use crate::seccomp::{Listener, Syscall};
use crate::{Result, sandbox};

const SIZE_BYTES: u64 = 2 << 30;
const LARGE_WRITE_BYTES: u64 = 256 << 10;

/// The key and the value of the record that gets damaged. No client uses it.
pub const CANARY: (&str, &str) = ("canary-key", "canary-value");

pub struct Disk {
    dir: PathBuf,
    wal_dir: PathBuf,
    /// `None` for a tmpfs.
    drive: Option<Drive>,
    faults: Arc<Mutex<Vec<Fault>>>,
    pub is_full: bool,
    /// Whether `fallocate` is unsupported, so that preallocated WAL segments take no memory.
    pub is_sparse: bool,
}

impl Disk {
    pub fn mount(dir: &Path, wal_dir: &Path, fs: Option<&FileSystem>) -> Result<Disk> {
        std::fs::create_dir(dir)?;
        let drive = fs.map(|fs| Drive::create(fs, SIZE_BYTES, dir)).transpose()?;
        if drive.is_none() {
            sandbox::run(&format!("mount -t tmpfs -o size={SIZE_BYTES},mode=700 disk {}", dir.display()))?;
        }
        Ok(Disk {
            dir: dir.to_owned(),
            wal_dir: wal_dir.to_owned(),
            drive,
            faults: Arc::default(),
            is_full: false,
            is_sparse: false,
        })
    }

    pub fn drive(&mut self) -> Result<&mut Drive> {
        Ok(self.drive.as_mut().ok_or("a tmpfs cannot lose power")?)
    }

    /// Subjects the process that `spawn` starts to the faults of this disk.
    pub fn attach(&self, spawn: impl FnOnce() -> Result + Send) -> Result {
        let filtered = || -> Result<Listener> {
            let listener =
                Listener::install().map_err(|e| format!("seccomp: {e}; use Linux 5.19 or later"))?;
            spawn().map(|()| listener)
        };
        // A filter cannot be removed, so it gets a thread of its own.
        let listener =
            std::thread::scope(|scope| scope.spawn(filtered).join()).map_err(|_| "a thread panicked")??;
        let dir = self.dir.clone();
        let faults = Arc::clone(&self.faults);
        let is_sparse = self.is_sparse;
        let wal_dir = self.wal_dir.display().to_string();
        std::thread::spawn(move || serve(&listener, &dir, &wal_dir, &faults, is_sparse));
        Ok(())
    }

    /// Replaces the faults of this disk.
    pub fn apply(&mut self, faults: Vec<Fault>) -> Result {
        let is_full = faults.iter().any(|fault| matches!(fault.kind, Kind::FullDisk | Kind::NoOverwrite));
        *self.faults.lock() = faults;
        if std::mem::replace(&mut self.is_full, is_full) == is_full {
            return Ok(());
        }
        if self.drive.is_some() {
            return self.resize_filler(is_full);
        }
        // Shrinking fails if the member has written more in the meantime.
        (0..50).fold(self.resize_tmpfs(), |result, _| result.or_else(|_| self.resize_tmpfs()))
    }

    /// Gives all free space to a file, or empties that file.
    fn resize_filler(&self, is_full: bool) -> Result {
        let filler = File::create(self.dir.join("filler"))?;
        let mut size_bytes = 0;
        let mut step_bytes = SIZE_BYTES;
        while is_full && step_bytes >= 4096 {
            match fallocate(&filler, FallocateFlags::empty(), size_bytes, step_bytes) {
                Ok(()) => size_bytes += step_bytes,
                Err(rustix::io::Errno::NOSPC) => step_bytes /= 2,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(filler.sync_all()?)
    }

    fn resize_tmpfs(&self) -> Result {
        let space = rustix::fs::statvfs(&self.dir)?;
        let size =
            if self.is_full { (space.f_blocks - space.f_bfree).max(1) * space.f_frsize } else { SIZE_BYTES };
        sandbox::run(&format!("mount -o remount,size={size} {}", self.dir.display()))
    }

    /// Flips a bit in the revision, the encoding, the key or the value of [`CANARY`]. The member must not run.
    ///
    /// Half of the variants get valid checksums, and are left to the comparisons. Returns whether a checksum is now wrong.
    pub fn flip(&self, variant: u64) -> Result<bool> {
        if !self.is_full || self.drive.is_none() {
            return self.write_flipped_bit(variant);
        }
        // A copy-on-write file system needs free space to overwrite a byte.
        self.resize_filler(false)?;
        let breaks_checksum = self.write_flipped_bit(variant)?;
        self.resize_filler(true)?;
        Ok(breaks_checksum)
    }

    fn write_flipped_bit(&self, variant: u64) -> Result<bool> {
        // The key follows the revision, a tag and a length. Three numbers, a tag and a length precede the value.
        const BEFORE_KEY: usize = 17 + 2;
        const RECORD_BYTES: usize = BEFORE_KEY + CANARY.0.len() + 8 + CANARY.1.len();
        let path = self.dir.join("member/snap/db");
        let bytes = std::fs::read(&path)?;
        let file = File::options().write(true).open(&path)?;
        let mut flipped = bytes.clone();
        // Free pages may hold old copies of the record.
        for key in memchr::memmem::find_iter(&bytes, CANARY.0) {
            let at = key - BEFORE_KEY + (variant / 8) as usize % RECORD_BYTES;
            flipped[at] ^= 1 << (variant % 8);
        }
        let mut resealed = flipped.clone();
        backend::bolt::reseal(&mut resealed);

        let damaged = if variant > u64::MAX / 2 { &flipped } else { &resealed };
        for at in (0..bytes.len()).filter(|at| damaged[*at] != bytes[*at]) {
            file.write_all_at(&[damaged[at]], at as u64)?;
        }
        file.sync_all()?;
        Ok(*damaged != resealed)
    }

    pub fn has_unconfirmed_copy(&self) -> bool {
        self.dir.join("member/data.copied").exists()
    }

    /// Returns whether the member has an unconfirmed copy, and is in a dispute on the side of the member `id`.
    pub fn has_copy_of(&self, id: u64) -> bool {
        let files = std::fs::read_dir(self.dir.join("member")).into_iter().flatten().flatten();
        let names = Vec::from_iter(files.filter_map(|file| file.file_name().into_string().ok()));
        let has = |prefix: &str| names.iter().any(|name| name.starts_with(prefix));
        self.has_unconfirmed_copy() && has("data.disputed.") && !has(&format!("data.disputed.{id:x}."))
    }

    pub fn request_repair(&self) -> Result {
        File::create(self.dir.join("member/snap/db.needs-repair"))?;
        self.sync_dir("member/snap")
    }

    /// Deletes the files that repairs keep, as an operator would, and returns their number.
    pub fn remove_damaged_files(&self) -> Result<usize> {
        let mut count = 0;
        for entry in std::fs::read_dir(self.dir.join("member/snap"))? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with("db.damaged.") {
                std::fs::remove_file(entry.path())?;
                self.sync_dir("member/snap")?;
                count += 1;
            }
        }
        Ok(count)
    }

    pub fn sync(&self) -> Result {
        sandbox::run(&format!("sync --file-system {}", self.dir.display()))
    }

    fn sync_dir(&self, name: &str) -> Result {
        Ok(File::open(self.dir.join(name))?.sync_all()?)
    }
}

/// Answers the calls of one process until it ends.
fn serve(listener: &Listener, dir: &Path, wal_dir: &str, faults: &Mutex<Vec<Fault>>, is_sparse: bool) {
    let mut waiting = Vec::new();
    while let Ok(call) = listener.receive(if waiting.is_empty() { 1000 } else { 20 }) {
        waiting.extend(call.map(|call| (call, Instant::now())));
        let faults = faults.lock();
        waiting.retain(|(call, since)| {
            let faults = if Path::new(&call.path).starts_with(dir) { &faults[..] } else { &[] };
            let is_held = faults.iter().any(|fault| holds(fault, call, wal_dir, since.elapsed()));
            if !is_held {
                let fails = !call.is_sync && faults.iter().any(|fault| fault.kind == Kind::NoOverwrite);
                let unsupported = (is_sparse && call.is_allocation).then_some(libc::EOPNOTSUPP);
                listener.answer(call, fails.then_some(libc::ENOSPC).or(unsupported));
            }
            is_held
        });
    }
}

fn holds(fault: &Fault, call: &Syscall, wal_dir: &str, waited: Duration) -> bool {
    // A new log is created in a directory with a suffix.
    let is_wal = call.path.starts_with(wal_dir);
    let is_delayed = call.is_sync && waited < Duration::from_millis(fault.delay_ms());
    match fault.kind {
        Kind::SlowWal => is_wal && is_delayed,
        Kind::SlowDb => !is_wal && is_delayed,
        Kind::HungWal => is_wal && (!fault.awaits_large_write() || call.bytes >= LARGE_WRITE_BYTES),
        Kind::HungDb => !is_wal,
        _ => false,
    }
}
