//! Finds the timelines with data that this cluster does not continue: it has lost that data, or shares its backup.
//!
//! The result follows from the store and the WAL, so each member finds it, also after a restart.

use super::timeline::History;
use super::{Shipper, Source};
use crate::record::Log;
use crate::{Archive, Error, Mark};

impl Shipper {
    /// Returns the timelines of other histories with their last states, newest first. Returns `None` if the last
    /// result still holds, or if it is too early for a new one.
    pub fn find_other_histories(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
    ) -> Result<Option<Vec<(u64, Mark)>>, Error> {
        let own = self.status.timeline;
        let timelines = Vec::from_iter(self.timelines.iter().copied().filter(|timeline| *timeline != own));
        let is_known = self.compared.0 == own && self.compared.1 == timelines;
        if is_known || self.end.is_none() || self.is_behind() {
            return Ok(None);
        }

        let mut others = Vec::new();
        // The oldest timeline that is known to belong to this cluster.
        let mut oldest = own;
        for &timeline in timelines.iter().rev() {
            let start = if timeline < own { read(archive, oldest, 0)?.map(|log| log.reached) } else { None };
            // Only a restore raises the revision above the index. A person has then chosen among the older timelines.
            if start.is_some_and(|start| start.revision.unsigned_abs() > start.index) {
                break;
            }

            let (number, _) = archive.last_log(timeline, self.ends.number(timeline))?;
            let Some(last) = read(archive, timeline, number)? else { continue };
            let end = last.reached;
            let is_own = match self.compare(&last, source)? {
                History::Same => true,
                History::Other => false,
                // After a gap, a cluster goes on from a later state.
                History::Unknown => {
                    start.is_none_or(|start| start.index >= end.index && start.revision >= end.revision)
                }
            };
            if is_own {
                oldest = oldest.min(timeline);
            } else {
                others.push((timeline, end));
            }
        }
        self.compared = (own, timelines);
        Ok(Some(others))
    }
}

/// Returns a log object, unless it is lost or needs a retired key.
fn read(archive: Archive<'_>, timeline: u64, number: u64) -> Result<Option<Log>, Error> {
    let log = Error::collect(archive.log(timeline, number), &mut Vec::new())?;
    Ok(log.map(|(log, _)| log))
}
