//! Client snapshots: a bolt file, followed by its SHA-256.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use disk::{Disk, File, Open};
use sha2::{Digest, Sha256};

use crate::Error;

/// The length of a bolt file is a multiple of this, so the length of the whole file shows whether there is a hash.
const SECTOR_BYTES: u64 = 512;
/// Length of the hash.
pub const HASH_BYTES: usize = 32;
pub(crate) const PART_BYTES: usize = 256 << 10;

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

    /// Reads the bolt file in parts, passes them to `each`, and returns its hash.
    pub fn read(&self, mut each: impl FnMut(Bytes) -> Result<(), Error>) -> Result<Hash, Error> {
        let mut hash = Sha256::new();
        let mut offset = 0;
        while offset < self.len {
            let part_len = PART_BYTES.min(usize::try_from(self.len - offset).unwrap_or(usize::MAX));
            let mut part = BytesMut::zeroed(part_len);
            self.read_at(&mut part, offset)?;
            hash.update(&part);
            each(part.freeze())?;
            offset += part_len as u64;
        }
        Ok(hash.finalize().into())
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
