//! Checks a whole backup: replays from each base to the next, and compares the two states.

use std::collections::BTreeSet;

use backup::format::Name;
use backup::{Archive, Catalog, Error, Target};

use crate::{Event, Replay, Scratch, cross_check};

/// The result of [`verify`].
#[derive(Debug, Default)]
pub struct Report {
    /// Bases that were opened and checked.
    pub bases: u64,
    /// Entries that were replayed.
    pub entries: u64,
    /// Objects that are missing, changed, foreign or unreadable.
    pub problems: Vec<Error>,
    /// See [`Catalog::retired`].
    pub retired: BTreeSet<u64>,
}

/// Checks all spans of a catalog. After a damaged object, continues with the next base.
pub fn verify(
    archive: Archive<'_>,
    catalog: &Catalog,
    scratch: &Scratch,
    observer: &mut dyn FnMut(Event<'_>),
) -> Result<Report, Error> {
    let mut report = Report { problems: catalog.problems.clone(), ..Report::default() };
    for span in &catalog.spans {
        let start = Name::Log { timeline: span.timeline, number: 0 };
        if !catalog.names.contains(&start) {
            report.problems.push(Error::damaged(start, "is missing"));
        }

        let mut replayed = None;
        for (at, base) in span.bases.iter().enumerate() {
            let end = span.bases.get(at + 1).map_or(span.last.index, |next| next.mark.index);
            let checked = Replay::open(archive, span, base, scratch, observer).and_then(|mut replay| {
                let digest = replay.digest(base)?;
                if let Some(replayed) = &replayed {
                    report.problems.extend(cross_check::compare(base, &digest, replayed).err());
                }
                replay.advance(Target::Index(end), observer)?;
                report.bases += 1;
                report.entries += end.saturating_sub(base.mark.index);
                replay.digest(base)
            });
            replayed = Error::collect(checked, &mut report.problems)?;
        }
    }
    report.retired = catalog.excuse(archive, &mut report.problems)?;
    Ok(report)
}
