//! The size of the current keys by prefix, from the index alone.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use backend::YieldBudget;
use bytes::Bytes;

use crate::KvReader;
use crate::index::KeyRange;

const KEYS_PER_LOCK: usize = 1000;
/// With this many prefixes, the smaller half is forgotten.
const PREFIXES_MAX: usize = 2048;
/// Space of a record in its leaf besides its value: the revision, and the header of the element.
pub(crate) const RECORD_BYTES: u64 = 17 + 16;

/// The space that the current keys take in the file, without their history.
#[derive(Debug, PartialEq, Eq)]
pub struct Usage {
    /// Size of all current records.
    pub bytes: u64,
    /// The largest prefixes with their sizes, largest first.
    pub prefixes: Vec<(Vec<u8>, u64)>,
}

impl KvReader {
    /// Visits all keys, and returns at most `count` prefixes. Concurrent writes make the sizes approximate.
    pub fn usage(&self, count: usize) -> Usage {
        let (mut bytes, mut prefixes, mut yields) =
            (0, BTreeMap::<Vec<u8>, u64>::new(), YieldBudget::default());
        let mut rest = Some(KeyRange::From(Bytes::new()));
        while let Some(range) = rest {
            let last = self.shared.index.read().visit(
                &range,
                self.current_revision(),
                KEYS_PER_LOCK,
                |key, meta| {
                    let (prefix, size) = (load::prefix_of(key), u64::from(meta.record_len) + RECORD_BYTES);
                    bytes += size;
                    match prefixes.get_mut(prefix) {
                        Some(sum) => *sum += size,
                        None => drop(prefixes.insert(prefix.to_vec(), size)),
                    }
                    ControlFlow::Continue(())
                },
            );
            rest = last.and_then(|last| range.after(&last));
            if prefixes.len() >= PREFIXES_MAX {
                prefixes = largest(prefixes, PREFIXES_MAX / 2).into_iter().collect();
            }
            yields.consume(KEYS_PER_LOCK);
        }
        Usage { bytes, prefixes: largest(prefixes, count) }
    }
}

fn largest(prefixes: BTreeMap<Vec<u8>, u64>, count: usize) -> Vec<(Vec<u8>, u64)> {
    let mut sorted: Vec<_> = prefixes.into_iter().collect();
    sorted.sort_by_key(|(_, bytes)| Reverse(*bytes));
    sorted.truncate(count);
    sorted
}
