//! Direct I/O for files that are written sequentially and synced after every write, like WAL segments.
//!
//! With the page cache, even a small write causes a whole folio of several pages to be written. If the write reaches
//! blocks that were never written, the next sync also has to commit the journal of the file system, which includes
//! unrelated changes. Direct I/O writes only the changed sectors. A small write that reaches new blocks also fills the
//! following blocks with zeros, so that later writes find them initialised.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Maximum size of one write. A small write fits together with its zeros.
const CHUNK: usize = PREFILL + SMALL_WRITE_BYTES;
/// Writes up to this size that reach new blocks are extended with zeros to the next multiple of `PREFILL`.
const SMALL_WRITE_BYTES: usize = 16 * 1024;
const PREFILL: usize = 512 * 1024;
/// Alignment of writes in memory and in the file. Many disks accept 512 bytes, but must then read and rewrite a physical
/// sector of this size, and virtual disks often do not say so.
const ALIGNMENT: usize = 4096;

/// A second handle to a file, opened with `O_DIRECT` for writing.
pub(crate) struct Direct {
    file: fs::File,
    /// Write buffer that begins with the last, partially filled sector. Allocated at the first write.
    buffer: Vec<u8>,
    /// Offset of the first aligned byte in the buffer.
    start: usize,
    /// End of the last write, if known.
    end: Option<u64>,
    /// End of the blocks that were written.
    written: u64,
    /// Whether direct I/O has failed although the file system had reported support for it.
    unsupported: bool,
}

impl Direct {
    /// Opens the file for direct I/O. Returns `None` if the file system does not support it or does not report the
    /// required alignment.
    pub(crate) fn open(path: &Path) -> Option<Direct> {
        let (file, sector, memory) = crate::system::open_direct(path)?;
        let usable = sector.is_power_of_two()
            && (512..=ALIGNMENT).contains(&sector)
            && (1..=ALIGNMENT).contains(&memory);
        usable.then_some(Direct {
            file,
            buffer: Vec::new(),
            start: 0,
            end: None,
            written: 0,
            unsupported: false,
        })
    }

    /// Must be called after the file was changed through another handle.
    pub(crate) fn invalidate(&mut self) {
        self.end = None;
    }

    /// Writes `buf` at `offset`. The rest of the last sector is filled with zeros, possibly followed by more zeros.
    /// Returns false without writing if the file would become longer than `len` or if direct I/O is not supported; the
    /// caller then has to use the page cache. `cached` is the handle of the same file without direct I/O.
    pub(crate) fn write(&mut self, cached: &fs::File, buf: &[u8], offset: u64, len: u64) -> io::Result<bool> {
        let sector = ALIGNMENT as u64;
        let fits = (offset + buf.len() as u64).next_multiple_of(sector) <= len;
        // If the write fails, the end of the last write is unknown.
        let continues_last_write = self.end.take() == Some(offset);
        if !fits || self.unsupported {
            return Ok(false);
        }

        if !continues_last_write {
            self.load(cached, offset)?;
        }
        match self.write_chunks(buf, offset, len / sector * sector) {
            Ok(end) => {
                self.end = Some(end);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                self.unsupported = true;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the bytes of the sector that precede `offset` into the buffer.
    fn load(&mut self, cached: &fs::File, offset: u64) -> io::Result<()> {
        if self.buffer.is_empty() {
            self.buffer = vec![0; CHUNK + ALIGNMENT];
            self.start = self.buffer.as_ptr().align_offset(ALIGNMENT);
        }
        let before = offset as usize % ALIGNMENT;
        self.written = offset - before as u64;
        cached.read_exact_at(&mut self.buffer[self.start..][..before], self.written)
    }

    fn write_chunks(&mut self, mut buf: &[u8], mut offset: u64, len: u64) -> io::Result<u64> {
        while !buf.is_empty() {
            let before = offset as usize % ALIGNMENT;
            let (part, rest) = buf.split_at(buf.len().min(CHUNK - before));
            let first = offset - before as u64;
            let filled = before + part.len();
            let write_end = self.write_end(first, filled, len);

            let chunk = &mut self.buffer[self.start..][..CHUNK];
            chunk[before..filled].copy_from_slice(part);
            let sectors = &mut chunk[..(write_end - first) as usize];
            sectors[filled..].fill(0);
            self.file.write_all_at(sectors, first)?;

            self.written = self.written.max(write_end);
            chunk.copy_within(filled - filled % ALIGNMENT..filled, 0);
            buf = rest;
            offset += part.len() as u64;
        }
        Ok(offset)
    }

    /// Returns the end of a write of `filled` bytes at `first`, including the zeros after it.
    fn write_end(&self, first: u64, filled: usize, len: u64) -> u64 {
        let write_end = first + filled.next_multiple_of(ALIGNMENT) as u64;
        if write_end > self.written && filled <= SMALL_WRITE_BYTES {
            return write_end.next_multiple_of(PREFILL as u64).min(len);
        }
        write_end
    }
}
