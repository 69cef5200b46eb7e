//! Copies a whole tree, and applies the entries that follow it without a gap.
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use backend::bolt::raw::{Integrity, RawFile, Record};
use backend::schema::meta;
use backend::{Backend, Bucket};
use bytes::Bytes;
use disk::{Disk, Open};
use mvcc::{RecordKey, Revision};
use proto::etcdserverpb::RangeRequest;
use store::{Store, Version};

use crate::evidence::Tree;
use crate::lost::LostValues;
use crate::repairs::Repairs;
use crate::{Evidence, Result, keys};

/// Size of the changes after which they are committed.
const BUFFER_BYTES: usize = 16 << 20;

pub const UNSTABLE: &str =
    "two reads of the database differ; copy the files to another disk, and use the copy";

/// The state after a replay.
pub struct Replayed {
    pub tree: Tree,
    pub index: u64,
    pub revision: i64,
    pub keys: usize,
    /// Whether authentication is off, but has its user root.
    pub is_auth_prepared: bool,
    /// Whether a checksum covers the switch of authentication.
    pub is_auth_verified: bool,
    /// Whether all has come from the log, or from a file with a hash. The checksums of nodes do not reveal a stale page.
    pub is_proven: bool,
    /// The keys that are left out, because their current value is damaged.
    pub lost_keys: Vec<Bytes>,
    unverified: BTreeMap<Revision, Integrity>,
}

impl Replayed {
    /// Returns the integrity that a record of the result had in its source. Its new checksum says nothing about that.
    pub fn integrity_of(&self, record: &Record<'_>) -> Integrity {
        if record.integrity.is_damaged() {
            return record.integrity;
        }
        let original = RecordKey::from_bytes(record.key).and_then(|key| self.unverified.get(&key.revision));
        original.copied().unwrap_or(Integrity::Verified)
    }
}

/// What the copy of a tree no longer shows.
#[derive(Default)]
struct Copied {
    /// The records of the bucket `key` that had no checksum.
    unverified: BTreeMap<Revision, Integrity>,
    has_unverified_auth: bool,
    lost: LostValues,
}

impl Copied {
    fn add(&mut self, backend: &mut Backend, bucket: Bucket, record: &Record<'_>) -> Result<()> {
        match record.integrity {
            Integrity::Verified => {}
            Integrity::Unchecked | Integrity::Suspect if bucket == Bucket::Key => {
                let integrity =
                    if keys::is_suspect(record) { Integrity::Suspect } else { Integrity::Unchecked };
                self.unverified
                    .extend(RecordKey::from_bytes(record.key).map(|key| (key.revision, integrity)));
            }
            Integrity::Unchecked | Integrity::Suspect => self.has_unverified_auth |= bucket == Bucket::Auth,
            Integrity::DamagedValue => return put(backend, bucket, record.key, &self.lost.add(record)?),
            Integrity::Damaged => return Err(UNSTABLE.into()),
        }
        put(backend, bucket, record.key, record.value)
    }
}

pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<Backend> {
    let options = backend::Options {
        unsafe_no_sync: true,
        map_min_bytes: 0,
        growth_bytes: 1 << 20,
        ..backend::Options::default()
    };
    Ok(Backend::open(disk, path, options)?)
}

pub fn open_store(backend: Backend) -> Result<Store> {
    Ok(replica::replay::open(backend)?)
}

pub fn put(backend: &mut Backend, bucket: Bucket, key: &[u8], value: &[u8]) -> Result<()> {
    backend.put(bucket, key.to_vec().into(), value.to_vec().into());
    if backend.pending_bytes() >= BUFFER_BYTES {
        backend.commit()?;
    }
    Ok(())
}

/// Adds what Go etcd expects in any database, removes the alarms of the old members, and commits.
pub fn finish(backend: &mut Backend, version: Option<Version>) -> Result<()> {
    for record in backend.range(Bucket::Alarm, b"", None) {
        backend.delete(Bucket::Alarm, &record?.0);
    }
    put(backend, Bucket::Meta, meta::CONF_STATE, &store::ConfState::default().to_json())?;
    if let Some(version) = version.filter(|version| *version > Version::V3_5) {
        put(backend, Bucket::Meta, meta::STORAGE_VERSION, version.to_string().as_bytes())?;
    }
    Ok(backend.commit()?)
}

/// Copies `tree` to `out`, and applies the log. Returns `None` if the tree turns out to be damaged, or not to be the
/// start of this log.
pub fn run(evidence: &Evidence, tree: Option<&Tree>, out: &Path) -> Result<Option<Replayed>> {
    let disk = &evidence.input.disk;
    let progress = evidence.input.progress;
    let repairs = tree.map(|tree| Repairs::of_tree(evidence, tree)).unwrap_or_default();
    if tree.is_some_and(|tree| !is_whole(tree, &repairs, progress("checking a tree", tree.file.size_bytes())))
    {
        return Ok(None);
    }

    disk.open(out, Open::truncate(0o600))?;
    let mut backend = open(disk.clone(), out)?;
    let copied = match tree {
        Some(tree) => {
            copy(tree, &repairs, &mut backend, progress("copying the tree", tree.file.size_bytes()))?
        }
        None => Copied::default(),
    };
    backend.commit()?;

    let _progress = progress("applying the log", 0);
    let Ok(mut store) = open_store(backend) else { return Ok(None) };
    // An older tree, or none, lacks the later choices.
    if let Some(emulation) = evidence.trees.iter().find_map(|tree| tree.emulation.clone()) {
        store.set_emulation(emulation);
    }

    let mut index = store.consistent_index();
    for entry in evidence.log.entries_after(index) {
        if entry.index.0 != index + 1 || copied.lost.are_needed_by(&entry, &store)? {
            break;
        }
        match replica::replay::apply(&mut store, &entry) {
            Ok(_) => index += 1,
            Err(replica::replay::Error::Entry(..)) => break,
            Err(error) => return Err(error.into()),
        }
    }
    replica::replay::finish(&mut store)?;

    let lost_keys = copied.lost.current(&store)?;
    let keys = count_keys(&store)? - lost_keys.len();
    let auth = store.reader().auth();
    let is_auth_prepared = !auth.enabled && auth.users.contains_key("root");
    let revision = store.revision();
    let version = store.members().cluster_version;
    let mut backend = store.into_backend();
    finish(&mut backend, version)?;
    copied.lost.remove(&mut backend, revision)?;

    let file = Arc::new(RawFile::new(disk.open(out, Open::read())?));
    let is_proven = tree.is_none_or(|tree| tree.is_proven);
    let result = Tree::new(&file, file.stored_roots().swap_remove(0), false);
    let other = evidence.trees.first().filter(|newest| is_proven && !newest.is_proven);
    Ok(other.is_none_or(|other| has_same_history(other, &backend)).then_some(Replayed {
        tree: result,
        index,
        revision,
        keys,
        is_auth_prepared,
        is_auth_verified: !copied.has_unverified_auth
            && tree.is_none_or(|tree| tree.root.is_verified(Bucket::Auth)),
        is_proven: is_proven && repairs.is_empty(),
        lost_keys,
        unverified: copied.unverified,
    }))
}

/// Copies all buckets of a whole tree to `backend`.
fn copy(tree: &Tree, repairs: &Repairs, backend: &mut Backend, advance: Box<dyn Fn(u64)>) -> Result<Copied> {
    let mut copied = Copied::default();
    let mut written = Ok(());
    for bucket in Bucket::ALL {
        let holes = repairs.walk(tree, bucket, &mut |record| {
            advance(record.value.len() as u64);
            if written.is_ok() {
                written = copied.add(backend, bucket, &record);
            }
        });
        if !holes.is_empty() {
            return Err(UNSTABLE.into());
        }
    }
    written.map(|()| copied)
}

/// Returns whether the tree lacks nothing but clients' values.
fn is_whole(tree: &Tree, repairs: &Repairs, advance: Box<dyn Fn(u64)>) -> bool {
    let mut is_valid = true;
    Bucket::ALL.into_iter().all(|bucket| {
        let holes = repairs.walk(tree, bucket, &mut |record| {
            advance(record.value.len() as u64);
            is_valid &= record.key.len() <= backend::bolt::KEY_BYTES_MAX;
            is_valid &= match bucket {
                Bucket::Key => keys::decode(&record).is_some(),
                _ => !record.integrity.is_damaged(),
            };
        });
        holes.is_empty() && is_valid
    })
}

/// Returns whether most revisions that both have are equal. Damage changes few of them, but a replay from the wrong
/// tree changes all.
fn has_same_history(tree: &Tree, result: &Backend) -> bool {
    let mut balance = 0_i64;
    tree.file.walk(&tree.root, Bucket::Key, &mut |record| {
        if !record.integrity.is_damaged()
            && let Ok(Some(value)) = result.get(Bucket::Key, record.key)
        {
            balance += if value == record.value { 1 } else { -1 };
        }
    });
    balance >= 0
}

pub fn count_keys(store: &Store) -> Result<usize> {
    let all = RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        count_only: true,
        ..RangeRequest::default()
    };
    Ok(store.reader().kv().range(&store::range::query(&all))?.count as usize)
}
