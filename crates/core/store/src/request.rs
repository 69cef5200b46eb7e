//! Decodes the requests in log entries.

use bytes::{Buf, Bytes};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::lenient::{self, InvalidUtf8};
use proto::membershippb as mpb;

use crate::apply::kv::reads_previous;
use crate::auth::Identity;
use crate::record::parse_hex_id;
use crate::{Member, Members, Version, check, nested, txn};

/// The decoded data of a normal entry, for [`Store::apply_decoded`](crate::Store::apply_decoded).
pub struct DecodedEntry(
    /// `None` if the data is empty or needs [`Request::decode_leniently`], which must run on a large stack.
    pub(crate) Option<Request>,
);

impl DecodedEntry {
    /// Decodes the data of an entry. Malformed data is reported when the entry is applied.
    #[must_use]
    pub fn new(data: &Bytes) -> DecodedEntry {
        DecodedEntry(Request::decode(data))
    }

    /// Returns whether the entry can be applied within a few microseconds: it changes a single key or lease. It reads
    /// no record, except for one if the compare of a txn fails. Returns false for malformed entries.
    #[must_use]
    pub fn is_cheap_to_apply(&self) -> bool {
        self.0.as_ref().is_some_and(Request::is_cheap_to_apply)
    }
}

/// Omits the request, which may contain a password.
impl std::fmt::Debug for DecodedEntry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DecodedEntry").finish_non_exhaustive()
    }
}

/// Returns the member whose name and client URLs the data of an entry publishes, also in the format of etcd 3.5.
#[must_use]
pub fn published_member(data: &Bytes) -> Option<u64> {
    let as_v2 = || Request::from_v2(&pb::Request::decode(data.clone()).ok()?).ok();
    match as_v2().or_else(|| Request::decode(data))?.kind {
        Kind::MemberAttrSet(request) => Some(request.member_id),
        _ => None,
    }
}

/// The request in an entry.
pub(crate) struct Request {
    /// Request id, which identifies the waiting client.
    pub id: u64,
    user: String,
    auth_revision: u64,
    pub kind: Kind,
}

/// The operation of a request.
pub(crate) enum Kind {
    Put(pb::PutRequest),
    Range(pb::RangeRequest),
    DeleteRange(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compaction(pb::CompactionRequest),
    LeaseGrant(pb::LeaseGrantRequest),
    LeaseRevoke(pb::LeaseRevokeRequest),
    LeaseCheckpoint(pb::LeaseCheckpointRequest),
    Alarm(pb::AlarmRequest),
    AuthEnable,
    AuthDisable,
    AuthStatus,
    Authenticate(pb::InternalAuthenticateRequest),
    UserAdd(pb::AuthUserAddRequest),
    UserDelete(pb::AuthUserDeleteRequest),
    UserGet(pb::AuthUserGetRequest),
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    UserList,
    RoleList,
    RoleAdd(pb::AuthRoleAddRequest),
    RoleDelete(pb::AuthRoleDeleteRequest),
    RoleGet(pb::AuthRoleGetRequest),
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    ClusterVersionSet(mpb::ClusterVersionSetRequest),
    MemberAttrSet(mpb::ClusterMemberAttrSetRequest),
    DowngradeInfoSet(mpb::DowngradeInfoSetRequest),
    /// Used by tests of etcd. Has no effect.
    DowngradeVersionTest,
    /// A read of the v2 store, or the expiry of its keys. With `--enable-v2`, etcd 3.5 sends one for `/health`.
    V2Read,
}

impl Request {
    /// Decodes entry data as written by members of this version. Keys and values share the memory of `data`. If this
    /// returns `None`, [`Request::decode_leniently`] may still succeed.
    pub fn decode(data: &Bytes) -> Option<Self> {
        decode_write(data).or_else(|| {
            let request = pb::InternalRaftRequest::decode(data.clone()).ok()?;
            Self::from_internal(request).ok()
        })
    }

    /// Decodes all entries that any version of etcd can apply. Txns may be deeply nested, so the request must be
    /// executed and dropped in [`nested::on_large_stack`].
    ///
    /// # Errors
    /// Returns the reason why no member can apply the entry.
    #[cold]
    pub fn decode_leniently(data: &Bytes) -> Result<Self, String> {
        // etcd 3.5 wrote some requests in the format of the v2 API.
        if let Ok(v2) = pb::Request::decode(data.clone())
            && let Ok(request) = Self::from_v2(&v2)
        {
            return Ok(request);
        }

        let canonical = lenient::canonicalize::<pb::InternalRaftRequest>(data, InvalidUtf8::Replace)
            .map_err(|error| format!("failed to decode entry: {error}"))?;
        let request = pb::InternalRaftRequest::decode(canonical.clone())
            .or_else(|_| nested::decode_internal(canonical))
            .map_err(|error| format!("failed to decode entry: {error}"))?;
        Self::from_internal(request)
    }

    /// See [`DecodedEntry::is_cheap_to_apply`].
    fn is_cheap_to_apply(&self) -> bool {
        match &self.kind {
            Kind::Put(put) => !reads_previous(put),
            Kind::DeleteRange(delete) => is_cheap_delete(delete),
            Kind::Txn(txn) => is_cheap_txn(txn),
            Kind::LeaseGrant(_) => true,
            _ => false,
        }
    }

    /// Returns the user who sent the request.
    pub fn identity(&self) -> Identity<'_> {
        Identity { user: &self.user, revision: self.auth_revision }
    }

    fn from_internal(mut r: pb::InternalRaftRequest) -> Result<Self, String> {
        let has_header = r.header.is_some();
        let header = r.header.take().unwrap_or_default();
        let id = if r.id != 0 { r.id } else { header.id };
        if let Some(v2) = r.v2.take() {
            return Self::from_v2(&v2);
        }
        if id == 0 && !has_header {
            return Err("entry has neither header nor id".to_owned());
        }
        let kind = Kind::from_internal(r).ok_or("entry has no request that this version supports")?;
        Ok(Self { id, user: header.username, auth_revision: header.auth_revision, kind })
    }

    /// Converts a v2 request. Members of etcd 3.5 used it to publish member attributes and the cluster version.
    fn from_v2(r: &pb::Request) -> Result<Self, String> {
        let method = r.method();
        let path = r.path();
        let kind = match path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes")) {
            Some(id) if method == "PUT" => {
                let member_id = parse_hex_id(id)
                    .ok_or_else(|| format!("v2 request has an invalid member id: {path:?}"))?;
                let attributes: Member = serde_json::from_str(r.val())
                    .map_err(|e| format!("v2 request has malformed attributes: {e}"))?;
                let member_attributes =
                    Some(mpb::Attributes { name: attributes.name, client_urls: attributes.client_urls });
                Kind::MemberAttrSet(mpb::ClusterMemberAttrSetRequest { member_id, member_attributes })
            }
            None if method == "PUT" && path == "/0/version" => {
                Kind::ClusterVersionSet(mpb::ClusterVersionSetRequest { ver: r.val().to_owned() })
            }
            _ if matches!(method, "QGET" | "SYNC") => Kind::V2Read,
            _ => return Err(format!("v2 request is not supported: {method} {path:?}")),
        };
        Ok(Self { id: r.id(), user: String::new(), auth_revision: 0, kind })
    }
}

fn is_cheap_delete(delete: &pb::DeleteRangeRequest) -> bool {
    delete.range_end.is_empty() && !delete.prev_kv
}

/// Returns whether a txn is a compare-and-swap like those of Kubernetes: it compares one key in the index and changes
/// one key, or else gets one.
fn is_cheap_txn(r: &pb::TxnRequest) -> bool {
    let has_cheap_compare =
        matches!(&r.compare[..], [compare] if compare.range_end.is_empty() && txn::is_indexed(compare));
    let is_cheap_change = |op: &Op| match op {
        Op::RequestPut(put) => !reads_previous(put),
        Op::RequestDeleteRange(delete) => is_cheap_delete(delete),
        Op::RequestRange(_) | Op::RequestTxn(_) => false,
    };
    let is_single_get = |op: &Op| matches!(op, Op::RequestRange(range) if range.range_end.is_empty());

    has_cheap_compare
        && is_empty_or_single(&r.success, is_cheap_change)
        && is_empty_or_single(&r.failure, |op| is_cheap_change(op) || is_single_get(op))
}

/// Returns whether a branch is empty or consists of one matching operation.
fn is_empty_or_single(ops: &[pb::RequestOp], is_match: impl FnOnce(&Op) -> bool) -> bool {
    match ops {
        [] => true,
        [op] => op.request.as_ref().is_some_and(is_match),
        _ => false,
    }
}

/// Checks a request that another member has forwarded to this one for proposal. `own` is the version of this member.
///
/// # Errors
/// Returns the reason why a member could not apply the entry.
pub(crate) fn check_forwarded(data: &Bytes, own: Version, members: &Members) -> Result<(), String> {
    match Request::decode(data) {
        Some(request) => request.kind.check(own, members),
        None => nested::try_on_large_stack(data.len(), || {
            Request::decode_leniently(data)?.kind.check(own, members)
        })?,
    }
}

impl Kind {
    /// Rejects requests on which members running etcd would panic.
    fn check(&self, own: Version, members: &Members) -> Result<(), String> {
        let is_known = |version| Version::parse(version).is_some_and(|version| version <= own);
        match self {
            Kind::UserAdd(r) => check::check_user_add(r).map_err(|error| error.to_string()),
            Kind::RoleAdd(r) => check::check_role_add(r).map_err(|error| error.to_string()),
            Kind::ClusterVersionSet(r) if !is_known(&r.ver) => {
                Err(format!("cluster version {:?} is not supported", r.ver))
            }
            Kind::DowngradeInfoSet(r) if r.enabled && Version::parse(&r.ver).is_none() => {
                Err(format!("target version {:?} is invalid", r.ver))
            }
            Kind::MemberAttrSet(r) if r.member_attributes.is_none() || !members.is_known_id(r.member_id) => {
                Err(format!("member {:x} is unknown or its attributes are missing", r.member_id))
            }
            Kind::V2Read if members.cluster_version > Some(Version::V3_5) => {
                Err("v2 requests are not supported above cluster version 3.5".into())
            }
            Kind::Txn(r) => check::check_kept_values(r, None).map(drop).map_err(|error| error.to_string()),
            _ => Ok(()),
        }
    }

    /// Returns the request in the message. If several fields are set, it is the first one in etcd's dispatch order.
    fn from_internal(r: pb::InternalRaftRequest) -> Option<Self> {
        let membership = (r.cluster_version_set.map(Kind::ClusterVersionSet))
            .or_else(|| r.cluster_member_attr_set.map(Kind::MemberAttrSet))
            .or_else(|| r.downgrade_info_set.map(Kind::DowngradeInfoSet))
            .or_else(|| r.downgrade_version_test.map(|_| Kind::DowngradeVersionTest));
        membership
            .or_else(|| r.range.map(Kind::Range))
            .or_else(|| r.put.map(Kind::Put))
            .or_else(|| r.delete_range.map(Kind::DeleteRange))
            .or_else(|| r.txn.map(Kind::Txn))
            .or_else(|| r.compaction.map(Kind::Compaction))
            .or_else(|| r.lease_grant.map(Kind::LeaseGrant))
            .or_else(|| r.lease_revoke.map(Kind::LeaseRevoke))
            .or_else(|| r.lease_checkpoint.map(Kind::LeaseCheckpoint))
            .or_else(|| r.alarm.map(Kind::Alarm))
            .or_else(|| r.authenticate.map(Kind::Authenticate))
            .or_else(|| r.auth_enable.map(|_| Kind::AuthEnable))
            .or_else(|| r.auth_disable.map(|_| Kind::AuthDisable))
            .or_else(|| r.auth_status.map(|_| Kind::AuthStatus))
            .or_else(|| r.auth_user_add.map(Kind::UserAdd))
            .or_else(|| r.auth_user_delete.map(Kind::UserDelete))
            .or_else(|| r.auth_user_change_password.map(Kind::UserChangePassword))
            .or_else(|| r.auth_user_grant_role.map(Kind::UserGrantRole))
            .or_else(|| r.auth_user_get.map(Kind::UserGet))
            .or_else(|| r.auth_user_revoke_role.map(Kind::UserRevokeRole))
            .or_else(|| r.auth_role_add.map(Kind::RoleAdd))
            .or_else(|| r.auth_role_grant_permission.map(Kind::RoleGrantPermission))
            .or_else(|| r.auth_role_get.map(Kind::RoleGet))
            .or_else(|| r.auth_role_revoke_permission.map(Kind::RoleRevokePermission))
            .or_else(|| r.auth_role_delete.map(Kind::RoleDelete))
            .or_else(|| r.auth_user_list.map(|_| Kind::UserList))
            .or_else(|| r.auth_role_list.map(|_| Kind::RoleList))
    }
}

/// Fast path for a message that contains only a header and one put or txn. Returns `None` for any other message.
fn decode_write(data: &Bytes) -> Option<Request> {
    const ID: u32 = 1;
    const PUT: u32 = 4;
    const TXN: u32 = 6;
    const HEADER: u32 = 100;

    let mut rest = data.clone();
    let mut id = 0;
    let mut header: Option<pb::RequestHeader> = None;
    let mut kind = None;
    while rest.has_remaining() {
        match decode_key(&mut rest).ok()? {
            (ID, WireType::Varint) => id = decode_varint(&mut rest).ok()?,
            (PUT, wire) if kind.is_none() => kind = Some(Kind::Put(decode_field(wire, &mut rest)?)),
            (TXN, wire) if kind.is_none() => kind = Some(Kind::Txn(decode_field(wire, &mut rest)?)),
            (HEADER, wire) if header.is_none() => header = Some(decode_field(wire, &mut rest)?),
            _ => return None,
        }
    }

    let header = header?;
    let id = if id != 0 { id } else { header.id };
    Some(Request { id, user: header.username, auth_revision: header.auth_revision, kind: kind? })
}

/// Decodes the message that follows the key of its field.
fn decode_field<M: Message + Default>(wire: WireType, rest: &mut Bytes) -> Option<M> {
    let mut message = M::default();
    prost::encoding::message::merge(wire, &mut message, rest, DecodeContext::default()).ok()?;
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn internal(id: u64) -> pb::InternalRaftRequest {
        let header = Some(pb::RequestHeader { id, username: "u".into(), auth_revision: 3 });
        pb::InternalRaftRequest { header, ..Default::default() }
    }

    fn decode(r: &pb::InternalRaftRequest) -> Result<Request, String> {
        let data = r.encode_to_vec().into();
        Request::decode(&data).map_or_else(|| Request::decode_leniently(&data), Ok)
    }

    #[test]
    fn single_key_changes_without_reads_are_cheap_to_apply() {
        let is_cheap =
            |r: pb::InternalRaftRequest| DecodedEntry::new(&r.encode_to_vec().into()).is_cheap_to_apply();
        let put = |put| is_cheap(pb::InternalRaftRequest { put: Some(put), ..internal(7) });
        assert!(put(pb::PutRequest { key: "a".into(), lease: 3, ..Default::default() }));
        assert!(!put(pb::PutRequest { prev_kv: true, ..Default::default() }));
        assert!(!put(pb::PutRequest { ignore_value: true, ..Default::default() }));
        assert!(!put(pb::PutRequest { ignore_lease: true, ..Default::default() }));
        let delete = |delete| is_cheap(pb::InternalRaftRequest { delete_range: Some(delete), ..internal(7) });
        assert!(delete(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() }));
        assert!(!delete(pb::DeleteRangeRequest { range_end: "z".into(), ..Default::default() }));
        assert!(!delete(pb::DeleteRangeRequest { prev_kv: true, ..Default::default() }));
        let txn = Some(pb::TxnRequest::default());
        assert!(!is_cheap(pb::InternalRaftRequest { txn, ..internal(7) }));
        assert!(!DecodedEntry::new(&Bytes::from_static(b"\xff")).is_cheap_to_apply());
    }

    #[test]
    fn compare_and_swap_of_one_key_is_cheap_to_apply() {
        use pb::compare::CompareTarget;
        fn get(end: &'static str) -> Vec<pb::RequestOp> {
            let range = pb::RangeRequest { range_end: end.into(), ..Default::default() };
            vec![pb::RequestOp { request: Some(Op::RequestRange(range)) }]
        }
        let is_cheap = |change: fn(&mut pb::TxnRequest)| {
            let put = pb::PutRequest { value: vec![0; 16 << 10].into(), ..Default::default() };
            let mut txn = pb::TxnRequest {
                compare: vec![pb::Compare { target: CompareTarget::Mod.into(), ..Default::default() }],
                success: vec![pb::RequestOp { request: Some(Op::RequestPut(put)) }],
                failure: get(""),
            };
            change(&mut txn);
            decode(&pb::InternalRaftRequest { txn: Some(txn), ..internal(7) }).unwrap().is_cheap_to_apply()
        };
        assert!(is_cheap(|_| {}));
        assert!(is_cheap(|txn| txn.failure.clear()));
        assert!(!is_cheap(|txn| txn.compare[0].target = CompareTarget::Value.into()));
        assert!(!is_cheap(|txn| txn.compare[0].range_end = "z".into()));
        assert!(!is_cheap(|txn| txn.failure = get("z")));
        assert!(!is_cheap(|txn| txn.success = get("")));
        assert!(!is_cheap(|txn| txn.success.extend_from_within(..)));
    }

    #[test]
    fn decoded_put_shares_memory_of_entry() {
        let mut r = internal(7);
        r.put = Some(pb::PutRequest { key: "key".into(), value: vec![5; 1000].into(), ..Default::default() });
        let data = Bytes::from(r.encode_to_vec());
        let request = Request::decode(&data).unwrap();
        assert_eq!((request.id, request.identity()), (7, Identity { user: "u", revision: 3 }));
        let Kind::Put(put) = request.kind else { panic!("not a put") };
        assert!(data.as_ptr_range().contains(&put.value.as_ptr()));
        assert!(data.as_ptr_range().contains(&put.key.as_ptr()));
    }

    #[test]
    fn fast_path_decodes_a_txn_unless_the_entry_has_another_request() {
        let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare { key: "k".into(), ..Default::default() }],
            success: vec![pb::RequestOp { request: Some(Op::RequestPut(put.clone())) }],
            failure: Vec::new(),
        };
        let mut r = pb::InternalRaftRequest { txn: Some(txn.clone()), ..internal(7) };
        let fast = decode_write(&r.encode_to_vec().into()).unwrap();
        assert_eq!((fast.id, fast.identity()), (7, Identity { user: "u", revision: 3 }));
        assert!(matches!(fast.kind, Kind::Txn(decoded) if decoded == txn));

        r.put = Some(put);
        assert!(decode_write(&r.encode_to_vec().into()).is_none());
    }

    #[test]
    fn fast_path_decodes_the_same_put() {
        let mut r = internal(7);
        r.id = 9;
        r.put = Some(pb::PutRequest {
            key: "k".into(),
            value: "v".into(),
            lease: -3,
            prev_kv: true,
            ignore_value: true,
            ignore_lease: true,
        });
        let fast = decode_write(&r.encode_to_vec().into()).unwrap();
        let general = Request::from_internal(r.clone()).unwrap();
        let (Kind::Put(a), Kind::Put(b)) = (&fast.kind, &general.kind) else { panic!("not puts") };
        assert_eq!((fast.id, fast.identity(), a), (general.id, general.identity(), b));
        assert_eq!(fast.id, 9);
        r.txn = Some(pb::TxnRequest::default());
        assert!(decode_write(&r.encode_to_vec().into()).is_none());
    }

    #[test]
    fn membership_requests_take_precedence() {
        let mut r = internal(7);
        r.put = Some(pb::PutRequest::default());
        r.downgrade_info_set = Some(mpb::DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".into() });
        assert!(matches!(decode(&r).unwrap().kind, Kind::DowngradeInfoSet(_)));
    }

    #[test]
    fn forwarded_requests_that_crash_etcd_are_rejected() {
        type R = pb::InternalRaftRequest;
        let own = Version::V3_7;
        let members = Members {
            list: [(1, Member { id: 1, ..Member::default() })].into(),
            removed: [2].into(),
            ..Members::default()
        };
        let name = |len| "n".repeat(len);
        let user = |len| R {
            auth_user_add: Some(pb::AuthUserAddRequest { name: name(len), ..Default::default() }),
            ..internal(7)
        };
        let role = |len| R { auth_role_add: Some(pb::AuthRoleAddRequest { name: name(len) }), ..internal(7) };
        let version = |ver: &str| R {
            cluster_version_set: Some(mpb::ClusterVersionSetRequest { ver: ver.into() }),
            ..internal(7)
        };
        let downgrade = |enabled, ver: &str| R {
            downgrade_info_set: Some(mpb::DowngradeInfoSetRequest { enabled, ver: ver.into() }),
            ..internal(7)
        };
        let attributes = |member_id, member_attributes| R {
            cluster_member_attr_set: Some(mpb::ClusterMemberAttrSetRequest { member_id, member_attributes }),
            ..internal(7)
        };
        let empty_attributes = Some(mpb::Attributes::default());
        let txn = |ops: Vec<pb::request_op::Request>| R {
            txn: Some(pb::TxnRequest {
                success: ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect(),
                ..Default::default()
            }),
            ..internal(7)
        };
        let put = |ignore_value| {
            let put = pb::PutRequest { key: "b".into(), ignore_value, ..Default::default() };
            pb::request_op::Request::RequestPut(put)
        };
        let delete_until = |end: &'static str| {
            let delete = pb::DeleteRangeRequest { key: "a".into(), range_end: end.into(), prev_kv: false };
            pb::request_op::Request::RequestDeleteRange(delete)
        };
        let table = [
            ("a user name that fits", user(backend::KEY_BYTES_MAX), true),
            ("a user name that is too long", user(backend::KEY_BYTES_MAX + 1), false),
            ("a role name that fits", role(backend::KEY_BYTES_MAX), true),
            ("a role name that is too long", role(backend::KEY_BYTES_MAX + 1), false),
            ("the version of this member", version("3.7.0"), true),
            ("an older version", version("3.6.0"), true),
            ("a newer version", version("3.8.0"), false),
            ("an invalid version", version("x"), false),
            ("a downgrade", downgrade(true, "3.6.0"), true),
            ("a downgrade to an invalid version", downgrade(true, "x"), false),
            ("the end of a downgrade", downgrade(false, ""), true),
            ("attributes of a member", attributes(1, empty_attributes.clone()), true),
            ("attributes of a removed member", attributes(2, empty_attributes.clone()), true),
            ("attributes of an unknown member", attributes(3, empty_attributes), false),
            ("a member without attributes", attributes(1, None), false),
            (
                "ignore_value on a key outside the deleted range",
                txn(vec![delete_until("b"), put(true)]),
                true,
            ),
            (
                "ignore_value on a key after an open-ended delete",
                txn(vec![delete_until("\0"), put(true)]),
                false,
            ),
            ("a put without a key", R { put: Some(pb::PutRequest::default()), ..internal(7) }, true),
            ("no request", internal(7), false),
        ];
        for (what, request, is_valid) in table {
            let data = request.encode_to_vec();
            let checked = check_forwarded(&data.clone().into(), own, &members);
            assert_eq!(checked.is_ok(), is_valid, "{what}: {checked:?}");
            // Go's decoder skips a known field with an unexpected wire type. Such an entry is decoded by the lenient
            // decoder.
            const PUT_AS_VARINT: &[u8] = b"\x20\x01";
            let unusual = [&data[..], PUT_AS_VARINT].concat();
            let checked = check_forwarded(&unusual.into(), own, &members);
            assert_eq!(checked.is_ok(), is_valid, "{what}, encoded unusually: {checked:?}");
        }
    }

    #[test]
    fn malformed_entries_are_rejected() {
        let no_kind = decode(&internal(7)).err().unwrap();
        assert!(no_kind.contains("no request"), "{no_kind}");
        let without_header =
            pb::InternalRaftRequest { range: Some(pb::RangeRequest::default()), ..Default::default() };
        let no_header = decode(&without_header).err().unwrap();
        assert!(no_header.contains("neither header nor id"), "{no_header}");
        assert!(Request::decode_leniently(&Bytes::from_static(b"\xff\xff")).is_err());
    }

    #[test]
    fn v2_requests_of_etcd_3_5_are_decoded() {
        let set_attributes = pb::Request {
            id: Some(12),
            method: Some("PUT".into()),
            path: Some("/0/members/23c1e410bf81210/attributes".into()),
            val: Some(r#"{"name":"n","clientURLs":["http://c:1"]}"#.into()),
            ..Default::default()
        };
        let wrapped = pb::InternalRaftRequest { v2: Some(set_attributes.clone()), ..Default::default() };
        for data in [set_attributes.encode_to_vec(), wrapped.encode_to_vec()] {
            let data = data.into();
            let request = Request::decode(&data).or_else(|| Request::decode_leniently(&data).ok()).unwrap();
            assert_eq!(request.id, 12);
            let Kind::MemberAttrSet(set) = request.kind else { panic!("not a MemberAttrSet") };
            assert_eq!(set.member_id, 0x23c_1e41_0bf8_1210);
            let attributes = set.member_attributes.unwrap();
            assert_eq!((attributes.name.as_str(), attributes.client_urls.len()), ("n", 1));
        }
        let version = pb::Request {
            id: Some(13),
            method: Some("PUT".into()),
            path: Some("/0/version".into()),
            val: Some("3.5.0".into()),
            ..Default::default()
        };
        let request = Request::decode_leniently(&version.encode_to_vec().into()).unwrap();
        assert!(matches!(request.kind, Kind::ClusterVersionSet(v) if v.ver == "3.5.0"));
        let other = pb::Request { path: Some("/1/x".into()), ..version };
        assert!(Request::decode_leniently(&other.encode_to_vec().into()).is_err());
    }
}
