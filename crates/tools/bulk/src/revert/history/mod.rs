//! Reads which keys have changed when.
mod groups;

use std::ops::RangeInclusive;
use std::pin::pin;
use std::time::{Duration, SystemTime};

use backend::Bucket;
use bytes::Bytes;
use client::{Client, Watcher};
use kubernetes::Edit;
use mvcc::RecordKey;
use prost::Message;
use proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use proto::mvccpb::KeyValue;
use tokio::time::timeout;

pub use self::groups::{Group, Groups};
use crate::{Error, Result, SnapshotFile, State};

/// How far back the history is read by default. Go etcd loads all later history into memory for each thousand revisions
/// that a watch reads.
const RECENT_REVISIONS: i64 = 20_000;
/// Silence after which a watch asks whether it has received all old events. Early releases of etcd 3.5 confirm this
/// without checking it, so they need time to send the events first.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_REQUESTS_MAX: usize = 60;

/// One write of one key.
#[derive(Clone)]
pub struct Change {
    /// The timeline of a backup, or else 0.
    pub timeline: u64,
    /// The revision that the write has created.
    pub revision: i64,
    /// Only a backup knows the time.
    pub time: Option<SystemTime>,
    /// What was done.
    pub kind: Kind,
    /// The key.
    pub key: Bytes,
    /// What it has changed in an object of Kubernetes, beyond its status.
    pub edit: Option<Box<Edit>>,
}

/// What a write has done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// It has set a value.
    Put,
    /// It has stored an object of Kubernetes with a `deletionTimestamp`.
    Terminate,
    /// It has deleted the key.
    Delete,
}

impl Change {
    fn new(revision: i64, kv: &KeyValue, previous: impl FnOnce() -> Option<Bytes>) -> Change {
        let edit = Edit::find(&kv.key, &kv.value, previous).map(Box::new);
        let kind = match kv.version {
            0 => Kind::Delete,
            _ if kubernetes::is_terminating(&kv.value) => Kind::Terminate,
            _ => Kind::Put,
        };
        Change { timeline: 0, revision, time: None, kind, edit, key: Bytes::copy_from_slice(&kv.key) }
    }
}

impl Groups {
    /// Adds the changes in a cluster from revision `since` on, or else the recent ones. Returns the revisions that
    /// were read, and whether the cluster has earlier ones.
    pub async fn read_cluster(
        &mut self,
        client: &Client,
        since: Option<i64>,
    ) -> Result<(RangeInclusive<i64>, bool)> {
        let (key, range_end) = self.selection.bounds();
        let state = State::of_cluster(client);
        let oldest = state.oldest_revision(&key).await?;
        let last = state.latest_revision(&key).await?;
        // The state before the oldest revision is compacted.
        let first = since.unwrap_or(last - RECENT_REVISIONS).max(oldest + 1);

        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision: first,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        replay(client, request, last, |kv, previous| {
            if self.selection.contains(&kv.key) {
                self.add(Change::new(kv.mod_revision, &kv, || Some(previous?.value)));
            }
        })
        .await?;
        Ok((first..=last, first > oldest + 1))
    }

    /// Adds the changes in a snapshot since its last compaction. Blocks while it reads the whole file.
    pub fn read_file(&mut self, file: &SnapshotFile) -> Result<()> {
        let oldest = file.kv.compact_revision();
        file.tx.for_each(Bucket::Key, &[], None, |record, value| {
            if let Some(RecordKey { revision, .. }) =
                RecordKey::from_bytes(record).filter(|key| key.revision.main > oldest)
            {
                let kv = KeyValue::decode(value).map_err(Error::damaged)?;
                self.add(Change::new(revision.main, &kv, || store::range::previous_value(&file.kv, &kv)));
            }
            Ok(())
        })
    }
}

/// Passes on the events of a watch up to revision `last`, except for compacted ones. Deletions have version 0.
pub async fn replay(
    client: &Client,
    request: WatchCreateRequest,
    last: i64,
    mut each: impl FnMut(KeyValue, Option<KeyValue>),
) -> Result<()> {
    let mut reached = request.start_revision - 1;
    let mut watcher = client.watch(request.clone());

    while reached < last {
        match next_or_progress(&mut watcher).await? {
            Some(WatchResponse { compact_revision: start_revision @ 1.., .. }) => {
                watcher = client.watch(WatchCreateRequest { start_revision, ..request.clone() });
            }
            Some(response) if response.canceled => {
                return Err(client::Error::WatchRefused(response.cancel_reason).into());
            }
            Some(response) if !response.events.is_empty() => {
                for (kv, previous) in
                    response.events.into_iter().filter_map(|event| Some((event.kv?, event.prev_kv)))
                {
                    reached = kv.mod_revision;
                    each(kv, previous);
                }
            }
            _ => break,
        }
    }
    Ok(())
}

/// Returns the next events, or a response without events if the watch has caught up.
async fn next_or_progress(watcher: &mut Watcher) -> Result<Option<WatchResponse>> {
    let progress = watcher.progress();
    let mut next = pin!(watcher.next());
    for _ in 0..PROGRESS_REQUESTS_MAX {
        if let Ok(response) = timeout(PROGRESS_INTERVAL, &mut next).await {
            return Ok(response?);
        }
        // The queue of requests fills up while the cluster is unreachable.
        let _ = timeout(Duration::ZERO, progress.request()).await;
    }
    Err(client::Error::Deadline.into())
}
