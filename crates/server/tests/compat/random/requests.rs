//! Turns steps into messages of etcd's API.

use bytes::Bytes;
use prost::Message;
use proto::authpb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, compare};

use super::steps::{Action, Keys, Op};

pub const PASSWORD: &str = "secret";
/// No lease expires during a run, because members would notice that at different times.
const TTL: i64 = 100_000;

/// A method, such as `KV/Put`, and its encoded request.
pub type Call = (&'static str, Vec<u8>);

pub fn call(method: &'static str, request: impl Message) -> Call {
    (method, request.encode_to_vec())
}

fn key(number: u8) -> Bytes {
    number.to_string().into()
}

/// Returns the key and the end of the range.
fn ends(keys: Keys) -> (Bytes, Bytes) {
    let end = match keys {
        Keys::One(_) => Bytes::new(),
        Keys::Between(_, end) => key(end),
        Keys::From(_) => "\0".into(),
    };
    (key(keys.start()), end)
}

fn request_of(op: &Op, current: i64) -> Request {
    match op {
        &Op::Get { keys, age } => {
            let (key, range_end) = ends(keys);
            let revision = age.map_or(0, |age| (current - age).max(1));
            Request::RequestRange(pb::RangeRequest { key, range_end, revision, ..Default::default() })
        }
        &Op::Put { key: number, value, lease, prev_kv } => {
            let put =
                pb::PutRequest { key: key(number), value: key(value), lease, prev_kv, ..Default::default() };
            Request::RequestPut(put)
        }
        &Op::Touch { key: number } => {
            let put = pb::PutRequest {
                key: key(number),
                ignore_value: true,
                ignore_lease: true,
                ..Default::default()
            };
            Request::RequestPut(put)
        }
        &Op::Delete { keys, prev_kv } => {
            let (key, range_end) = ends(keys);
            Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv })
        }
        Op::Txn { exist, then, otherwise } => {
            let exists = |(key, range_end)| pb::Compare {
                result: compare::CompareResult::Greater.into(),
                target: compare::CompareTarget::Version.into(),
                target_union: Some(compare::TargetUnion::Version(0)),
                key,
                range_end,
            };
            let branch = |ops: &[Op]| {
                Vec::from_iter(ops.iter().map(|op| pb::RequestOp { request: Some(request_of(op, current)) }))
            };
            let compare = Vec::from_iter(exist.map(ends).map(exists));
            Request::RequestTxn(pb::TxnRequest { compare, success: branch(then), failure: branch(otherwise) })
        }
    }
}

/// Returns the call of an action at the revision `current`. Panics for an action that is no request.
pub fn of(action: &Action, current: i64) -> Call {
    match *action {
        Action::Op(ref op) => match request_of(op, current) {
            Request::RequestRange(request) => call("KV/Range", request),
            Request::RequestPut(request) => call("KV/Put", request),
            Request::RequestDeleteRange(request) => call("KV/DeleteRange", request),
            Request::RequestTxn(request) => call("KV/Txn", request),
        },
        Action::Compact { age } => {
            call("KV/Compact", pb::CompactionRequest { revision: (current - age).max(1), physical: true })
        }
        Action::GrantLease(id) => call("Lease/LeaseGrant", pb::LeaseGrantRequest { id, ttl: TTL }),
        Action::RevokeLease(id) => call("Lease/LeaseRevoke", pb::LeaseRevokeRequest { id }),
        Action::Nospace(is_raised) => {
            use pb::alarm_request::AlarmAction::{Activate, Deactivate};
            let action = if is_raised { Activate } else { Deactivate }.into();
            call(
                "Maintenance/Alarm",
                pb::AlarmRequest { action, member_id: 1, alarm: pb::AlarmType::Nospace.into() },
            )
        }
        Action::Auth(true) => call("Auth/AuthEnable", ()),
        Action::Auth(false) => call("Auth/AuthDisable", ()),
        Action::AddUser(name) => {
            let request =
                pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
            call("Auth/UserAdd", request)
        }
        Action::DeleteUser(name) => call("Auth/UserDelete", pb::AuthUserDeleteRequest { name: name.into() }),
        Action::SetPassword(name) => {
            let (name, password) = (name.into(), PASSWORD.into());
            call(
                "Auth/UserChangePassword",
                pb::AuthUserChangePasswordRequest { name, password, ..Default::default() },
            )
        }
        Action::AddRole(name) => call("Auth/RoleAdd", pb::AuthRoleAddRequest { name: name.into() }),
        Action::DeleteRole(role) => call("Auth/RoleDelete", pb::AuthRoleDeleteRequest { role: role.into() }),
        Action::GrantRole { user, role } => {
            call("Auth/UserGrantRole", pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() })
        }
        Action::RevokeRole { user, role } => call(
            "Auth/UserRevokeRole",
            pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() },
        ),
        Action::Permit { role, keys, access } => {
            let (key, range_end) = ends(keys);
            let perm = Some(authpb::Permission { perm_type: access, key, range_end });
            call("Auth/RoleGrantPermission", pb::AuthRoleGrantPermissionRequest { name: role.into(), perm })
        }
        Action::Forbid { role, keys } => {
            let (key, range_end) = ends(keys);
            call(
                "Auth/RoleRevokePermission",
                pb::AuthRoleRevokePermissionRequest { role: role.into(), key, range_end },
            )
        }
        Action::Lead | Action::Restart { .. } => panic!("{action:?} is no request"),
    }
}
