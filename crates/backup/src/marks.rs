//! The times at which a member has applied the entries that are not shipped yet. Entries themselves have no time.

use crate::Mark;

/// At this number, every second mark is dropped.
const MARKS_MAX: usize = 1 << 16;

/// Marks in the order of their indexes, each with its time on the steady clock.
#[derive(Default)]
pub struct Marks(Vec<(Mark, u64)>);

impl Marks {
    /// Adds a mark, unless its index already has one.
    pub fn add(&mut self, mark: Mark, steady_ms: u64) {
        if self.0.last().is_some_and(|(last, _)| last.index >= mark.index) {
            return;
        }
        if self.0.len() >= MARKS_MAX {
            self.0 = self.0.iter().step_by(2).copied().collect();
        }
        self.0.push((mark, steady_ms));
    }

    /// Drops the marks up to `index`.
    pub fn release(&mut self, index: u64) {
        self.0.drain(..self.count_up_to(index));
    }

    /// Returns the marks after `index`.
    pub fn after(&self, index: u64) -> Vec<Mark> {
        self.0[self.count_up_to(index)..].iter().map(|(mark, _)| *mark).collect()
    }

    /// Returns the steady time of the first mark after `index`.
    pub fn changed_ms(&self, index: u64) -> Option<u64> {
        self.0.get(self.count_up_to(index)).map(|(_, steady_ms)| *steady_ms)
    }

    fn count_up_to(&self, index: u64) -> usize {
        self.0.partition_point(|(mark, _)| mark.index <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_outage_keeps_the_oldest_mark_in_bounded_memory() {
        let mut marks = Marks::default();
        (1..300_000).for_each(|index| marks.add(Mark { index, ..Mark::default() }, 0));
        assert!(marks.0.len() <= MARKS_MAX && marks.after(0)[0].index == 1);
    }
}
