//! The login of a stream of watches or renewals. A client cannot give an open stream a new token, so the stream begins a
//! session when it opens (docs/decisions/0017).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use engine::AuthInfo;
use engine::grpc_status::{self, Status};
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use store::Session;
use store::auth::NEVER_OLD;

use crate::rpc::Call;

pub struct Login {
    /// `None` if the token was not valid when the stream opened, or its user has no password. The stream polls this even
    /// before its first request.
    pub session: Shared<BoxFuture<'static, Option<Session>>>,
    /// Whether the token has expired. Each further use would log a warning.
    has_expired: AtomicBool,
}

impl Login {
    /// Begins the session of a new stream. Returns `None` without a token.
    pub fn begin(call: &Call) -> Option<Arc<Login>> {
        call.token()?;
        let call = call.clone();
        let session = async move { call.session().await.ok().filter(Session::has_password) };
        Some(Arc::new(Login { session: session.boxed().shared(), has_expired: AtomicBool::new(false) }))
    }
}

impl Call {
    /// Returns the user of a request on a stream, and the session of the stream if it has one.
    pub async fn stream_user(&self) -> Result<(AuthInfo, Option<Session>), Status> {
        let Some(login) = &self.login else { return Ok((self.auth_info().await?, None)) };
        let Some(session) = login.session.clone().await else { return Ok((self.auth_info().await?, None)) };

        // Each use extends a simple token, and clients that never log in again depend on that.
        if login.has_expired.load(Relaxed) {
            self.member.apply_access_changes().await?;
        } else {
            match self.auth_info().await {
                Ok(_) => {}
                Err(status) if status == grpc_status::INVALID_AUTH_TOKEN => {
                    login.has_expired.store(true, Relaxed)
                }
                Err(status) => return Err(status),
            }
        }

        let AuthInfo { user, revision } = self.member.current_auth_info(&session)?;
        Ok((AuthInfo { user, revision: revision | NEVER_OLD }, Some(session)))
    }
}
