//! File rotation, for `--enable-log-rotation` and `--audit-log`. A full file is renamed, and a new one is created.
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use golang::timestamp;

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

/// The current file and its size.
pub(crate) struct RotatingFile {
    path: PathBuf,
    limits: Rotation,
    /// Permissions of new files.
    mode: u32,
    file: File,
    written: u64,
}

impl RotatingFile {
    /// Opens the file for appending. Creates it with the permissions `mode` if it does not exist.
    pub(crate) fn open(path: &Path, limits: Rotation, mode: u32) -> io::Result<RotatingFile> {
        let file = append_to(path, mode)?;
        let written = file.metadata()?.len();
        Ok(RotatingFile { path: path.into(), limits, mode, file, written })
    }

    /// Returns the file to which the next `len` bytes must be written. Rotates first if the current file is full; if
    /// that fails, the current file grows beyond the limit.
    pub(crate) fn file_for_write(&mut self, len: usize, now: SystemTime) -> &File {
        if self.is_full(len) {
            let _ = self.rotate(now);
        }
        self.count(len);
        &self.file
    }

    /// Whether the file would exceed the limit with `len` more bytes.
    pub(crate) fn is_full(&self, len: usize) -> bool {
        let limit_mb = if self.limits.max_size_mb == 0 { 100 } else { self.limits.max_size_mb };
        let limit = limit_mb.saturating_mul(1024 * 1024);
        self.written > 0 && self.written + len as u64 > limit
    }

    /// Returns the current file.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Counts bytes that the caller has written.
    pub(crate) fn count(&mut self, len: usize) {
        self.written += len as u64;
    }

    /// Renames the current file to a name with the time `now`, creates a new one, and removes old files beyond the
    /// limits.
    pub(crate) fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        match fs::rename(&self.path, self.unused_backup_path(now)) {
            // The file is missing if it was deleted, or if the last rotation could not create the new file.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        self.file = append_to(&self.path, self.mode)?;
        self.written = 0;
        // If this fails, the next rotation tries again.
        let _ = self.remove_old(now);
        Ok(())
    }

    /// Returns an unused name for a file that is rotated now.
    fn unused_backup_path(&self, now: SystemTime) -> PathBuf {
        let (stem, ext) = name_parts(&self.path);
        let later = (0..).map(|ms| now + Duration::from_millis(ms));
        let mut names = later.map(|at| self.path.with_file_name(format!("{stem}-{}{ext}", stamp(at))));
        names.find(|name| !name.exists()).unwrap_or_default()
    }

    fn remove_old(&self, now: SystemTime) -> io::Result<()> {
        let (stem, _) = name_parts(&self.path);
        let age = Duration::from_secs(self.limits.max_age_days.saturating_mul(86_400));
        // An age that is too large to subtract from `now` means no limit, like 0.
        let oldest = match now.checked_sub(age) {
            Some(oldest) if !age.is_zero() => format!("{stem}-{}", stamp(oldest)),
            _ => String::new(),
        };
        let keep_max = match self.limits.max_backups {
            0 => usize::MAX,
            n => usize::try_from(n).unwrap_or(usize::MAX),
        };
        for (n, name) in backups(&self.path)?.iter().enumerate() {
            if n >= keep_max || *name < oldest {
                fs::remove_file(self.path.with_file_name(name))?;
            }
        }
        Ok(())
    }
}

/// Returns the names of the rotated files, the newest first.
pub(crate) fn backups(path: &Path) -> io::Result<Vec<String>> {
    let (stem, ext) = name_parts(path);
    let mut names: Vec<String> = fs::read_dir(disk::parent(path))?
        .filter_map(|e| e.ok()?.file_name().into_string().ok())
        .filter(|name| is_backup(name, &stem, &ext))
        .collect();
    names.sort_unstable_by(|a, b| b.cmp(a));
    Ok(names)
}

fn append_to(path: &Path, mode: u32) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(mode).open(path)
}

fn name_parts(path: &Path) -> (String, String) {
    let part = |p: Option<&std::ffi::OsStr>| p.unwrap_or_default().to_string_lossy().into_owned();
    let ext = path.extension().map(|e| format!(".{}", e.to_string_lossy())).unwrap_or_default();
    (part(path.file_stem()), ext)
}

/// Whether a name has the form `<stem>-2026-11-22T03-04-05.678<ext>`.
fn is_backup(name: &str, stem: &str, ext: &str) -> bool {
    name.strip_prefix(stem)
        .and_then(|rest| rest.strip_prefix('-'))
        .and_then(|rest| rest.strip_suffix(ext))
        .is_some_and(|s| s.len() == 23 && s.bytes().all(|b| b.is_ascii_digit() || b"-T.".contains(&b)))
}

/// Formats a time as `2026-11-22T03-04-05.678`.
fn stamp(at: SystemTime) -> String {
    let at = at.max(UNIX_EPOCH);
    let mut text = timestamp(at).replace(':', "-");
    text.truncate(23);
    text
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn full_files_are_rotated_and_only_the_newest_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        fs::write(dir.path().join("etcd-other.log"), "not ours").unwrap();
        let limits = Rotation { max_size_mb: 1, max_age_days: 0, max_backups: 2 };
        let mut file = RotatingFile::open(&path, limits, 0o666).unwrap();
        let chunk = "x".repeat(600 * 1024);
        for n in 0..5 {
            let mut current = file.file_for_write(chunk.len(), UNIX_EPOCH + Duration::from_secs(n));
            current.write_all(chunk.as_bytes()).unwrap();
        }
        let mut names: Vec<_> = fs::read_dir(dir.path())
            .unwrap()
            .map(|e| e.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        let backup = |n| format!("etcd-1970-01-01T00-00-0{n}.000.log");
        assert_eq!(names, [backup(3), backup(4), "etcd-other.log".into(), "etcd.log".into()]);
    }

    #[test]
    fn files_older_than_the_maximum_age_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let limits = Rotation { max_size_mb: 1, max_age_days: 2, max_backups: 0 };
        let mut file = RotatingFile::open(&path, limits, 0o600).unwrap();
        for day in 0..5 {
            file.rotate(UNIX_EPOCH + Duration::from_secs(day * 86_400)).unwrap();
        }
        let names = [5, 4, 3].map(|day| format!("audit-1970-01-0{day}T00-00-00.000.log"));
        assert_eq!(backups(&path).unwrap(), names);
    }

    #[test]
    fn files_rotated_within_a_millisecond_have_different_names() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let limits = Rotation { max_size_mb: 1, max_age_days: 0, max_backups: 0 };
        let mut file = RotatingFile::open(&path, limits, 0o666).unwrap();
        (0..3).for_each(|_| file.rotate(UNIX_EPOCH).unwrap());
        let names = [2, 1, 0].map(|n| format!("etcd-1970-01-01T00-00-00.00{n}.log"));
        assert_eq!(backups(&path).unwrap(), names);
    }

    #[test]
    fn removed_file_is_created_again_at_the_next_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("etcd.log");
        let limits = Rotation { max_size_mb: 1, max_age_days: 0, max_backups: 0 };
        let mut file = RotatingFile::open(&path, limits, 0o666).unwrap();
        file.file_for_write(1 << 20, UNIX_EPOCH);
        fs::remove_file(&path).unwrap();
        file.file_for_write(5, UNIX_EPOCH).write_all(b"line\n").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "line\n");
    }
}
