//! The Auth service: users, roles, enabling and disabling, and Authenticate.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use engine::Field;
use engine::grpc_status::{self, OrStatus, Status};
use logging as log;
use proto::authpb::Permission;
use proto::etcdserverpb as pb;
use store::Response;

use super::auth_log::AuthLog;
use crate::rpc::Call;

/// Maximum password length of bcrypt, in bytes.
const PASSWORD_BYTES_MAX: usize = 72;

macro_rules! proposed {
    ($($(#[$doc:meta])* $name:ident($request:ident) -> $response:ident = $field:ident, $variant:ident;)*) => {$(
        $(#[$doc])*
        pub async fn $name(call: Call, request: pb::$request) -> Result<pb::$response, Status> {
            let auth_info = call.auth_info().await?;
            if changes_auth(Field::$field) {
                call.check_for_older_members(&auth_info, |permission| permission.admin()).await?;
            }
            let before = call.member.store().auth();
            match call.member.propose_in(&call.span, &auth_info, Field::$field, &request).await {
                Ok(Response::$variant(mut response)) => {
                    request.log_applied(&before, &call.member.store().auth());
                    call.member.fill_header(&mut response.header);
                    Ok(response)
                }
                Ok(_) => Err(grpc_status::UNEXPECTED_RESULT),
                Err(status) => {
                    if status == grpc_status::INVALID_AUTH_MGMT {
                        request.log_rejected(&before);
                    }
                    Err(status)
                }
            }
        }
    )*};
}

proposed! {
    /// Auth/AuthEnable.
    enable(AuthEnableRequest) -> AuthEnableResponse = AuthEnable, AuthEnable;
    /// Auth/AuthDisable.
    disable(AuthDisableRequest) -> AuthDisableResponse = AuthDisable, AuthDisable;
    /// Auth/AuthStatus.
    status(AuthStatusRequest) -> AuthStatusResponse = AuthStatus, AuthStatus;
    /// Auth/UserGet.
    user_get(AuthUserGetRequest) -> AuthUserGetResponse = UserGet, AuthUserGet;
    /// Auth/UserList.
    user_list(AuthUserListRequest) -> AuthUserListResponse = UserList, AuthUserList;
    /// Auth/UserDelete.
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse = UserDelete, AuthUserDelete;
    /// Auth/UserGrantRole.
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = UserGrantRole, AuthUserGrantRole;
    /// Auth/UserRevokeRole.
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = UserRevokeRole, AuthUserRevokeRole;
    /// Proposes a checked Auth/RoleAdd.
    propose_role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = RoleAdd, AuthRoleAdd;
    /// Auth/RoleGet.
    role_get(AuthRoleGetRequest) -> AuthRoleGetResponse = RoleGet, AuthRoleGet;
    /// Auth/RoleList.
    role_list(AuthRoleListRequest) -> AuthRoleListResponse = RoleList, AuthRoleList;
    /// Auth/RoleDelete.
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = RoleDelete, AuthRoleDelete;
    /// Proposes a checked Auth/RoleGrantPermission.
    propose_grant(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse
        = RoleGrantPermission, AuthRoleGrantPermission;
    /// Auth/RoleRevokePermission.
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse
        = RoleRevokePermission, AuthRoleRevokePermission;
    /// Proposes an Auth/UserAdd with a hashed password.
    propose_user_add(AuthUserAddRequest) -> AuthUserAddResponse = UserAdd, AuthUserAdd;
    /// Proposes an Auth/UserChangePassword with a hashed password.
    propose_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse
        = UserChangePassword, AuthUserChangePassword;
}

fn changes_auth(field: Field) -> bool {
    !matches!(field, Field::AuthStatus | Field::UserGet | Field::UserList | Field::RoleGet | Field::RoleList)
}

/// Auth/RoleGrantPermission.
pub async fn role_grant_permission(
    call: Call,
    request: pb::AuthRoleGrantPermissionRequest,
) -> Result<pb::AuthRoleGrantPermissionResponse, Status> {
    // Go etcd up to 3.5.7 would store an invalid range.
    if call.member.store().admits_older_members()
        && let Err(error) = store::check::check_grant(&request)
    {
        call.require_admin().await?;
        return Err(error).or_status();
    }

    let response = propose_grant(call.clone(), request.clone()).await?;
    let auth = call.member.store().auth();
    let Some(granted) = request.perm else { return Ok(response) };
    let Some(stand_ins) = auth.plan_lowering(&request.name, &granted) else { return Ok(response) };

    // A client that leaves must not stop the steps halfway.
    let steps = tokio::spawn(replace_permissions(call, request.name, granted, stand_ins));
    steps.await.map_err(|_| grpc_status::STOPPED)??;
    Ok(response)
}

/// Replaces all permissions of a role for the range of `granted`. The `stand_ins` keep its access meanwhile.
async fn replace_permissions(
    call: Call,
    role: String,
    granted: Permission,
    stand_ins: Vec<Permission>,
) -> Result<(), Status> {
    let grant = |permission: &Permission| {
        let request =
            pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(permission.clone()) };
        propose_grant(call.clone(), request)
    };
    let revoke = |permission: &Permission| {
        let Permission { key, range_end, .. } = permission.clone();
        role_revoke_permission(
            call.clone(),
            pb::AuthRoleRevokePermissionRequest { role: role.clone(), key, range_end },
        )
    };

    for stand_in in &stand_ins {
        grant(stand_in).await?;
    }
    revoke(&granted).await?;
    grant(&granted).await?;
    for stand_in in &stand_ins {
        revoke(stand_in).await?;
    }
    Ok(())
}

/// Auth/RoleAdd.
pub async fn role_add(
    call: Call,
    request: pb::AuthRoleAddRequest,
) -> Result<pb::AuthRoleAddResponse, Status> {
    store::check::check_role_add(&request).or_status()?;
    propose_role_add(call, request).await
}

/// Auth/UserAdd.
pub async fn user_add(
    call: Call,
    mut request: pb::AuthUserAddRequest,
) -> Result<pb::AuthUserAddResponse, Status> {
    // Check permissions before hashing, which is expensive.
    call.require_admin().await?;
    store::check::check_user_add(&request).or_status()?;

    // The plain-text password must not be written to the Raft log or the database.
    let password = std::mem::take(&mut request.password);
    if !request.options.is_some_and(|o| o.no_password) {
        request.hashed_password = hash(&call, password).await?;
    }
    propose_user_add(call, request).await
}

/// Auth/UserChangePassword.
pub async fn user_change_password(
    call: Call,
    mut request: pb::AuthUserChangePasswordRequest,
) -> Result<pb::AuthUserChangePasswordResponse, Status> {
    call.require_admin().await?;
    if !request.password.is_empty() {
        request.hashed_password = hash(&call, std::mem::take(&mut request.password)).await?;
    }
    propose_password(call, request).await
}

/// Runs a hash function on a background thread, because it takes long by design. Connections are served in turn.
async fn run_hash<T: Send + 'static>(
    call: &Call,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Status> {
    let background = call.member.background();
    let done = background.run_for(Some(call.remote), &background.passwords, |_| work());
    done.await.ok_or(grpc_status::STOPPED)
}

/// Returns the bcrypt hash of a password in base64, the format of the replicated request.
async fn hash(call: &Call, password: String) -> Result<String, Status> {
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(Status::unknown("bcrypt: password length exceeds 72 bytes"));
    }
    let cost = call.member.config().bcrypt_cost();
    let hashed = run_hash(call, move || bcrypt::hash_with_result(password, cost))
        .await?
        .map_err(|e| Status::unknown(e.to_string()))?;
    Ok(BASE64_STANDARD.encode(hashed.format_for_version(bcrypt::Version::TwoA)))
}

/// Auth/Authenticate: checks the password on this member. The log entry contains no password.
pub async fn authenticate(
    call: Call,
    request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, Status> {
    let member = &call.member;
    member.linearize().await?;

    loop {
        let checked = check_password(&call, &request).await;
        let revision = checked.inspect_err(|status| log_rejected_login(&request.name, status))?;
        let internal = pb::InternalAuthenticateRequest {
            name: request.name.clone(),
            password: String::new(),
            simple_token: member.tokens.prefix(),
        };
        let response =
            member.propose_in(&call.span, &Default::default(), Field::Authenticate, &internal).await?;

        // Users or roles have changed during the check, so repeat it.
        if member.store().auth().revision != revision {
            continue;
        }

        return match response {
            Response::Authenticate(mut response) => {
                let tokens = member.tokens.clone();
                let applied = std::mem::take(&mut response.token);
                let signs = tokens.signs();
                let issue = move || tokens.issue(&request.name, revision, applied);
                response.token = if signs {
                    // A login that has passed its check must not queue again behind those that came after it.
                    let background = member.background();
                    background
                        .run_for(None, &background.signatures, |_| issue())
                        .await
                        .ok_or(grpc_status::STOPPED)??
                } else {
                    issue()?
                };
                member.fill_header(&mut response.header);
                Ok(response)
            }
            _ => Err(grpc_status::UNEXPECTED_RESULT),
        };
    }
}

fn log_rejected_login(user: &str, status: &Status) {
    let reason = if *status == grpc_status::AUTH_FAILED {
        "auth: authentication failed, invalid user ID or password"
    } else if *status == grpc_status::UNSUPPORTED_PASSWORD {
        "auth: authentication failed, password was given for no password user"
    } else {
        return;
    };
    log::warning!("invalid authentication was requested", "user" = user, "error" = reason);
}

/// Checks the password. Returns the auth revision at which it was valid.
async fn check_password(call: &Call, request: &pb::AuthenticateRequest) -> Result<u64, Status> {
    let auth = call.member.store().auth();
    if !auth.enabled {
        return Err(grpc_status::AUTH_NOT_ENABLED);
    }

    let stored = match auth.users.get(&request.name) {
        Some(user) if user.has_no_password() => return Err(grpc_status::UNSUPPORTED_PASSWORD),
        Some(user) => String::from_utf8_lossy(&user.record.password).into_owned(),
        None => unmatchable_hash(call.member.config().bcrypt_cost()),
    };

    let cost_max = HASH_COST_MAX.max(call.member.config().bcrypt_cost());
    if cost_of(&stored).is_some_and(|cost| cost > cost_max) {
        log::warning!(
            "refused to check a password because the cost of its hash exceeds the limit; set a new password",
            "user-name" = &request.name,
            "bcrypt-cost-max" = cost_max
        );
        return Err(grpc_status::AUTH_FAILED);
    }

    let member = call.member.clone();
    let given = request.password.clone();
    let verify = move || match member.config().password_cache && !member.tokens.are_many() {
        true => member.passwords.verify(&given, &stored),
        false => bcrypt::verify(given, &stored).unwrap_or(false),
    };
    if run_hash(call, verify).await? {
        return Ok(auth.revision);
    }
    log::info!("invalid password", "user-name" = &request.name);
    Err(grpc_status::AUTH_FAILED)
}

/// Maximum bcrypt cost that a login checks, unless `--bcrypt-cost` is greater. A check at this cost takes some seconds.
/// Without a limit, a user who may change passwords could store a hash that occupies a thread for days at each login.
const HASH_COST_MAX: u32 = 16;

/// Returns the cost of a bcrypt hash like `$2a$10$...`.
fn cost_of(hash: &str) -> Option<u32> {
    hash.split('$').nth(2)?.parse().ok()
}

/// Returns a hash that matches no password. It is checked for unknown users, so that the response time does not reveal
/// whether a user exists.
fn unmatchable_hash(cost: u32) -> String {
    format!("$2a${cost:02}${}", ".".repeat(53))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_for_unknown_users_is_valid_and_never_matches() {
        assert!(matches!(bcrypt::verify("", &unmatchable_hash(4)), Ok(false)));
    }
}
