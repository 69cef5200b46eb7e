//! Checks the hash of a snapshot while it is downloaded.

use cli::failure::{Failure, code};
use restore::source::{HASH_BYTES, compare, has_hash};
use sha2::{Digest, Sha256};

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
        Ok(compare(&self.tail, &self.hash.finalize())?)
    }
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
