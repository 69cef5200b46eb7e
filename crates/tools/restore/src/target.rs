//! The directories to create: their final and temporary names, and the renaming from one to the other.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf, absolute};

use disk::{Disk, OsDisk};

use crate::Error;

/// Suffix of temporary names.
const TEMPORARY: &str = ".restoring";
/// The file in the temporary `member` that identifies the files of a separate log, once they get their final names.
const LOG_FILES: &str = "log-files";
/// The directory in the root of a new ext4 file system.
const LOST_AND_FOUND: &str = "lost+found";

/// The data directory and the WAL directory of a restore.
pub struct Target {
    data_dir: PathBuf,
    pub wal_dir: PathBuf,
    /// Whether the WAL directory existed before. Its files are then moved into it one by one.
    has_wal_dir: bool,
    /// Path of the WAL directory relative to the directory `member`, or `None` if it is outside.
    wal_in_member: Option<PathBuf>,
    /// The directories above the temporary ones that did not exist before, each before its parent.
    pub missing_parents: Vec<PathBuf>,
}

impl Target {
    /// Checks the directories without changing them.
    pub fn new(data_dir: &Path, separate_wal_dir: Option<&Path>) -> Result<Target, Error> {
        let wal_dir = match separate_wal_dir {
            None => wal_dir(data_dir),
            // Without a slash at the end, so that suffixes can be added.
            Some(dir) => dir.components().collect(),
        };
        let real_member = resolve(&member_dir(data_dir))?;
        let real_wal = resolve(&wal_dir)?;
        let missing = [disk::parent(&real_member), disk::parent(&real_wal)].into_iter();
        let missing = missing.flat_map(|dir| dir.ancestors().take_while(|dir| !OsDisk.exists(dir)));
        let mut missing_parents: Vec<PathBuf> =
            missing.filter(|dir| !dir.starts_with(&real_member)).map(Path::to_owned).collect();
        missing_parents.sort_by(|left, right| right.cmp(left));

        let target = Target {
            data_dir: data_dir.to_owned(),
            has_wal_dir: OsDisk.exists(&wal_dir),
            wal_dir,
            wal_in_member: real_wal.strip_prefix(&real_member).ok().map(Path::to_owned),
            missing_parents,
        };
        target.check()?;
        Ok(target)
    }

    /// The data directory must be unused or missing. The WAL directory must be missing, or the root of an unused file
    /// system.
    fn check(&self) -> Result<(), Error> {
        let data_dir = self.data_dir.display().to_string();
        let wal_dir = self.wal_dir.display().to_string();
        // Leftovers of a killed restore are replaced, and the WAL directory may be mounted in the data directory.
        let own = self
            .temporary_dirs()
            .into_iter()
            .chain(self.wal_in_member.is_none().then(|| self.wal_dir.clone()));
        let own = own.map(|dir| resolve(&dir)).collect::<Result<Vec<PathBuf>, Error>>()?;
        let is_unused = |dir: &Path| {
            let is_ignored = |name: &String| {
                let path = dir.join(name);
                (name == LOST_AND_FOUND && path.is_dir())
                    || resolve(&path).is_ok_and(|path| own.contains(&path))
            };
            OsDisk.list(dir).is_ok_and(|names| names.iter().all(is_ignored))
        };

        if OsDisk.exists(&self.data_dir) && !is_unused(&self.data_dir) {
            return Err(Error::NotEmpty(data_dir.to_string()));
        }
        if self.has_wal_dir && !(is_file_system_root(&self.wal_dir) && is_unused(&self.wal_dir)) {
            let text = format!("wal-dir {} exists", golang::quote(wal_dir));
            return Err(Error::Target(text));
        }
        if resolve(&snap_dir(&self.data_dir))?.starts_with(resolve(&self.wal_dir)?) {
            let text = format!("wal-dir {} contains the database", golang::quote(wal_dir));
            return Err(Error::Target(text));
        }
        Ok(())
    }

    /// Temporary name of the directory `member`.
    pub fn temporary_member(&self) -> PathBuf {
        temporary_path(&member_dir(&self.data_dir))
    }

    /// Directory for the temporary WAL directory if that is not in `member`. It is on the file system of the final one.
    fn temporary_wal_parent(&self) -> PathBuf {
        temporary_path(&if self.has_wal_dir { self.wal_dir.join("wal") } else { self.wal_dir.clone() })
    }

    /// Directories with all temporary files.
    pub fn temporary_dirs(&self) -> Vec<PathBuf> {
        let wal = self.wal_in_member.is_none().then(|| self.temporary_wal_parent());
        [self.temporary_member()].into_iter().chain(wal).collect()
    }

    /// Temporary name of the WAL directory. It is inside the temporary `member` if the final one is inside `member`.
    pub fn temporary_wal(&self) -> PathBuf {
        match &self.wal_in_member {
            Some(path) => self.temporary_member().join(path),
            None => self.temporary_wal_parent().join("wal"),
        }
    }

    /// Renames the files to their final names. The directory `member` comes last, because no member starts without it.
    pub fn publish(&self) -> Result<(), Error> {
        let member = member_dir(&self.data_dir);
        if self.wal_in_member.is_some() {
            return rename(&self.temporary_member(), &member);
        }

        let wal = self.temporary_wal();
        let moves = if self.has_wal_dir {
            let names = OsDisk.list(&wal).map_err(|error| Error::file("open", &wal, error))?;
            names.iter().map(|name| (wal.join(name), self.wal_dir.join(name))).collect()
        } else {
            vec![(wal, self.wal_dir.clone())]
        };

        let list = self.temporary_member().join(LOG_FILES);
        let listed = identify_files(&self.temporary_wal())
            .and_then(|files| fs::write(&list, String::from_iter(files.into_iter().map(|(_, line)| line))));
        listed.map_err(|error| Error::file("write", &list, error))?;

        let moved = moves.iter().try_for_each(|(from, to)| rename(from, to));
        let renamed = moved.and_then(|()| rename(&self.temporary_member(), &member));
        if renamed.is_err() && OsDisk.exists(&self.temporary_member()) {
            // Moves the log back, so that it is discarded with the other temporary files.
            for (from, to) in moves.iter().filter(|(from, _)| !OsDisk.exists(from)) {
                let _ = OsDisk.rename(to, from);
            }
        }
        let _ = OsDisk.remove_dir_all(&self.temporary_wal_parent());
        let _ = fs::remove_file(member.join(LOG_FILES));
        renamed
    }
}

/// Removes the separate log of a restore that was killed between its renames, unless anything has changed that log.
pub fn withdraw_log(data_dir: &Path, wal_dir: &Path) -> std::io::Result<()> {
    let temporary = temporary_path(&member_dir(data_dir));
    let listed = fs::read_to_string(temporary.join(LOG_FILES))?;
    let lock = fs::File::open(&temporary)?;
    lock.try_lock()?;
    let files = identify_files(wal_dir)?;
    if files.iter().all(|(_, line)| listed.contains(line)) {
        files.iter().try_for_each(|(path, _)| fs::remove_file(path))?;
        // This fails for a mount point, which may exist.
        fs::remove_dir(wal_dir)?;
    }
    Ok(())
}

/// Returns each file of a directory with a line that a write changes, and a rename does not.
fn identify_files(dir: &Path) -> std::io::Result<Vec<(PathBuf, String)>> {
    let paths = OsDisk.list(dir)?.into_iter().map(|name| dir.join(name)).filter(|path| path.is_file());
    let identify = |path: PathBuf| {
        let file = fs::metadata(&path)?;
        Ok((path, format!("inode {} written {}.{:09}\n", file.ino(), file.mtime(), file.mtime_nsec())))
    };
    paths.map(identify).collect()
}

fn rename(from: &Path, to: &Path) -> Result<(), Error> {
    let renamed = OsDisk.rename(from, to).and_then(|()| OsDisk.sync_dir(disk::parent(to)));
    renamed.map_err(|error| Error::file("rename", to, error))
}

/// Returns the default directory of the WAL.
pub fn wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/wal")
}

/// Returns the directory of `db` and the `.snap` files.
pub fn snap_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member/snap")
}

fn member_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("member")
}

/// Returns whether a directory is on another device than its parent, or has `lost+found`.
fn is_file_system_root(dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    dir.join(LOST_AND_FOUND).is_dir() || device(dir) != device(&dir.join(".."))
}

/// Returns the absolute path without symbolic links and `..`. The last directories may be missing.
fn resolve(path: &Path) -> Result<PathBuf, Error> {
    let mut resolved = PathBuf::new();
    for component in absolute(path).map_err(Error::Path)?.components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
        if let Ok(real) = resolved.canonicalize() {
            resolved = real;
        }
    }
    Ok(resolved)
}

fn temporary_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(TEMPORARY);
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_of_a_killed_restore_is_withdrawn_and_no_other() {
        for is_own in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let (data, wal) = (dir.path().join("data"), dir.path().join("wal"));
            let target = Target::new(&data, Some(&wal)).unwrap();
            fs::create_dir_all(target.temporary_member()).unwrap();
            fs::create_dir(&wal).unwrap();
            fs::write(wal.join("0.wal"), "restored").unwrap();
            fs::write(target.temporary_member().join(LOG_FILES), &identify_files(&wal).unwrap()[0].1)
                .unwrap();
            if !is_own {
                fs::write(wal.join("1.wal"), "of a member").unwrap();
            }
            withdraw_log(&data, &wal).unwrap();
            assert_eq!(Target::new(&data, Some(&wal)).is_ok(), is_own);
            assert_eq!(wal.join("0.wal").exists(), !is_own);
        }
    }
}
