//! Deletes that result from a scan, and an estimate of the work that they cause for the commit.

use bytes::Bytes;

/// Cost of finding and removing a record.
const DELETE_COST: usize = 256;
/// Size of the neighbours that are rewritten for an isolated delete.
const NEIGHBOUR_BYTES: usize = 32 << 10;
/// Freeing this many bytes counts as writing one.
const FREED_PER_WRITTEN: usize = 8;

/// The result of a scan of consecutive records in the bucket `key`, for [`crate::Backend::prune`].
#[derive(Debug, Default)]
pub struct Pruning {
    pub(crate) keys: Vec<Bytes>,
    kept_bytes: usize,
    deleted_bytes: usize,
}

impl Pruning {
    /// Adds the records that an earlier step has kept.
    pub fn keep_all(&mut self, earlier: &Pruning) {
        self.kept_bytes += earlier.kept_bytes;
    }

    /// Adds a record that stays.
    pub fn keep(&mut self, key: &[u8], value: &[u8]) {
        self.kept_bytes += key.len() + value.len();
    }

    /// Adds a record to delete.
    pub fn delete(&mut self, key: &[u8], value: &[u8]) {
        self.deleted_bytes += key.len() + value.len();
        self.keys.push(Bytes::copy_from_slice(key));
    }

    /// Returns the size of all added records.
    pub fn scanned_bytes(&self) -> usize {
        self.kept_bytes + self.deleted_bytes
    }

    /// Estimates the work of the commit, as a number of written bytes.
    pub(crate) fn cost(&self) -> usize {
        let rewritten = self.kept_bytes.min(self.keys.len() * NEIGHBOUR_BYTES + self.deleted_bytes);
        rewritten + self.keys.len() * DELETE_COST + self.deleted_bytes / FREED_PER_WRITTEN
    }
}
