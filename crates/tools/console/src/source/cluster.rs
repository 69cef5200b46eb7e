//! A running cluster as the source of a console.
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use http::StatusCode;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest, AuthUserListRequest,
    LeaseLeasesRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, WatchCreateRequest,
};

use super::Access;
use crate::problem::{Problem, Result};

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
    /// The flags with which a printed command reaches the cluster, quoted for a shell.
    pub flags: Vec<String>,
}

impl Cluster {
    pub(super) async fn deletions(&self, key: &Bytes, current: i64) -> Result<Vec<i64>> {
        let (key, filters, mut revisions) = (key.clone(), vec![FilterType::Noput.into()], Vec::new());
        let request = WatchCreateRequest { key, start_revision: 1, filters, ..WatchCreateRequest::default() };
        revert::history::replay(&self.client, request, current, |kv, _| revisions.push(kv.mod_revision))
            .await?;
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
