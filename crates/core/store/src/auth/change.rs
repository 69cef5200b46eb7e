//! Executes auth requests. Each one checks its arguments, then changes the state in memory and in the database.

use backend::{Backend, Bucket};
use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::{Engine as _, alphabet};
use bytes::Bytes;
use proto::authpb::{self, Permission, Role, UserAddOptions};
use proto::etcdserverpb as pb;

use super::{AuthState, Identity, ROOT, record};
use crate::{ApplyError, HashPassword, check};

/// Access to the auth state and its buckets.
pub(crate) struct AuthChange<'a> {
    pub state: &'a mut AuthState,
    pub backend: &'a mut Backend,
}

impl AuthChange<'_> {
    /// Enables auth. Returns false if it was enabled already.
    pub fn enable(&mut self) -> Result<bool, ApplyError> {
        if self.state.enabled {
            return Ok(false);
        }
        let root = self.state.users.get(ROOT).ok_or(ApplyError::RootUserNotExist)?;
        if !root.is_root() {
            return Err(ApplyError::RootRoleNotExist);
        }
        self.state.enabled = true;
        record::put_enabled(self.backend, true);
        Ok(true)
    }

    /// Disables auth. Returns false if it was disabled already.
    pub fn disable(&mut self) -> bool {
        if !self.state.enabled {
            return false;
        }
        self.state.enabled = false;
        record::put_enabled(self.backend, false);
        self.next_revision();
        true
    }

    pub fn user_add(
        &mut self,
        r: &pb::AuthUserAddRequest,
        hash: Option<HashPassword>,
    ) -> Result<(), ApplyError> {
        if r.name.is_empty() {
            return Err(ApplyError::UserEmpty);
        }
        check::check_user_add(r)?;
        if self.state.users.contains_key(&r.name) {
            return Err(ApplyError::UserAlreadyExists);
        }

        let options = r.options.unwrap_or(UserAddOptions { no_password: false });
        let password = if options.no_password {
            Bytes::new()
        } else {
            stored_password(&r.password, &r.hashed_password, hash)?
        };
        self.put_user(authpb::User {
            name: r.name.clone().into(),
            password,
            roles: Vec::new(),
            options: Some(options),
        });
        self.next_revision();
        Ok(())
    }

    pub fn user_delete(&mut self, r: &pb::AuthUserDeleteRequest) -> Result<(), ApplyError> {
        if self.state.enabled && r.name == ROOT {
            return Err(ApplyError::InvalidAuthManagement);
        }
        let user = self.state.users.get(&r.name).ok_or(ApplyError::UserNotFound)?;
        self.backend.delete(Bucket::AuthUsers, &user.record.name);
        self.state.remove_user(&r.name);
        self.next_revision();
        Ok(())
    }

    pub fn user_change_password(
        &mut self,
        r: &pb::AuthUserChangePasswordRequest,
        hash: Option<HashPassword>,
    ) -> Result<(), ApplyError> {
        let user = self.state.users.get(&r.name).ok_or(ApplyError::UserNotFound)?;
        let password = if user.has_no_password() {
            Bytes::new()
        } else {
            stored_password(&r.password, &r.hashed_password, hash)?
        };
        let changed = authpb::User { password, ..user.record.clone() };
        self.put_user(changed);
        self.next_revision();
        Ok(())
    }

    pub fn user_grant_role(&mut self, r: &pb::AuthUserGrantRoleRequest) -> Result<bool, ApplyError> {
        let user = self.state.users.get(&r.user).ok_or(ApplyError::UserNotFound)?;
        if r.role != ROOT && !self.state.roles.contains_key(&r.role) {
            return Err(ApplyError::RoleNotFound);
        }
        if user.has_role(&r.role) {
            return Ok(false);
        }

        let mut changed = user.record.clone();
        changed.roles.push(r.role.clone());
        changed.roles.sort();
        self.put_user(changed);
        self.next_revision();
        Ok(true)
    }

    pub fn user_revoke_role(&mut self, r: &pb::AuthUserRevokeRoleRequest) -> Result<(), ApplyError> {
        if self.state.enabled && r.name == ROOT && r.role == ROOT {
            return Err(ApplyError::InvalidAuthManagement);
        }
        let user = self.state.users.get(&r.name).ok_or(ApplyError::UserNotFound)?;
        if !user.has_role(&r.role) {
            return Err(ApplyError::RoleNotGranted);
        }
        let changed = without_role(&user.record, &r.role);
        self.put_user(changed);
        self.next_revision();
        Ok(())
    }

    pub fn role_add(&mut self, r: &pb::AuthRoleAddRequest) -> Result<(), ApplyError> {
        if r.name.is_empty() {
            return Err(ApplyError::RoleEmpty);
        }
        check::check_role_add(r)?;
        if self.state.roles.contains_key(&r.name) {
            return Err(ApplyError::RoleAlreadyExists);
        }
        self.put_role(Role { name: r.name.clone().into(), key_permission: Vec::new() });
        self.next_revision();
        Ok(())
    }

    pub fn role_delete(&mut self, r: &pb::AuthRoleDeleteRequest) -> Result<(), ApplyError> {
        if self.state.enabled && r.role == ROOT {
            return Err(ApplyError::InvalidAuthManagement);
        }
        let role = self.state.roles.get(&r.role).ok_or(ApplyError::RoleNotFound)?;
        self.backend.delete(Bucket::AuthRoles, &role.name);
        self.state.roles.remove_mut(&r.role);

        for user in self.state.holders_of(&r.role) {
            self.put_user(without_role(&user, &r.role));
        }
        self.next_revision();
        Ok(())
    }

    pub fn role_grant(&mut self, r: &pb::AuthRoleGrantPermissionRequest) -> Result<(), ApplyError> {
        let granted = crate::check::check_grant(r)?;
        let mut role = Role::clone(self.state.roles.get(&r.name).ok_or(ApplyError::RoleNotFound)?);
        let permissions = &mut role.key_permission;

        // As in etcd, only the first permission with this key is compared.
        let first = permissions.partition_point(|p| p.key < granted.key);
        let same_range =
            permissions.get_mut(first).filter(|p| p.key == granted.key && p.range_end == granted.range_end);
        match same_range {
            Some(existing) => existing.perm_type = granted.perm_type,
            None => {
                permissions.push(Permission::clone(granted));
                permissions.sort_by(|a, b| a.key.cmp(&b.key));
            }
        }

        self.put_role(role);
        self.next_revision();
        Ok(())
    }

    pub fn role_revoke(&mut self, r: &pb::AuthRoleRevokePermissionRequest) -> Result<(), ApplyError> {
        let mut role = Role::clone(self.state.roles.get(&r.role).ok_or(ApplyError::RoleNotFound)?);
        let count = role.key_permission.len();
        role.key_permission.retain(|p| p.key != r.key || p.range_end != r.range_end);
        if role.key_permission.len() == count {
            return Err(ApplyError::PermissionNotGranted);
        }
        self.put_role(role);
        self.next_revision();
        Ok(())
    }

    fn put_user(&mut self, user: authpb::User) {
        record::put_user(self.backend, &user);
        self.state.put_user(user);
    }

    fn put_role(&mut self, role: Role) {
        record::put_role(self.backend, &role);
        self.state.put_role(role);
    }

    fn next_revision(&mut self) {
        self.state.revision += 1;
        record::put_revision(self.backend, self.state.revision);
    }
}

impl AuthState {
    /// Plans how to lower a permission after a grant has failed to replace a wider one for the same range. As in Go
    /// etcd, a grant fails in this way if another range starts at the same key. Only revoking the whole range removes
    /// the wider permission.
    ///
    /// Returns temporary permissions that keep the role's access during that revoke. They have other ranges, together
    /// equal `granted`, and omit those that the role has already. Returns `None` if no wider permission is left.
    #[must_use]
    pub fn plan_lowering(&self, role: &str, granted: &Permission) -> Option<Vec<Permission>> {
        let permissions = &self.roles.get(role)?.key_permission;
        let has_range =
            |one: &Permission, other: &Permission| one.key == other.key && one.range_end == other.range_end;
        let has_other_type =
            permissions.iter().any(|own| has_range(own, granted) && own.perm_type != granted.perm_type);
        if !has_other_type || granted.perm_type == i32::from(authpb::permission::Type::Readwrite) {
            return None;
        }

        let next_key = Bytes::from([&granted.key[..], b"\0"].concat());
        let first_key = Permission { range_end: next_key.clone(), ..granted.clone() };
        let rest = Permission { key: next_key, ..granted.clone() };
        let has_rest = !granted.range_end.is_empty() && super::perms::is_grantable(&rest);
        let parts = [first_key].into_iter().chain(has_rest.then_some(rest));
        Some(parts.filter(|part| !permissions.iter().any(|own| has_range(own, part))).collect())
    }

    /// Returns the roles of a user. Users without the role root may only request their own roles.
    pub(crate) fn user_get(&self, identity: Identity<'_>, name: &str) -> Result<Vec<String>, ApplyError> {
        let admin = self.check_admin(identity);
        if name != identity.user {
            admin?;
        }
        let user = self.users.get(name).ok_or(ApplyError::UserNotFound)?;
        Ok(user.record.roles.clone())
    }

    /// Returns the permissions of a role. Users without the role root may only request permissions of their own roles.
    pub(crate) fn role_get(&self, identity: Identity<'_>, name: &str) -> Result<Vec<Permission>, ApplyError> {
        let admin = self.check_admin(identity);
        if !self.users.get(identity.user).is_some_and(|user| user.has_role(name)) {
            admin?;
        }
        let role = self.roles.get(name).ok_or(ApplyError::RoleNotFound)?;
        if name == ROOT {
            return Ok(vec![Permission {
                perm_type: authpb::permission::Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(b"\0"),
            }]);
        }
        Ok(role.key_permission.clone())
    }

    /// Checks that a user can log in. The member that proposed the request has verified the password.
    pub(crate) fn authenticate(&self, name: &str) -> Result<(), ApplyError> {
        if !self.enabled {
            return Err(ApplyError::AuthNotEnabled);
        }
        let user = self.users.get(name).ok_or(ApplyError::AuthFailed)?;
        if user.has_no_password() { Err(ApplyError::AuthFailed) } else { Ok(()) }
    }
}

fn without_role(user: &authpb::User, role: &str) -> authpb::User {
    let mut user = user.clone();
    user.roles.retain(|r| r != role);
    user
}

/// Returns the password hash to store. The request contains it in base64. Entries of etcd 3.4 and older contain the
/// plain password instead.
fn stored_password(plain: &str, hashed: &str, hash: Option<HashPassword>) -> Result<Bytes, ApplyError> {
    let stored = if !plain.is_empty() && hashed.is_empty() {
        hash.and_then(|h| (h.hash)(plain, h.cost)).map(Bytes::from)
    } else {
        base64_decode(hashed.as_bytes()).map(Bytes::from)
    };
    stored.ok_or(ApplyError::NoPasswordUser)
}

/// Decodes padded standard base64. Line breaks and unused bits of the last digit are ignored, as in Go.
fn base64_decode(text: &[u8]) -> Option<Vec<u8>> {
    const ENGINE: GeneralPurpose =
        GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
    let text: Vec<u8> = text.iter().copied().filter(|b| !matches!(b, b'\r' | b'\n')).collect();
    ENGINE.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_decoding_matches_go() {
        let table: [(&str, Option<&[u8]>); 14] = [
            ("", Some(b"")),
            ("Zg==", Some(b"f")),
            ("Zm8=", Some(b"fo")),
            ("Zm9v", Some(b"foo")),
            ("Zm9v\nZg==", Some(b"foof")),
            ("/+8A", Some(&[0xff, 0xef, 0])),
            ("Zh==", Some(b"f")),
            ("Zg", None),
            ("Zg=", None),
            ("Z===", None),
            ("Zm9v====", None),
            ("Z=g=", None),
            ("Zg==Zg==", None),
            ("Z-8=", None),
        ];
        for (text, bytes) in table {
            assert_eq!(base64_decode(text.as_bytes()).as_deref(), bytes, "{text:?}");
        }
    }
}
