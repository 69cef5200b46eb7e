//! The size of the current keys by prefix, from the index alone.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use backend::YieldBudget;
use bytes::Bytes;
use usage::SpaceUse;

use crate::KvReader;
use crate::index::KeyRange;

const KEYS_PER_LOCK: usize = 1000;
/// With this many prefixes, the smaller half is forgotten.
const PREFIXES_MAX: usize = 2048;
/// Space of a record in its leaf besides its value: the revision, and the header of the element.
pub(crate) const RECORD_BYTES: u64 = 17 + 16;

/// Length of each list in the result.
const LISTED_MAX: usize = 5;

impl KvReader {
    /// Visits all keys of a file with these sizes. Concurrent writes make the result approximate.
    pub fn usage(&self, file_bytes: u64, in_use_bytes: u64) -> SpaceUse {
        let compacted = self.compact_revision();
        let mut live_bytes = 0;
        let mut prefixes = BTreeMap::<Vec<u8>, u64>::new();
        let mut rewritten = BTreeMap::new();
        let mut yields = YieldBudget::default();

        let mut rest = Some(KeyRange::From(Bytes::new()));
        while let Some(range) = rest {
            let index = self.shared.index.read();
            let last = index.visit(&range, self.current_revision(), KEYS_PER_LOCK, |key, meta| {
                let prefix = usage::prefix_of(key);
                let size = u64::from(meta.record_len) + RECORD_BYTES;
                live_bytes += size;
                if meta.version > 1 && meta.modified.main > compacted {
                    let oldest = index
                        .get(key, compacted)
                        .filter(|oldest| oldest.create_revision == meta.create_revision);
                    let versions = meta.version.abs_diff(oldest.map_or(1, |oldest| oldest.version));
                    rewritten.insert(key[..key.len().min(usage::PREFIX_BYTES_MAX)].to_vec(), versions * size);
                }
                match prefixes.get_mut(prefix) {
                    Some(sum) => *sum += size,
                    None => drop(prefixes.insert(prefix.to_vec(), size)),
                }
                ControlFlow::Continue(())
            });
            drop(index);
            rest = last.and_then(|last| range.after(&last));

            for sizes in [&mut prefixes, &mut rewritten] {
                if sizes.len() >= PREFIXES_MAX {
                    *sizes = largest(std::mem::take(sizes), PREFIXES_MAX / 2).into_iter().collect();
                }
            }
            yields.consume(KEYS_PER_LOCK);
        }

        let [largest_prefixes, rewritten_keys] = [prefixes, rewritten].map(|sizes| {
            largest(sizes, LISTED_MAX)
                .into_iter()
                .map(|(name, bytes)| (usage::prefix_text(&name), bytes))
                .collect()
        });
        let history_bytes = in_use_bytes.saturating_sub(live_bytes);
        let free_bytes = file_bytes.saturating_sub(in_use_bytes);
        SpaceUse { live_bytes, history_bytes, free_bytes, largest_prefixes, rewritten_keys }
    }
}

fn largest(prefixes: BTreeMap<Vec<u8>, u64>, count: usize) -> Vec<(Vec<u8>, u64)> {
    let mut sorted: Vec<_> = prefixes.into_iter().collect();
    sorted.sort_by_key(|(_, bytes)| Reverse(*bytes));
    sorted.truncate(count);
    sorted
}
