//! The times at which a member has applied the entries that are not shipped yet. Entries themselves have no time.

use crate::{Jump, Mark};

/// At this number, every second mark is dropped.
const MARKS_MAX: usize = 1 << 16;

/// Marks in the order of their indexes, each with its time on the steady clock.
#[derive(Default)]
pub struct Marks {
    marks: Vec<(Mark, u64)>,
    /// The wall clock and the steady clock at the last mark.
    clocks_ms: Option<(u64, u64)>,
    jump: Option<Jump>,
}

impl Marks {
    /// Adds a mark, unless its index already has one.
    pub fn add(&mut self, mark: Mark, steady_ms: u64) {
        if self.marks.last().is_some_and(|(last, _)| last.index >= mark.index) {
            return;
        }

        let previous = self.clocks_ms.replace((mark.time_ms, steady_ms));
        if let Some((time_ms, since_ms)) = previous {
            let jump = Jump::between(time_ms + (steady_ms - since_ms), mark.time_ms);
            self.jump = self.jump.into_iter().chain(jump).reduce(Jump::merge);
        }

        if self.marks.len() >= MARKS_MAX {
            self.marks = self.marks.iter().step_by(2).copied().collect();
        }
        self.marks.push((mark, steady_ms));
    }

    /// Returns the jumps of the wall clock since the last call, merged.
    pub fn take_jump(&mut self) -> Option<Jump> {
        self.jump.take()
    }

    /// Drops the marks up to `index`.
    pub fn release(&mut self, index: u64) {
        self.marks.drain(..self.count_up_to(index));
    }

    /// Returns the marks after `index`.
    pub fn after(&self, index: u64) -> Vec<Mark> {
        self.marks[self.count_up_to(index)..].iter().map(|(mark, _)| *mark).collect()
    }

    /// Returns the steady time of the first mark after `index`.
    pub fn changed_ms(&self, index: u64) -> Option<u64> {
        self.marks.get(self.count_up_to(index)).map(|(_, steady_ms)| *steady_ms)
    }

    fn count_up_to(&self, index: u64) -> usize {
        self.marks.partition_point(|(mark, _)| mark.index <= index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jump_of_the_wall_clock_is_told_from_an_idle_time() {
        let mut marks = Marks::default();
        let jumps = [(1, 0, 0), (2, 5000, 5000), (3, 9000, 5100)].map(|(index, time_ms, steady_ms)| {
            marks.add(Mark { index, time_ms, ..Mark::default() }, steady_ms);
            marks.take_jump().is_some()
        });
        assert_eq!(jumps, [false, false, true]);
    }

    #[test]
    fn long_outage_keeps_the_oldest_mark_in_bounded_memory() {
        let mut marks = Marks::default();
        (1..300_000).for_each(|index| marks.add(Mark { index, ..Mark::default() }, 0));
        assert!(marks.marks.len() <= MARKS_MAX && marks.after(0)[0].index == 1);
    }
}
