//! Search of events by key.

use crate::Event;
use crate::index::KeyRange;

/// Finds the events in key ranges. Every call must pass the same events.
///
/// The first search scans the events, because it is often the only one. The second one sorts them by key, so that many
/// watchers do not cause many scans.
#[derive(Debug, Default)]
pub(super) struct KeySearch {
    /// Result of the first search.
    scanned: Option<Vec<usize>>,
    /// Positions of all events, sorted by key.
    sorted: Option<Vec<usize>>,
}

impl KeySearch {
    /// Returns the positions of the events whose keys are in `range`, in any order.
    pub fn positions(&mut self, events: &[Event], range: &KeyRange) -> &[usize] {
        let key_at = |pos: &usize| &events[*pos].key;
        if self.scanned.is_none() {
            let matches = (0..events.len()).filter(|pos| range.contains(key_at(pos))).collect();
            return self.scanned.insert(matches);
        }

        let sorted = self.sorted.get_or_insert_with(|| {
            let mut positions: Vec<usize> = (0..events.len()).collect();
            positions.sort_by_key(key_at);
            positions
        });

        let (start, _) = range.as_request();
        let rest = &sorted[sorted.partition_point(|pos| key_at(pos) < start)..];
        let is_in_range = |pos: &usize| range.contains(key_at(pos));
        // Most watchers have no event here, and need no search for the end.
        if rest.first().is_some_and(is_in_range) { &rest[..rest.partition_point(is_in_range)] } else { &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Revision, record};

    #[test]
    fn first_and_later_searches_find_the_same_events() {
        let event = |key: &str| record::encode_delete(key.as_bytes(), Revision::new(2, 0)).event(2);
        let events = ["d", "b", "f", "d", "dd"].map(event);
        let cases: [(&str, &str, &[usize]); 9] = [
            ("a", "", &[]),
            ("c", "", &[]),
            ("d", "", &[0, 3]),
            ("g", "", &[]),
            ("b", "d", &[1]),
            ("c", "d", &[]),
            ("c", "e", &[0, 3, 4]),
            ("dd", "\0", &[2, 4]),
            ("\0", "\0", &[0, 1, 2, 3, 4]),
        ];
        for (key, end, expected) in cases {
            let (mut search, range) = (KeySearch::default(), KeyRange::new(key.into(), end.into()));
            for nth in 1..=3 {
                let mut found = search.positions(&events, &range).to_vec();
                found.sort_unstable();
                assert_eq!(found, expected, "search {nth} for {range:?}");
                assert_eq!(search.sorted.is_some(), nth > 1, "only a second search sorts");
            }
        }
    }
}
