//! Random client requests. Most use few keys and leases, so that requests often conflict.

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::membershippb::ClusterVersionSetRequest;

use crate::MEMBER;
use crate::rng::Rng;

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const LEASES: i64 = 4;
/// Number of further keys with [`Keys::Many`]. A block of the key index holds 128.
const MANY_KEYS: u64 = 250;

/// The keys that a run writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    Few,
    /// Enough to split blocks of the key index. Such runs are slower.
    Many,
}

impl Keys {
    pub fn of_seed(seed: u64) -> Keys {
        if seed % 15 == 2 { Keys::Many } else { Keys::Few }
    }
}

/// Returns a random request, encoded as the server proposes it. `revision` is close to the current revision of the
/// store; leases get a TTL below `ttl_max` seconds.
pub(crate) fn request(rng: &mut Rng, keys: Keys, id: u64, revision: i64, ttl_max: u64) -> Bytes {
    let header = Some(pb::RequestHeader { id, ..Default::default() });
    let mut r = pb::InternalRaftRequest { header, ..Default::default() };

    match rng.below(41) {
        0..=9 if keys == Keys::Many => r.txn = Some(put_many(rng)),
        16..=18 if keys == Keys::Many => r.delete_range = Some(delete_many(rng)),
        0..=15 => r.put = Some(put(rng, id)),
        16..=20 => r.delete_range = Some(delete(rng)),
        21..=27 => r.txn = Some(txn(rng, id)),
        28..=31 => {
            let id = lease(rng);
            let ttl = rng.below(ttl_max) as i64;
            r.lease_grant = Some(pb::LeaseGrantRequest { id, ttl });
        }
        32..=33 => r.lease_revoke = Some(pb::LeaseRevokeRequest { id: lease(rng) }),
        34..=37 => {
            // Not at revision 0: as in etcd, such a compaction may be lost in a restart before it is executed.
            let revision = (revision - 6 + rng.below(8) as i64).max(1);
            r.compaction = Some(pb::CompactionRequest { revision, physical: false });
        }
        38 => {
            // The version determines the format of the database, and with it how a restart restores the members.
            let ver = rng.pick(&["3.5.0", "3.6.0", "3.7.0"]).to_string();
            r.cluster_version_set = Some(ClusterVersionSetRequest { ver });
        }
        _ => {
            // Disarm more often than activate: an active NOSPACE alarm blocks most requests.
            let action = if rng.once_in(3) { AlarmAction::Activate } else { AlarmAction::Deactivate };
            r.alarm = Some(pb::AlarmRequest {
                action: action.into(),
                member_id: MEMBER,
                alarm: pb::AlarmType::Nospace.into(),
            });
        }
    }
    r.encode_to_vec().into()
}

/// Encodes a request that `fill` completes.
pub(crate) fn encode(id: u64, fill: impl FnOnce(&mut pb::InternalRaftRequest)) -> Bytes {
    let header = Some(pb::RequestHeader { id, ..Default::default() });
    let mut r = pb::InternalRaftRequest { header, ..Default::default() };
    fill(&mut r);
    r.encode_to_vec().into()
}

fn lease(rng: &mut Rng) -> i64 {
    1 + rng.below(LEASES as u64) as i64
}

fn key(rng: &mut Rng) -> Bytes {
    (*rng.pick(&KEYS)).into()
}

fn put(rng: &mut Rng, id: u64) -> pb::PutRequest {
    let length = if rng.once_in(8) { rng.below(3000) } else { rng.below(30) };
    let mut value = id.to_string().into_bytes();
    value.resize(value.len() + length as usize, b'.');
    let lease = if rng.once_in(3) { lease(rng) } else { 0 };
    pb::PutRequest { key: key(rng), value: value.into(), lease, ..Default::default() }
}

fn delete(rng: &mut Rng) -> pb::DeleteRangeRequest {
    let range_end = if rng.once_in(3) { "d".into() } else { Bytes::new() };
    pb::DeleteRangeRequest { key: key(rng), range_end, prev_kv: false }
}

fn numbered_key(number: u64) -> Bytes {
    format!("d/{number:03}").into()
}

/// Returns a transaction that puts every second or third numbered key, so that new keys fall between existing ones.
fn put_many(rng: &mut Rng) -> pb::TxnRequest {
    let lease = if rng.once_in(4) { lease(rng) } else { 0 };
    let stride = 2 + rng.below(2);
    let puts = (rng.below(stride)..MANY_KEYS).step_by(stride as usize).map(|number| {
        let put = pb::PutRequest { key: numbered_key(number), lease, ..Default::default() };
        pb::RequestOp { request: Some(Op::RequestPut(put)) }
    });
    pb::TxnRequest { success: puts.collect(), ..Default::default() }
}

/// Returns a delete that can span blocks of the key index, which a compaction then merges or removes.
fn delete_many(rng: &mut Rng) -> pb::DeleteRangeRequest {
    let first = rng.below(MANY_KEYS / 2);
    let end = first + rng.below(MANY_KEYS);
    pb::DeleteRangeRequest { key: numbered_key(first), range_end: numbered_key(end), prev_kv: false }
}

/// Returns a transaction with one compare. Each branch puts some keys and deletes others.
fn txn(rng: &mut Rng, id: u64) -> pb::TxnRequest {
    let union = match rng.below(3) {
        0 => TargetUnion::Version(rng.below(3) as i64),
        1 => TargetUnion::CreateRevision(0),
        _ => TargetUnion::ModRevision(rng.below(30) as i64),
    };
    let target = match union {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        _ => CompareTarget::Mod,
    };
    let result = *rng.pick(&[CompareResult::Equal, CompareResult::Greater, CompareResult::Less]);
    let compare = pb::Compare {
        result: result.into(),
        target: target.into(),
        key: key(rng),
        target_union: Some(union),
        ..Default::default()
    };
    pb::TxnRequest { compare: vec![compare], success: branch(rng, id), failure: branch(rng, id) }
}

fn branch(rng: &mut Rng, id: u64) -> Vec<pb::RequestOp> {
    let mut ops = Vec::new();
    for key in KEYS {
        let op = match rng.below(6) {
            0 => Op::RequestPut(pb::PutRequest { lease: 0, ..put_of(key, id) }),
            1 => Op::RequestDeleteRange(pb::DeleteRangeRequest { key: key.into(), ..Default::default() }),
            _ => continue,
        };
        ops.push(pb::RequestOp { request: Some(op) });
    }
    ops
}

fn put_of(key: &'static str, id: u64) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), value: format!("txn {id}").into(), ..Default::default() }
}

/// Returns a request that changes nothing. Used to check that the cluster responds.
pub(crate) fn noop_request(id: u64) -> Bytes {
    let delete = pb::DeleteRangeRequest { key: "none".into(), ..Default::default() };
    encode(id, |r| r.delete_range = Some(delete))
}

/// Describes a request in a few words.
pub(crate) fn describe(data: &bytes::Bytes) -> String {
    let Ok(r) = pb::InternalRaftRequest::decode(data.clone()) else { return "?".into() };
    let cut = |text: String| text.chars().take(160).collect();
    match (&r.put, &r.delete_range, &r.txn, &r.compaction, &r.alarm) {
        (Some(put), ..) => {
            format!("put {:?} of {} bytes, lease {}", put.key, put.value.len(), put.lease)
        }
        (_, Some(delete), ..) => cut(format!("delete {:?} {:?}", delete.key, delete.range_end)),
        (_, _, Some(txn), ..) => cut(format!("txn {:?} {:?}", txn.compare, txn.success)),
        (_, _, _, Some(compaction), _) => format!("compact {}", compaction.revision),
        (.., Some(alarm)) => format!("alarm action {}", alarm.action),
        _ => cut(format!("{:?} {:?} {:?}", r.lease_grant, r.lease_revoke, r.cluster_version_set)),
    }
}
