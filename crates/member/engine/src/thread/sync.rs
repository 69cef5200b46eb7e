//! Locks and atomics of the files that `search/tests/threads` checks. That test replaces this module.

pub use std::sync::atomic::{AtomicBool, Ordering, fence};

pub use parking_lot::{Condvar, Mutex};
