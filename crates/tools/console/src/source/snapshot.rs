//! A snapshot file as the source of a console. The file is opened read-only.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use backend::{Bucket, ReadTx, Reader, schema};
use bytes::Bytes;
use disk::OsDisk;
use mvcc::{KvReader, RecordKey};
use prost::Message;
use proto::authpb::{Role, User};
use proto::etcdserverpb::{LeaseTimeToLiveResponse, RangeRequest, RangeResponse};
use proto::leasepb::Lease;
use proto::mvccpb::KeyValue;
use store::Member;

use super::Access;
use crate::problem::{Problem, Result};

/// An open snapshot, or the database of a stopped member.
pub struct Snapshot {
    pub(crate) path: PathBuf,
    /// Whether the checksum at the end of the file is right. The database of a member has none.
    pub(crate) is_intact: Option<bool>,
    pub(crate) tx: ReadTx,
    pub(crate) kv: KvReader,
    pub(super) leases: BTreeMap<i64, LeaseTimeToLiveResponse>,
}

impl Snapshot {
    /// Reads the whole file, and builds the index of its keys. `path` may also be a data directory.
    ///
    /// # Errors
    /// The file is missing, in use, damaged or no snapshot. The text says what to do.
    pub fn open(path: &Path) -> std::result::Result<Snapshot, String> {
        const EXPECTED: &str = "--snapshot needs an uncompressed file from `etcdctl snapshot save` or `etcdutl backup export`, \
                                or the data directory of a stopped member";
        let path = if path.is_dir() { restore::snap_dir(path).join("db") } else { path.to_owned() };
        let explain = |error: restore::Error| format!("{error}\n{EXPECTED}");
        let file = restore::source::Source::open(&OsDisk, &path).map_err(explain)?;
        let reader = Reader::open_checked(&OsDisk, &path)
            .map_err(|error| explain(restore::Error::database(&path, error)))?;
        let hash = file.has_hash.then(|| file.read(|_| Ok(()))).transpose().map_err(explain)?;
        let is_intact = hash.map(|hash| file.check(hash).is_ok());
        Snapshot::load(path, is_intact, reader)
            .map_err(|Problem { problem, advice, .. }| format!("{problem} {advice}"))
    }

    fn load(path: PathBuf, is_intact: Option<bool>, reader: Reader) -> Result<Snapshot> {
        let tx = reader.read();
        Ok(Snapshot { path, is_intact, kv: KvReader::open(reader)?, leases: leases(&tx)?, tx })
    }

    pub(super) async fn range(&self, request: &RangeRequest) -> Result<RangeResponse> {
        let (kv, query) = (self.kv.clone(), store::range::query(request));
        blocking(move || Ok(store::range::response(kv.range(&query)?)?)).await
    }

    pub(super) async fn deletions(&self, key: Bytes) -> Result<Vec<i64>> {
        let tx = self.tx.clone();
        blocking(move || {
            let mut revisions = Vec::new();
            tx.for_each(Bucket::Key, &[], None, |record, value| -> Result<()> {
                if let Some(RecordKey { revision, tombstone: true }) = RecordKey::from_bytes(record)
                    && KeyValue::decode(value)?.key == key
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
                .tx
                .get(Bucket::Auth, schema::auth::ENABLED)?
                .is_some_and(|value| value[..] == [1]),
            is_partial: false,
            users: records(&self.tx, Bucket::AuthUsers, |name, user| {
                Ok((text(name), User::decode(user)?.roles))
            })?,
            roles: records(&self.tx, Bucket::AuthRoles, |name, role| {
                Ok((text(name), Role::decode(role)?.key_permission))
            })?,
        })
    }

    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        records(&self.tx, Bucket::Members, |_, member| {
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
    tx.for_each(Bucket::Key, &[], None, |_, record| -> Result<()> {
        match KeyValue::decode(record)? {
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
