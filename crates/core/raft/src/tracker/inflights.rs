//! Flow control: the window of append messages in flight to one follower, limited by count and bytes.

use std::collections::VecDeque;

use crate::Index;

/// Last index and size of each message in flight, oldest first.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Inflights {
    sent: VecDeque<(Index, usize)>,
    bytes: usize,
    count_max: usize,
    bytes_max: usize,
}

impl Inflights {
    pub(crate) fn new(count_max: usize, bytes_max: usize) -> Inflights {
        Inflights { sent: VecDeque::new(), bytes: 0, count_max, bytes_max }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.sent.len() >= self.count_max || self.bytes >= self.bytes_max
    }

    /// Records a sent message whose last entry is `last`.
    pub(crate) fn add(&mut self, last: Index, bytes: usize) {
        self.sent.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes all messages up to `index`, which the follower has acknowledged.
    pub(crate) fn free_to(&mut self, index: Index) {
        while let Some(&(last, bytes)) = self.sent.front() {
            if last > index {
                break;
            }
            self.bytes -= bytes;
            self.sent.pop_front();
        }
    }

    pub(crate) fn clear(&mut self) {
        self.sent.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_limited_by_count_and_bytes() {
        let mut window = Inflights::new(3, 100);
        for (last, bytes, full) in [(1, 10, false), (2, 10, false), (3, 10, true)] {
            window.add(Index(last), bytes);
            assert_eq!(window.is_full(), full, "after {last}");
        }
        window.free_to(Index(2));
        assert!(!window.is_full());
        window.add(Index(9), 90);
        assert!(window.is_full(), "100 bytes are in flight");
        window.free_to(Index(8));
        assert!(!window.is_full(), "entry 3 is acknowledged, 9 is not");
        window.clear();
        assert_eq!((window.bytes, window.sent.len()), (0, 0));
    }
}
