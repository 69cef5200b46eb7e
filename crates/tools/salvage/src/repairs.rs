//! Finds the true contents of damaged records on other pages, in the snapshot and in the log.
//!
//! The checksum that is stored for a damaged record proves a candidate, so the age of its source does not matter.
use std::collections::BTreeMap;
use std::ops::Range;

use backend::bolt::raw::{Hole, Integrity, Record, Visitor, checksum_of};
use backend::{Bucket, schema};
use bytes::Bytes;
use proto::etcdserverpb::request_op::Request;

use crate::evidence::Tree;
use crate::{Evidence, keys, requests};

/// The stored checksum of a record, and the length of its value.
type Signature = (u32, usize);

/// A record of the bucket `key`.
struct Contents {
    key: Vec<u8>,
    value: Vec<u8>,
}

impl Contents {
    fn of(record: &Record<'_>) -> Contents {
        Contents { key: record.key.to_vec(), value: record.value.to_vec() }
    }

    fn as_verified(&self) -> Record<'_> {
        Record::verified(&self.key, &self.value)
    }
}

/// A damaged record that may lack nothing but its client's value.
struct Template {
    checksum: u32,
    contents: Contents,
    client_value: Range<usize>,
}

impl Template {
    /// Returns the record with `candidate` as its client's value, if that is the right one.
    fn fill(&self, candidate: &[u8]) -> Option<Contents> {
        if candidate.len() != self.client_value.len() {
            return None;
        }
        let mut value = self.contents.value.clone();
        value[self.client_value.clone()].copy_from_slice(candidate);

        let wrong_bits = (checksum_of(&self.contents.key, &value) ^ self.checksum).count_ones();
        // If a second copy agrees with the record, the bit has flipped in the checksum itself.
        let is_right = wrong_bits == 0 || (wrong_bits == 1 && value == self.contents.value);
        is_right.then(|| Contents { key: self.contents.key.clone(), value })
    }
}

/// Damaged records, and their replacements.
#[derive(Default)]
pub struct Repairs {
    replacements: BTreeMap<Signature, Option<Contents>>,
    /// By the client's key.
    templates: BTreeMap<Bytes, Vec<Template>>,
}

impl Repairs {
    /// Searches replacements for the damaged records of a tree.
    pub fn of_tree(evidence: &Evidence, tree: &Tree) -> Repairs {
        let mut repairs = Repairs::default();
        let advance = (evidence.input.progress)("verifying checksums", tree.file.size_bytes());
        tree.file.walk(&tree.root, Bucket::Key, &mut |record| {
            advance(record.value.len() as u64);
            repairs.add(&record);
        });
        drop(advance);
        repairs.search(evidence);
        repairs
    }

    /// Returns whether no record needs a replacement.
    pub fn is_empty(&self) -> bool {
        self.replacements.is_empty()
    }

    /// Includes a record in the next search, if it is damaged.
    pub fn add(&mut self, record: &Record<'_>) {
        let Some(signature) = signature_if_damaged(record) else { return };
        self.replacements.insert(signature, None);
        if let Some((_, kv)) = keys::decode_untrusted(record)
            && let Some(client_value) = schema::client_value(record.value)
        {
            let template = Template { checksum: signature.0, contents: Contents::of(record), client_value };
            self.templates.entry(kv.key).or_default().push(template);
        }
    }

    /// Tries the puts of the log, and then the records on all pages of all files.
    pub fn search(&mut self, evidence: &Evidence) {
        if self.is_empty() {
            return;
        }
        let _progress = (evidence.input.progress)("searching copies of damaged records", 0);

        for (operation, _) in
            requests::after(&evidence.log, 0).flat_map(|(_, request)| requests::operations(request))
        {
            if let Request::RequestPut(put) = operation {
                self.try_value(&put.key, &put.value);
            }
        }

        for file in &evidence.files {
            if self.replacements.values().all(Option::is_some) {
                return;
            }
            file.scan(&mut |record| self.try_record(&record), &|_| {});
            // A scan does not look into inline buckets.
            for root in file.stored_roots().iter().filter(|root| file.top(root, Bucket::Key).is_none()) {
                file.walk(root, Bucket::Key, &mut |record| self.try_record(&record));
            }
        }
    }

    fn try_record(&mut self, record: &Record<'_>) {
        let Some((_, kv)) = keys::decode(record).filter(|_| !record.integrity.is_damaged()) else { return };
        let signature = (checksum_of(record.key, record.value), record.value.len());
        if let Some(replacement) = self.replacements.get_mut(&signature) {
            replacement.get_or_insert_with(|| Contents::of(record));
        }
        // If a verified copy of the same revision agrees with a record, only its checksum is damaged.
        for Template { checksum, contents, .. } in self.templates.get(&kv.key).into_iter().flatten() {
            if record.integrity == Integrity::Verified
                && contents.key == record.key
                && contents.value == record.value
            {
                self.replacements.insert((*checksum, record.value.len()), Some(Contents::of(record)));
            }
        }
        self.try_value(&kv.key, &kv.value);
    }

    fn try_value(&mut self, key: &Bytes, value: &[u8]) {
        for template in self.templates.get(key).into_iter().flatten() {
            if let Some(contents) = template.fill(value) {
                self.replacements.insert((template.checksum, contents.value.len()), Some(contents));
            }
        }
    }

    /// Returns the replacements that the search has found.
    pub fn found(&self) -> impl Iterator<Item = Record<'_>> {
        self.replacements.values().flatten().map(Contents::as_verified)
    }

    /// Passes on the records of a bucket, with replacements for damaged ones where there are any.
    pub fn walk(&self, tree: &Tree, bucket: Bucket, each: Visitor<'_>) -> Vec<Hole> {
        tree.file.walk(&tree.root, bucket, &mut |record| match self.replacement(&record) {
            Some(contents) => each(contents.as_verified()),
            None => each(record),
        })
    }

    fn replacement(&self, record: &Record<'_>) -> Option<&Contents> {
        let contents = self.replacements.get(&signature_if_damaged(record)?)?.as_ref()?;
        // A stale sector has the checksums of other records. A put has its revision twice, which reveals that.
        let is_other = keys::decode_untrusted(record).is_some_and(|(key, _)| {
            !key.tombstone && !contents.key.starts_with(&key.revision.main.to_be_bytes())
        });
        // An equal key proves the match. If the key itself may be damaged, the checksum decides, because the alternative
        // is to lose the record.
        let is_match = contents.key == record.key || (record.integrity == Integrity::Damaged && !is_other);
        is_match.then_some(contents)
    }

    /// Returns the keys of the damaged records of a tree, as far as a checksum confirms their names.
    pub fn damaged_keys(&self, tree: &Tree) -> Vec<Bytes> {
        let name =
            |record: Record<'_>| keys::decode(&record).map(|(_, kv)| kv.key).filter(|key| !key.is_empty());
        let mut names = Vec::from_iter(self.found().filter_map(name));
        if names.len() < self.replacements.len() {
            self.walk(tree, Bucket::Key, &mut |record| {
                if record.integrity == Integrity::DamagedValue {
                    names.extend(name(record));
                }
            });
        }
        names
    }
}

fn signature_if_damaged(record: &Record<'_>) -> Option<Signature> {
    record.integrity.is_damaged().then_some((record.checksum?, record.value.len()))
}
