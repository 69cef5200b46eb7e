//! Follows a prefix: lists its keys in pages, and then watches them.
//!
//! Revisions and IDs do not reveal every restore: a restored cluster can keep its ID, and reach the same revision with
//! other writes. But a restore breaks the stream of the watch. So the follower keeps a digest of the keys that it has
//! returned, and compares it with the cluster's keys whenever the watch has a new stream. Keys are read only after that
//! stream is open, so that no restore can fall between the two unnoticed.
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use prost::Message;
use proto::etcdserverpb::{RangeRequest, WatchCreateRequest};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use crate::{Client, Error, ErrorKind, Options, Watcher, range};

const FIRST_PAGE_KEYS: usize = 64;
const PAGE_KEYS_MAX: usize = 4096;
/// The size that a page has if its values are like those of the previous page.
const PAGE_BYTES: usize = 2 << 20;
/// A larger page is not received, unless it has only one key.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// Go etcd counts all remaining keys for each page, which can take longer than the client's timeout.
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE_BEFORE_RETRY: Duration = Duration::from_millis(200);

/// A step that keeps a copy of a prefix equal to the cluster. See [`Kv::follow_prefix`](crate::Kv::follow_prefix).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Update {
    /// Discard all keys. A [`Update::Put`] for each present key follows, and then [`Update::Synced`], unless another
    /// reset comes first.
    Reset,
    /// The key exists with this value.
    Put(KeyValue),
    /// The key was deleted. Only `key` and `mod_revision` are set.
    Delete(KeyValue),
    /// The puts since the last reset are all keys of the prefix at one revision. Changes follow. If the cluster was restored
    /// while they were read, they may be from both before and after the restore, and a reset follows at once.
    Synced,
}

/// The updates of a prefix. The stream only ends after an error, such as a missing permission. Dropping it cancels the
/// watch.
pub type Updates = BoxStream<'static, Result<Update, Error>>;

pub(crate) async fn start(client: Client, prefix: &[u8]) -> Result<Updates, Error> {
    let (key, range_end) = range::prefix(prefix);
    let prefix = Prefix { client, key, range_end };
    let revision = prefix.latest_revision().await?;

    let batches = stream::try_unfold(Follower::new(prefix, revision), |mut follower| async {
        let updates = follower.next_batch().await?;
        Ok::<_, Error>(Some((stream::iter(updates).map(Ok), follower)))
    });
    Ok(batches.try_flatten().boxed())
}

struct Follower {
    prefix: Prefix,
    watcher: Watcher,
    /// The digest of the keys that were returned since the last reset. `None` until that reset is returned.
    digest: Option<Digest>,
    /// The keys that remain to be returned before the events.
    listing: Option<Pages>,
}

impl Follower {
    fn new(prefix: Prefix, revision: i64) -> Follower {
        let create = WatchCreateRequest {
            key: prefix.key.clone(),
            range_end: prefix.range_end.clone(),
            start_revision: revision + 1,
            // The digest needs the value that an event replaces.
            prev_kv: true,
            // With notifications, a quiet watch resumes at a recent revision.
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let watcher = prefix.client.watch(create).reporting_streams();
        Follower { prefix, watcher, digest: None, listing: None }
    }

    /// Returns the next updates, which may be none.
    async fn next_batch(&mut self) -> Result<Vec<Update>, Error> {
        let result = if self.listing.is_some() { self.list().await } else { self.watch().await };
        match result {
            Ok(Some(updates)) => return Ok(updates),
            Ok(None) => {}
            Err(error) if matches!(error.kind(), ErrorKind::Compacted | ErrorKind::FutureRevision) => {}
            Err(error) => return Err(error),
        }

        self.start_over().await?;
        Ok(Vec::new())
    }

    async fn start_over(&mut self) -> Result<(), Error> {
        loop {
            tokio::time::sleep(PAUSE_BEFORE_RETRY).await;
            match self.prefix.latest_revision().await {
                Err(error) if error.is_transient() => {}
                revision => {
                    *self = Follower::new(self.prefix.clone(), revision?);
                    return Ok(());
                }
            }
        }
    }

    async fn list(&mut self) -> Result<Option<Vec<Update>>, Error> {
        let (Some(pages), Some(digest)) = (&mut self.listing, &mut self.digest) else { return Ok(None) };
        let Some(page) = pages.next().await? else {
            self.listing = None;
            return Ok(Some(vec![Update::Synced]));
        };
        page.iter().for_each(|kv| digest.add(kv));
        Ok(Some(page.into_iter().map(Update::Put).collect()))
    }

    /// Returns `None` if the watch cannot continue from the keys that were returned.
    async fn watch(&mut self) -> Result<Option<Vec<Update>>, Error> {
        let response = match self.watcher.next().await {
            // One revision can exceed the limit although each of its keys fits into a page.
            Err(error) if error.kind() == ErrorKind::MessageTooLarge => None,
            response => response?,
        };
        let Some(response) = response.filter(|response| !response.canceled) else { return Ok(None) };

        let revision = self.watcher.received_revision();
        let Some(digest) = &mut self.digest else {
            self.digest = Some(Digest::default());
            self.listing = Some(self.prefix.pages(revision));
            return Ok(Some(vec![Update::Reset]));
        };
        if response.created {
            let is_same_history = digest.matches(self.prefix.pages(revision)).await?;
            return Ok(is_same_history.then(Vec::new));
        }
        Ok(Some(response.events.into_iter().map(|event| digest.apply(event)).collect()))
    }
}

#[derive(Clone)]
struct Prefix {
    client: Client,
    key: Bytes,
    range_end: Bytes,
}

impl Prefix {
    async fn latest_revision(&self) -> Result<i64, Error> {
        let request = RangeRequest { count_only: true, ..range::key(self.key.clone()) };
        Ok(self.client.range(request).await?.header.map_or(0, |header| header.revision))
    }

    fn pages(&self, revision: i64) -> Pages {
        Pages { rest: self.clone(), revision, keys_max: FIRST_PAGE_KEYS, is_done: false }
    }
}

/// Reads the keys of a prefix at one revision.
struct Pages {
    /// The keys that have not been read yet.
    rest: Prefix,
    revision: i64,
    keys_max: usize,
    is_done: bool,
}

impl Pages {
    /// Returns the next page, or `None` after the last. Waits while the cluster is unavailable.
    async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, Error> {
        while !self.is_done {
            let request = RangeRequest {
                range_end: self.rest.range_end.clone(),
                revision: self.revision,
                limit: i64::try_from(self.keys_max).unwrap_or(1),
                ..range::key(self.rest.key.clone())
            };
            match self.client().range(request).await {
                Ok(response) => {
                    self.advance(&response.kvs, response.more);
                    return Ok(Some(response.kvs));
                }
                // The next attempt asks for fewer keys.
                Err(error) if error.kind() == ErrorKind::MessageTooLarge && self.keys_max > 1 => {}
                Err(error) if error.is_transient() => tokio::time::sleep(PAUSE_BEFORE_RETRY).await,
                Err(error) => return Err(error),
            }

            self.keys_max = self.keys_max.div_ceil(4);
        }
        Ok(None)
    }

    fn advance(&mut self, page: &[KeyValue], has_more: bool) {
        let Some(last) = page.last().filter(|_| has_more) else {
            self.is_done = true;
            return;
        };
        self.rest.key = [&last.key[..], b"\0"].concat().into();

        let mean_bytes = page.iter().map(Message::encoded_len).sum::<usize>() / page.len();
        let fitting_keys = PAGE_BYTES / mean_bytes.max(1);
        self.keys_max = fitting_keys.min(2 * self.keys_max).clamp(1, PAGE_KEYS_MAX);
    }

    /// Returns a client with the limits for the next page.
    fn client(&self) -> Client {
        let client = &self.rest.client;
        let mut options = Options::clone(&client.options);
        if self.keys_max > 1 {
            options.max_recv_bytes = options.max_recv_bytes.min(PAGE_BYTES_MAX);
        }
        let timeout = client.timeout.map(|timeout| timeout.max(PAGE_TIMEOUT));
        Client { options: Arc::new(options), timeout, ..client.clone() }
    }
}

/// A hash of a set of keys with their values and revisions, which does not depend on their order.
#[derive(Default)]
struct Digest {
    hasher: RandomState,
    sum: u64,
}

impl Digest {
    fn hash(&self, kv: &KeyValue) -> u64 {
        self.hasher.hash_one((&kv.key, &kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease))
    }

    fn add(&mut self, kv: &KeyValue) {
        self.sum = self.sum.wrapping_add(self.hash(kv));
    }

    /// Accounts for an event. If a compaction has removed its previous value, the next comparison causes a reset.
    fn apply(&mut self, event: Event) -> Update {
        if let Some(previous) = &event.prev_kv {
            self.sum = self.sum.wrapping_sub(self.hash(previous));
        }

        let is_delete = event.r#type() == EventType::Delete;
        let kv = event.kv.unwrap_or_default();
        if is_delete {
            return Update::Delete(kv);
        }
        self.add(&kv);
        Update::Put(kv)
    }

    async fn matches(&self, mut pages: Pages) -> Result<bool, Error> {
        let mut other = Digest { hasher: self.hasher.clone(), sum: 0 };
        while let Some(page) = pages.next().await? {
            page.iter().for_each(|kv| other.add(kv));
        }
        Ok(other.sum == self.sum)
    }
}
