//! Pieces together all but the keys: leases, users, roles and the version of the cluster.
use std::collections::BTreeSet;
use std::sync::Arc;

use backend::Bucket;
use backend::schema::auth;
use bytes::Bytes;
use disk::MemDisk;
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmMember, InternalRaftRequest};
use store::Store;

use crate::evidence::Tree;
use crate::replay::{self, Replayed};
use crate::{Evidence, Report, Result, requests};

pub const BUCKETS: [Bucket; 5] =
    [Bucket::Lease, Bucket::Cluster, Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles];

type Table = (Bucket, Vec<(Bytes, Bytes)>);

fn load(tables: &[Table]) -> Result<Store> {
    let mut backend = replay::open(Arc::new(MemDisk::new(0)), "/db".as_ref())?;
    for (bucket, records) in tables {
        for (key, value) in records {
            backend.put(*bucket, key.clone(), value.clone());
        }
    }
    backend.commit()?;
    replay::open_store(backend)
}

/// Returns whether two trees have the same users, roles and leases. The remaining time of a lease may differ.
pub fn are_equal(one: &Tree, other: &Tree) -> bool {
    let leases = |tree: &Tree| Vec::from_iter(tree.records(Bucket::Lease).into_iter().map(|(id, _)| id));
    let auth = |tree: &Tree| [Bucket::AuthUsers, Bucket::AuthRoles].map(|bucket| tree.records(bucket));
    leases(one) == leases(other) && auth(one) == auth(other)
}

/// Lets the store decide whether users and alarms have permitted a request, as far back as those are known.
pub struct Gate {
    store: Store,
    /// The last entry that may have changed them.
    settled_index: u64,
}

impl Gate {
    pub fn new(evidence: &Evidence, tables: &Store) -> Result<Gate> {
        // Each member raises and clears its own alarms.
        let stored = evidence.trees.first().into_iter().flat_map(|tree| tree.records(Bucket::Alarm));
        let stored = stored.map(|(key, _)| AlarmMember::decode(key).unwrap_or_default());
        let mut alarms = BTreeSet::from_iter(stored.map(|alarm| (alarm.member_id, alarm.alarm)));

        let mut settled_index = 0;
        for (entry, request) in requests::after(&evidence.log, 0) {
            let action =
                request.alarm.map(|alarm| alarm.action()).filter(|action| *action != AlarmAction::Get);
            match (request.alarm.map(|alarm| (alarm.member_id, alarm.alarm)), action) {
                (Some(alarm), Some(AlarmAction::Activate)) => _ = alarms.insert(alarm),
                (Some(alarm), Some(AlarmAction::Deactivate)) => _ = alarms.remove(&alarm),
                _ => {}
            }
            let grants =
                request.auth_user_grant_role.is_some() || request.auth_role_grant_permission.is_some();
            let changes_admission = action.is_some()
                || request.auth_disable.is_some()
                || (grants && tables.reader().is_auth_enabled());
            if changes_admission {
                settled_index = entry.index.0;
            }
        }

        if !tables.reader().auth().users.is_empty() {
            settled_index =
                evidence.log.gaps_after(settled_index).last().map_or(settled_index, |gap| *gap.end());
        }

        let copy = |bucket| (bucket, tables.backend().range(bucket, b"", None).flatten().collect());
        Ok(Gate {
            store: load(&BUCKETS.map(copy))?,
            settled_index: if alarms.is_empty() { settled_index } else { u64::MAX },
        })
    }

    /// Returns false if the request was refused, or may have been.
    pub fn admits(&mut self, entry: &raft::Entry) -> bool {
        let input = store::Entry { index: entry.index.0, term: entry.term.0, data: &entry.data };
        input.index > self.settled_index && self.store.apply(input, |_| false).result.is_ok()
    }
}

/// Returns a store with all tables but the keys. `current` is a replay that has all entries.
pub fn gather(evidence: &Evidence, current: Option<&Replayed>, report: &mut Report) -> Result<Store> {
    match current {
        Some(current) => take_from_replay(evidence, current, report),
        None => piece_together(evidence, report),
    }
}

fn take_from_replay(evidence: &Evidence, current: &Replayed, report: &mut Report) -> Result<Store> {
    let store = load(&BUCKETS.map(|bucket| (bucket, current.tree.records(bucket))))?;
    let state = store.reader().auth();
    let disables = |entry: raft::Entry| {
        InternalRaftRequest::decode(entry.data).is_ok_and(|request| request.auth_disable.is_some())
    };

    // In the files of Go etcd, the switch is one bit without a checksum.
    let may_be_flipped = !state.enabled && !current.is_auth_verified && state.users.contains_key("root");
    if !may_be_flipped || evidence.input.drops_lost_auth || evidence.log.entries_after(0).any(disables) {
        return Ok(store);
    }

    report.doubts.push(
        "Authentication is turned on, because there is a user root. If it was off, add --without-auth."
            .into(),
    );
    with_auth(store, true)
}

/// Takes the tables from the trees, and applies the entries that change them.
fn piece_together(evidence: &Evidence, report: &mut Report) -> Result<Store> {
    // Each table comes from the newest tree that has all of it.
    let [leases, cluster, switch, users, roles] = BUCKETS.map(|bucket| {
        let found = evidence.trees.iter().find_map(|tree| {
            let (records, is_whole) = tree.table(bucket);
            let is_named = bucket != Bucket::Auth
                || records.iter().all(|(key, _)| [auth::ENABLED, auth::REVISION].contains(&&key[..]));
            Some(((bucket, records), Some(tree)))
                .filter(|(table, _)| is_whole && is_named && load(std::slice::from_ref(table)).is_ok())
        });
        // Leases are independent of each other, so a part of them is better than none.
        let part = || {
            let table = (bucket, evidence.trees.first().filter(|_| bucket == Bucket::Lease)?.records(bucket));
            load(std::slice::from_ref(&table)).is_ok().then_some((table, None))
        };
        found.or_else(part).unwrap_or(((bucket, Vec::new()), None))
    });

    let index = |tree: Option<&Tree>| tree.map_or(0, |tree| tree.index);
    let auth_index = [switch.1, users.1, roles.1].map(index).into_iter().min().unwrap_or(0);
    let mut store = load(&[leases.0, cluster.0, switch.0, users.0, roles.0])?;

    // Each request shows how often users or roles had changed before it.
    let mut seen_revision = None;
    for entry in evidence.log.entries_after(0).filter(|entry| !entry.changes_members()) {
        let request = InternalRaftRequest::decode(entry.data.clone()).unwrap_or_default();
        // The right to revoke a lease depends on its keys, which this store lacks. A lease that stays expires anyway.
        let user = request.header.as_ref().map_or("", |header| &header.username);
        if request.lease_revoke.is_some() && store.reader().is_auth_enabled() && user != "root" {
            continue;
        }
        let is_of_lease = request.lease_grant.is_some() || request.lease_revoke.is_some();
        let known_index = if is_of_lease { index(leases.1) } else { auth_index };
        let is_of_keys = request.put.is_some()
            || request.txn.is_some()
            || request.delete_range.is_some()
            || request.compaction.is_some();
        if is_of_keys || request.alarm.is_some() {
            seen_revision = seen_revision
                .max(request.header.map(|header| header.auth_revision & !store::auth::NEVER_OLD));
        } else if entry.index.0 > known_index || request.cluster_version_set.is_some() {
            // An entry that cannot be applied changes nothing.
            let _ = replica::replay::apply(&mut store, &entry);
        }
    }

    let state = store.reader().auth();
    let has_all_changes = match evidence.input.wal_dir {
        Some(_) => {
            !evidence.log.has_damaged_end
                && evidence.last_log_index() >= evidence.last_index()
                && evidence.log.gaps_after(auth_index).is_empty()
                && (auth_index > 0 || !evidence.log.is_restored)
        }
        None => switch.1.is_some_and(|tree| tree.root.is_newest),
    };
    let was_never_used = state.users.is_empty()
        && (switch.1.is_some() || !evidence.log.has_damaged_end)
        && state.revision <= 1
        && seen_revision.map_or(switch.1.is_some_and(|tree| tree.root.is_newest), |seen| seen <= 1);
    if !state.enabled && (has_all_changes || was_never_used) {
        return Ok(store);
    }

    let has_root = state.users.get("root").is_some_and(|user| user.is_root());
    if !has_root && !evidence.input.drops_lost_auth {
        return Err("authentication may have been enabled, but the user root is lost; add an older --snapshot, or accept a \
                    cluster without authentication with --without-auth".into());
    }
    if !has_root || !has_all_changes {
        report.doubts.push(format!(
            "Changes of users and roles may be missing. Authentication is {}.",
            if has_root { "on" } else { "OFF" }
        ));
    }
    with_auth(store, has_root)
}

fn with_auth(mut store: Store, is_enabled: bool) -> Result<Store> {
    store.commit()?;
    let mut backend = store.into_backend();
    backend.put(Bucket::Auth, auth::ENABLED.into(), vec![is_enabled.into()].into());
    replay::open_store(backend)
}
