//! Finds missing records. Each change has a record until a compaction removes it, so the revisions after the compact
//! revision have no gaps.

use crate::{Error, Revision};

/// Follows the revisions of records in ascending order.
pub(crate) struct Sequence {
    /// Records up to this main revision may be missing.
    floor: i64,
    last: Revision,
}

impl Sequence {
    /// Expects a record for each change after the main revision `floor`.
    pub fn after(floor: i64) -> Sequence {
        // Revision 1 is the empty store.
        let floor = floor.max(1);
        Sequence { floor, last: Revision::new(floor, 0) }
    }

    /// Returns the state after `revision`, whatever comes before it. Parts of the records can thus be checked separately.
    pub fn skipped_to(&self, revision: Revision) -> Sequence {
        let last = if revision.main > self.floor { revision } else { self.last };
        Sequence { floor: self.floor, last }
    }

    /// Checks that `revision` is the next one.
    pub fn add(&mut self, revision: Revision) -> Result<(), Error> {
        let Revision { main, sub } = self.last;
        if revision.main <= self.floor && main == self.floor {
            return Ok(());
        }
        let is_next =
            revision == Revision::new(main, sub + 1) || revision == Revision::new(main.saturating_add(1), 0);
        if !is_next {
            return Err(Error::Damaged(format!(
                "records are missing between revisions {main} and {}",
                revision.main
            )));
        }
        self.last = revision;
        Ok(())
    }

    /// Checks that `parts` continue this sequence, one after the other.
    pub fn join(mut self, parts: impl IntoIterator<Item = PartialSequence>) -> Result<(), Error> {
        for PartialSequence { ends, gap } in parts {
            let Some((first, at_end)) = ends else { continue };
            self.add(first)?;
            if let Some(error) = gap {
                return Err(error);
            }
            self = at_end;
        }
        Ok(())
    }

    /// Checks that the records have reached the main revision `end`.
    pub fn finish(&self, end: i64) -> Result<(), Error> {
        if self.last.main < end {
            return Err(Error::Damaged(format!("records are missing after revision {}", self.last.main)));
        }
        Ok(())
    }
}

/// The revisions of consecutive records, which are checked apart from the others.
#[derive(Default)]
pub(crate) struct PartialSequence {
    /// The first revision, and the state after the last one.
    ends: Option<(Revision, Sequence)>,
    /// The first gap between them.
    gap: Option<Error>,
}

impl PartialSequence {
    /// Adds the next revision of this part. `start` is the state before the first part.
    pub fn add(&mut self, start: &Sequence, revision: Revision) {
        match &mut self.ends {
            None => self.ends = Some((revision, start.skipped_to(revision))),
            Some((_, sequence)) if self.gap.is_none() => self.gap = sequence.add(revision).err(),
            Some(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_compacted_revisions_may_be_missing() {
        let is_complete = |floor, revisions: &[(i64, i64)], end| {
            let mut sequence = Sequence::after(floor);
            revisions.iter().all(|&(main, sub)| sequence.add(Revision::new(main, sub)).is_ok())
                && sequence.finish(end).is_ok()
        };
        assert!(is_complete(-1, &[], 1));
        assert!(is_complete(-1, &[(2, 0), (2, 1), (3, 0)], 3));
        assert!(is_complete(9, &[(2, 5), (9, 3), (10, 0)], 10));
        assert!(!is_complete(-1, &[(3, 0)], 3));
        assert!(!is_complete(9, &[(10, 1)], 10));
        assert!(!is_complete(9, &[(10, 0), (10, 2)], 10));
        assert!(!is_complete(9, &[(10, 0), (4, 0)], 10));
        assert!(!is_complete(9, &[(10, 0)], 11));
    }
}
