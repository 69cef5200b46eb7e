//! Creates, locks and removes the temporary directories of a restore.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use disk::{Disk, OsDisk};

use crate::Error;
use crate::target::Target;

const DIR_MODE: u32 = 0o700;

/// The temporary directories that a restore has created and locked.
pub struct TemporaryDirs {
    locked: Vec<(PathBuf, File)>,
    /// The directories above the temporary ones that did not exist before, each before its parent.
    created: Vec<PathBuf>,
}

impl TemporaryDirs {
    /// Creates and locks the temporary directories. Without the locks, another restore to the same directory would
    /// remove them as leftovers.
    pub fn create(target: &Target) -> Result<TemporaryDirs, Error> {
        let mut dirs = TemporaryDirs { locked: Vec::new(), created: target.missing_parents.clone() };
        for dir in target.temporary_dirs() {
            match lock_dir(&dir) {
                Ok(lock) => dirs.locked.push((dir, lock)),
                Err(error) => {
                    dirs.discard();
                    return Err(error);
                }
            }
        }
        Ok(dirs)
    }

    /// Removes all temporary files, and the directories that did not exist before.
    pub fn discard(self) {
        for (dir, _) in &self.locked {
            let _ = OsDisk.remove_dir_all(dir);
        }
        for dir in &self.created {
            // Fails if the directory is not empty.
            let _ = fs::remove_dir(dir);
        }
    }
}

/// Creates a directory and its missing parents durably.
pub fn create_dir(dir: &Path) -> Result<(), Error> {
    disk::create_dir_synced(&OsDisk, dir, DIR_MODE).map_err(|error| Error::file("mkdir", dir, error))
}

/// Creates and locks a temporary directory, and removes what an earlier restore has left in it.
fn lock_dir(dir: &Path) -> Result<File, Error> {
    let failed = |error| Error::file("mkdir", dir, error);
    create_dir(dir)?;
    let file = File::open(dir).map_err(failed)?;
    if !try_lock(&file, dir) {
        let text = format!("{}: another restore to this directory is running", dir.display());
        return Err(Error::Target(text));
    }
    for leftover in OsDisk.list(dir).map_err(failed)? {
        OsDisk.remove_dir_all(&dir.join(leftover)).map_err(failed)?;
    }
    Ok(file)
}

/// Locks a file or directory that was opened at `path`. Returns false if another process has locked it, or has renamed
/// or removed it in the meantime.
pub fn try_lock(file: &File, path: &Path) -> bool {
    // Some file systems do not support locks. This must not prevent backups.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        return false;
    }
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    let locked = file.metadata().map(id);
    let current = fs::metadata(path).map(id);
    matches!((locked, current), (Ok(locked), Ok(current)) if locked == current)
}
