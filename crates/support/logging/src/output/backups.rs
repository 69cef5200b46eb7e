//! Names of rotated files. As in etcd, `etcd.log` becomes `etcd-2026-11-22T03-04-05.678.log`, and `.gz` is appended when
//! that file is compressed.
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use chrono::{DateTime, FixedOffset, Local, NaiveDateTime, Offset, TimeZone, Utc};

/// Suffix of compressed files.
const GZIP_SUFFIX: &str = ".gz";
/// Format of the time in a name.
const STAMP_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const STAMP_BYTES: usize = "2026-11-22T03-04-05.678".len();

/// The rotated files of one log.
#[derive(Clone)]
pub struct Backups {
    dir: PathBuf,
    /// The parts of a name before and after the time.
    prefix: String,
    extension: String,
    /// Returns the offset of the time zone at a time in UTC.
    offset: fn(NaiveDateTime) -> FixedOffset,
}

/// A rotated file.
pub struct Backup {
    pub path: PathBuf,
    /// Time of the rotation, according to the name.
    pub rotated_at: SystemTime,
    pub is_compressed: bool,
}

impl Backups {
    /// Returns the rotated files of the log at `path`. The times in their names are in UTC, unless `local_time` is set.
    pub fn new(path: &Path, local_time: bool) -> Backups {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (stem, extension) = name.split_at(name.rfind('.').unwrap_or(name.len()));
        Backups {
            dir: disk::parent(path).into(),
            prefix: format!("{stem}-"),
            extension: extension.into(),
            offset: if local_time { |at| Local.offset_from_utc_datetime(&at) } else { |_| Utc.fix() },
        }
    }

    /// Returns the directory of the files.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the existing files, the newest first.
    pub fn list(&self) -> io::Result<Vec<Backup>> {
        let backup = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.ok().filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_dir()))?;
            let name = entry.file_name().into_string().ok()?;
            let (stamp, rest) = name.strip_prefix(&self.prefix)?.split_at_checked(STAMP_BYTES)?;
            let is_compressed = match rest.strip_prefix(&self.extension)? {
                "" => false,
                GZIP_SUFFIX => true,
                _ => return None,
            };
            Some(Backup { path: entry.path(), rotated_at: self.parse_stamp(stamp)?, is_compressed })
        };
        let mut backups: Vec<Backup> = fs::read_dir(&self.dir)?.filter_map(backup).collect();
        backups.sort_unstable_by_key(|backup| (Reverse(backup.rotated_at), backup.is_compressed));
        Ok(backups)
    }

    /// Returns an unused path for a file that is rotated at `now`.
    pub(super) fn unused_path(&self, now: SystemTime) -> PathBuf {
        let later = (0..).map(|ms| self.stamp(now + Duration::from_millis(ms)));
        let mut paths = later.map(|stamp| self.dir.join(format!("{}{stamp}{}", self.prefix, self.extension)));
        paths.find(|path| !path.exists() && !compressed_path(path).exists()).unwrap_or_default()
    }

    fn stamp(&self, at: SystemTime) -> String {
        let at = DateTime::<Utc>::from(at).naive_utc();
        (at + (self.offset)(at)).format(STAMP_FORMAT).to_string()
    }

    fn parse_stamp(&self, stamp: &str) -> Option<SystemTime> {
        let local = NaiveDateTime::parse_from_str(stamp, STAMP_FORMAT).ok()?;
        // The parser also accepts blanks and numbers of other lengths, but such files are not rotated logs.
        if local.format(STAMP_FORMAT).to_string() != stamp {
            return None;
        }
        // The offset depends on the time in UTC, which the inner call approximates.
        Some((local - (self.offset)(local - (self.offset)(local))).and_utc().into())
    }
}

/// Returns the path of a rotated file after its compression.
pub(super) fn compressed_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(GZIP_SUFFIX);
    name.into()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn time_is_inserted_before_the_last_dot() {
        let rows = [("a.b.log", "a.b-T.log"), ("etcd", "etcd-T"), (".log", "-T.log")];
        for (name, expected) in rows {
            let path = Backups::new(&Path::new("/nowhere").join(name), false).unused_path(UNIX_EPOCH);
            assert_eq!(path, Path::new("/nowhere").join(expected.replace('T', "1970-01-01T00-00-00.000")));
        }
    }

    #[test]
    fn local_times_follow_daylight_saving_time() {
        let offset = |at: NaiveDateTime| {
            FixedOffset::east_opt(if at.and_utc().timestamp() < 1_774_746_000 { 3600 } else { 7200 }).unwrap()
        };
        let from_unix_ms = |unix_ms| UNIX_EPOCH + Duration::from_millis(unix_ms);
        let backups = Backups { offset, ..Backups::new(Path::new("etcd.log"), false) };
        let rows =
            [(1_774_745_999_250, "2026-03-29T01-59-59.250"), (1_774_746_000_000, "2026-03-29T03-00-00.000")];
        for (unix_ms, stamp) in rows {
            assert_eq!(backups.stamp(from_unix_ms(unix_ms)), stamp);
            assert_eq!(backups.parse_stamp(stamp), Some(from_unix_ms(unix_ms)));
        }
    }

    #[test]
    fn other_files_are_not_listed() {
        let dir = tempfile::tempdir().unwrap();
        let ours = ["etcd-2026-01-02T00-00-00.000.log.gz", "etcd-2026-01-01T00-00-00.000.log"];
        let others = [
            "etcd-other.log",
            "etcd-2026- 1-01T00-00-00.000.log",
            "etcd-2026-13-01T00-00-00.000.log",
            "etcd-2026-01-01T00-00-00.000.log.bak",
            "etcd-audit-2026-01-01T00-00-00.000.log",
        ];
        ours.iter().chain(&others).for_each(|name| fs::write(dir.path().join(name), "").unwrap());
        fs::create_dir(dir.path().join("etcd-2026-01-03T00-00-00.000.log")).unwrap();
        let listed = Backups::new(&dir.path().join("etcd.log"), false).list().unwrap();
        let paths: Vec<_> = listed.into_iter().map(|backup| backup.path).collect();
        assert_eq!(paths, ours.map(|name| dir.path().join(name)));
    }
}
