//! Locks and atomics of the files that `tests/model` checks. That test replaces this module.

pub use std::sync::atomic::{AtomicBool, Ordering, fence};

pub use parking_lot::{Condvar, Mutex};
