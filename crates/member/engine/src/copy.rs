//! Sends a pinned database: to a follower, to a member that repairs itself, to a client, or to a backup.
//!
//! The pages of a copy cannot be reused while it exists, so a transfer that stalls must end.
//!
//! # The path of a snapshot
//!
//! Steps 2 to 7 overlap, with bounded queues between their threads. Each other step waits for the one before it.
//!
//! | step | where | copy, pass or sync | why |
//! |--:|---|---|---|
//! | 1 | leader, `SnapshotSource` | pass over the branches | tells nodes from free pages |
//! | 2 | leader, `PinnedCopy` | copy from the page cache into a zeroed chunk | a mapping would make the file resident |
//! | 3 | leader, `SnapshotSource` | checksums of nodes and values | damage must not spread, and Go etcd checks none |
//! | 4 | leader, peer thread | copy to the socket | |
//! | 5 | receiver, peer thread | copy from the socket | |
//! | 6 | receiver, `CopyWriter` | copy into the page cache | the later passes need no disk if the file fits in memory |
//! | 7 | receiver, `CopyWriter` | one write to the disk, synced in steps | bounds the dirty pages |
//! | 8 | receiver, `ReceivedDatabase` | sync of the last part | the WAL will refer to the file |
//! | 9 | receiver, `Backend::open` | pass over the nodes, without values | checks the tree and the order of keys |
//! | 10 | receiver, `Store::inspect` | checksums of nodes and values, on several threads | a damaged or incomplete copy can still be refused |
//! | 11 | receiver, `replica` | two renames; syncs of directory, `.snap` file, WAL and markers | a start can complete the installation |
//! | 12 | receiver, `Backend::open` | step 9 again | finds the free pages |
//! | 13 | receiver, apply thread | checksums of nodes, without values | gives the index, and the outline of a large file |
//! | 14 | receiver, `Store::replace` | one commit | stores the index of the snapshot |
//!
//! Steps 9 and 10 cannot begin earlier, because the pages arrive in the order of the file, not of the tree. Steps 12 and
//! 13 must wait until Raft has accepted the snapshot. They are those of a start without an outline.
//!
//! Step 2 reads the disk if the file is not cached, as after a reboot and a start from the outline. A node that spans two
//! chunks is read and checked with both. TLS adds a cipher pass and its buffers to steps 4 and 5. The passes release their
//! mapped pages, but evict nothing from the page cache.
//!
//! The only deliberate pause precedes step 2, when commits are slow ([`replica::Pace`]). After step 14, the receiver
//! applies the entries that it has missed, and serves. A comparison reads the values twice more on each member, at low
//! priority: to hash them, and to check the tree.

mod pacer;
mod writer;

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use backend::SnapshotSource;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use replica::Database;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::stats::Stats;
use pacer::Pacer;
pub use writer::CopyWriter;

/// Number of bytes that are read from the database at a time.
const CHUNK_BYTES: usize = 128 * 1024;
/// Like [`CHUNK_BYTES`], for a transfer to another member. There are few such transfers, and each chunk wakes a thread.
const PEER_CHUNK_BYTES: usize = 512 * 1024;
/// Limit on the chunks that are buffered between file and connection.
pub const CHUNKS_MAX: usize = 4;
/// The timeout of a [`StallTimer`] between members.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The receiver must take this many bytes within each timeout of a [`StallTimer`].
const STALL_BYTES: u64 = 1 << 20;

/// Why a copy was not sent.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("the data of this member is damaged or disputed; run 'etcdctl diagnostic'")]
    Suspect,
    #[error("the transfer has stalled")]
    Stalled,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Detects a stalled transfer: the receiver must take each MiB within a timeout.
pub struct StallTimer {
    timeout: Duration,
    deadline: Instant,
    bytes: u64,
}

impl StallTimer {
    pub fn start(timeout: Duration) -> StallTimer {
        StallTimer { timeout, deadline: Instant::now() + timeout, bytes: 0 }
    }

    /// Counts bytes that the receiver has taken.
    pub fn record(&mut self, bytes: u64) {
        self.bytes += bytes;
        if self.bytes >= STALL_BYTES {
            *self = StallTimer::start(self.timeout);
        }
    }

    pub fn is_stalled(&self) -> bool {
        Instant::now() > self.deadline
    }

    async fn limit<T>(&self, wait: impl Future<Output = T>) -> Result<T, CopyError> {
        timeout_at(self.deadline, wait).await.map_err(|_| CopyError::Stalled)
    }
}

/// The database at one commit.
#[derive(Clone)]
pub struct PinnedCopy {
    source: Arc<SnapshotSource>,
    database: Database,
    /// Whether the copy is sent despite a dispute.
    is_disputed: bool,
}

impl PinnedCopy {
    pub fn new(source: SnapshotSource, database: Database) -> PinnedCopy {
        PinnedCopy { source: Arc::new(source), database, is_disputed: false }
    }

    /// Returns the copy for a Raft snapshot. If the data is already disputed, the applier has
    /// [decided](replica::DataStatus::sends_snapshot) to send it anyway.
    pub(crate) fn of_snapshot(source: SnapshotSource, database: Database) -> PinnedCopy {
        PinnedCopy { is_disputed: database.data_status().is_disputed(), ..PinnedCopy::new(source, database) }
    }

    pub fn source(&self) -> &Arc<SnapshotSource> {
        &self.source
    }

    /// Reads the chunk at `offset`, which blocks. Fails as soon as the database is suspect.
    pub fn read(&self, offset: u64) -> Result<Bytes, CopyError> {
        self.read_up_to(offset, CHUNK_BYTES)
    }

    fn read_up_to(&self, offset: u64, bytes: usize) -> Result<Bytes, CopyError> {
        let data_status = self.database.data_status();
        if data_status.is_damaged() || (data_status.is_disputed() && !self.is_disputed) {
            return Err(CopyError::Suspect);
        }

        let mut chunk = vec![0; bytes];
        let read = self.source.read_at(&mut chunk, offset);
        if read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            self.database.request_comparison();
        }

        match read? {
            0 => Err(io::Error::other("unexpected EOF").into()),
            len => Ok(Bytes::from(chunk).slice(..len)),
        }
    }

    /// Returns a body for another member with `head` and the database, and the future that fills the body as fast as
    /// the commits in `stats` allow. After an error, the body ends early. If the body is dropped, the future returns `Ok`.
    pub fn send(
        self,
        head: Bytes,
        stats: Arc<Stats>,
        on_sent: impl Fn(u64),
    ) -> (CopyBody, impl Future<Output = Result<(), CopyError>>) {
        let (to_body, chunks) = mpsc::channel(1);
        let body = CopyBody { chunks, left_bytes: head.len() as u64 + self.source.len() };

        let sending = async move {
            let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
            let _reading =
                nonblocking::blocking::run_alone("snapshot", move || self.read_all(head, &stats, &sender))?;

            let mut timer = StallTimer::start(STALL_TIMEOUT);
            while let Some(chunk) = timer.limit(chunks.recv()).await?.transpose()? {
                let bytes = chunk.len() as u64;
                let Ok(()) = timer.limit(to_body.send(chunk)).await? else { break };
                timer.record(bytes);
                on_sent(bytes);
            }
            Ok(())
        };
        (body, sending)
    }

    fn read_all(&self, head: Bytes, stats: &Stats, to: &mpsc::Sender<Result<Bytes, CopyError>>) {
        let mut chunk = Ok(head);
        let mut offset = 0;
        let mut pacer = Pacer::start(stats);

        while to.blocking_send(chunk).is_ok() && offset < self.source.len() {
            pacer.admit(PEER_CHUNK_BYTES as u64);
            chunk = self.read_up_to(offset, PEER_CHUNK_BYTES);
            offset = match &chunk {
                Ok(chunk) => offset + chunk.len() as u64,
                // The error is sent, and ends the loop.
                Err(_) => self.source.len(),
            };
        }
    }
}

/// See [`PinnedCopy::send`].
pub struct CopyBody {
    chunks: mpsc::Receiver<Bytes>,
    left_bytes: u64,
}

impl http_body::Body for CopyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(chunk) = ready!(self.chunks.poll_recv(cx)) else { return Poll::Ready(None) };
        self.left_bytes = self.left_bytes.saturating_sub(chunk.len() as u64);
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    /// Announces the length, so that the receiver can refuse a database that does not fit on its disk, and notices an
    /// early end.
    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_whole_mebibyte_postpones_the_stall() {
        let mut timer = StallTimer::start(STALL_TIMEOUT);
        for bytes in [STALL_BYTES, STALL_BYTES, STALL_BYTES - 1] {
            timer.limit(tokio::time::sleep(STALL_TIMEOUT * 2 / 3)).await.unwrap();
            timer.record(bytes);
        }
        assert!(timer.limit(tokio::time::sleep(STALL_TIMEOUT * 2 / 3)).await.is_err());
    }
}
