//! Decides when a member writes to the backup, and appends its committed entries.
//!
//! Safety does not depend on who ships: all members have the same committed entries, and only one can create the next
//! log object. To save requests, the leader ships, and the others take over if the backup falls behind.

mod bases;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;

use backend::SnapshotSource;
use prost::Message;
use raft::Entry;
use replica::{InjectedMutation, Mutation};

use crate::name::Name;
use crate::record::{Fingerprint, Link, Log};
use crate::{ApplyOptions, Archive, Error, Mark};
use bases::Bases;

/// Intervals between two looks at the backup by a member that does not ship.
const STANDBY_INTERVALS: u64 = 3;
/// Intervals after which a member that does not ship expects a change to be in the backup.
const OVERDUE_INTERVALS: u64 = 2;
/// Intervals after which a member that ships looks for other writers.
const RECHECK_INTERVALS: u64 = 30;

/// The member whose data is shipped. Calls may block.
pub trait Source {
    /// Returns the Unix time.
    fn now_ms(&self) -> u64;
    /// Returns unpredictable bytes.
    fn random(&mut self) -> [u8; 32];
    /// Returns whether the member leads.
    fn is_leader(&self) -> bool;
    /// Returns whether the database is known to differ from that of another member.
    fn differs(&self) -> bool;
    /// Returns the current state.
    fn mark(&mut self) -> Result<Mark, Error>;
    /// Returns [`crate::Marks::after`].
    fn marks_after(&self, index: u64) -> Vec<Mark>;
    /// Waits until the member has applied all entries that its cluster has committed so far.
    fn linearize(&mut self) -> Result<(), Error>;
    /// Returns the result of [`wal::Tail::read`].
    fn entries(&mut self, first: u64, last: Mark, bytes_max: usize) -> Result<Vec<Entry>, Error>;
    /// Pins a copy of the database that contains all entries applied so far. Replaces the previous copy.
    fn pin_copy(&mut self) -> Result<(), Error>;
    /// Returns whether the member has tried to compare its data with the others since it pinned the copy. Returns
    /// `None` if a snapshot has replaced its database, so that a comparison says nothing about the copy.
    fn is_copy_compared(&self) -> Option<bool>;
    /// Returns the pinned copy. The member may release it at any time, because it prevents the reuse of pages.
    fn copy(&self) -> Option<Arc<SnapshotSource>>;
    /// Releases the pinned copy.
    fn release_copy(&mut self);
}

/// Settings of a [`Shipper`].
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Options of the member's store.
    pub options: ApplyOptions,
    /// Time between two uploads of entries.
    pub interval_ms: u64,
    /// Time between two bases.
    pub base_interval_ms: u64,
    /// Period that stays restorable. With 0, nothing is deleted.
    pub retention_ms: u64,
    /// Size of the content at which an object ends.
    pub object_bytes: usize,
}

/// What a member knows about the backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The timeline of this cluster, or 0 if it is unknown.
    pub timeline: u64,
    /// Index of the last entry in the timeline.
    pub index: u64,
    /// Unix time of the newest base. Without a base, the timeline cannot be restored.
    pub base_ms: Option<u64>,
    /// Whether this member has written the last log object.
    pub is_shipping: bool,
}

/// The end of a timeline that has the history of this member.
#[derive(Clone, Default)]
struct Head {
    timeline: u64,
    link: Link,
    fingerprint: Fingerprint,
    reached: Mark,
}

/// Writes the backup of one member, in steps.
pub struct Shipper {
    policy: Policy,
    status: Status,
    /// `None` if the end of the timeline must be read before the next write.
    head: Option<Head>,
    /// The highest known log number of each timeline, which shortens listings.
    last_logs: BTreeMap<u64, u64>,
    /// The state up to which the current round ships.
    goal: Option<Mark>,
    /// A state that the backup lacked when this member looked.
    awaited: Option<Mark>,
    round_ms: Option<u64>,
    looked_ms: Option<u64>,
    is_store_checked: bool,
    is_stopping: bool,
    bases: Bases,
    mutation: InjectedMutation,
}

/// Returns whether a period has passed since an event, or the event never happened. A clock that was set back must not
/// suspend the backup.
fn has_passed(since_ms: Option<u64>, period_ms: u64, now_ms: u64) -> bool {
    since_ms.is_none_or(|since_ms| since_ms.abs_diff(now_ms) >= period_ms)
}

impl Shipper {
    /// Creates the shipper of a member that has just started. All durable state is in the backup.
    pub fn new(policy: Policy) -> Shipper {
        Shipper {
            policy,
            status: Status::default(),
            head: None,
            last_logs: BTreeMap::new(),
            goal: None,
            awaited: None,
            round_ms: None,
            looked_ms: None,
            is_store_checked: false,
            is_stopping: false,
            bases: Bases::default(),
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations` of `replica`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns what this member knows about the backup.
    pub fn status(&self) -> Status {
        self.status
    }

    /// Ships at most one object of entries and one part of a base. Returns the time until the next step, in
    /// milliseconds. After an error, the caller waits for one interval.
    pub fn step(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<u64, Error> {
        let uploaded = self.ship(archive, source).and_then(|()| self.upload_base(archive, source));
        if uploaded.is_err() {
            self.count_failure(source);
        }
        // Runs even if the store is full, because retention frees space.
        let pruned = self.prune(archive, source.now_ms());
        let (is_uploading, is_pruning) = (uploaded?, pruned?);
        if is_pruning || is_uploading || self.goal.is_some() {
            return Ok(0);
        }
        Ok(self.policy.interval_ms.saturating_sub(source.now_ms().abs_diff(self.round_ms.unwrap_or(0))))
    }

    /// Ships the remaining entries of a member that stops. A follower does too, because it may be the last one running.
    pub fn finish(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        self.is_stopping = true;
        self.begin_round(archive, source)?;
        while self.goal.is_some() {
            self.ship(archive, source)?;
        }
        Ok(())
    }

    fn is_responsible(&self, source: &dyn Source) -> bool {
        (source.is_leader() || self.status.is_shipping) && !source.differs()
    }

    /// Returns whether this member could append a change that the backup should have by now.
    fn has_overdue_change(&self, source: &dyn Source) -> bool {
        let period_ms = self.policy.interval_ms.saturating_mul(OVERDUE_INTERVALS);
        let is_overdue = |mark: &Mark| has_passed(Some(mark.time_ms), period_ms, source.now_ms());
        self.head.is_some() && source.marks_after(self.status.index).first().is_some_and(is_overdue)
    }

    fn ship(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        let has_lost_race = self.goal.is_some() && self.head.is_none();
        if has_lost_race || has_passed(self.round_ms, self.policy.interval_ms, source.now_ms()) {
            self.begin_round(archive, source)?;
        }
        let Some(goal) = self.goal.take() else { return Ok(()) };
        let Some(head) = self.head.take_if(|head| head.link.index < goal.index) else { return Ok(()) };
        let entries = source.entries(head.link.index + 1, goal, self.policy.object_bytes)?;
        if !entries.is_empty() {
            self.append(archive, source, head.link.number + 1, head, &entries, goal)?;
            self.goal = Some(goal).filter(|goal| self.status.index < goal.index);
        }
        Ok(())
    }

    /// Sets the goal of a round, if there is something to ship and it is this member's turn.
    fn begin_round(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        let Policy { interval_ms, .. } = self.policy;
        let standby_ms = interval_ms.saturating_mul(STANDBY_INTERVALS);
        (self.goal, self.round_ms) = (None, Some(source.now_ms()));
        let (now, is_responsible) = (source.mark()?, self.is_responsible(source));
        if now.index == self.status.index && self.status.base_ms.is_some() {
            return Ok(());
        }
        let is_stale = has_passed(self.looked_ms, interval_ms.saturating_mul(RECHECK_INTERVALS), now.time_ms);
        if is_responsible && self.status.is_shipping && self.head.is_some() && !is_stale {
            self.goal = Some(now);
            return Ok(());
        }
        let is_urgent = (self.is_stopping || self.has_overdue_change(source)) && !source.differs();
        if !is_responsible && !is_urgent && !has_passed(self.looked_ms, standby_ms, now.time_ms) {
            return Ok(());
        }
        // Time in which the store has failed does not count: the other members could not ship either.
        let (awaited, known_index) = (self.awaited.take(), self.status.index);
        let found = self.find_timeline(archive, source)?;
        self.looked_ms = Some(now.time_ms);
        let awaited = awaited.filter(|awaited| found.index < Some(awaited.index)).unwrap_or(now);
        self.awaited = Some(awaited);
        // If the timeline has grown since the last look, another member ships.
        if is_urgent && self.head.is_some() && (self.is_stopping || self.status.index == known_index) {
            self.goal = Some(now);
            return Ok(());
        }
        // A new timeline means a gap, so members whose WAL can continue the old one go first.
        let leaves_gap = self.head.is_none() && found.index.is_some();
        let turns = u64::from(!self.is_responsible(source))
            + 2 * u64::from(source.differs())
            + 4 * u64::from(leaves_gap);
        if has_passed(Some(awaited.time_ms), standby_ms.saturating_mul(turns), now.time_ms) {
            match self.head {
                Some(_) => self.goal = Some(now),
                // If the store was emptied, the old number may have objects that were written since.
                None => {
                    self.begin_timeline(archive, source, found.next_timeline.max(self.status.timeline + 1))?
                }
            }
        }
        Ok(())
    }

    /// Creates the log object `number` after `head`, which becomes the new head unless another writer was faster.
    fn append(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
        number: u64,
        head: Head,
        entries: &[Entry],
        goal: Mark,
    ) -> Result<(), Error> {
        if !self.is_store_checked {
            archive.check_conditional_writes()?;
            self.is_store_checked = true;
        }
        let (timeline, fingerprint) = (head.timeline, head.fingerprint.extended(entries));
        let index = fingerprint.last_index;
        let mut marks = source.marks_after(head.link.index);
        marks.retain(|mark| mark.index <= goal.index);
        marks.push(goal);
        marks.truncate(marks.partition_point(|mark| mark.index < index) + 1);
        let reached = marks.iter().rfind(|mark| mark.index <= index).copied().unwrap_or(head.reached);
        let Policy { cluster_id, options, retention_ms, .. } = self.policy;
        let entries = entries.iter().map(wal::codec::entry_to_proto).collect();
        let log = Log {
            cluster_id,
            previous: head.link,
            fingerprint,
            reached,
            options,
            retention_ms,
            marks,
            entries,
        };
        let hash = archive.create(Name::Log { timeline, number }, source.random(), &log.encode_to_vec())?;
        let hash = hash.or_else(|| self.mutation.is(Mutation::BackupIgnoresLostRace).then(Default::default));
        self.status.is_shipping = hash.is_some();
        if let Some(hash) = hash {
            self.set_position(timeline, index);
            self.head = Some(Head {
                timeline,
                link: Link { number, index, hash },
                fingerprint: log.fingerprint,
                reached,
            });
        }
        Ok(())
    }

    fn set_position(&mut self, timeline: u64, index: u64) {
        if timeline != self.status.timeline {
            self.status.base_ms = None;
            self.bases.forget();
        }
        (self.status.timeline, self.status.index) = (timeline, index);
    }
}
