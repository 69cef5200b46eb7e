//! Sessions, on which locks and elections are based: a lease that is kept alive, with keys attached to it.
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::*;
use proto::mvccpb::event::EventType;
use tokio::sync::watch;

use crate::{Client, Error, range};

const PAUSE_BEFORE_RETRY: Duration = Duration::from_secs(1);

/// A lease that is renewed in the background until the session is closed or the lease expires.
pub struct Session {
    client: Client,
    lease: i64,
    expired: watch::Receiver<bool>,
    renewal_task: tokio::task::JoinHandle<()>,
}

/// The key of a session in the queue for a lock or an election. The queue consists of all keys with the same prefix,
/// ordered by create revision.
#[derive(Clone, Debug)]
pub struct QueueKey {
    /// `prefix/lease`, with the lease id in hexadecimal.
    pub key: Bytes,
    /// Create revision of the key.
    pub revision: i64,
    prefix: Bytes,
}

/// Returns the prefix of the keys in the queue `name`.
pub(crate) fn queue_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

impl Session {
    /// Grants a lease of `ttl` seconds and keeps it alive.
    ///
    /// # Errors
    /// The lease cannot be granted.
    pub async fn open(client: &Client, ttl: i64) -> Result<Session, Error> {
        let client = client.clone().with_timeout(None);
        let granted = client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?;
        let lease = granted.id;

        let (sender, expired) = watch::channel(false);
        let mut renewals = client.lease_keep_alive(lease);
        renewals.confirm(tokio::time::Instant::now(), granted.ttl);
        let renewal_task = tokio::spawn(async move {
            while let Ok(Some(_)) = renewals.next().await {}
            // The send fails if the session has been dropped.
            let _ = sender.send(true);
        });
        Ok(Session { client, lease, expired, renewal_task })
    }

    /// Returns the id of the lease.
    #[must_use]
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Waits until the lease has expired or cannot be renewed.
    pub async fn expired(&self) {
        let mut expired = self.expired.clone();
        // An error means that the task has ended, so the lease is no longer renewed either.
        let _ = expired.wait_for(|expired| *expired).await;
    }

    /// Revokes the lease, which deletes the keys of the session.
    ///
    /// # Errors
    /// The lease cannot be revoked.
    pub async fn close(self) -> Result<(), Error> {
        self.end().await
    }

    /// Stops the renewals at once, and returns a future that revokes the lease.
    pub(crate) fn end(&self) -> impl Future<Output = Result<(), Error>> + use<> {
        self.renewal_task.abort();
        let client = self.client.clone();
        let id = self.lease;
        async move { client.lease_revoke(LeaseRevokeRequest { id }).await.map(drop) }
    }

    /// Creates the key of this session in the queue `name/`, with the given value. If the key exists, its value is not
    /// changed.
    ///
    /// # Errors
    /// The transaction failed.
    pub async fn join(&self, name: &[u8], value: Bytes) -> Result<QueueKey, Error> {
        let prefix = queue_prefix(name);
        let key = Bytes::from([&prefix[..], format!("{:x}", self.lease).as_bytes()].concat());
        let put = PutRequest { key: key.clone(), value, lease: self.lease, ..PutRequest::default() };
        let response = self
            .client
            .txn(TxnRequest {
                compare: vec![crate::When::absent(&key)],
                success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
                failure: vec![RequestOp { request: Some(Request::RequestRange(range::key(key.clone()))) }],
            })
            .await?;

        let found = response.responses.first().and_then(|op| match &op.response {
            Some(response_op::Response::ResponseRange(found)) => {
                found.kvs.first().map(|kv| kv.create_revision)
            }
            _ => None,
        });
        let now = response.header.map_or(0, |header| header.revision);
        Ok(QueueKey { key, revision: found.unwrap_or(now), prefix })
    }

    /// Waits until all older keys of the queue are deleted, and returns the header of the last response.
    ///
    /// # Errors
    /// A request failed, or [`Error::SessionExpired`] if `own` was deleted.
    pub async fn wait_for_turn(&self, own: &QueueKey) -> Result<ResponseHeader, Error> {
        loop {
            let (key, range_end) = range::prefix(&own.prefix);
            let predecessor = RangeRequest {
                key,
                range_end,
                limit: 1,
                sort_order: SortOrder::Descend.into(),
                sort_target: SortTarget::Create.into(),
                keys_only: true,
                max_create_revision: own.revision - 1,
                ..RangeRequest::default()
            };
            let response = self.client.range(predecessor).await?;
            let header = response.header.unwrap_or_default();
            let Some(previous) = response.kvs.into_iter().next() else {
                return self.check_queued(own).await;
            };
            self.wait_for_delete(previous.key, header.revision + 1).await?;
        }
    }

    /// Fails if `own` was deleted. The session only learns of a revoked lease with its next keep-alive.
    async fn check_queued(&self, own: &QueueKey) -> Result<ResponseHeader, Error> {
        let response = self.client.range(range::key(own.key.clone())).await?;
        match response.kvs.first() {
            Some(record) if record.create_revision == own.revision => Ok(response.header.unwrap_or_default()),
            _ => Err(Error::SessionExpired),
        }
    }

    /// Waits until `own` is no longer in the queue. Failed requests are retried.
    pub(crate) async fn wait_until_removed(&self, own: &QueueKey) {
        loop {
            let waited = match self.check_queued(own).await {
                Ok(header) => self.wait_for_delete(own.key.clone(), header.revision + 1).await,
                Err(Error::SessionExpired) => return,
                Err(error) => Err(error),
            };
            if waited.is_err() {
                tokio::time::sleep(PAUSE_BEFORE_RETRY).await;
            }
        }
    }

    /// Deletes the key of this session from the queue.
    ///
    /// # Errors
    /// The request failed.
    pub async fn leave(&self, own: &QueueKey) -> Result<(), Error> {
        let delete = DeleteRangeRequest { key: own.key.clone(), ..DeleteRangeRequest::default() };
        self.client.delete_range(delete).await.map(drop)
    }

    async fn wait_for_delete(&self, key: Bytes, start_revision: i64) -> Result<(), Error> {
        let mut watcher =
            self.client.watch(WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() });
        while let Some(response) = watcher.next().await? {
            if response.events.iter().any(|event| event.r#type == i32::from(EventType::Delete)) {
                return Ok(());
            }
        }
        // The watch was canceled, for example because its revision was compacted. The caller reads the queue again.
        Ok(())
    }
}
