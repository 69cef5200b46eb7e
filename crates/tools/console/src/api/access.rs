//! Users and roles with their permissions.
use bulk::{KeySet, Rights};
use proto::authpb::Permission;
use serde_json::{Value, json};

use crate::key::Key;
use crate::problem::Result;
use crate::source::Source;

pub async fn show(source: &Source) -> Result<Value> {
    let access = source.access().await?;
    // Names get the escapes of keys, so that invisible characters cannot disguise them.
    let text = |name: &String| Key::copy(name.as_bytes()).to_string();
    let users = access
        .users
        .iter()
        .map(|(name, roles)| json!({"name": text(name), "roles": Value::from_iter(roles.iter().map(text))}));
    let roles = access.roles.iter().map(|(name, permissions)| {
        json!({"name": text(name), "permissions": Value::from_iter(permissions.iter().map(permission))})
    });
    Ok(json!({
        "isEnabled": access.is_enabled,
        "isPartial": access.is_partial,
        "users": Value::from_iter(users),
        "roles": Value::from_iter(roles),
    }))
}

/// Returns the keys that the user may use, so that the page offers only what can work. They are in hex, which JavaScript
/// can compare.
pub async fn rights(source: &Source) -> Result<Value> {
    let Rights { is_root, read, write } = match source {
        Source::Cluster(cluster) => cluster.rights().await?,
        Source::Snapshot(_) => Rights::all(),
    };
    // Releases of etcd differ in who may list leases.
    let lists_leases = is_root || !source.lease_ids().await.is_err_and(|problem| problem.is_denied());
    let hex = |key: &[u8]| data_encoding::HEXLOWER.encode(key);
    let spans = |keys: &KeySet| {
        Value::from_iter(keys.bounds().map(|(start, end)| json!([hex(start), end.map(|end| hex(end))])))
    };
    Ok(json!({"isRoot": is_root, "listsLeases": lists_leases, "read": spans(&read), "write": spans(&write)}))
}

fn permission(permission: &Permission) -> Value {
    let key = &permission.key[..];
    let end = &permission.range_end[..];
    let scope = match (key, end) {
        (_, b"") => "key",
        (b"" | b"\0", b"\0") => "all",
        _ if client::range::prefix_end(key) == end => "prefix",
        (_, b"\0") => "from",
        _ => "range",
    };
    json!({"type": permission.perm_type().as_str_name(), "scope": scope, "key": Key::copy(key), "end": Key::copy(end)})
}
