//! Reads keys from a cluster, a snapshot or a continuous backup.
mod backup;
mod scan;
mod snapshot;

use bytes::Bytes;
use client::{Client, range};
use mvcc::KvReader;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;

pub use self::backup::{Backup, Coverage, Exported};
pub use self::scan::Scan;
pub use self::snapshot::SnapshotFile;
use crate::{Error, Result};

/// The first key and the end of a range, as in a request: the end is empty for a single key, and `\0` for no bound.
pub type KeyRange = (Bytes, Bytes);

/// The keys of a cluster or of a file, at one revision or at the latest.
#[derive(Clone)]
pub struct State {
    origin: Origin,
    revision: i64,
}

#[derive(Clone)]
enum Origin {
    Cluster {
        client: Client,
        serializable: bool,
    },
    /// With the ids of the members in the file.
    File(KvReader, Vec<u64>),
}

impl State {
    /// Returns the present of a cluster.
    pub fn of_cluster(client: &Client) -> State {
        State { origin: Origin::Cluster { client: client.clone(), serializable: false }, revision: 0 }
    }

    /// Returns what one member has, which needs no quorum.
    pub fn of_member(client: &Client) -> State {
        State { origin: Origin::Cluster { client: client.clone(), serializable: true }, revision: 0 }
    }

    /// Returns the state at a revision, or the latest for 0.
    #[must_use]
    pub fn at(&self, revision: i64) -> State {
        State { origin: self.origin.clone(), revision }
    }

    /// Reads at the revision of this state.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        let request = RangeRequest { revision: self.revision, ..request };
        match &self.origin {
            Origin::Cluster { client, serializable } => {
                Ok(client.range(RangeRequest { serializable: *serializable, ..request }).await?)
            }
            Origin::File(kv, _) => {
                let kv = kv.clone();
                let query = store::range::query(&request);
                blocking(move || store::range::response(kv.range(&query)?).map_err(Error::damaged)).await
            }
        }
    }

    /// Returns a key with its value.
    pub async fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        Ok(self.range(range::key(key.to_vec())).await?.kvs.pop())
    }

    /// Returns the number of keys in a range.
    pub async fn count(&self, (key, range_end): KeyRange) -> Result<i64> {
        Ok(self.range(RangeRequest { range_end, count_only: true, ..range::key(key) }).await?.count)
    }

    /// Returns the latest revision. Fails if this state is compacted, or if the user may not read `key`.
    pub async fn latest_revision(&self, key: &[u8]) -> Result<i64> {
        Ok(self.header(key).await?.revision)
    }

    pub(crate) async fn cluster_id(&self, key: &[u8]) -> Result<u64> {
        Ok(self.header(key).await?.cluster_id)
    }

    /// Returns the ids of the members of a file.
    pub(crate) fn members(&self) -> Option<&[u64]> {
        if let Origin::File(_, members) = &self.origin { Some(members) } else { None }
    }

    async fn header(&self, key: &[u8]) -> Result<proto::etcdserverpb::ResponseHeader> {
        let request = RangeRequest { count_only: true, ..range::key(range::from_key(key).0) };
        Ok(self.range(request).await?.header.unwrap_or_default())
    }

    /// Returns the oldest revision that is not compacted. It is found by bisection, because no cheap call returns it.
    pub async fn oldest_revision(&self, key: &[u8]) -> Result<i64> {
        let mut low = 1;
        let mut high = self.at(0).latest_revision(key).await?;
        while low < high {
            let middle = low.midpoint(high);
            match self.at(middle).latest_revision(key).await {
                Ok(_) => high = middle,
                Err(error) if error.is_compacted() => low = middle + 1,
                Err(error) => return Err(error),
            }
        }
        Ok(low)
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(read).await.map_err(Error::damaged)?
}
