//! The handler of each method.

use engine::grpc_status::{Code, Status};
use proto::methods::Method;

use super::Handler;
use super::handlers::{
    auth, cluster, election, health, keep_alive, kv, lease, lock, maintenance, recipe, reports, watch,
};
use super::shapes::{bidi_stream, server_stream, unary, unary_bytes};

pub(super) fn unknown(path: &str) -> Status {
    let text = match path.strip_prefix('/').unwrap_or(path).rsplit_once('/') {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if Method::ALL.iter().any(|known| known.info().service == service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
    };
    Status::new(Code::Unimplemented, text)
}

pub(super) fn handler(method: Method) -> Handler {
    match method {
        Method::KvRange => |c, m| unary(c, m, kv::range),
        Method::KvRangeStream => |c, m| Box::pin(server_stream(c, m, kv::range_stream)),
        Method::KvPut => |c, m| unary(c, m, kv::put),
        Method::KvDeleteRange => |c, m| unary(c, m, kv::delete_range),
        Method::KvTxn => |c, m| unary_bytes(c, m, kv::txn),
        Method::KvCompact => |c, m| unary(c, m, kv::compact),
        Method::Watch => |c, m| bidi_stream(c, m, watch::watch),
        Method::LeaseGrant => |c, m| unary(c, m, lease::grant),
        Method::LeaseRevoke => |c, m| unary(c, m, lease::revoke),
        Method::LeaseKeepAlive => |c, m| bidi_stream(c, m, keep_alive::serve),
        Method::LeaseTimeToLive => |c, m| unary(c, m, lease::time_to_live),
        Method::LeaseLeases => |c, m| unary(c, m, lease::leases),
        Method::ClusterMemberAdd => |c, m| unary(c, m, cluster::add),
        Method::ClusterMemberRemove => |c, m| unary(c, m, cluster::remove),
        Method::ClusterMemberUpdate => |c, m| unary(c, m, cluster::update),
        Method::ClusterMemberList => |c, m| unary(c, m, cluster::list),
        Method::ClusterMemberPromote => |c, m| unary(c, m, cluster::promote),
        Method::MaintenanceAlarm => |c, m| unary(c, m, maintenance::alarm),
        Method::MaintenanceStatus => |c, m| unary(c, m, reports::status_or_report),
        Method::MaintenanceDefragment => |c, m| unary(c, m, maintenance::defragment),
        Method::MaintenanceHash => |c, m| unary(c, m, maintenance::hash),
        Method::MaintenanceHashKv => |c, m| unary(c, m, maintenance::hash_kv),
        Method::MaintenanceSnapshot => |c, m| Box::pin(server_stream(c, m, maintenance::snapshot)),
        Method::MaintenanceMoveLeader => |c, m| unary(c, m, maintenance::move_leader),
        Method::MaintenanceDowngrade => |c, m| unary(c, m, maintenance::downgrade),
        Method::AuthEnable => |c, m| unary(c, m, auth::enable),
        Method::AuthDisable => |c, m| unary(c, m, auth::disable),
        Method::AuthStatus => |c, m| unary(c, m, auth::status),
        Method::Authenticate => |c, m| unary(c, m, auth::authenticate),
        Method::AuthUserAdd => |c, m| unary(c, m, auth::user_add),
        Method::AuthUserGet => |c, m| unary(c, m, auth::user_get),
        Method::AuthUserList => |c, m| unary(c, m, auth::user_list),
        Method::AuthUserDelete => |c, m| unary(c, m, auth::user_delete),
        Method::AuthUserChangePassword => |c, m| unary(c, m, auth::user_change_password),
        Method::AuthUserGrantRole => |c, m| unary(c, m, auth::user_grant_role),
        Method::AuthUserRevokeRole => |c, m| unary(c, m, auth::user_revoke_role),
        Method::AuthRoleAdd => |c, m| unary(c, m, auth::role_add),
        Method::AuthRoleGet => |c, m| unary(c, m, auth::role_get),
        Method::AuthRoleList => |c, m| unary(c, m, auth::role_list),
        Method::AuthRoleDelete => |c, m| unary(c, m, auth::role_delete),
        Method::AuthRoleGrantPermission => |c, m| unary(c, m, auth::role_grant_permission),
        Method::AuthRoleRevokePermission => |c, m| unary(c, m, auth::role_revoke_permission),
        Method::Lock => |c, m| unary(c, m, recipe::as_client(lock::lock)),
        Method::LockUnlock => |c, m| unary(c, m, recipe::as_client(lock::unlock)),
        Method::ElectionCampaign => |c, m| unary(c, m, recipe::as_client(election::campaign)),
        Method::ElectionProclaim => |c, m| unary(c, m, recipe::as_client(election::proclaim)),
        Method::ElectionLeader => |c, m| unary(c, m, recipe::as_client(election::leader)),
        Method::ElectionObserve => {
            |c, m| Box::pin(server_stream(c, m, recipe::as_client_stream(election::observe)))
        }
        Method::ElectionResign => |c, m| unary(c, m, recipe::as_client(election::resign)),
        Method::HealthCheck => |c, m| unary(c, m, health::check),
        Method::HealthWatch => |c, m| Box::pin(server_stream(c, m, health::watch)),
        Method::HealthList => |c, m| unary(c, m, health::list),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_paths_are_rejected_with_the_error_texts_of_grpc_go() {
        assert_eq!(
            unknown("/etcdserverpb.KV/Nope").message,
            "unknown method Nope for service etcdserverpb.KV"
        );
        assert_eq!(unknown("/foo.Bar/Baz").message, "unknown service foo.Bar");
        assert_eq!(unknown("/foo").message, "malformed method name: \"/foo\"");
    }
}
