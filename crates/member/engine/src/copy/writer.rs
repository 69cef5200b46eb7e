//! Syncs a database while it is received, so that the disk and the network work at the same time.

use std::io;
use std::thread::{Builder, JoinHandle};

use replica::ReceivedDatabase;

/// Distance between syncs. At most twice as much is dirty in the page cache, where it counts towards a memory limit.
const SYNC_BYTES: usize = 16 << 20;

/// Writes a received database. All calls block.
pub struct CopyWriter {
    database: ReceivedDatabase,
    unsynced_bytes: usize,
    sync: Option<JoinHandle<io::Result<()>>>,
}

impl CopyWriter {
    pub fn new(database: ReceivedDatabase) -> CopyWriter {
        CopyWriter { database, unsynced_bytes: 0, sync: None }
    }

    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.database.write(chunk)?;
        self.unsynced_bytes += chunk.len();
        if self.unsynced_bytes >= SYNC_BYTES {
            self.wait_for_sync()?;
            self.unsynced_bytes = 0;
            // Without a thread, a later sync covers this part.
            self.sync = Builder::new().name("snapshot".into()).spawn(self.database.partial_sync()).ok();
        }
        Ok(())
    }

    /// Returns the database, whose last part is not synced yet.
    pub fn finish(mut self) -> io::Result<ReceivedDatabase> {
        self.wait_for_sync()?;
        Ok(self.database)
    }

    fn wait_for_sync(&mut self) -> io::Result<()> {
        let Some(sync) = self.sync.take() else { return Ok(()) };
        sync.join().unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into()))
    }
}
