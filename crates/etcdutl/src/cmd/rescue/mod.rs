//! The commands that bring back a cluster that is down.
mod exchange;
mod newest;
mod others;
pub mod recover;
pub mod salvage;

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ::salvage::Input;
use cli::failure::{Failure, code};
use terminal::progress;

/// A supervised member that cannot start holds its database only for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_secs(3);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the argument, or else the data directory of `--config-file`.
fn source(args: &[bytes::Bytes], settings: &offline::settings::MemberSettings) -> Option<PathBuf> {
    match args {
        [] => settings.data_dir().map(PathBuf::from),
        [path] => Some(crate::file::path(path)),
        _ => None,
    }
}

fn failure(error: impl std::fmt::Display) -> Failure {
    Failure::new(code::GENERAL, error.to_string())
}

fn warn_of_contested_entry(dir: &Path) {
    let database = replica::Database::new(
        Arc::new(disk::OsDisk),
        crate::file::snap_dir(dir),
        backend::Options::default(),
    );
    if let Ok(Some(index)) = database.last_contested() {
        eprintln!(
            "Warning: the member has stopped at entry {index}, which only an older Go etcd executes. Unless the member has \
             run since, the result lacks this write. See docs/switching.md#stricter-permissions."
        );
    }
}

/// Describes a data directory or a file, and keeps a member from starting on it while the returned file is open.
fn open(path: &Path, wal_dir: &str) -> Result<(Input, Option<File>), Failure> {
    let mut input = Input::of_dir(Arc::new(disk::OsDisk), path);
    match fs::metadata(path) {
        Err(error) => {
            return Err(failure(format!("{}: {error}; check the path and your permissions", path.display())));
        }
        Ok(found) if found.is_file() => {
            input.database = path.into();
            input.wal_dir = None;
        }
        Ok(_) => {
            let advice = |error| {
                failure(format!(
                    "{}/member: {error}; name the --data-dir of the member, as a user who may read it",
                    path.display()
                ))
            };
            fs::read_dir(path.join("member")).map_err(advice)?;
            warn_of_contested_entry(path);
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
    let start = Instant::now();
    while let Some(Err(TryLockError::WouldBlock)) = lock.as_ref().map(File::try_lock) {
        if start.elapsed() > LOCK_TIMEOUT {
            return Err(failure(format!("{} is in use; stop the member first", input.database.display())));
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Ok((input, lock))
}
