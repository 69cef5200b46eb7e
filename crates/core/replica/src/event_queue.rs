//! The queue of event batches between the apply thread and the watch thread. Waking and locking are left to the caller.
//!
//! The queue drops batches while no watch stream is open, so that the watch thread is not woken, and while it is full.
//! It then only keeps the revision, and watchers read the events from the store.

/// A bounded queue of batches of type `T`.
pub struct EventQueue<T> {
    batches_max: usize,
    bytes_max: usize,
    /// Size of the records in `batches`.
    bytes: usize,
    /// Number of open watch streams.
    streams: usize,
    batches: Vec<T>,
    /// Newest revision since the last [`EventQueue::take`] whose events are not in `batches`.
    missed: Option<i64>,
    /// Whether the watch thread was woken since the last [`EventQueue::take`].
    is_woken: bool,
}

impl<T> EventQueue<T> {
    /// Creates a queue that drops batches while it contains `batches_max`, or records of `bytes_max`.
    pub fn new(batches_max: usize, bytes_max: usize) -> EventQueue<T> {
        EventQueue {
            batches_max,
            bytes_max,
            bytes: 0,
            streams: 0,
            batches: Vec::new(),
            missed: None,
            is_woken: false,
        }
    }

    /// Counts an open watch stream. Must be called before the stream is passed to the watch thread.
    pub fn open_stream(&mut self) {
        self.streams += 1;
    }

    /// Counts a closed watch stream.
    pub fn close_stream(&mut self) {
        self.streams -= 1;
    }

    /// Moves all `batches` into the queue, or leaves them to the caller if they must be dropped. `revision` is that of
    /// the last batch, and readers of the store must already see it. Returns whether the caller must wake the watch
    /// thread.
    #[must_use]
    pub fn push(&mut self, batches: &mut Vec<T>, revision: i64, bytes_of: impl Fn(&T) -> usize) -> bool {
        if self.streams > 0 && self.batches.len() < self.batches_max && self.bytes < self.bytes_max {
            self.bytes += batches.iter().map(bytes_of).sum::<usize>();
            self.batches.append(batches);
        } else {
            self.missed = Some(revision);
        }
        self.must_wake()
    }

    /// Reports that the events up to `revision` are only in the store. Returns whether the caller must wake the watch
    /// thread.
    #[must_use]
    pub fn push_missed(&mut self, revision: i64) -> bool {
        self.missed = Some(revision);
        self.must_wake()
    }

    /// Moves all batches into `into`, which must be empty. Returns the newest revision of which watchers must read the
    /// events from the store, if there is one. The watch thread must call this after each wake-up, and before it
    /// handles new streams.
    pub fn take(&mut self, into: &mut Vec<T>) -> Option<i64> {
        self.is_woken = false;
        self.bytes = 0;
        std::mem::swap(&mut self.batches, into);
        self.missed.take()
    }

    /// Returns the queued batches.
    pub fn batches(&self) -> &[T] {
        &self.batches
    }

    fn must_wake(&mut self) -> bool {
        if self.streams == 0 || self.is_woken {
            return false;
        }
        self.is_woken = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_fill_the_queue_before_their_number_does() {
        let mut queue = EventQueue::new(100, 1000);
        queue.open_stream();
        for revision in 1..=3 {
            let _ = queue.push(&mut vec![600], revision, |bytes| *bytes);
        }
        let mut taken = Vec::new();
        assert_eq!((queue.take(&mut taken), taken.len()), (Some(3), 2));
        let _ = queue.push(&mut vec![600], 4, |bytes| *bytes);
        assert_eq!(queue.batches(), [600]);
    }
}
