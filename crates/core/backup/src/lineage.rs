//! Finds the span that has the history of a member.
//!
//! Cluster id, term and index do not identify a history, because a restore or a recovery can repeat them. Requests do,
//! because their ids contain a time.

use raft::Entry;

use crate::record::{Fingerprint, Log};
use crate::{Archive, Catalog, Error, Span};

/// What the files of a member tell about its history.
#[derive(Clone, Copy)]
pub struct History<'a> {
    /// The id of its cluster, if it is known.
    pub cluster_id: Option<u64>,
    /// The term of its last entry.
    pub term: u64,
    /// The index of its last entry.
    pub index: u64,
    /// A revision that it has reached, or 0 if its database is lost.
    pub revision: i64,
    /// The index up to which its entries are known to be committed.
    pub commit: u64,
    /// Returns the entry with an index, if its log has it.
    pub entry: &'a dyn Fn(u64) -> Option<Entry>,
}

/// How a selected span relates to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The member is at least as recent.
    Older,
    /// The span continues the history of the member.
    Newer,
    /// The span has another history. Only the operator selects such a span.
    Foreign,
}

/// Whether a span has the history of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Match {
    /// Both have the same request at the last place where they can be compared.
    Proven,
    /// There are no entries to compare, but indexes and revisions fit.
    Plausible,
    Foreign,
}

type Candidate<'a> = (&'a Span, Match);

impl Catalog {
    /// Returns the span to compare with a member, or `None` if the backup has nothing for it. Like
    /// [`Catalog::select`], it never guesses between timelines, and fails with [`Error::NotCovered`] instead.
    pub fn select_for(
        &self,
        archive: Archive<'_>,
        timeline: Option<u64>,
        member: &History<'_>,
    ) -> Result<Option<(&Span, Relation)>, Error> {
        let mut candidates = Vec::new();
        for span in &self.spans {
            let is_of_cluster = member.cluster_id.is_none_or(|id| id == span.cluster_id);
            if is_of_cluster && timeline.is_none_or(|number| number == span.timeline) {
                candidates.push((span, member.compare(archive, span)?));
            }
        }

        let chosen = match (timeline, candidates.last()) {
            (None, _) => choose(&candidates, member)?,
            (Some(_), Some(last)) => Some(*last),
            (Some(_), None) => {
                let text =
                    "the backup has no such timeline of this cluster; choose another one with --timeline";
                return Err(Error::NotCovered(text.into()));
            }
        };
        let Some(chosen) = chosen else { return Ok(None) };
        let relation = member.relation(chosen);
        assert_selection(chosen, relation, timeline, member);
        Ok(Some((chosen.0, relation)))
    }
}

/// Asserts what disaster recovery relies on before it replaces a member's data. The assertions hold for any backup and any
/// files.
fn assert_selection(
    (span, found): Candidate<'_>,
    relation: Relation,
    timeline: Option<u64>,
    member: &History<'_>,
) {
    assert!(
        member.cluster_id.is_none_or(|id| id == span.cluster_id),
        "a span of another cluster is selected"
    );
    match timeline {
        Some(number) => assert_eq!(span.timeline, number, "the operator's choice is ignored"),
        None => assert_ne!(relation, Relation::Foreign, "only the operator may select another history"),
    }
    assert_eq!(
        relation == Relation::Foreign,
        found == Match::Foreign,
        "the relation contradicts the comparison"
    );
    if relation == Relation::Newer {
        assert!(span.last.revision >= member.revision, "a newer span would lower the revision");
        assert!(
            (span.last.term, span.last.index) > (member.term, member.index),
            "a newer span has no later entry"
        );
    }
}

/// Asserts that a choice without the operator is no guess: each other timeline that may matter precedes it.
fn assert_unambiguous((span, found): Candidate<'_>, candidates: &[Candidate<'_>], member: &History<'_>) {
    let others =
        candidates.iter().filter(|(other, _)| other.timeline != span.timeline && !span.follows(other));
    for &(other, other_match) in others {
        assert!(other.last.time_ms <= span.last.time_ms, "a timeline with later writes is passed over");
        assert_ne!(
            member.relation((other, other_match)),
            Relation::Newer,
            "another timeline continues the member"
        );
        assert!(found == Match::Proven || other_match == Match::Foreign, "an unproven timeline is preferred");
    }
}

/// Chooses among the spans of the member's cluster, which are in the order of the catalog.
fn choose<'a>(candidates: &[Candidate<'a>], member: &History<'_>) -> Result<Option<Candidate<'a>>, Error> {
    let last = |wanted: Match| candidates.iter().rposition(|(_, found)| *found == wanted);
    let Some(at) = last(Match::Proven).or_else(|| last(Match::Plausible)) else {
        // A member that was just recovered has no timeline yet, but the highest revision.
        if candidates.iter().all(|(span, _)| span.last.revision <= member.revision) {
            return Ok(None);
        }
        let text = "the backup has higher revisions than this member, but only of other histories; choose one with \
                    --timeline, or keep the member's data with --backup-url=";
        return Err(Error::NotCovered(text.into()));
    };

    // The history may go on after a gap in the backup.
    let mut chosen = candidates[at];
    for &(span, found) in &candidates[at + 1..] {
        let goes_on = span.timeline == chosen.0.timeline || span.resumes(chosen.0);
        if found == Match::Plausible && goes_on {
            chosen = (span, found);
        }
    }

    match candidates.iter().rfind(|other| competes(**other, chosen, member)) {
        None => {
            assert_unambiguous(chosen, candidates, member);
            Ok(Some(chosen))
        }
        Some((other, _)) => Err(Error::NotCovered(format!(
            "timeline {} of the backup fits this member, but timeline {} may have later writes of another history; \
             choose one with --timeline",
            chosen.0.timeline, other.timeline
        ))),
    }
}

/// Returns whether the operator may want the data of `other` instead.
fn competes(other: Candidate<'_>, chosen: Candidate<'_>, member: &History<'_>) -> bool {
    let (other_span, other_match) = other;
    let (span, found) = chosen;
    if other_span.timeline == span.timeline || span.follows(other_span) {
        return false;
    }

    // The member may be a leftover of a cluster that was restored without it.
    let has_lived_longer = other_span.last.time_ms > span.last.time_ms;
    // The history may have forked after the member's last entry.
    let is_also_newer = member.relation(other) == Relation::Newer;
    // Without proof, a span replaces the member's data or fills its gaps only if nothing else fits.
    let is_guess = found == Match::Plausible;
    has_lived_longer || is_also_newer || (is_guess && other_match != Match::Foreign)
}

impl Span {
    /// Returns whether this span follows another one after a gap, and not after a restore.
    fn resumes(&self, other: &Span) -> bool {
        self.follows(other)
            && self.first.index >= other.last.index
            && self.first.revision.abs_diff(other.last.revision) <= self.first.index
    }

    /// Reads the first log object that does not end before `index`.
    fn log_at(&self, archive: Archive<'_>, index: u64) -> Result<Log, Error> {
        let mut low = self.bases[0].after.number;
        let mut high = self.last_log;
        while low < high {
            let middle = low.midpoint(high);
            let (_, link) = archive.log(self.timeline, middle)?;
            if link.index < index {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        let (log, _) = archive.log(self.timeline, low)?;
        Ok(log)
    }
}

impl History<'_> {
    /// Returns whether equal requests prove that the span and the member's log have one history.
    pub fn shares_entries_with(&self, archive: Archive<'_>, span: &Span) -> Result<bool, Error> {
        Ok(self.compare(archive, span)? == Match::Proven)
    }

    fn relation(&self, (span, found): Candidate<'_>) -> Relation {
        let last = span.last;
        if found == Match::Foreign {
            Relation::Foreign
        } else if (last.term, last.index) > (self.term, self.index) && last.revision >= self.revision {
            Relation::Newer
        } else {
            Relation::Older
        }
    }

    fn compare(&self, archive: Archive<'_>, span: &Span) -> Result<Match, Error> {
        // Within one history, an earlier entry cannot have a later term.
        if span.last.index <= self.commit.min(self.index) && span.last.term > self.term {
            return Ok(Match::Foreign);
        }

        let is_same = match self.has_entries_of(archive, span) {
            // A later base can make the span usable without that object.
            Err(error) if error.is_of_one_object() => None,
            result => result?,
        };
        Ok(match is_same {
            Some(true) => Match::Proven,
            None if self.fits_revisions_of(span) => Match::Plausible,
            Some(false) | None => Match::Foreign,
        })
    }

    /// Compares the last request of the shorter history with the longer one. Returns `None` if either lacks the entry.
    fn has_entries_of(&self, archive: Archive<'_>, span: &Span) -> Result<Option<bool>, Error> {
        if span.last.index <= self.commit {
            let (log, _) = archive.log(span.timeline, span.last_log)?;
            return Ok(self.has_fingerprint(&log.fingerprint));
        }

        let mut committed = (1..=self.commit).rev().map_while(self.entry);
        let Some(request) = committed.find(|entry| !entry.changes_members() && !entry.data.is_empty()) else {
            return Ok(None);
        };
        let log = span.log_at(archive, request.index.0)?;
        Ok(match log.entries.iter().find(|entry| entry.index() == request.index.0) {
            Some(entry) => Some(wal::codec::entry_from_proto(entry.clone()) == request),
            None => self.has_fingerprint(&log.fingerprint),
        })
    }

    fn has_fingerprint(&self, other: &Fingerprint) -> Option<bool> {
        if other.last_index > self.commit {
            return None;
        }
        let entries = (other.first_index..=other.last_index).map(self.entry).collect::<Option<Vec<_>>>()?;
        Some(Fingerprint::default().extended(&entries) == *other)
    }

    fn fits_revisions_of(&self, span: &Span) -> bool {
        let goes_back = span.first.index >= self.index && span.first.revision < self.revision;
        // An entry creates at most one revision, so only a restore explains a larger distance.
        let is_raised = span.last.revision.abs_diff(self.revision) > span.last.index.max(self.index);
        self.revision == 0 || !(goes_back || is_raised)
    }
}

#[cfg(test)]
mod tests {
    use super::Match::{Foreign, Plausible, Proven};
    use super::*;
    use crate::Mark;

    const RAISED: i64 = 1_000_000_000;

    /// Returns a span whose revisions are its indexes plus `bump`.
    fn span(timeline: u64, indexes: [u64; 2], times_ms: [u64; 2], bump: i64) -> Span {
        let [first, last] = [0, 1].map(|at: usize| Mark {
            index: indexes[at],
            term: 2,
            revision: indexes[at] as i64 + bump,
            time_ms: times_ms[at],
        });
        Span {
            timeline,
            cluster_id: 1,
            first,
            last,
            bases: Vec::new(),
            last_log: 0,
            clock: Default::default(),
        }
    }

    fn no_entry(_: u64) -> Option<Entry> {
        None
    }

    fn member(index: u64, bump: i64) -> History<'static> {
        let revision = index as i64 + bump;
        History { cluster_id: Some(1), term: 2, index, revision, commit: index, entry: &no_entry }
    }

    fn outcome(candidates: &[Candidate<'_>], member: History<'_>) -> String {
        match choose(candidates, &member) {
            Ok(Some(chosen)) => format!("{} {:?}", chosen.0.timeline, member.relation(chosen)),
            Ok(None) => "none".into(),
            Err(error) => {
                assert!(error.to_string().contains("with --timeline"), "{error}");
                "asks".into()
            }
        }
    }

    #[test]
    fn abandoned_timeline_is_not_newer() {
        let own = span(1, [5, 40], [0, 90], 0);
        let abandoned = span(2, [3, 70], [20, 30], RAISED);
        let candidates = [(&own, Proven), (&abandoned, Foreign)];
        assert_eq!(outcome(&candidates, member(41, 0)), "1 Older");
        assert_eq!(outcome(&candidates, member(30, 0)), "1 Newer");
        assert!(member(41, 0).fits_revisions_of(&own));
        assert!(!member(41, 0).fits_revisions_of(&abandoned));
    }

    #[test]
    fn leftover_of_a_restored_cluster_needs_a_choice() {
        let old = span(1, [5, 40], [0, 10], 0);
        let restored = span(2, [3, 70], [20, 30], RAISED);
        assert_eq!(outcome(&[(&old, Proven), (&restored, Foreign)], member(40, 0)), "asks");
        assert_eq!(outcome(&[(&restored, Foreign)], member(40, 0)), "asks");
        assert_eq!(outcome(&[(&old, Foreign), (&restored, Proven)], member(9, RAISED)), "2 Newer");
        assert_eq!(outcome(&[(&old, Foreign)], member(1, RAISED)), "none");
    }

    #[test]
    fn history_is_followed_across_a_gap_but_not_across_a_fork() {
        let own = span(1, [5, 40], [0, 10], 0);
        let resumed = span(2, [60, 70], [20, 30], 0);
        let forked = span(2, [35, 70], [5, 8], 0);
        assert_eq!(outcome(&[(&own, Proven), (&resumed, Plausible)], member(30, 0)), "2 Newer");
        assert_eq!(outcome(&[(&own, Proven), (&forked, Plausible)], member(30, 0)), "asks");
    }
}
