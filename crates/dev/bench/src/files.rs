//! The files of a run: their space on the disk and in the page cache.
use std::fs::File;
use std::io::Result;
use std::path::{Path, PathBuf};

/// Returns the regular files below a directory.
pub fn below(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        match entry.file_type()? {
            kind if kind.is_dir() => files.extend(below(&entry.path())?),
            kind if kind.is_file() => files.push(entry.path()),
            _ => {}
        }
    }
    Ok(files)
}

/// Syncs a file, and removes it from the page cache. No process may have it mapped.
pub fn evict(file: &File) -> Result<()> {
    file.sync_all()?;
    #[cfg(target_os = "linux")]
    nix::fcntl::posix_fadvise(file, 0, 0, nix::fcntl::PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
    Ok(())
}

pub fn free_bytes(dir: &Path) -> Result<u64> {
    let disk = nix::sys::statvfs::statvfs(dir)?;
    Ok((u128::from(disk.blocks_available()) * u128::from(disk.fragment_size())) as u64)
}
