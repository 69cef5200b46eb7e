//! The last known log object of each timeline, and the time for which members have seen it.

use std::collections::BTreeMap;

use crate::Position;
use crate::record::End;

/// Each end has the steady time at which its age was last updated.
#[derive(Clone, Default)]
pub(super) struct Ends(BTreeMap<u64, (End, u64)>);

impl Ends {
    /// Notes that `position` is the end of its timeline. Returns it with its current age.
    pub fn observe(&mut self, position: Position, steady_ms: u64) -> &mut End {
        let (end, updated_ms) = self.0.entry(position.timeline).or_default();
        match end.position == position {
            true => end.age_ms = end.age_ms.saturating_add(steady_ms.saturating_sub(*updated_ms)),
            false => *end = End { position, ..End::default() },
        }
        *updated_ms = steady_ms;
        end
    }

    /// Takes over the ages that a base has recorded.
    pub fn merge(&mut self, recorded: &[End], steady_ms: u64) {
        for other in recorded {
            if self.0.get(&other.position.timeline).is_none_or(|(own, _)| own.position == other.position) {
                let own = self.observe(other.position.clone(), steady_ms);
                if own.age_ms < other.age_ms {
                    own.clone_from(other);
                }
            }
        }
    }

    /// Returns the number of the last known log object of a timeline, or 0.
    pub fn number(&self, timeline: u64) -> u64 {
        self.0.get(&timeline).map_or(0, |(end, _)| end.position.link.number)
    }

    pub fn copy_from(&mut self, other: &Ends, timeline: u64) {
        self.0.extend(other.0.get(&timeline).map(|end| (timeline, end.clone())));
    }

    pub fn retain(&mut self, timelines: &[u64]) {
        self.0.retain(|timeline, _| timelines.contains(timeline));
    }

    pub fn to_vec(&self) -> Vec<End> {
        self.0.values().map(|(end, _)| end.clone()).collect()
    }
}
