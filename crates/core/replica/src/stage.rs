//! The order in which the stages of a member stop.

/// A stage with a queue of jobs. The server runs each on a thread.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Stage {
    /// [`crate::Consensus`]. Its last input is [`node::Input::Stop`].
    Consensus,
    /// [`crate::SnapshotFiles`]. Its last job is [`crate::FileJob::Stop`].
    SnapshotFiles,
    /// [`crate::LogWriter`]. Its last job is [`crate::LogJob::Stop`].
    LogWriter,
    /// [`crate::Applier`]. Its last job is [`crate::ControlJob::Stop`].
    Applier,
    /// Commits sealed write buffers to the database.
    Committer,
    /// Distributes the events of the [`crate::EventQueue`].
    Watch,
}

impl Stage {
    /// The order of a graceful stop. Each stage completes its queued jobs before the next one is stopped, so that all
    /// writes of the node and records of saved snapshots reach the WAL, and all applied entries reach the database.
    /// Jobs for a stage that has already stopped are dropped.
    pub const STOP_ORDER: [Stage; 6] = [
        Stage::Consensus,
        Stage::SnapshotFiles,
        Stage::LogWriter,
        Stage::Applier,
        Stage::Committer,
        Stage::Watch,
    ];
}
