//! Leader elections. An election is the queue of a lock, in which each key has a value. Its oldest key leads.
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{Compare, RangeRequest, RangeResponse, WatchCreateRequest};
use proto::mvccpb::KeyValue;

use crate::kv::bytes;
use crate::session::queue_prefix;
use crate::{Client, Error, LockGuard, Op, Txn, range};

const PAUSE_BEFORE_RETRY: Duration = Duration::from_millis(200);

/// A leader election. Programs that use Go's package `concurrency` or `etcdctl elect` can take part in it too.
#[derive(Clone)]
pub struct Election {
    client: Client,
    name: Bytes,
}

/// The key and value of the leader of an election whenever they change, or `None` while it has no candidates. The stream
/// only ends after an error, such as a missing permission.
pub type Leaders = BoxStream<'static, Result<Option<KeyValue>, Error>>;

impl Client {
    /// Returns the election `name`, whose keys begin with `name/`.
    #[must_use]
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        Election { client: self.clone(), name: bytes(name) }
    }
}

impl Election {
    /// Waits until this candidate leads, and others see its `value`. Candidates lead in the order of their calls. If this
    /// process dies, its leadership ends after `ttl`, in whole seconds. Dropping the future withdraws the candidate.
    ///
    /// # Errors
    /// A request has failed, or [`Error::SessionExpired`] if the lease has ended during the wait.
    pub async fn campaign(&self, value: impl AsRef<[u8]>, ttl: Duration) -> Result<Leadership, Error> {
        let guard = self.client.acquire_with_value(&self.name, bytes(value), ttl).await?;
        Ok(Leadership { client: self.client.clone(), guard })
    }

    /// Returns the key and value of the leader, or `None` if there are no candidates.
    ///
    /// # Errors
    /// The request has failed.
    pub async fn leader(&self) -> Result<Option<KeyValue>, Error> {
        Ok(self.read_oldest_key().await?.kvs.pop())
    }

    /// Returns the present leader, and then each new leader or value. Of several changes in quick succession, only the
    /// last may appear. The stream waits while the cluster is unavailable, and continues after a compaction.
    pub fn observe(&self) -> Leaders {
        let leaders = stream::try_unfold(self.observer(), |mut observer| async {
            loop {
                match observer.next().await {
                    Ok(mut response) => return Ok(Some((response.kvs.pop(), observer))),
                    Err(error) if error.is_transient() => tokio::time::sleep(PAUSE_BEFORE_RETRY).await,
                    Err(error) => return Err(error),
                }
            }
        });
        leaders.boxed()
    }

    /// Like [`Election::observe`], with whole responses and all errors.
    #[must_use]
    #[doc(hidden)]
    pub fn observer(&self) -> Observer {
        Observer { election: self.clone(), returned_keys: None, read_revision: None }
    }

    async fn read_oldest_key(&self) -> Result<RangeResponse, Error> {
        let (key, range_end) = range::prefix(&queue_prefix(&self.name));
        let oldest = RangeRequest {
            range_end,
            limit: 1,
            sort_order: SortOrder::Ascend.into(),
            sort_target: SortTarget::Create.into(),
            ..range::key(key)
        };
        self.client.range(oldest).await
    }

    /// Waits until the leader may differ from that at `revision`.
    async fn wait_for_change(&self, revision: i64) -> Result<(), Error> {
        let (key, range_end) = range::prefix(&queue_prefix(&self.name));
        let create =
            WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() };
        let mut watcher = self.client.watch(create).reporting_streams();

        // Each response after the confirmation counts: an event, a compaction, or a new stream, which may lead to a
        // restored cluster.
        if watcher.next().await?.is_some_and(|response| response.created) {
            watcher.next().await?;
        }
        Ok(())
    }
}

/// Reads the leader of an election again after each change of its keys.
pub struct Observer {
    election: Election,
    /// The keys of the last response that was returned.
    returned_keys: Option<Vec<KeyValue>>,
    /// The revision of the last read, or `None` if the next read is due.
    read_revision: Option<i64>,
}

impl Observer {
    /// Returns the first response, and then each one with another leader or value. It has no key if nobody leads.
    ///
    /// # Errors
    /// A request has failed. The next call tries again.
    pub async fn next(&mut self) -> Result<RangeResponse, Error> {
        loop {
            if let Some(revision) = self.read_revision.take() {
                self.election.wait_for_change(revision).await?;
            }

            let response = self.election.read_oldest_key().await?;
            self.read_revision = Some(response.header.as_ref().map_or(0, |header| header.revision));
            if self.returned_keys.as_ref() != Some(&response.kvs) {
                self.returned_keys = Some(response.kvs.clone());
                return Ok(response);
            }
        }
    }
}

/// The leadership of an election. Dropping it resigns in the background. If that fails, it ends with its time to live.
#[must_use = "the leader resigns when this is dropped"]
pub struct Leadership {
    client: Client,
    guard: LockGuard,
}

impl Leadership {
    /// Changes the value that others see, without a new election.
    ///
    /// # Errors
    /// The request has failed, or [`Error::SessionExpired`] if this candidate no longer leads.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let put = Op::put_with_lease(&self.guard.key().key, value, self.guard.session().lease());
        let response = self.client.kv().txn(Txn::new().when(self.is_held()).then(put)).await?;
        if response.succeeded { Ok(()) } else { Err(Error::SessionExpired) }
    }

    /// Returns a condition that holds while this candidate leads. A paused process can lose its leadership without
    /// noticing, so only transactions with this condition are protected.
    #[must_use]
    pub fn is_held(&self) -> Compare {
        self.guard.is_held()
    }

    /// Returns a number that is higher for each later leader, for the same use as [`LockGuard::fencing_token`]. It can be
    /// compared with `Election.Rev` of Go's client.
    #[must_use]
    pub fn fencing_token(&self) -> i64 {
        self.guard.key().revision
    }

    /// Waits until the leader's key is deleted, or its lease could not be renewed in time. Each call opens a watch.
    pub async fn lost(&self) {
        tokio::select! {
            () = self.guard.lost() => {}
            () = self.guard.session().wait_until_removed(self.guard.key()) => {}
        }
    }

    /// Lets the next candidate lead, and waits for that.
    ///
    /// # Errors
    /// The request has failed. The leadership then ends with its time to live.
    pub async fn resign(self) -> Result<(), Error> {
        self.guard.release().await
    }
}
