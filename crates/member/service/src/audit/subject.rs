//! Selects the parts of each request that the audit log records: keys, ranges and names. Values, passwords and tokens
//! are never recorded.
//!
//! The keys of a request are all those that its handler can read or write, not only those that the request contains.
use ::audit::{Action, Keys, Operation, Operations, Record, Subject};
use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::grpc::health::v1 as health;
use proto::v3electionpb as election;
use proto::v3lockpb as lock;

/// Limit on the size of the list of a lease's keys in a record. A longer list is recorded as the range of its keys.
const LEASE_KEYS_BYTES_MAX: usize = store::RevokedKeys::SAMPLE_BYTES;

/// The number of the field `header` in each response.
const HEADER_FIELD: u32 = 1;
/// The number of the field `revision` in a `ResponseHeader`.
const REVISION_FIELD: u32 = 3;
/// The encoding of `succeeded: true`, field 2 of a `TxnResponse`. The field is omitted if it is false.
const SUCCEEDED: &[u8] = &[0x10, 1];

/// A request that can be recorded. The method table only accepts handlers for such requests.
pub trait Describe {
    /// Returns the recorded parts of the request.
    fn subject(&self) -> Subject;
}

/// Implements [`Describe`]. Each row has a request type, its [`Keys`], and optionally other fields of [`Subject`].
macro_rules! describe {
    ($($request:ty: |$this:pat_param| $keys:expr $(, $field:ident: $value:expr)*;)*) => {$(
        impl Describe for $request {
            fn subject(&self) -> Subject {
                let $this = self;
                Subject { $($field: $value,)* ..Subject::from($keys) }
            }
        }
    )*};
}

describe! {
    pb::RangeRequest: |r| Keys::named(Action::Range, &r.key, &r.range_end), at_revision: r.revision;
    pb::PutRequest: |r| Keys::named(Action::Put, &r.key, &[]), lease: r.lease;
    pb::DeleteRangeRequest: |r| Keys::named(Action::Delete, &r.key, &r.range_end);
    pb::TxnRequest: |r| txn(r);
    pb::CompactionRequest: |r| all_keys(Action::Compact), at_revision: r.revision;
    pb::WatchCreateRequest: |r| watched(r), at_revision: r.start_revision;
    pb::LeaseGrantRequest: |r| Keys::None, lease: r.id;
    // The handlers report the keys of a lease when they are known.
    pb::LeaseRevokeRequest: |r| Keys::Unknown, lease: r.id;
    pb::LeaseTimeToLiveRequest: |r| if r.keys { Keys::Unknown } else { Keys::None }, lease: r.id;
    pb::LeaseLeasesRequest: |_| Keys::None;
    pb::MemberAddRequest: |_| Keys::None;
    pb::MemberRemoveRequest: |r| Keys::None, member: r.id;
    pb::MemberUpdateRequest: |r| Keys::None, member: r.id;
    pb::MemberPromoteRequest: |r| Keys::None, member: r.id;
    pb::MemberListRequest: |_| Keys::None;
    pb::AlarmRequest: |r| Keys::None, member: r.member_id;
    pb::StatusRequest: |_| Keys::None;
    pb::DefragmentRequest: |_| Keys::None;
    pb::HashRequest: |_| all_keys(Action::Range);
    pb::HashKvRequest: |r| all_keys(Action::Range), at_revision: r.revision;
    pb::SnapshotRequest: |_| all_keys(Action::Range);
    pb::MoveLeaderRequest: |r| Keys::None, member: r.target_id;
    pb::DowngradeRequest: |_| Keys::None;
    pb::AuthEnableRequest: |_| Keys::None;
    pb::AuthDisableRequest: |_| Keys::None;
    pb::AuthStatusRequest: |_| Keys::None;
    pb::AuthenticateRequest: |r| Keys::None, user: text(&r.name);
    pb::AuthUserAddRequest: |r| Keys::None, user: text(&r.name);
    pb::AuthUserGetRequest: |r| Keys::None, user: text(&r.name);
    pb::AuthUserDeleteRequest: |r| Keys::None, user: text(&r.name);
    pb::AuthUserChangePasswordRequest: |r| Keys::None, user: text(&r.name);
    pb::AuthUserGrantRoleRequest: |r| Keys::None, user: text(&r.user), role: text(&r.role);
    pb::AuthUserRevokeRoleRequest: |r| Keys::None, user: text(&r.name), role: text(&r.role);
    pb::AuthUserListRequest: |_| Keys::None;
    pb::AuthRoleAddRequest: |r| Keys::None, role: text(&r.name);
    pb::AuthRoleGetRequest: |r| Keys::None, role: text(&r.role);
    pb::AuthRoleListRequest: |_| Keys::None;
    pb::AuthRoleDeleteRequest: |r| Keys::None, role: text(&r.role);
    pb::AuthRoleGrantPermissionRequest: |r|
        r.perm.as_ref().map_or(Keys::None, |p| permission(&p.key, &p.range_end)), role: text(&r.name);
    pb::AuthRoleRevokePermissionRequest: |r| permission(&r.key, &r.range_end), role: text(&r.role);
    lock::LockRequest: |r| claims(&r.name, &[Action::Put, Action::Range]), name: Some(r.name[..].into()), lease: r.lease;
    lock::UnlockRequest: |r| Keys::named(Action::Delete, &r.key, &[]);
    election::CampaignRequest: |r|
        claims(&r.name, &[Action::Put, Action::Range]), name: Some(r.name[..].into()), lease: r.lease;
    election::ProclaimRequest: |r|
        leader(r.leader.as_ref(), Action::Put), lease: r.leader.as_ref().map_or(0, |leader| leader.lease);
    election::ResignRequest: |r| leader(r.leader.as_ref(), Action::Delete);
    election::LeaderRequest: |r| claims(&r.name, &[Action::Range]), name: Some(r.name[..].into());
    health::HealthCheckRequest: |_| Keys::None;
    health::HealthListRequest: |_| Keys::None;
}

fn text(text: &str) -> Option<Box<str>> {
    Some(text.into())
}

fn all_keys(action: Action) -> Keys {
    Keys::Implied(Operations::one(action, b"\0", b"\0"))
}

/// Returns the keys of a watch, in which an empty key means the smallest one.
fn watched(request: &pb::WatchCreateRequest) -> Keys {
    let key = if request.key.is_empty() { b"\0" } else { &request.key[..] };
    Keys::named(Action::Range, key, &request.range_end)
}

fn permission(key: &[u8], range_end: &[u8]) -> Keys {
    Keys::Permission(Operations::one(Action::Range, key, range_end))
}

/// Returns the keys of a lock or an election: all keys with the prefix `<name>/`.
fn claims(name: &[u8], actions: &[Action]) -> Keys {
    let key = &[name, b"/"].concat();
    let range_end = &[name, b"0"].concat();

    let mut operations = Operations::default();
    for &action in actions {
        operations.add(Operation { action, is_else: false, key, range_end });
    }
    Keys::Implied(operations)
}

/// Returns the key of a leader. The name of the election has no influence on the request.
fn leader(leader: Option<&election::LeaderKey>, action: Action) -> Keys {
    leader.map_or(Keys::None, |leader| Keys::named(action, &leader.key, &[]))
}

/// Returns the keys of a lease. If they exceed [`LEASE_KEYS_BYTES_MAX`], returns the smallest range that contains them.
pub(super) fn lease_keys(action: Action, keys: &[Bytes]) -> Keys {
    let Some(first) = keys.iter().min() else { return Keys::None };
    let Some(last) = keys.iter().max() else { return Keys::None };

    let mut operations = Operations::default();
    for key in keys {
        operations.add(Operation { action, is_else: false, key, range_end: &[] });
        if operations.len_bytes() > LEASE_KEYS_BYTES_MAX {
            return Keys::Implied(Operations::one(action, first, &mvcc::key_after(last)));
        }
    }
    Keys::Implied(operations)
}

fn txn(request: &pb::TxnRequest) -> Keys {
    let mut operations = Operations::default();
    add_txn(&mut operations, request, false);
    Keys::Txn(operations)
}

/// Adds the operations of a transaction and its nested transactions, whether they will be executed or not.
fn add_txn(all: &mut Operations, txn: &pb::TxnRequest, is_else: bool) {
    for compare in &txn.compare {
        let key = &compare.key;
        let range_end = &compare.range_end;
        all.add(Operation { action: Action::Compare, is_else, key, range_end });
    }

    let branches = [(&txn.success, is_else), (&txn.failure, true)];
    for (operations, is_else) in branches {
        for operation in operations {
            let (action, key, range_end) = match &operation.request {
                Some(Op::RequestRange(r)) => (Action::Range, &r.key, &r.range_end[..]),
                Some(Op::RequestPut(r)) => (Action::Put, &r.key, &[][..]),
                Some(Op::RequestDeleteRange(r)) => (Action::Delete, &r.key, &r.range_end[..]),
                Some(Op::RequestTxn(txn)) => {
                    add_txn(all, txn, is_else);
                    continue;
                }
                None => continue,
            };
            all.add(Operation { action, is_else, key, range_end });
        }
    }
}

/// Reads the revision from the header of an encoded response, and for a transaction whether its comparisons succeeded.
/// All responses of etcd begin with the header.
pub(super) fn read_response(mut message: &[u8], record: &mut Record) {
    let Ok((HEADER_FIELD, WireType::LengthDelimited)) = decode_key(&mut message) else { return };
    let Ok(len) = decode_varint(&mut message) else { return };
    let Some((header, rest)) = usize::try_from(len).ok().and_then(|len| message.split_at_checked(len)) else {
        return;
    };

    record.revision = revision(header).unwrap_or(0);
    if matches!(record.subject.keys, Keys::Txn(_)) {
        record.succeeded = Some(rest.starts_with(SUCCEEDED));
    }
}

/// Returns the revision in an encoded response header, whose fields are all integers.
fn revision(mut header: &[u8]) -> Option<i64> {
    loop {
        let (field, _) = decode_key(&mut header).ok()?;
        let value = decode_varint(&mut header).ok()?;
        if field == REVISION_FIELD {
            return Some(value.cast_signed());
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn subject_of_a_transaction_has_the_keys_of_all_levels_but_no_values() {
        let put = |key: &'static str| pb::RequestOp {
            request: Some(Op::RequestPut(pb::PutRequest {
                key: key.into(),
                value: "secret".into(),
                ..Default::default()
            })),
        };
        let compare = pb::Compare {
            key: "a".into(),
            target_union: Some(pb::compare::TargetUnion::Value("secret".into())),
            ..Default::default()
        };
        let inner = pb::TxnRequest { failure: vec![put("c")], ..Default::default() };
        let nested = pb::RequestOp { request: Some(Op::RequestTxn(inner)) };
        let txn = pb::TxnRequest { compare: vec![compare], success: vec![nested], failure: vec![put("b")] };
        let subject = txn.subject();
        let actual: Vec<_> = subject
            .keys
            .operations()
            .unwrap()
            .iter()
            .map(|o| (o.action, o.is_else, o.key.to_vec()))
            .collect();
        let expected = [(Action::Compare, false, b"a"), (Action::Put, true, b"c"), (Action::Put, true, b"b")];
        assert_eq!(actual, expected.map(|(action, is_else, key)| (action, is_else, key.to_vec())));
        assert!(!format!("{subject:?}").contains("115, 101, 99, 114, 101, 116"), "contains the value");
    }

    #[test]
    fn many_keys_of_a_lease_become_a_range() {
        let keys: Vec<Bytes> = (10_000..20_000).rev().map(|n| n.to_string().into()).collect();
        let range = Operations::one(Action::Delete, b"10000", b"19999\0");
        assert_eq!(lease_keys(Action::Delete, &keys), Keys::Implied(range));
    }

    #[test]
    fn revision_and_branch_are_read_from_the_encoded_response() {
        let header =
            Some(pb::ResponseHeader { cluster_id: u64::MAX, member_id: 7, revision: 300, raft_term: 9 });
        let call = ::audit::Record {
            time: std::time::UNIX_EPOCH,
            duration: std::time::Duration::ZERO,
            method: "KV/Txn",
            peer: None,
            user: None,
            certificate: None,
            stage: ::audit::Stage::Completed,
            subject: Keys::Txn(Operations::default()).into(),
            revision: 0,
            succeeded: None,
            code: "OK",
        };
        for succeeded in [true, false] {
            let mut record = call.clone();
            let response = pb::TxnResponse { header, succeeded, responses: vec![Default::default()] };
            read_response(&response.encode_to_vec(), &mut record);
            assert_eq!((record.revision, record.succeeded), (300, Some(succeeded)));
        }
        let mut record = call;
        read_response(&[0x0a, 0xff, 0x01, 3], &mut record);
        assert_eq!((record.revision, record.succeeded), (0, None));
    }
}
