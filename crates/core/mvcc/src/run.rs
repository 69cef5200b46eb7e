//! Runs of records sorted by key, and merging them into blocks of the index.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use backend::Summary;
use parking_lot::Mutex;

use crate::block::{BLOCK_MAX, BYTES_MAX, Block, Keys, head, shared_len};
use crate::history::History;
use crate::key_index::KeyMeta;
use crate::lease_ids::LeaseIds;
use crate::{Error, Revision, record};

/// Maximum number of threads used to open a store.
const THREADS_MAX: usize = 8;
/// Number of parts of the key space that are merged in parallel.
const PARTS: usize = if cfg!(test) { 3 } else { 16 };
/// See [`Run::preload`].
const PRELOADED: usize = 32;
/// Keys sampled from each run to partition the key space.
const SAMPLES: usize = 64;

/// The fields of consecutive records that the index needs.
#[derive(Default)]
pub(crate) struct Run {
    /// Keys in revision order.
    keys: Keys,
    records: Vec<Record>,
    /// Positions of keys and records in key order. Records of one key stay in revision order.
    order: Vec<u32>,
}

#[derive(PartialEq)]
struct Record {
    revision: Revision,
    create_revision: i64,
    version: i64,
    lease: i64,
    /// Length in bytes; 0 if unknown.
    len: u32,
    tombstone: bool,
}

impl Run {
    /// Adds a stored record. Records must come in revision order.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.push_summary(&Summary { key, value_bytes: value.len(), data: value })
    }

    /// Like [`Run::push`], for a record of the outline.
    pub fn push_summary(&mut self, &Summary { key, value_bytes, data }: &Summary<'_>) -> Result<(), Error> {
        let stored = record::decode_key(key)?;
        let fields = record::fields(data, stored.revision)?;
        if self.keys.bytes_len() + fields.key.len() > u32::MAX as usize {
            return Err(Error::keys_too_long());
        }
        self.keys.push(&[], fields.key);
        self.records.push(Record {
            revision: stored.revision,
            create_revision: fields.create_revision,
            version: fields.version,
            lease: fields.lease,
            len: record::len(value_bytes),
            tombstone: stored.tombstone,
        });
        Ok(())
    }

    /// Returns the key and the fields of each record, in revision order, for comparing runs.
    pub fn contents(&self) -> impl Iterator<Item = impl PartialEq> {
        self.records.iter().enumerate().map(|(pos, record)| (self.keys.get(pos), record))
    }

    /// Returns the key, the main revision and the length of each record, in revision order.
    pub fn lengths(&self) -> impl Iterator<Item = (&[u8], i64, usize)> {
        let records = self.records.iter().enumerate();
        records.map(|(pos, record)| (self.keys.get(pos), record.revision.main, record.len as usize))
    }

    /// Returns the revisions in ascending order.
    pub fn revisions(&self) -> impl Iterator<Item = Revision> {
        self.records.iter().map(|record| record.revision)
    }

    /// Sorts the run by key. Must be called after the last [`Run::push`].
    pub fn sort(&mut self) {
        let keys = &self.keys;
        let mut all = (0..keys.len()).map(|pos| keys.get(pos));
        let Some(first) = all.next() else { return };
        // The bytes after the common prefix decide most comparisons.
        let shared = all.fold(first.len(), |shared, key| shared_len(&first[..shared], key));

        let head_of = |pos: usize| (head(keys.get(pos), shared), pos as u32);
        let mut order: Vec<(u64, u32)> = (0..keys.len()).map(head_of).collect();
        let key = |item: &(u64, u32)| keys.get(item.1 as usize);
        order.sort_by(|a, b| a.0.cmp(&b.0).then_with(|| key(a).cmp(key(b))));
        self.order = order.into_iter().map(|(_, pos)| pos).collect();
    }

    /// Returns the main part of the newest revision; 0 if there are no records.
    pub fn newest(&self) -> i64 {
        self.records.last().map_or(0, |last| last.revision.main)
    }

    /// Returns the key at a position in key order.
    fn key(&self, pos: usize) -> &[u8] {
        self.keys.get(self.order[pos] as usize)
    }

    /// Loads the next keys and records in key order into the CPU cache. They are scattered in memory, and loading them
    /// together lets their cache misses overlap.
    fn preload(&self, from: usize) {
        for pos in self.order[from..].iter().take(PRELOADED).map(|pos| *pos as usize) {
            let key = self.keys.get(pos);
            let record = &self.records[pos];
            std::hint::black_box((
                key.first().copied(),
                key.last().copied(),
                record.revision.main,
                record.len,
            ));
        }
    }

    fn pos_of(&self, key: &[u8]) -> usize {
        self.order.partition_point(|pos| self.keys.get(*pos as usize) < key)
    }
}

/// Merges sorted runs, the oldest first, into blocks in key order.
pub(crate) fn merge(runs: &[Run], compacted: i64) -> Result<Vec<Block>, Error> {
    let cuts = split_keys(runs);
    let positions: Vec<Vec<usize>> = runs
        .iter()
        .map(|run| {
            let inner = cuts.iter().map(|cut| run.pos_of(cut));
            std::iter::once(0).chain(inner).chain([run.order.len()]).collect()
        })
        .collect();

    let parts: Vec<usize> = (0..=cuts.len()).collect();
    let merged = in_parallel(&parts, |part| {
        let range = |positions: &Vec<usize>| positions[*part]..positions[part + 1];
        merge_part(runs, positions.iter().map(range).collect(), compacted)
    })?;
    Ok(merged.into_iter().flatten().collect())
}

/// Returns keys that split the key space into parts of similar size.
fn split_keys(runs: &[Run]) -> Vec<&[u8]> {
    let mut samples: Vec<&[u8]> = Vec::new();
    for run in runs {
        let step = run.order.len().div_ceil(SAMPLES).max(1);
        samples.extend((0..run.order.len()).step_by(step).map(|pos| run.key(pos)));
    }
    samples.sort_unstable();
    let mut cuts: Vec<&[u8]> =
        (1..PARTS).filter_map(|n| samples.get(n * samples.len() / PARTS).copied()).collect();
    cuts.dedup();
    cuts
}

/// Merges one range of each run.
fn merge_part(runs: &[Run], mut ranges: Vec<Range<usize>>, compacted: i64) -> Result<Vec<Block>, Error> {
    let ends = runs.iter().zip(&ranges).filter(|(_, range)| !range.is_empty());
    let mut ends = ends.flat_map(|(run, range)| [run.key(range.start), run.key(range.end - 1)]);
    let Some(first) = ends.next() else { return Ok(Vec::new()) };
    let shared = ends.fold(first.len(), |shared, key| shared_len(&first[..shared], key));

    let next_of = |number: usize, pos: usize| {
        let key = runs[number].key(pos);
        Reverse((head(key, shared), key, number))
    };
    let mut next: BinaryHeap<Reverse<(u64, &[u8], usize)>> = BinaryHeap::with_capacity(runs.len());
    for (number, range) in ranges.iter().enumerate() {
        if !range.is_empty() {
            next.push(next_of(number, range.start));
        }
    }

    let mut builder = BlockBuilder::default();
    while let Some(mut least) = next.peek_mut() {
        let (_, key, number) = least.0;
        let run = &runs[number];
        let range = &mut ranges[number];
        let pos = run.order[range.start] as usize;
        builder.add(key, &run.records[pos], compacted)?;

        range.start += 1;
        if range.start >= range.end {
            std::collections::binary_heap::PeekMut::pop(least);
        } else {
            if range.start.is_multiple_of(PRELOADED) {
                run.preload(range.start);
            }
            *least = next_of(number, range.start);
        }
    }
    Ok(builder.finish())
}

/// Builds blocks from records in key order.
#[derive(Default)]
struct BlockBuilder {
    keys: Keys,
    histories: Vec<History>,
    leases: LeaseIds,
    blocks: Vec<Block>,
}

impl BlockBuilder {
    /// Adds a record of the last key or of a greater one.
    fn add(&mut self, key: &[u8], record: &Record, compacted: i64) -> Result<(), Error> {
        let revision = record.revision;
        let meta = KeyMeta {
            modified: revision,
            create_revision: record.create_revision,
            version: record.version,
            record_len: record.len,
        };

        match self.histories.last_mut() {
            Some(history) if self.keys.get(self.keys.len() - 1) == key => {
                if history.newest() >= Some(revision) {
                    return Err(Error::repeated_revision(revision));
                }
                let mut skips_versions = false;
                // A repeated tombstone changes nothing; etcd ignores it, too.
                let _changed = if record.tombstone {
                    history.tombstone(revision)
                } else {
                    history.put(revision, |_, version| {
                        skips_versions = version < record.version;
                        record.len
                    })
                };
                // A compaction that has met an unreadable node has left earlier records behind.
                if skips_versions && revision.main <= compacted {
                    *history = History::from_put(meta);
                }
            }
            _ => {
                if self.keys.len() >= BLOCK_MAX || self.keys.bytes_len() + key.len() > BYTES_MAX {
                    self.end_block();
                }
                self.keys.push(&[], key);
                let history = if record.tombstone {
                    History::from_tombstone(revision)
                } else {
                    History::from_put(meta)
                };
                self.histories.push(history);
            }
        }

        self.leases.replace(self.keys.len() - 1, if record.tombstone { 0 } else { record.lease });
        Ok(())
    }

    fn end_block(&mut self) {
        if self.keys.len() > 0 {
            let mut histories = std::mem::take(&mut self.histories);
            histories.shrink_to_fit();
            let mut block = Block::new(&self.keys, histories);
            block.leases = std::mem::take(&mut self.leases);
            self.blocks.push(block);
            self.keys.clear();
        }
    }

    fn finish(mut self) -> Vec<Block> {
        self.end_block();
        self.blocks
    }
}

/// Runs `work` for each item, on several threads if there are several items. Returns the results in the order of the
/// items.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, Error> + Sync,
) -> Result<Vec<R>, Error> {
    let next = AtomicUsize::new(0);
    let done: Vec<Mutex<Option<Result<R, Error>>>> = items.iter().map(|_| Mutex::new(None)).collect();
    let worker = || {
        loop {
            let number = next.fetch_add(1, Relaxed);
            if number >= items.len() {
                break;
            }
            *done[number].lock() = Some(work(&items[number]));
        }
    };

    let threads =
        std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX).min(items.len());
    std::thread::scope(|scope| {
        for _ in 1..threads {
            // If a thread cannot be started, the others process its items.
            let _ = std::thread::Builder::new().name("scan".into()).spawn_scoped(scope, worker);
        }
        worker();
    });
    done.into_iter().filter_map(Mutex::into_inner).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::index::{Index, KeyRange};

    fn record_of(key: &str, create: i64, main: i64, version: i64, lease: i64) -> Bytes {
        let key = Bytes::copy_from_slice(key.as_bytes());
        record::encode_put(&KeyValue {
            key,
            create_revision: create,
            mod_revision: main,
            version,
            lease,
            ..KeyValue::default()
        })
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn merged_runs_of_any_length_build_the_same_index() {
        let mut index = Index::default();
        let mut records = Vec::new();
        for main in 2..400_i64 {
            let key = format!("key-{}", main * main % 97 % 23);
            let revision = Revision::new(main, 0);
            let exists = index.get(&key.clone().into_bytes(), main);
            if let (Some(_), 0) = (exists, main % 5) {
                let one = KeyRange::One(key.clone().into());
                assert_eq!(index.delete(&one, 1, revision, |_, _, _| {}), Ok(Some(key.clone().into())));
                records.push((revision.to_tombstone_bytes().to_vec(), record_of(&key, 0, 0, 0, 0)));
            } else {
                let record = |create, version| record_of(&key, create, main, version, main % 3);
                let record_len = |create, version| record(create, version).len() as u32;
                let (meta, _) = index.put(key.as_bytes(), revision, main % 3, record_len).unwrap();
                let stored = record(meta.create_revision, meta.version);
                records.push((revision.to_bytes().to_vec(), stored));
            }
        }
        let leased = |index: &Index| {
            let mut all = Vec::new();
            index.for_each_leased(|key, lease| all.push((key.to_vec(), lease)));
            all
        };
        assert!(leased(&index).len() > 3);
        for part_len in [1, 7, 100, 1000] {
            let part = |part: &[(Vec<u8>, Bytes)]| {
                let mut run = Run::default();
                part.iter().for_each(|(key, value)| run.push(key, value).unwrap());
                run.sort();
                run
            };
            let runs: Vec<Run> = records.chunks(part_len).map(part).collect();
            assert_eq!(runs.last().map(Run::newest), Some(399));
            let rebuilt = Index::new(merge(&runs, 0).unwrap());
            assert_eq!(leased(&rebuilt), leased(&index));
            for at in 2..400 {
                let all = |index: &Index| {
                    let mut all = Vec::new();
                    index.visit(&KeyRange::From(Bytes::new()), at, usize::MAX, |key, seen| {
                        all.push((key.to_vec(), seen));
                        std::ops::ControlFlow::Continue(())
                    });
                    all
                };
                assert_eq!(all(&rebuilt), all(&index), "parts of {part_len} at {at}");
            }
        }
    }

    #[test]
    fn two_records_of_a_key_at_one_revision_are_rejected() {
        let revision = Revision::new(7, 0);
        let mut runs = [Run::default(), Run::default()];
        runs[0].push(&revision.to_bytes(), &record_of("a", 7, 7, 1, 0)).unwrap();
        runs[1].push(&revision.to_tombstone_bytes(), &record_of("a", 0, 0, 0, 0)).unwrap();
        runs.iter_mut().for_each(Run::sort);
        assert!(matches!(merge(&runs, 0), Err(Error::Damaged(_))));
    }

    #[test]
    fn record_that_a_compaction_had_to_leave_does_not_change_later_versions() {
        let mut run = Run::default();
        run.push(&Revision::new(2, 0).to_bytes(), &record_of("a", 2, 2, 1, 0)).unwrap();
        run.push(&Revision::new(11, 0).to_bytes(), &record_of("a", 2, 11, 10, 0)).unwrap();
        run.sort();
        let found = Index::new(merge(&[run], 11).unwrap()).get(b"a", 11).unwrap();
        assert_eq!((found.create_revision, found.version), (2, 10));
    }
}
