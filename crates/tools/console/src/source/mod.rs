//! Reads keys, leases and users from a cluster or from a snapshot.
mod cluster;
mod download;
mod readable;
mod scan;
mod snapshot;

use bytes::Bytes;
use client::range;
use http::StatusCode;
use proto::authpb::Permission;
use proto::etcdserverpb::{LeaseTimeToLiveResponse, RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;

pub use self::cluster::Cluster;
pub(crate) use self::readable::Readable;
pub(crate) use self::scan::Scan;
pub use self::snapshot::Snapshot;
pub(crate) use self::snapshot::blocking;
use crate::problem::{Problem, Result};

/// What a console shows.
pub enum Source {
    /// A running cluster.
    Cluster(Cluster),
    /// A file.
    Snapshot(Snapshot),
}

/// Users with their roles, and roles with their permissions.
#[derive(Clone, Default)]
pub(crate) struct Access {
    pub is_enabled: bool,
    /// Whether the cluster only reveals the user of the console.
    pub is_partial: bool,
    pub users: Vec<(String, Vec<String>)>,
    pub roles: Vec<(String, Vec<Permission>)>,
}

impl Source {
    pub(crate) fn cluster(&self) -> Result<&Cluster> {
        match self {
            Source::Cluster(cluster) => Ok(cluster),
            Source::Snapshot(_) => Err(Problem::new(
                StatusCode::CONFLICT,
                "A snapshot does not change.",
                "To see a running cluster, start the console without `--snapshot`.",
            )),
        }
    }

    /// Reads from one member, so that keys can be browsed while the cluster has no quorum.
    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        match self {
            Source::Cluster(cluster) => {
                Ok(cluster.client.range(RangeRequest { serializable: true, ..request }).await?)
            }
            Source::Snapshot(snapshot) => snapshot.range(&request).await,
        }
    }

    /// Returns a key at a revision, or at the current one for 0.
    pub(crate) async fn get(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>> {
        Ok(self.range(RangeRequest { revision, ..range::key(key.clone()) }).await?.kvs.pop())
    }

    pub(crate) async fn count(&self, prefix: &[u8]) -> Result<i64> {
        let (key, range_end) = range::prefix(prefix);
        Ok(self.range(RangeRequest { range_end, count_only: true, ..range::key(key) }).await?.count)
    }

    /// Returns the current revision. The user must be permitted to read `key`.
    pub(crate) async fn revision(&self, key: &[u8]) -> Result<i64> {
        Ok(self.probe(key, 0).await?.header.unwrap_or_default().revision)
    }

    /// Returns the oldest revision that is not compacted. It is found by bisection, because no cheap call returns it.
    pub(crate) async fn oldest_revision(&self, key: &[u8]) -> Result<i64> {
        let (mut low, mut high) = (1, self.revision(key).await?);
        while low < high {
            let middle = low.midpoint(high);
            match self.probe(key, middle).await {
                Ok(_) => high = middle,
                Err(problem) if problem.is_compacted() => low = middle + 1,
                Err(problem) => return Err(problem),
            }
        }
        Ok(low)
    }

    async fn probe(&self, key: &[u8], revision: i64) -> Result<RangeResponse> {
        self.range(RangeRequest { revision, count_only: true, ..range::key(range::from_key(key).0) }).await
    }

    /// Returns the revisions below `before` that have deleted a key, in ascending order. Reads the whole history.
    pub(crate) async fn deletions(&self, key: &Bytes, before: i64) -> Result<Vec<i64>> {
        let mut revisions = match self {
            Source::Cluster(cluster) => cluster.deletions(key, self.revision(key).await?).await?,
            Source::Snapshot(snapshot) => snapshot.deletions(key.clone()).await?,
        };
        revisions.retain(|revision| *revision < before);
        Ok(revisions)
    }

    pub(crate) async fn lease_ids(&self) -> Result<Vec<i64>> {
        match self {
            Source::Cluster(cluster) => cluster.lease_ids().await,
            Source::Snapshot(snapshot) => Ok(snapshot.leases.keys().copied().collect()),
        }
    }

    /// Returns a lease, unless it has ended.
    pub(crate) async fn lease(&self, id: i64, with_keys: bool) -> Result<Option<LeaseTimeToLiveResponse>> {
        match self {
            Source::Cluster(cluster) => cluster.lease(id, with_keys).await,
            Source::Snapshot(snapshot) => Ok(snapshot.leases.get(&id).cloned()),
        }
    }

    pub(crate) async fn access(&self) -> Result<Access> {
        match self {
            Source::Cluster(cluster) => cluster.access().await,
            Source::Snapshot(snapshot) => snapshot.access(),
        }
    }
}
