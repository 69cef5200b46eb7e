//! Objects as files that only those can read who may write the directory of the backup. A file gets its name when its content is durable.

use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use backup::Listed;
use bytes::Bytes;
use disk::{Disk, OsDisk};

pub fn create(root: &Path, path: &Path, object: &[u8], is_encrypted: bool) -> io::Result<bool> {
    let dir = disk::parent(path);
    // A missing root is shared like its parent, unless that is a place for everybody, such as /tmp.
    let parent = || fs::metadata(disk::parent(root)).ok().filter(|parent| parent.mode() & 0o1000 == 0);
    let (model, is_new) = fs::metadata(root).map_or_else(|_| (parent(), true), |root| (Some(root), false));
    if !dir.exists() {
        disk::create_dir_synced(&OsDisk, dir, 0o700)?;
    }
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    if let Some(model) = model.filter(|model| model.mode() & 0o022 != 0) {
        let dirs = dir.ancestors().take_while(|dir| dir.starts_with(root) && (is_new || *dir != root));
        dirs.flat_map(File::open).for_each(|dir| share(&dir, 0o777, &model, is_encrypted));
        share(file.as_file(), 0o644, &model, is_encrypted);
    }
    file.write_all(object)?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(path) {
        Ok(_) => OsDisk.sync_dir(dir).map(|()| true),
        Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(failed) => Err(failed.error),
    }
}

/// Gives the part of `mode` to the group and to others that may write `model`. Errors are ignored: the file may belong to
/// another member, or to a file system without modes.
fn share(file: &File, mode: u32, model: &fs::Metadata, is_encrypted: bool) {
    let mask = match model.mode() {
        bits if bits & 0o002 != 0 && is_encrypted => 0o777,
        bits if bits & 0o020 != 0 && fchown(file, None, Some(model.gid())).is_ok() => 0o770,
        _ => return,
    };
    let _ = file.set_permissions(PermissionsExt::from_mode(mode & mask));
}

pub fn get(path: &Path) -> io::Result<Option<Bytes>> {
    let Some(file) = if_found(File::open(path))? else { return Ok(None) };
    let mut object = Vec::new();
    file.take(crate::OBJECT_BYTES_MAX as u64).read_to_end(&mut object)?;
    Ok(Some(object.into()))
}

/// Lists the files below `dir`, except temporary and other hidden ones.
pub fn list(root: &Path, dir: PathBuf, after: &str) -> io::Result<Vec<Listed>> {
    let (mut dirs, mut objects) = (vec![dir], Vec::new());
    while let Some(dir) = dirs.pop() {
        for entry in if_found(fs::read_dir(root.join(&dir)))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b".") || name == "lost+found" {
                continue;
            }
            let path = dir.join(name);
            let name = path.display().to_string();
            if entry.file_type()?.is_dir() {
                dirs.push(path);
            } else if name.as_str() > after
                && let Some(file) = if_found(entry.metadata())?
            {
                let stamp =
                    BuildHasherDefault::<DefaultHasher>::new().hash_one((file.len(), file.modified().ok()));
                objects.push(Listed { name, stamp });
            }
        }
    }
    Ok(objects)
}

/// Returns the mount point of the file system that has, or would have, `dir`. Only Linux tells.
pub fn mount_point(dir: &Path) -> Option<PathBuf> {
    let dir = dir.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    let table = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").ok()?).into_owned();
    let points = table.lines().filter_map(|line| line.split(' ').nth(4));
    points
        .map(|point| PathBuf::from(point.replace("\\040", " ")))
        .filter(|point| dir.starts_with(point))
        .max()
}

/// Returns the nearest ancestor of a missing `root`, if that is empty and has no file system mounted on it.
pub fn bare_mount_point(root: &Path) -> io::Result<Option<PathBuf>> {
    let Some(ancestor) = root.ancestors().find(|dir| dir.exists()).filter(|dir| *dir != root) else {
        return Ok(None);
    };
    let ancestor = ancestor.canonicalize()?;
    let is_empty = fs::read_dir(&ancestor)?.next().is_none();
    let is_mounted = mount_point(&ancestor).as_ref() == Some(&ancestor);
    Ok((is_empty && !is_mounted).then_some(ancestor))
}

/// Returns a mount point of `/etc/fstab` or systemd that should contain `root`, but has nothing mounted on it.
pub fn missing_mount(root: &Path) -> Option<PathBuf> {
    let mut points = points_of_fstab(&read_text(Path::new("/etc/fstab")));
    for entry in fs::read_dir("/etc/systemd/system").into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "mount") {
            points.extend(point_of_unit(&read_text(&entry.path())));
        }
    }
    let dir = root.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    find_missing_mount(points, &dir, &mount_point(&dir)?)
}

/// A file that cannot be read counts as empty.
fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn points_of_fstab(fstab: &str) -> Vec<PathBuf> {
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#'));
    entries
        .filter_map(|line| line.split_whitespace().nth(1))
        .map(|point| PathBuf::from(point.replace("\\040", " ")))
        .collect()
}

fn point_of_unit(unit: &str) -> Option<PathBuf> {
    let mut settings = unit.lines().filter_map(|line| line.split_once('='));
    settings.find(|(key, _)| key.trim() == "Where").map(|(_, point)| PathBuf::from(point.trim()))
}

/// Returns one of `points` that contains `dir`, and lies below the mount point that has `dir` now.
fn find_missing_mount(points: Vec<PathBuf>, dir: &Path, mounted: &Path) -> Option<PathBuf> {
    points.into_iter().find(|point| dir.starts_with(point) && !mounted.starts_with(point))
}

pub fn delete(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path)).map(drop)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_in_fstab_must_be_mounted() {
        let fstab = "/dev/sda1 / ext4 rw\n#nas:/old /srv nfs rw\nnas:/etcd\t/mnt/backup nfs nofail\n";
        let find = |dir: &str, mounted: &str| {
            find_missing_mount(points_of_fstab(fstab), Path::new(dir), Path::new(mounted))
        };
        assert_eq!(find("/mnt/backup", "/"), Some(PathBuf::from("/mnt/backup")));
        assert_eq!(find("/mnt/backup/etcd", "/"), Some(PathBuf::from("/mnt/backup")));
        assert_eq!(find("/mnt/backup/etcd", "/mnt/backup"), None);
        assert_eq!(find("/srv/etcd", "/"), None);
    }

    #[test]
    fn missing_directory_below_an_empty_one_may_be_unmounted() {
        let mount = tempfile::tempdir().unwrap();
        let root = mount.path().join("etcd");
        assert_eq!(bare_mount_point(&root).unwrap(), Some(mount.path().canonicalize().unwrap()));
        fs::create_dir(&root).unwrap();
        assert_eq!(bare_mount_point(&root).unwrap(), None);
        assert_eq!(bare_mount_point(&mount.path().join("second")).unwrap(), None);
    }

    #[test]
    fn objects_are_shared_with_those_who_may_write_the_backup() {
        for (root_mode, is_encrypted, modes) in [
            (0o755, true, [0o700, 0o600]),
            (0o775, true, [0o770, 0o640]),
            (0o777, true, [0o777, 0o644]),
            (0o777, false, [0o770, 0o640]),
        ] {
            let root = tempfile::tempdir().unwrap();
            fs::set_permissions(&root, PermissionsExt::from_mode(root_mode)).unwrap();
            create(root.path(), &root.path().join("a/b/c"), b"", is_encrypted).unwrap();
            assert_eq!(
                ["a", "a/b/c"].map(|name| root.path().join(name).metadata().unwrap().mode() & 0o777),
                modes
            );
        }
    }

    #[test]
    fn mount_unit_names_its_point() {
        let unit = "[Mount]\nWhat=nas:/etcd\n#Where=/old\nWhere = /mnt/backup\n";
        assert_eq!(point_of_unit(unit), Some(PathBuf::from("/mnt/backup")));
    }
}
