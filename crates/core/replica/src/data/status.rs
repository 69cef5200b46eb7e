//! What a member knows about its own files. [`super::markers`] preserves it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::bootstrap::{Beginning, Sameness};
use raft::{Index, Loss, Term};
use serde::{Deserialize, Serialize};

use super::markers::DAMAGED;
use crate::{Database, Finding, Mutation};

/// What a comparison, an error or the operator has found out about a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ConditionFlags", into = "ConditionFlags")]
pub enum Condition {
    /// No damage is known.
    #[default]
    Sound,
    /// Parts of the file cannot be read. Answers from the other parts are right.
    Unreadable,
    /// Clients must get none of the data.
    Wrong,
}

/// The form in which members exchange a [`Condition`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ConditionFlags {
    is_damaged: bool,
    is_unreadable: bool,
}

impl Condition {
    pub(super) fn of(is_damaged: bool, is_unreadable: bool) -> Condition {
        match (is_damaged, is_unreadable) {
            (false, _) => Condition::Sound,
            (true, true) => Condition::Unreadable,
            (true, false) => Condition::Wrong,
        }
    }
}

impl From<ConditionFlags> for Condition {
    fn from(flags: ConditionFlags) -> Condition {
        Condition::of(flags.is_damaged, flags.is_unreadable)
    }
}

impl From<Condition> for ConditionFlags {
    fn from(condition: Condition) -> ConditionFlags {
        ConditionFlags {
            is_damaged: condition != Condition::Sound,
            is_unreadable: condition == Condition::Unreadable,
        }
    }
}

/// Whether a member has bootstrapped its cluster without data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bootstrapped {
    /// It has joined, a person has chosen its data, or Go etcd has created it.
    #[default]
    No,
    /// As the only member. A first member that has lost its disk does the same.
    Alone,
    /// Together with others.
    WithOthers,
}

/// What is known about the log of a member. A copy of another database changes nothing of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStatus {
    /// Whether the log has begun with a bootstrap.
    pub bootstrapped: Bootstrapped,
    /// The acknowledged entries that it lacks.
    pub loss: Option<Loss>,
    /// See [`Finding::of_learners`].
    pub has_false_members: bool,
    /// See [`Finding::OnlyCopy`]. It ends when the log is continued by a leader.
    pub has_only_copy: bool,
    /// Whether each start since the last one that has obeyed `--force-new-cluster` has had that flag too.
    pub is_forced: bool,
    /// The Unix time at which the cluster began to serve after a restore, a recovery, a salvage or a forced start.
    pub rewound_s: Option<u64>,
}

impl LogStatus {
    /// The value of [`LogStatus::rewound_s`] until the cluster serves.
    pub const JUST_REWOUND: u64 = 0;

    /// Returns whether a log with this snapshot and last term has nothing but a restore. The first election has the term
    /// 2, and only a restore or a bootstrap takes a snapshot before it.
    pub(crate) fn is_just_restored(&self, snapshot: Index, last_term: Term) -> bool {
        self.bootstrapped == Bootstrapped::No && snapshot > Index(0) && last_term == Term(1)
    }
}

/// How far the files of a member can be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataStatus {
    /// The known damage of the database.
    #[serde(flatten)]
    pub condition: Condition,
    /// Whether the key index refers to records that an [unreadable](Condition::Unreadable) file lacks. Only that index
    /// makes their reads fail, so the condition is saved as [`Condition::Wrong`].
    #[serde(skip)]
    pub lacks_records: bool,
    /// What is known about the log. It is not sent to other members.
    #[serde(skip)]
    pub log_status: LogStatus,
    /// The members that have other data, while it is not known who is right, each with the generation of that data.
    #[serde(rename = "opponents")]
    pub disputed_with: BTreeMap<u64, u64>,
    /// Whether the database came from another member, and has not been confirmed independently since.
    pub is_copy: bool,
    /// Hash of the first request in the log. It tells apart clusters that were started with the same ids.
    #[serde(rename = "history")]
    pub first_request: Option<u64>,
    /// Whether independent voters outside of this member's dispute have the other data too. Not saved.
    #[serde(skip)]
    pub is_outvoted: bool,
    /// The members that have the same disputes as this member, and none with it. Not saved.
    #[serde(skip)]
    pub same_side: BTreeSet<u64>,
    /// Number of times that the database was replaced with a copy.
    pub generation: u64,
}

impl DataStatus {
    /// Returns whether the data is known to be wrong, so that clients must get none of it.
    pub fn is_wrong(&self) -> bool {
        self.condition == Condition::Wrong
    }

    /// Returns whether the database needs a repair.
    pub fn is_damaged(&self) -> bool {
        self.condition != Condition::Sound
    }

    /// Returns all that speaks against the files.
    pub fn findings(&self) -> Vec<Finding> {
        let all = [
            (Finding::Unreadable, self.condition == Condition::Unreadable),
            (Finding::Wrong, self.is_wrong()),
            (Finding::Disputed, self.is_disputed()),
            (Finding::LostEntries, self.log_status.loss.is_some()),
            (Finding::FalseMembers, self.log_status.has_false_members),
            (Finding::OnlyCopy, self.log_status.has_only_copy),
        ];
        all.into_iter().filter_map(|(finding, holds)| holds.then_some(finding)).collect()
    }

    pub(crate) fn set_unreadable(&mut self) {
        if !self.is_wrong() {
            self.condition = Condition::Unreadable;
        }
    }

    /// Returns whether the member should give no copy to anybody, and should not lead.
    pub fn is_suspect(&self) -> bool {
        self.is_damaged() || self.is_disputed()
    }

    /// Returns whether the member differs from another, and either may be right.
    pub fn is_disputed(&self) -> bool {
        !self.is_damaged() && !self.disputed_with.is_empty()
    }

    /// Compares the history of this member with that of one that has this [`DataStatus::first_request`].
    pub fn compare_history(&self, first_request: Option<u64>) -> Sameness {
        Beginning::of_first_request(self.first_request).compare(&Beginning::of_first_request(first_request))
    }

    /// Returns whether a Raft snapshot may go to `receiver`, which `is_needed` if no quorum commits without it.
    ///
    /// A disputed copy overwrites data that could show who is right, so only an outage justifies it. The other party of
    /// a dispute never gets one, because its data may be the last that is right.
    pub fn sends_snapshot(&self, receiver: u64, is_needed: bool) -> bool {
        !self.is_suspect() || (self.is_disputed() && is_needed && !self.disputed_with.contains_key(&receiver))
    }

    /// Returns why a snapshot of `sender` must not replace the database, which may be the last good copy. A member on the
    /// same side of a dispute does not have the other side's data, and [sends](DataStatus::sends_snapshot) a snapshot
    /// only to regain a quorum.
    pub fn admit_snapshot(&self, sender: u64) -> Result<(), Finding> {
        if self.log_status.has_only_copy {
            return Err(Finding::OnlyCopy);
        }
        if self.is_disputed() && !self.is_outvoted && !self.same_side.contains(&sender) {
            return Err(Finding::Disputed);
        }
        Ok(())
    }
}

/// The data status that all clones of a [`Database`] share.
#[derive(Default)]
pub(crate) struct SharedStatus {
    /// Never locked during disk access.
    current: Mutex<DataStatus>,
    /// Whether the marker existed after the last update, or `None` before the first. Locked during an update.
    had_marker: Mutex<Option<bool>>,
    /// [`DataStatus::is_wrong`], for each request.
    is_wrong: AtomicBool,
    /// [`DataStatus::is_damaged`], for each txn and list.
    is_damaged: AtomicBool,
    /// See [`Database::request_comparison`].
    needs_comparison: AtomicBool,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Database {
    /// Returns the data status after the last load or update. Does not block.
    pub fn data_status(&self) -> DataStatus {
        lock(&self.data_status.current).clone()
    }

    /// Returns [`DataStatus::is_wrong`] without a lock.
    #[inline]
    pub fn is_wrong(&self) -> bool {
        self.data_status.is_wrong.load(Ordering::Acquire)
    }

    /// Returns [`DataStatus::is_damaged`] without a lock.
    #[inline]
    pub fn is_damaged(&self) -> bool {
        self.data_status.is_damaged.load(Ordering::Acquire)
    }

    /// Asks for a comparison, because something has happened that damage would explain. Does not block.
    pub fn request_comparison(&self) {
        self.data_status.needs_comparison.store(true, Ordering::Release);
    }

    /// Returns whether [`Database::request_comparison`] was called since the last call.
    pub fn take_comparison_request(&self) -> bool {
        self.data_status.needs_comparison.swap(false, Ordering::AcqRel)
    }

    /// Reads the data status. Later calls notice a marker that the operator has created or deleted, and repeat a failed
    /// save.
    pub fn load_status(&self) -> io::Result<DataStatus> {
        self.update_status(|_| ()).map(|()| self.data_status())
    }

    /// Records that the data is wrong.
    pub fn mark_damaged(&self) -> io::Result<()> {
        self.update_status(|data_status| data_status.condition = Condition::Wrong)
    }

    /// Records that a part of the database cannot be read.
    pub fn mark_unreadable(&self) -> io::Result<()> {
        self.update_status(DataStatus::set_unreadable)
    }

    /// Records that the database [lacks records](DataStatus::lacks_records).
    pub fn mark_incomplete(&self) -> io::Result<()> {
        self.update_status(|data_status| {
            data_status.set_unreadable();
            data_status.lacks_records = true;
        })
    }

    /// Records a fact about the log.
    pub fn update_log_status(&self, change: impl FnOnce(&mut LogStatus)) -> io::Result<()> {
        self.update_status(|data_status| change(&mut data_status.log_status))
    }

    /// Returns the state from which the member has begun its cluster, if that is known. See [`wal::origin`].
    pub fn origin(&self, wal_dir: &Path) -> Option<String> {
        let began_empty = || {
            self.read_markers()
                .is_ok_and(|(data_status, _)| data_status.log_status.bootstrapped != Bootstrapped::No)
        };
        wal::origin::read(&*self.disk, wal_dir).or_else(|| began_empty().then(|| wal::origin::EMPTY.into()))
    }

    /// Returns whether `--force-new-cluster` has had its effect, and is ignored. Writes nothing.
    pub fn is_forced(&self) -> bool {
        self.read_markers().is_ok_and(|(data_status, _)| data_status.log_status.is_forced)
    }

    /// Reads what earlier runs have found. Writes nothing.
    pub fn stored_findings(&self) -> io::Result<Vec<Finding>> {
        match self.read_markers() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            read => Ok(read?.0.findings()),
        }
    }

    /// Ends the dispute with a member that asks for a copy, and so admits that it is damaged. It may be unable to start
    /// and say so in a comparison.
    pub fn end_dispute(&self, member: u64) -> io::Result<()> {
        self.update_status(|data_status| _ = data_status.disputed_with.remove(&member))
    }

    /// Records the result of a comparison that began with the data status `before`, unless that is outdated.
    pub fn record_status(&self, before: &DataStatus, after: DataStatus) -> io::Result<()> {
        self.update_status(|data_status| {
            if *data_status == (DataStatus { log_status: data_status.log_status, ..before.clone() }) {
                *data_status = DataStatus { log_status: data_status.log_status, ..after };
            }
        })
    }

    /// Runs `replace`, which puts a copy in the place of the database. No crash lets the copy pass for an original.
    pub(crate) fn replace_with_copy(&self, replace: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.update_status(|data_status| data_status.is_copy = true)?;
        replace()?;
        self.update_status(|data_status| {
            let first_request = data_status.first_request;
            let generation = data_status.generation + 1;
            *data_status = DataStatus {
                is_copy: true,
                first_request,
                generation,
                log_status: data_status.log_status,
                ..DataStatus::default()
            };
        })
    }

    /// Returns whether the marker of a damaged database exists.
    pub fn is_marked(&self) -> bool {
        self.disk.exists(&self.dir.join(DAMAGED))
    }

    /// Changes the data status and saves it. The change holds for this process even if it cannot be saved.
    pub(crate) fn update_status(&self, change: impl FnOnce(&mut DataStatus)) -> io::Result<()> {
        let mut had_marker = lock(&self.data_status.had_marker);
        let (saved, files) = self.read_markers()?;
        let was_marked = saved.is_damaged();
        let mut data_status = self.data_status();
        match *had_marker {
            None => data_status = saved,
            Some(had) if had != was_marked => data_status.condition = saved.condition,
            Some(_) => {}
        }

        change(&mut data_status);
        data_status.lacks_records &= data_status.condition == Condition::Unreadable;
        lock(&self.data_status.current).clone_from(&data_status);
        self.data_status.is_damaged.store(data_status.is_damaged(), Ordering::Release);
        self.data_status.is_wrong.store(data_status.is_wrong(), Ordering::Release);

        if self.mutation.is(Mutation::VerdictNotSaved) {
            data_status =
                DataStatus { condition: Condition::Sound, disputed_with: BTreeMap::new(), ..data_status };
        }
        let result = self.write_markers(&files, &data_status);
        let is_unchanged = was_marked == data_status.is_damaged();
        *had_marker = Some(if is_unchanged { was_marked } else { self.disk.exists(&self.dir.join(DAMAGED)) });
        result
    }
}

/// Returns the [`DataStatus::first_request`] of a log with this first request, which contains a member id and a time.
pub(crate) fn hash_of(request: &[u8]) -> u64 {
    const FNV_PRIME: u64 = 0x100_0000_01b3;
    request.iter().fold(0, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disputed_member_sends_a_snapshot_only_to_a_needed_voter_outside_of_the_dispute() {
        let disputed = DataStatus { disputed_with: [(2, 0)].into(), ..DataStatus::default() };
        assert!(disputed.sends_snapshot(3, true));
        assert!(!disputed.sends_snapshot(3, false));
        assert!(!disputed.sends_snapshot(2, true));
        assert!(!DataStatus { condition: Condition::Unreadable, ..disputed }.sends_snapshot(3, true));
        assert!(DataStatus::default().sends_snapshot(3, false));
    }
}
