//! Objects as files that only their owner can read. A file gets its name when its content is durable.

use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

use backup::Listed;
use bytes::Bytes;
use disk::{Disk, OsDisk};

pub fn create(path: &Path, object: &[u8]) -> io::Result<bool> {
    let dir = disk::parent(path);
    if !dir.exists() {
        disk::create_dir_synced(&OsDisk, dir, 0o700)?;
    }
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(object)?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(path) {
        Ok(_) => OsDisk.sync_dir(dir).map(|()| true),
        Err(failed) if failed.error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(failed) => Err(failed.error),
    }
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

pub fn delete(path: &Path) -> io::Result<()> {
    if_found(fs::remove_file(path)).map(drop)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
