//! Deletes the objects that no restore within the retention period needs.
//!
//! Ages are lower bounds from steady clocks (`clock.rs`). A timeline keeps its last state for good: one that seems to have
//! ended may belong to a cluster that is idle, or that waits to be restored.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use replica::Mutation;

use super::{Shipper, Source, Warning, has_passed};
use crate::name::Name;
use crate::record::Base;
use crate::{Archive, Error, Position};

/// Objects that one step deletes. Entries are shipped between the steps.
const DELETES_MAX: usize = 250;
/// Retention runs after each base, and this often in a base interval.
const RUNS_PER_BASE: u64 = 4;
/// Number of whole bases that stay at least. The second one remains in case the newest is damaged.
const WHOLE_BASES_MIN: usize = 2;

#[derive(Default)]
pub(super) struct Retention {
    pub begun_ms: Option<u64>,
    /// The base that the last run has not completed.
    pub interrupted: Option<Base>,
    /// Timelines that the current run has not examined yet. The newest is next.
    timelines: Vec<u64>,
    /// The longest period of this member and of the examined timelines.
    longest_ms: u64,
    /// A base comes before its parts and its log.
    pub expired: VecDeque<Name>,
    /// The last missing object of each timeline that was reported.
    missing: BTreeMap<u64, Name>,
    /// The base of the last [`Warning::Shortened`].
    shortened: Option<Name>,
}

impl Shipper {
    /// Does one step of retention. Returns whether there is more to do.
    pub(super) fn prune(&mut self, archive: Archive<'_>, source: &dyn Source) -> Result<bool, Error> {
        // If the base exists after all, `examine` finds out whose parts it has.
        if let Some(base) = self.retention.interrupted.take()
            && archive.hash(base.name())?.is_none()
        {
            let parts = 0..base.size_bytes.div_ceil(self.policy.object_bytes as u64) as usize;
            self.retention.expired.extend(parts.map(|number| base.part_name(number)));
        }

        let Retention { expired, timelines, begun_ms, longest_ms, .. } = &mut self.retention;
        let is_due = has_passed(*begun_ms, self.policy.base_interval_ms / RUNS_PER_BASE, source.steady_ms());
        if let Some(first) = expired.front() {
            let count = if matches!(first, Name::Base { .. }) { 1 } else { expired.len().min(DELETES_MAX) };
            let names = Vec::from_iter(expired.drain(..count).map(|name| name.to_string()));
            // A base that may still exist needs its parts and its log. The next run finds all of them again.
            if let Err(error) = archive.objects.delete(&names) {
                expired.clear();
                return Err(error);
            }
        } else if let Some(timeline) = timelines.pop() {
            match self.examine(archive, source, timeline) {
                Ok(()) => {}
                Err(error) if error.is_of_one_object() => {}
                Err(error) => {
                    // The period of this timeline may protect the older ones, so they are not examined without it.
                    self.retention.timelines.clear();
                    return Err(error);
                }
            }
        } else if is_due && self.policy.retention_ms > 0 && self.status.timeline != 0 {
            *begun_ms = Some(source.steady_ms());
            *longest_ms = self.policy.retention_ms;
            *timelines = archive.timelines()?;
        }
        Ok(!self.retention.expired.is_empty() || !self.retention.timelines.is_empty())
    }

    /// Queues the expired objects of a timeline.
    fn examine(&mut self, archive: Archive<'_>, source: &dyn Source, timeline: u64) -> Result<(), Error> {
        let logs = archive.list(timeline, "log")?;
        let (last, link) = archive.log(timeline, logs.last().map_or(0, |name| name.number()))?;
        let asked_ms = if last.retention_ms == 0 { u64::MAX } else { last.retention_ms };
        self.retention.longest_ms = self.retention.longest_ms.max(asked_ms);

        let is_own = timeline == self.status.timeline;
        let period_ms =
            if is_own { asked_ms.max(self.policy.retention_ms) } else { self.retention.longest_ms };
        let end = self.ends.observe(Position { timeline, link }, source.steady_ms());
        end.is_expired = !is_own && end.age_ms >= period_ms;
        if asked_ms == u64::MAX {
            return Ok(());
        }

        let end = end.clone();
        let elapsed_ms = last.clock.map_or(0, |clock| clock.elapsed_ms);
        let is_old = |base: &Base| {
            if self.mutation.is(Mutation::RetentionTrustsWallClock) {
                return source.now_ms().saturating_sub(base.mark.time_ms) >= period_ms;
            }
            let before_end_ms = elapsed_ms.saturating_sub(base.elapsed_ms.unwrap_or(u64::MAX));
            base.mark.index <= end.position.link.index
                && before_end_ms.saturating_add(end.age_ms) >= period_ms
        };

        let mut bases = archive.list(timeline, "bases")?;
        let newest = bases.last().map_or(0, |name| name.number());
        let parts = BTreeSet::from_iter(archive.list(timeline, "parts")?);
        // The bases that stay, with `None` for those that this member cannot read.
        let mut kept = BTreeMap::new();
        let mut whole = 0;
        let mut is_covered = false;
        let mut missing = None;
        while !is_covered && let Some(name) = bases.pop() {
            let base = Error::collect(archive.base(name), &mut Vec::new())?;
            if let Some(base) = &base {
                let lost = (0..base.parts.len())
                    .map(|number| base.part_name(number))
                    .find(|part| !parts.contains(part));
                whole += usize::from(lost.is_none());
                is_covered = lost.is_none() && whole >= WHOLE_BASES_MIN && is_old(base);
                missing = missing.or(lost);
            }
            kept.insert(name.number(), base);
        }

        let firsts = kept.values().flatten().map(|base| base.after.number);
        let first =
            if self.mutation.is(Mutation::BackupPrunesNeededLog) { firsts.max() } else { firsts.min() };
        let Some(first) = first else { return Ok(()) };
        let mut needed = (first + 1..end.position.link.number).map(|number| Name::Log { timeline, number });
        if let Some(name) = missing.or_else(|| needed.rfind(|name| logs.binary_search(name).is_err()))
            && archive.hash(name)?.is_none()
        {
            let reported = self.retention.missing.insert(timeline, name);
            if reported != Some(name) && !end.is_expired {
                self.warnings.push(Warning::HistoryLost(Error::damaged(name, "is missing")));
            }
        }

        if let Some(oldest) = kept.values().next().and_then(Option::as_ref)
            && is_own
            && !is_old(oldest)
            && self.retention.shortened != Some(oldest.name())
            && is_too_young(archive, oldest, period_ms.min(asked_ms), source.now_ms())?
        {
            self.retention.shortened = Some(oldest.name());
            self.warnings.push(Warning::Shortened(oldest.name().to_string()));
        }

        // An upload can only be published under a number that is still free.
        let is_unused = |name: &Name| {
            matches!(*name, Name::Part { base, upload, .. } if base <= newest
                && kept.get(&base).is_none_or(|kept| kept.as_ref().is_some_and(|kept| kept.upload != upload)))
        };
        let logs = logs.into_iter().filter(|name| is_covered && name.number() < first);
        self.retention
            .expired
            .extend(bases.into_iter().chain(parts.into_iter().filter(is_unused)).chain(logs));
        Ok(())
    }
}

/// Returns whether retention cannot have deleted the bases before `oldest`. That needs an upper bound on its age, which
/// only the wall clock gives. The result causes nothing but a warning.
fn is_too_young(archive: Archive<'_>, oldest: &Base, period_ms: u64, now_ms: u64) -> Result<bool, Error> {
    if oldest.number == 1 {
        return Ok(false);
    }
    let log = Error::collect(archive.log(oldest.timeline, oldest.after.number), &mut Vec::new())?;
    // The period may have been raised since.
    let (time_ms, then_ms) =
        log.map_or((oldest.mark.time_ms, period_ms), |(log, _)| (log.reached.time_ms, log.retention_ms));
    Ok(now_ms.abs_diff(time_ms) < period_ms.min(then_ms) / 10 * 9)
}
