//! The exports of the crate `proto`.

use std::collections::HashMap;
use std::fmt::Display;
use std::hash::Hash;
use std::iter::{Cloned, FilterMap};
use std::slice::Iter;

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message, Name};
use proto::etcdserverpb::*;
use proto::{
    authpb, grpc, leasepb, lenient, membershippb, mvccpb, raftpb, snappb, v3electionpb, v3lockpb, walpb,
};

use crate::frozen::checks::*;

types! {
    lenient::CopyingBuf<'static> [Auto + Buf];
}

structs! {
    authpb::UserAddOptions [Proto + Copy + Eq + Hash] { no_password: bool }
    authpb::User [Proto + Eq + Hash] { name: Bytes, password: Bytes, roles: Vec<String>,
        options: Option<authpb::UserAddOptions> }
    authpb::Permission [Proto + Eq + Hash] { perm_type: i32, key: Bytes, range_end: Bytes }
    authpb::Role [Proto] { name: Bytes, key_permission: Vec<authpb::Permission> }
    Metadata [Proto + Copy + Eq + Hash] { node_id: Option<u64>, cluster_id: Option<u64> }
    Request [Proto + Eq + Hash] { id: Option<u64>, method: Option<String>, path: Option<String>, val: Option<String>,
        dir: Option<bool>, prev_value: Option<String>, prev_index: Option<u64>, prev_exist: Option<bool>,
        expiration: Option<i64>, wait: Option<bool>, since: Option<u64>, recursive: Option<bool>, sorted: Option<bool>,
        quorum: Option<bool>, time: Option<i64>, stream: Option<bool>, refresh: Option<bool> }
    ResponseHeader [Proto + Copy + Eq + Hash] { cluster_id: u64, member_id: u64, revision: i64, raft_term: u64 }
    RangeRequest [Proto + Eq + Hash] { key: Bytes, range_end: Bytes, limit: i64, revision: i64, sort_order: i32,
        sort_target: i32, serializable: bool, keys_only: bool, count_only: bool, min_mod_revision: i64,
        max_mod_revision: i64, min_create_revision: i64, max_create_revision: i64 }
    RangeResponse [Proto] { header: Option<ResponseHeader>, kvs: Vec<mvccpb::KeyValue>, more: bool, count: i64 }
    PutRequest [Proto + Eq + Hash] { key: Bytes, value: Bytes, lease: i64, prev_kv: bool, ignore_value: bool,
        ignore_lease: bool }
    PutResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, prev_kv: Option<mvccpb::KeyValue> }
    DeleteRangeRequest [Proto + Eq + Hash] { key: Bytes, range_end: Bytes, prev_kv: bool }
    DeleteRangeResponse [Proto] { header: Option<ResponseHeader>, deleted: i64, prev_kvs: Vec<mvccpb::KeyValue> }
    RequestOp [Proto] { request: Option<request_op::Request> }
    ResponseOp [Proto] { response: Option<response_op::Response> }
    Compare [Proto + Eq + Hash] { result: i32, target: i32, key: Bytes, range_end: Bytes,
        target_union: Option<compare::TargetUnion> }
    TxnRequest [Proto] { compare: Vec<Compare>, success: Vec<RequestOp>, failure: Vec<RequestOp> }
    TxnResponse [Proto] { header: Option<ResponseHeader>, succeeded: bool, responses: Vec<ResponseOp> }
    CompactionRequest [Proto + Copy + Eq + Hash] { revision: i64, physical: bool }
    CompactionResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    HashRequest [Proto + Copy + Eq + Hash] {}
    HashKvRequest [Proto + Copy + Eq + Hash] { revision: i64 }
    HashKvResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader>, hash: u32, compact_revision: i64,
        hash_revision: i64 }
    HashResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader>, hash: u32 }
    SnapshotRequest [Proto + Copy + Eq + Hash] {}
    SnapshotResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, remaining_bytes: u64, blob: Bytes,
        version: String }
    WatchRequest [Proto + Eq + Hash] { request_union: Option<watch_request::RequestUnion> }
    WatchCreateRequest [Proto + Eq + Hash] { key: Bytes, range_end: Bytes, start_revision: i64, progress_notify: bool,
        filters: Vec<i32>, prev_kv: bool, watch_id: i64, fragment: bool }
    WatchCancelRequest [Proto + Copy + Eq + Hash] { watch_id: i64 }
    WatchProgressRequest [Proto + Copy + Eq + Hash] {}
    WatchResponse [Proto] { header: Option<ResponseHeader>, watch_id: i64, created: bool, canceled: bool,
        compact_revision: i64, cancel_reason: String, fragment: bool, events: Vec<mvccpb::Event> }
    LeaseGrantRequest [Proto + Copy + Eq + Hash] { ttl: i64, id: i64 }
    LeaseGrantResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, id: i64, ttl: i64, error: String }
    LeaseRevokeRequest [Proto + Copy + Eq + Hash] { id: i64 }
    LeaseRevokeResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    LeaseCheckpoint [Proto + Copy + Eq + Hash] { id: i64, remaining_ttl: i64 }
    LeaseCheckpointRequest [Proto] { checkpoints: Vec<LeaseCheckpoint> }
    LeaseCheckpointResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    LeaseKeepAliveRequest [Proto + Copy + Eq + Hash] { id: i64 }
    LeaseKeepAliveResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader>, id: i64, ttl: i64 }
    LeaseTimeToLiveRequest [Proto + Copy + Eq + Hash] { id: i64, keys: bool }
    LeaseTimeToLiveResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, id: i64, ttl: i64, granted_ttl: i64,
        keys: Vec<Bytes> }
    LeaseLeasesRequest [Proto + Copy + Eq + Hash] {}
    LeaseStatus [Proto + Copy + Eq + Hash] { id: i64 }
    LeaseLeasesResponse [Proto] { header: Option<ResponseHeader>, leases: Vec<LeaseStatus> }
    Member [Proto + Eq + Hash] { id: u64, name: String, peer_ur_ls: Vec<String>, client_ur_ls: Vec<String>,
        is_learner: bool }
    MemberAddRequest [Proto + Eq + Hash] { peer_ur_ls: Vec<String>, is_learner: bool }
    MemberAddResponse [Proto] { header: Option<ResponseHeader>, member: Option<Member>, members: Vec<Member> }
    MemberRemoveRequest [Proto + Copy + Eq + Hash] { id: u64 }
    MemberRemoveResponse [Proto] { header: Option<ResponseHeader>, members: Vec<Member> }
    MemberUpdateRequest [Proto + Eq + Hash] { id: u64, peer_ur_ls: Vec<String> }
    MemberUpdateResponse [Proto] { header: Option<ResponseHeader>, members: Vec<Member> }
    MemberListRequest [Proto + Copy + Eq + Hash] { linearizable: bool }
    MemberListResponse [Proto] { header: Option<ResponseHeader>, members: Vec<Member> }
    MemberPromoteRequest [Proto + Copy + Eq + Hash] { id: u64 }
    MemberPromoteResponse [Proto] { header: Option<ResponseHeader>, members: Vec<Member> }
    DefragmentRequest [Proto + Copy + Eq + Hash] {}
    DefragmentResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    MoveLeaderRequest [Proto + Copy + Eq + Hash] { target_id: u64 }
    MoveLeaderResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AlarmRequest [Proto + Copy + Eq + Hash] { action: i32, member_id: u64, alarm: i32 }
    AlarmMember [Proto + Copy + Eq + Hash] { member_id: u64, alarm: i32 }
    AlarmResponse [Proto] { header: Option<ResponseHeader>, alarms: Vec<AlarmMember> }
    DowngradeRequest [Proto + Eq + Hash] { action: i32, version: String }
    DowngradeResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, version: String }
    DowngradeVersionTestRequest [Proto + Eq + Hash] { ver: String }
    StatusRequest [Proto + Copy + Eq + Hash] {}
    StatusResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, version: String, db_size: i64, leader: u64,
        raft_index: u64, raft_term: u64, raft_applied_index: u64, errors: Vec<String>, db_size_in_use: i64,
        is_learner: bool, storage_version: String, db_size_quota: i64, downgrade_info: Option<DowngradeInfo> }
    DowngradeInfo [Proto + Eq + Hash] { enabled: bool, target_version: String }
    AuthEnableRequest [Proto + Copy + Eq + Hash] {}
    AuthDisableRequest [Proto + Copy + Eq + Hash] {}
    AuthStatusRequest [Proto + Copy + Eq + Hash] {}
    AuthenticateRequest [Proto + Eq + Hash] { name: String, password: String }
    AuthUserAddRequest [Proto + Eq + Hash] { name: String, password: String, options: Option<authpb::UserAddOptions>,
        hashed_password: String }
    AuthUserGetRequest [Proto + Eq + Hash] { name: String }
    AuthUserDeleteRequest [Proto + Eq + Hash] { name: String }
    AuthUserChangePasswordRequest [Proto + Eq + Hash] { name: String, password: String, hashed_password: String }
    AuthUserGrantRoleRequest [Proto + Eq + Hash] { user: String, role: String }
    AuthUserRevokeRoleRequest [Proto + Eq + Hash] { name: String, role: String }
    AuthRoleAddRequest [Proto + Eq + Hash] { name: String }
    AuthRoleGetRequest [Proto + Eq + Hash] { role: String }
    AuthUserListRequest [Proto + Copy + Eq + Hash] {}
    AuthRoleListRequest [Proto + Copy + Eq + Hash] {}
    AuthRoleDeleteRequest [Proto + Eq + Hash] { role: String }
    AuthRoleGrantPermissionRequest [Proto + Eq + Hash] { name: String, perm: Option<authpb::Permission> }
    AuthRoleRevokePermissionRequest [Proto + Eq + Hash] { role: String, key: Bytes, range_end: Bytes }
    AuthEnableResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthDisableResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthStatusResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader>, enabled: bool, auth_revision: u64 }
    AuthenticateResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, token: String }
    AuthUserAddResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthUserGetResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, roles: Vec<String> }
    AuthUserDeleteResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthUserChangePasswordResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthUserGrantRoleResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthUserRevokeRoleResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthRoleAddResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthRoleGetResponse [Proto] { header: Option<ResponseHeader>, perm: Vec<authpb::Permission> }
    AuthRoleListResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, roles: Vec<String> }
    AuthUserListResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, users: Vec<String> }
    AuthRoleDeleteResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthRoleGrantPermissionResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    AuthRoleRevokePermissionResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    RangeStreamResponse [Proto] { range_response: Option<RangeResponse> }
    RequestHeader [Proto + Eq + Hash] { id: u64, username: String, auth_revision: u64 }
    InternalRaftRequest [Proto] { header: Option<RequestHeader>, id: u64, range: Option<RangeRequest>,
        put: Option<PutRequest>, delete_range: Option<DeleteRangeRequest>, txn: Option<TxnRequest>,
        compaction: Option<CompactionRequest>, lease_grant: Option<LeaseGrantRequest>,
        lease_revoke: Option<LeaseRevokeRequest>, alarm: Option<AlarmRequest>,
        lease_checkpoint: Option<LeaseCheckpointRequest>, auth_enable: Option<AuthEnableRequest>,
        auth_disable: Option<AuthDisableRequest>, auth_status: Option<AuthStatusRequest>,
        authenticate: Option<InternalAuthenticateRequest>, auth_user_add: Option<AuthUserAddRequest>,
        auth_user_delete: Option<AuthUserDeleteRequest>, auth_user_get: Option<AuthUserGetRequest>,
        auth_user_change_password: Option<AuthUserChangePasswordRequest>,
        auth_user_grant_role: Option<AuthUserGrantRoleRequest>,
        auth_user_revoke_role: Option<AuthUserRevokeRoleRequest>, auth_user_list: Option<AuthUserListRequest>,
        auth_role_list: Option<AuthRoleListRequest>, auth_role_add: Option<AuthRoleAddRequest>,
        auth_role_delete: Option<AuthRoleDeleteRequest>, auth_role_get: Option<AuthRoleGetRequest>,
        auth_role_grant_permission: Option<AuthRoleGrantPermissionRequest>,
        auth_role_revoke_permission: Option<AuthRoleRevokePermissionRequest>,
        cluster_version_set: Option<membershippb::ClusterVersionSetRequest>,
        cluster_member_attr_set: Option<membershippb::ClusterMemberAttrSetRequest>,
        downgrade_info_set: Option<membershippb::DowngradeInfoSetRequest>,
        downgrade_version_test: Option<DowngradeVersionTestRequest>, v2: Option<Request> }
    EmptyResponse [Proto + Copy + Eq + Hash] {}
    InternalAuthenticateRequest [Proto + Eq + Hash] { name: String, password: String, simple_token: String }
    leasepb::Lease [Proto + Copy + Eq + Hash] { id: i64, ttl: i64, remaining_ttl: i64 }
    leasepb::LeaseInternalRequest [Proto + Copy + Eq + Hash] {
        lease_time_to_live_request: Option<LeaseTimeToLiveRequest> }
    leasepb::LeaseInternalResponse [Proto + Eq + Hash] { lease_time_to_live_response: Option<LeaseTimeToLiveResponse> }
    membershippb::RaftAttributes [Proto + Eq + Hash] { peer_urls: Vec<String>, is_learner: bool }
    membershippb::Attributes [Proto + Eq + Hash] { name: String, client_urls: Vec<String> }
    membershippb::Member [Proto + Eq + Hash] { id: u64, raft_attributes: Option<membershippb::RaftAttributes>,
        member_attributes: Option<membershippb::Attributes> }
    membershippb::ClusterVersionSetRequest [Proto + Eq + Hash] { ver: String }
    membershippb::ClusterMemberAttrSetRequest [Proto + Eq + Hash] { member_id: u64,
        member_attributes: Option<membershippb::Attributes> }
    membershippb::DowngradeInfoSetRequest [Proto + Eq + Hash] { enabled: bool, ver: String }
    mvccpb::KeyValue [Proto + Eq + Hash] { key: Bytes, create_revision: i64, mod_revision: i64, version: i64,
        value: Bytes, lease: i64 }
    mvccpb::Event [Proto + Eq + Hash] { r#type: i32, kv: Option<mvccpb::KeyValue>, prev_kv: Option<mvccpb::KeyValue> }
    raftpb::Entry [Proto + Eq + Hash] { term: Option<u64>, index: Option<u64>, r#type: Option<i32>,
        data: Option<Bytes> }
    raftpb::SnapshotMetadata [Proto + Eq + Hash] { conf_state: Option<raftpb::ConfState>, index: Option<u64>,
        term: Option<u64> }
    raftpb::Snapshot [Proto + Eq + Hash] { data: Option<Bytes>, metadata: Option<raftpb::SnapshotMetadata> }
    raftpb::Message [Proto] { r#type: Option<i32>, to: Option<u64>, from: Option<u64>, term: Option<u64>,
        log_term: Option<u64>, index: Option<u64>, entries: Vec<raftpb::Entry>, commit: Option<u64>, vote: Option<u64>,
        snapshot: Option<raftpb::Snapshot>, reject: Option<bool>, reject_hint: Option<u64>, context: Option<Bytes>,
        responses: Vec<raftpb::Message> }
    raftpb::HardState [Proto + Copy + Eq + Hash] { term: Option<u64>, vote: Option<u64>, commit: Option<u64> }
    raftpb::ConfState [Proto + Eq + Hash] { voters: Vec<u64>, learners: Vec<u64>, voters_outgoing: Vec<u64>,
        learners_next: Vec<u64>, auto_leave: Option<bool> }
    raftpb::ConfChange [Proto + Eq + Hash] { r#type: Option<i32>, node_id: Option<u64>, context: Option<Bytes>,
        id: Option<u64> }
    raftpb::ConfChangeSingle [Proto + Copy + Eq + Hash] { r#type: Option<i32>, node_id: Option<u64> }
    raftpb::ConfChangeV2 [Proto] { transition: Option<i32>, changes: Vec<raftpb::ConfChangeSingle>,
        context: Option<Bytes> }
    snappb::Snapshot [Proto + Eq + Hash] { crc: Option<u32>, data: Option<Bytes> }
    v3electionpb::CampaignRequest [Proto + Eq + Hash] { name: Bytes, lease: i64, value: Bytes }
    v3electionpb::CampaignResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>,
        leader: Option<v3electionpb::LeaderKey> }
    v3electionpb::LeaderKey [Proto + Eq + Hash] { name: Bytes, key: Bytes, rev: i64, lease: i64 }
    v3electionpb::LeaderRequest [Proto + Eq + Hash] { name: Bytes }
    v3electionpb::LeaderResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, kv: Option<mvccpb::KeyValue> }
    v3electionpb::ResignRequest [Proto + Eq + Hash] { leader: Option<v3electionpb::LeaderKey> }
    v3electionpb::ResignResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    v3electionpb::ProclaimRequest [Proto + Eq + Hash] { leader: Option<v3electionpb::LeaderKey>, value: Bytes }
    v3electionpb::ProclaimResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    v3lockpb::LockRequest [Proto + Eq + Hash] { name: Bytes, lease: i64 }
    v3lockpb::LockResponse [Proto + Eq + Hash] { header: Option<ResponseHeader>, key: Bytes }
    v3lockpb::UnlockRequest [Proto + Eq + Hash] { key: Bytes }
    v3lockpb::UnlockResponse [Proto + Copy + Eq + Hash] { header: Option<ResponseHeader> }
    walpb::Record [Proto + Eq + Hash] { r#type: Option<i64>, crc: Option<u32>, data: Option<Bytes> }
    walpb::Snapshot [Proto + Eq + Hash] { index: Option<u64>, term: Option<u64>, conf_state: Option<raftpb::ConfState> }
    grpc::health::v1::HealthCheckRequest [Proto + Eq + Hash] { service: String }
    grpc::health::v1::HealthCheckResponse [Proto + Copy + Eq + Hash] { status: i32 }
    grpc::health::v1::HealthListRequest [Proto + Copy + Eq + Hash] {}
    grpc::health::v1::HealthListResponse [Proto] { statuses: HashMap<String, grpc::health::v1::HealthCheckResponse> }
}

enums! {
    lenient::Malformed [Data + Copy + Eq + Display + From<DecodeError>] { WireFormat = 0, Utf8 = 1, Depth = 2 }
    lenient::InvalidUtf8 [Data + Copy + Eq] { Refuse = 0, Replace = 1 }
    authpb::permission::Type [ProtoEnum] { Read = 0, Write = 1, Readwrite = 2 }
    range_request::SortOrder [ProtoEnum] { None = 0, Ascend = 1, Descend = 2 }
    range_request::SortTarget [ProtoEnum] { Key = 0, Version = 1, Create = 2, Mod = 3, Value = 4 }
    request_op::Request [Data] { RequestRange(a: RangeRequest), RequestPut(a: PutRequest),
        RequestDeleteRange(a: DeleteRangeRequest), RequestTxn(a: TxnRequest) }
    response_op::Response [Data] { ResponseRange(a: RangeResponse), ResponsePut(a: PutResponse),
        ResponseDeleteRange(a: DeleteRangeResponse), ResponseTxn(a: TxnResponse) }
    compare::CompareResult [ProtoEnum] { Equal = 0, Greater = 1, Less = 2, NotEqual = 3 }
    compare::CompareTarget [ProtoEnum] { Version = 0, Create = 1, Mod = 2, Value = 3, Lease = 4 }
    compare::TargetUnion [Data + Eq + Hash] { Version(a: i64), CreateRevision(a: i64), ModRevision(a: i64),
        Value(a: Bytes), Lease(a: i64) }
    watch_request::RequestUnion [Data + Eq + Hash] { CreateRequest(a: WatchCreateRequest),
        CancelRequest(a: WatchCancelRequest), ProgressRequest(a: WatchProgressRequest) }
    watch_create_request::FilterType [ProtoEnum] { Noput = 0, Nodelete = 1 }
    alarm_request::AlarmAction [ProtoEnum] { Get = 0, Activate = 1, Deactivate = 2 }
    downgrade_request::DowngradeAction [ProtoEnum] { Validate = 0, Enable = 1, Cancel = 2 }
    AlarmType [ProtoEnum] { None = 0, Nospace = 1, Corrupt = 2 }
    mvccpb::event::EventType [ProtoEnum] { Put = 0, Delete = 1 }
    raftpb::EntryType [ProtoEnum] { EntryNormal = 0, EntryConfChange = 1, EntryConfChangeV2 = 2 }
    raftpb::MessageType [ProtoEnum] { MsgHup = 0, MsgBeat = 1, MsgProp = 2, MsgApp = 3, MsgAppResp = 4, MsgVote = 5,
        MsgVoteResp = 6, MsgSnap = 7, MsgHeartbeat = 8, MsgHeartbeatResp = 9, MsgUnreachable = 10, MsgSnapStatus = 11,
        MsgCheckQuorum = 12, MsgTransferLeader = 13, MsgTimeoutNow = 14, MsgReadIndex = 15, MsgReadIndexResp = 16,
        MsgPreVote = 17, MsgPreVoteResp = 18, MsgStorageAppend = 19, MsgStorageAppendResp = 20, MsgStorageApply = 21,
        MsgStorageApplyResp = 22, MsgForgetLeader = 23 }
    raftpb::ConfChangeTransition [ProtoEnum] { Auto = 0, JointImplicit = 1, JointExplicit = 2 }
    raftpb::ConfChangeType [ProtoEnum] { ConfChangeAddNode = 0, ConfChangeRemoveNode = 1, ConfChangeUpdateNode = 2,
        ConfChangeAddLearnerNode = 3 }
    grpc::health::v1::health_check_response::ServingStatus [ProtoEnum] { Unknown = 0, Serving = 1, NotServing = 2,
        ServiceUnknown = 3 }
}

functions! {
    [M: Message + Name + Default] lenient::decode<M>(bytes: Bytes) -> Result<M, lenient::Malformed>;
    [M: Message + Name + Default] lenient::decode_copied<M>(bytes: &[u8]) -> Result<M, lenient::Malformed>;
    [M: Name] lenient::canonicalize<M>(bytes: &[u8], invalid: lenient::InvalidUtf8)
        -> Result<Bytes, lenient::Malformed>;
    authpb::Permission::perm_type(this: &authpb::Permission) -> authpb::permission::Type;
    authpb::Permission::set_perm_type(this: &mut authpb::Permission, value: authpb::permission::Type);
    request_op::Request::encode(this: &request_op::Request, buf: &mut impl BufMut);
    request_op::Request::merge(field: &mut Option<request_op::Request>, tag: u32, wire_type: WireType,
        buf: &mut impl Buf, ctx: DecodeContext) -> Result<(), DecodeError>;
    request_op::Request::encoded_len(this: &request_op::Request) -> usize;
    response_op::Response::encode(this: &response_op::Response, buf: &mut impl BufMut);
    response_op::Response::merge(field: &mut Option<response_op::Response>, tag: u32, wire_type: WireType,
        buf: &mut impl Buf, ctx: DecodeContext) -> Result<(), DecodeError>;
    response_op::Response::encoded_len(this: &response_op::Response) -> usize;
    compare::TargetUnion::encode(this: &compare::TargetUnion, buf: &mut impl BufMut);
    compare::TargetUnion::merge(field: &mut Option<compare::TargetUnion>, tag: u32, wire_type: WireType,
        buf: &mut impl Buf, ctx: DecodeContext) -> Result<(), DecodeError>;
    compare::TargetUnion::encoded_len(this: &compare::TargetUnion) -> usize;
    watch_request::RequestUnion::encode(this: &watch_request::RequestUnion, buf: &mut impl BufMut);
    watch_request::RequestUnion::merge(field: &mut Option<watch_request::RequestUnion>, tag: u32, wire_type: WireType,
        buf: &mut impl Buf, ctx: DecodeContext) -> Result<(), DecodeError>;
    watch_request::RequestUnion::encoded_len(this: &watch_request::RequestUnion) -> usize;
    Metadata::node_id(this: &Metadata) -> u64;
    Metadata::cluster_id(this: &Metadata) -> u64;
    Request::id(this: &Request) -> u64;
    Request::method(this: &Request) -> &str;
    Request::path(this: &Request) -> &str;
    Request::val(this: &Request) -> &str;
    Request::dir(this: &Request) -> bool;
    Request::prev_value(this: &Request) -> &str;
    Request::prev_index(this: &Request) -> u64;
    Request::prev_exist(this: &Request) -> bool;
    Request::expiration(this: &Request) -> i64;
    Request::wait(this: &Request) -> bool;
    Request::since(this: &Request) -> u64;
    Request::recursive(this: &Request) -> bool;
    Request::sorted(this: &Request) -> bool;
    Request::quorum(this: &Request) -> bool;
    Request::time(this: &Request) -> i64;
    Request::stream(this: &Request) -> bool;
    Request::refresh(this: &Request) -> bool;
    RangeRequest::sort_order(this: &RangeRequest) -> range_request::SortOrder;
    RangeRequest::set_sort_order(this: &mut RangeRequest, value: range_request::SortOrder);
    RangeRequest::sort_target(this: &RangeRequest) -> range_request::SortTarget;
    RangeRequest::set_sort_target(this: &mut RangeRequest, value: range_request::SortTarget);
    Compare::result(this: &Compare) -> compare::CompareResult;
    Compare::set_result(this: &mut Compare, value: compare::CompareResult);
    Compare::target(this: &Compare) -> compare::CompareTarget;
    Compare::set_target(this: &mut Compare, value: compare::CompareTarget);
    WatchCreateRequest::filters(this: &WatchCreateRequest) -> FilterMap<Cloned<Iter<'_, i32>>, fn(i32)
        -> Option<watch_create_request::FilterType>>;
    WatchCreateRequest::push_filters(this: &mut WatchCreateRequest, value: watch_create_request::FilterType);
    AlarmRequest::action(this: &AlarmRequest) -> alarm_request::AlarmAction;
    AlarmRequest::set_action(this: &mut AlarmRequest, value: alarm_request::AlarmAction);
    AlarmRequest::alarm(this: &AlarmRequest) -> AlarmType;
    AlarmRequest::set_alarm(this: &mut AlarmRequest, value: AlarmType);
    AlarmMember::alarm(this: &AlarmMember) -> AlarmType;
    AlarmMember::set_alarm(this: &mut AlarmMember, value: AlarmType);
    DowngradeRequest::action(this: &DowngradeRequest) -> downgrade_request::DowngradeAction;
    DowngradeRequest::set_action(this: &mut DowngradeRequest, value: downgrade_request::DowngradeAction);
    mvccpb::Event::r#type(this: &mvccpb::Event) -> mvccpb::event::EventType;
    mvccpb::Event::set_type(this: &mut mvccpb::Event, value: mvccpb::event::EventType);
    raftpb::Entry::r#type(this: &raftpb::Entry) -> raftpb::EntryType;
    raftpb::Entry::set_type(this: &mut raftpb::Entry, value: raftpb::EntryType);
    raftpb::Entry::term(this: &raftpb::Entry) -> u64;
    raftpb::Entry::index(this: &raftpb::Entry) -> u64;
    raftpb::Entry::data(this: &raftpb::Entry) -> &[u8];
    raftpb::SnapshotMetadata::index(this: &raftpb::SnapshotMetadata) -> u64;
    raftpb::SnapshotMetadata::term(this: &raftpb::SnapshotMetadata) -> u64;
    raftpb::Snapshot::data(this: &raftpb::Snapshot) -> &[u8];
    raftpb::Message::r#type(this: &raftpb::Message) -> raftpb::MessageType;
    raftpb::Message::set_type(this: &mut raftpb::Message, value: raftpb::MessageType);
    raftpb::Message::to(this: &raftpb::Message) -> u64;
    raftpb::Message::from(this: &raftpb::Message) -> u64;
    raftpb::Message::term(this: &raftpb::Message) -> u64;
    raftpb::Message::log_term(this: &raftpb::Message) -> u64;
    raftpb::Message::index(this: &raftpb::Message) -> u64;
    raftpb::Message::commit(this: &raftpb::Message) -> u64;
    raftpb::Message::reject(this: &raftpb::Message) -> bool;
    raftpb::Message::reject_hint(this: &raftpb::Message) -> u64;
    raftpb::Message::context(this: &raftpb::Message) -> &[u8];
    raftpb::Message::vote(this: &raftpb::Message) -> u64;
    raftpb::HardState::term(this: &raftpb::HardState) -> u64;
    raftpb::HardState::vote(this: &raftpb::HardState) -> u64;
    raftpb::HardState::commit(this: &raftpb::HardState) -> u64;
    raftpb::ConfState::auto_leave(this: &raftpb::ConfState) -> bool;
    raftpb::ConfChange::id(this: &raftpb::ConfChange) -> u64;
    raftpb::ConfChange::r#type(this: &raftpb::ConfChange) -> raftpb::ConfChangeType;
    raftpb::ConfChange::set_type(this: &mut raftpb::ConfChange, value: raftpb::ConfChangeType);
    raftpb::ConfChange::node_id(this: &raftpb::ConfChange) -> u64;
    raftpb::ConfChange::context(this: &raftpb::ConfChange) -> &[u8];
    raftpb::ConfChangeSingle::r#type(this: &raftpb::ConfChangeSingle) -> raftpb::ConfChangeType;
    raftpb::ConfChangeSingle::set_type(this: &mut raftpb::ConfChangeSingle, value: raftpb::ConfChangeType);
    raftpb::ConfChangeSingle::node_id(this: &raftpb::ConfChangeSingle) -> u64;
    raftpb::ConfChangeV2::transition(this: &raftpb::ConfChangeV2) -> raftpb::ConfChangeTransition;
    raftpb::ConfChangeV2::set_transition(this: &mut raftpb::ConfChangeV2, value: raftpb::ConfChangeTransition);
    raftpb::ConfChangeV2::context(this: &raftpb::ConfChangeV2) -> &[u8];
    snappb::Snapshot::crc(this: &snappb::Snapshot) -> u32;
    snappb::Snapshot::data(this: &snappb::Snapshot) -> &[u8];
    walpb::Record::r#type(this: &walpb::Record) -> i64;
    walpb::Record::crc(this: &walpb::Record) -> u32;
    walpb::Record::data(this: &walpb::Record) -> &[u8];
    walpb::Snapshot::index(this: &walpb::Snapshot) -> u64;
    walpb::Snapshot::term(this: &walpb::Snapshot) -> u64;

        grpc::health::v1::HealthCheckResponse::status(this: &grpc::health::v1::HealthCheckResponse)
        -> grpc::health::v1::health_check_response::ServingStatus;
    grpc::health::v1::HealthCheckResponse::set_status(this: &mut grpc::health::v1::HealthCheckResponse,
        value: grpc::health::v1::health_check_response::ServingStatus);
}

/// Checks the functions that every enum of protobuf has.
macro_rules! enum_functions {
    ($($type:ty),*) => {$(
        const _: bool = <$type>::is_valid(0_i32);
        const _: fn(i32) -> Option<$type> = <$type>::from_i32;
        const _: fn(&$type) -> &'static str = <$type>::as_str_name;
        const _: fn(&str) -> Option<$type> = <$type>::from_str_name;
    )*};
}

enum_functions! {
    authpb::permission::Type, range_request::SortOrder, range_request::SortTarget, compare::CompareResult,
    compare::CompareTarget, watch_create_request::FilterType, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction, AlarmType, mvccpb::event::EventType, raftpb::EntryType, raftpb::MessageType,
    raftpb::ConfChangeTransition, raftpb::ConfChangeType, grpc::health::v1::health_check_response::ServingStatus
}

fn copying_buf(bytes: &[u8]) -> &[u8] {
    lenient::CopyingBuf(bytes).0
}
