//! Finds the newest record of each key, in the best tree and on all other pages.
//!
//! Each record that was ever written is true history. The danger is a lost tombstone, which revives its key.
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use backend::Bucket;
use backend::bolt::raw::{Hole, Integrity, RawFile, Record};
use bytes::Bytes;
use kubernetes::Decoded;
use mvcc::{RecordKey, Revision};
use prost::Message;
use proto::mvccpb::KeyValue;
use store::Store;

use crate::evidence::Tree;
use crate::repairs::Repairs;
use crate::replay::Replayed;
use crate::{Evidence, Finding, Report};

/// Higher numbers are damage, and leave no room to raise the revision.
pub const REVISION_MAX: i64 = 1 << 60;

/// Where a value is.
#[derive(Clone)]
pub enum Place<'a> {
    Leaf(&'a RawFile, u64),
    /// The record itself, from an inline bucket or a repair.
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
    pub integrity: Integrity,
    /// What is reported unless the log confirms the value.
    pub doubt: Option<Finding>,
}

#[derive(Default)]
pub struct Keys<'a> {
    pub newest: BTreeMap<Bytes, Version<'a>>,
    /// The keys with a newer record that is unusable.
    pub spoiled: BTreeMap<Bytes, Revision>,
    /// The entry up to which the keys come from a whole tree and a replay, or 0.
    pub whole_index: u64,
}

pub fn hash(key: &[u8], value: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((key, value))
}

/// Returns the contents of a record of the bucket `key`, if they agree with each other. The client's value may be damaged.
pub fn decode(record: &Record<'_>) -> Option<(RecordKey, KeyValue)> {
    decode_untrusted(record).filter(|_| record.integrity != Integrity::Damaged)
}

/// Like [`decode`], also for a record of which any part may be damaged.
pub fn decode_untrusted(record: &Record<'_>) -> Option<(RecordKey, KeyValue)> {
    let key = RecordKey::from_bytes(record.key)
        .filter(|key| (1..REVISION_MAX).contains(&key.revision.main) && key.revision.sub >= 0)?;
    let kv = KeyValue::decode(record.value).ok().filter(|kv| kv.encoded_len() == record.value.len())?;
    let is_valid = match key.tombstone {
        true => kv.version == 0 && !kv.key.is_empty(),
        // A restore raises the revision with an empty record.
        false => {
            let is_consistent = kv.mod_revision == key.revision.main
                && (1..=kv.mod_revision).contains(&kv.create_revision)
                && (1..REVISION_MAX).contains(&kv.version);
            record.value.is_empty() || is_consistent
        }
    };
    is_valid.then_some((key, kv))
}

/// Returns whether a part of the record seems lost. Objects of Kubernetes end with a zero, which can begin an empty sector.
pub fn is_suspect(record: &Record<'_>) -> bool {
    const OBJECT_END: &[u8] = b"\x1a\0\x22\0";
    let has_blank =
        || record.value.as_chunks::<256>().0.iter().any(|part| part.iter().all(|byte| *byte == part[0]));
    record.integrity == Integrity::Suspect && (!record.value.ends_with(OBJECT_END) || has_blank())
}

/// Returns whether a value would break the lists of its kind in Kubernetes.
fn is_unreadable(kv: &KeyValue) -> bool {
    let is_object = kubernetes::may_be_object(&kv.value) && kv.key.starts_with(b"/registry/");
    is_object && matches!(kubernetes::decode(&kv.value), Decoded::Damaged(_) | Decoded::Plain(_))
}

/// Orders the copies of one record. A copy without a checksum replaces a damaged value only through [`Repairs`].
fn rank(integrity: Integrity) -> u8 {
    match integrity {
        Integrity::Damaged => 0,
        Integrity::Suspect => 1,
        Integrity::Unchecked => 2,
        Integrity::DamagedValue => 3,
        Integrity::Verified => 4,
    }
}

/// Returns whether there is no reason to look for another copy of the record.
fn seems_intact(record: &Record<'_>) -> bool {
    matches!(record.integrity, Integrity::Verified | Integrity::Unchecked)
}

impl<'a> Keys<'a> {
    /// Collects the newest record of each key. Unless the replay `is_current`, this also searches the free pages.
    pub fn gather(
        evidence: &'a Evidence,
        replayed: Option<&'a Replayed>,
        is_current: bool,
        report: &mut Report,
    ) -> Keys<'a> {
        let newest =
            evidence.trees.first().filter(|tree| replayed.is_none_or(|replayed| replayed.index < tree.index));
        let whole_index = replayed.filter(|_| newest.is_none()).map_or(0, |replayed| replayed.index);
        let mut keys = Keys { whole_index, ..Keys::default() };
        let mut holes = vec![Hole::default()];
        let mut seen = BTreeSet::new();
        let tree = newest.or(replayed.map(|replayed| &replayed.tree));

        if let Some(tree) = tree {
            let repairs = newest.map(|tree| Repairs::of_tree(evidence, tree)).unwrap_or_default();
            let advance = (evidence.input.progress)("reading the keys", tree.file.size_bytes());
            let mut spoiled: Vec<Hole> = Vec::new();
            let mut previous = Vec::new();
            holes = repairs.walk(tree, Bucket::Key, &mut |mut record| {
                advance(record.value.len() as u64);
                if let Some(replayed) = replayed.filter(|_| newest.is_none()) {
                    record.integrity = replayed.integrity_of(&record);
                }
                // Only its neighbours tell where a damaged record belongs.
                let open = spoiled.last_mut().filter(|hole| hole.1.is_none());
                if record.integrity == Integrity::Damaged {
                    if open.is_none() {
                        spoiled.push((previous.clone(), None));
                    }
                    if let Some((key, kv)) = decode_untrusted(&record).filter(|(_, kv)| !kv.key.is_empty()) {
                        keys.spoil(kv.key, key.revision);
                    }
                    return;
                }
                if let Some(hole) = open {
                    hole.1 = Some(record.key.to_vec());
                }
                previous = record.key.to_vec();

                match keys.add(&tree.file, &record, None) {
                    Some(revision) if seems_intact(&record) => _ = seen.insert(revision),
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

        let has_meta = |tree: &&Tree| tree.index > 0 || tree.compacted > 0 || !tree.root.is_damaged;
        let compacted = evidence
            .trees
            .iter()
            .chain(tree)
            .filter(has_meta)
            .map(|tree| tree.compacted)
            .max()
            .unwrap_or(REVISION_MAX);
        holes.extend(
            seen.last().filter(|last| last.main < compacted).map(|last| (last.to_bytes().to_vec(), None)),
        );
        let is_in_hole = |key: &[u8]| {
            holes.iter().any(|(from, to)| **from <= *key && to.as_deref().is_none_or(|to| key < to))
        };
        let doubt = |key: RecordKey| (key.revision.main <= compacted).then_some(Finding::MayBeDeleted);

        for file in replayed.map(|replayed| &replayed.tree.file).into_iter().chain(&evidence.files) {
            let mut repairs = Repairs::default();
            let mut add = |mut record: Record<'_>| {
                if let Some(replayed) = replayed.filter(|replayed| Arc::ptr_eq(&replayed.tree.file, file)) {
                    record.integrity = replayed.integrity_of(&record);
                }
                let Some(key) = RecordKey::from_bytes(record.key).filter(|key| !seen.contains(&key.revision))
                else {
                    return;
                };
                // Any other record that the tree lacks was compacted, because its key has changed again.
                if key.tombstone || key.revision.main > compacted || is_in_hole(record.key) {
                    if let Some(revision) = keys.add(file, &record, doubt(key))
                        && seems_intact(&record)
                    {
                        seen.insert(revision);
                    }
                    repairs.add(&record);
                }
            };
            file.scan(&mut add, &(evidence.input.progress)("searching free pages", file.size_bytes()));
            // A scan does not look into inline buckets.
            for root in file.stored_roots() {
                file.walk(&root, Bucket::Key, &mut add);
            }

            repairs.search(evidence);
            for record in repairs.found() {
                keys.add(file, &record, RecordKey::from_bytes(record.key).and_then(doubt));
            }
        }

        report.doubts.extend(describe(&holes));
        keys
    }

    /// Returns the hashes of the values that a whole tree has at its end.
    pub fn living(tree: &'a Tree) -> BTreeMap<Bytes, u64> {
        let mut living = BTreeMap::new();
        tree.file.walk(&tree.root, Bucket::Key, &mut |record| match decode(&record) {
            Some((_, kv)) if kv.version > 0 => _ = living.insert(kv.key.clone(), hash(&kv.key, &kv.value)),
            Some((_, kv)) => _ = living.remove(&kv.key),
            None => {}
        });
        living
    }

    /// Keeps the record if it is the best of its key so far. Returns its revision, or `None` if it is unusable.
    pub fn add(
        &mut self,
        file: &'a RawFile,
        record: &Record<'_>,
        doubt: Option<Finding>,
    ) -> Option<Revision> {
        let (RecordKey { revision, tombstone }, kv) = decode(record)?;
        let is_better = |known: &Version<'_>| {
            (revision, rank(record.integrity)) > (known.revision, rank(known.integrity))
        };
        if kv.key.is_empty() || !self.newest.get(&kv.key).is_none_or(is_better) {
            return Some(revision);
        }

        let integrity = record.integrity;
        if matches!(integrity, Integrity::Unchecked | Integrity::Suspect) && is_unreadable(&kv) {
            self.spoil(kv.key, revision);
            return None;
        }

        let place = if record.leaf == 0 {
            Place::Inline(record.value.to_vec())
        } else {
            Place::Leaf(file, record.leaf)
        };
        let value = (!tombstone).then(|| hash(&kv.key, &kv.value));
        let doubt = match integrity {
            Integrity::Verified | Integrity::Unchecked => doubt,
            Integrity::Suspect => Some(Finding::MayBeDamaged),
            Integrity::DamagedValue | Integrity::Damaged => Some(Finding::Damaged),
        };
        self.newest.insert(kv.key, Version { revision, value, lease: kv.lease, place, integrity, doubt });
        Some(revision)
    }

    fn spoil(&mut self, key: Bytes, revision: Revision) {
        self.spoiled.entry(key).and_modify(|known| *known = revision.max(*known)).or_insert(revision);
    }

    /// Drops and lists the keys whose last value is damaged, including those that the replay has left out.
    pub fn drop_damaged(&mut self, replayed: Option<&Replayed>, report: &mut Report) {
        let left_out = replayed.into_iter().flat_map(|replayed| &replayed.lost_keys);
        // A free page can have a tombstone from before the lost value.
        let is_later = |version: &Version<'_>| {
            version.value.is_some()
                || replayed.is_some_and(|replayed| version.revision.main > replayed.revision)
        };
        for key in left_out.filter(|key| !self.newest.get(*key).is_some_and(is_later)) {
            report.add(key, Finding::Damaged);
        }
        for (key, version) in &mut self.newest {
            if version.integrity.is_damaged() && version.value.is_some() {
                version.value = None;
                report.add(key, Finding::Damaged);
            }
        }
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
    let end = holes.iter().map(|(_, to)| to.as_deref()).max_by_key(|to| (to.is_none(), *to))?;
    let to = end.and_then(revision).unwrap_or("the end".into());
    Some(format!(
        "Parts of the database are unreadable ({}, between revision {from} and {to}). A key that was last written there is \
         missing or outdated, and one that was deleted there is back, unless the log or a free page had that write.",
        holes.len()
    ))
}
