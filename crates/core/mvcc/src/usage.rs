//! The size of the current keys by prefix, from the index alone.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use backend::YieldBudget;
use bytes::Bytes;

use crate::KvReader;
use crate::index::KeyRange;

const KEYS_PER_LOCK: usize = 1000;
const PREFIX_BYTES_MAX: usize = 64;
/// With this many prefixes, the smaller half is forgotten.
const PREFIXES_MAX: usize = 2048;
/// Space of a record in its leaf besides its value: the revision, and the header of the element.
const RECORD_BYTES: u64 = 17 + 16;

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
                    let (prefix, size) = (prefix_of(key), u64::from(meta.record_len) + RECORD_BYTES);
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

/// Returns the first two directories of a key, such as `/registry/pods/`. Without one, returns the part before the
/// first digit.
fn prefix_of(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    let directory = (1..key.len()).filter(|at| key[*at] == b'/').take(2).last().map(|at| at + 1);
    &key[..directory.or_else(|| key.iter().position(u8::is_ascii_digit)).unwrap_or(key.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_has_up_to_two_directories() {
        for (key, prefix) in
            [("/registry/pods/a/b", "/registry/pods/"), ("a/b", "a/"), ("job-17", "job-"), ("", "")]
        {
            assert_eq!(prefix_of(key.as_bytes()), prefix.as_bytes());
        }
    }
}
