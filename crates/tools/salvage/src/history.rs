//! Compares the keys with the part of the log that no replay has reached.
//!
//! A record of the database gives way only to a write that is known to have followed it: the store admits the request, and
//! it has no condition, or names exactly the revision of that record. Any other request only puts its keys on the list.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};

use backend::bolt::raw::Integrity;
use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;
use store::Store;

use crate::keys::{Keys, Place, Version, hash};
use crate::requests::{self, Condition, bounds, operations};
use crate::tables::Gate;
use crate::{Evidence, Finding, Report, Result};

#[derive(Clone, Copy)]
struct Write {
    index: u64,
    /// The [`hash`] of the value, or `None` for a deletion.
    value: Option<u64>,
    lease: i64,
}

/// What the log says about one key.
#[derive(Default)]
struct Trail {
    /// The last write after the stored record.
    newer: Option<Write>,
    /// Whether a request of unknown outcome has followed.
    is_doubtful: bool,
    /// Whether the log has passed the write of the stored record.
    is_past_record: bool,
    /// The highest revision that a transaction has named. Of all that name the same one, only the first can succeed.
    named: i64,
}

impl Trail {
    /// `is_final` means that the log has all later entries.
    fn follow(&mut self, write: Write, condition: Condition, stored: Option<&Version<'_>>, is_final: bool) {
        let (value, revision) = stored.map_or((None, 0), |stored| (stored.value, stored.revision.main));
        let exists = self.newer.map_or(value, |newer| newer.value).is_some();
        if let Condition::Revision(named @ 1..) = condition {
            // The earlier transaction may have failed, so this one can still be the origin of the record.
            let is_origin = write.value == value && !self.is_past_record;
            if named <= self.named && !is_origin {
                return;
            }
            self.named = named;
        }

        let has_failed = condition == Condition::Revision(0) && write.value.is_none();
        if condition == Condition::Unknown && write.value.is_none() && stored.is_none() {
            self.is_doubtful |= exists;
            return;
        }

        if write.value == value && !has_failed {
            let had_doubt = self.is_doubtful && value.is_none();
            let had_newer = self.newer.take().is_some();
            self.is_doubtful = (had_newer || had_doubt) && condition == Condition::Unknown;
            self.is_past_record = value.is_some();
            return;
        }

        let is_intact = stored.is_some_and(|stored| stored.doubt.is_none()) && self.newer.is_none();
        let is_later = is_final || self.is_past_record || !is_intact;
        let replaces = match condition {
            Condition::Always => is_later,
            Condition::Revision(0) if exists || has_failed => return,
            Condition::Revision(0) => is_later,
            Condition::Revision(named) if named < revision || (named == revision && self.newer.is_some()) => {
                return;
            }
            Condition::Revision(named) => {
                let names_record = exists && named == revision;
                let may_name_lost_record = !is_intact && (exists || self.newer.is_none());
                names_record || may_name_lost_record
            }
            Condition::Unknown => false,
        };
        self.is_doubtful = !replaces;
        if replaces {
            self.newer = Some(write);
        }
    }
}

/// Returns the last entry that the log lacks.
pub fn last_gap(evidence: &Evidence) -> u64 {
    evidence.log.gaps_after(0).last().map_or(0, |gap| *gap.end())
}

/// Takes later writes from the log, and lists all keys that it may have changed.
pub fn follow(evidence: &Evidence, tables: &Store, keys: &mut Keys<'_>, report: &mut Report) -> Result<()> {
    let _progress = (evidence.input.progress)("comparing with the log", 0);
    let log = &evidence.log;
    let has_end = !log.has_damaged_end && evidence.last_log_index() >= evidence.last_index();
    let final_after = if has_end { last_gap(evidence) } else { u64::MAX };

    let leases = BTreeSet::from_iter(tables.reader().leases().iter().map(|lease| lease.id));
    let grants = requests::after(log, keys.whole_index)
        .filter_map(|(entry, request)| Some((request.lease_grant?.id, entry.index.0)));
    let granted_at = BTreeMap::from_iter(grants);
    let has_lease =
        |id: i64, index: u64| leases.contains(&id) && granted_at.get(&id).is_none_or(|at| *at < index);

    let mut gate = Gate::new(evidence, tables)?;
    let mut trails = BTreeMap::from_iter(keys.newest.keys().map(|key| (key.clone(), Trail::default())));
    // For each lease that is gone, whether its revocation may have been denied.
    let mut revoked = BTreeMap::new();

    for (entry, request) in requests::after(log, keys.whole_index) {
        if let Some(id) = request.lease_revoke.map(|revoke| revoke.id).filter(|id| !leases.contains(id)) {
            let user = request.header.as_ref().map_or("", |header| &header.username);
            let is_checked = user != "root" && (!user.is_empty() || tables.reader().is_auth_enabled());
            *revoked.entry(id).or_insert(true) &= is_checked;
        }
        let index = entry.index.0;
        let operations = operations(request);
        // A put fails its whole transaction if its lease, or the value that it keeps, does not exist.
        let may_fail = operations.iter().any(|(operation, _)| match operation {
            Request::RequestPut(put) => {
                put.ignore_value || put.ignore_lease || (put.lease != 0 && !has_lease(put.lease, index))
            }
            _ => false,
        });
        let is_admitted = !operations.is_empty() && !may_fail && gate.admits(&entry);

        for (operation, condition) in operations {
            let condition = if is_admitted { condition } else { Condition::Unknown };
            let follow = |key: &Bytes, trail: &mut Trail, value, lease| {
                trail.follow(
                    Write { index, value, lease },
                    condition,
                    keys.newest.get(key),
                    index > final_after,
                );
            };
            match operation {
                Request::RequestPut(put) => {
                    follow(
                        &put.key,
                        trails.entry(put.key.clone()).or_default(),
                        Some(hash(&put.key, &put.value)),
                        put.lease,
                    );
                }
                Request::RequestDeleteRange(delete) => {
                    for (key, trail) in trails.range_mut(bounds(&delete)) {
                        follow(key, trail, None, 0);
                    }
                }
                _ => {}
            }
        }
    }

    apply_trails(trails, &revoked, keys, report);
    Ok(())
}

/// Takes the newer writes into `keys`, and lists the doubtful ones. `revoked` has, for each lease that is gone, whether its
/// revocation may have been denied.
fn apply_trails(
    trails: BTreeMap<Bytes, Trail>,
    revoked: &BTreeMap<i64, bool>,
    keys: &mut Keys<'_>,
    report: &mut Report,
) {
    for (key, trail) in trails {
        if let Some(Write { index, value, lease }) = trail.newer {
            let revision = mvcc::Revision::new(i64::MAX, index as i64);
            keys.newest.insert(
                key.clone(),
                Version {
                    revision,
                    value,
                    lease,
                    place: Place::Log(index),
                    integrity: Integrity::Verified,
                    doubt: None,
                },
            );
            report.add(&key, if value.is_some() { Finding::FromLog } else { Finding::DeletedByLog });
        }

        match keys.newest.get_mut(&key).filter(|version| version.value.is_some()) {
            Some(_) if trail.is_doubtful => report.add(&key, Finding::Outdated),
            None if trail.is_doubtful => report.add(&key, Finding::Missing),
            Some(version) if revoked.get(&version.lease) == Some(&true) => {
                report.add(&key, Finding::Outdated)
            }
            Some(version) if revoked.contains_key(&version.lease) => {
                version.value = None;
                report.add(&key, Finding::DeletedByLog);
            }
            _ => {}
        }
    }
}

/// Drops the deleted keys. Lists the values that the log should have but does not, and those that nothing confirms.
pub fn confirm(evidence: &Evidence, keys: &mut Keys<'_>, report: &mut Report) {
    for (key, revision) in &keys.spoiled {
        match keys.newest.get(key) {
            Some(version) if version.revision >= *revision => {}
            Some(Version { value: Some(_), .. }) => report.add(key, Finding::Outdated),
            _ => report.add(key, Finding::Missing),
        }
    }
    keys.newest.retain(|_, version| version.value.is_some());

    let mut logged = HashSet::new();
    let mut rewritten = HashSet::new();
    for (operation, _) in
        requests::after(&evidence.log, last_gap(evidence)).flat_map(|(_, request)| operations(request))
    {
        match operation {
            Request::RequestPut(put) if put.ignore_value => _ = rewritten.insert(put.key),
            Request::RequestPut(put) => _ = logged.insert(hash(&put.key, &put.value)),
            _ => {}
        }
    }
    let is_logged = |version: &Version<'_>| version.value.is_some_and(|value| logged.contains(&value));
    let mut versions =
        Vec::from_iter(keys.newest.iter().filter(|(_, version)| !matches!(version.place, Place::Log(_))));
    versions.sort_by_key(|(_, version)| Reverse(version.revision));

    // Entries have no revisions. The log reaches back as far as it has most of the values.
    let mut balance = 0_i64;
    let mut best = 0;
    let mut covered = 0;
    for (at, (_, version)) in versions.iter().enumerate() {
        balance += if is_logged(version) { 1 } else { -1 };
        if balance > best {
            best = balance;
            covered = at;
        }
    }

    for (at, (key, version)) in versions.into_iter().enumerate() {
        if !is_logged(version) {
            let is_unchecked = version.integrity != Integrity::Verified;
            report.unchecked_values += usize::from(is_unchecked);
            let is_damaged = is_unchecked && at < covered && !rewritten.contains(key);
            let doubt = if is_damaged { Some(Finding::MayBeDamaged) } else { version.doubt };
            if let Some(doubt) = doubt {
                report.add(key, doubt);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_transaction_does_not_let_an_older_put_overrule_the_record() {
        let revision = mvcc::Revision::new(3, 0);
        let stored = Version {
            revision,
            value: Some(3),
            lease: 0,
            place: Place::Log(3),
            integrity: Integrity::Verified,
            doubt: None,
        };
        let mut trail = Trail::default();
        for (index, condition) in
            (1..).zip([Condition::Always, Condition::Revision(99), Condition::Revision(2)])
        {
            trail.follow(Write { index, value: Some(index), lease: 0 }, condition, Some(&stored), true);
        }
        assert!(trail.newer.is_none() && !trail.is_doubtful);
    }
}
