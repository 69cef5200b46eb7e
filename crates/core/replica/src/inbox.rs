//! The queue of a thread that sleeps while it has no work. Determines which items must wake the thread. Waking and
//! locking are left to the caller.

use crate::Mutation;
use crate::mutation::InjectedMutation;

/// Sleep state of the thread that owns an [`Inbox`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sleep {
    /// The thread is awake.
    Awake,
    /// The thread sleeps, and every new item wakes it.
    Light,
    /// The thread sleeps, and only items added with [`Inbox::push`] wake it.
    Deep,
}

/// The queue of a thread that may sleep.
pub struct Inbox<T> {
    items: Vec<T>,
    sleep: Sleep,
    mutation: InjectedMutation,
}

impl<T> Inbox<T> {
    /// Returns an empty queue with an owner that is awake.
    pub fn new() -> Inbox<T> {
        Inbox { items: Vec::new(), sleep: Sleep::Awake, mutation: InjectedMutation::default() }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Adds an item. Returns whether the owner must be woken.
    #[must_use]
    pub fn push(&mut self, item: T) -> bool {
        self.items.push(item);
        self.wake()
    }

    /// Adds an item that does not wake the owner from [`Sleep::Deep`]. Returns whether the owner must be woken.
    #[must_use]
    pub fn push_without_wake(&mut self, item: T) -> bool {
        self.items.push(item);
        self.sleep == Sleep::Light && self.wake()
    }

    fn wake(&mut self) -> bool {
        std::mem::replace(&mut self.sleep, Sleep::Awake) != Sleep::Awake
    }

    /// Sets the sleep state of the owner if the queue is empty. Returns false if items are queued, so that the owner
    /// must not sleep.
    pub fn try_sleep(&mut self, sleep: Sleep) -> bool {
        let sleeps = self.items.is_empty() || self.mutation.is(Mutation::WakeUpLost);
        if sleeps {
            self.sleep = sleep;
        }
        sleeps
    }

    /// Changes the sleep state of a sleeping owner, after another thread has done its work. Returns whether the owner
    /// must be woken, because it must no longer ignore the queued items.
    #[must_use]
    pub fn change_sleep(&mut self, sleep: Sleep) -> bool {
        if self.sleep == Sleep::Awake || self.mutation.is(Mutation::SleepStateUnchanged) {
            return false;
        }
        self.sleep = sleep;
        sleep == Sleep::Light && !self.items.is_empty() && self.wake()
    }

    /// Moves all items to `into`, which must be empty, and marks the owner as awake.
    pub fn take(&mut self, into: &mut Vec<T>) {
        self.sleep = Sleep::Awake;
        std::mem::swap(&mut self.items, into);
    }

    /// If the owner sleeps, moves all items to `into`, which must be empty, and returns true. The calling thread may
    /// then do the work of the owner.
    pub fn take_if_asleep(&mut self, into: &mut Vec<T>) -> bool {
        let sleeps = self.sleep != Sleep::Awake;
        if sleeps {
            std::mem::swap(&mut self.items, into);
        }
        sleeps
    }

    /// Returns the sleep state of the owner.
    pub fn sleep(&self) -> Sleep {
        self.sleep
    }

    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.items.len()
    }

    /// Returns whether nothing is queued.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        Inbox::new()
    }
}
