//! Syncs a database while it is received, so that the disk and the network work at the same time.

use std::io;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use replica::ReceivedDatabase;

/// Distance between syncs. It is short, because a WAL on the same disk waits behind each, and the sender then slows down.
const SHORT_STEP_BYTES: usize = 2 << 20;
/// The distance on a disk with slow syncs. At most twice as much is dirty in the page cache, where it counts towards a
/// memory limit.
const LONG_STEP_BYTES: usize = 16 << 20;
/// Syncs count as slow if none of the first [`TRIAL_SYNCS`] has ended within this time.
const QUICK_SYNC: Duration = Duration::from_millis(10);
const TRIAL_SYNCS: u64 = 8;

/// Chooses the distance between syncs.
#[derive(Default)]
struct Steps {
    syncs: u64,
    has_quick_syncs: bool,
}

impl Steps {
    fn record(&mut self, took: Duration) {
        self.syncs += 1;
        self.has_quick_syncs |= took <= QUICK_SYNC;
    }

    fn bytes(&self) -> usize {
        if self.has_quick_syncs || self.syncs < TRIAL_SYNCS { SHORT_STEP_BYTES } else { LONG_STEP_BYTES }
    }
}

/// Writes a received database. All calls block.
pub struct CopyWriter {
    database: ReceivedDatabase,
    unsynced_bytes: usize,
    steps: Steps,
    /// The running sync, which returns its duration.
    sync: Option<JoinHandle<io::Result<Duration>>>,
}

impl CopyWriter {
    pub fn new(database: ReceivedDatabase) -> CopyWriter {
        CopyWriter { database, unsynced_bytes: 0, steps: Steps::default(), sync: None }
    }

    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.database.write(chunk)?;
        self.unsynced_bytes += chunk.len();
        if self.unsynced_bytes >= self.steps.bytes() {
            self.wait_for_sync()?;
            self.unsynced_bytes = 0;
            let sync = self.database.partial_sync();
            let start = Instant::now();
            // Without a thread, a later sync covers this part.
            self.sync =
                Builder::new().name("snapshot".into()).spawn(move || sync().map(|()| start.elapsed())).ok();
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
        self.steps.record(sync.join().unwrap_or_else(|_| Err(io::ErrorKind::Interrupted.into()))?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_long_only_if_no_sync_is_quick() {
        for (first_ms, expected) in [(5, SHORT_STEP_BYTES), (30, LONG_STEP_BYTES)] {
            let mut steps = Steps::default();
            steps.record(Duration::from_millis(first_ms));
            assert_eq!(steps.bytes(), SHORT_STEP_BYTES);
            (0..TRIAL_SYNCS).for_each(|_| steps.record(Duration::from_millis(30)));
            assert_eq!(steps.bytes(), expected);
        }
    }
}
