//! Sends and receives snapshots: a Raft message, followed by the database file (docs/formats/peers.md).
//!
//! The sender reads the database while it sends it, paced by commits. The apply thread has pinned the pages, so that
//! they are not reused during the transfer. The receiver writes a file next to its own database, syncs and checks it,
//! and only then steps the node with the message.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::SnapshotSource;
use bytes::{BufMut, Bytes, BytesMut};
use disk::Disk;
use http_body::Body as _;
use hyper::body::Incoming;
use logging as log;
use node::Input;
use raft::{Index, Message, MessageKind};
use replica::{InstallOutput, Installation, ReceivedDatabase, SnapshotError};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use wal::codec;

use super::own_loop::OwnLoop;
use super::{Peer, Peers, Rejected, client, pipeline};
use crate::copy::{CHUNKS_MAX, CopyError, CopyWriter, PinnedCopy, STALL_TIMEOUT};
use crate::copy_slots::{Transfer, Transfers};
use crate::metrics::Metrics;
use crate::thread::jobs;

/// Size of the length that precedes the message.
const LENGTH_BYTES: usize = size_of::<u64>();
/// Limit on the length of the message before the database.
const HEAD_BYTES_MAX: u64 = 64 << 20;
/// Time within which the receiver must respond after the whole database was sent.
const STORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Lowest speed at which the receiver checks the database, which extends that time.
const CHECK_BYTES_PER_SECOND: u64 = 20 << 20;
/// Failed snapshots that are further apart do not count as consecutive.
const FAILURES_APART_MAX: Duration = Duration::from_secs(60);
/// Longest pause between snapshots that keep failing, in seconds.
const RETRY_PAUSE_MAX_S: u64 = 8;
/// Limit on the length of a response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Directory and state of received snapshots.
pub struct Files {
    /// Disk of the member.
    pub disk: Arc<dyn Disk>,
    /// The directory `member/snap`.
    pub dir: PathBuf,
    /// The directory of the WAL, unless `--snapshot-catchup-entries` fixes how far a follower is served from the log.
    pub wal_dir: Option<PathBuf>,
    /// Its data status decides whether snapshots are sent and accepted.
    pub database: replica::Database,
    /// Snapshots that are being received.
    pub incoming: Arc<Transfers>,
    /// Held while a received database has its final name and the node has not decided yet whether to install it.
    pub installing: tokio::sync::Mutex<()>,
}

/// Limit on the number of snapshots that are received concurrently. Only the leader sends valid snapshots, but every
/// host that can connect to the peer port can start a transfer.
pub const INCOMING_MAX: usize = 8;

/// Sends a snapshot with the database `source`, and reports the result to the node.
pub(super) fn send(peers: Peers, message: Message, source: SnapshotSource) {
    peers.clone().spawn(async move {
        let to = message.to;
        let ok = match peers.get(to) {
            Some(peer) => {
                let last = message.snapshot.as_ref().map(|snapshot| (snapshot.index, snapshot.term));
                let ok = peers.send_to(&peer, message, source).await;
                // The node sends no further snapshot before it has the result.
                match (peer.count_failed_snapshots(ok), last) {
                    (0, _) => {}
                    (1, Some(last)) => peers.offer_old_segments(last).await,
                    (failures, _) => {
                        let seconds = 2_u64.saturating_pow(failures - 1).min(RETRY_PAUSE_MAX_S);
                        tokio::time::sleep(Duration::from_secs(seconds)).await;
                    }
                }
                ok
            }
            None => false,
        };
        peers.input(Input::SnapshotSent { peer: to, ok });
    });
}

impl Peer {
    /// Records the result of a snapshot, and returns the number of failures in a row.
    fn count_failed_snapshots(&self, ok: bool) -> u32 {
        let mut failed = self.failed_snapshots.lock();
        let earlier =
            failed.filter(|(_, at)| at.elapsed() < FAILURES_APART_MAX).map_or(0, |(count, _)| count);
        *failed = (!ok).then(|| (earlier.saturating_add(1), Instant::now()));
        failed.map_or(0, |(count, _)| count)
    }
}

impl Peers {
    /// Tells the node which entries the WAL has from before the last start, because they may replace a snapshot.
    async fn offer_old_segments(&self, committed: (Index, raft::Term)) {
        let Files { disk, wal_dir: Some(wal_dir), .. } = &self.0.deps.files else { return };
        let disk = disk.clone();
        let wal_dir = wal_dir.clone();
        let survey = move || replica::SnapshotFiles::survey_log(&*disk, &wal_dir, committed);
        self.input(Input::OlderEntries(nonblocking::blocking::run(survey).await.unwrap_or_default()));
    }

    async fn send_to(&self, peer: &Arc<Peer>, message: Message, source: SnapshotSource) -> bool {
        let to = peer.id.to_string();
        let index = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.index.0);
        let head = encode_head(&message);
        let total = head.len() as u64 + source.len();

        let log_transfer = |what: &'static str, error: Option<String>| match error {
            None => log::info!(
                what,
                "snapshot-index" = index,
                "remote-peer-id" = to.clone(),
                "bytes" = total,
                "size" = golang::size(total)
            ),
            Some(error) => log::warning!(
                what,
                "snapshot-index" = index,
                "remote-peer-id" = to.clone(),
                "bytes" = total,
                "size" = golang::size(total),
                "error" = error
            ),
        };

        log_transfer("sending database snapshot", None);
        let in_flight = self.metrics().etcd_network_snapshot_send_inflights_total.with(&[&to]);
        in_flight.add(1.0);
        let start = Instant::now();
        let url = peer.url();
        let sent = self.post_snapshot(peer, &url, head, source).await;
        in_flight.add(-1.0);

        match sent {
            Ok(()) => {
                log_transfer("sent database snapshot", None);
                self.metrics().etcd_network_snapshot_send_success.with(&[&to]).inc();
                self.metrics()
                    .etcd_network_snapshot_send_total_duration_seconds
                    .with(&[&to])
                    .observe_time(start.elapsed());
                peer.mark_active();
                true
            }
            Err(error) => {
                // The receiver reports this only in the body of its response, which the error quotes.
                if error.contains(replica::UNUSABLE_DATABASE) {
                    self.0.deps.files.database.request_comparison();
                }
                peer.url_failed(&url);
                peer.mark_inactive(&error);
                log_transfer("failed to send database snapshot", Some(error));
                self.metrics().etcd_network_snapshot_send_failures.with(&[&to]).inc();
                self.report_unreachable(peer.id);
                false
            }
        }
    }

    async fn post_snapshot(
        &self,
        peer: &Arc<Peer>,
        url: &str,
        head: Bytes,
        source: SnapshotSource,
    ) -> Result<(), String> {
        let store_timeout = STORE_TIMEOUT + Duration::from_secs(source.len() / CHECK_BYTES_PER_SECOND);
        let copy = PinnedCopy::of_snapshot(source, self.0.deps.files.database.clone());
        let (outgoing, sending) =
            copy.send(head, self.0.deps.stats.clone(), |bytes| peer.sent_bytes.add(bytes));

        let failure = async {
            if let Err(error) = sending.await {
                return error;
            }
            tokio::time::sleep(store_timeout).await;
            CopyError::Stalled
        };

        let request = pipeline::request(self, "/raft/snapshot", "application/octet-stream", outgoing);
        let dialer = self.dialer_for(peer).clone();
        let url = url.to_owned();
        let (respond, response) = oneshot::channel();
        let exchange = async move {
            let response = dialer.send(&url, request).await?;
            let status = response.status();
            Ok::<_, client::Error>((status, client::collect(response.into_body(), RESPONSE_BYTES_MAX).await?))
        };

        // Only the connection moves to a loop of its own. The shared loop keeps the reader of the file, and waits for that
        // reader at a stop.
        let own_loop = OwnLoop::start("peer-snapshot".into());
        let runtime = own_loop.as_ref().map_or(&self.0.deps.runtime, OwnLoop::runtime);
        let exchange = async {
            self.run_on(runtime, async { drop(respond.send(exchange.await)) }).await;
            response
                .await
                .map_err(|_| "the member is stopping".to_owned())?
                .map_err(|error| error.to_string())
        };
        let (status, body) = tokio::select! {
            response = exchange => response?,
            error = failure => return Err(error.to_string()),
        };
        pipeline::check_response(self, peer, status, &body)
    }

    /// Receives a snapshot from the body of a request.
    pub async fn receive_snapshot(&self, from: &str, body: Incoming) -> Result<(), ReceiveError> {
        let mut metrics = ReceiveMetrics::start(self.metrics(), from);
        let received = match self.0.deps.files.incoming.begin_from(from) {
            None => Err(ReceiveError::Save("too many snapshots are being received".into())),
            Some(transfer) => tokio::select! {
                received = self.receive_from(from, body, &transfer) => received,
                () = transfer.wait_evicted() => Err(ReceiveError::Save("the transfer was too slow and was replaced by another one".into())),
            },
        };
        metrics.has_succeeded = received.is_ok();
        received
    }

    async fn receive_from(
        &self,
        from: &str,
        mut body: Incoming,
        transfer: &Transfer,
    ) -> Result<(), ReceiveError> {
        let start = Instant::now();
        let local = self.identity().id.to_string();

        let (message, rest) = read_head(&mut body).await.inspect_err(|error| {
            log::warning!(
                "failed to decode Raft message",
                "local-member-id" = local.clone(),
                "remote-snapshot-sender-id" = from.to_owned(),
                "error" = error.to_string()
            );
        })?;

        let index = match &message.snapshot {
            Some(snapshot) if message.kind == MessageKind::Snap => snapshot.index,
            _ => return Err(ReceiveError::WrongType),
        };

        self.accepts(&message, 0)?;
        let applied = Index(self.0.deps.store.applied_index());
        match replica::check_snapshot(&message, self.identity().id, applied) {
            Ok(()) => {}
            Err(SnapshotError::NotInConfiguration) => return Err(Rejected::NotInConfiguration.into()),
            Err(SnapshotError::Outdated) => return Err(self.refuse_old(message)),
            Err(SnapshotError::Invalid) => return Err(Rejected::InvalidSnapshot.into()),
        }

        if let Err(finding) = self.0.deps.files.database.data_status().admit_snapshot(message.from.0) {
            // A dispute can end by itself, but the leader's log never grows back.
            if finding == replica::Finding::OnlyCopy {
                self.0.deps.failure.contradict(finding);
            }
            return Err(ReceiveError::Save(CopyError::Suspect.to_string()));
        }

        log::info!(
            "receiving database snapshot",
            "local-member-id" = local.clone(),
            "remote-snapshot-sender-id" = from.to_owned(),
            "incoming-snapshot-index" = index.0
        );
        let bytes = self.store(message, rest, body, transfer).await.inspect_err(|error| {
            log::warning!(
                "failed to save incoming database snapshot",
                "local-member-id" = local.clone(),
                "remote-snapshot-sender-id" = from.to_owned(),
                "incoming-snapshot-index" = index.0,
                "error" = error.to_string()
            );
        })?;

        log::info!(
            "received and saved database snapshot",
            "local-member-id" = local.clone(),
            "remote-snapshot-sender-id" = from.to_owned(),
            "incoming-snapshot-index" = index.0,
            "incoming-snapshot-size-bytes" = bytes,
            "incoming-snapshot-size" = golang::size(bytes),
            "download-took" = start.elapsed()
        );
        self.metrics().etcd_network_peer_received_bytes_total.with(&[from]).add(bytes);
        Ok(())
    }

    /// Steps the node with a snapshot that is older than its state. The node does not install the snapshot, but sends
    /// its commit index to the leader. Returns the error for the sender of the snapshot.
    fn refuse_old(&self, message: Message) -> ReceiveError {
        self.process(message).err().unwrap_or(Rejected::InvalidSnapshot).into()
    }

    /// Writes the received database to a file and steps the node with `message`. `first` is the part of the database
    /// that was received with the message. Returns the length of the database in bytes.
    async fn store(
        &self,
        message: Message,
        first: Bytes,
        mut body: Incoming,
        transfer: &Transfer,
    ) -> Result<u64, ReceiveError> {
        let (to, chunks) = mpsc::channel(CHUNKS_MAX);
        let announced = body.size_hint().exact().unwrap_or(0) + first.len() as u64;
        // This is a separate task because this future is dropped when the sender disconnects, and then the file must be
        // removed.
        let writing = self.0.deps.runtime.spawn(self.clone().install(message, announced, chunks));
        let failed = |reason: String| ReceiveError::Save(reason);
        // If the writing task has failed, it returns the error below.
        let _ = to.send(Some(first)).await;

        loop {
            let piece = tokio::select! {
                piece = tokio::time::timeout(STALL_TIMEOUT, client::next_chunk(&mut body)) => piece,
                () = to.closed() => break,
            };
            let piece = match piece {
                Err(_) => return Err(failed(CopyError::Stalled.to_string())),
                Ok(Some(Err(error))) => return Err(failed(error.to_string())),
                Ok(Some(Ok(piece))) => {
                    transfer.record_bytes(piece.len());
                    Some(piece)
                }
                Ok(None) => None,
            };
            let is_last = piece.is_none();
            if to.send(piece).await.is_err() || is_last {
                break;
            }
        }

        writing.await.unwrap_or_else(|_| Err(failed("the task that writes the database has ended".into())))
    }
}

/// Records the metrics of a received snapshot when it is dropped. If the sender disconnects before the response, the
/// transfer counts as failed, as it does for the sender.
struct ReceiveMetrics<'a> {
    metrics: &'a Metrics,
    from: &'a str,
    start: Instant,
    has_succeeded: bool,
}

impl ReceiveMetrics<'_> {
    fn start<'a>(metrics: &'a Metrics, from: &'a str) -> ReceiveMetrics<'a> {
        metrics.etcd_network_snapshot_receive_inflights_total.with(&[from]).add(1.0);
        ReceiveMetrics { metrics, from, start: Instant::now(), has_succeeded: false }
    }
}

impl Drop for ReceiveMetrics<'_> {
    fn drop(&mut self) {
        let labels = [self.from];
        self.metrics.etcd_network_snapshot_receive_inflights_total.with(&labels).add(-1.0);
        let failures = self.metrics.etcd_network_snapshot_receive_failures.with(&labels);
        if !self.has_succeeded {
            return failures.inc();
        }
        self.metrics.etcd_network_snapshot_receive_success.with(&labels).inc();
        let took = self.metrics.etcd_network_snapshot_receive_total_duration_seconds.with(&labels);
        took.observe_time(self.start.elapsed());
    }
}

impl Peers {
    /// Saves a database, then executes the steps of its [`Installation`]. Returns the length of the database in bytes.
    async fn install(
        self,
        message: Message,
        announced: u64,
        chunks: mpsc::Receiver<Option<Bytes>>,
    ) -> Result<u64, ReceiveError> {
        let Files { disk, dir, installing, .. } = &self.0.deps.files;
        let index = message.snapshot.as_ref().map_or(Index(0), |snapshot| snapshot.index);
        let start = Instant::now();
        let saved = run_blocking({
            let disk = disk.clone();
            let dir = dir.clone();
            let peers = self.clone();
            move || {
                let saved = ReceivedDatabase::create(disk, dir, index, rand::random(), announced)
                    .and_then(|database| save(database, chunks, message, peers.metrics()));
                let is_full =
                    saved.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::StorageFull);
                *peers.0.deps.stats.unfit_snapshot.lock() = is_full.then(|| (index, Instant::now()));
                saved
            }
        });

        let mut installation = saved.await?;
        let mut result = Ok(installation.size());
        let _guard = installing.lock().await;
        loop {
            let committed = self.commit_index().await;
            match run_blocking(move || installation.step(committed)).await? {
                InstallOutput::Published(message, rest) => {
                    self.metrics().etcd_snap_db_save_total_duration_seconds.observe_time(start.elapsed());
                    result = self.process(message).and(result);
                    installation = rest;
                }
                InstallOutput::Outdated(message) => return Err(self.refuse_old(message)),
                InstallOutput::Finished => return Ok(result?),
            }
        }
    }

    /// Returns the commit index, after the node has processed all inputs that were queued before. Returns `None` if
    /// the node has stopped.
    async fn commit_index(&self) -> Option<Index> {
        let (to, from) = oneshot::channel();
        self.0.deps.raft.push(jobs::Raft::Status(to));
        from.await.ok().map(|status| status.committed)
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, ReceiveError> {
    let done =
        nonblocking::blocking::run(work).await.unwrap_or_else(|| Err(std::io::ErrorKind::Interrupted.into()));
    done.map_err(|error| ReceiveError::Save(error.to_string()))
}

/// Encodes the message that precedes the database, with its length.
fn encode_head(message: &Message) -> Bytes {
    let encoded = codec::encode_message(message);

    let mut head = BytesMut::with_capacity(LENGTH_BYTES + encoded.len());
    head.put_u64(encoded.len() as u64);
    head.put_slice(&encoded);
    head.freeze()
}

/// Why a snapshot was not received.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum ReceiveError {
    #[error("failed to decode raft message ({0})")]
    Head(String),
    #[error("wrong raft message type")]
    WrongType,
    #[error("failed to save KV snapshot ({0})")]
    Save(String),
    #[error("failed to process raft message ({0})")]
    Rejected(#[from] Rejected),
}

/// Reads the message that precedes the database. Also returns the part of the database that was received with it.
async fn read_head(body: &mut Incoming) -> Result<(Message, Bytes), ReceiveError> {
    let failed = |reason: &dyn std::fmt::Display| ReceiveError::Head(reason.to_string());
    let mut buffered = BytesMut::new();
    loop {
        if let Some(len) = buffered.first_chunk().map(|len| u64::from_be_bytes(*len)) {
            if len > HEAD_BYTES_MAX {
                return Err(failed(&"raftsnap: error message too long"));
            }
            if (buffered.len() - LENGTH_BYTES) as u64 >= len {
                let mut all = buffered.freeze();
                let _ = all.split_to(LENGTH_BYTES);
                let head = all.split_to(usize::try_from(len).unwrap_or(0));
                return Ok((codec::decode_message(head).map_err(|error| failed(&error))?, all));
            }
        }

        let piece = tokio::time::timeout(STALL_TIMEOUT, client::next_chunk(body)).await;
        match piece.map_err(|_| failed(&"i/o timeout"))? {
            Some(piece) => buffered.extend_from_slice(&piece.map_err(|error| failed(&error))?),
            None => return Err(failed(&"unexpected EOF")),
        }
    }
}

/// Writes the received chunks to a file and syncs it. `None` marks the end of the database. If the channel is closed
/// before that, the transfer was interrupted.
fn save(
    received: ReceivedDatabase,
    mut chunks: mpsc::Receiver<Option<Bytes>>,
    message: Message,
    metrics: &Metrics,
) -> std::io::Result<Installation> {
    let mut writer = CopyWriter::new(received);
    loop {
        match chunks.blocking_recv() {
            Some(Some(chunk)) => writer.write(&chunk)?,
            Some(None) => break,
            None => return Err(std::io::ErrorKind::UnexpectedEof.into()),
        }
    }

    let start = Instant::now();
    let installation = writer.finish()?.sync(message)?;
    metrics.etcd_snap_db_fsync_duration_seconds.observe_time(start.elapsed());
    Ok(installation)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use disk::MemDisk;

    use super::*;

    const DIR: &str = "/snap";

    fn empty_disk(seed: u64) -> MemDisk {
        let disk = MemDisk::new(seed);
        disk.create_dir_all(Path::new(DIR), 0o700).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        disk
    }

    fn database() -> Bytes {
        let mut backend =
            backend::Backend::open(Arc::new(MemDisk::new(0)), Path::new("/db"), Default::default()).unwrap();
        backend.put(backend::Bucket::Meta, Bytes::from_static(b"k"), Bytes::from_static(b"v"));
        backend.commit().unwrap();
        let database = replica::Database::new(Arc::new(MemDisk::new(0)), "/snap".into(), Default::default());
        let (mut body, sending) = PinnedCopy::new(backend.read().snapshot_source(), database).send(
            "head".into(),
            crate::stats::Stats::new(false),
            drop,
        );
        let mut all = BytesMut::new();
        let receiving = async {
            while let Some(frame) =
                std::future::poll_fn(|cx| std::pin::Pin::new(&mut body).poll_frame(cx)).await
            {
                all.extend_from_slice(frame.unwrap().data_ref().unwrap());
            }
        };
        tokio::runtime::Runtime::new()
            .unwrap()
            .block_on(async { tokio::join!(sending, receiving).0.unwrap() });
        assert_eq!(all.split_to(4), "head");
        assert_eq!(all.len() as u64, backend.size());
        all.freeze()
    }

    fn receive(disk: &MemDisk, bytes: &Bytes, is_complete: bool) -> std::io::Result<()> {
        let (to, from) = mpsc::channel(1000);
        for start in (0..bytes.len()).step_by(5000) {
            to.try_send(Some(bytes.slice(start..bytes.len().min(start + 5000)))).unwrap();
        }
        if is_complete {
            to.try_send(None).unwrap();
        }
        drop(to);
        let (disk, len) = (Arc::new(disk.clone()), bytes.len() as u64);
        let received = ReceivedDatabase::create(disk, DIR.into(), Index(31), 1, len)?;
        let message = Message { snapshot: Some(Box::default()), ..Message::default() };
        save(received, from, message, &Metrics::default())?.step(Some(Index(0))).map(drop)
    }

    #[test]
    fn received_database_is_complete_or_missing_after_a_crash() {
        let bytes = database();
        let path = Path::new(DIR).join("000000000000001f.snap.db");
        receive(&empty_disk(0), &bytes, true).unwrap();
        for op in 1.. {
            let disk = empty_disk(op);
            disk.crash_at_op(op);
            let done = receive(&disk, &bytes, true).is_ok();
            let after = disk.crash(op);
            assert!(after.exists(&path) || !done, "acknowledged and lost, with a crash at operation {op}");
            if after.exists(&path) {
                let found = backend::ReadTx::open(&after, &path).unwrap();
                assert_eq!(found.get(backend::Bucket::Meta, b"k").unwrap().unwrap(), "v");
                assert_eq!(found.size(), bytes.len() as u64);
            }
            if done {
                assert!(op > 5, "only {op} operations");
                return;
            }
        }
    }

    #[test]
    fn interrupted_and_invalid_databases_are_removed() {
        let (disk, bytes) = (empty_disk(0), database());
        for (bytes, is_complete) in [(&bytes, false), (&bytes.slice(..8192), true), (&Bytes::new(), true)] {
            assert!(receive(&disk, bytes, is_complete).is_err());
        }
        assert!(disk.list(Path::new(DIR)).unwrap().is_empty());
        assert!(receive(&disk, &bytes, true).is_ok());
        assert!(receive(&disk, &bytes, true).is_ok(), "the same database can be received again");
        assert_eq!(disk.list(Path::new(DIR)).unwrap(), ["000000000000001f.snap.db"]);
    }

    #[test]
    fn dropped_transfer_counts_as_failed_and_leaves_others_in_flight() {
        let (metrics, from) = (&Metrics::default(), "sender");
        let in_flight = metrics.etcd_network_snapshot_receive_inflights_total.with(&[from]);
        let (first, second) = (ReceiveMetrics::start(metrics, from), ReceiveMetrics::start(metrics, from));
        drop(first);
        assert_eq!(in_flight.get(), 1.0);
        drop(second);
        assert_eq!(in_flight.get(), 0.0);
        assert_eq!(metrics.etcd_network_snapshot_receive_failures.with(&[from]).get(), 2);
    }
}
