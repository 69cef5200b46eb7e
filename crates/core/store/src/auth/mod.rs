//! Users, roles and permissions. Readers share an immutable [`AuthState`], which each change replaces.

pub(crate) mod change;
pub mod perms;
pub(crate) mod record;
mod session;

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::authpb;

use crate::ApplyError;
use perms::{KeyRange, UserPermissions};
pub use session::Session;

/// Name of the administrator and of the role with all permissions.
pub const ROOT: &str = "root";

/// Added to the auth revision of a certificate, which no change of users makes old. Go etcd too only refuses lower
/// revisions than its own, so all members check such a write against the permissions at its place in the log.
pub const NEVER_OLD: u64 = 1 << 62;

/// The user who sent a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity<'a> {
    /// User name.
    pub user: &'a str,
    /// Auth revision at which the user was authenticated. 0 without authentication.
    pub revision: u64,
}

impl Identity<'_> {
    /// A request without credentials.
    pub const ANONYMOUS: Identity<'static> = Identity { user: "", revision: 0 };
}

/// A user with its effective permissions.
#[derive(Debug, Clone, PartialEq)]
pub struct User {
    /// The stored record.
    pub record: authpb::User,
    /// Union of the permissions of all its roles.
    pub permissions: UserPermissions,
}

impl User {
    /// Returns whether the user has the role root.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.has_role(ROOT)
    }

    /// Returns whether the user has a role.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        self.record.roles.iter().any(|r| r == role)
    }

    /// Returns whether the user was created without a password.
    #[must_use]
    pub fn has_no_password(&self) -> bool {
        self.record.options.is_some_and(|o| o.no_password)
    }
}

/// Users, roles and settings of auth. Clones share users and roles.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct AuthState {
    /// Whether auth is enabled.
    pub enabled: bool,
    /// Incremented by each change, starting from 1.
    pub revision: u64,
    /// Users by name.
    pub users: BTreeMap<String, Arc<User>>,
    /// Roles by name.
    pub roles: BTreeMap<String, Arc<authpb::Role>>,
}

impl AuthState {
    /// Checks that a user may read a range.
    pub fn check_read(&self, identity: Identity<'_>, range: KeyRange<'_>) -> Result<(), ApplyError> {
        self.check(identity, |user| user.read.covers(range))
    }

    /// Checks that a user may write to a range.
    pub fn check_write(&self, identity: Identity<'_>, range: KeyRange<'_>) -> Result<(), ApplyError> {
        self.check(identity, |user| user.write.covers(range))
    }

    /// Checks that all releases of Go etcd agree on whether a user may access a range that ends before it starts.
    pub(crate) fn check_reversed_range(&self, identity: Identity<'_>) -> Result<(), ApplyError> {
        self.check(identity, |user| !user.read.has_ties() && !user.write.has_ties())
    }

    /// Checks that a user may read all keys of a set.
    pub(crate) fn check_read_keys(
        &self,
        identity: Identity<'_>,
        keys: &mvcc::KeySet,
    ) -> Result<(), ApplyError> {
        if keys.is_empty() { Ok(()) } else { self.check(identity, |user| user.read.covers_keys(keys)) }
    }

    /// Checks that a user may write all keys of a set.
    pub(crate) fn check_write_keys(
        &self,
        identity: Identity<'_>,
        keys: &mvcc::KeySet,
    ) -> Result<(), ApplyError> {
        if keys.is_empty() { Ok(()) } else { self.check(identity, |user| user.write.covers_keys(keys)) }
    }

    /// Checks that a user has the role root. As in etcd, the auth revision is not compared.
    pub fn check_admin(&self, identity: Identity<'_>) -> Result<(), ApplyError> {
        if !self.enabled {
            return Ok(());
        }
        if identity.user.is_empty() {
            return Err(ApplyError::UserEmpty);
        }
        let user = self.users.get(identity.user).ok_or(ApplyError::UserNotFound)?;
        if user.is_root() { Ok(()) } else { Err(ApplyError::PermissionDenied) }
    }

    /// Checks that the auth state has not changed since the user was authenticated. Called after a read.
    pub fn check_still_current(&self, identity: Identity<'_>) -> Result<(), ApplyError> {
        if (1..NEVER_OLD).contains(&identity.revision) && identity.revision != self.revision {
            Err(ApplyError::AuthOldRevision)
        } else {
            Ok(())
        }
    }

    fn check(
        &self,
        identity: Identity<'_>,
        covers: impl FnOnce(&UserPermissions) -> bool,
    ) -> Result<(), ApplyError> {
        if !self.enabled {
            return Ok(());
        }
        if identity.revision == 0 {
            return Err(ApplyError::UserEmpty);
        }
        if identity.revision < self.revision {
            return Err(ApplyError::AuthOldRevision);
        }
        let user = self.users.get(identity.user).ok_or(ApplyError::PermissionDenied)?;
        if user.is_root() || covers(&user.permissions) { Ok(()) } else { Err(ApplyError::PermissionDenied) }
    }

    pub(crate) fn put_user(&mut self, record: authpb::User) {
        let permissions = self.permissions_of(&record);
        let name = String::from_utf8_lossy(&record.name).into_owned();
        self.users.insert(name, Arc::new(User { record, permissions }));
    }

    /// Updates the permissions of all users that have the role.
    pub(crate) fn refresh_users_with_role(&mut self, role: &str) {
        let holders: Vec<authpb::User> =
            self.users.values().filter(|u| u.has_role(role)).map(|u| u.record.clone()).collect();
        for record in holders {
            self.put_user(record);
        }
    }

    fn permissions_of(&self, user: &authpb::User) -> UserPermissions {
        let roles = user.roles.iter().filter_map(|name| self.roles.get(name));
        UserPermissions::from_permissions(roles.flat_map(|role| role.key_permission.iter()))
    }
}
