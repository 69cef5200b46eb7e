//! Counts the heaviest names in fixed memory: the algorithm Space-Saving, within each set of a small cache.
//!
//! A new name replaces the lightest one of its set and inherits that weight, so that a stream of unique names cannot
//! keep a heavy one out. The counts are not inherited, and are therefore never too high.

use crate::{Counts, Name, Row};

/// Periods that a table covers, including the current one.
pub const PERIODS: usize = 5;
const SETS: usize = 32;
const WAYS: usize = 8;

#[derive(Default)]
pub struct Table {
    sets: [Vec<Entry>; SETS],
}

struct Entry {
    id: u64,
    name: Name,
    /// The inherited weight and that of earlier periods. It halves in each period.
    old_weight: u64,
    /// The newest first.
    periods: [Counts; PERIODS],
}

impl Entry {
    fn weight(&self) -> u64 {
        self.old_weight + self.periods[0].weight()
    }
}

impl Table {
    /// Adds to the counts of a name. `id` is its hash, with a seed that clients do not know.
    #[inline]
    pub fn add(&mut self, id: u64, counts: &Counts, name: impl FnOnce() -> Name) {
        let set = &mut self.sets[id as usize % SETS];
        match set.iter_mut().find(|entry| entry.id == id) {
            Some(entry) => entry.periods[0].add(counts),
            None => insert(set, id, counts, name()),
        }
    }

    /// Begins a period, and forgets the oldest.
    pub fn advance(&mut self) {
        for set in &mut self.sets {
            set.retain_mut(|entry| {
                entry.old_weight = entry.weight() / 2;
                entry.periods.rotate_right(1);
                entry.periods[0] = Counts::default();
                entry.periods != [Counts::default(); PERIODS]
            });
        }
    }

    /// Returns the counts of all periods.
    pub fn rows(&self) -> impl Iterator<Item = Row> {
        self.sets.iter().flatten().map(|entry| {
            let mut counts = Counts::default();
            for period in &entry.periods {
                counts.add(period);
            }
            Row { name: entry.name.clone(), counts }
        })
    }
}

#[cold]
fn insert(set: &mut Vec<Entry>, id: u64, counts: &Counts, name: Name) {
    let mut entry = Entry { id, name, old_weight: 0, periods: Default::default() };
    entry.periods[0] = *counts;
    if set.len() < WAYS {
        set.push(entry);
    } else if let Some(lightest) = set.iter_mut().min_by_key(|entry| entry.weight()) {
        *lightest = Entry { old_weight: lightest.weight(), ..entry };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(table: &mut Table, id: u64) {
        let name = || Name { name: id.to_string(), ..Name::default() };
        table.add(id, &Counts { requests: 1, ..Counts::default() }, name);
    }

    #[test]
    fn heavy_name_is_found_among_unique_ones_even_if_it_comes_late() {
        let mut table = Table::default();
        for id in 100..100_000 {
            count(&mut table, id);
            if id >= 50_000 && id % 50 == 0 {
                count(&mut table, 7);
            }
        }
        let rows = crate::merge(table.rows());
        assert_eq!((&*rows[0].name.name, rows[1].counts.requests, rows.len()), ("7", 1, SETS * WAYS));
        assert!((990..=1000).contains(&rows[0].counts.requests));
    }

    #[test]
    fn counts_end_with_the_last_period() {
        let mut table = Table::default();
        count(&mut table, 1);
        for _ in 0..PERIODS {
            assert_eq!(table.rows().map(|row| row.counts.requests).collect::<Vec<_>>(), [1]);
            table.advance();
        }
        assert_eq!(table.rows().count(), 0);
    }
}
