//! Finds the newest record of each key, in the best tree and on all other pages.
//!
//! Each record that was ever written is true history. The danger is a lost tombstone, which revives its key.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use backend::Bucket;
use backend::bolt::wreck::{Hole, Record, Wreck};
use bytes::Bytes;
use kubernetes::Decoded;
use mvcc::{RecordKey, Revision};
use prost::Message;
use proto::mvccpb::KeyValue;
use store::Store;

use crate::replay::Replayed;
use crate::{Evidence, Finding, Report};

/// Higher numbers are damage, and leave no room to raise the revision.
pub const REVISION_MAX: i64 = 1 << 60;

/// Where a value is.
#[derive(Clone)]
pub enum Place<'a> {
    Leaf(&'a Wreck, u64),
    /// The record itself, from an inline bucket.
    Inline(Vec<u8>),
    /// The index of the entry that puts it.
    Log(u64),
}

/// One version of a key.
#[derive(Clone)]
pub struct Version<'a> {
    pub revision: Revision,
    /// The [`hash`] of the value, or `None` for a tombstone.
    pub value: Option<u64>,
    pub lease: i64,
    pub place: Place<'a>,
    /// What is reported unless the log confirms the value.
    pub doubt: Option<Finding>,
}

#[derive(Default)]
pub struct Keys<'a> {
    pub newest: BTreeMap<Bytes, Version<'a>>,
    /// The keys with a newer record that is no use.
    pub spoiled: BTreeMap<Bytes, Revision>,
    /// The entry up to which the keys come from a whole tree and a replay, or 0.
    pub whole_index: u64,
}

pub fn hash(key: &[u8], value: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((key, value))
}

/// Returns the contents of a record of the bucket `key`, if they agree with each other.
pub fn decode(record: &Record<'_>) -> Option<(RecordKey, KeyValue)> {
    let key = RecordKey::from_bytes(record.key)
        .filter(|key| (1..REVISION_MAX).contains(&key.revision.main) && key.revision.sub >= 0)?;
    let kv = KeyValue::decode(record.value).ok().filter(|kv| kv.encoded_len() == record.value.len())?;
    let is_valid = match key.tombstone {
        true => kv.version == 0 && !kv.key.is_empty(),
        // A restore raises the revision with an empty record.
        false => {
            record.value.is_empty()
                || kv.mod_revision == key.revision.main
                    && (1..=kv.mod_revision).contains(&kv.create_revision)
                    && (1..REVISION_MAX).contains(&kv.version)
        }
    };
    is_valid.then_some((key, kv))
}

/// Returns whether a part of the record seems lost. Objects of Kubernetes end with a zero, which can begin an empty sector.
pub fn is_suspect(record: &Record<'_>) -> bool {
    const OBJECT_END: &[u8] = b"\x1a\0\x22\0";
    let has_blank = || record.value.chunks_exact(256).any(|part| part.iter().all(|byte| *byte == part[0]));
    record.is_suspect && (!record.value.ends_with(OBJECT_END) || has_blank())
}

/// Returns whether a value would break the lists of its kind in Kubernetes.
fn is_unreadable(kv: &KeyValue) -> bool {
    let is_object = kubernetes::may_be_object(&kv.value) && kv.key.starts_with(b"/registry/");
    is_object && matches!(kubernetes::decode(&kv.value), Decoded::Damaged(_) | Decoded::Plain(_))
}

impl<'a> Keys<'a> {
    pub fn gather(
        evidence: &'a Evidence,
        replayed: Option<&'a Replayed>,
        is_current: bool,
        report: &mut Report,
    ) -> Keys<'a> {
        let newest =
            evidence.trees.first().filter(|tree| replayed.is_none_or(|replayed| replayed.index < tree.index));
        let whole_index = replayed.filter(|_| newest.is_none()).map_or(0, |replayed| replayed.index);
        let (mut keys, mut holes) = (Keys { whole_index, ..Keys::default() }, vec![Hole::default()]);
        let (mut seen, tree) = (BTreeSet::new(), newest.or(replayed.map(|replayed| &replayed.tree)));
        if let Some(tree) = tree {
            let (advance, mut spoiled) =
                ((evidence.input.progress)("reading the keys", tree.file.size_bytes()), Vec::new());
            holes = tree.file.walk(&tree.root, Bucket::Key, &mut |mut record| {
                advance(record.value.len() as u64);
                if let Some(replayed) = replayed.filter(|_| newest.is_none()) {
                    record.is_suspect = replayed.suspects.contains(record.key);
                }
                match keys.add(&tree.file, &record, None) {
                    Some(revision) if !record.is_suspect => _ = seen.insert(revision),
                    Some(_) => {}
                    None => spoiled.push((record.key.to_vec(), Some([record.key, b"\0"].concat()))),
                }
            });
            holes.append(&mut spoiled);
            holes.extend(tree.is_cut.then(Hole::default));
            holes.sort();
        }
        if is_current {
            for (key, version) in &keys.newest {
                if version.value.is_some() && evidence.traces.has_later(key, version.revision) {
                    report.add(key, Finding::Outdated);
                }
            }
            return keys;
        }
        let compacted =
            evidence.trees.iter().chain(tree).map(|tree| tree.compacted).max().unwrap_or(REVISION_MAX);
        holes.extend(
            seen.last().filter(|last| last.main < compacted).map(|last| (last.to_bytes().to_vec(), None)),
        );
        let is_in_hole = |key: &[u8]| {
            holes.iter().any(|(from, to)| **from <= *key && to.as_deref().is_none_or(|to| key < to))
        };
        for file in replayed.map(|replayed| &replayed.tree.file).into_iter().chain(&evidence.files) {
            let mut add = |record: Record<'_>| {
                let Some(key) = RecordKey::from_bytes(record.key).filter(|key| !seen.contains(&key.revision))
                else {
                    return;
                };
                // Any other record that the tree lacks was compacted, because its key has changed again.
                if key.tombstone || key.revision.main > compacted || is_in_hole(record.key) {
                    let doubt = (key.revision.main <= compacted).then_some(Finding::MayBeDeleted);
                    seen.extend(keys.add(file, &record, doubt).filter(|_| !record.is_suspect));
                }
            };
            file.scan(&mut add, &(evidence.input.progress)("searching free pages", file.size_bytes()));
            // A scan does not look into inline buckets.
            file.stored_roots().iter().for_each(|root| _ = file.walk(root, Bucket::Key, &mut add));
        }
        report.doubts.extend(describe(&holes));
        keys
    }

    /// Returns the hashes of the values that a whole tree has at its end.
    pub fn living(tree: &'a crate::evidence::Tree) -> BTreeMap<Bytes, u64> {
        let mut living = BTreeMap::new();
        tree.file.walk(&tree.root, Bucket::Key, &mut |record| match decode(&record) {
            Some((_, kv)) if kv.version > 0 => _ = living.insert(kv.key.clone(), hash(&kv.key, &kv.value)),
            Some((_, kv)) => _ = living.remove(&kv.key),
            None => {}
        });
        living
    }

    /// Returns the revision of the record, or `None` if it is no use.
    fn add(&mut self, file: &'a Wreck, record: &Record<'_>, doubt: Option<Finding>) -> Option<Revision> {
        let (RecordKey { revision, tombstone }, kv) = decode(record)?;
        let is_better = |known: &Version<'_>| {
            (revision, !record.is_suspect) > (known.revision, known.doubt != Some(Finding::MayBeDamaged))
        };
        if kv.key.is_empty() || !self.newest.get(&kv.key).is_none_or(is_better) {
            return Some(revision);
        }
        if is_unreadable(&kv) {
            self.spoiled.entry(kv.key).and_modify(|known| *known = revision.max(*known)).or_insert(revision);
            return None;
        }
        let place = if record.leaf == 0 {
            Place::Inline(record.value.to_vec())
        } else {
            Place::Leaf(file, record.leaf)
        };
        let (value, doubt) = (
            (!tombstone).then(|| hash(&kv.key, &kv.value)),
            record.is_suspect.then_some(Finding::MayBeDamaged).or(doubt),
        );
        self.newest.insert(kv.key, Version { revision, value, lease: kv.lease, place, doubt });
        Some(revision)
    }

    /// Returns the keys whose lease is not among `tables`.
    pub fn without_lease(
        &self,
        tables: &Store,
    ) -> impl Iterator<Item = (&Bytes, &Version<'a>)> + use<'_, 'a> {
        let known = BTreeSet::from_iter(tables.reader().leases().iter().map(|lease| lease.id));
        self.newest.iter().filter(move |(_, version)| version.lease != 0 && !known.contains(&version.lease))
    }

    pub fn have_leases(&self, tables: &Store) -> bool {
        self.without_lease(tables).next().is_none()
    }
}

fn describe(holes: &[Hole]) -> Option<String> {
    let revision =
        |key: &[u8]| RecordKey::from_bytes(key.get(..17)?).map(|key| key.revision.main.to_string());
    let from = revision(&holes.first()?.0).unwrap_or("1".into());
    let to = holes.last()?.1.as_deref().and_then(revision).unwrap_or("the end".into());
    Some(format!(
        "Parts of the database are unreadable ({}, between revision {from} and {to}). A key that was last written there is \
         missing or outdated, and one that was deleted there is back, unless the log or a free page had that write.",
        holes.len()
    ))
}
