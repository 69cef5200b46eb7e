//! Identity of the user of a long-running request, such as a watch.
//!
//! A token is valid for one auth revision, which every change of users or roles increments. A session is independent of
//! the revision, so a long-running request can check its permissions again after such a change and continue.

use bytes::Bytes;

use super::{AuthState, Identity};
use crate::ApplyError;

/// The user of a long-running request. Like a token, a session becomes invalid when the user is deleted or changes its
/// password.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Session {
    /// User name. Empty without credentials or if auth was disabled.
    user: String,
    /// The stored password hash. Each password change creates a new one.
    password: Bytes,
}

/// Omits the password hash.
impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("user", &self.user).finish_non_exhaustive()
    }
}

impl Session {
    /// Returns whether the user has a password. Only the hash distinguishes the user from a later one with the same name.
    #[must_use]
    pub fn has_password(&self) -> bool {
        !self.password.is_empty()
    }
}

impl AuthState {
    /// Returns whether a session may have other permissions than it had in the state `before`.
    #[must_use]
    pub fn differs_for(&self, session: &Session, before: &AuthState) -> bool {
        // Each change of a user or of its roles replaces the entry.
        let user = |state: &AuthState| state.users.get(&session.user).map(std::sync::Arc::as_ptr);
        self.enabled && (!before.enabled || user(self).is_none() || user(self) != user(before))
    }

    /// Starts a session for a user that was authenticated at the current auth revision.
    ///
    /// # Errors
    /// Returns [`ApplyError::AuthOldRevision`] for an older revision and [`ApplyError::PermissionDenied`] for an
    /// unknown user.
    pub fn begin_session(&self, identity: Identity<'_>) -> Result<Session, ApplyError> {
        if !self.enabled || identity.revision == 0 {
            return Ok(Session::default());
        }
        if identity.revision < self.revision {
            return Err(ApplyError::AuthOldRevision);
        }
        let user = self.users.get(identity.user).ok_or(ApplyError::PermissionDenied)?;
        Ok(Session { user: identity.user.to_owned(), password: user.record.password.clone() })
    }

    /// Returns the identity of the session's user, valid for checks against this auth state.
    ///
    /// # Errors
    /// Returns [`ApplyError::InvalidAuthToken`] if the session is no longer valid.
    pub fn identity_of<'a>(&self, session: &'a Session) -> Result<Identity<'a>, ApplyError> {
        if !self.enabled || session.user.is_empty() {
            return Ok(Identity::ANONYMOUS);
        }
        match self.users.get(&session.user) {
            Some(user) if user.record.password == session.password => {
                Ok(Identity { user: &session.user, revision: self.revision })
            }
            _ => Err(ApplyError::InvalidAuthToken),
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::authpb;

    use super::*;

    fn state(revision: u64, users: &[(&str, &'static str)]) -> AuthState {
        let mut state = AuthState { enabled: true, revision, ..AuthState::default() };
        for (name, password) in users {
            let name = name.as_bytes().to_vec().into();
            state.put_user(authpb::User { name, password: (*password).into(), ..Default::default() });
        }
        state
    }

    #[test]
    fn session_ends_with_password_change_or_user_deletion() {
        let identity = Identity { user: "u", revision: 5 };
        let session = state(5, &[("u", "hash")]).begin_session(identity).expect("a session");
        assert_eq!(state(9, &[("u", "hash")]).identity_of(&session), Ok(Identity { user: "u", revision: 9 }));
        for ended in [state(9, &[("u", "other")]), state(9, &[])] {
            assert_eq!(ended.identity_of(&session), Err(ApplyError::InvalidAuthToken));
        }
        let disabled = AuthState { enabled: false, ..state(9, &[]) };
        assert_eq!(disabled.identity_of(&session), Ok(Identity::ANONYMOUS));
    }

    #[test]
    fn permissions_differ_after_a_change_of_the_user_and_after_auth_is_enabled() {
        let before = state(5, &[("u", "hash"), ("other", "hash")]);
        let session = before.begin_session(Identity { user: "u", revision: 5 }).expect("a session");
        let after_change_of = |name: &str| {
            let mut after = before.clone();
            after.put_user(authpb::User { name: name.as_bytes().to_vec().into(), ..Default::default() });
            after
        };
        assert!(after_change_of("u").differs_for(&session, &before));
        assert!(!after_change_of("other").differs_for(&session, &before));
        assert!(state(9, &[]).differs_for(&session, &before));
        let disabled = AuthState { enabled: false, ..before.clone() };
        assert!(before.differs_for(&session, &disabled) && !disabled.differs_for(&session, &before));
    }

    #[test]
    fn session_requires_current_token() {
        let state = state(5, &[("u", "hash")]);
        let begin = |user, revision| state.begin_session(Identity { user, revision });
        assert_eq!(begin("u", 4), Err(ApplyError::AuthOldRevision));
        assert_eq!(begin("v", 5), Err(ApplyError::PermissionDenied));
        assert_eq!(state.identity_of(&begin("", 0).expect("a session")), Ok(Identity::ANONYMOUS));
    }
}
