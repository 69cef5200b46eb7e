//! The cheapest durable log: each entry overwrites one block of a file, and is synced.
use std::fs::File;
use std::io::{Result, Seek, Write};
use std::path::Path;

const BLOCK_BYTES: usize = 4096;

/// Aligned for direct I/O.
#[repr(align(4096))]
struct Block([u8; BLOCK_BYTES]);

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
        // A file system without direct I/O refuses this, and the page cache is used.
        #[cfg(target_os = "linux")]
        let _ = nix::fcntl::fcntl(&file, nix::fcntl::FcntlArg::F_SETFL(nix::fcntl::OFlag::O_DIRECT));
        Ok(Log { file, block: Box::new(Block([1; BLOCK_BYTES])) })
    }

    pub fn append(&mut self) -> Result<()> {
        self.file.write_all(&self.block.0)?;
        self.file.sync_data()
    }
}
