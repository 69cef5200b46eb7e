//! The job queue of a thread: many senders push items, and one receiver takes all queued items at once.
//!
//! Pushing never blocks. The queues have no limits of their own, because dropping a notification could block the member
//! forever. Requests and messages are limited before their jobs are added.

use std::sync::Arc;
use std::time::Instant;

use replica::{Inbox, Sleep};

use super::sync::{Condvar, Mutex};

struct Shared<T> {
    state: Mutex<State<T>>,
    wake: Condvar,
}

struct State<T> {
    inbox: Inbox<T>,
    closed: bool,
}

/// The sending half. Cheap to clone.
pub struct Sender<T>(Arc<Shared<T>>);

/// The receiving half.
pub struct Receiver<T>(Arc<Shared<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Sender(self.0.clone())
    }
}

/// Creates a queue.
pub fn mailbox<T>() -> (Sender<T>, Receiver<T>) {
    let state = Mutex::new(State { inbox: Inbox::new(), closed: false });
    let shared = Arc::new(Shared { state, wake: Condvar::new() });
    (Sender(shared.clone()), Receiver(shared))
}

impl<T> Sender<T> {
    /// Queues an item and wakes the receiver. Returns the item if the receiver was dropped.
    pub fn push(&self, item: T) -> Result<(), T> {
        self.add(item, Inbox::push)
    }

    /// Queues an item, but does not wake a receiver from [`Sleep::Deep`]. Returns the item if the receiver was dropped.
    pub fn push_without_wake(&self, item: T) -> Result<(), T> {
        self.add(item, Inbox::push_without_wake)
    }

    fn add(&self, item: T, push: fn(&mut Inbox<T>, T) -> bool) -> Result<(), T> {
        let mut state = self.0.state.lock();
        if state.closed {
            return Err(item);
        }
        let must_wake = push(&mut state.inbox, item);
        drop(state);
        if must_wake {
            self.0.wake.notify_one();
        }
        Ok(())
    }

    /// Returns whether the receiver sleeps and the queue is empty: all jobs so far are done.
    pub fn is_idle(&self) -> bool {
        let state = self.0.state.lock();
        state.inbox.sleep() != Sleep::Awake && state.inbox.is_empty()
    }

    /// If the receiver sleeps, moves all queued items into `into`, which must be empty, and returns true. The caller
    /// may then do the receiver's work.
    pub fn take_if_asleep(&self, into: &mut Vec<T>) -> bool {
        self.0.state.lock().inbox.take_if_asleep(into)
    }

    /// Changes the sleep state of the receiver if it sleeps. See [`Inbox::change_sleep`].
    pub fn change_sleep(&self, sleep: Sleep) {
        if self.0.state.lock().inbox.change_sleep(sleep) {
            self.0.wake.notify_one();
        }
    }

    /// Returns the number of queued items.
    pub fn len(&self) -> usize {
        self.0.state.lock().inbox.len()
    }

    /// Returns whether no item is queued.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl<T> Receiver<T> {
    /// Moves all queued items into `into`, which must be empty. Blocks until an item is queued or the time `until` is
    /// reached.
    pub fn take(&self, into: &mut Vec<T>, until: Option<Instant>) {
        self.take_with_sleep(Sleep::Light, into, until);
    }

    /// Like [`Receiver::take`], but `sleep` determines which items wake the receiver.
    pub fn take_with_sleep(&self, sleep: Sleep, into: &mut Vec<T>, until: Option<Instant>) {
        let mut state = self.0.state.lock();
        // The state stays `Awake` if items are queued. It is only set once, because a sender may change it.
        state.inbox.try_sleep(sleep);
        while state.inbox.sleep() != Sleep::Awake {
            match until {
                None => self.0.wake.wait(&mut state),
                Some(until) => {
                    if self.0.wake.wait_until(&mut state, until).timed_out() {
                        break;
                    }
                }
            }
        }
        state.inbox.take(into);
    }

    /// Moves all queued items into `into` without sleeping.
    pub fn take_now(&self, into: &mut Vec<T>) {
        self.0.state.lock().inbox.take(into);
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.closed = true;
        state.inbox = Inbox::new();
    }
}
