//! Read-only memory mappings of files.
//!
//! A mapping shows later writes to the file, so a `&[u8]` is only sound while its bytes do not change. The compiler
//! cannot check this, so the caller that maps a file must promise it with [`StableBorrows`].
//!
//! An access beyond the end of the file would kill the process with SIGBUS. [`Map::get`] therefore checks the length of
//! the file, and creates a slice of the requested range only.
#![allow(unsafe_code)]

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// A promise that bytes of a file do not change while they are borrowed. Required by [`File::map`](crate::File::map).
#[derive(Clone, Copy)]
pub struct StableBorrows(());

impl StableBorrows {
    /// Asserts that borrowed bytes of a mapped file never change.
    ///
    /// # Safety
    /// While a slice returned by [`Map::get`] exists, nothing may write its bytes or truncate the file below its end.
    /// This applies to this process and to all others, so the file must have a lock that other programs respect.
    pub const unsafe fn new_unchecked() -> StableBorrows {
        StableBorrows(())
    }
}

/// A read-only shared mapping of the beginning of a file. Shows later writes. Cheap to clone.
#[derive(Clone)]
pub struct Map {
    memory: Arc<Memory>,
    len: usize,
    file_len: FileLen,
}

enum Memory {
    Mapped(memmap2::MmapRaw),
    Simulated(Arc<Region>),
}

impl Memory {
    fn start(&self) -> *const u8 {
        match self {
            Memory::Mapped(mapped) => mapped.as_ptr(),
            Memory::Simulated(region) => region.memory.as_ptr(),
        }
    }
}

/// Length of the file, shared between the file handle and its maps.
#[derive(Clone)]
pub(crate) struct FileLen {
    pub(crate) cached: Arc<AtomicU64>,
    /// Used to read the length if another handle may have extended the file. Weak, so that a map does not keep the file
    /// locked.
    pub(crate) file: Weak<std::fs::File>,
}

impl FileLen {
    fn covers(&self, end: u64) -> bool {
        if end <= self.cached.load(Ordering::Acquire) {
            return true;
        }
        matches!(self.file.upgrade().map(|file| file.metadata()), Some(Ok(metadata)) if end <= metadata.len())
    }
}

impl Map {
    /// Maps `[0, len)` of a real file. The file may be shorter.
    pub(crate) fn from_file(
        file: &std::fs::File,
        len: usize,
        file_len: FileLen,
        _: StableBorrows,
    ) -> io::Result<Map> {
        let mapped = memmap2::MmapOptions::new().len(len).map_raw_read_only(file)?;
        Ok(Map { memory: Arc::new(Memory::Mapped(mapped)), len, file_len })
    }

    /// Maps the first `len` bytes of a simulated file.
    pub(crate) fn from_region(region: Arc<Region>, len: usize, file_len: FileLen, _: StableBorrows) -> Map {
        let len = len.min(region.memory.len());
        Map { memory: Arc::new(Memory::Simulated(region)), len, file_len }
    }

    /// Returns the length of the mapping. The file may be shorter.
    pub fn len(&self) -> u64 {
        self.len as u64
    }

    /// Returns whether the mapping is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Releases the resident pages in a range of the mapping (`MADV_DONTNEED`). They are loaded again on the next
    /// access, usually from the page cache.
    pub fn advise_dont_need(&self, range: std::ops::Range<u64>) {
        // During a call, other threads may have to wait to map or unmap memory.
        const STEP_BYTES: usize = 64 << 20;
        let Memory::Mapped(mapped) = &*self.memory else { return };
        let [start, end] = [range.start, range.end].map(|offset| offset.min(self.len()) as usize);
        for offset in (start..end).step_by(STEP_BYTES) {
            let advice = memmap2::UncheckedAdvice::DontNeed;
            let len = STEP_BYTES.min(end - offset);
            // SAFETY: the range is within the mapping, which is shared and read-only. No data is lost, and existing
            // slices still show the same bytes.
            let advised = unsafe { mapped.unchecked_advise_range(advice, offset, len) };
            // An error only means that the pages stay resident, as locked ones must.
            drop(advised);
        }
    }

    /// Loads a range of the file and keeps it in memory (`mlock`) until [`Map::unlock`] or the end of the mapping.
    ///
    /// # Errors
    /// The range exceeds the mapping or the file, or the process may not lock this much memory.
    pub fn lock(&self, range: std::ops::Range<u64>) -> io::Result<()> {
        if range.end > self.len() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        if matches!(*self.memory, Memory::Mapped(_)) && !range.is_empty() {
            let start = self.memory.start().wrapping_add(range.start as usize);
            // SAFETY: the range is within the mapping, and locking does not change its bytes.
            unsafe { rustix::mm::mlock(start.cast_mut().cast(), (range.end - range.start) as usize) }?;
        }
        Ok(())
    }

    /// Releases all locks of [`Map::lock`].
    pub fn unlock(&self) -> io::Result<()> {
        match &*self.memory {
            Memory::Mapped(mapped) => mapped.unlock(),
            Memory::Simulated(_) => Ok(()),
        }
    }

    /// Prefetches the first bytes of a range into the CPU cache. Does not block and is valid for any range. Only the
    /// first 2048 bytes are requested, as the hardware prefetcher loads the rest.
    pub fn prefetch(&self, offset: u64, len: usize) {
        const LINE: usize = 64;
        const BYTES_MAX: usize = 2048;
        let Ok(offset) = usize::try_from(offset) else { return };
        let start = self.memory.start().wrapping_add(offset & !(LINE - 1));
        for at in (0..offset % LINE + len.min(BYTES_MAX)).step_by(LINE) {
            prefetch(start.wrapping_add(at));
        }
    }

    /// Returns `len` bytes at `offset`, or `None` if they exceed the mapping or the file.
    pub fn get(&self, offset: u64, len: usize) -> Option<&[u8]> {
        let end = offset.checked_add(len as u64)?;
        if end > self.len as u64 || !self.file_len.covers(end) {
            return None;
        }
        // The offset is at most `self.len`, which is a `usize`.
        let start = self.memory.start().wrapping_add(offset as usize);
        // SAFETY: the range is within the mapping, which lives as long as `self`, and within the file. The caller that
        // mapped the file has promised that these bytes do not change while they are borrowed.
        Some(unsafe { std::slice::from_raw_parts(start, len) })
    }

    /// Returns the offset of a slice that [`Map::get`] has returned.
    pub fn offset_of(&self, slice: &[u8]) -> u64 {
        (slice.as_ptr() as usize).wrapping_sub(self.memory.start() as usize) as u64
    }
}

#[cfg(all(target_arch = "x86_64", not(miri)))]
fn prefetch(at: *const u8) {
    // Uses the L2 cache, because the number of outstanding L1 misses is small.
    use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
    // SAFETY: a prefetch is a hint that does not fault for any address.
    unsafe { _mm_prefetch::<_MM_HINT_T1>(at.cast()) };
}

#[cfg(any(not(target_arch = "x86_64"), miri))]
fn prefetch(_: *const u8) {}

/// Memory of a simulated file that has mappings. Written by the file, read by its maps.
pub(crate) struct Region {
    memory: memmap2::MmapRaw,
}

impl Region {
    /// Allocates `len` zeroed bytes. Pages only use memory once they are written.
    pub(crate) fn new(len: usize) -> io::Result<Region> {
        let mut options = memmap2::MmapOptions::new();
        options.len(len.max(1));
        // Miri does not support this flag.
        if !cfg!(miri) {
            options.no_reserve_swap();
        }
        Ok(Region { memory: options.map_anon()?.into() })
    }

    pub(crate) fn len(&self) -> usize {
        self.memory.len()
    }

    /// Copies `data` to `offset`. Ignores data beyond the region.
    pub(crate) fn write(&self, data: &[u8], offset: u64) {
        let Ok(offset) = usize::try_from(offset) else { return };
        if offset >= self.memory.len() {
            return;
        }
        let n = data.len().min(self.memory.len() - offset);
        // SAFETY: `offset + n` is within the mapping, which is writable, private and cannot overlap `data`. Callers
        // hold the lock of the simulated disk, so there are no concurrent writes. Readers have no slices of these
        // bytes, according to `StableBorrows`.
        unsafe { std::ptr::copy_nonoverlapping(data.as_ptr(), self.memory.as_mut_ptr().add(offset), n) }
    }
}
