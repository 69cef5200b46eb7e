//! Pieces together all but the keys: leases, users, roles and the version of the cluster.
use std::sync::Arc;

use backend::Bucket;
use backend::schema::auth;
use bytes::Bytes;
use disk::MemDisk;
use prost::Message;
use proto::etcdserverpb::InternalRaftRequest;
use store::Store;

use crate::replay::{self, Replayed};
use crate::{Evidence, Report, Result};

pub const BUCKETS: [Bucket; 5] =
    [Bucket::Lease, Bucket::Cluster, Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles];

type Table = (Bucket, Vec<(Bytes, Bytes)>);

fn load(tables: &[Table]) -> Result<Store> {
    let mut backend = replay::open(Arc::new(MemDisk::new(0)), "/db".as_ref())?;
    for (bucket, records) in tables {
        records.iter().for_each(|(key, value)| backend.put(*bucket, key.clone(), value.clone()));
    }
    backend.commit()?;
    replay::open_store(backend)
}

/// Returns a store without keys. `current` has all entries.
pub fn gather(evidence: &Evidence, current: Option<&Replayed>, report: &mut Report) -> Result<Store> {
    if let Some(current) = current {
        let store = load(&BUCKETS.map(|bucket| (bucket, current.tree.table(bucket).0)))?;
        let state = store.reader().auth();
        let disables = |entry: raft::Entry| {
            InternalRaftRequest::decode(entry.data).is_ok_and(|request| request.auth_disable.is_some())
        };
        // The switch is one bit without a checksum.
        if state.enabled
            || !state.users.contains_key("root")
            || evidence.input.drops_lost_auth
            || evidence.log.entries_after(0).any(disables)
        {
            return Ok(store);
        }
        report.doubts.push(
            "Authentication is turned on, because there is a user root. If it was off, add --without-auth."
                .into(),
        );
        return with_auth(store, true);
    }
    // Each table comes from the newest tree that has all of it.
    let [leases, cluster, switch, users, roles] = BUCKETS.map(|bucket| {
        let found = evidence.trees.iter().find_map(|tree| {
            let (records, is_whole) = tree.table(bucket);
            let is_named = bucket != Bucket::Auth
                || records.iter().all(|(key, _)| [auth::ENABLED, auth::REVISION].contains(&&key[..]));
            Some(((bucket, records), Some(tree)))
                .filter(|(table, _)| is_whole && is_named && load(std::slice::from_ref(table)).is_ok())
        });
        found.unwrap_or(((bucket, Vec::new()), None))
    });
    let index = |tree: Option<&crate::evidence::Tree>| tree.map_or(0, |tree| tree.index);
    let auth_index = [switch.1, users.1, roles.1].map(index).into_iter().min().unwrap_or(0);
    let mut store = load(&[leases.0, cluster.0, switch.0, users.0, roles.0])?;
    // Each request shows how often users or roles had changed before it.
    let mut seen_revision = None;
    for entry in evidence.log.entries_after(0).filter(|entry| !entry.changes_members()) {
        let request = InternalRaftRequest::decode(entry.data.clone()).unwrap_or_default();
        let is_of_lease = request.lease_grant.is_some() || request.lease_revoke.is_some();
        if request.put.is_some()
            || request.txn.is_some()
            || request.delete_range.is_some()
            || request.compaction.is_some()
            || request.alarm.is_some()
        {
            seen_revision = seen_revision
                .max(request.header.map(|header| header.auth_revision & !store::auth::NEVER_OLD));
        } else if is_of_lease || entry.index.0 > auth_index || request.cluster_version_set.is_some() {
            store.apply(store::Entry { index: entry.index.0, term: entry.term.0, data: &entry.data }, |_| {
                false
            });
        }
    }
    let state = store.reader().auth();
    let has_all_changes = match evidence.input.wal_dir {
        Some(_) => {
            !evidence.log.has_damaged_end
                && evidence.log.last().0.0 >= evidence.last_index()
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
