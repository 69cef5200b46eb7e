//! Log lines for changes of users and roles, with the texts of etcd. They never contain passwords.

use proto::authpb::permission;
use proto::etcdserverpb as pb;
use store::AuthState;

use logging as log;

/// A request to the Auth service. The default methods log nothing.
pub trait AuthLog {
    /// Logs a successful request. `before` and `now` are the states before and after it.
    fn log_applied(&self, _before: &AuthState, _now: &AuthState) {}
    /// Logs a rejected request.
    fn log_rejected(&self, _auth: &AuthState) {}
}

const ROOT: &str = "root";

fn roles(auth: &AuthState, user: &str) -> Vec<String> {
    auth.users.get(user).map_or_else(Vec::new, |user| user.record.roles.clone())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl AuthLog for pb::AuthStatusRequest {}
impl AuthLog for pb::AuthUserGetRequest {}
impl AuthLog for pb::AuthUserListRequest {}
impl AuthLog for pb::AuthRoleGetRequest {}
impl AuthLog for pb::AuthRoleListRequest {}

impl AuthLog for pb::AuthEnableRequest {
    fn log_applied(&self, before: &AuthState, _: &AuthState) {
        if before.enabled {
            log::info!("authentication is already enabled; ignored auth enable request");
        } else {
            log::info!("enabled authentication");
        }
    }
}

impl AuthLog for pb::AuthDisableRequest {
    fn log_applied(&self, before: &AuthState, _: &AuthState) {
        if before.enabled {
            log::info!("disabled authentication");
        }
    }
}

impl AuthLog for pb::AuthUserAddRequest {
    fn log_applied(&self, _: &AuthState, _: &AuthState) {
        log::info!("added a user", "user-name" = &self.name);
    }
}

impl AuthLog for pb::AuthUserDeleteRequest {
    fn log_applied(&self, before: &AuthState, _: &AuthState) {
        log::info!("deleted a user", "user-name" = &self.name, "user-roles" = roles(before, &self.name));
    }

    fn log_rejected(&self, auth: &AuthState) {
        if auth.enabled && self.name == ROOT {
            log::error!("cannot delete 'root' user", "user-name" = ROOT);
        }
    }
}

impl AuthLog for pb::AuthUserChangePasswordRequest {
    fn log_applied(&self, _: &AuthState, now: &AuthState) {
        log::info!(
            "changed a password of a user",
            "user-name" = &self.name,
            "user-roles" = roles(now, &self.name)
        );
    }
}

impl AuthLog for pb::AuthUserGrantRoleRequest {
    fn log_applied(&self, before: &AuthState, now: &AuthState) {
        let old_roles = roles(before, &self.user);
        if old_roles.contains(&self.role) {
            log::warning!(
                "ignored grant role request to a user",
                "user-name" = &self.user,
                "user-roles" = old_roles,
                "duplicate-role-name" = &self.role
            );
        } else {
            log::info!(
                "granted a role to a user",
                "user-name" = &self.user,
                "user-roles" = roles(now, &self.user),
                "added-role-name" = &self.role
            );
        }
    }
}

impl AuthLog for pb::AuthUserRevokeRoleRequest {
    fn log_applied(&self, before: &AuthState, now: &AuthState) {
        log::info!(
            "revoked a role from a user",
            "user-name" = &self.name,
            "old-user-roles" = roles(before, &self.name),
            "new-user-roles" = roles(now, &self.name),
            "revoked-role-name" = &self.role
        );
    }

    fn log_rejected(&self, auth: &AuthState) {
        if auth.enabled && self.name == ROOT && self.role == ROOT {
            log::error!("'root' user cannot revoke 'root' role", "user-name" = ROOT, "role-name" = ROOT);
        }
    }
}

impl AuthLog for pb::AuthRoleAddRequest {
    fn log_applied(&self, _: &AuthState, _: &AuthState) {
        log::info!("created a role", "role-name" = &self.name);
    }
}

impl AuthLog for pb::AuthRoleDeleteRequest {
    fn log_applied(&self, _: &AuthState, _: &AuthState) {
        log::info!("deleted a role", "role-name" = &self.role);
    }

    fn log_rejected(&self, auth: &AuthState) {
        if auth.enabled && self.role == ROOT {
            log::error!("cannot delete 'root' role", "role-name" = ROOT);
        }
    }
}

impl AuthLog for pb::AuthRoleGrantPermissionRequest {
    fn log_applied(&self, _: &AuthState, _: &AuthState) {
        let permission = self.perm.clone().unwrap_or_default();
        let kind = permission::Type::try_from(permission.perm_type).unwrap_or_default();
        // etcd also writes "user" here, although the name is that of a role.
        log::info!(
            "granted/updated a permission to a user",
            "user-name" = &self.name,
            "permission-name" = kind.as_str_name(),
            "key" = text(&permission.key),
            "range-end" = text(&permission.range_end)
        );
    }
}

impl AuthLog for pb::AuthRoleRevokePermissionRequest {
    fn log_applied(&self, _: &AuthState, _: &AuthState) {
        log::info!(
            "revoked a permission on range",
            "role-name" = &self.role,
            "key" = text(&self.key),
            "range-end" = text(&self.range_end)
        );
    }
}
