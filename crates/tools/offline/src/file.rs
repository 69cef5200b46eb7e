//! Opening the files of a member.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Backend, Error, Options, ReadTx, Reader};
use bytes::Bytes;
use cli::Flags;
use cli::failure::{Failure, code};
use disk::OsDisk;
pub use restore::{snap_dir, wal_dir};

use crate::progress::{self, Progress};

/// Pause between attempts to lock a file.
const LOCK_RETRY: Duration = Duration::from_millis(50);
/// Mapped pages are released each time this many bytes were read, so that reading a large file needs little memory.
const RESIDENT_BYTES_MAX: usize = 16 << 20;

/// Converts an argument to a path.
pub fn path(arg: &Bytes) -> PathBuf {
    OsStr::from_bytes(arg).into()
}

/// Returns the bolt file in a data directory.
///
/// # Errors
/// It does not exist.
pub fn db(data_dir: &Path) -> Result<PathBuf, Failure> {
    let db = snap_dir(data_dir).join("db");
    exists(&db)?;
    Ok(db)
}

/// Returns an error like that of Go's `os.Stat` if the file does not exist.
pub fn exists(path: &Path) -> Result<(), Failure> {
    std::fs::metadata(path).map(drop).map_err(|error| io_failure("stat", path, error))
}

/// Returns an error like that of Go's file functions: `open FILE: no such file or directory`.
pub fn io_failure(operation: &'static str, path: &Path, error: std::io::Error) -> Failure {
    restore::Error::file(operation, path, error).into()
}

/// Converts a backend error to a failure that names `path`, even if the error concerns a copy of that file.
pub fn backend_failure(path: &Path, error: Error) -> Failure {
    restore::Error::database(path, error).into()
}

/// Prints a note on stderr if a better source lies beside a bolt file.
pub fn mention_better_source(path: &Path) {
    if let Some(text) = restore::better_source(&OsDisk, path, false, 0) {
        eprintln!("{text}");
    }
}

/// Opens a bolt file for writing. Waits up to `--timeout` for its lock.
pub fn open(path: &Path, flags: &Flags) -> Result<Backend, Failure> {
    let options = Options {
        // The member's quota is unknown, so a defragmentation must not spend space on checksums.
        quota_bytes: 0,
        // The first start after Go etcd has checks of its own, such as that for keys of the v2 API.
        keeps_go_mark: true,
        ..Options::default()
    };
    open_with_retries(path, flags, || Backend::open(Arc::new(OsDisk), path, options.clone()))
        .map_err(|error| backend_failure(path, error))
}

/// Opens a bolt file read-only. Waits up to `--timeout` for its lock.
pub fn read(path: &Path, flags: &Flags) -> Result<Reader, Error> {
    open_with_retries(path, flags, || Reader::open(&OsDisk, path))
}

/// Opens a bolt file read-only, like [`read`], and checks all pages.
pub fn read_checked(path: &Path, flags: &Flags) -> Result<Reader, Failure> {
    open_with_retries(path, flags, || Reader::open_checked(&OsDisk, path)).map_err(|error| match error {
        Error::Damaged { .. } => {
            let path = path.display();
            let text = format!("snapshot file integrity check failed. 1 errors found.\n{path}: {error}");
            Failure::new(code::GENERAL, text)
        }
        error => backend_failure(path, error),
    })
}

/// Shows the progress of a task that visits all pages of a bolt file, of `bytes` bytes in total.
pub fn scan(what: &'static str, bytes: u64) -> Progress {
    progress::polling_bar(what, bytes, backend::scanned_bytes)
}

/// Calls `open` until the file is not locked or `--timeout` has passed. Shows the progress of the page scan.
fn open_with_retries<T>(path: &Path, flags: &Flags, open: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let _progress = scan("checking pages", std::fs::metadata(path).map_or(0, |file| file.len()));
    let start = Instant::now();
    let timeout = flags.duration("timeout");
    loop {
        match open() {
            Err(Error::Locked(_)) if timeout.is_zero() || start.elapsed() < timeout => {
                std::thread::sleep(LOCK_RETRY);
            }
            opened => return opened,
        }
    }
}

/// Releases the memory of a file that is read from the beginning to the end.
pub struct PageReleaser<'a> {
    tx: &'a ReadTx,
    bytes: usize,
}

impl PageReleaser<'_> {
    /// Begins to read the file of `tx`.
    pub fn new(tx: &ReadTx) -> PageReleaser<'_> {
        PageReleaser { tx, bytes: 0 }
    }

    /// Must be called with the size of each record.
    pub fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > RESIDENT_BYTES_MAX {
            self.bytes = 0;
            self.tx.advise_dont_need();
        }
    }
}
