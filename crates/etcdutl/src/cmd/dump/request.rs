//! Description of the requests in log entries.

use bytes::Bytes;
use proto::authpb::Permission;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    AlarmType, Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, Request,
    RequestOp, TxnRequest,
};
use proto::lenient;
use raft::{Entry, EntryKind};
use serde_json::Value;
use wal::codec;

use super::{Record, ValueForm};

/// An entry, decoded.
pub struct DecodedEntry {
    /// Name of the request, for example `put`.
    pub kind: &'static str,
    pub record: Record,
    /// Keys and ranges that the request reads or writes.
    pub ranges: Vec<Range>,
}

/// A key with the end of the range that begins there, as in requests. The end is empty for a single key.
pub type Range = (Bytes, Bytes);

/// Describes an entry. Entries that cannot be decoded are shown in hexadecimal digits.
pub fn describe(entry: &Entry, form: ValueForm) -> DecodedEntry {
    let plain = |kind, record| DecodedEntry { kind, record, ranges: Vec::new() };
    let data = &entry.data;
    match entry.kind {
        EntryKind::Normal if data.is_empty() => plain("empty", Record::default()),
        EntryKind::Normal => match lenient::decode::<InternalRaftRequest>(data.clone()) {
            Ok(request) => internal(request, data, form),
            Err(_) => v2(data),
        },
        EntryKind::ConfChange => match codec::decode_conf_change(data.clone()) {
            Ok(change) => {
                let context = serde_json::from_slice::<Value>(&change.context).unwrap_or_default();
                let record = Record::default()
                    .with("change", format!("{:?}", change.kind))
                    .with("node", format!("{:x}", change.node_id.0))
                    .with("context", context);
                plain("conf_change", record)
            }
            Err(_) => plain("conf_change", hex_record(data)),
        },
        EntryKind::ConfChangeV2 => plain("conf_change_v2", hex_record(data)),
    }
}

fn hex_record(data: &[u8]) -> Record {
    Record::default().with("data_hex", data_encoding::HEXLOWER.encode(data))
}

/// Requests in the format of the v2 API, which etcd 3.5 uses internally.
fn v2(data: &Bytes) -> DecodedEntry {
    let record = match lenient::decode::<Request>(data.clone()) {
        Ok(request) => Record::default()
            .with("method", request.method())
            .with("path", request.path())
            .with("value", request.val()),
        Err(_) => hex_record(data),
    };
    DecodedEntry { kind: "v2", record, ranges: Vec::new() }
}

fn internal(request: InternalRaftRequest, data: &Bytes, form: ValueForm) -> DecodedEntry {
    let record = Record::default;
    let mut ranges = Vec::new();
    let user = request.header.as_ref().map(|header| header.username.clone()).unwrap_or_default();

    let (kind, record) = if let Some(put_request) = request.put {
        ("put", put(&put_request, form, &mut ranges))
    } else if let Some(request) = request.delete_range {
        ("delete_range", delete_range(&request, &mut ranges))
    } else if let Some(request) = request.txn {
        ("txn", txn(&request, form, &mut ranges))
    } else if let Some(request) = request.range {
        ("range", range(&request, &mut ranges))
    } else if let Some(request) = request.compaction {
        ("compaction", record().with("revision", request.revision).with("physical", request.physical))
    } else if let Some(request) = request.lease_grant {
        ("lease_grant", record().with_lease("lease", request.id).with("ttl", request.ttl))
    } else if let Some(request) = request.lease_revoke {
        ("lease_revoke", record().with_lease("lease", request.id))
    } else if let Some(request) = request.lease_checkpoint {
        let checkpoint = |one: &proto::etcdserverpb::LeaseCheckpoint| -> Value {
            record().with_lease("lease", one.id).with("remaining_ttl", one.remaining_ttl).into()
        };
        let all: Vec<Value> = request.checkpoints.iter().map(checkpoint).collect();
        ("lease_checkpoint", record().with("checkpoints", all))
    } else if let Some(request) = request.alarm {
        let alarm = AlarmType::try_from(request.alarm).map_or("unknown", |alarm| alarm.as_str_name());
        let record = record()
            .with("action", request.action().as_str_name())
            .with("member", format!("{:x}", request.member_id))
            .with("alarm", alarm);
        ("alarm", record)
    } else if let Some(request) = request.cluster_version_set {
        ("cluster_version_set", record().with("version", request.ver))
    } else if let Some(request) = request.cluster_member_attr_set {
        let attributes = request.member_attributes.unwrap_or_default();
        let record = record()
            .with("member", format!("{:x}", request.member_id))
            .with("name", attributes.name)
            .with("client_urls", attributes.client_urls);
        ("cluster_member_attr_set", record)
    } else if let Some(request) = request.downgrade_info_set {
        ("downgrade_info_set", record().with("enabled", request.enabled).with("version", request.ver))
    } else {
        auth(request, data)
    };

    // Requests about users have a field `user` of their own.
    let record = if user.is_empty() { record } else { record.with("requested_by", user) };
    DecodedEntry { kind, record, ranges }
}

/// Requests about users and roles, without passwords.
fn auth(request: InternalRaftRequest, data: &Bytes) -> (&'static str, Record) {
    let user = |name: String| Record::default().with("user", name);
    let role = |name: String| Record::default().with("role", name);
    if request.auth_enable.is_some() {
        ("auth_enable", Record::default())
    } else if request.auth_disable.is_some() {
        ("auth_disable", Record::default())
    } else if request.auth_status.is_some() {
        ("auth_status", Record::default())
    } else if let Some(request) = request.authenticate {
        ("authenticate", user(request.name))
    } else if let Some(request) = request.auth_user_add {
        ("auth_user_add", user(request.name))
    } else if let Some(request) = request.auth_user_delete {
        ("auth_user_delete", user(request.name))
    } else if let Some(request) = request.auth_user_get {
        ("auth_user_get", user(request.name))
    } else if let Some(request) = request.auth_user_change_password {
        ("auth_user_change_password", user(request.name))
    } else if let Some(request) = request.auth_user_grant_role {
        ("auth_user_grant_role", user(request.user).with("role", request.role))
    } else if let Some(request) = request.auth_user_revoke_role {
        ("auth_user_revoke_role", user(request.name).with("role", request.role))
    } else if request.auth_user_list.is_some() {
        ("auth_user_list", Record::default())
    } else if request.auth_role_list.is_some() {
        ("auth_role_list", Record::default())
    } else if let Some(request) = request.auth_role_add {
        ("auth_role_add", role(request.name))
    } else if let Some(request) = request.auth_role_delete {
        ("auth_role_delete", role(request.role))
    } else if let Some(request) = request.auth_role_get {
        ("auth_role_get", role(request.role))
    } else if let Some(request) = request.auth_role_grant_permission {
        let granted = permission(&request.perm.unwrap_or_default());
        ("auth_role_grant_permission", role(request.name).with("permission", granted))
    } else if let Some(request) = request.auth_role_revoke_permission {
        let record = interval(role(request.role), &request.key, &request.range_end);
        ("auth_role_revoke_permission", record)
    } else {
        ("unknown", hex_record(data))
    }
}

/// Describes a permission of a role.
pub fn permission(permission: &Permission) -> Record {
    let record = Record::default().with("type", permission.perm_type().as_str_name());
    interval(record, &permission.key, &permission.range_end)
}

fn interval(record: Record, key: &Bytes, range_end: &Bytes) -> Record {
    let record = record.with_bytes("key", key);
    if range_end.is_empty() { record } else { record.with_bytes("range_end", range_end) }
}

fn put(request: &PutRequest, form: ValueForm, ranges: &mut Vec<Range>) -> Record {
    ranges.push((request.key.clone(), Bytes::new()));
    let record = Record::default().with_bytes("key", &request.key).with_value(&request.value, form);
    if request.lease == 0 { record } else { record.with_lease("lease", request.lease) }
}

fn delete_range(request: &DeleteRangeRequest, ranges: &mut Vec<Range>) -> Record {
    ranges.push((request.key.clone(), request.range_end.clone()));
    interval(Record::default(), &request.key, &request.range_end)
}

fn range(request: &RangeRequest, ranges: &mut Vec<Range>) -> Record {
    ranges.push((request.key.clone(), request.range_end.clone()));
    interval(Record::default(), &request.key, &request.range_end)
}

fn txn(request: &TxnRequest, form: ValueForm, ranges: &mut Vec<Range>) -> Record {
    let compare: Vec<Value> =
        request.compare.iter().map(|one| comparison(one, form, ranges).into()).collect();
    let mut branch =
        |ops: &[RequestOp]| ops.iter().map(|op| operation(op, form, ranges).into()).collect::<Vec<Value>>();
    let success = branch(&request.success);
    let failure = branch(&request.failure);
    Record::default().with("compare", compare).with("success", success).with("failure", failure)
}

fn operation(op: &RequestOp, form: ValueForm, ranges: &mut Vec<Range>) -> Record {
    let (name, record) = match &op.request {
        None => return Record::default(),
        Some(Op::RequestRange(request)) => ("range", range(request, ranges)),
        Some(Op::RequestPut(request)) => ("put", put(request, form, ranges)),
        Some(Op::RequestDeleteRange(request)) => ("delete_range", delete_range(request, ranges)),
        Some(Op::RequestTxn(request)) => ("txn", txn(request, form, ranges)),
    };
    Record::default().with(name, record)
}

fn comparison(compare: &Compare, form: ValueForm, ranges: &mut Vec<Range>) -> Record {
    ranges.push((compare.key.clone(), compare.range_end.clone()));
    let record = interval(Record::default(), &compare.key, &compare.range_end)
        .with("target", compare.target().as_str_name())
        .with("result", compare.result().as_str_name());
    match &compare.target_union {
        None => record,
        Some(TargetUnion::Lease(id)) => record.with_lease("value", *id),
        Some(TargetUnion::Value(value)) => record.with_value(value, form),
        Some(
            TargetUnion::Version(number)
            | TargetUnion::CreateRevision(number)
            | TargetUnion::ModRevision(number),
        ) => record.with("value", *number),
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use proto::etcdserverpb::RequestHeader;

    use super::*;

    #[test]
    fn request_is_shown_with_its_user_and_the_whole_id_of_its_lease() {
        let header = RequestHeader { username: "alice".into(), ..RequestHeader::default() };
        let request = InternalRaftRequest {
            header: Some(header),
            put: Some(PutRequest { key: "a".into(), lease: 0x12, ..PutRequest::default() }),
            ..InternalRaftRequest::default()
        };
        let entry = Entry { data: request.encode_to_vec().into(), ..Entry::default() };
        let described = Value::from(describe(&entry, ValueForm::Raw).record);
        let expected = serde_json::json!({
            "key": "a",
            "value": "",
            "lease": "0000000000000012",
            "requested_by": "alice",
        });
        assert_eq!(described, expected);
    }
}
