//! Measures for how long the stages after the node have had work without completing any. This covers every way in which
//! a disk can hang, whichever system call it happens in.

use raft::{Raft, Role};

/// A stage whose progress the node watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    /// Writes to the WAL.
    Log,
    /// Applying committed entries.
    Apply,
    /// Commits of the database.
    Commit,
    /// Reads of the WAL for followers that catch up.
    LogRead,
}

impl Stall {
    pub(crate) const ALL: [Stall; 4] = [Stall::Log, Stall::Apply, Stall::Commit, Stall::LogRead];

    /// Returns the multiple of [`crate::Config::stall_ticks`] that the stage may take. One entry can delete a million
    /// keys, no client waits for a commit, and a new leader would have to send a snapshot instead of its log.
    pub fn patience(self) -> u64 {
        match self {
            Stall::Log => 1,
            Stall::Apply => 2,
            Stall::Commit | Stall::LogRead => 10,
        }
    }
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Timer {
    /// The position of the stage at the last tick, or `None` if it had no work.
    position: Option<u64>,
    pub(crate) ticks: u64,
}

impl Timer {
    pub(crate) fn tick(&mut self, position: Option<u64>) {
        self.ticks = if position.is_some() && position == self.position { self.ticks + 1 } else { 0 };
        self.position = position;
    }

    /// Returns the ticks for which the stage has been at `position`, which is 0 if it has moved since the last tick.
    pub(crate) fn ticks_at(&self, position: u64) -> u64 {
        if self.position == Some(position) { self.ticks } else { 0 }
    }
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Stalls {
    log: Timer,
    /// Runs until all entries are applied that were waiting when it began. A trickle of progress does not hide that
    /// clients wait longer and longer.
    apply: Timer,
    /// Runs until any entry is applied.
    pub(crate) apply_halt: Timer,
    commit: Timer,
    log_read: Timer,
    pub(crate) reads_begun: u64,
    pub(crate) reads_ended: u64,
    /// Runs while the log has uncommitted entries, until any is committed.
    pub(crate) quorum: Timer,
    /// Like `quorum`, but only while this member leads. The time before its election says nothing about its followers.
    pub(crate) own_quorum: Timer,
    /// See [`crate::Input::Committing`].
    pub(crate) running_commit: Option<u64>,
}

impl Stalls {
    pub(crate) fn tick(&mut self, raft: &Raft) {
        let applied = raft.applied_index().0;
        let due = raft.committed().min(raft.persisted_index()).0;
        self.log.tick(raft.pending_writes().next());
        let unreached_target = self.apply.position.filter(|target| *target > applied);
        self.apply.tick(unreached_target.or((due > applied).then_some(due)));
        self.apply_halt.tick((applied < due).then_some(applied));

        let awaited = (raft.committed() < raft.last_index()).then_some(raft.committed().0);
        self.quorum.tick(awaited);
        self.own_quorum.tick(awaited.filter(|_| raft.soft_state().role == Role::Leader));

        self.commit.tick(self.running_commit);
        let is_reading =
            self.reads_ended < self.reads_begun && !raft.has_mutation(raft::Mutation::HungLogReadIgnored);
        self.log_read.tick(is_reading.then_some(self.reads_ended));
    }

    /// Returns the number of ticks for which the stage has been busy with the same work.
    pub(crate) fn ticks(&self, stall: Stall) -> u64 {
        match stall {
            Stall::Log => self.log.ticks,
            Stall::Apply => self.apply.ticks,
            Stall::Commit => self.commit.ticks,
            Stall::LogRead => self.log_read.ticks,
        }
    }

    /// Returns the first stage that has stalled for its multiple of `ticks`. Returns `None` if `ticks` is 0.
    pub(crate) fn exceeding(&self, ticks: u64) -> Option<Stall> {
        Stall::ALL.into_iter().find(|stall| ticks > 0 && self.ticks(*stall) / stall.patience() >= ticks)
    }
}
