//! Tells which file an action needs, so that the world can delay it, and how much memory the waiting work takes.

use replica::{FileStep, LogStep};

use super::apply::JOBS_MAX;
use super::{Action, Process};

/// Files that can be slow or hang, each by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum File {
    /// Syncs of the WAL.
    WalSync,
    /// Other writes of the WAL, including new segments.
    WalWrite,
    Database,
    /// `.snap` files and received databases.
    Snapshots,
}

impl File {
    pub const ALL: [File; 4] = [File::WalSync, File::WalWrite, File::Database, File::Snapshots];
}

impl Process {
    /// Returns the file for which the action would wait.
    pub fn file_of(&self, action: Action) -> Option<File> {
        let of_log = || match self.log.next_step() {
            Some(LogStep::Sync | LogStep::FinalSync) => Some(File::WalSync),
            Some(LogStep::SaveSnapshot) => Some(File::Snapshots),
            step => step.is_none_or(LogStep::may_block).then_some(File::WalWrite),
        };
        match action {
            Action::Log => of_log(),
            Action::Node => self.writes_inline.and_then(|_| of_log()),
            Action::Snap => {
                self.files.next_step().is_some_and(FileStep::may_block).then_some(File::Snapshots)
            }
            Action::Receive => Some(File::Snapshots),
            Action::Commit | Action::Defragment => Some(File::Database),
            Action::Apply => {
                let may_block = self.to_apply.iter().take(JOBS_MAX).any(|job| self.applier.may_block(job));
                may_block.then_some(File::Database)
            }
            _ => None,
        }
    }

    /// Returns the size of the entries in memory that are not applied yet, without the largest. Each limit admits one
    /// batch of any size, and a batch has room for four of the puts that exceed the quota.
    pub fn backlog_bytes(&self) -> usize {
        let raft = self.node().raft();
        let unapplied = self.applier.index().next().0..=raft.last_index().0;
        let sizes = unapplied.filter_map(|index| raft.entry(raft::Index(index))).map(raft::Entry::size);
        let mut sizes: Vec<usize> = sizes.collect();
        sizes.sort_unstable();
        let oversized = sizes.iter().filter(|size| **size as u64 >= super::space::QUOTA_BYTES).count();
        sizes.iter().rev().skip(oversized.clamp(1, 4)).sum()
    }
}
