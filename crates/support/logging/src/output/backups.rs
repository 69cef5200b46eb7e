//! Names of rotated files. As in etcd, `etcd.log` becomes `etcd-2026-11-22T03-04-05.678.log`, and `.gz` is appended when
//! that file is compressed.
use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, io};

use tz::{TimeZone, UtcDateTime};

/// Suffix of compressed files.
const GZIP_SUFFIX: &str = ".gz";
/// Form of the time in a name, with `0` for each digit.
const STAMP_FORM: &str = "0000-00-00T00-00-00.000";

/// The rotated files of one log.
#[derive(Clone)]
pub struct Backups {
    dir: PathBuf,
    /// The parts of a name before and after the time.
    prefix: String,
    extension: String,
    zone: TimeZone,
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
        let zone = if local_time { local_zone() } else { TimeZone::utc() };
        Backups {
            dir: disk::parent(path).into(),
            prefix: format!("{stem}-"),
            extension: extension.into(),
            zone,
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
            let (stamp, rest) = name.strip_prefix(&self.prefix)?.split_at_checked(STAMP_FORM.len())?;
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

    /// Returns the number of milliseconds by which the time zone is ahead of UTC at the given time.
    fn offset_ms(&self, unix_ms: i64) -> i64 {
        let local = self.zone.find_local_time_type(unix_ms / 1000);
        local.map_or(0, |local| i64::from(local.ut_offset()) * 1000)
    }

    fn stamp(&self, at: SystemTime) -> String {
        let unix_ms =
            i64::try_from(at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()).unwrap_or(0);
        let mut text = golang::timestamp(from_unix_ms(unix_ms + self.offset_ms(unix_ms))).replace(':', "-");
        text.truncate(STAMP_FORM.len());
        text
    }

    fn parse_stamp(&self, stamp: &str) -> Option<SystemTime> {
        if stamp.replace(|c: char| c.is_ascii_digit(), "0") != STAMP_FORM {
            return None;
        }
        let part = |at: usize| stamp[at..at + 2].parse().ok();
        let year = stamp[..4].parse().ok()?;
        let time = UtcDateTime::new(year, part(5)?, part(8)?, part(11)?, part(14)?, part(17)?, 0).ok()?;
        let local_ms = time.unix_time() * 1000 + stamp[20..].parse::<i64>().ok()?;
        // The offset depends on the time in UTC, which the inner call approximates.
        Some(from_unix_ms(local_ms - self.offset_ms(local_ms - self.offset_ms(local_ms))))
    }
}

/// Returns the path of a rotated file after its compression.
pub(super) fn compressed_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(GZIP_SUFFIX);
    name.into()
}

fn from_unix_ms(unix_ms: i64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(u64::try_from(unix_ms).unwrap_or(0))
}

/// Returns the zone in `TZ`, or else that of the system. As in Go, a zone that cannot be read is UTC.
fn local_zone() -> TimeZone {
    let zone = std::env::var("TZ").map_or_else(|_| TimeZone::local(), |name| TimeZone::from_posix_tz(&name));
    zone.unwrap_or_else(|_| TimeZone::utc())
}

#[cfg(test)]
mod tests {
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
        let zone = TimeZone::from_posix_tz("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let backups = Backups { zone, ..Backups::new(Path::new("etcd.log"), false) };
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
