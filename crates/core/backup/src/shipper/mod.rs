//! Decides when a member writes to the backup, and appends its committed entries.
//!
//! Safety does not depend on who ships: all members have the same committed entries, and only one can create the next
//! log object. To save requests, the leader ships, and the others take over if the backup falls behind.

mod bases;
mod chain;
mod check;
mod deputy;
mod ends;
mod others;
mod retention;
mod status;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::BTreeMap;
use std::sync::Arc;

use backend::SnapshotSource;
use prost::Message;
use raft::Entry;
use replica::{InjectedMutation, Mutation};

use crate::Carryover;
use crate::clock::{Clock, Jump};
use crate::name::Name;
use crate::record::{Fingerprint, Link, Log};
use crate::{ApplyOptions, Archive, Error, Mark, Position};
use bases::Bases;
use check::Check;
pub use deputy::Deputy;
use ends::Ends;
use retention::Retention;
pub use status::{Problem, Status, Warning};

/// Intervals between two looks at the backup by a member that does not ship.
const STANDBY_INTERVALS: u64 = 3;
/// Intervals after which a member that does not ship expects a change to be in the backup.
const OVERDUE_INTERVALS: u64 = 2;
/// Intervals between two checks of the backup.
const CHECK_INTERVALS: u64 = 30;
/// Limit on the time between two checks.
const CHECK_INTERVAL_MAX_MS: u64 = 300_000;

/// The member whose data is shipped. Calls may block.
pub trait Source {
    /// Returns the time on a clock that nobody sets.
    fn steady_ms(&self) -> u64;
    /// Returns the Unix time, which may be wrong.
    fn now_ms(&self) -> u64;
    /// Returns unpredictable bytes.
    fn random(&mut self) -> Result<[u8; 32], Error>;
    /// Returns whether the member leads.
    fn is_leader(&self) -> bool;
    /// Returns whether no other voter could continue the backup.
    fn is_only_voter(&self) -> bool {
        false
    }
    /// Returns whether the database is known to differ from that of another member.
    fn differs(&self) -> bool;
    /// Returns whether the database may become a base. A member with unreadable pages can still ship its log.
    fn may_copy(&self) -> bool {
        !self.differs()
    }
    /// Returns the current state.
    fn mark(&mut self) -> Result<Mark, Error>;
    /// Returns [`crate::Marks::after`].
    fn marks_after(&self, index: u64) -> Vec<Mark>;
    /// Returns [`crate::Marks::changed_ms`].
    fn changed_ms(&self, index: u64) -> Option<u64>;
    /// Returns [`crate::Marks::take_jump`].
    fn take_jump(&mut self) -> Option<Jump>;
    /// Returns the name and the [`Shipper::position`] of the other members that have one and respond.
    fn peer_positions(&mut self) -> Vec<(String, Position)>;
    /// Waits until the member has applied all entries that its cluster has committed so far.
    fn linearize(&mut self) -> Result<(), Error>;
    /// Returns the result of [`wal::Tail::read`].
    fn entries(&mut self, first: u64, last: Mark, bytes_max: usize) -> Result<Vec<Entry>, Error>;
    /// Returns the releases whose checks this member has applied.
    fn emulation(&self) -> Arc<store::Emulation> {
        Arc::default()
    }
    /// Returns whether this member may be a copy of another, to which a timeline that ends at `index` would belong.
    fn may_be_copied_after(&self, _index: u64) -> bool {
        false
    }
    /// Returns whether a restore is sure to give the entries after `index` the results that they had on this member.
    fn is_replayable_after(&mut self, _index: u64) -> Result<bool, Error> {
        Ok(true)
    }
    /// Pins a copy of the database that contains all entries applied so far. Replaces the previous copy.
    fn pin_copy(&mut self) -> Result<(), Error>;
    /// Returns whether the member has tried to compare its data with the others since it pinned the copy. Returns
    /// `None` if a snapshot has replaced its database, so that a comparison says nothing about the copy.
    fn is_copy_compared(&self) -> Option<bool>;
    /// Returns the pinned copy. The member may release it at any time, because it prevents the reuse of pages.
    fn copy(&self) -> Option<Arc<SnapshotSource>>;
    /// Releases the pinned copy.
    fn release_copy(&mut self);
    /// Lets `deputy` run until the step ends. It must then be passed to [`Shipper::relieve`].
    fn appoint(&mut self, _deputy: Deputy) {}
}

/// Settings of a [`Shipper`].
#[derive(Clone, Copy, Debug, Default)]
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
    /// On average, a check reads this many bytes of the log, and as many of the base.
    pub sample_bytes: usize,
}

impl Policy {
    fn check_interval_ms(&self) -> u64 {
        self.interval_ms.saturating_mul(CHECK_INTERVALS).min(CHECK_INTERVAL_MAX_MS)
    }
}

/// The end of a timeline that has the history of this member.
#[derive(Clone, Default)]
struct Head {
    timeline: u64,
    link: Link,
    fingerprint: Fingerprint,
    reached: Mark,
    clock: Clock,
}

impl Head {
    fn new(timeline: u64, log: Log, link: Link) -> Head {
        let clock = log.clock.unwrap_or_else(|| Clock::unknown(link.number));
        Head { timeline, link, fingerprint: log.fingerprint, reached: log.reached, clock }
    }

    fn position(&self) -> Position {
        Position { timeline: self.timeline, link: self.link.clone() }
    }
}

type LogWithLink = (Log, Link);

/// Writes the backup of one member, in steps. Its times are those of the steady clock.
#[derive(Default)]
pub struct Shipper {
    policy: Policy,
    status: Status,
    /// `None` if the end of the timeline must be read before the next write.
    head: Option<Head>,
    /// The end that was last found or written, even if this member cannot continue it.
    end: Option<Head>,
    /// The last object of its history that this member has seen, even before a restart. The store must not lose it.
    position: Option<Position>,
    ends: Ends,
    /// The timelines in the last listing.
    timelines: Vec<u64>,
    /// The own timeline and the others, as of the last result of [`Shipper::find_other_histories`].
    compared: (u64, Vec<u64>),
    /// The last objects of timelines with their stamps, if they are too large to be read in each check.
    large_ends: BTreeMap<u64, ((Name, u64), LogWithLink)>,
    is_deputy: bool,
    /// The state up to which the current round ships.
    goal: Option<Mark>,
    /// An index that the backup lacked when this member looked, and the time of that look.
    awaited: Option<(u64, u64)>,
    /// The log object whose name was taken at the last attempt.
    refused: Option<Name>,
    /// An object that is known to be damaged, although it only seems to need another key.
    changed: Option<Name>,
    /// Jumps of the wall clock that no log object records yet.
    jump: Option<Jump>,
    /// The index of the last [`Warning::EntriesPurged`].
    purged: Option<u64>,
    timeline_begun_ms: Option<u64>,
    round_ms: Option<u64>,
    looked_ms: Option<u64>,
    is_store_checked: bool,
    is_stopping: bool,
    bases: Bases,
    check: Check,
    retention: Retention,
    warnings: Vec<Warning>,
    mutation: InjectedMutation,
}

/// Returns whether a period has passed since an event, or the event never happened. A clock that was set back must not
/// suspend the backup.
fn has_passed(since_ms: Option<u64>, period_ms: u64, now_ms: u64) -> bool {
    since_ms.is_none_or(|since_ms| since_ms.abs_diff(now_ms) >= period_ms)
}

impl Shipper {
    /// Creates the shipper of a member that has just started. `position` is that of its last run, if it is known.
    pub fn new(policy: Policy, position: Option<Position>) -> Shipper {
        Shipper { policy, position, ..Shipper::default() }
    }

    /// Takes over what the last run has left.
    pub fn resume(&mut self, Carryover { ends, read, debts, upload }: Carryover, steady_ms: u64) {
        self.ends.merge(&ends, steady_ms);
        self.check.chain.read_earlier = read.into_iter().collect();
        self.check.chain.debts = debts.try_into().unwrap_or_default();
        self.retention.interrupted = upload.filter(|_| self.policy.retention_ms > 0);
    }

    /// Returns what the next run should know. Save it after each check, and when [`Shipper::is_uploading`] has changed.
    pub fn carryover(&self) -> Carryover {
        let chain = &self.check.chain;
        let upload = self.incomplete_base().or(self.retention.interrupted.as_ref()).cloned();
        Carryover { ends: self.ends.to_vec(), read: chain.read_so_far(), debts: chain.debts.into(), upload }
    }

    /// Returns whether parts of a base remain to be uploaded.
    pub fn is_uploading(&self) -> bool {
        self.incomplete_base().is_some()
    }

    /// Returns whether the last step has shipped only a part of the entries.
    pub fn is_behind(&self) -> bool {
        self.goal.is_some() && self.head.is_some()
    }

    /// Injects a bug. Has no effect without the feature `mutations` of `replica`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns what this member knows about the backup.
    pub fn status(&self) -> Status {
        let overdue = self.is_base_overdue().then_some(Problem::BaseOverdue);
        Status { problem: self.check.problem().or(overdue), ..self.status }
    }

    /// Returns the last object of its history that this member has seen.
    pub fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }

    /// Returns the first entry that this member needs from its WAL to continue the backup.
    pub fn needed_index(&self) -> u64 {
        self.end.as_ref().map_or(0, |end| end.fingerprint.first_index)
    }

    /// Returns the warnings since the last call.
    pub fn take_warnings(&mut self) -> Vec<Warning> {
        std::mem::take(&mut self.warnings)
    }

    /// Lets the next step begin a round, because the WAL has grown much.
    pub fn hurry(&mut self) {
        self.round_ms = None;
        self.looked_ms = None;
    }

    /// Ships at most one object of entries and one part of a base. Returns the time until the next step, in
    /// milliseconds. After an error, the caller waits for one interval.
    pub fn step(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<u64, Error> {
        let shipped = self.ship(archive, source);
        source.appoint(self.deputy());
        // The check and retention run even if the store is full. Retention frees space.
        let checked = self.check(archive, source);
        let uploaded = shipped.and_then(|()| self.upload_base(archive, source));
        if uploaded.is_err() {
            self.count_failure(source);
            self.warn_if_purged(source, self.status.index);
        }
        let pruned = self.prune(archive, source);

        let is_uploading = uploaded?;
        checked?;
        let is_pruning = pruned?;
        if is_pruning || is_uploading || self.goal.is_some() || self.read_back(archive, source)? {
            return Ok(0);
        }

        let round_ms = self.round_ms.map_or(0, |last_ms| last_ms.saturating_add(self.policy.interval_ms));
        Ok(round_ms.min(self.check.due_ms).saturating_sub(source.steady_ms()))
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
        let is_overdue = |changed_ms| has_passed(Some(changed_ms), period_ms, source.steady_ms());
        self.head.is_some() && source.changed_ms(self.status.index).is_some_and(is_overdue)
    }

    /// Warns once if this member should continue the backup after `index`, and cannot.
    fn warn_if_purged(&mut self, source: &mut dyn Source, index: u64) {
        if self.is_responsible(source)
            && self.purged != Some(index)
            && let Some(now) = source.mark().ok().filter(|now| (1..now.index).contains(&index))
            && source.entries(index + 1, now, 1).is_ok_and(|entries| entries.is_empty())
        {
            self.purged = Some(index);
            self.warnings.push(Warning::EntriesPurged(index));
        }
    }

    fn ship(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        let has_lost_race = self.goal.is_some() && self.head.is_none();
        if has_lost_race || has_passed(self.round_ms, self.policy.interval_ms, source.steady_ms()) {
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
        let steady_ms = source.steady_ms();
        self.goal = None;
        self.round_ms = Some(steady_ms);
        let now = source.mark()?;
        let is_responsible = self.is_responsible(source);

        if now.index == self.status.index && self.status.base_ms.is_some() {
            return Ok(());
        }

        // An object must not go into another store, or after an end that was lost.
        if let Some(head) = self.head.as_ref().filter(|_| is_responsible && self.status.is_shipping)
            && Error::collect(archive.contains(&head.position()), &mut Vec::new())? == Some(true)
        {
            self.goal = Some(now);
            return Ok(());
        }

        let is_urgent = (self.is_stopping || self.has_overdue_change(source)) && !source.differs();
        if !is_responsible && !is_urgent && !has_passed(self.looked_ms, standby_ms, steady_ms) {
            return Ok(());
        }

        // Time in which the store has failed does not count: the other members could not ship either.
        let awaited = self.awaited.take();
        let known_index = self.status.index;
        let found = self.find_timeline(archive, source)?;
        self.looked_ms = Some(steady_ms);
        let awaited = awaited.filter(|(index, _)| found.index < Some(*index));
        let (_, awaited_ms) = *self.awaited.insert(awaited.unwrap_or((now.index, steady_ms)));

        // If the timeline has grown since the last look, another member ships.
        if is_urgent && self.head.is_some() && (self.is_stopping || self.status.index == known_index) {
            self.goal = Some(now);
            return Ok(());
        }

        // A new timeline means a gap, so members whose WAL can continue the old one go first.
        let leaves_gap = self.head.is_none() && found.index.is_some();
        if leaves_gap {
            self.warn_if_purged(source, found.index.unwrap_or(0));
        }

        // The member waits before it writes, so that better suited members go first: one period if it is not responsible,
        // two more if its data differs, and four more if it would leave a gap that another voter might avoid.
        let turns = u64::from(!self.is_responsible(source))
            + 2 * u64::from(source.differs())
            + 4 * u64::from(leaves_gap && !source.is_only_voter());
        if has_passed(Some(awaited_ms), standby_ms.saturating_mul(turns), steady_ms) {
            match self.head {
                Some(_) => self.goal = Some(now),
                None => self.begin_timeline(archive, source, found)?,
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

        let mut clock = head.clock.clone();
        let steady_ms = source.steady_ms();
        if number > 0 {
            clock.outlived = clock.outlived.max(self.check.outlived);
            clock.elapsed_ms =
                clock.elapsed_ms.saturating_add(self.ends.observe(head.position(), steady_ms).age_ms);
        }

        let timeline = head.timeline;
        let fingerprint = head.fingerprint.extended(entries);
        let index = fingerprint.last_index;
        let mut marks = source.marks_after(head.link.index);
        marks.retain(|mark| mark.index <= goal.index);
        marks.push(goal);
        marks.truncate(marks.partition_point(|mark| mark.index < index) + 1);

        self.jump = self.jump.into_iter().chain(source.take_jump()).reduce(Jump::merge);
        // A member that lagged has recorded later times than this one, although no clock is wrong.
        if self.jump.is_none() && head.reached.time_ms <= source.now_ms() {
            for mark in &mut marks {
                mark.time_ms = mark.time_ms.max(head.reached.time_ms);
            }
        }
        let reached = marks.iter().rfind(|mark| mark.index <= index).copied().unwrap_or(head.reached);
        let jump_ms = clock.note(number, head.reached, &marks, self.jump);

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
            clock: Some(clock),
            emulation: source.emulation().to_string(),
        };

        let name = Name::Log { timeline, number };
        let hash = archive.create(name, source.random()?, &log.encode_to_vec())?;
        let hash = hash.or_else(|| self.mutation.is(Mutation::BackupIgnoresLostRace).then(Default::default));
        self.status.is_shipping = hash.is_some();
        let Some(hash) = hash else {
            // After a lost race, the next attempt has another name.
            let previous = self.refused.replace(name);
            return if previous == Some(name) { Err(conflict(name)) } else { Ok(()) };
        };

        let head = Head::new(timeline, log, Link { number, index, hash });
        self.ends.observe(head.position(), steady_ms);
        self.set_end(head.clone());
        self.head = Some(head);
        self.jump = None;
        self.warnings.extend(jump_ms.map(Warning::ClockJumped));
        Ok(())
    }

    fn set_end(&mut self, end: Head) {
        if end.timeline != self.status.timeline {
            self.forget_timeline();
        }
        self.status.timeline = end.timeline;
        self.status.index = end.link.index;
        self.position = Some(end.position());
        self.end = Some(end);
    }

    fn forget_timeline(&mut self) {
        self.end = None;
        self.status.base_ms = None;
        self.status.restorable = None;
        self.check.defect = None;
        self.check.stalled = None;
        self.check.chain.forget();
        self.bases.forget();
    }
}

fn conflict(name: Name) -> Error {
    Error::Failed(format!(
        "the store reports a conflict for {name}, but does not list it; if this lasts, check the store"
    ))
}
