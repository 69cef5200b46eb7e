//! The commands that bring back a cluster that is down.
mod others;
pub mod recover;
pub mod salvage;

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::sync::Arc;

use ::salvage::Input;
use cli::failure::{Failure, code};
use cli::progress;

/// Far more revisions than a member can have missed.
const REVISION_BUMP: u64 = 1_000_000_000;

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(code::GENERAL, error.to_string())
}

/// Describes a data directory or a file, and keeps a member from starting on it while the returned file is open.
fn open(path: &Path, wal_dir: &str) -> Result<(Input, Option<File>), Failure> {
    let mut input = Input::of_dir(Arc::new(disk::OsDisk), path);
    match fs::metadata(path) {
        Err(error) => {
            return Err(failure(format!("{}: {error}; check the path and your permissions", path.display())));
        }
        Ok(found) if found.is_file() => (input.database, input.wal_dir) = (path.into(), None),
        Ok(_) => {
            let advice = |error| {
                failure(format!(
                    "{}/member: {error}; name the --data-dir of the member, as a user who may read it",
                    path.display()
                ))
            };
            fs::read_dir(path.join("member")).map_err(advice)?;
        }
    }
    if !wal_dir.is_empty() {
        input.wal_dir = Some(wal_dir.into());
    }
    input.progress = |what, bytes| {
        let bar = if bytes == 0 { progress::spinner(what) } else { progress::bytes(what, bytes) };
        Box::new(move |done| bar.add(done))
    };
    let lock = File::open(&input.database).ok();
    if let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
        return Err(failure(format!("{} is in use; stop the member first", input.database.display())));
    }
    Ok((input, lock))
}

/// Gives new files the owner of `old`, so that the member can open what root has written.
fn inherit_owner(path: &Path, old: &fs::Metadata) -> io::Result<()> {
    let own = fs::symlink_metadata(path)?;
    if own.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| inherit_owner(&entry?.path(), old))?;
    }
    if own.uid() == 0 && old.uid() != 0 && rustix::process::geteuid().is_root() {
        lchown(path, Some(old.uid()), Some(old.gid()))
    } else {
        Ok(())
    }
}
