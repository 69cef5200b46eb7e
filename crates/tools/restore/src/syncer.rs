//! Syncs a file in the background.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::{JoinHandle, spawn};

use disk::File;

/// Syncs a file on a thread of its own, so that the disk works while the caller goes on.
pub struct Syncer {
    requests: SyncSender<()>,
    thread: JoinHandle<io::Result<()>>,
}

impl Syncer {
    pub fn new(file: Arc<dyn File>) -> Syncer {
        let (requests, queue) = sync_channel(1);
        let thread = spawn(move || {
            // The kernel reports an fsync error only once, so it must not be ignored here.
            queue.iter().try_for_each(|()| file.sync())?;
            file.sync()
        });
        Syncer { requests, thread }
    }

    /// Asks for a sync of all that has been written. Only [`Syncer::finish`] reports its failure.
    pub fn request(&self) {
        // If the queue is full, the sync that waits there serves this request too.
        let _ = self.requests.try_send(());
    }

    /// Waits until all that has been written is durable, also through other handles of the file.
    pub fn finish(self) -> io::Result<()> {
        drop(self.requests);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}
