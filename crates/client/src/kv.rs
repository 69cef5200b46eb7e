//! Short forms of the common requests for keys.
use bytes::Bytes;
use proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnResponse, WatchCreateRequest,
};
use proto::mvccpb::KeyValue;

use crate::{Client, Error, Events, Txn, Updates, follow, range};

/// Reads, writes and watches keys, given as strings or bytes. For further options, use the methods of [`Client`].
///
/// Each method fails like the call of [`Client`] that it makes.
#[derive(Clone)]
pub struct Kv(Client);

impl Client {
    /// Returns the short forms of requests, as in `client.kv().put("k", "v")`.
    #[must_use]
    pub fn kv(&self) -> Kv {
        Kv(self.clone())
    }
}

pub(crate) fn bytes(text: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(text.as_ref())
}

fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

impl Kv {
    /// Writes a key, and returns the new revision.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.put_with_lease(key, value, 0).await
    }

    /// Like [`Kv::put`], for a key that is deleted when the lease ends.
    pub async fn put_with_lease(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: i64,
    ) -> Result<i64, Error> {
        let request = PutRequest { key: bytes(key), value: bytes(value), lease, ..PutRequest::default() };
        Ok(revision(self.0.put(request).await?.header))
    }

    /// Returns a key with its value and revisions, if it exists.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        Ok(self.0.range(range::key(bytes(key))).await?.kvs.pop())
    }

    /// Returns all keys that start with `prefix`, in order.
    pub async fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        let (key, range_end) = range::prefix(prefix.as_ref());
        Ok(self.0.range(RangeRequest { range_end, ..range::key(key) }).await?.kvs)
    }

    /// Deletes a key, and returns whether it has existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let request = DeleteRangeRequest { key: bytes(key), ..Default::default() };
        Ok(self.0.delete_range(request).await?.deleted > 0)
    }

    /// Deletes all keys that start with `prefix`, and returns their number. An empty prefix deletes all keys.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<i64, Error> {
        let (key, range_end) = range::prefix(prefix.as_ref());
        Ok(self.0.delete_range(DeleteRangeRequest { key, range_end, prev_kv: false }).await?.deleted)
    }

    /// Executes a transaction.
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        self.0.txn(txn.into()).await
    }

    /// Returns all changes of a key after this call, even those before the stream is first polled.
    pub async fn watch(&self, key: impl AsRef<[u8]>) -> Result<Events, Error> {
        self.watch_range((bytes(key), Bytes::new())).await
    }

    /// Like [`Kv::watch`], for all keys that start with `prefix`.
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Events, Error> {
        self.watch_range(range::prefix(prefix.as_ref())).await
    }

    /// Returns the present keys that start with `prefix`, and then each change. After a compaction of unread changes or
    /// a restore, the stream begins again with [`Update::Reset`](crate::Update::Reset). It waits while the cluster is
    /// unavailable.
    pub async fn follow_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Updates, Error> {
        follow::start(self.0.clone(), prefix.as_ref()).await
    }

    async fn watch_range(&self, (key, range_end): (Bytes, Bytes)) -> Result<Events, Error> {
        let now = self.0.range(RangeRequest { count_only: true, ..range::key(key.clone()) }).await?;
        let start_revision = revision(now.header) + 1;
        // With notifications, a quiet watch resumes at a recent revision.
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: true,
            ..Default::default()
        };
        Ok(self.0.watch(create).into_events())
    }
}
