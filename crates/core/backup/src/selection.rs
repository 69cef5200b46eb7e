//! Finds the span that contains a moment.

use crate::name::Name;
use crate::{Catalog, Error, Mark, Span};

/// The moment to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The end of the backup.
    Latest,
    /// The state right after this revision was created.
    Revision(i64),
    /// The state after the entry with this index.
    Index(u64),
    /// The last state that is known to have existed at this Unix time.
    TimeMs(u64),
}

impl Target {
    /// Returns how far `mark` lies after this moment, in the unit of the moment.
    fn offset_of(self, mark: Mark) -> i128 {
        match self {
            Target::Latest => 0,
            Target::Revision(revision) => i128::from(mark.revision) - i128::from(revision),
            Target::Index(index) => i128::from(mark.index) - i128::from(index),
            Target::TimeMs(time_ms) => i128::from(mark.time_ms) - i128::from(time_ms),
        }
    }
}

impl Span {
    /// Returns whether this span evidently follows another one: after a gap, or after a restore that has raised the
    /// revision. A member that has started empty by mistake does neither.
    pub(crate) fn follows(&self, other: &Span) -> bool {
        let first = self.first;
        let last = other.last;
        // An entry creates at most one revision, and a restore begins a new log.
        let is_restored = first.revision.unsigned_abs() > first.index;
        let is_continued = self.cluster_id == other.cluster_id && first.index >= last.index;
        let has_ended = other.clock.outlived < self.timeline && first.time_ms >= last.time_ms;
        (is_restored || is_continued) && has_ended && first.revision >= last.revision
    }

    /// Returns the part of this span that begins with the base `number`, without any other base.
    pub fn with_only_base(&self, number: u64, target: Target) -> Result<Span, Error> {
        let Some(base) = self.bases.iter().find(|base| base.number == number) else {
            let numbers = Vec::from_iter(self.bases.iter().map(|base| base.number.to_string())).join(", ");
            return Err(Error::NotCovered(format!(
                "base {number} is not usable; give --base one of {numbers}"
            )));
        };

        let span = Span { first: base.mark, bases: vec![base.clone()], ..self.clone() };
        if !span.contains(target) {
            return Err(Error::NotCovered(format!(
                "base {number} is newer than this moment; give a lower --base"
            )));
        }
        Ok(span)
    }

    /// Returns whether the span has the state at `target`.
    pub fn contains(&self, target: Target) -> bool {
        let Span { first, last, .. } = self;
        match target {
            Target::Latest => true,
            Target::Revision(revision) => (first.revision..=last.revision).contains(&revision),
            Target::Index(index) => (first.index..=last.index).contains(&index),
            Target::TimeMs(time_ms) => {
                (first.time_ms..=last.time_ms).contains(&time_ms) || self.has_jump_near(time_ms)
            }
        }
    }
}

impl Catalog {
    /// Returns the span that ends last before `target`.
    pub fn last_before(&self, timeline: Option<u64>, target: Target) -> Option<&Span> {
        let spans = self.spans.iter().filter(|span| timeline.is_none_or(|number| number == span.timeline));
        spans.filter(|span| target.offset_of(span.last) < 0).max_by_key(|span| target.offset_of(span.last))
    }

    /// Returns the error text for a moment that no span contains, with the flags that select the nearest states.
    fn describe_uncovered(&self, timeline: Option<u64>, target: Target) -> String {
        let spans = self.spans.iter().filter(|span| timeline.is_none_or(|number| number == span.timeline));
        if spans.clone().next().is_none() {
            return "the backup has no such timeline; choose a listed one with --timeline".into();
        }

        let offset = |mark: Mark| target.offset_of(mark);
        let flags =
            |span: &Span, mark: Mark| format!("--timeline={} --at-index={}", span.timeline, mark.index);

        let mut lines = vec!["the backup does not cover this moment".to_owned()];
        if let Some(span) = self.last_before(timeline, target) {
            lines.push(format!("For the last state before it, use instead: {}", flags(span, span.last)));
            if matches!(target, Target::TimeMs(_)) {
                lines.push("That state is the same if the cluster was idle or stopped in between.".into());
            }
        }

        if let Some(span) = spans.filter(|span| offset(span.first) > 0).min_by_key(|span| offset(span.first))
        {
            lines.push(format!("For the first state after it, use instead: {}", flags(span, span.first)));
        }
        lines.join("\n")
    }

    /// Fails unless the changes from a Unix time on belong to one history, by the rule of [`Catalog::select`].
    pub fn check_one_history(&self, since_ms: u64) -> Result<(), Error> {
        let is_recent = |span: &Span| span.last.time_ms >= since_ms;
        let Some(newest) = self.spans.iter().rfind(|span| is_recent(span)) else { return Ok(()) };
        // An idle cluster has no recent changes, but has recorded that it runs beside the newest timeline.
        let mut living =
            self.spans.iter().filter(|span| is_recent(span) || span.clock.outlived >= newest.timeline);
        if living.any(|other| other.timeline < newest.timeline && !newest.follows(other)) {
            let text = "the backup has several histories in this period; choose one with --timeline";
            return Err(Error::NotCovered(text.into()));
        }
        Ok(())
    }

    /// Returns the span that contains `target`. Never guesses between timelines, and never takes an earlier state for
    /// the latest one.
    pub fn select(&self, timeline: Option<u64>, target: Target) -> Result<&Span, Error> {
        let refuse = |text: &str| Err(Error::NotCovered(text.into()));
        let is_candidate =
            |span: &&Span| timeline.is_none_or(|number| number == span.timeline) && span.contains(target);
        let mut candidates = self.spans.iter().filter(is_candidate);
        let Some(span) = candidates.next_back() else {
            return refuse(&self.describe_uncovered(timeline, target));
        };

        let competes = |other: &Span| target != Target::Latest || !span.follows(other);
        if candidates.any(|other| other.timeline != span.timeline && competes(other)) {
            return refuse(match target {
                Target::Latest => {
                    "the newest timeline does not continue the others, so it may belong to a clone or to a \
                                   cluster that has lost its data; choose one with --timeline"
                }
                _ => "several timelines cover this moment; choose one with --timeline",
            });
        }

        if target == Target::Latest {
            if timeline.is_none() && self.names.iter().any(|name| name.timeline() > span.timeline) {
                return refuse("the newest timeline has no usable base; choose another one with --timeline");
            }

            let is_older_base =
                |name: &Name| matches!(name, Name::Base { timeline, .. } if *timeline < span.timeline);
            let is_alone = self.spans.iter().all(|other| other.timeline == span.timeline);
            let begins_empty = span.first.revision <= 1;
            if timeline.is_none() && is_alone && begins_empty && self.names.iter().any(is_older_base) {
                return refuse(
                    "the newest timeline begins empty, and the older ones are not usable; see the warnings, or \
                     choose it with --timeline",
                );
            }

            if span.last_log < self.last_log(span.timeline) {
                return refuse(
                    "the end of the backup is not usable; choose an earlier moment with --at-index",
                );
            }
        }
        Ok(span)
    }
}
