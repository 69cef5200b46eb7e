//! Writes large files.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{JoinHandle, spawn};

use bytes::Bytes;
use disk::{Disk, File, Open, OsDisk};

use crate::syncer::Syncer;

/// Minimum size of the batches that are passed to the writing thread, and how many of them may wait.
const BATCH_BYTES: usize = 1 << 20;
const QUEUE_BATCHES_MAX: usize = 8;
/// A sync is requested each time that this much was written.
const SYNC_BYTES: usize = 4 << 20;

/// Writes a file from the beginning to the end on a thread of its own, so that the caller can read and hash the next
/// part. A third thread syncs the file in the meantime, because the disk would otherwise be idle until the end.
pub struct Writer {
    batch: Vec<Bytes>,
    batch_bytes: usize,
    batches: Option<SyncSender<Vec<Bytes>>>,
    thread: Option<JoinHandle<io::Result<Syncer>>>,
}

impl Writer {
    /// Writes to an empty file.
    pub fn new(file: Arc<dyn File>) -> Writer {
        let (batches, queue) = sync_channel(QUEUE_BATCHES_MAX);
        let thread = spawn(move || write(&file, &queue));
        Writer { batch: Vec::new(), batch_bytes: 0, batches: Some(batches), thread: Some(thread) }
    }

    /// Writes to the empty file `path`.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn open(path: &Path) -> io::Result<Writer> {
        Ok(Writer::new(OsDisk.open(path, Open::write())?))
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    /// Earlier bytes could not be written.
    pub fn write(&mut self, part: Bytes) -> io::Result<()> {
        self.batch_bytes += part.len();
        self.batch.push(part);
        if self.batch_bytes < BATCH_BYTES { Ok(()) } else { self.send() }
    }

    /// Passes the batch to the writing thread.
    fn send(&mut self) -> io::Result<()> {
        self.batch_bytes = 0;
        let batch = std::mem::take(&mut self.batch);
        match self.batches.as_ref().map(|batches| batches.send(batch)) {
            Some(Ok(())) => Ok(()),
            _ => self.end().map(drop),
        }
    }

    /// Waits until everything is written and synced.
    ///
    /// # Errors
    /// The file could not be written or synced.
    pub fn finish(self) -> io::Result<()> {
        self.finish_writes()?.finish()
    }

    /// Waits until everything is written. The syncs go on in the background.
    pub(crate) fn finish_writes(mut self) -> io::Result<Syncer> {
        self.send()?;
        self.end()
    }

    fn end(&mut self) -> io::Result<Syncer> {
        self.batches = None;
        let result = self.thread.take().and_then(|thread| thread.join().ok());
        result.unwrap_or_else(|| Err(io::Error::other("the writing thread has ended")))
    }
}

fn write(file: &Arc<dyn File>, batches: &Receiver<Vec<Bytes>>) -> io::Result<Syncer> {
    let syncer = Syncer::new(file.clone());
    let mut offset = 0;
    let mut unsynced = 0;
    for batch in batches {
        let slices: Vec<IoSlice<'_>> = batch.iter().map(|part| IoSlice::new(part)).collect();
        file.write_vectored_at(&slices, offset)?;

        let len: usize = batch.iter().map(Bytes::len).sum();
        offset += len as u64;
        unsynced += len;
        if unsynced >= SYNC_BYTES {
            syncer.request();
            unsynced = 0;
        }
    }
    Ok(syncer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_written_in_order() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut writer = Writer::open(file.path()).unwrap();
        let parts: Vec<Bytes> = (0..100u8).map(|n| vec![n; usize::from(n) * 10_000].into()).collect();
        parts.iter().for_each(|part| writer.write(part.clone()).unwrap());
        writer.finish().unwrap();
        assert!(std::fs::read(file.path()).unwrap() == parts.concat());
    }

    #[test]
    fn full_disk_is_reported() {
        let mut writer = Writer::open(Path::new("/dev/full")).unwrap();
        let error = (0..1000).find_map(|_| writer.write(vec![1; BATCH_BYTES].into()).err());
        assert_eq!(error.map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
    }
}
