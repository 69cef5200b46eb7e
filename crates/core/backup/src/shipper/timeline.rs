//! Finds the timeline that has the history of this member, or begins a new one.

use prost::Message as _;
use replica::Mutation;

use super::{Head, Shipper, Source, Warning, has_passed};
use crate::name::Name;
use crate::record::{Fingerprint, Link, Log};
use crate::{Archive, Error, Mark, Position};

/// Number of entries within which a new timeline looks for the last request.
const LOOKBACK_MAX: u64 = 256;

pub(super) struct Found {
    /// The last index of the timeline that has, or may have, the history of this member.
    pub index: Option<u64>,
    /// The newest timeline of another history, and its last state.
    pub newer: Option<(u64, Mark)>,
    next_timeline: u64,
    /// The highest revision in another history, and its timeline.
    other: Option<(i64, u64)>,
}

pub(super) enum History {
    Same,
    Other,
    /// The WAL no longer has the entries to compare.
    Unknown,
}

impl Shipper {
    /// Sets the head to the end of the newest timeline that this member can continue, if there is one.
    pub(super) fn find_timeline(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
    ) -> Result<Found, Error> {
        self.head = None;
        let timelines = archive.timelines()?;
        let mut found = Found {
            index: None,
            next_timeline: timelines.last().map_or(1, |last| last + 1),
            other: None,
            newer: None,
        };

        self.timelines.clone_from(&timelines);
        self.ends.retain(&timelines);
        self.large_ends.retain(|timeline, _| timelines.iter().rev().take(2).any(|newest| newest == timeline));
        self.report_lost_position(source, |known| !timelines.contains(&known.timeline));

        for timeline in timelines.into_iter().rev() {
            let (number, stamp) = archive.last_log(timeline, self.ends.number(timeline))?;
            let (log, link) = match self.read_end(archive, Name::Log { timeline, number }, stamp) {
                Ok(last) => last,
                Err(error @ (Error::Damaged { .. } | Error::Archived(_))) => {
                    let lost = self.position.take_if(|known| known.timeline == timeline);
                    if lost.is_some() {
                        self.report_loss(Warning::Broken(error));
                    }
                    found.index.get_or_insert(0);
                    continue;
                }
                // The key of an old timeline may be retired. A member without the key of the newest one is misconfigured.
                Err(Error::Unreadable { .. }) if timeline + 1 < found.next_timeline => continue,
                Err(error) => return Err(error),
            };

            self.report_lost_position(source, |known| {
                known.timeline == timeline && known.link.number >= number && known.link != link
            });
            self.ends.observe(Position { timeline, link: link.clone() }, source.steady_ms());
            let index = link.index;
            let history = self.compare(&log, source)?;
            let end = Head::new(timeline, log, link);
            match history {
                History::Other => {
                    found.newer.get_or_insert((timeline, end.reached));
                    found.other = found.other.max(Some((end.reached.revision, timeline)));
                    continue;
                }
                History::Same | History::Unknown if source.may_be_copied_after(index) => continue,
                History::Same if source.is_replayable_after(index)? => self.head = Some(end.clone()),
                // A member that has caught up from a snapshot has nothing to add to a timeline that ends with its state.
                History::Unknown if end.reached.has_state_of(source.mark()?) => {}
                History::Same | History::Unknown => {
                    found.index = found.index.max(Some(index));
                    continue;
                }
            }

            self.set_end(end);
            if let Err(error) = self.read_newest_base(archive, source) {
                self.head = None;
                return Err(error);
            }
            return Ok(Found { index: Some(index), ..found });
        }

        self.status.is_shipping = false;
        self.forget_timeline();
        Ok(found)
    }

    /// Reads the last object of a timeline. Damage to its header looks like an unknown key, unless the object is known.
    fn read_end(&mut self, archive: Archive<'_>, name: Name, stamp: u64) -> Result<(Log, Link), Error> {
        if let Some((_, end)) =
            self.large_ends.get(&name.timeline()).filter(|(known, _)| *known == (name, stamp))
        {
            return Ok(end.clone());
        }

        let result = archive.log(name.timeline(), name.number());
        if let Ok(end) = &result
            && end.0.encoded_len() > self.policy.sample_bytes
        {
            self.large_ends.insert(name.timeline(), ((name, stamp), end.clone()));
        }

        if let Err(Error::Unreadable { .. }) = result {
            if let Some(known) = self.position.as_ref().filter(|known| known.name() == name)
                && !archive.contains(known)?
            {
                self.changed = Some(name);
            }
            if self.changed == Some(name) {
                return Err(Error::damaged(name, "was changed"));
            }
        }
        result
    }

    /// Drops all that this member knows about the store if the store has lost the last object that it has seen.
    fn report_lost_position(&mut self, source: &mut dyn Source, is_lost: impl Fn(&Position) -> bool) {
        if let Some(known) = self.position.take_if(|known| is_lost(known)) {
            self.cancel_base(source);
            self.forget_timeline();
            self.retention = Default::default();
            self.is_store_checked = false;
            self.round_ms = None;
            self.status.timeline = known.timeline;
            self.report_loss(Warning::StoreChanged(known.name().to_string()));
        }
    }

    pub(super) fn compare(&self, log: &Log, source: &mut dyn Source) -> Result<History, Error> {
        let Fingerprint { first_index, last_index, .. } = log.fingerprint;
        if log.cluster_id != self.policy.cluster_id {
            return Ok(History::Other);
        }

        if source.mark()?.index < last_index {
            source.linearize()?;
        }
        let now = source.mark()?;
        if now.index < last_index {
            return Ok(History::Other);
        }

        let mut own = Fingerprint::default();
        let mut next = first_index;
        while next <= last_index {
            let mut entries = source.entries(next, now, self.policy.object_bytes / 16)?;
            entries.retain(|entry| entry.index.0 <= last_index);
            if entries.is_empty() {
                return Ok(History::Unknown);
            }
            own = own.extended(&entries);
            next = own.last_index + 1;
        }

        let is_same = own == log.fingerprint || self.mutation.is(Mutation::BackupJoinsForeignTimeline);
        Ok(if is_same { History::Same } else { History::Other })
    }

    /// Creates log object 0 of a timeline, which begins after the current state.
    pub(super) fn begin_timeline(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
        found: Found,
    ) -> Result<(), Error> {
        // A store that keeps nothing must not get a new base in each round.
        let has_gap = found.index.is_some() && source.is_only_voter();
        let pause_ms = if has_gap { self.policy.interval_ms } else { self.policy.check_interval_ms() };
        if self.is_deputy || !has_passed(self.timeline_begun_ms, pause_ms, source.steady_ms()) {
            return Ok(());
        }

        source.linearize()?;
        let mut timeline = found.next_timeline.max(self.status.timeline + 1);
        for name in archive.stamps("", "")?.into_keys() {
            // Another member was faster.
            if matches!(name, Name::Log { timeline, number: 0 } if timeline >= found.next_timeline) {
                return Ok(());
            }
            // A timeline that has lost its object 0 keeps its number.
            timeline = timeline.max(name.timeline() + 1);
        }

        let now = source.mark()?;
        for first in (now.index.saturating_sub(LOOKBACK_MAX) + 1..=now.index).rev() {
            let entries = source.entries(first, now, usize::MAX)?;
            let fingerprint = Fingerprint::default().extended(&entries);
            if fingerprint.last_index != now.index {
                break;
            }
            if fingerprint.first_index != 0 {
                let link = Link { index: now.index, ..Link::default() };
                let head = Head { timeline, link, fingerprint, reached: now, ..Head::default() };
                let is_displaced = self.position.is_some() && found.index.is_none();
                self.append(archive, source, 0, head, &[], now)?;
                if self.head.is_some() {
                    self.timeline_begun_ms = Some(source.steady_ms());
                    let other = found.other.filter(|(revision, _)| is_displaced || *revision > now.revision);
                    if let Some((revision, timeline)) = other {
                        self.warnings.push(Warning::OtherHistory { timeline, revision });
                    }
                    if found.index.is_some() {
                        self.warnings.push(Warning::Gap { timeline, revision: now.revision });
                    }
                }
                return Ok(());
            }
        }
        Err(Error::Failed("the WAL has no recent request; write any key to begin the backup".into()))
    }
}
