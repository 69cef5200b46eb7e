//! Bounded queue between the threads that produce items and the thread that writes them. Pushing never blocks.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Items that wait for the writer.
pub struct Queue<T> {
    state: Mutex<State<T>>,
    /// Wakes the writer when there are items or the queue is closed.
    not_empty: Condvar,
    /// Wakes [`Queue::flush`] when everything is written.
    drained: Condvar,
    /// Limit on the total size of the queued items.
    bytes_max: usize,
    /// How long the writer lets a batch accumulate after its first item. Fewer wakeups make pushing cheaper.
    batch_delay: Duration,
    is_full: AtomicBool,
}

struct State<T> {
    items: VecDeque<T>,
    bytes: usize,
    /// Number of items dropped since the writer last took items.
    dropped: u64,
    /// Whether the writer is writing items that it has taken.
    is_writing: bool,
    is_closed: bool,
}

/// What to do with an item while the queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhenFull {
    /// Drop and count the item.
    Drop,
    /// Queue the item in spite of the limit.
    Enqueue,
}

impl<T> Queue<T> {
    pub fn new(bytes_max: usize, batch_delay: Duration) -> Queue<T> {
        let state =
            State { items: VecDeque::new(), bytes: 0, dropped: 0, is_writing: false, is_closed: false };
        Queue {
            state: Mutex::new(state),
            not_empty: Condvar::new(),
            drained: Condvar::new(),
            bytes_max,
            batch_delay,
            is_full: AtomicBool::new(false),
        }
    }

    /// Queues an item of `bytes` bytes. Returns false if it was dropped.
    pub fn push(&self, item: T, bytes: usize, when_full: WhenFull) -> bool {
        let mut state = self.state.lock();
        if state.bytes + bytes > self.bytes_max {
            self.is_full.store(true, Ordering::Relaxed);
            if when_full == WhenFull::Drop {
                drop(state);
                self.record_drop();
                return false;
            }
        }

        state.bytes += bytes;
        state.items.push_back(item);
        drop(state);
        self.not_empty.notify_one();
        true
    }

    /// Counts a dropped item. The writer reports the number even if no other item follows.
    pub fn record_drop(&self) {
        self.state.lock().dropped += 1;
        self.not_empty.notify_one();
    }

    /// Returns whether the limit was reached since the writer last took items.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Closes the queue. The writer exits after it has written all items.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.not_empty.notify_one();
    }

    pub fn is_closed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Waits until all items and the number of dropped ones are written, or `deadline` has passed.
    pub fn flush(&self, deadline: Instant) {
        let mut state = self.state.lock();
        while !state.items.is_empty() || state.dropped > 0 || state.is_writing {
            if self.drained.wait_until(&mut state, deadline).timed_out() {
                return;
            }
        }
    }

    /// Waits for items and moves all of them into `items`, which must be empty. Called by the writer after it has
    /// written the previous batch. Returns the number of items dropped since the previous call, or `None` if the queue
    /// is closed and empty.
    pub fn take(&self, items: &mut VecDeque<T>) -> Option<u64> {
        let mut state = self.state.lock();
        state.is_writing = false;
        while state.items.is_empty() && state.dropped == 0 {
            self.drained.notify_all();
            if state.is_closed {
                return None;
            }
            self.not_empty.wait(&mut state);
        }

        if !self.batch_delay.is_zero() && !state.is_closed {
            drop(state);
            std::thread::sleep(self.batch_delay);
            state = self.state.lock();
        }

        state.is_writing = true;
        state.bytes = 0;
        self.is_full.store(false, Ordering::Relaxed);
        std::mem::swap(&mut state.items, items);
        Some(std::mem::take(&mut state.dropped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_queue_drops_or_enqueues_items_as_requested() {
        let queue = Queue::new(10, Duration::ZERO);
        let mut items = VecDeque::new();
        assert!(queue.push(1, 6, WhenFull::Drop) && !queue.is_full());
        assert!(!queue.push(2, 6, WhenFull::Drop) && queue.is_full());
        assert!(queue.push(3, 6, WhenFull::Enqueue));
        queue.record_drop();
        assert_eq!((queue.take(&mut items), items.iter().copied().collect()), (Some(2), vec![1, 3]));
        assert!(!queue.is_full());
        items.clear();
        queue.close();
        assert_eq!(queue.take(&mut items), None);
    }

    #[test]
    fn flush_waits_until_dropped_items_are_reported() {
        let queue = Queue::<u8>::new(10, Duration::ZERO);
        queue.record_drop();
        let deadline = Instant::now() + Duration::from_millis(20);
        queue.flush(deadline);
        assert!(Instant::now() >= deadline, "flush returned before the drop count was reported");
    }

    #[test]
    fn item_that_is_larger_than_the_queue_wakes_the_writer() {
        let queue = Queue::new(10, Duration::ZERO);
        std::thread::scope(|scope| {
            scope.spawn(|| while queue.take(&mut VecDeque::new()).is_some() {});
            std::thread::sleep(Duration::from_millis(20));
            queue.push(1, 11, WhenFull::Drop);
            let deadline = Instant::now() + Duration::from_secs(10);
            queue.flush(deadline);
            queue.close();
            assert!(Instant::now() < deadline);
        });
    }

    #[test]
    fn items_pushed_within_the_delay_are_taken_together() {
        let queue = Queue::new(1000, Duration::from_secs(1));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut items = VecDeque::new();
                queue.take(&mut items);
                items.len()
            });
            for n in 0..10 {
                queue.push(n, 1, WhenFull::Drop);
                std::thread::sleep(Duration::from_millis(1));
            }
            assert_eq!(writer.join().expect("the writer"), 10);
        });
    }
}
