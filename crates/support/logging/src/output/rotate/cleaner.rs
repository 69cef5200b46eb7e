//! The thread that removes and compresses rotated files: at the start, after each rotation, and when a file expires.
use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::{Settings, create_like};
use crate::output::backups::{Backups, compressed_path};

/// Longest pause of the thread. It limits the delay after a failure, or after the clock was set.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const DAY_S: u64 = 86_400;

/// The handle of the thread. Dropping it waits until all requested work is done.
pub(super) struct Cleaner(Option<(SyncSender<()>, JoinHandle<()>)>);

impl Cleaner {
    /// Starts the thread, unless the settings keep all files as they are. Of consecutive failures, `report` receives the
    /// first.
    pub(super) fn start(
        backups: Backups,
        settings: Settings,
        report: impl Fn(&Path, &io::Error) + Send + 'static,
    ) -> io::Result<Cleaner> {
        if settings.limits.max_age_days == 0 && settings.limits.max_backups == 0 && !settings.compress {
            return Ok(Cleaner::idle());
        }

        let (sender, requests) = mpsc::sync_channel(1);
        let run = move || {
            let mut has_failed = false;
            loop {
                let Pass { pause, failure } = clean(&backups, &settings, SystemTime::now());
                if let Some((path, error)) = failure.as_ref().filter(|_| !has_failed) {
                    report(path, error);
                }
                has_failed = failure.is_some();
                if requests.recv_timeout(pause) == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("log-cleaner".into()).spawn(run)?;
        Ok(Cleaner(Some((sender, thread))))
    }

    /// Returns a handle without a thread.
    pub(super) fn idle() -> Cleaner {
        Cleaner(None)
    }

    /// Requests another pass over the files.
    pub(super) fn wake(&self) {
        if let Some((sender, _)) = &self.0 {
            // If the channel is full, a pass is already requested.
            let _ = sender.try_send(());
        }
    }
}

impl Drop for Cleaner {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            // The panic hook has already logged a panic of the thread.
            let _ = thread.join();
        }
    }
}

/// The result of one pass over the files.
struct Pass {
    /// Time until the next pass is due.
    pause: Duration,
    /// The first failure. The other files are handled in spite of it.
    failure: Option<(PathBuf, io::Error)>,
}

fn clean(backups: &Backups, settings: &Settings, now: SystemTime) -> Pass {
    let mut pass = Pass { pause: PAUSE_MAX, failure: None };
    let mut note = |path: &Path, result: io::Result<()>| match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound && pass.failure.is_none() => {
            pass.failure = Some((path.into(), error));
        }
        _ => {}
    };

    let files = backups.list().unwrap_or_else(|error| {
        note(backups.dir(), Err(error));
        Vec::new()
    });

    let no_limit_if_zero = |limit| if limit == 0 { u64::MAX } else { limit };
    let age_max = Duration::from_secs(no_limit_if_zero(settings.limits.max_age_days).saturating_mul(DAY_S));
    let mut to_compress = Vec::new();
    // A file and its compressed copy count as one. Both exist if the compression was interrupted.
    for (newer, copies) in (0..).zip(files.chunk_by(|a, b| a.rotated_at == b.rotated_at)) {
        for file in copies {
            let time_left = age_max.saturating_sub(now.duration_since(file.rotated_at).unwrap_or_default());
            if time_left.is_zero() || newer >= no_limit_if_zero(settings.limits.max_backups) {
                note(&file.path, fs::remove_file(&file.path));
                continue;
            }
            pass.pause = pass.pause.min(time_left);
            if settings.compress && !file.is_compressed {
                to_compress.push(&file.path);
            }
        }
    }

    // Compression comes last, because it needs the space of the removed files.
    for path in to_compress {
        note(path, compress(path));
    }
    pass
}

/// Replaces a file by a compressed one with the same permissions and owner.
fn compress(path: &Path) -> io::Result<()> {
    let mut source = File::open(path)?;
    let target = compressed_path(path);
    let file = create_like(OpenOptions::new().write(true).truncate(true), &target, &source.metadata()?)?;
    let mut encoder = GzEncoder::new(file, Compression::default());
    match io::copy(&mut source, &mut encoder).and_then(|_| encoder.finish()?.sync_all()) {
        Ok(()) => fs::remove_file(path),
        Err(error) => {
            // If this fails too, the next pass overwrites the incomplete file.
            let _ = fs::remove_file(&target);
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::{Instant, UNIX_EPOCH};

    use super::super::Rotation;
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    fn settings(max_age_days: u64, max_backups: u64, compress: bool) -> Settings {
        Settings {
            limits: Rotation { max_size_mb: 1, max_age_days, max_backups },
            compress,
            local_time: false,
        }
    }

    fn create(backups: &Backups, at: SystemTime) -> PathBuf {
        let path = backups.unused_path(at);
        fs::write(&path, "line\n").unwrap();
        path
    }

    fn paths(backups: &Backups) -> Vec<PathBuf> {
        backups.list().unwrap().into_iter().map(|backup| backup.path).collect()
    }

    #[test]
    fn files_beyond_the_age_or_the_count_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let backups = Backups::new(&dir.path().join("etcd.log"), false);
        let files = [4, 3, 2, 1, 0].map(|day| create(&backups, UNIX_EPOCH + DAY * day));
        let now = UNIX_EPOCH + DAY * 5 - Duration::from_secs(7);
        assert_eq!(clean(&backups, &settings(u64::MAX, 0, false), now).pause, PAUSE_MAX);
        assert_eq!(paths(&backups), files);
        assert_eq!(clean(&backups, &settings(3, 0, false), now).pause, Duration::from_secs(7));
        assert_eq!(paths(&backups), files[..3]);
        clean(&backups, &settings(0, 2, false), now);
        assert_eq!(paths(&backups), files[..2]);
    }

    #[test]
    fn files_are_compressed_also_after_an_interruption() {
        let dir = tempfile::tempdir().unwrap();
        let backups = Backups::new(&dir.path().join("etcd.log"), false);
        let files = [2, 1, 0].map(|day| create(&backups, UNIX_EPOCH + DAY * day));
        fs::write(compressed_path(&files[0]), "incomplete".repeat(100)).unwrap();
        fs::set_permissions(&files[1], fs::Permissions::from_mode(0o400)).unwrap();
        assert!(clean(&backups, &settings(0, 2, true), UNIX_EPOCH).failure.is_none());
        let compressed = paths(&backups);
        assert_eq!(compressed, [compressed_path(&files[0]), compressed_path(&files[1])]);
        assert_eq!(compressed[1].metadata().unwrap().permissions().mode() & 0o777, 0o400);
        for path in compressed {
            let mut text = String::new();
            flate2::read::MultiGzDecoder::new(File::open(path).unwrap()).read_to_string(&mut text).unwrap();
            assert_eq!(text, "line\n");
        }
    }

    #[test]
    fn failure_is_returned_and_other_files_are_still_handled() {
        let dir = tempfile::tempdir().unwrap();
        let backups = Backups::new(&dir.path().join("etcd.log"), false);
        let files = [1, 0].map(|day| create(&backups, UNIX_EPOCH + DAY * day));
        fs::create_dir(compressed_path(&files[0])).unwrap();
        let (failed, _) = clean(&backups, &settings(0, 0, true), UNIX_EPOCH).failure.unwrap();
        assert_eq!(failed, files[0]);
        assert_eq!(paths(&backups), [files[0].clone(), compressed_path(&files[1])]);
    }

    #[test]
    fn file_is_removed_when_it_expires() {
        let dir = tempfile::tempdir().unwrap();
        let backups = Backups::new(&dir.path().join("etcd.log"), false);
        let file = create(&backups, SystemTime::now() - DAY + Duration::from_millis(300));
        let _cleaner = Cleaner::start(backups, settings(1, 0, false), |_, error| panic!("{error}")).unwrap();
        let deadline = Instant::now() + PAUSE_MAX / 2;
        while file.exists() {
            assert!(Instant::now() < deadline, "the file was not removed");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
