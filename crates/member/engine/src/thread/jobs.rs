//! The jobs of the threads. They are defined here, because most threads pass jobs to each other.

use node::Input;
use replica::ApplyJob;
use store::Store;

/// A function that runs on the apply thread with write access to the store.
pub type Task = Box<dyn FnOnce(&mut Store) + Send>;

/// Called when everything that was applied before the request is committed to the database.
pub type FlushCallback = Box<dyn FnOnce() + Send>;

/// A job of the raft thread.
pub enum Raft {
    /// Step the node with this input.
    Input(Input),
    /// Send the status of the node.
    Status(tokio::sync::oneshot::Sender<node::Status>),
    /// End the thread.
    Stop,
}

/// A job of the apply thread.
pub enum Apply {
    /// A job of the [`replica::Applier`].
    Step(ApplyJob),
    /// Run a task.
    Task(Task),
    /// Pin the state for a comparison.
    Pin(replica::PinRequest),
    /// Call this when everything applied so far is committed to the database.
    Flush(FlushCallback),
    /// Wakes the thread so that it schedules its next compaction step and the end of the commit interval, after another
    /// thread has applied entries or read records.
    Wake,
}

/// A job of the commit thread.
pub enum Commit {
    /// Commit the sealed write buffer with this number.
    Sealed(replica::SealedBuffer),
    /// A defragmentation was requested.
    Defragment,
    /// End the thread.
    Stop,
}
