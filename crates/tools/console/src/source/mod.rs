//! Reads keys, leases and users from a cluster or from a snapshot.
mod cluster;
mod download;
mod readable;
mod snapshot;

use bulk::{KeyRange, State};
use bytes::Bytes;
use client::range;
use http::StatusCode;
use proto::authpb::Permission;
use proto::etcdserverpb::{LeaseTimeToLiveResponse, RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;

pub use self::cluster::Cluster;
pub(crate) use self::readable::Readable;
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

    /// Returns the cluster if the console may write to it.
    pub(crate) fn writable(&self) -> Result<&Cluster> {
        Some(self.cluster()?).filter(|cluster| cluster.allows_writes).ok_or_else(|| {
            Problem::new(
                StatusCode::FORBIDDEN,
                "The console is read-only.",
                "Restart it with `--allow-writes`.",
            )
        })
    }

    /// Returns the cluster if the user may see what the console reads by itself.
    pub(crate) async fn trusted(&self) -> Result<&Cluster> {
        let cluster = self.cluster()?;
        if cluster.is_trusted().await? { Ok(cluster) } else { Err(Problem::needs_root()) }
    }

    /// Returns the parts of a prefix that the user may read, in order. Fails if there is none.
    pub(crate) async fn readable(&self, prefix: &[u8]) -> Result<Vec<KeyRange>> {
        let whole = range::prefix(prefix);
        let Source::Cluster(cluster @ Cluster { user: Some(_), .. }) = self else { return Ok(vec![whole]) };
        match cluster.check_readable(whole.clone()).await {
            Ok(()) => Ok(vec![whole]),
            Err(problem) if problem.is_denied() => {
                let parts = cluster.rights().await.map(|rights| rights.read.within(whole));
                parts.ok().filter(|parts| !parts.is_empty()).ok_or(problem)
            }
            Err(problem) => Err(problem),
        }
    }

    /// Reads from one member, so that keys can be browsed while the cluster has no quorum.
    pub(crate) fn state(&self) -> State {
        match self {
            Source::Cluster(cluster) => State::of_member(&cluster.client),
            Source::Snapshot(snapshot) => snapshot.file.state(),
        }
    }

    pub(crate) async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        Ok(self.state().at(request.revision).range(request).await?)
    }

    /// Returns a key at a revision, or at the current one for 0.
    pub(crate) async fn get(&self, key: &Bytes, revision: i64) -> Result<Option<KeyValue>> {
        Ok(self.state().at(revision).get(key).await?)
    }

    pub(crate) async fn count(&self, prefix: &[u8]) -> Result<i64> {
        Ok(self.state().count(range::prefix(prefix)).await?)
    }

    /// Returns the current revision. The user must be permitted to read `key`.
    pub(crate) async fn revision(&self, key: &[u8]) -> Result<i64> {
        Ok(self.state().latest_revision(key).await?)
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
