//! Copies a snapshot, while other threads hash and sync the copy.
//!
//! The kernel does the copying, which takes no time on a file system that can share blocks.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{JoinHandle, spawn};

use disk::File;
use sha2::{Digest, Sha256};

use crate::Error;
use crate::source::{Hash, PART_BYTES};
use crate::syncer::Syncer;

/// The number of bytes that one step copies.
pub const STEP_BYTES: u64 = 4 << 20;
/// The copy stays at most this many steps ahead, so that the hash finds its bytes in the page cache. The pages are checked
/// while the hash catches up.
const UNHASHED_STEPS_MAX: usize = 64;

pub struct HashedCopy {
    source: fs::File,
    source_path: PathBuf,
    target: fs::File,
    target_path: PathBuf,
    steps: SyncSender<u64>,
    hashing: JoinHandle<io::Result<Hash>>,
    syncer: Syncer,
}

impl HashedCopy {
    /// `file` is the empty file at `target`.
    pub fn start(source: &Path, target: &Path, file: Arc<dyn File>) -> Result<HashedCopy, Error> {
        let open = |path, options: &mut fs::OpenOptions| {
            options.open(path).map_err(|error| Error::file("open", path, error))
        };
        let (steps, unhashed) = sync_channel(UNHASHED_STEPS_MAX);

        Ok(HashedCopy {
            source: open(source, fs::File::options().read(true))?,
            source_path: source.to_owned(),
            target: open(target, fs::File::options().write(true))?,
            target_path: target.to_owned(),
            steps,
            syncer: Syncer::new(file.clone()),
            hashing: spawn(move || hash(&*file, &unhashed)),
        })
    }

    /// Copies the next `bytes`.
    pub fn step(&mut self, bytes: u64) -> Result<(), Error> {
        match io::copy(&mut (&self.source).take(bytes), &mut self.target) {
            Ok(copied) if copied == bytes => {}
            Ok(_) => return Err(Error::file("read", &self.source_path, io::ErrorKind::UnexpectedEof.into())),
            Err(error) if disk::is_full(&error) => {
                return Err(Error::file("write", &self.target_path, error));
            }
            Err(error) => return Err(Error::file("copy", &self.source_path, error)),
        }

        // A sync slows the copy down, so it begins only when the copy has to wait anyway.
        if self.steps.try_send(bytes).is_err() {
            self.syncer.request();
            // If the other thread has failed, `wait` reports why.
            let _ = self.steps.send(bytes);
        }
        Ok(())
    }

    /// Ends the copy. Its hash and its syncs go on in the background.
    pub fn finish(self) -> (PendingHash, Syncer) {
        self.syncer.request();
        (PendingHash { hashing: self.hashing, path: self.target_path }, self.syncer)
    }
}

/// The hash of a complete copy, which must not be changed until [`PendingHash::wait`] has returned.
pub struct PendingHash {
    hashing: JoinHandle<io::Result<Hash>>,
    path: PathBuf,
}

impl PendingHash {
    pub fn wait(self) -> Result<Hash, Error> {
        let hash = self.hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        hash.map_err(|error| Error::file("read", &self.path, error))
    }
}

/// Some processors copy from the page cache several times more slowly into a buffer that begins just after a page.
#[repr(align(4096))]
struct Aligned([u8; PART_BYTES]);

fn hash(file: &dyn File, steps: &Receiver<u64>) -> io::Result<Hash> {
    let mut hash = Sha256::new();
    let mut buffer = Box::new(Aligned([0; PART_BYTES]));
    let mut offset = 0;
    for bytes in steps {
        let end = offset + bytes;
        while offset < end {
            let part = &mut buffer.0[..(end - offset).min(PART_BYTES as u64) as usize];
            file.read_exact_at(part, offset)?;
            hash.update(&*part);
            offset += part.len() as u64;
        }
    }
    Ok(hash.finalize().into())
}
