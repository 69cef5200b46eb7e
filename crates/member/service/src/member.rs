//! The state that request handlers share.

use std::ops::Deref;
use std::sync::Arc;

use engine::copy_slots::Transfers;
use engine::grpc_status::{self, Status};
use engine::resources::Budgets;
use engine::{AuthInfo, Engine, Feature, task};
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;

use crate::audit::AuditLog;
use crate::future_watches::FutureWatches;
use crate::leases::Forwarder;
use crate::quotas::{Quotas, RecentSpaceUse};
use crate::repetitions::Repetitions;
use crate::tokens::{Passwords, Tokens};
use crate::trace::{Span, Traced, Tracer};
use crate::traffic::Traffic;

/// Maximum number of snapshots that are sent to clients concurrently.
const SNAPSHOTS_MAX: usize = 64;

/// The [`Engine`] of a member, and the state that only its request handlers need.
pub struct Member {
    engine: Arc<Engine>,
    pub(crate) tokens: Arc<Tokens>,
    pub(crate) passwords: Passwords,
    pub(crate) audit: Option<AuditLog>,
    pub(crate) tracer: Option<Arc<Tracer>>,
    /// The features add routes for peers, metrics, and fields of the health page.
    pub(crate) features: Vec<Arc<dyn Feature>>,
    /// Snapshots that are being sent to clients.
    pub(crate) snapshots: Arc<Transfers>,
    pub(crate) gateway: GatewayLimits,
    pub(crate) repetitions: Repetitions,
    pub(crate) forwarder: Forwarder,
    pub(crate) traffic: Traffic,
    /// `None` without `--prefix-quota`.
    pub(crate) quotas: Option<Quotas>,
    pub(crate) space: RecentSpaceUse,
    pub(crate) future_watches: FutureWatches,
}

impl Deref for Member {
    type Target = Engine;

    #[inline]
    fn deref(&self) -> &Engine {
        &self.engine
    }
}

/// Runs the tasks of the engine whose requests are traced like those of clients, ages the counts of the load
/// and the remembered passwords, and looks for watchers that are ahead of the cluster.
impl Feature for Member {
    fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let leases = task::lease::run(self.engine.clone(), |request| self.root_span(request));
            let compactions = task::compact::run(self.engine.clone(), |request| self.root_span(request));
            tokio::join!(
                leases,
                compactions,
                self.traffic.run(),
                self.passwords.run(),
                self.future_watches.run(&self)
            );
        })
    }
}

impl Member {
    pub fn new(
        engine: Arc<Engine>,
        tokens: Arc<Tokens>,
        audit: Option<AuditLog>,
        tracer: Option<Arc<Tracer>>,
        features: Vec<Arc<dyn Feature>>,
    ) -> Member {
        let config = engine.config();
        let gateway = GatewayLimits::new(config.max_concurrent_streams, Budgets::new(config).gateway);
        Member {
            traffic: Traffic::new(config),
            quotas: (!config.prefix_quota.is_empty()).then(|| Quotas::new(config)),
            space: RecentSpaceUse::default(),
            future_watches: FutureWatches::default(),
            engine: engine.clone(),
            tokens,
            passwords: Passwords::new(),
            audit,
            tracer,
            features,
            snapshots: Transfers::new(SNAPSHOTS_MAX),
            gateway,
            repetitions: Repetitions::new(),
            forwarder: Forwarder::new(engine.clone()),
        }
    }

    /// Returns the audit log, if it is enabled.
    pub fn audit(&self) -> Option<&AuditLog> {
        self.audit.as_ref()
    }

    /// Writes the last audit records and spans.
    pub fn close(&self) {
        if let Some(audit) = &self.audit {
            audit.close();
        }
        if let Some(tracer) = &self.tracer {
            tracer.close();
        }
    }

    /// Returns the user whom the token or the client certificate authenticates. Returns the default value if auth is
    /// disabled or neither is given.
    pub(crate) async fn auth_info<'a>(
        &self,
        token: impl FnOnce() -> Option<&'a str>,
        certificate: Option<&tls::ClientCertificate>,
    ) -> Result<AuthInfo, Status> {
        self.apply_access_changes().await?;
        if !self.store().is_auth_enabled() {
            return Ok(AuthInfo::default());
        }

        let Some(token) = token() else {
            let certificate = certificate.filter(|_| self.config().client_tls.client_cert_auth);
            let Some(certificate) = certificate else { return Ok(AuthInfo::default()) };
            let auth = self.store().auth();
            let user = certificate.common_name.clone();
            if !auth.users.contains_key(&user) {
                logging::error!("cannot find a user for permission check", "user-name" = &user);
            }
            return Ok(AuthInfo { user, revision: auth.revision | store::auth::NEVER_OLD });
        };

        let token = token.strip_prefix("Bearer ").unwrap_or(token);
        let revision = || self.store().auth().revision;
        let caught_up = async { Box::pin(self.linearize()).await.is_ok() };
        self.tokens
            .resolve(token, self.applied(), caught_up, revision)
            .await
            .ok_or(grpc_status::INVALID_AUTH_TOKEN)
    }

    /// Waits until this member has applied the changes of users and roles that others may have confirmed.
    #[inline]
    pub(crate) async fn apply_access_changes(&self) -> Result<(), Status> {
        if self.applied().index() < self.leadership().access_index() {
            Box::pin(self.apply_as_leader(self.leadership().access_index())).await?;
        }
        Ok(())
    }

    /// Begins the span of a request that this member makes itself.
    pub(crate) fn root_span(&self, request: &dyn Traced) -> Span {
        self.tracer.as_ref().map_or(Span::NONE, |tracer| tracer.root(request))
    }
}

/// The limits that all calls of the JSON gateway share.
pub struct GatewayLimits {
    /// Places for calls: `--max-concurrent-streams`.
    pub streams: Arc<Semaphore>,
    /// Memory in KiB for complete requests that wait for their conversion or for a place. Their connection may no longer
    /// count them.
    pub waiting_kib: Arc<Semaphore>,
}

impl GatewayLimits {
    /// Permits `streams_max` concurrent calls.
    pub fn new(streams_max: u32, waiting_bytes: usize) -> GatewayLimits {
        GatewayLimits {
            streams: Arc::new(Semaphore::new(streams_max as usize)),
            waiting_kib: Arc::new(Semaphore::new(waiting_bytes / 1024)),
        }
    }
}
