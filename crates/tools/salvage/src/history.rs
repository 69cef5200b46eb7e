//! Finds the last write of each key in the log, without a state to apply it to, and compares it with the database.
//!
//! After a gap, revisions differ, so a replay would fail each transaction of Kubernetes. But such a transaction names the
//! revision of its key that it replaces, and of all that name the same one, the first has succeeded.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use store::Store;

use crate::evidence::Tree;
use crate::keys::{Keys, Place, Version, decode, hash};
use crate::{Evidence, Finding, Report};

/// When an operation takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    Always,
    /// If its key has this revision, or does not exist for 0.
    Revision(i64),
    Unknown,
}

#[derive(Clone, Copy)]
struct Write {
    index: u64,
    /// The [`hash`] of the value, or `None` for a deletion.
    value: Option<u64>,
    lease: i64,
    condition: Condition,
    /// Whether it has succeeded, even if the database does not show that.
    is_certain: bool,
}

#[derive(Default)]
pub struct History {
    last: BTreeMap<Bytes, Write>,
    /// The highest revision that a transaction has named for each key.
    named: HashMap<Bytes, i64>,
    /// The last entry that has each value, whether or not it has succeeded.
    values: HashMap<u64, u64>,
    /// The deleted ranges with their entries.
    ranges: Vec<(pb::DeleteRangeRequest, Write)>,
    revoked: BTreeSet<i64>,
    leases: BTreeSet<i64>,
    /// The last entry that the log lacks.
    gap_index: u64,
}

/// Returns the puts and deletions of a request.
pub fn operations(request: InternalRaftRequest) -> Vec<(Request, Condition)> {
    let own = request.put.map(Request::RequestPut).or(request.delete_range.map(Request::RequestDeleteRange));
    let (mut rest, mut found) = (
        Vec::from_iter(own.or(request.txn.map(Request::RequestTxn)).map(|own| (own, Condition::Always))),
        Vec::new(),
    );
    while let Some((operation, outer)) = rest.pop() {
        let Request::RequestTxn(txn) = operation else {
            found.push((operation, outer));
            continue;
        };
        rest.extend(txn.failure.into_iter().filter_map(|op| Some((op.request?, Condition::Unknown))));
        for operation in txn.success.into_iter().rev().filter_map(|op| op.request) {
            let inner = if outer == Condition::Always {
                condition(&txn.compare, &operation)
            } else {
                Condition::Unknown
            };
            rest.push((operation, inner));
        }
    }
    found
}

/// Returns whether the log has the last puts of a tree, before the entry that the tree claims to have reached.
pub fn leads_to(log: &wal::Wreck, tree: &Tree) -> bool {
    const COMPARED_PUTS: usize = 4;
    let mut last = Vec::new();
    tree.file.walk(&tree.root, backend::Bucket::Key, &mut |record| {
        last.extend(decode(&record).filter(|(_, kv)| kv.version > 0).map(|(_, kv)| hash(&kv.key, &kv.value)));
        last.drain(..last.len().saturating_sub(COMPARED_PUTS));
    });
    let has_puts = !last.is_empty();
    let entries = log.entries_after(0).take_while(|entry| entry.index.0 <= tree.index);
    for (operation, _) in
        entries.flat_map(|entry| InternalRaftRequest::decode(entry.data)).flat_map(operations)
    {
        if let Request::RequestPut(put) = operation
            && last.first() == Some(&hash(&put.key, &put.value))
        {
            last.remove(0);
        }
    }
    has_puts && last.is_empty()
}

fn condition(compares: &[pb::Compare], operation: &Request) -> Condition {
    let key = match operation {
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) if delete.range_end.is_empty() => Some(&delete.key),
        _ => None,
    };
    match compares {
        [] => Condition::Always,
        [only]
            if Some(&only.key) == key
                && only.range_end.is_empty()
                && only.result() == CompareResult::Equal =>
        {
            match only.target_union {
                Some(TargetUnion::ModRevision(revision)) => Condition::Revision(revision),
                Some(TargetUnion::CreateRevision(0) | TargetUnion::Version(0)) => Condition::Revision(0),
                _ => Condition::Unknown,
            }
        }
        _ => Condition::Unknown,
    }
}

fn bounds(delete: &pb::DeleteRangeRequest) -> (Bound<Bytes>, Bound<Bytes>) {
    let end = if delete.range_end[..] == [0] {
        Bound::Unbounded
    } else {
        Bound::Excluded(delete.range_end.clone().max(delete.key.clone()))
    };
    (Bound::Included(delete.key.clone()), end)
}

impl History {
    /// Reads the log. `tables` decide who may write.
    pub fn read(evidence: &Evidence, tables: &Store) -> History {
        let (_progress, reader) = ((evidence.input.progress)("comparing with the log", 0), tables.reader());
        let mut history =
            History { leases: reader.leases().iter().map(|lease| lease.id).collect(), ..History::default() };
        let enables = |entry: &raft::Entry| {
            InternalRaftRequest::decode(entry.data.clone()).is_ok_and(|request| request.auth_enable.is_some())
        };
        let enabled_at = evidence
            .log
            .entries_after(0)
            .take_while(|_| reader.is_auth_enabled())
            .find(enables)
            .map_or(0, |entry| entry.index.0);
        let (mut alarms, mut previous) = (BTreeSet::new(), 0);
        for entry in evidence.log.entries_after(0) {
            let index = entry.index.0;
            if std::mem::replace(&mut previous, index) + 1 < index {
                history.gap_index = index - 1;
            }
            let Some(mut request) =
                InternalRaftRequest::decode(&entry.data[..]).ok().filter(|_| !entry.changes_members())
            else {
                continue;
            };
            history.revoked.extend(
                request.lease_revoke.map(|revoke| revoke.id).filter(|id| !history.leases.contains(id)),
            );
            match request.alarm.map(|alarm| (alarm.action(), (alarm.member_id, alarm.alarm))) {
                Some((pb::alarm_request::AlarmAction::Activate, alarm)) => _ = alarms.insert(alarm),
                Some((pb::alarm_request::AlarmAction::Deactivate, alarm)) => _ = alarms.remove(&alarm),
                _ => {}
            }
            let pb::RequestHeader { username: user, auth_revision, .. } =
                request.header.take().unwrap_or_default();
            // The present permissions say nothing about a request from before them.
            let was_open = !reader.is_auth_enabled() || index < enabled_at && auth_revision == 0;
            let identity = store::Identity { user: &user, revision: reader.auth().revision };
            for (operation, condition) in operations(request) {
                let write = |value, lease, is_allowed: bool| {
                    let condition = if is_allowed { condition } else { Condition::Unknown };
                    Write { index, value, lease, condition, is_certain: condition == Condition::Always }
                };
                match operation {
                    Request::RequestPut(put) => {
                        let value = hash(&put.key, &put.value);
                        history.values.insert(value, index);
                        let is_plain = alarms.is_empty() && !put.ignore_value && !put.ignore_lease;
                        let is_allowed = is_plain
                            && (was_open
                                || reader.check(identity, |permission| permission.put(&put)).is_ok());
                        history.add(put.key, write(Some(value), put.lease, is_allowed));
                    }
                    Request::RequestDeleteRange(delete) => {
                        let write = write(
                            None,
                            0,
                            was_open
                                || reader
                                    .check(identity, |permission| permission.delete_range(&delete))
                                    .is_ok(),
                        );
                        if delete.range_end.is_empty() {
                            history.add(delete.key, write);
                        } else {
                            history.last.range_mut(bounds(&delete)).for_each(|(_, last)| *last = write);
                            history.ranges.push((delete, write));
                        }
                    }
                    _ => {}
                }
            }
        }
        if evidence.log.has_damaged_end || evidence.last_index() > previous {
            history.gap_index = u64::MAX;
        }
        history
    }

    fn add(&mut self, key: Bytes, mut write: Write) {
        if let Condition::Revision(revision) = write.condition {
            let known = self
                .last
                .get(&key)
                .filter(|last| last.index > self.gap_index && last.condition != Condition::Unknown);
            let exists = known.map(|last| last.value.is_some() && !self.revoked.contains(&last.lease));
            let named = self.named.entry(key.clone()).or_default();
            if revision == 0 && exists == Some(true) || revision > 0 && revision <= *named {
                return;
            }
            *named = revision.max(*named);
            // A write without a condition has a revision that nobody knows.
            if revision > 0 && known.is_some_and(|last| last.condition == Condition::Always) {
                write.condition = Condition::Unknown;
            }
            write.is_certain = exists == Some(revision > 0);
        }
        self.last.insert(key, write);
    }

    /// Brings the keys up to date, and reports those that have changed or stay doubtful.
    pub fn correct(mut self, keys: &mut Keys<'_>, report: &mut Report) {
        for (delete, write) in self.ranges.iter().rev() {
            keys.newest
                .range(bounds(delete))
                .for_each(|(key, _)| _ = self.last.entry(key.clone()).or_insert(*write));
        }
        for (key, write) in &self.last {
            let stored = keys.newest.get(key);
            let value = write.value.filter(|_| !self.revoked.contains(&write.lease));
            if stored.and_then(|stored| stored.value) == value {
                keys.spoiled.remove(key);
                continue;
            }
            match self.judge(write, stored, keys.whole_index) {
                Some(Finding::FromLog) => {
                    let (revision, lease) =
                        (mvcc::Revision::new(i64::MAX, write.index as i64), value.map_or(0, |_| write.lease));
                    keys.newest.insert(
                        key.clone(),
                        Version { revision, value, lease, place: Place::Log(write.index), doubt: None },
                    );
                    report.add(key, if value.is_some() { Finding::FromLog } else { Finding::DeletedByLog });
                }
                finding => finding.into_iter().for_each(|finding| report.add(key, finding)),
            }
        }
        for (key, revision) in &keys.spoiled {
            match keys.newest.get(key) {
                Some(version) if version.revision >= *revision => {}
                Some(Version { value: Some(_), .. }) => report.add(key, Finding::Outdated),
                _ => report.add(key, Finding::Missing),
            }
        }
        keys.newest.retain(|key, version| {
            let Some(value) = version.value else { return false };
            let is_revoked = self.revoked.contains(&version.lease);
            if is_revoked {
                report.add(key, Finding::DeletedByLog);
            } else if !self.values.contains_key(&value) {
                report.unchecked_values += 1;
                version.doubt.into_iter().for_each(|doubt| report.add(key, doubt));
            }
            !is_revoked
        });
    }

    /// Decides between the last write of a key and another state in the database. [`Finding::FromLog`] stands for the write.
    fn judge(&self, write: &Write, stored: Option<&Version<'_>>, whole_index: u64) -> Option<Finding> {
        let (value, revision) =
            (stored.and_then(|stored| stored.value), stored.map_or(0, |stored| stored.revision.main));
        let logged_at = value.and_then(|value| self.values.get(&value));
        let (is_applied, is_last) = (write.index <= whole_index, write.index > self.gap_index);
        // A put with an unknown lease has failed, or has expired.
        let has_lease = write.lease == 0
            || self.leases.contains(&write.lease)
            || !is_applied && self.revoked.contains(&write.lease);
        match write.condition {
            _ if !has_lease || write.condition == Condition::Unknown => {
                (!is_applied).then_some(if value.is_some() { Finding::Outdated } else { Finding::Missing })
            }
            Condition::Revision(named) if named > 0 && stored.is_some() && revision <= named => {
                Some(Finding::FromLog)
            }
            _ if write.is_certain && is_last => Some(Finding::FromLog),
            Condition::Revision(0) if value.is_none() && is_last && (stored.is_none() || !is_applied) => {
                Some(Finding::FromLog)
            }
            // An entry that the log lacks has changed the key again, or the write has failed.
            _ if is_applied => (is_last
                && logged_at.is_none()
                && value.is_some()
                && write.condition != Condition::Revision(0))
            .then_some(Finding::MayBeDamaged),
            _ if stored.is_none_or(|stored| stored.doubt.is_some())
                || logged_at.is_some_and(|index| *index < write.index) =>
            {
                Some(Finding::FromLog)
            }
            _ => Some(if value.is_some() { Finding::Outdated } else { Finding::Missing }),
        }
    }
}
