//! Repair after a crash: removes an incomplete write at the end of the last segment.

use std::io;
use std::ops::Range;
use std::path::Path;

use disk::{Disk, File, Open};

use crate::Error;
use crate::segment::{End, Segment, TEMPORARY_NAMES};

const CHUNK: u64 = 1 << 20;

/// Overwrites the last segment from `end` on with zeros and syncs it, so that old data cannot follow new records. If
/// the segment `is_torn`, it is first copied to `<name>.broken`.
///
/// Needs no free space. On a nearly full disk, preallocated space is released, because the database may need it.
pub(crate) fn clear_after(disk: &dyn Disk, segment: &Segment, end: &End, is_torn: bool) -> Result<(), Error> {
    let path = &segment.path;
    let file = &*segment.file;
    let dir = disk::parent(&segment.path);
    let len = file.len().map_err(Error::io("read", path))?;
    let is_nearly_full = !disk::can_spare(disk, dir, len / 8);
    if is_nearly_full {
        for name in TEMPORARY_NAMES {
            let _ = disk.remove(&dir.join(name));
        }
    }

    if is_torn {
        let from = if disk::can_spare(disk, dir, len) { 0 } else { end.offset };
        keep_copy(disk, segment, from..len)?;
    }

    if is_torn || is_nearly_full {
        file.set_len(end.offset).map_err(Error::io("truncate", path))?;
        file.sync().map_err(Error::io("sync", path))?;
        segment.preallocate(disk, end.offset, len)?;
        if file.len().map_err(Error::io("read", path))? < len {
            segment.mark_end(end.offset);
        }
    }

    // The records that were read are treated as durable, but the previous process may have been killed before it
    // synced them.
    file.sync().map_err(Error::io("sync", path))
}

/// Copies a range of the segment to the same offsets of a sparse file, unless the disk cannot spare the space.
fn keep_copy(disk: &dyn Disk, segment: &Segment, range: Range<u64>) -> Result<(), Error> {
    let path = segment.path.with_extension("wal.broken");
    match copy(disk, &*segment.file, range, &path) {
        Err(error) if disk::is_full(&error) => {
            let _ = disk.remove(&path);
            Ok(())
        }
        other => other.map_err(Error::io("copy the last segment to", &path)),
    }
}

fn copy(disk: &dyn Disk, file: &dyn File, range: Range<u64>, to: &Path) -> io::Result<()> {
    let copy = disk.open(to, Open::truncate(crate::SEGMENT_PERMISSIONS))?;
    let mut buffer = vec![0; CHUNK.min(range.end) as usize];
    for at in range.clone().step_by(CHUNK as usize) {
        let chunk = &mut buffer[..CHUNK.min(range.end - at) as usize];
        file.read_exact_at(chunk, at)?;
        if disk::is_zeros(chunk) {
            continue;
        }
        let last = chunk.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        if !disk::can_spare(disk, disk::parent(to), last as u64 + 1) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        copy.write_at(&chunk[..=last], at)?;
    }
    copy.set_len(range.end)?;
    copy.sync()
}
