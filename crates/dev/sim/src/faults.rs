//! Disk faults.

use std::io;
use std::path::Path;

use disk::{Disk, MemDisk};

use crate::boot::{WAL_DIR, database};
use crate::rng::Rng;

/// Makes the next fsync of the WAL or the database fail. Returns a description.
pub(crate) fn fail_next_sync(disk: &MemDisk, rng: &mut Rng) -> io::Result<String> {
    let names = disk.list(Path::new(WAL_DIR))?;
    let newest = names.iter().rfind(|name| name.ends_with(".wal"));
    let log = newest.map(|name| Path::new(WAL_DIR).join(name));
    let path = log.filter(|_| rng.once_in(2)).unwrap_or_else(|| database(disk).path());
    disk.fail_next_sync(&path)?;
    Ok(format!("the next fsync of {} will fail", path.display()))
}

/// Limits the free space of the disk to a few kilobytes. Returns a description.
pub(crate) fn fill(disk: &MemDisk, rng: &mut Rng) -> io::Result<String> {
    let left = rng.below(20_000);
    disk.leave_free(left);
    Ok(format!("the disk has {left} bytes left"))
}

/// Returns whether the text of an error is that of a full [`MemDisk`], whatever the member has made of its kind.
pub(crate) fn is_disk_full(error: &str) -> bool {
    error.contains("no storage space")
}
