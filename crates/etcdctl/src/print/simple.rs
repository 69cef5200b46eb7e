//! The default format `simple`.
use std::io::{self, Write};

use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::*;
use proto::mvccpb::KeyValue;
use proto::mvccpb::event::EventType;

use super::{Output, PrintResult, Style, alarm_name, hash_row, member_row, status_row};

pub fn write(output: &Output<'_>, style: Style, out: &mut dyn Write) -> PrintResult {
    match output {
        Output::Get(response) => range(response, style, out)?,
        Output::Put(response) => put(response, style, out)?,
        Output::Delete(response) => delete(response, style, out)?,
        Output::Txn(response) => txn(response, style, out)?,
        Output::Watch(response) => watch(response, style, out)?,
        Output::LeaseGrant(response) => {
            writeln!(out, "lease {:016x} granted with TTL({}s)", response.id, response.ttl)?;
        }
        Output::LeaseRevoke { id, .. } => writeln!(out, "lease {id:016x} revoked")?,
        Output::LeaseTimeToLive { keys, response } => time_to_live(response, *keys, out)?,
        Output::Leases(response) => {
            writeln!(out, "found {} leases", response.leases.len())?;
            response.leases.iter().try_for_each(|lease| writeln!(out, "{:016x}", lease.id))?;
        }
        Output::LeaseKeepAlive(response) => {
            writeln!(out, "lease {:016x} keepalived with TTL({})", response.id, response.ttl)?;
        }
        Output::MemberAdd(response) => {
            let member = response.member.clone().unwrap_or_default();
            let role = if member.is_learner { "as learner to" } else { "to" };
            writeln!(out, "Member {:16x} added {role} cluster {:16x}", member.id, cluster(&response.header))?;
        }
        Output::MemberRemove { id, response } => {
            writeln!(out, "Member {id:16x} removed from cluster {:16x}", cluster(&response.header))?;
        }
        Output::MemberUpdate { id, response } => {
            writeln!(out, "Member {id:16x} updated in cluster {:16x}", cluster(&response.header))?;
        }
        Output::MemberPromote { id, response } => {
            writeln!(out, "Member {id:16x} promoted in cluster {:16x}", cluster(&response.header))?;
        }
        Output::MemberList(response) => rows(response.members.iter().map(member_row), out)?,
        Output::Health(all) => all.iter().try_for_each(|health| {
            let took = golang::duration(health.took);
            if health.error.is_empty() {
                let endpoint = &health.endpoint;
                writeln!(out, "{endpoint} is healthy: successfully committed proposal: took = {took}")
            } else {
                eprintln!("{} is unhealthy: failed to commit proposal: {}", health.endpoint, health.error);
                Ok(())
            }
        })?,
        Output::Status(all) => rows(all.iter().map(status_row), out)?,
        Output::HashKv(all) => rows(all.iter().map(hash_row), out)?,
        Output::Alarms(response) => response.alarms.iter().try_for_each(|alarm| {
            writeln!(out, "memberID:{} alarm:{}", alarm.member_id, alarm_name(alarm.alarm))
        })?,
        Output::MoveLeader { leader, target, .. } => {
            writeln!(out, "Leadership transferred from {leader:x} to {target:x}")?;
        }
        Output::Downgrade { action, response } => {
            writeln!(out, "Downgrade {action} success, cluster version {}", response.version)?;
        }
        auth => write_auth(auth, out)?,
    }
    Ok(())
}

fn cluster(header: &Option<ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.cluster_id)
}

fn rows(rows: impl Iterator<Item = Vec<String>>, out: &mut dyn Write) -> io::Result<()> {
    for row in rows {
        writeln!(out, "{}", row.join(", "))?;
    }
    Ok(())
}

fn key_value(kv: &KeyValue, style: Style, out: &mut dyn Write) -> io::Result<()> {
    if style.decode {
        // Without their keys, YAML documents need a separator.
        let title = if style.value_only { "---".into() } else { kubernetes::printable_line(&kv.key) };
        return write!(out, "{title}\n{}", kubernetes::decode(&kv.value));
    }
    if !style.value_only {
        bytes(&kv.key, style.hex, out)?;
    }
    bytes(&kv.value, style.hex, out)
}

fn bytes(bytes: &[u8], hex: bool, out: &mut dyn Write) -> io::Result<()> {
    if hex {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        let escapes =
            Vec::from_iter(bytes.iter().map(|byte| [b'\\', b'x', digit(byte / 16), digit(byte % 16)]));
        out.write_all(escapes.as_flattened())?;
    } else {
        out.write_all(bytes)?;
    }
    out.write_all(b"\n")
}

fn range(response: &RangeResponse, style: Style, out: &mut dyn Write) -> io::Result<()> {
    response.kvs.iter().try_for_each(|kv| key_value(kv, style, out))
}

fn put(response: &PutResponse, style: Style, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "OK")?;
    response.prev_kv.iter().try_for_each(|kv| key_value(kv, style, out))
}

fn delete(response: &DeleteRangeResponse, style: Style, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", response.deleted)?;
    response.prev_kvs.iter().try_for_each(|kv| key_value(kv, style, out))
}

fn txn(response: &TxnResponse, style: Style, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", if response.succeeded { "SUCCESS" } else { "FAILURE" })?;
    response.responses.iter().try_for_each(|op| {
        writeln!(out)?;
        match &op.response {
            Some(Response::ResponseRange(response)) => range(response, style, out),
            Some(Response::ResponsePut(response)) => put(response, style, out),
            Some(Response::ResponseDeleteRange(response)) => delete(response, style, out),
            other => writeln!(out, "unexpected response {other:?}"),
        }
    })
}

fn watch(response: &WatchResponse, style: Style, out: &mut dyn Write) -> io::Result<()> {
    response.events.iter().try_for_each(|event| {
        let kind = EventType::try_from(event.r#type).unwrap_or(EventType::Put);
        writeln!(out, "{}", kind.as_str_name())?;
        event.prev_kv.iter().try_for_each(|kv| key_value(kv, style, out))?;
        event.kv.iter().try_for_each(|kv| key_value(kv, style, out))
    })
}

fn time_to_live(response: &LeaseTimeToLiveResponse, keys: bool, out: &mut dyn Write) -> io::Result<()> {
    if response.granted_ttl == 0 && response.ttl == -1 {
        return writeln!(out, "lease {:016x} already expired", response.id);
    }
    let id = response.id;
    let granted = response.granted_ttl;
    let left = response.ttl;
    write!(out, "lease {id:016x} granted with TTL({granted}s), remaining({left}s)")?;
    if keys {
        out.write_all(b", attached keys([")?;
        for (index, key) in response.keys.iter().enumerate() {
            out.write_all(if index == 0 { b"" } else { b" " })?;
            out.write_all(key)?;
        }
        out.write_all(b"])")?;
    }
    writeln!(out)
}

fn write_auth(output: &Output<'_>, out: &mut dyn Write) -> io::Result<()> {
    match output {
        Output::AuthStatus(response) => {
            writeln!(out, "Authentication Status: {}", response.enabled)?;
            writeln!(out, "AuthRevision: {}", response.auth_revision)
        }
        Output::UserAdd { user, .. } => writeln!(out, "User {user} created"),
        Output::UserGet { user, response } => {
            writeln!(out, "User: {user}")?;
            let roles: String = response.roles.iter().map(|role| format!(" {role}")).collect();
            writeln!(out, "Roles:{roles}")
        }
        Output::UserList(response) => response.users.iter().try_for_each(|user| writeln!(out, "{user}")),
        Output::UserDelete { user, .. } => writeln!(out, "User {user} deleted"),
        Output::UserPassword(_) => writeln!(out, "Password updated"),
        Output::UserGrantRole { user, role, .. } => writeln!(out, "Role {role} is granted to user {user}"),
        Output::UserRevokeRole { user, role, .. } => writeln!(out, "Role {role} is revoked from user {user}"),
        Output::RoleAdd { role, .. } => writeln!(out, "Role {role} created"),
        Output::RoleGet { role, response } => permissions(role, &response.perm, out),
        Output::RoleList(response) => response.roles.iter().try_for_each(|role| writeln!(out, "{role}")),
        Output::RoleDelete { role, .. } => writeln!(out, "Role {role} deleted"),
        Output::RoleGrant { role, .. } => writeln!(out, "Role {role} updated"),
        Output::RoleRevoke { role, key, end, .. } => {
            let kind = if end.is_empty() { "key" } else { "range" };
            write!(out, "Permission of {kind} ")?;
            out.write_all(&interval(key, end))?;
            writeln!(out, " is revoked from role {role}")
        }
        _ => Ok(()),
    }
}

/// Writes the permissions of a role: read access first, then write access.
pub fn permissions(role: &str, permissions: &[Permission], out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "Role {role}")?;
    for (title, section_kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        writeln!(out, "{title}")?;
        if role == "root" && permissions.is_empty() {
            writeln!(out, "\t[, <open ended>")?;
        }
        for permission in permissions {
            let kind = permission.perm_type();
            if kind == section_kind || kind == Type::Readwrite {
                let key = &permission.key[..];
                let end = &permission.range_end[..];
                out.write_all(&[b"\t", &*interval(key, end)].concat())?;
                if !key.is_empty() && !end.is_empty() && client::range::prefix_end(key) == end {
                    out.write_all(&[b" (prefix ", key, b")"].concat())?;
                }
                writeln!(out)?;
            }
        }
    }
    Ok(())
}

/// Returns a key, or a range of keys, as printed.
fn interval(key: &[u8], end: &[u8]) -> Vec<u8> {
    match end {
        b"" => key.to_vec(),
        b"\0" => [b"[", key, b", <open ended>"].concat(),
        end => [b"[", key, b", ", end, b")"].concat(),
    }
}
