//! Objects as files. Only users who may write the directory of the backup can read them. A file gets its name when its
//! content is durable.

use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use backup::Listed;
use bytes::Bytes;
use disk::{Disk, OsDisk};

/// Bits of a file mode.
const STICKY: u32 = 0o1000;
const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;

/// Writes an object durably. Returns false if it exists already.
pub fn create(root: &Path, path: &Path, object: &[u8], is_encrypted: bool) -> io::Result<bool> {
    let dir = disk::parent(path);
    // A missing root is shared like its parent, unless that is a place for everybody, such as /tmp.
    let parent = || fs::metadata(disk::parent(root)).ok().filter(|parent| parent.mode() & STICKY == 0);
    let (model, is_new) = fs::metadata(root).map_or_else(|_| (parent(), true), |root| (Some(root), false));

    if !dir.exists() {
        disk::create_dir_synced(&OsDisk, dir, 0o700)?;
    }
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    if let Some(model) = model.filter(|model| model.mode() & (GROUP_WRITE | OTHERS_WRITE) != 0) {
        let dirs = dir.ancestors().take_while(|dir| dir.starts_with(root) && (is_new || *dir != root));
        for dir in dirs.flat_map(File::open) {
            share(&dir, 0o777, &model, is_encrypted);
        }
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

/// Grants the permissions in `mode` to the group if it may write `model`, and to all users if they may write it and the
/// backup is encrypted. Errors are ignored: the file may belong to another member, or to a file system without modes.
fn share(file: &File, mode: u32, model: &fs::Metadata, is_encrypted: bool) {
    let mask = match model.mode() {
        bits if bits & OTHERS_WRITE != 0 && is_encrypted => 0o777,
        bits if bits & GROUP_WRITE != 0 && fchown(file, None, Some(model.gid())).is_ok() => 0o770,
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

/// Lists the files below `dir`, except temporary and other hidden ones. Enters only the folders of the backup, because
/// others on the same share may be private or huge.
pub fn list(root: &Path, dir: PathBuf, after: &str) -> io::Result<Vec<Listed>> {
    let mut dirs = vec![dir];
    let mut objects = Vec::new();
    while let Some(dir) = dirs.pop() {
        for entry in if_found(fs::read_dir(root.join(&dir)))?.into_iter().flatten() {
            let entry = entry?;

            let name = entry.file_name();
            if name.as_encoded_bytes().starts_with(b".") {
                continue;
            }
            let path = dir.join(name);
            let name = path.display().to_string();
            if entry.file_type()?.is_dir() {
                if backup::is_backup_folder(&name, |object| root.join(object).exists()) {
                    dirs.push(path);
                }
            } else if name.as_str() > after
                && let Some(file) = if_found(entry.metadata())?
            {
                let stamp =
                    BuildHasherDefault::<DefaultHasher>::new().hash_one((file.len(), file.modified().ok()));
                objects.push(Listed { name, stamp, size_bytes: file.len() });
            }
        }
    }
    Ok(objects)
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
    fn listing_enters_only_the_folders_of_the_backup() {
        let root = tempfile::tempdir().unwrap();
        let own = ["000001/bases/a", "000001/log/a", "100000/parts/a", "probe", "timelines/100000"];
        let foreign =
            ["postgres/a", "lost+found/a", "202603/log/a", "000001/log/@eaDir/a", "timelines/old/a"];
        for name in own.iter().chain(&foreign) {
            create(root.path(), &root.path().join(name), b"", false).unwrap();
        }
        let listed = list(root.path(), PathBuf::new(), "").unwrap();
        let mut names = Vec::from_iter(listed.into_iter().map(|object| object.name));
        names.sort();
        assert_eq!(names, own);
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
}
