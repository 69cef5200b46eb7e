//! Selects the parts of each request that the audit log records: keys, ranges and names. Values, passwords and tokens
//! are never recorded.
use ::audit::{Action, Operation, Record, Subject};
use prost::encoding::{WireType, decode_key, decode_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::grpc::health::v1 as health;
use proto::v3electionpb as election;
use proto::v3lockpb as lock;

/// A request that can be recorded.
pub trait Describe {
    /// Returns the recorded parts of the request.
    fn subject(&self) -> Subject;
}

/// Implements [`Describe`]. Each line has a request type and its recorded parts.
macro_rules! describe {
    ($($request:ty: |$this:pat_param| $subject:expr;)*) => {$(
        impl Describe for $request {
            fn subject(&self) -> Subject {
                let $this = self;
                $subject
            }
        }
    )*};
}

describe! {
    pb::RangeRequest: |r| Subject { at_revision: r.revision, ..Subject::of(Action::Range, &r.key, &r.range_end) };
    pb::PutRequest: |r| Subject { lease: r.lease, ..Subject::of(Action::Put, &r.key, &[]) };
    pb::DeleteRangeRequest: |r| Subject::of(Action::Delete, &r.key, &r.range_end);
    pb::TxnRequest: |r| {
        let mut subject = Subject { is_txn: true, ..Subject::default() };
        add_txn(&mut subject, r, false);
        subject
    };
    pb::CompactionRequest: |r| Subject { at_revision: r.revision, ..Subject::default() };
    pb::WatchCreateRequest: |r| Subject {
        at_revision: r.start_revision,
        ..Subject::of(Action::Range, &r.key, &r.range_end)
    };
    pb::LeaseGrantRequest: |r| Subject { lease: r.id, ..Subject::default() };
    pb::LeaseRevokeRequest: |r| Subject { lease: r.id, ..Subject::default() };
    pb::LeaseTimeToLiveRequest: |r| Subject { lease: r.id, ..Subject::default() };
    pb::LeaseLeasesRequest: |_| Subject::default();
    pb::MemberAddRequest: |_| Subject::default();
    pb::MemberRemoveRequest: |r| Subject { member: r.id, ..Subject::default() };
    pb::MemberUpdateRequest: |r| Subject { member: r.id, ..Subject::default() };
    pb::MemberPromoteRequest: |r| Subject { member: r.id, ..Subject::default() };
    pb::MemberListRequest: |_| Subject::default();
    pb::AlarmRequest: |r| Subject { member: r.member_id, ..Subject::default() };
    pb::StatusRequest: |_| Subject::default();
    pb::DefragmentRequest: |_| Subject::default();
    pb::HashRequest: |_| Subject::default();
    pb::HashKvRequest: |r| Subject { at_revision: r.revision, ..Subject::default() };
    pb::SnapshotRequest: |_| Subject::default();
    pb::MoveLeaderRequest: |r| Subject { member: r.target_id, ..Subject::default() };
    pb::DowngradeRequest: |_| Subject::default();
    pb::AuthEnableRequest: |_| Subject::default();
    pb::AuthDisableRequest: |_| Subject::default();
    pb::AuthStatusRequest: |_| Subject::default();
    pb::AuthenticateRequest: |r| user(&r.name);
    pb::AuthUserAddRequest: |r| user(&r.name);
    pb::AuthUserGetRequest: |r| user(&r.name);
    pb::AuthUserDeleteRequest: |r| user(&r.name);
    pb::AuthUserChangePasswordRequest: |r| user(&r.name);
    pb::AuthUserGrantRoleRequest: |r| Subject { role: Some(r.role.as_str().into()), ..user(&r.user) };
    pb::AuthUserRevokeRoleRequest: |r| Subject { role: Some(r.role.as_str().into()), ..user(&r.name) };
    pb::AuthUserListRequest: |_| Subject::default();
    pb::AuthRoleAddRequest: |r| role(&r.name);
    pb::AuthRoleGetRequest: |r| role(&r.role);
    pb::AuthRoleListRequest: |_| Subject::default();
    pb::AuthRoleDeleteRequest: |r| role(&r.role);
    pb::AuthRoleGrantPermissionRequest: |r| Subject {
        role: Some(r.name.as_str().into()),
        ..r.perm.as_ref().map(|p| Subject::of(Action::Range, &p.key, &p.range_end)).unwrap_or_default()
    };
    pb::AuthRoleRevokePermissionRequest: |r| Subject {
        role: Some(r.role.as_str().into()),
        ..Subject::of(Action::Range, &r.key, &r.range_end)
    };
    lock::LockRequest: |r| Subject { lease: r.lease, ..Subject::of(Action::Put, &r.name, &[]) };
    lock::UnlockRequest: |r| Subject::of(Action::Delete, &r.key, &[]);
    election::CampaignRequest: |r| Subject { lease: r.lease, ..Subject::of(Action::Put, &r.name, &[]) };
    election::ProclaimRequest: |r| leader(r.leader.as_ref(), Action::Put);
    election::ResignRequest: |r| leader(r.leader.as_ref(), Action::Delete);
    election::LeaderRequest: |r| Subject::of(Action::Range, &r.name, &[]);
    health::HealthCheckRequest: |_| Subject::default();
    health::HealthListRequest: |_| Subject::default();
}

fn user(name: &str) -> Subject {
    Subject { user: Some(name.into()), ..Subject::default() }
}

fn role(name: &str) -> Subject {
    Subject { role: Some(name.into()), ..Subject::default() }
}

fn leader(leader: Option<&election::LeaderKey>, action: Action) -> Subject {
    leader.map(|leader| Subject::of(action, &leader.key, &[])).unwrap_or_default()
}

/// Adds the operations of a transaction and its nested transactions, whether they will be executed or not.
fn add_txn(subject: &mut Subject, txn: &pb::TxnRequest, is_else: bool) {
    for compare in &txn.compare {
        let (key, range_end) = (&compare.key, &compare.range_end);
        subject.operations.add(Operation { action: Action::Compare, is_else, key, range_end });
    }
    let branches = [(&txn.success, is_else), (&txn.failure, true)];
    for (operations, is_else) in branches {
        for operation in operations {
            let (action, key, range_end) = match &operation.request {
                Some(Op::RequestRange(r)) => (Action::Range, &r.key, &r.range_end[..]),
                Some(Op::RequestPut(r)) => (Action::Put, &r.key, &[][..]),
                Some(Op::RequestDeleteRange(r)) => (Action::Delete, &r.key, &r.range_end[..]),
                Some(Op::RequestTxn(txn)) => {
                    add_txn(subject, txn, is_else);
                    continue;
                }
                None => continue,
            };
            subject.operations.add(Operation { action, is_else, key, range_end });
        }
    }
}

/// Reads the revision from the header of an encoded response, and for a transaction whether its comparisons succeeded.
/// All responses of etcd begin with the header.
pub(super) fn read_response(mut message: &[u8], record: &mut Record) {
    let Ok((1, WireType::LengthDelimited)) = decode_key(&mut message) else { return };
    let Ok(len) = decode_varint(&mut message) else { return };
    let Some((header, rest)) = usize::try_from(len).ok().and_then(|len| message.split_at_checked(len)) else {
        return;
    };
    record.revision = revision(header).unwrap_or(0);
    if record.subject.is_txn {
        // Field 2, which is omitted if it is false.
        record.succeeded = Some(rest.starts_with(&[0x10, 1]));
    }
}

/// Returns field 3 of a response header, whose fields are all integers.
fn revision(mut header: &[u8]) -> Option<i64> {
    loop {
        let (field, _) = decode_key(&mut header).ok()?;
        let value = decode_varint(&mut header).ok()?;
        if field == 3 {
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
        let actual: Vec<_> =
            subject.operations.iter().map(|o| (o.action, o.is_else, o.key.to_vec())).collect();
        let expected = [(Action::Compare, false, b"a"), (Action::Put, true, b"c"), (Action::Put, true, b"b")];
        assert_eq!(actual, expected.map(|(action, is_else, key)| (action, is_else, key.to_vec())));
        assert!(!format!("{subject:?}").contains("115, 101, 99, 114, 101, 116"), "contains the value");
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
            subject: Subject { is_txn: true, ..Subject::default() },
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
