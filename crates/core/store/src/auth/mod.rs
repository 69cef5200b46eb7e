//! Users, roles and permissions. Readers share an immutable [`AuthState`], which each change replaces.

pub(crate) mod change;
pub mod perms;
pub(crate) mod record;
mod session;

use std::sync::{Arc, OnceLock};

use proto::authpb;
use rpds::{RedBlackTreeMapSync as Map, RedBlackTreeSetSync as Set};

use crate::ApplyError;
use perms::{KeyRange, UserPermissions};
pub use session::Session;

/// Name of the administrator and of the role with all permissions.
pub const ROOT: &str = "root";

/// Added to the auth revision of a user who has a client certificate, so that no change of users or roles outdates it.
/// Like Balsa, Go etcd refuses only revisions below its own. All members therefore check such a write against the
/// permissions at its position in the log.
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
pub struct User {
    /// The stored record.
    pub record: authpb::User,
    roles: Vec<Arc<authpb::Role>>,
    /// Computed at the first check, so that a series of grants does not compute the union after each grant.
    permissions: OnceLock<UserPermissions>,
}

impl std::fmt::Debug for User {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("User").field("record", &self.record).field("permissions", self.permissions()).finish()
    }
}

impl PartialEq for User {
    fn eq(&self, other: &User) -> bool {
        self.record == other.record && self.roles == other.roles
    }
}

impl User {
    /// Returns the union of the permissions of all its roles.
    fn permissions(&self) -> &UserPermissions {
        let granted = self.roles.iter().flat_map(|role| &role.key_permission);
        self.permissions.get_or_init(|| UserPermissions::from_permissions(granted))
    }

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
    pub users: Map<String, Arc<User>>,
    /// Roles by name.
    pub roles: Map<String, Arc<authpb::Role>>,
    /// Pairs of a role name and the name of a user who has that role.
    pub(crate) holders: Set<(String, String)>,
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
        let can_be_outdated = (1..NEVER_OLD).contains(&identity.revision);
        if can_be_outdated && identity.revision != self.revision {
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
        if user.is_root() || covers(user.permissions()) { Ok(()) } else { Err(ApplyError::PermissionDenied) }
    }

    pub(crate) fn put_user(&mut self, record: authpb::User) {
        let name = String::from_utf8_lossy(&record.name).into_owned();
        self.remove_user(&name);
        for role in &record.roles {
            self.holders.insert_mut((role.clone(), name.clone()));
        }
        self.link_roles(name, record);
    }

    pub(crate) fn remove_user(&mut self, name: &str) {
        for role in self.users.get(name).iter().flat_map(|user| &user.record.roles) {
            self.holders.remove_mut(&(role.clone(), name.to_owned()));
        }
        self.users.remove_mut(name);
    }

    /// Adds or replaces a role, also for the users who have it.
    pub(crate) fn put_role(&mut self, role: authpb::Role) {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        self.roles.insert_mut(name.clone(), Arc::new(role));
        for record in self.holders_of(&name) {
            self.link_roles(String::from_utf8_lossy(&record.name).into_owned(), record);
        }
    }

    /// Returns the records of the users who have a role.
    pub(crate) fn holders_of(&self, role: &str) -> Vec<authpb::User> {
        let holders = self.holders.range((role.to_owned(), String::new())..);
        holders
            .take_while(|(held, _)| held == role)
            .map(|(_, user)| self.users[user].record.clone())
            .collect()
    }

    /// Stores a user together with the current definitions of its roles.
    fn link_roles(&mut self, name: String, record: authpb::User) {
        let roles = record.roles.iter().filter_map(|role| self.roles.get(role)).cloned().collect();
        self.users.insert_mut(name, Arc::new(User { record, roles, permissions: OnceLock::new() }));
    }
}
