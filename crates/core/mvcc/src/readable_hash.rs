//! Computes the hash of [`crate::PinnedKeys::hash`] without an index.
//!
//! The index would only tell which records a compaction removes. Grouping the keys by their hash tells that too, and
//! costs far less than sorting them. The result is combined from the checksums of the records.

use backend::{Bucket, ReadTx, Stored, schema};
use crc32c::{crc32c, crc32c_append, crc32c_combine};

use crate::block::Keys;
use crate::restore::{PARTS_MAX, read_compact_revision};
use crate::revision::REVISION_LEN;
use crate::run::in_parallel;
use crate::sequence::{PartialSequence, Sequence};
use crate::{Error, RecordKey, Revision, record};

/// The keys are grouped in this many shards, which are processed in parallel.
const SHARDS: usize = 32;

/// The result of [`hash_readable_records`].
pub struct ReadableHash {
    /// The CRC-32C of all records that a read can return, as [`crate::PinnedKeys::hash`] has it after [`crate::Kv::open`].
    pub hash: u32,
    /// Whether no record is missing.
    pub completeness: Result<(), Error>,
}

/// Hashes the records, and in the same pass checks all that [`crate::check_records`] does.
///
/// # Errors
/// [`Error::Damaged`] if a record or a stored compact revision is malformed, [`Error::Backend`].
pub fn hash_readable_records(tx: &ReadTx) -> Result<ReadableHash, Error> {
    let scheduled = read_compact_revision(tx, schema::meta::SCHEDULED_COMPACT)?;
    let finished = read_compact_revision(tx, schema::meta::FINISHED_COMPACT)?;
    let compacted = finished.max(scheduled).unwrap_or(-1);
    if compacted == i64::MAX {
        return Err(Error::greatest_revision());
    }

    // Without the mark of a tombstone, no cut separates two records of one revision.
    let mut cuts = tx.partition_keys(Bucket::Key, PARTS_MAX)?;
    for cut in &mut cuts {
        cut.truncate(REVISION_LEN);
    }
    let starts = std::iter::once(&[][..]).chain(cuts.iter().map(Vec::as_slice));
    let ends = cuts.iter().map(|cut| Some(cut.as_slice())).chain([None]);
    let ranges = Vec::from_iter(starts.zip(ends));

    let start = Sequence::after(compacted);
    let mut parts = in_parallel(&ranges, |(from, to)| Part::read(tx, from, *to, compacted, &start))?;
    let completeness = start.join(parts.iter_mut().map(|part| std::mem::take(&mut part.revisions)));

    let shards = Vec::from_iter(0..SHARDS);
    let superseded = in_parallel(&shards, |shard| Ok(find_superseded(&parts, *shard)))?;
    for Entry { part, pos, .. } in superseded.into_iter().flatten() {
        parts[part as usize].records[pos as usize].is_readable = false;
    }

    let hashes = in_parallel(&parts, |part| Ok(part.hash()))?;
    let hash = hashes.into_iter().fold(0, |total, (hash, len)| crc32c_combine(total, hash, len));
    Ok(ReadableHash { hash, completeness })
}

/// Consecutive records.
#[derive(Default)]
struct Part {
    /// The client's key of each record.
    keys: Keys,
    records: Vec<Record>,
    /// The hash of the key and the position of each record up to the compact revision.
    shards: [Vec<(u32, u32)>; SHARDS],
    last_revision: Option<Revision>,
    revisions: PartialSequence,
}

struct Record {
    /// CRC-32C and length of the key in the bucket together with the value.
    checksum: u32,
    len: u32,
    is_readable: bool,
    /// Whether the record before has the same revision. The index keeps revisions, so it keeps both or neither.
    repeats_revision: bool,
}

/// Locates a record up to the compact revision.
#[derive(Clone, Copy)]
struct Entry {
    key_hash: u32,
    part: u32,
    pos: u32,
}

impl Part {
    fn read(
        tx: &ReadTx,
        from: &[u8],
        to: Option<&[u8]>,
        compacted: i64,
        start: &Sequence,
    ) -> Result<Part, Error> {
        let mut part = Part::default();
        tx.scan(Bucket::Key, from, to, |scanned| {
            let (stored_key, stored) = scanned?;
            part.push(stored_key, stored, compacted, start)
        })?;
        tx.advise_dont_need();
        Ok(part)
    }

    fn push(
        &mut self,
        stored_key: &[u8],
        stored: Stored<'_>,
        compacted: i64,
        start: &Sequence,
    ) -> Result<(), Error> {
        let RecordKey { revision, tombstone } = record::decode_key(stored_key)?;
        let is_compacted = revision.main <= compacted;
        let value = stored.value()?;
        // The index and `check_records` ignore revision 0.
        if revision.main > 0 {
            self.revisions.add(start, revision);
        } else if is_compacted {
            return Ok(());
        }

        let key = record::fields(value, revision)?.key;
        let pos = self.records.len();
        let repeats_revision = self.last_revision == Some(revision);
        if revision.main == i64::MAX {
            return Err(Error::greatest_revision());
        }
        if repeats_revision && self.keys.get(pos - 1) == key {
            return Err(Error::repeated_revision(revision));
        }
        if self.keys.bytes_len() + key.len() > u32::MAX as usize {
            return Err(Error::keys_too_long());
        }

        self.last_revision = Some(revision);
        self.keys.push(&[], key);
        self.records.push(Record {
            checksum: stored.checksum().unwrap_or_else(|| crc32c_append(crc32c(stored_key), value)),
            len: record::len(stored_key.len() + value.len()),
            is_readable: !(is_compacted && tombstone),
            repeats_revision,
        });
        if is_compacted {
            let key_hash = crc32c(key);
            self.shards[key_hash as usize % SHARDS].push((key_hash, pos as u32));
        }
        Ok(())
    }

    /// Returns the CRC-32C of the readable records, and their length.
    fn hash(&self) -> (u32, usize) {
        let mut hash = 0;
        let mut len = 0;
        let mut is_included = false;
        for record in &self.records {
            is_included = record.is_readable || (record.repeats_revision && is_included);
            if is_included {
                hash = combine(hash, record.checksum, record.len as usize);
                len += record.len as usize;
            }
        }
        (hash, len)
    }
}

/// Returns the records of a shard whose key has a newer record up to the compact revision.
fn find_superseded(parts: &[Part], shard: usize) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (number, part) in (0..).zip(parts) {
        entries.extend(part.shards[shard].iter().map(|&(key_hash, pos)| Entry {
            key_hash,
            part: number,
            pos,
        }));
    }
    entries.sort_unstable_by_key(|entry| entry.key_hash);

    let key = |entry: &Entry| parts[entry.part as usize].keys.get(entry.pos as usize);
    let mut superseded = Vec::new();
    for group in entries.chunk_by_mut(|left, right| left.key_hash == right.key_hash) {
        group.sort_unstable_by_key(|entry| (key(entry), entry.part, entry.pos));
        superseded.extend(group.windows(2).filter(|pair| key(&pair[0]) == key(&pair[1])).map(|pair| pair[0]));
    }
    superseded
}

/// Like [`crc32c_combine`], which takes microseconds even for a short second part. A CRC is linear, so the first part
/// contributes what it would if `second_len` zeros followed it.
fn combine(first: u32, second: u32, second_len: usize) -> u32 {
    static ZEROS: [u8; 24 << 10] = [0; _];
    let whole = (0..second_len / ZEROS.len()).fold(!first, |crc, _| crc32c_append(crc, &ZEROS));
    !crc32c_append(whole, &ZEROS[..second_len % ZEROS.len()]) ^ second
}
