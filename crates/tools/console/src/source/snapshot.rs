//! A snapshot file as the source of a console. The file is opened read-only.
use std::collections::BTreeMap;
use std::path::Path;

use backend::{Bucket, ReadTx, schema};
use bulk::SnapshotFile;
use bytes::Bytes;
use mvcc::RecordKey;
use prost::Message;
use proto::authpb::{Role, User};
use proto::etcdserverpb::LeaseTimeToLiveResponse;
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use store::Member;

use super::Access;
use crate::problem::{Problem, Result};

/// An open snapshot, or the database of a stopped member.
pub struct Snapshot {
    pub(crate) file: SnapshotFile,
    pub(super) leases: BTreeMap<i64, LeaseTimeToLiveResponse>,
}

impl Snapshot {
    /// Reads the whole file, and builds the index of its keys. `path` may also be a data directory.
    ///
    /// # Errors
    /// The file is missing, in use, damaged or no snapshot. The text says what to do.
    pub async fn open(path: &Path) -> std::result::Result<Snapshot, String> {
        let file = SnapshotFile::open(path).await.map_err(|error| error.to_string())?;
        let leases =
            leases(&file.tx).map_err(|Problem { problem, advice, .. }| format!("{problem} {advice}"))?;
        Ok(Snapshot { file, leases })
    }

    pub(super) async fn deletions(&self, key: Bytes) -> Result<Vec<i64>> {
        let tx = self.file.tx.clone();
        blocking(move || {
            let mut revisions = Vec::new();
            tx.scan(Bucket::Key, &[], None, |scanned| -> Result<()> {
                let (record, stored) = scanned?;
                if let Some(RecordKey { revision, tombstone: true }) = RecordKey::from_bytes(record)
                    && KeyValue::decode(stored.value()?)?.key == key
                {
                    revisions.push(revision.main);
                }
                Ok(())
            })?;
            Ok(revisions)
        })
        .await
    }

    pub(super) fn access(&self) -> Result<Access> {
        let text = |name: &[u8]| String::from_utf8_lossy(name).into_owned();
        Ok(Access {
            is_enabled: self
                .file
                .tx
                .get(Bucket::Auth, schema::auth::ENABLED)?
                .is_some_and(|value| value[..] == [1]),
            is_partial: false,
            users: records(&self.file.tx, Bucket::AuthUsers, |name, user| {
                Ok((text(name), User::decode(user)?.roles))
            })?,
            roles: records(&self.file.tx, Bucket::AuthRoles, |name, role| {
                Ok((text(name), Role::decode(role)?.key_permission))
            })?,
        })
    }

    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        records(&self.file.tx, Bucket::Members, |_, member| {
            serde_json::from_slice(member).map_err(Problem::damaged)
        })
    }
}

pub(crate) async fn blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(read).await.map_err(Problem::damaged)?
}

fn records<T>(tx: &ReadTx, bucket: Bucket, decode: impl Fn(&[u8], &[u8]) -> Result<T>) -> Result<Vec<T>> {
    let mut all = Vec::new();
    tx.for_each(bucket, &[], None, |key, value| decode(key, value).map(|record| all.push(record)))?;
    Ok(all)
}

/// Returns the leases with their keys, and with the time that they would have left after a restore.
fn leases(tx: &ReadTx) -> Result<BTreeMap<i64, LeaseTimeToLiveResponse>> {
    let mut leases = BTreeMap::from_iter(records(tx, Bucket::Lease, |_, record| {
        let Lease { id, ttl: granted_ttl, remaining_ttl } = Lease::decode(record)?;
        let ttl = if remaining_ttl > 0 { remaining_ttl } else { granted_ttl };
        Ok((id, LeaseTimeToLiveResponse { header: None, id, ttl, granted_ttl, keys: Vec::new() }))
    })?);

    // Records are in the order of their revisions, and tombstones have no lease.
    let mut attached: BTreeMap<Bytes, i64> = BTreeMap::new();
    tx.scan(Bucket::Key, &[], None, |scanned| -> Result<()> {
        // A damaged value must not keep the other keys from being shown.
        match KeyValue::decode(scanned?.1.unchecked_value())? {
            KeyValue { key, lease: 0, .. } => attached.remove(&key),
            KeyValue { key, lease, .. } => attached.insert(key, lease),
        };
        Ok(())
    })?;

    for (key, id) in attached {
        leases.entry(id).and_modify(|lease| lease.keys.push(key));
    }
    Ok(leases)
}
