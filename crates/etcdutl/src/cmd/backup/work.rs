//! The temporary files and the progress bars of a replay.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cli::failure::{Failure, code};
use cli::printable;
use disk::OsDisk;
use pitr::{Event, Scratch};
use tempfile::TempDir;
use terminal::progress::{self, Progress};

/// Creates a directory in `parent` that is removed when it is dropped or the process is interrupted.
pub fn temporary_dir(parent: &Path) -> Result<TempDir, Failure> {
    let dir = tempfile::Builder::new().prefix(".etcdutl-backup-").tempdir_in(parent);
    let dir =
        dir.map_err(|error| Failure::new(code::GENERAL, format!("{error}; choose a writable directory")))?;
    let path = dir.path().to_owned();
    offline::cmd::restore::cancel_on_signal(move || drop(std::fs::remove_dir_all(path)))?;
    Ok(dir)
}

/// Returns the settings for a replay into `path`. It does not sync, because an interrupted replay is discarded.
pub fn scratch(path: PathBuf) -> Scratch {
    Scratch {
        disk: Arc::new(OsDisk),
        path,
        options: backend::Options { unsafe_no_sync: true, ..Default::default() },
    }
}

/// Returns an observer that shows the progress of a replay.
pub fn progress() -> impl FnMut(Event<'_>) {
    let mut bar: Option<Progress> = None;
    move |event| match event {
        Event::Downloading(bytes) => bar = Some(progress::bytes("downloading", bytes)),
        Event::Replaying(entries) => bar = Some(progress::steps("replaying", entries)),
        Event::Scanning(objects) => bar = Some(progress::steps("reading times", objects)),
        Event::ClockJumped => {
            bar = None;
            eprintln!(
                "Warning: the clock of a member has jumped, so this time is uncertain; check with 'etcdutl backup log'"
            );
        }
        Event::Diverged(mark, revision) => {
            bar = None;
            eprintln!(
                "Warning: the backup lists revision {} at index {}, but its entries lead to revision {revision}, so writes \
                 may be missing; if the cluster still runs, save a snapshot",
                mark.revision, mark.index
            );
        }
        Event::Advanced(done) => bar.iter().for_each(|bar| bar.add(done)),
        Event::SkippedBase(error) => {
            bar = None;
            eprintln!("Warning: {}; trying another base", printable(&error.to_string()));
        }
        Event::Comparing(number) => {
            bar = None;
            eprintln!(
                "Checking base {number} against the older log; 'etcdutl backup restore --base={number}' skips this"
            );
        }
        Event::SkippedComparison(error, number) => {
            bar = None;
            eprintln!(
                "Warning: base {number} is restored without that check, which 'etcdutl backup verify' makes in TMPDIR: {}",
                printable(&error.to_string())
            );
        }
        Event::ReplacedBase(error, number) => {
            bar = None;
            eprintln!("Warning: {}; using base {number} and its log instead", printable(&error.to_string()));
        }
        Event::KeptBase(error) => {
            bar = None;
            eprintln!(
                "Warning: {}; no older base replaces it, so run 'etcdutl check' on the result",
                printable(&error.to_string())
            );
        }
        Event::Changed(..) => {}
    }
}
