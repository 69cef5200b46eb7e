//! Client snapshots: a bolt file, followed by its SHA-256.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use bytes::{Bytes, BytesMut};
use disk::{Disk, File, Open};
use sha2::{Digest, Sha256};

use crate::Error;

/// The length of a bolt file is a multiple of this, so the length of the whole file shows whether there is a hash.
const SECTOR_BYTES: u64 = 512;
/// Length of the hash.
pub const HASH_BYTES: usize = 32;
pub(crate) const PART_BYTES: usize = 256 << 10;
const UNHASHED_PARTS_MAX: usize = 16;

/// A SHA-256 hash.
pub type Hash = [u8; HASH_BYTES];

/// A snapshot, or the database of a data directory, which has no hash.
pub struct Source {
    path: PathBuf,
    file: Arc<dyn File>,
    /// Length of the bolt file.
    len: u64,
    /// Whether a hash follows the bolt file.
    pub has_hash: bool,
}

impl Source {
    /// Opens the file for reading.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Source, Error> {
        let file = disk.open(path, Open::read()).map_err(|error| Error::file("open", path, error))?;
        let len = file.len().map_err(|error| Error::file("read", path, error))?;
        let has_hash = has_hash(len);
        let len = if has_hash { len - HASH_BYTES as u64 } else { len };
        Ok(Source { path: path.to_owned(), file, len, has_hash })
    }

    /// Returns the length of the bolt file in bytes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns whether the bolt file is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Reads the bolt file in parts, passes them to `each`, and returns its hash, which another thread computes.
    pub fn read(&self, mut each: impl FnMut(Bytes) -> Result<(), Error>) -> Result<Hash, Error> {
        let (parts, queue) = sync_channel::<Bytes>(UNHASHED_PARTS_MAX);
        let hashing = std::thread::spawn(move || queue.iter().fold(Sha256::new(), Sha256::chain_update));

        // New buffers would cost page faults, so those that are released are used again.
        let mut lent: VecDeque<Bytes> = VecDeque::new();
        for offset in (0..self.len).step_by(PART_BYTES) {
            let released = lent.pop_front_if(|oldest| oldest.is_unique());
            let mut part = released.map(BytesMut::from).unwrap_or_default();
            part.resize((self.len - offset).min(PART_BYTES as u64) as usize, 0);
            self.read_at(&mut part, offset)?;

            let part = part.freeze();
            lent.push_back(part.clone());
            parts.send(part.clone()).expect("the hashing thread runs until the channel closes");
            each(part)?;
        }

        drop(parts);
        Ok(hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).finalize().into())
    }

    /// Compares the hash of the content with the one in the file.
    pub fn check(&self, found: Hash) -> Result<(), Error> {
        let mut expected = [0; HASH_BYTES];
        self.read_at(&mut expected, self.len)?;
        compare(&expected, &found)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        self.file.read_exact_at(buffer, offset).map_err(|error| Error::file("read", &self.path, error))
    }
}

/// Returns whether a snapshot of `len` bytes ends with a hash.
pub fn has_hash(len: u64) -> bool {
    len % SECTOR_BYTES == HASH_BYTES as u64
}

/// Returns [`Error::WrongHash`] if the hashes differ.
pub fn compare(expected: &[u8], found: &[u8]) -> Result<(), Error> {
    if found == expected {
        return Ok(());
    }
    Err(Error::WrongHash { expected: expected.to_vec(), found: found.to_vec() })
}
