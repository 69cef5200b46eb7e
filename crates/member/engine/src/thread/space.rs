//! Notifies the sender of a full channel when there is space again, without a lock.

use super::sync::{AtomicBool, Ordering, fence};

/// Whether the sender of a channel waits for space.
#[derive(Default)]
pub struct SpaceRequest(AtomicBool);

impl SpaceRequest {
    /// Requests a notification when the receiver takes an item. The sender must then check the channel again, because
    /// the receiver may have taken an item before it could see the request.
    pub fn set(&self) {
        self.0.store(true, Ordering::SeqCst);
        // The receiver frees a slot, then reads the request. The sender writes the request, then checks for a free
        // slot. With a fence in between on both sides, at least one of them sees the write of the other.
        fence(Ordering::SeqCst);
    }

    /// Withdraws the request, and returns whether there was one. The receiver must call this after each item that it
    /// takes, and notify the sender if this returns true.
    pub fn take(&self) -> bool {
        fence(Ordering::SeqCst);
        self.0.load(Ordering::SeqCst) && self.0.swap(false, Ordering::SeqCst)
    }
}
