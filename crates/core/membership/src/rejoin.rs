//! A removed member that is listed again sets its files aside, and then answers "empty". Nothing is deleted.

use std::io;
use std::path::Path;

use disk::Disk;

/// Begins the name of the directory with the old files. The old id follows.
const KEPT: &str = "removed-";
/// Ends that name until all files are in place.
const UNFINISHED: &str = ".tmp";
/// Permissions of the directories for the old files.
const DIR_PERMISSIONS: u32 = 0o700;

/// Moves the files of the stopped member `id` to `removed-ID` in `data_dir`. A log outside of `member` stays on its own
/// file system, in a directory of the same name. Returns that name.
///
/// # Errors
/// The disk has failed. [`finish`] does the rest.
pub fn set_aside(disk: &dyn Disk, data_dir: &Path, wal_dir: &Path, id: u64) -> io::Result<String> {
    let mut name = format!("{KEPT}{id:x}");
    while disk.exists(&data_dir.join(&name)) {
        name.push('+');
    }
    disk.rename(&data_dir.join("member"), &data_dir.join(format!("{name}{UNFINISHED}")))?;
    finish(disk, data_dir, wal_dir)?;
    Ok(name)
}

/// Returns whether `data_dir` has the files of a removed member, which prove that a cluster exists.
pub fn has_kept_files(disk: &dyn Disk, data_dir: &Path) -> bool {
    disk.list(data_dir).is_ok_and(|names| names.iter().any(|name| name.starts_with(KEPT)))
}

/// Completes an interrupted [`set_aside`], if there is one. Must precede each start.
///
/// # Errors
/// The disk has failed.
pub fn finish(disk: &dyn Disk, data_dir: &Path, wal_dir: &Path) -> io::Result<()> {
    // With a new database, the log is a new one too.
    if !disk.exists(data_dir) || disk.exists(&data_dir.join("member/snap/db")) {
        return Ok(());
    }
    for entry in disk.list(data_dir)? {
        let Some(name) = entry.strip_suffix(UNFINISHED).filter(|name| name.starts_with(KEPT)) else {
            continue;
        };
        disk.sync_dir(data_dir)?;
        if disk.exists(wal_dir) {
            move_log(disk, wal_dir, &wal_dir.join(name))?;
        }

        // The result is a data directory, which the tools can read.
        let kept = data_dir.join(name);
        disk::create_dir_synced(disk, &kept, DIR_PERMISSIONS)?;
        disk.rename(&data_dir.join(&entry), &kept.join("member"))?;
        disk.sync_dir(&kept)?;
        disk.sync_dir(data_dir)?;
    }
    Ok(())
}

fn move_log(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk::create_dir_synced(disk, to, DIR_PERMISSIONS)?;
    for file in disk.list(from)?.iter().filter(|file| !file.starts_with(KEPT) && *file != "lost+found") {
        disk.rename(&from.join(file), &to.join(file))?;
    }
    disk.sync_dir(to)?;
    disk.sync_dir(from)
}
