//! A running cluster as the source of a console.
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error, Watcher};
use http::StatusCode;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest, AuthUserListRequest,
    LeaseLeasesRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, WatchCreateRequest, WatchResponse,
};
use tokio::time::timeout;

use super::Access;
use crate::problem::{Problem, Result};

/// Silence after which a watch asks whether it has received all old events. Early releases of etcd 3.5 confirm this
/// without checking it, so they need time to send the events first.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_REQUESTS_MAX: usize = 60;

/// A cluster, and what the console may do with it.
pub struct Cluster {
    /// Client with the timeout of a single call.
    pub client: Client,
    /// Name of the user who has logged in with a password.
    pub user: Option<String>,
    /// Timeout of the calls that sample the members.
    pub sample_timeout: Duration,
    /// Where members serve metrics, if not at their client URLs.
    pub metrics_urls: Vec<String>,
    /// Whether keys may be put and deleted.
    pub allows_writes: bool,
}

impl Cluster {
    pub(super) async fn deletions(&self, key: &Bytes, current: i64) -> Result<Vec<i64>> {
        let watch = |start_revision: i64| {
            let (key, filters) = (key.clone(), vec![FilterType::Noput.into()]);
            self.client.watch(WatchCreateRequest {
                key,
                start_revision,
                filters,
                ..WatchCreateRequest::default()
            })
        };
        let (mut watcher, mut revisions) = (watch(1), Vec::new());
        while revisions.last() < Some(&current) {
            match next_or_progress(&mut watcher).await? {
                Some(response) if response.compact_revision > 0 => watcher = watch(response.compact_revision),
                Some(response) if response.canceled => {
                    return Err(Error::WatchRefused(response.cancel_reason).into());
                }
                Some(response) if !response.events.is_empty() => {
                    revisions
                        .extend(response.events.iter().flat_map(|event| &event.kv).map(|kv| kv.mod_revision));
                }
                _ => break,
            }
        }
        Ok(revisions)
    }

    pub(super) async fn lease_ids(&self) -> Result<Vec<i64>> {
        Ok(self
            .client
            .lease_leases(LeaseLeasesRequest {})
            .await?
            .leases
            .iter()
            .map(|lease| lease.id)
            .collect())
    }

    pub(super) async fn lease(&self, id: i64, keys: bool) -> Result<Option<LeaseTimeToLiveResponse>> {
        let lease = self.client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await?;
        Ok(Some(lease).filter(|lease| lease.ttl >= 0))
    }

    pub(super) async fn access(&self) -> Result<Access> {
        let client = &self.client;
        let listed = client.user_list(AuthUserListRequest {}).await.map_err(Problem::from);
        let (users, is_partial) = match (listed, &self.user) {
            (Ok(list), _) => (list.users, false),
            (Err(problem), Some(user)) if problem.is_denied() => (vec![user.clone()], true),
            (Err(problem), None) if problem.is_denied() => {
                let problem = "Only users with the role root may list users and roles.";
                return Err(Problem::new(
                    StatusCode::FORBIDDEN,
                    problem,
                    "Restart the console with `--user`.",
                ));
            }
            (Err(problem), _) => return Err(problem),
        };
        let is_enabled = is_partial || client.auth_status(AuthStatusRequest {}).await?.enabled;
        let mut access = Access { is_enabled, is_partial, ..Access::default() };
        for name in users {
            let user = client.user_get(AuthUserGetRequest { name: name.clone() }).await?;
            access.users.push((name, user.roles));
        }
        let roles: Vec<String> = match is_partial {
            true => access.users.iter().flat_map(|(_, roles)| roles.clone()).collect(),
            false => client.role_list(AuthRoleListRequest {}).await?.roles,
        };
        for name in roles {
            let role = client.role_get(AuthRoleGetRequest { role: name.clone() }).await?;
            access.roles.push((name, role.perm));
        }
        Ok(access)
    }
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
    Err(Error::Deadline.into())
}
