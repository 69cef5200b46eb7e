//! A running cluster as the source of a console.
use std::time::Duration;

use bulk::{KeyRange, Rights, State};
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
#[derive(Clone)]
pub struct Cluster {
    /// Client with the timeout of a single call.
    pub client: Client,
    /// Name of the user of the client, if a password, a token or a certificate names one.
    pub user: Option<String>,
    /// Timeout of the calls that sample the members.
    pub sample_timeout: Duration,
    /// Where members serve metrics, if not at their client URLs.
    pub metrics_urls: Vec<String>,
    /// Whether keys may be put and deleted.
    pub allows_writes: bool,
    /// Whether users and roles may be changed, and leases revoked.
    pub allows_admin: bool,
    /// Whether the user is a visitor of a shared console, who gets nothing that the cluster has not permitted.
    pub is_visitor: bool,
    /// The flags with which a printed command reaches the cluster, quoted for a shell.
    pub flags: Vec<String>,
}

impl Cluster {
    /// Returns all rights if the user is unknown, because the cluster decides anyway.
    pub(crate) async fn rights(&self) -> Result<Rights> {
        match &self.user {
            Some(user) => Ok(Rights::of(&self.client, user).await?),
            None => Ok(Rights::all()),
        }
    }

    /// Returns whether the user may see what the console reads by itself, such as the backup and metrics.
    pub(crate) async fn is_trusted(&self) -> Result<bool> {
        if !self.is_visitor {
            return Ok(true);
        }
        let request = AuthUserGetRequest { name: self.user.clone().unwrap_or_default() };
        Ok(self.client.user_get(request).await?.roles.iter().any(|role| role == "root"))
    }

    /// Fails unless the user may read a whole range. Members check that before the revision, so no key is read.
    pub(crate) async fn check_readable(&self, range: KeyRange) -> Result<()> {
        match State::of_member(&self.client).at(i64::MAX).count(range).await {
            Err(error) if !error.is_future_revision() => Err(error.into()),
            _ => Ok(()),
        }
    }

    pub(super) async fn deletions(&self, key: &Bytes, current: i64) -> Result<Vec<i64>> {
        let key = key.clone();
        let filters = vec![FilterType::Noput.into()];
        let mut revisions = Vec::new();
        let request = WatchCreateRequest { key, start_revision: 1, filters, ..WatchCreateRequest::default() };
        bulk::revert::history::replay(&self.client, request, current, |kv, _| {
            revisions.push(kv.mod_revision)
        })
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
