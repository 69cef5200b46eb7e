//! File rotation, for `--enable-log-rotation` and `--audit-log`. A full file is renamed, and a new one is created.

mod cleaner;

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use super::backups::Backups;
use cleaner::Cleaner;

/// Pause before a failed rotation is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The size limit of a file if [`Rotation::max_size_mb`] is 0.
const DEFAULT_SIZE_MB: u64 = 100;
/// Maximum number of symbolic links in a row, as in Linux.
const LINKS_MAX: usize = 40;

/// Limits of a rotation (`--log-rotation-config-json`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// Size in megabytes at which the file is rotated. 0 means 100.
    pub max_size_mb: u64,
    /// Days for which old files are kept. 0 means no limit.
    pub max_age_days: u64,
    /// Number of old files that are kept. 0 means no limit.
    pub max_backups: u64,
}

/// All settings of a rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub limits: Rotation,
    /// Whether rotated files are compressed with gzip.
    pub compress: bool,
    /// Whether the names of rotated files contain the local time instead of UTC.
    pub local_time: bool,
}

/// Who may read the files that are created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Only the user of the process. The directory must exist.
    Private,
    /// As in etcd: the first file is private, and each later one has the permissions and the owner of its predecessor.
    /// Missing directories are created.
    Inherited,
}

/// Logs a message about a failure with a file.
pub type Report = fn(String, &Path, &io::Error);

/// The current file and its size.
pub struct RotatingFile {
    file: File,
    written: u64,
    /// The path of the file, and its rotated predecessors. `None` if it is never rotated; see [`regular_file`].
    place: Option<Box<(PathBuf, Backups)>>,
    settings: Settings,
    access: Access,
    /// Time of the last rotation, if it has failed.
    failed_at: Option<Instant>,
    cleaner: Cleaner,
    /// Name of the log in messages.
    name: &'static str,
    report: Report,
}

impl RotatingFile {
    /// Opens the file for appending. Creates it if it does not exist.
    pub fn open(
        path: &Path,
        name: &'static str,
        settings: &Settings,
        access: Access,
        report: Report,
    ) -> io::Result<RotatingFile> {
        let file = append_to(path, access, None)?;
        let written = file.metadata()?.len();
        let place = regular_file(path).map(|path| {
            let backups = Backups::new(&path, settings.local_time);
            Box::new((path, backups))
        });
        let settings = settings.clone();
        let cleaner = Cleaner::idle();
        Ok(RotatingFile { file, written, place, settings, access, failed_at: None, cleaner, name, report })
    }

    /// Starts to remove and compress rotated files according to the settings.
    pub fn start_cleaner(&mut self) -> io::Result<()> {
        let Some(backups) = self.backups().cloned() else { return Ok(()) };
        let name = self.name;
        let report = self.report;
        self.cleaner = Cleaner::start(backups, self.settings.clone(), move |path, error| {
            report(format!("failed to remove or compress a rotated file of the {name}"), path, error);
        })?;
        Ok(())
    }

    /// Returns the rotated files, or `None` if the file is never rotated.
    pub fn backups(&self) -> Option<&Backups> {
        self.place.as_deref().map(|(_, backups)| backups)
    }

    /// Returns the file to which the next `len` bytes must be written. Rotates first if the current file is full.
    pub fn file_for_write(&mut self, len: usize, now: SystemTime) -> &File {
        if self.is_full(len) {
            self.rotate(now);
        }
        self.count(len);
        &self.file
    }

    /// Whether the file must be rotated before `len` more bytes are written. After a failed rotation, the file grows
    /// beyond the limit until the next attempt is due.
    pub fn is_full(&self, len: usize) -> bool {
        let limit_mb = if self.settings.limits.max_size_mb == 0 {
            DEFAULT_SIZE_MB
        } else {
            self.settings.limits.max_size_mb
        };
        self.written > 0
            && self.written + len as u64 > limit_mb.saturating_mul(1024 * 1024)
            && self.place.is_some()
            && self.failed_at.is_none_or(|failed_at| failed_at.elapsed() >= RETRY_PAUSE)
    }

    /// Returns the current file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Counts bytes that the caller has written.
    pub fn count(&mut self, len: usize) {
        self.written += len as u64;
    }

    /// Renames the current file to a name with the time `now`, and creates a new one. Returns the renamed file, or
    /// `None` if the current file stays in use. Of consecutive failures, the first is reported.
    pub fn rotate(&mut self, now: SystemTime) -> Option<File> {
        let (path, backups) = self.place.as_deref()?;
        match replace(path, &backups.unused_path(now), self.access) {
            Ok(file) => {
                self.written = 0;
                self.failed_at = None;
                self.cleaner.wake();
                Some(std::mem::replace(&mut self.file, file))
            }
            Err(error) => {
                let is_first_failure = self.failed_at.is_none();
                self.failed_at = Some(Instant::now());
                if is_first_failure {
                    let message =
                        format!("failed to rotate the {}; continuing with the current file", self.name);
                    (self.report)(message, path, &error);
                }
                None
            }
        }
    }
}

/// Returns the regular file to which `path` leads through symbolic links. Returns `None` for pipes, devices and file
/// descriptors such as `/dev/stdout`, which belong to another program and must not be renamed.
pub fn regular_file(path: &Path) -> Option<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let dir = fs::canonicalize(disk::parent(&path)).ok()?;
        if dir.starts_with("/proc") || dir == Path::new("/dev/fd") {
            return None;
        }
        match fs::read_link(&path) {
            Ok(target) => path = dir.join(target),
            Err(_) => return path.is_file().then_some(path),
        }
    }
    None
}

/// Renames the file at `path` to `backup`, and returns a new file at `path`.
fn replace(path: &Path, backup: &Path, access: Access) -> io::Result<File> {
    let previous = match fs::metadata(path) {
        Ok(previous) => previous,
        // Another program has removed or renamed the file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return append_to(path, access, None),
        Err(error) => return Err(error),
    };
    fs::rename(path, backup)?;
    // The old file stays in use after a failure, so the cleaner must not find it among the rotated ones.
    append_to(path, access, Some(&previous)).inspect_err(|_| drop(fs::rename(backup, path)))
}

fn append_to(path: &Path, access: Access, previous: Option<&Metadata>) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true);
    match (access, previous) {
        (Access::Inherited, Some(previous)) => return create_like(&mut options, path, previous),
        (Access::Inherited, None) => {
            DirBuilder::new().recursive(true).mode(0o755).create(disk::parent(path))?
        }
        (Access::Private, _) => {}
    }
    options.create(true).mode(0o600).open(path)
}

/// Creates a file with the permissions and the owner of `model`.
fn create_like(options: &mut OpenOptions, path: &Path, model: &Metadata) -> io::Result<File> {
    let file = options.create(true).mode(model.mode() & 0o777).open(path)?;
    // Only a privileged process may give a file to another user. Otherwise the file is still better than no log.
    let _ = fchown(&file, Some(model.uid()), Some(model.gid()));
    Ok(file)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::{PermissionsExt as _, symlink};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::UNIX_EPOCH;

    use super::*;

    const FULL_BYTES: usize = 1 << 20;

    fn open_with(path: &Path, max_backups: u64, access: Access, report: Report) -> RotatingFile {
        let limits = Rotation { max_size_mb: 1, max_age_days: 0, max_backups };
        let settings = Settings { limits, compress: false, local_time: false };
        let mut file = RotatingFile::open(path, "log", &settings, access, report).unwrap();
        file.start_cleaner().unwrap();
        file
    }

    fn open(path: &Path, max_backups: u64, access: Access) -> RotatingFile {
        open_with(path, max_backups, access, |message, _, error| panic!("{message}: {error}"))
    }

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().mode() & 0o777
    }

    #[test]
    fn full_files_are_rotated_and_only_the_newest_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = open(&dir.path().join("etcd.log"), 2, Access::Inherited);
        let chunk = "x".repeat(600 * 1024);
        for n in 0..5 {
            let mut current = file.file_for_write(chunk.len(), UNIX_EPOCH + Duration::from_secs(n));
            current.write_all(chunk.as_bytes()).unwrap();
        }
        drop(file);
        let backup = |n| format!("etcd-1970-01-01T00-00-0{n}.000.log");
        assert_eq!(names(dir.path()), [backup(3), backup(4), "etcd.log".into()]);
    }

    #[test]
    fn files_rotated_within_a_millisecond_have_different_names() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = open(&dir.path().join("etcd.log"), 0, Access::Inherited);
        (0..3).for_each(|_| drop(file.rotate(UNIX_EPOCH).unwrap()));
        assert_eq!(names(dir.path())[..3], [0, 1, 2].map(|n| format!("etcd-1970-01-01T00-00-00.00{n}.log")));
    }

    #[test]
    fn missing_directories_are_created_at_the_start_and_at_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b/etcd.log");
        let mut file = open(&path, 0, Access::Inherited);
        assert_eq!(mode(&path), 0o600);
        file.count(FULL_BYTES);
        fs::remove_dir_all(dir.path().join("a")).unwrap();
        file.file_for_write(5, UNIX_EPOCH).write_all(b"line\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "line\n");
    }

    #[test]
    fn new_file_inherits_permissions_and_owner_unless_it_is_private() {
        for access in [Access::Inherited, Access::Private] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("etcd.log");
            let mut file = open(&path, 0, access);
            let owner = || path.metadata().map(|metadata| (metadata.uid(), metadata.gid())).unwrap();
            let own = owner();
            // The mode has only bits that no umask removes. The owner only changes if the test runs as root.
            fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
            let _ = fchown(file.file(), Some(1234), Some(5678));
            let expected = if access == Access::Inherited { (0o700, owner()) } else { (0o600, own) };
            file.rotate(UNIX_EPOCH).unwrap();
            assert_eq!((mode(&path), owner()), expected);
        }
    }

    #[test]
    fn target_of_a_link_is_rotated() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        symlink("etcd.log", &link).unwrap();
        let mut file = open(&link, 0, Access::Private);
        file.count(FULL_BYTES);
        file.file_for_write(5, UNIX_EPOCH).write_all(b"line\n").unwrap();
        assert_eq!(names(dir.path()), ["etcd-1970-01-01T00-00-00.000.log", "etcd.log", "link"]);
        assert_eq!(fs::read_to_string(&link).unwrap(), "line\n");
    }

    #[test]
    fn devices_and_file_descriptors_are_never_rotated() {
        let redirected = tempfile::NamedTempFile::new().unwrap();
        for target in ["/dev/null".to_owned(), format!("/dev/fd/{}", redirected.as_raw_fd())] {
            let dir = tempfile::tempdir().unwrap();
            let link = dir.path().join("stdout");
            symlink(&target, &link).unwrap();
            let mut file = open(&link, 1, Access::Inherited);
            file.count(FULL_BYTES);
            assert!(file.backups().is_none() && !file.is_full(1), "{target}");
        }
    }

    #[test]
    fn failed_rotation_is_reported_once_and_repeated_after_a_pause() {
        static REPORTS: AtomicUsize = AtomicUsize::new(0);
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path().join("logs");
        fs::create_dir(&logs).unwrap();
        let mut file = open_with(&logs.join("audit.log"), 0, Access::Private, |_, _, _| {
            REPORTS.fetch_add(1, Ordering::Relaxed);
        });
        file.count(FULL_BYTES);
        fs::remove_dir_all(&logs).unwrap();
        let start = Instant::now();
        assert!(file.rotate(UNIX_EPOCH).is_none() && file.rotate(UNIX_EPOCH).is_none());
        assert_eq!(REPORTS.load(Ordering::Relaxed), 1);
        assert!(!file.is_full(1) || start.elapsed() >= RETRY_PAUSE);

        fs::create_dir(&logs).unwrap();
        file.failed_at = file.failed_at.and_then(|failed_at| failed_at.checked_sub(RETRY_PAUSE));
        file.file_for_write(5, UNIX_EPOCH).write_all(b"line\n").unwrap();
        assert_eq!(fs::read_to_string(logs.join("audit.log")).unwrap(), "line\n");
    }
}
