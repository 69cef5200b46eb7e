//! What a member knows about its own files. [`super::markers`] preserves it.
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use raft::Loss;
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

/// How a member has begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// It has joined, a person has chosen its data, or Go etcd has created it.
    #[default]
    Other,
    /// Alone and without data. A first member that has lost its disk does the same.
    Founder,
    /// Without data, together with others.
    Cofounder,
}

/// What is known about the log of a member. A copy of another database changes nothing of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Past {
    /// How the log has begun.
    pub origin: Origin,
    /// The acknowledged entries that it lacks.
    pub loss: Option<Loss>,
    /// See [`Finding::of_learners`].
    pub has_false_members: bool,
}

/// How far the files of a member can be trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// The known damage of the database.
    #[serde(flatten)]
    pub condition: Condition,
    /// Whether the key index refers to records that an [unreadable](Condition::Unreadable) file lacks. Only that index
    /// makes their reads fail, so the condition is saved as [`Condition::Wrong`].
    #[serde(skip)]
    pub lacks_records: bool,
    /// Not told to other members.
    #[serde(skip)]
    pub past: Past,
    /// The members that have other data, while it is not known who is right, each with the generation of that data.
    pub opponents: BTreeMap<u64, u64>,
    /// Whether the database came from another member, and has not been confirmed independently since.
    pub is_copy: bool,
    /// Hash of the first request in the log. It tells apart clusters that were started with the same ids.
    pub history: Option<u64>,
    /// Whether witnesses outside of this member's dispute have the data too. Not saved.
    #[serde(skip)]
    pub is_outvoted: bool,
    /// Number of times that the database was replaced with a copy.
    pub generation: u64,
}

impl Standing {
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
            (Finding::LostEntries, self.past.loss.is_some()),
            (Finding::FalseMembers, self.past.has_false_members),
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
        !self.is_damaged() && !self.opponents.is_empty()
    }

    /// Fails if another member's [`Standing::history`] is known to differ from this one.
    pub fn admit_history(&self, other: Option<u64>) -> Result<(), Finding> {
        match self.history.zip(other) {
            Some((own, other)) if own != other => Err(Finding::OtherBeginning),
            _ => Ok(()),
        }
    }

    /// Returns whether a Raft snapshot may go to `receiver`, which `is_needed` if no quorum commits without it.
    ///
    /// A disputed copy overwrites data that could show who is right, so only an outage justifies it. An opponent never
    /// gets one, because its data may be the last that is right.
    pub fn sends_snapshot(&self, receiver: u64, is_needed: bool) -> bool {
        !self.is_suspect() || self.is_disputed() && is_needed && !self.opponents.contains_key(&receiver)
    }

    /// Returns whether a snapshot may replace the database. A disputed one may be the last good copy.
    pub fn accepts_snapshot(&self) -> bool {
        !self.is_disputed() || self.is_outvoted
    }
}

/// The standing that all clones of a [`Database`] share.
#[derive(Default)]
pub(crate) struct SharedStanding {
    /// Never locked during disk access.
    current: Mutex<Standing>,
    /// Whether the marker existed after the last update, or `None` before the first. Locked during an update.
    had_marker: Mutex<Option<bool>>,
    /// [`Standing::is_wrong`], for each request.
    is_wrong: AtomicBool,
    /// [`Standing::is_damaged`], for each txn and list.
    is_damaged: AtomicBool,
    /// See [`Database::doubt`].
    is_doubted: AtomicBool,
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Database {
    /// Returns the standing after the last load or update. Does not block.
    pub fn standing(&self) -> Standing {
        lock(&self.standing.current).clone()
    }

    /// Returns [`Standing::is_wrong`] without a lock.
    #[inline]
    pub fn is_wrong(&self) -> bool {
        self.standing.is_wrong.load(Ordering::Acquire)
    }

    /// Returns [`Standing::is_damaged`] without a lock.
    #[inline]
    pub fn is_damaged(&self) -> bool {
        self.standing.is_damaged.load(Ordering::Acquire)
    }

    /// Asks for a comparison, because something has happened that damage would explain. Does not block.
    pub fn doubt(&self) {
        self.standing.is_doubted.store(true, Ordering::Release);
    }

    /// Returns whether [`Database::doubt`] was called since the last call.
    pub fn take_doubt(&self) -> bool {
        self.standing.is_doubted.swap(false, Ordering::AcqRel)
    }

    /// Reads the standing. Later calls notice a marker that the operator has created or deleted, and repeat a failed
    /// save.
    pub fn load_standing(&self) -> io::Result<Standing> {
        self.update_standing(|_| ()).map(|()| self.standing())
    }

    /// Records that the data is wrong.
    pub fn mark_damaged(&self) -> io::Result<()> {
        self.update_standing(|standing| standing.condition = Condition::Wrong)
    }

    /// Records that a part of the database cannot be read.
    pub fn mark_unreadable(&self) -> io::Result<()> {
        self.update_standing(Standing::set_unreadable)
    }

    /// Records that the database [lacks records](Standing::lacks_records).
    pub fn mark_incomplete(&self) -> io::Result<()> {
        self.update_standing(|standing| {
            standing.set_unreadable();
            standing.lacks_records = true;
        })
    }

    /// Records a fact about the log.
    pub fn update_past(&self, change: impl FnOnce(&mut Past)) -> io::Result<()> {
        self.update_standing(|standing| change(&mut standing.past))
    }

    /// Returns the state from which the member has begun its cluster, if that is known. See [`wal::origin`].
    pub fn origin(&self, wal_dir: &Path) -> Option<String> {
        let began_empty =
            || self.read_markers().is_ok_and(|(standing, _)| standing.past.origin != Origin::Other);
        wal::origin::read(&*self.disk, wal_dir).or_else(|| began_empty().then(|| wal::origin::EMPTY.into()))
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
    pub fn record_concession(&self, opponent: u64) -> io::Result<()> {
        self.update_standing(|standing| _ = standing.opponents.remove(&opponent))
    }

    /// Records the result of a comparison that began with the standing `before`, unless that is outdated.
    pub fn record_standing(&self, before: &Standing, after: Standing) -> io::Result<()> {
        self.update_standing(|standing| {
            if standing == before {
                *standing = Standing { past: standing.past, ..after };
            }
        })
    }

    /// Runs `replace`, which puts a copy in the place of the database. No crash lets the copy pass for an original.
    pub(crate) fn replace_with_copy(&self, replace: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.update_standing(|standing| standing.is_copy = true)?;
        replace()?;
        self.update_standing(|standing| {
            let (history, generation) = (standing.history, standing.generation + 1);
            *standing =
                Standing { is_copy: true, history, generation, past: standing.past, ..Standing::default() };
        })
    }

    /// Returns whether the marker of a damaged database exists.
    pub fn is_marked(&self) -> bool {
        self.disk.exists(&self.dir.join(DAMAGED))
    }

    /// Changes the standing and saves it. The change holds for this process even if it cannot be saved.
    pub(crate) fn update_standing(&self, change: impl FnOnce(&mut Standing)) -> io::Result<()> {
        let mut had_marker = lock(&self.standing.had_marker);
        let (saved, files) = self.read_markers()?;
        let was_marked = saved.is_damaged();
        let mut standing = self.standing();
        match *had_marker {
            None => standing = saved,
            Some(had) if had != was_marked => standing.condition = saved.condition,
            Some(_) => {}
        }
        change(&mut standing);
        standing.lacks_records &= standing.condition == Condition::Unreadable;
        lock(&self.standing.current).clone_from(&standing);
        self.standing.is_damaged.store(standing.is_damaged(), Ordering::Release);
        self.standing.is_wrong.store(standing.is_wrong(), Ordering::Release);
        if self.mutation.is(Mutation::VerdictNotSaved) {
            standing = Standing { condition: Condition::Sound, opponents: BTreeMap::new(), ..standing };
        }
        let result = self.write_markers(&files, &standing);
        let is_unchanged = was_marked == standing.is_damaged();
        *had_marker = Some(if is_unchanged { was_marked } else { self.disk.exists(&self.dir.join(DAMAGED)) });
        result
    }
}

/// Returns the [`Standing::history`] of a log with this first request, which contains a member id and a time.
pub(crate) fn history_of(request: &[u8]) -> u64 {
    request.iter().fold(0, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disputed_member_sends_a_snapshot_only_to_a_needed_voter_that_is_no_opponent() {
        let disputed = Standing { opponents: [(2, 0)].into(), ..Standing::default() };
        assert!(disputed.sends_snapshot(3, true));
        assert!(!disputed.sends_snapshot(3, false));
        assert!(!disputed.sends_snapshot(2, true));
        assert!(!Standing { condition: Condition::Unreadable, ..disputed }.sends_snapshot(3, true));
        assert!(Standing::default().sends_snapshot(3, false));
    }
}
