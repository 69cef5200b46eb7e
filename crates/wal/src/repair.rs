//! Repair after a crash: removes an incomplete write at the end of the last segment.

use std::ffi::OsString;
use std::path::Path;

use disk::{Disk, File, Open};

use crate::Error;
use crate::segment::{End, Segment, is_zeros};

const CHUNK: u64 = 1 << 20;

/// Overwrites the last segment from `end` on with zeros and syncs it, so that old data cannot follow new records. If
/// that removes anything but zeros, the original file is first copied to `<name>.broken`.
pub(crate) fn clear_after(disk: &dyn Disk, segment: &Segment, end: &End) -> Result<(), Error> {
    let (path, file) = (&segment.path, &*segment.file);
    let len = file.len().map_err(Error::io("read", path))?;
    if end.torn.is_none() && is_zeros(file, end.offset, len).map_err(Error::io("read", path))? {
        // The records that were read are treated as durable, but the previous process may have been killed before it
        // synced them.
        return file.sync().map_err(Error::io("sync", path));
    }
    keep_copy(disk, path, file, len)?;
    file.set_len(end.offset).map_err(Error::io("truncate", path))?;
    file.sync().map_err(Error::io("sync", path))?;
    match file.allocate(len) {
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {} // open despite a full disk
        other => other.map_err(Error::io("allocate", path))?,
    }
    file.sync().map_err(Error::io("sync", path))
}

fn keep_copy(disk: &dyn Disk, path: &Path, file: &dyn File, len: u64) -> Result<(), Error> {
    let mut name = OsString::from(path);
    name.push(".broken");
    let copy_path = Path::new(&name);
    let copy = disk.open(copy_path, Open::truncate(0o600)).map_err(Error::io("create", copy_path))?;
    let mut at = 0;
    let mut chunk = vec![0; CHUNK.min(len) as usize];
    while at < len {
        let n = chunk.len().min((len - at) as usize);
        file.read_exact_at(&mut chunk[..n], at).map_err(Error::io("read", path))?;
        if chunk[..n].iter().any(|b| *b != 0) {
            copy.write_at(&chunk[..n], at).map_err(Error::io("write", copy_path))?;
        }
        at += n as u64;
    }
    copy.set_len(len).map_err(Error::io("write", copy_path))?;
    copy.sync().map_err(Error::io("sync", copy_path))
}
