//! The format `json`: a single line in the field order of Go. Zero values are omitted; ids are numbers, byte strings
//! base64.
use std::fmt::{Display, Write as _};
use std::io::Write;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use proto::authpb::Permission;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::*;
use proto::mvccpb::{Event, KeyValue};

use super::{EndpointResponse, Health, Output, PrintResult, Style};

/// Bytes that the object of a key usually has beside the key and the value.
const KEY_VALUE_NAMES_AND_NUMBERS: usize = 160;

/// Builder for JSON objects. Most methods omit zero values.
#[derive(Default)]
struct Object(String);

impl Object {
    /// Begins a field. Its `name` needs no escapes.
    fn field(&mut self, name: &str) -> &mut String {
        self.0.extend([if self.0.is_empty() { "{\"" } else { ",\"" }, name, "\":"]);
        &mut self.0
    }

    fn raw(mut self, name: &str, value: &str) -> Object {
        self.field(name).push_str(value);
        self
    }

    fn required_field(mut self, name: &str, value: impl Display) -> Object {
        let _ = write!(self.field(name), "{value}");
        self
    }

    fn number<N: Display + Default + PartialEq>(self, name: &str, value: N) -> Object {
        if value == N::default() { self } else { self.required_field(name, value) }
    }

    fn flag(self, name: &str, value: bool) -> Object {
        if value { self.required_field(name, true) } else { self }
    }

    fn text(self, name: &str, value: &str) -> Object {
        if value.is_empty() { self } else { self.raw(name, &quote(value)) }
    }

    fn bytes(mut self, name: &str, value: &[u8]) -> Object {
        if !value.is_empty() {
            push_base64(self.field(name), value);
        }
        self
    }

    fn object(self, name: &str, value: Option<Object>) -> Object {
        match value {
            Some(value) => self.raw(name, &value.finish()),
            None => self,
        }
    }

    fn list(mut self, name: &str, values: impl ExactSizeIterator<Item = String>) -> Object {
        if values.len() > 0 {
            push_array(self.field(name), values);
        }
        self
    }

    fn texts(self, name: &str, values: &[String]) -> Object {
        self.list(name, values.iter().map(|text| quote(text)))
    }

    fn finish(self) -> String {
        if self.0.is_empty() { "{}".to_owned() } else { self.0 + "}" }
    }
}

fn push_array(json: &mut String, values: impl Iterator<Item = String>) {
    json.push('[');
    for (index, value) in values.enumerate() {
        json.extend([if index == 0 { "" } else { "," }, &value]);
    }
    json.push(']');
}

fn array(values: impl Iterator<Item = String>) -> String {
    let mut json = String::new();
    push_array(&mut json, values);
    json
}

/// Quotes a string like Go, which also escapes `<`, `>`, `&` and the line separators.
pub fn quote(text: &str) -> String {
    golang::escape_json(serde_json::Value::from(text).to_string())
}

/// Appends padded base64 in quotes.
fn push_base64(json: &mut String, bytes: &[u8]) {
    json.push('"');
    BASE64_STANDARD.encode_string(bytes, json);
    json.push('"');
}

pub fn write(output: &Output<'_>, style: Style, out: &mut dyn Write) -> PrintResult {
    writeln!(out, "{}", render(output, style.hex))?;
    Ok(())
}

fn render(output: &Output<'_>, hex: bool) -> String {
    match output {
        Output::Get(response) => range(response).finish(),
        Output::Put(response) => put(response).finish(),
        Output::Delete(response) => delete(response).finish(),
        Output::Txn(response) => txn(response).finish(),
        Output::Watch(response) => watch(response),
        Output::LeaseGrant(response) => flat_header(&response.header)
            .required_field("ID", response.id)
            .required_field("TTL", response.ttl)
            .raw("Error", &quote(&response.error))
            .finish(),
        Output::LeaseRevoke { response, .. } => with_header(&response.header).finish(),
        Output::LeaseTimeToLive { response, .. } => time_to_live(response),
        Output::Leases(response) => {
            let leases =
                response.leases.iter().map(|l| Object::default().required_field("id", l.id).finish());
            flat_header(&response.header).raw("leases", &array(leases)).finish()
        }
        Output::LeaseKeepAlive(response) => flat_header(&response.header)
            .required_field("ID", response.id)
            .required_field("TTL", response.ttl)
            .finish(),
        Output::MemberAdd(response) => {
            members(&response.header, response.member.as_ref(), &response.members, hex)
        }
        Output::MemberRemove { response, .. } => members(&response.header, None, &response.members, hex),
        Output::MemberUpdate { response, .. } => members(&response.header, None, &response.members, hex),
        Output::MemberPromote { response, .. } => members(&response.header, None, &response.members, hex),
        Output::MemberList(response) => members(&response.header, None, &response.members, hex),
        Output::Health(all) => list_or_null(all, health),
        Output::Status(all) => list_or_null(all, status),
        Output::HashKv(all) => list_or_null(all, hash_kv),
        Output::Alarms(response) => {
            let alarm = |alarm: &AlarmMember| {
                Object::default().number("memberID", alarm.member_id).number("alarm", alarm.alarm).finish()
            };
            with_header(&response.header).list("alarms", response.alarms.iter().map(alarm)).finish()
        }
        Output::MoveLeader { response, .. } => with_header(&response.header).finish(),
        Output::Downgrade { response, .. } => {
            with_header(&response.header).text("version", &response.version).finish()
        }
        auth => render_auth(auth),
    }
}

fn render_auth(output: &Output<'_>) -> String {
    let header = match output {
        Output::AuthStatus(response) => {
            return with_header(&response.header)
                .flag("enabled", response.enabled)
                .number("authRevision", response.auth_revision)
                .finish();
        }
        Output::UserGet { response, .. } => {
            return with_header(&response.header).texts("roles", &response.roles).finish();
        }
        Output::UserList(response) => {
            return with_header(&response.header).texts("users", &response.users).finish();
        }
        Output::RoleList(response) => {
            return with_header(&response.header).texts("roles", &response.roles).finish();
        }
        Output::RoleGet { response, .. } => {
            let permissions = response.perm.iter().map(permission);
            return with_header(&response.header).list("perm", permissions).finish();
        }
        Output::UserAdd { response, .. } => &response.header,
        Output::UserDelete { response, .. } => &response.header,
        Output::UserPassword(response) => &response.header,
        Output::UserGrantRole { response, .. } => &response.header,
        Output::UserRevokeRole { response, .. } => &response.header,
        Output::RoleAdd { response, .. } => &response.header,
        Output::RoleDelete { response, .. } => &response.header,
        Output::RoleGrant { response, .. } => &response.header,
        Output::RoleRevoke { response, .. } => &response.header,
        _ => &None,
    };
    with_header(header).finish()
}

fn header(header: &ResponseHeader) -> Object {
    Object::default()
        .number("cluster_id", header.cluster_id)
        .number("member_id", header.member_id)
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
}

fn with_header(head: &Option<ResponseHeader>) -> Object {
    Object::default().object("header", head.as_ref().map(header))
}

/// Returns an object with the fields of the header, as in lease responses.
fn flat_header(head: &Option<ResponseHeader>) -> Object {
    header(&head.unwrap_or_default())
}

fn key_value(kv: &KeyValue) -> Object {
    Object(String::with_capacity((kv.key.len() + kv.value.len()) * 4 / 3 + KEY_VALUE_NAMES_AND_NUMBERS))
        .bytes("key", &kv.key)
        .number("create_revision", kv.create_revision)
        .number("mod_revision", kv.mod_revision)
        .number("version", kv.version)
        .bytes("value", &kv.value)
        .number("lease", kv.lease)
}

fn key_values(kvs: &[KeyValue]) -> impl ExactSizeIterator<Item = String> {
    kvs.iter().map(|kv| key_value(kv).finish())
}

fn range(response: &RangeResponse) -> Object {
    with_header(&response.header)
        .list("kvs", key_values(&response.kvs))
        .flag("more", response.more)
        .number("count", response.count)
}

fn put(response: &PutResponse) -> Object {
    with_header(&response.header).object("prev_kv", response.prev_kv.as_ref().map(key_value))
}

fn delete(response: &DeleteRangeResponse) -> Object {
    with_header(&response.header)
        .number("deleted", response.deleted)
        .list("prev_kvs", key_values(&response.prev_kvs))
}

fn txn(response: &TxnResponse) -> Object {
    let operation = |op: &ResponseOp| {
        let (name, inner) = match &op.response {
            Some(Response::ResponseRange(response)) => ("response_range", range(response)),
            Some(Response::ResponsePut(response)) => ("response_put", put(response)),
            Some(Response::ResponseDeleteRange(response)) => ("response_delete_range", delete(response)),
            Some(Response::ResponseTxn(response)) => ("response_txn", txn(response)),
            None => return Object::default().raw("Response", "null").finish(),
        };
        Object::default().object("Response", Some(Object::default().object(name, Some(inner)))).finish()
    };
    with_header(&response.header)
        .flag("succeeded", response.succeeded)
        .list("responses", response.responses.iter().map(operation))
}

fn watch(response: &WatchResponse) -> String {
    let event = |event: &Event| {
        Object::default()
            .number("type", event.r#type)
            .object("kv", event.kv.as_ref().map(key_value))
            .object("prev_kv", event.prev_kv.as_ref().map(key_value))
            .finish()
    };
    Object::default()
        .object("Header", Some(flat_header(&response.header)))
        .raw("Events", &list_or_null(&response.events, event))
        .required_field("CompactRevision", response.compact_revision)
        .required_field("Canceled", response.canceled)
        .required_field("Created", response.created)
        .raw("CancelReason", &quote(&response.cancel_reason))
        .finish()
}

fn time_to_live(response: &LeaseTimeToLiveResponse) -> String {
    let keys = list_or_null(&response.keys, |key: &Bytes| {
        let mut json = String::new();
        push_base64(&mut json, key);
        json
    });
    flat_header(&response.header)
        .required_field("id", response.id)
        .required_field("ttl", response.ttl)
        .required_field("granted-ttl", response.granted_ttl)
        .raw("keys", &keys)
        .finish()
}

/// Formats member responses. Only these use `--hex`, and then always contain `header` and `members`.
fn members(head: &Option<ResponseHeader>, added: Option<&Member>, members: &[Member], hex: bool) -> String {
    let all = members.iter().map(|each| member(each, hex).finish());
    let added = added.map(|added| member(added, hex));
    if !hex {
        return with_header(head).object("member", added).list("members", all).finish();
    }
    let head = head.unwrap_or_default();
    let header = Object::default()
        .raw("cluster_id", &id(head.cluster_id))
        .raw("member_id", &id(head.member_id))
        .number("revision", head.revision)
        .number("raft_term", head.raft_term);
    Object::default()
        .object("header", Some(header))
        .object("member", added)
        .raw("members", &array(all))
        .finish()
}

fn member(member: &Member, hex: bool) -> Object {
    let object = if hex {
        Object::default().raw("ID", &id(member.id))
    } else {
        Object::default().number("ID", member.id)
    };
    object
        .text("name", &member.name)
        .texts("peerURLs", &member.peer_ur_ls)
        .texts("clientURLs", &member.client_ur_ls)
        .flag("isLearner", member.is_learner)
}

fn id(id: u64) -> String {
    format!("\"{id:x}\"")
}

fn list_or_null<T>(all: &[T], each: impl FnMut(&T) -> String) -> String {
    if all.is_empty() { "null".to_owned() } else { array(all.iter().map(each)) }
}

fn health(health: &Health) -> String {
    Object::default()
        .raw("endpoint", &quote(&health.endpoint))
        .required_field("health", health.error.is_empty())
        .raw("took", &quote(&golang::duration(health.took)))
        .text("error", &health.error)
        .finish()
}

fn status(status: &EndpointResponse<StatusResponse>) -> String {
    let response = &status.response;
    let downgrade = response.downgrade_info.as_ref().map(|info| {
        Object::default().flag("enabled", info.enabled).text("targetVersion", &info.target_version)
    });
    let inner = with_header(&response.header)
        .text("version", &response.version)
        .number("dbSize", response.db_size)
        .number("leader", response.leader)
        .number("raftIndex", response.raft_index)
        .number("raftTerm", response.raft_term)
        .number("raftAppliedIndex", response.raft_applied_index)
        .texts("errors", &response.errors)
        .number("dbSizeInUse", response.db_size_in_use)
        .flag("isLearner", response.is_learner)
        .text("storageVersion", &response.storage_version)
        .number("dbSizeQuota", response.db_size_quota)
        .object("downgradeInfo", downgrade);
    Object::default().raw("Endpoint", &quote(&status.endpoint)).object("Status", Some(inner)).finish()
}

fn hash_kv(hash: &EndpointResponse<HashKvResponse>) -> String {
    let response = &hash.response;
    let inner = with_header(&response.header)
        .number("hash", response.hash)
        .number("compact_revision", response.compact_revision)
        .number("hash_revision", response.hash_revision);
    Object::default().raw("Endpoint", &quote(&hash.endpoint)).object("HashKV", Some(inner)).finish()
}

fn permission(permission: &Permission) -> String {
    Object::default()
        .number("permType", permission.perm_type)
        .bytes("key", &permission.key)
        .bytes("range_end", &permission.range_end)
        .finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn string_escapes_match_go() {
        assert_eq!(
            quote("a<b>&\"\\\n\u{1}\u{2028}é"),
            "\"a\\u003cb\\u003e\\u0026\\\"\\\\\\n\\u0001\\u2028é\""
        );
    }
}
