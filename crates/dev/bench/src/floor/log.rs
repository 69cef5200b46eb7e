//! The cheapest durable log: each entry overwrites one block of a file, and is synced.
use std::fs::File;
use std::io::{Result, Seek, Write};
use std::path::Path;

pub const BLOCK_BYTES: usize = 4096;

/// Aligned for direct I/O.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

/// Turns on direct I/O, if the file system supports it.
#[cfg(target_os = "linux")]
pub fn bypass_page_cache(file: &File) {
    let _ = nix::fcntl::fcntl(file, nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::O_DIRECT));
}

#[cfg(not(target_os = "linux"))]
pub fn bypass_page_cache(_: &File) {}

pub struct Log {
    file: File,
    block: Box<Block>,
}

impl Log {
    /// Writes the space for all entries in advance, so that their syncs need no metadata.
    pub fn create(dir: &Path, entries: u64) -> Result<Log> {
        let mut file = tempfile::tempfile_in(dir)?;
        file.write_all(&vec![0; entries as usize * BLOCK_BYTES])?;
        crate::files::evict(&file)?;
        file.rewind()?;
        bypass_page_cache(&file);
        Ok(Log { file, block: Box::new(Block([1; BLOCK_BYTES])) })
    }

    pub fn append(&mut self) -> Result<()> {
        self.file.write_all(&self.block.0)?;
        self.file.sync_data()
    }
}
