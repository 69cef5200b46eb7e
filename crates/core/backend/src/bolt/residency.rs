//! Release of mapped pages, which count as resident memory of the process from their first access on.
//!
//! Writes make records obsolete, and scans map pages that no client reads. Commits therefore release the mapping piece
//! by piece, in a cycle whose speed follows this activity. The pages stay in the page cache, so the next access only
//! costs a minor fault. A member that only serves reads releases nothing.

use std::ops::Range;

/// Bytes released for each byte that was written, freed or scanned.
const RELEASE_FACTOR: u64 = 8;
/// Minimum size of a release, so that most small commits need no system call for it.
const RELEASE_BYTES_MIN: u64 = 8 << 20;
/// Maximum size of a release, which delays the next commit.
const RELEASE_BYTES_MAX: u64 = 256 << 20;

/// Position in the cycle through the file.
#[derive(Default)]
pub(super) struct ReleaseCycle {
    offset: u64,
    due_bytes: u64,
}

impl ReleaseCycle {
    /// Counts bytes that were written, freed or scanned.
    pub(super) fn count(&mut self, bytes: u64) {
        self.due_bytes += RELEASE_FACTOR * bytes;
    }

    /// Returns the ranges to release in a file of `size` bytes; they may be empty.
    pub(super) fn advance(&mut self, size: u64) -> [Range<u64>; 2] {
        let size = size.next_multiple_of(RELEASE_BYTES_MIN);
        self.due_bytes = size.min(self.due_bytes);
        let len = RELEASE_BYTES_MAX.min(self.due_bytes - self.due_bytes % RELEASE_BYTES_MIN);
        let start = self.offset.min(size);
        let end = start + len;
        self.due_bytes -= len;
        self.offset = end % size;
        [start..end.min(size), 0..end.saturating_sub(size)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_follow_the_activity_and_wrap_around() {
        const MIB: u64 = 1 << 20;
        let mut cycle = ReleaseCycle::default();
        let mut advance = |bytes, size| {
            cycle.count(bytes);
            cycle.advance(size)
        };
        assert_eq!(advance(MIB / 2, 30 * MIB), [0..0, 0..0]);
        assert_eq!(advance(MIB / 2, 30 * MIB), [0..8 * MIB, 0..0]);
        assert_eq!(advance(100 * MIB, 30 * MIB), [8 * MIB..32 * MIB, 0..8 * MIB]);
        assert!(advance(0, 30 * MIB).iter().all(Range::is_empty));
        assert_eq!(advance(100 * MIB, 1000 * MIB), [8 * MIB..264 * MIB, 0..0]);
    }
}
