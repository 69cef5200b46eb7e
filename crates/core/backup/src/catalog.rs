//! Finds the spans that can be restored.

use std::collections::BTreeSet;

use crate::clock::Clock;
use crate::name::{self, Name};
use crate::record::Base;
use crate::{Archive, Error, Listed, Mark};

/// Unusable objects at the end of a span after which the search for a usable one stops.
const SKIPPED_LOGS_MAX: usize = 32;

/// A part of a timeline that begins with a base and lacks no log object.
#[derive(Clone, Debug)]
pub struct Span {
    /// Number of the timeline.
    pub timeline: u64,
    /// Id of the cluster.
    pub cluster_id: u64,
    /// The first state.
    pub first: Mark,
    /// The last state. Time and revision may be those of an earlier entry.
    pub last: Mark,
    /// Oldest first.
    pub bases: Vec<Base>,
    pub last_log: u64,
    pub(crate) clock: Clock,
}

/// The content of a backup, according to its names, its bases and the last log objects.
#[derive(Debug, Default)]
pub struct Catalog {
    /// Ordered by timeline and index.
    pub spans: Vec<Span>,
    /// Objects that are missing, foreign or unreadable.
    pub problems: Vec<Error>,
    /// Timelines that need another key or are archived, but have ended before the retention period.
    pub retired: BTreeSet<u64>,
    pub names: BTreeSet<Name>,
}

impl Span {
    /// Returns the number of bases.
    pub fn base_count(&self) -> usize {
        self.bases.len()
    }
}

impl Catalog {
    /// Lists a backup.
    pub fn read(archive: Archive<'_>) -> Result<Catalog, Error> {
        let mut catalog = Catalog::default();
        for Listed { name: text, .. } in archive.objects.list("", "")? {
            match Name::parse(&text) {
                Some(name) => {
                    catalog.names.insert(name);
                }
                None if name::is_unrelated(&text) => {}
                None => catalog.problems.push(Error::damaged(text, "is foreign: no backup has such a name")),
            }
        }

        let bases =
            Vec::from_iter(catalog.names.iter().copied().filter(|name| matches!(name, Name::Base { .. })));
        // A listing is not atomic. It can have a new base without the objects that were written just before.
        for timeline in BTreeSet::from_iter(bases.iter().map(|name| name.timeline())) {
            catalog.names.extend(archive.logs_after(timeline, catalog.last_log(timeline))?.into_keys());
        }

        for name in bases {
            if let Some(base) = Error::collect(archive.base(name), &mut catalog.problems)? {
                catalog.add(archive, base)?;
            }
        }

        let mut problems = std::mem::take(&mut catalog.problems);
        catalog.retired = catalog.excuse(archive, &mut problems)?;
        Ok(Catalog { problems, ..catalog })
    }

    /// Leaves out all timelines but one.
    pub fn restrict(&mut self, timeline: u64) {
        self.spans.retain(|span| span.timeline == timeline);
        self.retired.retain(|number| *number == timeline);
        self.problems.retain(|problem| name_of(problem).is_some_and(|name| name.timeline() == timeline));
    }

    /// Returns whether `error` concerns an object that retention has deleted since the listing.
    pub fn has_retired(&self, archive: Archive<'_>, error: &Error) -> Result<bool, Error> {
        let mut problems = vec![error.clone()];
        self.excuse(archive, &mut problems)?;
        Ok(problems.is_empty())
    }

    /// Removes the problems of objects that retention has deleted since the listing, and those of
    /// [`Catalog::retired`] timelines, which it returns.
    pub fn excuse(&self, archive: Archive<'_>, problems: &mut Vec<Error>) -> Result<BTreeSet<u64>, Error> {
        let mut retired = self.retired.clone();
        for timeline in BTreeSet::from_iter(problems.iter().filter_map(name_of).map(Name::timeline)) {
            let (first_base, first_log) = oldest_kept(archive, timeline)?;
            let last = Name::Log { timeline, number: self.last_log(timeline) };
            let mut ends = self.spans.iter().filter_map(|span| span.bases.last()).flat_map(|base| &base.ends);
            let is_expired = ends.any(|end| end.is_expired && end.position.name() == last);

            problems.retain(|problem| match name_of(problem).filter(|name| name.timeline() == timeline) {
                Some(_) if is_expired && !matches!(problem, Error::Damaged { .. }) => {
                    retired.insert(timeline);
                    false
                }
                Some(Name::Base { number: base, .. } | Name::Part { base, .. }) => base >= first_base,
                Some(Name::Log { number, .. }) => !(1..first_log).contains(&number),
                Some(Name::Probe) | None => true,
            });
        }
        Ok(retired)
    }

    /// Returns whether an object exists, even if the listing has missed it.
    fn has(&self, archive: Archive<'_>, name: Name) -> Result<bool, Error> {
        Ok(self.names.contains(&name) || archive.hash(name)?.is_some())
    }

    /// Adds a base to the last span if it lies within that span. Otherwise begins a new span with it.
    fn add(&mut self, archive: Archive<'_>, base: Base) -> Result<(), Error> {
        let timeline = base.timeline;
        for part in (0..base.parts.len()).map(|number| base.part_name(number)) {
            if !self.has(archive, part)? {
                self.problems.push(Error::damaged(part, "is missing"));
                return Ok(());
            }
        }

        if let Some(span) = self.spans.last_mut()
            && span.timeline == timeline
            && (span.first.index..=span.last.index).contains(&base.mark.index)
            && (span.bases[0].after.number..=span.last_log).contains(&base.after.number)
        {
            // An earlier base may have the time of a clock that was ahead.
            if base.mark.index == span.last.index || base.mark.revision > span.last.revision {
                span.last.time_ms = span.last.time_ms.max(base.mark.time_ms);
                span.last.revision = span.last.revision.max(base.mark.revision);
            }
            span.bases.push(base);
            return Ok(());
        }

        let mut end = base.after.number;
        while end < self.last_log(timeline) && self.has(archive, Name::Log { timeline, number: end + 1 })? {
            end += 1;
        }
        let missing = Error::damaged(Name::Log { timeline, number: end + 1 }, "is missing");
        if end < self.last_log(timeline) {
            self.problems.push(missing.clone());
        }

        // The span ends with the last log object that can be read.
        let first = base.mark;
        let mut last = base.mark;
        let mut cluster_id = 0;
        let mut last_log = base.after.number;
        last.index = base.after.index;
        let mut clock = Clock::default();
        for number in (base.after.number..=end).rev().take(SKIPPED_LOGS_MAX) {
            if let Some((log, link)) = Error::collect(archive.log(timeline, number), &mut self.problems)? {
                cluster_id = log.cluster_id;
                last_log = number;
                last.index = link.index;
                if (log.reached.index, log.reached.time_ms) > (first.index, first.time_ms) {
                    last.time_ms = log.reached.time_ms;
                    last.revision = log.reached.revision;
                }
                last.term = log
                    .entries
                    .iter()
                    .map(|entry| entry.term())
                    .fold(last.term.max(log.reached.term), u64::max);
                clock = log.clock.unwrap_or_else(|| Clock::unknown(number));
                break;
            }
        }

        if last.index >= first.index {
            self.spans.push(Span { timeline, cluster_id, first, last, bases: vec![base], last_log, clock });
        } else if last_log == self.last_log(timeline) {
            self.problems.push(missing);
        }
        Ok(())
    }

    pub(crate) fn last_log(&self, timeline: u64) -> u64 {
        let logs = Name::Log { timeline, number: 0 }..=Name::Log { timeline, number: u64::MAX };
        self.names.range(logs).next_back().map_or(0, |name| name.number())
    }
}

fn name_of(problem: &Error) -> Option<Name> {
    problem.object().and_then(Name::parse)
}

/// Returns the number of the oldest base of a timeline, and the number of the log object after which its replay begins.
fn oldest_kept(archive: Archive<'_>, timeline: u64) -> Result<(u64, u64), Error> {
    for name in archive.list(timeline, "bases")? {
        match archive.find_base(name) {
            Ok(Some(base)) => return Ok((base.number, base.after.number)),
            // The base was deleted after the listing.
            Ok(None) => {}
            Err(error) if error.is_of_one_object() => return Ok((name.number(), 0)),
            Err(error) => return Err(error),
        }
    }
    Ok((0, 0))
}
