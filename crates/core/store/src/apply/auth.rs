//! Auth requests.

use std::sync::Arc;

use proto::etcdserverpb as pb;

use super::ApplyContext;
use crate::auth::change::AuthChange;
use crate::request::Kind;
use crate::{ApplyError, Outcome, Response, Store, TokenChange, options::TokenKind};

impl Store {
    pub(super) fn auth_request(
        &mut self,
        ctx: &ApplyContext<'_>,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        match self.auth_read(ctx, outcome) {
            Some(response) => response,
            None => self.auth_change(&ctx.request.kind, outcome),
        }
    }

    /// Executes read requests. Returns `None` for requests that change users or roles.
    fn auth_read(
        &mut self,
        ctx: &ApplyContext<'_>,
        outcome: &mut Outcome,
    ) -> Option<Result<Response, ApplyError>> {
        let header = self.header();
        let auth = &self.auth;
        let identity = ctx.request.identity();

        Some(match &ctx.request.kind {
            Kind::UserGet(_) | Kind::RoleGet(_) | Kind::AuthStatus if !ctx.needs_response => {
                Ok(Response::Nothing)
            }
            Kind::UserGet(r) => auth
                .user_get(identity, &r.name)
                .map(|roles| Response::AuthUserGet(pb::AuthUserGetResponse { header, roles })),
            Kind::RoleGet(r) => auth
                .role_get(identity, &r.role)
                .map(|perm| Response::AuthRoleGet(pb::AuthRoleGetResponse { header, perm })),
            Kind::AuthStatus => Ok(Response::AuthStatus(pb::AuthStatusResponse {
                header,
                enabled: auth.enabled,
                auth_revision: auth.revision,
            })),
            Kind::UserList => {
                let users = auth.users.keys().cloned().collect();
                Ok(Response::AuthUserList(pb::AuthUserListResponse { header, users }))
            }
            Kind::RoleList => {
                let roles = auth.roles.keys().cloned().collect();
                Ok(Response::AuthRoleList(pb::AuthRoleListResponse { header, roles }))
            }
            Kind::Authenticate(r) => self.authenticate(r, ctx.index, outcome),
            _ => return None,
        })
    }

    /// Grants a token, which every member stores. The member that proposed the request has verified the password.
    fn authenticate(
        &self,
        r: &pb::InternalAuthenticateRequest,
        index: u64,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        self.auth.authenticate(&r.name)?;
        let token = match self.options.token_kind {
            // etcd appends its consistent index, which is still that of the previous entry.
            TokenKind::Simple => format!("{}.{}", r.simple_token, index.saturating_sub(1)),
            TokenKind::Jwt => String::new(),
        };
        outcome.tokens.push(TokenChange::Granted { user: r.name.clone(), token: token.clone() });
        Ok(Response::Authenticate(pb::AuthenticateResponse { header: self.header(), token }))
    }

    fn auth_change(&mut self, kind: &Kind, outcome: &mut Outcome) -> Result<Response, ApplyError> {
        let header = self.header();
        let hash = self.options.hash_password;
        let mut change = AuthChange { state: Arc::make_mut(&mut self.auth), backend: &mut self.backend };

        let mut changed = true;
        let response = match kind {
            Kind::AuthEnable => {
                changed = change.enable()?;
                Response::AuthEnable(pb::AuthEnableResponse { header })
            }
            Kind::AuthDisable => {
                changed = change.disable();
                if changed {
                    outcome.tokens.push(TokenChange::AllInvalidated);
                }
                Response::AuthDisable(pb::AuthDisableResponse { header })
            }
            Kind::UserAdd(r) => {
                change.user_add(r, hash)?;
                Response::AuthUserAdd(pb::AuthUserAddResponse { header })
            }
            Kind::UserDelete(r) => {
                change.user_delete(r)?;
                outcome.tokens.push(TokenChange::UserInvalidated { user: r.name.clone() });
                Response::AuthUserDelete(pb::AuthUserDeleteResponse { header })
            }
            Kind::UserChangePassword(r) => {
                change.user_change_password(r, hash)?;
                outcome.tokens.push(TokenChange::UserInvalidated { user: r.name.clone() });
                Response::AuthUserChangePassword(pb::AuthUserChangePasswordResponse { header })
            }
            Kind::UserGrantRole(r) => {
                changed = change.user_grant_role(r)?;
                Response::AuthUserGrantRole(pb::AuthUserGrantRoleResponse { header })
            }
            Kind::UserRevokeRole(r) => {
                change.user_revoke_role(r)?;
                Response::AuthUserRevokeRole(pb::AuthUserRevokeRoleResponse { header })
            }
            Kind::RoleAdd(r) => {
                change.role_add(r)?;
                Response::AuthRoleAdd(pb::AuthRoleAddResponse { header })
            }
            Kind::RoleDelete(r) => {
                change.role_delete(r)?;
                Response::AuthRoleDelete(pb::AuthRoleDeleteResponse { header })
            }
            Kind::RoleGrantPermission(r) => {
                change.role_grant(r)?;
                Response::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionResponse { header })
            }
            Kind::RoleRevokePermission(r) => {
                change.role_revoke(r)?;
                Response::AuthRoleRevokePermission(pb::AuthRoleRevokePermissionResponse { header })
            }
            _ => {
                return Err(ApplyError::Fatal(
                    crate::FatalKind::UnsupportedEntry,
                    "unexpected request type".to_owned(),
                ));
            }
        };

        outcome.auth_changed = changed;
        self.publish_auth();
        Ok(response)
    }
}
