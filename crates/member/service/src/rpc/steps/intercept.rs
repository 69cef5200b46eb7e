//! Checks before the handler of a call: metadata, learners, leader, permissions.

use std::sync::Arc;
use std::time::Duration;

use engine::AuthInfo;
use engine::grpc_status::{self, OrStatus, Status};
use engine::metrics::Counter;
use engine::stats::MethodStats;
use http::HeaderMap;
use proto::methods::Method;
use store::permission::PermissionCheck;
use store::{ApplyError, Session};

use crate::member::Member;
use crate::rpc::Call;

/// A stream that requires a leader ends after this number of election timeouts without one.
const LEADERLESS_ELECTIONS: u32 = 3;

/// The conditions for a call.
pub enum Conditions {
    /// No conditions.
    None,
    /// The conditions from the metadata and the method.
    Checked {
        /// Counts requests by the API version of the client.
        client_requests: Arc<Counter>,
        /// Whether learners serve the method.
        served_by_learner: bool,
        /// See [`needs_right_data`].
        needs_right_data: bool,
        /// Whether the call requires a leader.
        requires_leader: bool,
    },
}

/// The condition that a call has not met.
pub enum Unmet {
    Voter,
    RightData,
    Leader,
}

impl Conditions {
    /// Returns the conditions for a call of `method` with these metadata.
    pub fn for_call(method: Method, fields: &HeaderMap, stats: &MethodStats) -> Result<Conditions, Status> {
        if method.info().service == "grpc.health.v1.Health" {
            return Ok(Conditions::None);
        }

        let version = metadata(fields, "client-api-version")?;
        Ok(Conditions::Checked {
            client_requests: stats.client_requests(version.unwrap_or("unknown")),
            served_by_learner: served_by_learner(method),
            // The operator may look at wrong keys, to find out what differs.
            needs_right_data: needs_right_data(method)
                && !(method == Method::KvRange && fields.contains_key("balsa-accepts-damage")),
            requires_leader: requires_leader(fields),
        })
    }

    /// Returns whether the call requires a leader, and an early election is about to find one.
    pub fn must_wait(&self, member: &Member) -> bool {
        matches!(self, Conditions::Checked { requires_leader: true, .. })
            && !member.leadership().has_leader()
            && member.leadership().expects_leader()
            && !member.sends_clients_away()
    }

    /// Rejects calls that this member cannot serve at the moment.
    pub fn admit(&self, member: &Member) -> Result<(), Unmet> {
        let Conditions::Checked { client_requests, served_by_learner, needs_right_data, requires_leader } =
            self
        else {
            return Ok(());
        };

        client_requests.inc();
        if !served_by_learner && member.is_learner() {
            return Err(Unmet::Voter);
        }
        if *needs_right_data && member.database().is_wrong() {
            return Err(Unmet::RightData);
        }
        if *requires_leader && !member.leadership().expects_leader() {
            return Err(Unmet::Leader);
        }
        Ok(())
    }
}

/// Returns whether the response comes from keys, leases or users. The other methods are needed to find and mend damage.
pub fn needs_right_data(method: Method) -> bool {
    !matches!(method, Method::Authenticate | Method::AuthStatus)
        && !matches!(
            method.info().service,
            "etcdserverpb.Maintenance" | "etcdserverpb.Cluster" | "grpc.health.v1.Health"
        )
}

/// Returns whether learners serve the method. The handler of Range rejects linearizable reads. Unlike in etcd, a
/// learner can be defragmented and hashed, and a client can log in to do so.
fn served_by_learner(method: Method) -> bool {
    use Method::{
        Authenticate, KvRange, MaintenanceDefragment, MaintenanceHashKv, MaintenanceSnapshot,
        MaintenanceStatus,
    };
    matches!(
        method,
        KvRange
            | MaintenanceStatus
            | MaintenanceSnapshot
            | MaintenanceDefragment
            | MaintenanceHashKv
            | Authenticate
    )
}

/// Waits until there has been no leader for `LEADERLESS_ELECTIONS` election timeouts. Never returns if the client
/// does not require a leader.
pub async fn leader_lost(call: &Call) {
    if !requires_leader(&call.head.fields) {
        return std::future::pending().await;
    }
    let leadership = call.member.leadership();
    let election = Duration::from_millis(call.member.config().election_ms);

    let mut changes = call.member.leadership().subscribe();
    loop {
        // Waiting cannot fail, because the member owns the sender.
        let _ = changes.wait_for(|soft| soft.leader.is_none()).await;
        let found = changes.wait_for(|soft| !soft.leader.is_none());

        // Late heartbeats on a bad link do not start the whole wait again.
        let cut_off = leadership.sickness().filter(|sickness| sickness.ailment == node::Ailment::Link);
        let waited = cut_off.map_or(Duration::ZERO, |_| leadership.sickness_age().saturating_sub(election));
        let timeout = (election * LEADERLESS_ELECTIONS).saturating_sub(waited).max(election)
            + leadership.early_election_left();
        if tokio::time::timeout(timeout, found).await.is_err() {
            return;
        }
    }
}

/// Returns whether the client requires a leader, instead of waiting for one.
pub fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|v| v.as_bytes() == b"true")
}

/// Returns the token in the metadata of a call.
pub fn token_in(headers: &HeaderMap) -> Option<&str> {
    ["token", "authorization"].iter().find_map(|key| headers.get(*key))?.to_str().ok()
}

fn metadata<'a>(headers: &'a HeaderMap, key: &str) -> Result<Option<&'a str>, Status> {
    match headers.get(key) {
        None => Ok(None),
        Some(value) => std::str::from_utf8(value.as_bytes())
            .map(Some)
            .map_err(|_| grpc_status::INVALID_CLIENT_API_VERSION),
    }
}

impl Call {
    /// Returns the user of the token in the metadata, or of the client certificate. Returns no user while
    /// authentication is disabled.
    pub async fn auth_info(&self) -> Result<AuthInfo, Status> {
        let auth_info = self.member.auth_info(|| self.token(), self.certificate.as_deref()).await?;
        self.audited.set_user(&auth_info.user);
        self.meter.set_user(&auth_info.user);
        Ok(auth_info)
    }

    /// Begins a session of the user, for requests that wait or stream for a long time.
    pub async fn session(&self) -> Result<Session, Status> {
        let auth_info = self.auth_info().await?;
        self.member.store().begin_session(auth_info.identity()).or_status()
    }

    /// Returns the token in the metadata.
    pub fn token(&self) -> Option<&str> {
        token_in(&self.head.fields)
    }

    /// Returns the user. If authentication is enabled, requires one.
    pub async fn user(&self) -> Result<AuthInfo, Status> {
        self.authorize(|permission| permission.user()).await
    }

    /// Returns the user. If authentication is enabled, requires an administrator.
    pub async fn require_admin(&self) -> Result<AuthInfo, Status> {
        self.authorize(|permission| permission.admin()).await
    }

    /// Returns the user if `check` permits the call.
    pub async fn authorize(
        &self,
        check: impl FnOnce(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<AuthInfo, Status> {
        let auth_info = self.auth_info().await?;
        self.member.store().check(auth_info.identity(), check).or_status()?;
        Ok(auth_info)
    }
}
