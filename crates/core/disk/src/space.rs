//! How much disk space optional work may take.

use std::io;
use std::path::Path;

use crate::Disk;

/// Optional work leaves this multiple of what it takes, but no more than [`RESERVE_BYTES_MAX`]. A fixed reserve would
/// refuse the few pages that a defragmentation moves to free a whole file.
const RESERVE_FACTOR: u64 = 4;
const RESERVE_BYTES_MAX: u64 = 32 << 20;

/// Returns the free space at which optional work may take `bytes`.
pub fn with_reserve(bytes: u64) -> u64 {
    bytes.saturating_add(bytes.saturating_mul(RESERVE_FACTOR).min(RESERVE_BYTES_MAX))
}

/// Returns whether optional work may take `bytes` in `dir`. If the free space is unknown, it may try.
pub fn can_spare(disk: &dyn Disk, dir: &Path, bytes: u64) -> bool {
    disk.free_bytes(dir).unwrap_or(u64::MAX) >= with_reserve(bytes)
}

/// Returns whether the cause of an error is a full disk or an exhausted disk quota.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
