//! Client snapshots: a bolt file, followed by its SHA-256.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use cli::failure::{Failure, code};
use disk::{Disk, File, Open};
use sha2::{Digest, Sha256};

use crate::file::io_failure;
use crate::progress;

/// The length of a bolt file is a multiple of this, so the length of the whole file shows whether there is a hash.
const SECTOR_BYTES: u64 = 512;
const HASH_BYTES: usize = 32;
const PART_BYTES: usize = 256 << 10;

type Hash = [u8; HASH_BYTES];

/// A snapshot, or the database of a data directory, which has no hash.
pub struct Source {
    path: PathBuf,
    file: Arc<dyn File>,
    /// Length of the bolt file.
    len: u64,
    pub has_hash: bool,
}

impl Source {
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Source, Failure> {
        let file = disk.open(path, Open::read()).map_err(|error| io_failure("open", path, &error))?;
        let len = file.len().map_err(|error| io_failure("read", path, &error))?;
        let has_hash = has_hash(len);
        let len = if has_hash { len - HASH_BYTES as u64 } else { len };
        Ok(Source { path: path.to_owned(), file, len, has_hash })
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Reads the bolt file in parts, passes them to `each`, and returns its hash. `label` is
    /// shown with the progress.
    pub fn read(
        &self,
        label: &'static str,
        mut each: impl FnMut(Bytes) -> Result<(), Failure>,
    ) -> Result<Hash, Failure> {
        let progress = progress::bytes(label, self.len);
        let (mut hash, mut offset) = (Sha256::new(), 0);
        while offset < self.len {
            let part_len = PART_BYTES.min(usize::try_from(self.len - offset).unwrap_or(usize::MAX));
            let mut part = BytesMut::zeroed(part_len);
            self.read_at(&mut part, offset)?;
            hash.update(&part);
            each(part.freeze())?;
            offset += part_len as u64;
            progress.add(part_len as u64);
        }
        Ok(hash.finalize().into())
    }

    /// Compares the hash of the content with the one in the file.
    pub fn check(&self, found: Hash) -> Result<(), Failure> {
        let mut expected = [0; HASH_BYTES];
        self.read_at(&mut expected, self.len)?;
        compare(&expected, &found)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Failure> {
        self.file.read_exact_at(buffer, offset).map_err(|error| io_failure("read", &self.path, &error))
    }
}

/// Checks the hash of a snapshot that is received in parts.
#[derive(Default)]
pub struct SnapshotHash {
    len: u64,
    hash: Sha256,
    /// The last bytes, which are the expected hash if no others follow.
    tail: Vec<u8>,
}

impl SnapshotHash {
    /// Adds the next part.
    pub fn update(&mut self, part: &[u8]) {
        self.len += part.len() as u64;
        let (content, tail) = part.split_at(part.len().saturating_sub(HASH_BYTES));
        let excess = (self.tail.len() + tail.len()).saturating_sub(HASH_BYTES);
        self.hash.update(&self.tail[..excess]);
        self.tail.drain(..excess);
        self.hash.update(content);
        self.tail.extend_from_slice(tail);
    }

    /// Compares the hash of the content with the one at the end.
    ///
    /// # Errors
    /// The hash is missing or does not match.
    pub fn check(self) -> Result<(), Failure> {
        if !has_hash(self.len) {
            let text = format!("sha256 checksum not found [bytes: {}]", self.len);
            return Err(Failure::new(code::GENERAL, text));
        }
        compare(&self.tail, &self.hash.finalize())
    }
}

fn has_hash(len: u64) -> bool {
    len % SECTOR_BYTES == HASH_BYTES as u64
}

fn compare(expected: &[u8], found: &[u8]) -> Result<(), Failure> {
    if found == expected {
        return Ok(());
    }
    let text = format!("expected sha256 {}, got {}", bytes_text(expected), bytes_text(found));
    Err(Failure::new(code::GENERAL, text))
}

/// Formats bytes like Go's `%v`.
fn bytes_text(bytes: &[u8]) -> String {
    format!("[{}]", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_without_valid_hash_is_rejected() {
        let verify = |content: &[u8], part_bytes: usize| {
            let mut hash = SnapshotHash::default();
            content.chunks(part_bytes).for_each(|part| hash.update(part));
            hash.check().map_err(|failure| failure.text.unwrap())
        };
        let content = vec![7; 1024];
        let snapshot = [&content[..], &Sha256::digest(&content)].concat();
        for part_bytes in [1, 31, 32, 33, 1000, 1024, 2000] {
            assert_eq!(verify(&snapshot, part_bytes), Ok(()), "{part_bytes}");
        }
        let mut damaged = snapshot.clone();
        damaged[1000] ^= 1;
        assert!(verify(&damaged, 100).unwrap_err().starts_with("expected sha256 ["));
        assert_eq!(verify(&content, 100).unwrap_err(), "sha256 checksum not found [bytes: 1024]");
    }
}
