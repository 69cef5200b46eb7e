//! Finds the keys that a user may not write, without trying to write them.
use client::Client;
use kubernetes::printable_line;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthStatusRequest, AuthUserGetRequest};

use crate::{Error, Plan, Result};

impl Plan {
    /// Fails if the roles of `user`, who is the user of `client`, do not permit all writes. Passes if they are unknown.
    pub async fn check_permissions(&self, client: &Client, user: &str) -> Result<()> {
        let Some(permissions) = write_permissions(client, user).await else { return Ok(()) };
        let is_permitted = |key: &[u8]| permissions.iter().any(|permission| contains(permission, key));
        match self.writes().find(|step| !is_permitted(&step.key)) {
            Some(step) => Err(Error::Denied(printable_line(&step.key).into())),
            None => Ok(()),
        }
    }
}

/// Returns `None` if the user may write all keys, or if the cluster does not tell.
async fn write_permissions(client: &Client, user: &str) -> Option<Vec<Permission>> {
    // Some releases tell only root, so a denial also shows that authentication is on.
    let status = client.auth_status(AuthStatusRequest::default()).await.map_err(Error::from);
    if !status.map_or_else(|error| error.is_denied(), |status| status.enabled) {
        return None;
    }

    let mut permissions = Vec::new();
    for role in client.user_get(AuthUserGetRequest { name: user.into() }).await.ok()?.roles {
        if role == "root" {
            return None;
        }
        permissions.extend(client.role_get(AuthRoleGetRequest { role }).await.ok()?.perm);
    }
    permissions.retain(|permission| permission.perm_type() != Type::Read);
    Some(permissions)
}

fn contains(permission: &Permission, key: &[u8]) -> bool {
    let start = &permission.key[..];
    match &permission.range_end[..] {
        [] => key == start,
        [0] => key >= start,
        end => key >= start && key < end,
    }
}
