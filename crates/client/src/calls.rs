//! The unary RPCs. Each becomes a method of [`Client`].
use proto::etcdserverpb::*;
use proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

use crate::codec::encode;
use crate::retry::RetryPolicy::{NonRepeatable, Repeatable};
use crate::{Client, Error};

macro_rules! calls {
    ($($(#[$doc:meta])* $policy:ident $name:ident($request:ty) -> $response:ty, $method:literal;)*) => {
        impl Client {
            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// The server's error, [`Error::Deadline`], or [`Error::Tls`] if no endpoint can be connected to.
                pub async fn $name(&self, request: $request) -> Result<$response, Error> {
                    self.unary(concat!("/", $method), $policy, encode(&request)).await
                }
            )*
        }
    };
}

calls! {
    /// Reads keys at a revision.
    Repeatable range(RangeRequest) -> RangeResponse, "etcdserverpb.KV/Range";
    /// Writes one key.
    NonRepeatable put(PutRequest) -> PutResponse, "etcdserverpb.KV/Put";
    /// Deletes a key or a range.
    NonRepeatable delete_range(DeleteRangeRequest) -> DeleteRangeResponse, "etcdserverpb.KV/DeleteRange";
    /// Executes one of two lists of operations, depending on comparisons.
    NonRepeatable txn(TxnRequest) -> TxnResponse, "etcdserverpb.KV/Txn";
    /// Compacts the event history below a revision.
    NonRepeatable compact(CompactionRequest) -> CompactionResponse, "etcdserverpb.KV/Compact";

    /// Creates a lease. If the request has to be retried, an unused lease may remain until it expires.
    Repeatable lease_grant(LeaseGrantRequest) -> LeaseGrantResponse, "etcdserverpb.Lease/LeaseGrant";
    /// Revokes a lease and deletes its keys.
    Repeatable lease_revoke(LeaseRevokeRequest) -> LeaseRevokeResponse, "etcdserverpb.Lease/LeaseRevoke";
    /// Returns the remaining time to live of a lease, in seconds.
    Repeatable lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse, "etcdserverpb.Lease/LeaseTimeToLive";
    /// Lists the ids of all leases.
    Repeatable lease_leases(LeaseLeasesRequest) -> LeaseLeasesResponse, "etcdserverpb.Lease/LeaseLeases";

    /// Adds a member to the cluster. Its process does not need to run yet.
    NonRepeatable member_add(MemberAddRequest) -> MemberAddResponse, "etcdserverpb.Cluster/MemberAdd";
    /// Removes a member. Its id cannot be used again.
    NonRepeatable member_remove(MemberRemoveRequest) -> MemberRemoveResponse, "etcdserverpb.Cluster/MemberRemove";
    /// Changes the peer URLs of a member.
    NonRepeatable member_update(MemberUpdateRequest) -> MemberUpdateResponse, "etcdserverpb.Cluster/MemberUpdate";
    /// Lists members.
    Repeatable member_list(MemberListRequest) -> MemberListResponse, "etcdserverpb.Cluster/MemberList";
    /// Promotes a learner to a voting member.
    NonRepeatable member_promote(MemberPromoteRequest) -> MemberPromoteResponse, "etcdserverpb.Cluster/MemberPromote";

    /// Lists, activates or deactivates alarms.
    Repeatable alarm(AlarmRequest) -> AlarmResponse, "etcdserverpb.Maintenance/Alarm";
    /// Returns the status of the member that responds.
    Repeatable status(StatusRequest) -> StatusResponse, "etcdserverpb.Maintenance/Status";
    /// Defragments the backend of the member, which frees disk space.
    NonRepeatable defragment(DefragmentRequest) -> DefragmentResponse, "etcdserverpb.Maintenance/Defragment";
    /// Returns a hash of the member's whole backend.
    Repeatable hash(HashRequest) -> HashResponse, "etcdserverpb.Maintenance/Hash";
    /// Returns a hash of all keys and their history up to a revision.
    Repeatable hash_kv(HashKvRequest) -> HashKvResponse, "etcdserverpb.Maintenance/HashKV";
    /// Transfers leadership to another member. Only the leader accepts this request.
    Repeatable move_leader(MoveLeaderRequest) -> MoveLeaderResponse, "etcdserverpb.Maintenance/MoveLeader";
    /// Validates, enables or cancels a downgrade of the cluster.
    NonRepeatable downgrade(DowngradeRequest) -> DowngradeResponse, "etcdserverpb.Maintenance/Downgrade";

    /// Enables authentication.
    NonRepeatable auth_enable(AuthEnableRequest) -> AuthEnableResponse, "etcdserverpb.Auth/AuthEnable";
    /// Disables authentication.
    NonRepeatable auth_disable(AuthDisableRequest) -> AuthDisableResponse, "etcdserverpb.Auth/AuthDisable";
    /// Returns whether authentication is enabled.
    Repeatable auth_status(AuthStatusRequest) -> AuthStatusResponse, "etcdserverpb.Auth/AuthStatus";
    /// Exchanges name and password for a token. The client does this automatically if [`Options::user`] is set.
    ///
    /// [`Options::user`]: crate::Options::user
    Repeatable fetch_token(AuthenticateRequest) -> AuthenticateResponse, "etcdserverpb.Auth/Authenticate";
    /// Creates a user.
    NonRepeatable user_add(AuthUserAddRequest) -> AuthUserAddResponse, "etcdserverpb.Auth/UserAdd";
    /// Returns the roles of a user.
    Repeatable user_get(AuthUserGetRequest) -> AuthUserGetResponse, "etcdserverpb.Auth/UserGet";
    /// Lists users.
    Repeatable user_list(AuthUserListRequest) -> AuthUserListResponse, "etcdserverpb.Auth/UserList";
    /// Deletes a user.
    NonRepeatable user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse, "etcdserverpb.Auth/UserDelete";
    /// Changes the password of a user.
    NonRepeatable user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse, "etcdserverpb.Auth/UserChangePassword";
    /// Grants a role to a user.
    NonRepeatable user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse, "etcdserverpb.Auth/UserGrantRole";
    /// Revokes a role from a user.
    NonRepeatable user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse, "etcdserverpb.Auth/UserRevokeRole";
    /// Creates a role.
    NonRepeatable role_add(AuthRoleAddRequest) -> AuthRoleAddResponse, "etcdserverpb.Auth/RoleAdd";
    /// Returns the permissions of a role.
    Repeatable role_get(AuthRoleGetRequest) -> AuthRoleGetResponse, "etcdserverpb.Auth/RoleGet";
    /// Lists roles.
    Repeatable role_list(AuthRoleListRequest) -> AuthRoleListResponse, "etcdserverpb.Auth/RoleList";
    /// Deletes a role.
    NonRepeatable role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse, "etcdserverpb.Auth/RoleDelete";
    /// Grants a permission to a role.
    NonRepeatable role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse, "etcdserverpb.Auth/RoleGrantPermission";
    /// Revokes a permission from a role.
    NonRepeatable role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse, "etcdserverpb.Auth/RoleRevokePermission";

    /// Waits for a named lock and attaches it to a lease.
    NonRepeatable lock(LockRequest) -> LockResponse, "v3lockpb.Lock/Lock";
    /// Releases a lock.
    NonRepeatable unlock(UnlockRequest) -> UnlockResponse, "v3lockpb.Lock/Unlock";
}
