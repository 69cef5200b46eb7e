//! Random requests. They use few keys, leases, users and members, so that they often conflict.

use fastrand::Rng;
use prost::Message;
use proto::authpb;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion;
use proto::etcdserverpb::request_op::Request as Op;
use proto::membershippb as mpb;
use proto::raftpb;
use store::{ConfChangeContext, Member};

use super::LogEntry;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const ENDS: [&str; 6] = ["", "", "c", "e", "z", "\0"];
const USERS: [&str; 3] = ["root", "u", "v"];
const ROLES: [&str; 3] = ["root", "r", "s"];

/// Returns the next entry of a random log.
pub fn entry(random: &mut Rng) -> LogEntry {
    if random.u64(..12) == 0 {
        return LogEntry::Conf(conf_change(random));
    }
    if random.u64(..30) == 0 {
        return LogEntry::Normal(bytes::Bytes::new());
    }
    LogEntry::Normal(request(random).encode_to_vec().into())
}

pub fn request(random: &mut Rng) -> pb::InternalRaftRequest {
    let (username, auth_revision) = match random.u64(..4) {
        0 => (String::new(), 0),
        1 => ("u".to_owned(), random.u64(..30)),
        _ => ("root".to_owned(), 1000),
    };
    let header = Some(pb::RequestHeader { id: random.u64(..) | 1, username, auth_revision });
    let mut r = pb::InternalRaftRequest { header, ..Default::default() };
    match random.u64(..20) {
        0..=5 => r.put = Some(put(random)),
        6 => r.delete_range = Some(delete(random)),
        7..=10 => r.txn = Some(txn(random, 2)),
        11 => {
            let revision = 1 + random.i64(0..40);
            r.compaction = Some(pb::CompactionRequest { revision, physical: false });
        }
        12 => r.lease_grant = Some(pb::LeaseGrantRequest { ttl: random.i64(0..50), id: lease(random) }),
        13 => r.lease_revoke = Some(pb::LeaseRevokeRequest { id: lease(random) }),
        14 => {
            let checkpoints = vec![pb::LeaseCheckpoint { id: lease(random), remaining_ttl: 5 }];
            r.lease_checkpoint = Some(pb::LeaseCheckpointRequest { checkpoints });
        }
        15 => {
            let (action, alarm) = (random.i32(0..3), random.i32(0..2));
            // The CORRUPT alarm is rare, because it blocks almost all other requests.
            let alarm = if random.u64(..20) == 0 { 2 } else { alarm };
            r.alarm = Some(pb::AlarmRequest { action, member_id: 1 + random.u64(..2), alarm });
        }
        16 => cluster(random, &mut r),
        _ => auth(random, &mut r),
    }
    r
}

fn cluster(random: &mut Rng, r: &mut pb::InternalRaftRequest) {
    match random.u64(..3) {
        0 => {
            let ver = if random.bool() { "3.6.0" } else { "3.7.0" };
            r.cluster_version_set = Some(mpb::ClusterVersionSetRequest { ver: ver.to_owned() });
        }
        1 => {
            let enabled = random.bool();
            r.downgrade_info_set = Some(mpb::DowngradeInfoSetRequest { enabled, ver: "3.6.0".to_owned() });
        }
        _ => {
            // The first entries of every log add members 1 and 2. The request is valid even after their removal.
            let attributes = mpb::Attributes { name: "n".into(), client_urls: vec!["http://c:1".into()] };
            r.cluster_member_attr_set = Some(mpb::ClusterMemberAttrSetRequest {
                member_id: 1 + random.u64(..2),
                member_attributes: Some(attributes),
            });
        }
    }
}

fn auth(random: &mut Rng, r: &mut pb::InternalRaftRequest) {
    let name = (*random.choice(&USERS).unwrap()).to_owned();
    let role = (*random.choice(&ROLES).unwrap()).to_owned();
    match random.u64(..13) {
        0 => {
            let options = Some(authpb::UserAddOptions { no_password: random.u64(..3) == 0 });
            let hashed_password = "Zm9v".to_owned();
            r.auth_user_add =
                Some(pb::AuthUserAddRequest { name, password: String::new(), options, hashed_password });
        }
        1 => r.auth_user_delete = Some(pb::AuthUserDeleteRequest { name }),
        2 => {
            let hashed_password = "YmFy".to_owned();
            r.auth_user_change_password =
                Some(pb::AuthUserChangePasswordRequest { name, password: String::new(), hashed_password });
        }
        3 | 4 => r.auth_user_grant_role = Some(pb::AuthUserGrantRoleRequest { user: name, role }),
        5 => r.auth_user_revoke_role = Some(pb::AuthUserRevokeRoleRequest { name, role }),
        6 => r.auth_role_add = Some(pb::AuthRoleAddRequest { name: role }),
        7 => r.auth_role_delete = Some(pb::AuthRoleDeleteRequest { role }),
        8 | 9 => {
            let perm = authpb::Permission {
                perm_type: random.i32(0..3),
                key: key(random).into(),
                range_end: end(random).into(),
            };
            r.auth_role_grant_permission =
                Some(pb::AuthRoleGrantPermissionRequest { name: role, perm: Some(perm) });
        }
        10 => {
            r.auth_role_revoke_permission = Some(pb::AuthRoleRevokePermissionRequest {
                role,
                key: key(random).into(),
                range_end: end(random).into(),
            });
        }
        11 if random.u64(..3) == 0 => r.auth_enable = Some(pb::AuthEnableRequest {}),
        _ => r.auth_disable = Some(pb::AuthDisableRequest {}),
    }
}

fn conf_change(random: &mut Rng) -> raftpb::ConfChange {
    use raftpb::ConfChangeType as Type;
    let id = 1 + random.u64(..6);
    let kind = match random.u8(..5) {
        0 | 1 => Type::ConfChangeAddNode,
        2 => Type::ConfChangeAddLearnerNode,
        3 => Type::ConfChangeRemoveNode,
        _ => Type::ConfChangeUpdateNode,
    };
    let is_promote = kind == Type::ConfChangeAddNode && random.bool();
    let url = format!("http://m{}:2380", random.u64(..8));
    let is_learner = kind == Type::ConfChangeAddLearnerNode;
    let member = Member { id, peer_urls: vec![url], is_learner, ..Member::default() };
    let context = ConfChangeContext { member, is_promote };
    raftpb::ConfChange {
        id: Some(random.u64(..)),
        r#type: Some(kind.into()),
        node_id: Some(id),
        context: Some(context.to_json().into()),
    }
}

/// Returns the entries that add the first members.
pub fn initial_members() -> Vec<LogEntry> {
    let added = |id: u64| {
        let member = Member { id, peer_urls: vec![format!("http://first{id}:1")], ..Member::default() };
        LogEntry::Conf(raftpb::ConfChange {
            id: Some(0),
            r#type: Some(raftpb::ConfChangeType::ConfChangeAddNode.into()),
            node_id: Some(id),
            context: Some(member.to_json().into()),
        })
    };
    vec![added(1), added(2)]
}

pub fn key(random: &mut Rng) -> &'static str {
    KEYS[random.usize(..KEYS.len())]
}

fn end(random: &mut Rng) -> &'static str {
    ENDS[random.usize(..ENDS.len())]
}

fn lease(random: &mut Rng) -> i64 {
    random.i64(0..4)
}

pub fn put(random: &mut Rng) -> pb::PutRequest {
    let (ignore_value, ignore_lease) = (random.u64(..8) == 0, random.u64(..8) == 0);
    let value = if ignore_value { String::new() } else { random.u64(..4).to_string() };
    let lease = if ignore_lease || random.bool() { 0 } else { lease(random) };
    pb::PutRequest {
        key: key(random).into(),
        value: value.into(),
        lease,
        prev_kv: random.bool(),
        ignore_value,
        ignore_lease,
    }
}

pub fn delete(random: &mut Rng) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest { key: key(random).into(), range_end: end(random).into(), prev_kv: random.bool() }
}

pub fn range(random: &mut Rng) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key(random).into(),
        range_end: end(random).into(),
        limit: random.i64(0..3),
        revision: if random.u64(..4) == 0 { random.i64(0..30) } else { 0 },
        count_only: random.u64(..5) == 0,
        ..Default::default()
    }
}

pub fn compare(random: &mut Rng) -> pb::Compare {
    let n = random.i64(0..3);
    let target = random.i32(0..5);
    let union = match if random.u64(..8) == 0 { random.i32(0..5) } else { target } {
        0 => TargetUnion::Version(n),
        1 => TargetUnion::CreateRevision(n),
        2 => TargetUnion::ModRevision(n),
        3 => TargetUnion::Value(n.to_string().into()),
        _ => TargetUnion::Lease(n),
    };
    pb::Compare {
        result: random.i32(0..4),
        target,
        key: key(random).into(),
        range_end: if random.u64(..3) == 0 { end(random).into() } else { "".into() },
        target_union: Some(union),
    }
}

/// Returns a txn that passes [`store::check::check_txn`], with up to `depth` levels of nested txns.
pub fn txn(random: &mut Rng, depth: u32) -> pb::TxnRequest {
    loop {
        let txn = any_txn(random, depth);
        if store::check::check_txn(&txn, store::check::TXN_OPS_MAX).is_ok() {
            return txn;
        }
    }
}

fn any_txn(random: &mut Rng, depth: u32) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: (0..random.u64(..3)).map(|_| compare(random)).collect(),
        success: (0..random.u64(..4)).map(|_| op(random, depth)).collect(),
        failure: (0..random.u64(..4)).map(|_| op(random, depth)).collect(),
    }
}

fn op(random: &mut Rng, depth: u32) -> pb::RequestOp {
    let op = match random.u64(..8) {
        0..=2 => Op::RequestPut(put(random)),
        3 => Op::RequestDeleteRange(delete(random)),
        4 | 5 if depth > 0 => Op::RequestTxn(any_txn(random, depth - 1)),
        _ => Op::RequestRange(range(random)),
    };
    pb::RequestOp { request: Some(op) }
}
