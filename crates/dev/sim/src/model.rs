//! A simple model of the store: maps without history. Shares no code with the store.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::KeyValue;
use raft::{ConfChange, ConfChangeKind, ConfState, MemberId};
use store::StoreReader;

/// Visible state after a number of log entries.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Model {
    pub revision: i64,
    pub compacted: i64,
    pub keys: BTreeMap<Bytes, KeyValue>,
    /// TTL in seconds by lease id.
    pub leases: BTreeMap<i64, i64>,
    /// Members with a NOSPACE alarm.
    pub no_space: BTreeSet<u64>,
    /// Whether each member is a learner.
    pub members: BTreeMap<u64, bool>,
    /// Removed members.
    pub removed: BTreeSet<u64>,
}

/// A change as a watcher must receive it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Change {
    pub revision: i64,
    pub key: Bytes,
    /// The new record, or `None` for a delete.
    pub kv: Option<KeyValue>,
}

/// Expected effect of an entry.
#[derive(Clone, Debug, PartialEq, Default)]
pub(crate) struct Effect {
    pub rejected: bool,
    pub changes: Vec<Change>,
}

impl Model {
    pub fn new() -> Model {
        Model {
            revision: 1,
            compacted: -1,
            keys: BTreeMap::new(),
            leases: BTreeMap::new(),
            no_space: BTreeSet::new(),
            members: BTreeMap::new(),
            removed: BTreeSet::new(),
        }
    }

    /// Reads the visible state of a store.
    pub fn from_store(reader: &StoreReader) -> Result<Model, String> {
        let all = mvcc::RangeQuery::range(Bytes::from_static(&[0]), Bytes::from_static(&[0]));
        let found = reader.kv().range(&all).map_err(|error| format!("reading all keys: {error}"))?;
        let mut keys = BTreeMap::new();
        for record in found.kvs {
            let kv = KeyValue::decode(record).map_err(|error| format!("a stored record: {error}"))?;
            keys.insert(kv.key.clone(), kv);
        }

        let leases: BTreeMap<_, _> = reader.leases().iter().map(|lease| (lease.id, lease.ttl)).collect();
        for id in leases.keys() {
            let of_keys = keys.values().filter(|kv| kv.lease == *id).map(|kv| kv.key.clone());
            let attached = reader.lease_keys(*id);
            if !of_keys.eq(attached.iter().cloned()) {
                return Err(format!("lease {id} lists the keys {attached:?}, but the keys refer to others"));
            }
        }

        let alarms = reader.alarms().list(pb::AlarmType::Nospace.into());
        let members = reader.members();
        Ok(Model {
            revision: reader.revision(),
            compacted: reader.compact_revision(),
            keys,
            leases,
            no_space: alarms.iter().map(|alarm| alarm.member_id).collect(),
            members: members.list.values().map(|member| (member.id, member.is_learner)).collect(),
            removed: members.removed.clone(),
        })
    }

    /// Returns the membership as raft's type.
    pub fn conf_state(&self) -> ConfState {
        let ids = |learners| {
            let of_kind = move |(_, is_learner): &(&u64, &bool)| **is_learner == learners;
            self.members.iter().filter(of_kind).map(|(id, _)| MemberId(*id)).collect()
        };
        ConfState { voters: ids(false), learners: ids(true), ..ConfState::default() }
    }

    /// Applies a membership change. Returns false if the store must reject it. The context of a promotion contains
    /// `isPromote`.
    pub fn change_members(&mut self, change: &ConfChange) -> bool {
        let id = change.node_id.0;
        let promotes = change.context.windows(9).any(|part| part == b"isPromote");
        let present = self.members.get(&id).copied();
        let learners = self.members.values().filter(|is_learner| **is_learner).count();

        let is_valid = !self.removed.contains(&id)
            && match (change.kind, promotes) {
                (ConfChangeKind::AddNode, true) => present == Some(true),
                (ConfChangeKind::AddNode, false) => present.is_none(),
                (ConfChangeKind::AddLearnerNode, _) => present.is_none() && learners == 0,
                // The last voter stays.
                (ConfChangeKind::RemoveNode, _) if present == Some(false) => {
                    self.members.len() - learners > 1
                }
                (ConfChangeKind::RemoveNode | ConfChangeKind::UpdateNode, _) => present.is_some(),
            };

        match change.kind {
            _ if !is_valid => {}
            ConfChangeKind::AddNode => _ = self.members.insert(id, false),
            ConfChangeKind::AddLearnerNode => _ = self.members.insert(id, true),
            ConfChangeKind::UpdateNode => {}
            ConfChangeKind::RemoveNode => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
        }
        is_valid
    }

    /// Applies the request of an entry.
    pub fn apply(&mut self, r: &pb::InternalRaftRequest) -> Effect {
        let mut effect = Effect::default();
        let next = self.revision + 1;
        effect.rejected = !self.execute(r, next, &mut effect.changes);
        if !effect.changes.is_empty() {
            self.revision = next;
        }
        effect
    }

    /// Returns false if the store must reject the request. The model is then unchanged.
    fn execute(&mut self, r: &pb::InternalRaftRequest, next: i64, changes: &mut Vec<Change>) -> bool {
        if let Some(put) = &r.put {
            let lease_known = put.lease == 0 || self.leases.contains_key(&put.lease);
            return self.no_space.is_empty() && lease_known && self.put(put, next, changes);
        }
        if let Some(delete) = &r.delete_range {
            return self.delete(delete, next, changes);
        }
        if let Some(txn) = &r.txn {
            return self.txn(txn, next, changes);
        }
        if let Some(grant) = &r.lease_grant {
            let can_grant = self.no_space.is_empty() && !self.leases.contains_key(&grant.id);
            if can_grant {
                self.leases.insert(grant.id, grant.ttl.max(2));
            }
            return can_grant;
        }
        if let Some(revoke) = &r.lease_revoke {
            let attached: Vec<Bytes> =
                self.keys.values().filter(|kv| kv.lease == revoke.id).map(|kv| kv.key.clone()).collect();
            for key in &attached {
                self.remove(key, next, changes);
            }
            return self.leases.remove(&revoke.id).is_some();
        }
        if let Some(compaction) = &r.compaction {
            let is_valid = compaction.revision > self.compacted && compaction.revision <= self.revision;
            if is_valid {
                self.compacted = compaction.revision;
            }
            return is_valid;
        }
        if let Some(alarm) = &r.alarm {
            if alarm.action == pb::alarm_request::AlarmAction::Activate as i32 {
                self.no_space.insert(alarm.member_id);
            } else {
                self.no_space.remove(&alarm.member_id);
            }
        }
        true
    }

    fn put(&mut self, put: &pb::PutRequest, next: i64, changes: &mut Vec<Change>) -> bool {
        let old = self.keys.get(&put.key);
        let kv = KeyValue {
            key: put.key.clone(),
            create_revision: old.map_or(next, |old| old.create_revision),
            mod_revision: next,
            version: old.map_or(1, |old| old.version + 1),
            value: put.value.clone(),
            lease: put.lease,
        };
        self.keys.insert(put.key.clone(), kv.clone());
        changes.push(Change { revision: next, key: put.key.clone(), kv: Some(kv) });
        true
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest, next: i64, changes: &mut Vec<Change>) -> bool {
        let deleted: Vec<Bytes> = self
            .keys
            .keys()
            .filter(|key| {
                let single_key = delete.range_end.is_empty();
                if single_key { **key == delete.key } else { **key >= delete.key && **key < delete.range_end }
            })
            .cloned()
            .collect();
        deleted.iter().for_each(|key| self.remove(key, next, changes));
        true
    }

    fn remove(&mut self, key: &Bytes, next: i64, changes: &mut Vec<Change>) {
        if self.keys.remove(key).is_some() {
            changes.push(Change { revision: next, key: key.clone(), kv: None });
        }
    }

    fn txn(&mut self, txn: &pb::TxnRequest, next: i64, changes: &mut Vec<Change>) -> bool {
        let puts = |ops: &[pb::RequestOp]| ops.iter().any(|op| matches!(op.request, Some(Op::RequestPut(_))));
        if !self.no_space.is_empty() && (puts(&txn.success) || puts(&txn.failure)) {
            return false;
        }
        let holds = txn.compare.iter().all(|compare| self.holds(compare));
        let ops = if holds { &txn.success } else { &txn.failure };
        let is_unknown = |lease| lease != 0 && !self.leases.contains_key(&lease);
        if ops.iter().any(|op| matches!(&op.request, Some(Op::RequestPut(put)) if is_unknown(put.lease))) {
            return false;
        }
        for op in ops {
            match &op.request {
                Some(Op::RequestPut(put)) => self.put(put, next, changes),
                Some(Op::RequestDeleteRange(delete)) => self.delete(delete, next, changes),
                _ => false,
            };
        }
        true
    }

    fn holds(&self, compare: &pb::Compare) -> bool {
        if let Some(TargetUnion::Value(wanted)) = &compare.target_union {
            return self.keys.get(&compare.key).is_some_and(|kv| kv.value == *wanted);
        }
        let none = KeyValue::default();
        let kv = self.keys.get(&compare.key).unwrap_or(&none);
        let (found, wanted) = match &compare.target_union {
            Some(TargetUnion::Version(wanted)) => (kv.version, *wanted),
            Some(TargetUnion::CreateRevision(wanted)) => (kv.create_revision, *wanted),
            Some(TargetUnion::ModRevision(wanted)) => (kv.mod_revision, *wanted),
            _ => return false,
        };
        match compare.result() {
            CompareResult::Equal => found == wanted,
            CompareResult::Greater => found > wanted,
            CompareResult::Less => found < wanted,
            CompareResult::NotEqual => found != wanted,
        }
    }
}
