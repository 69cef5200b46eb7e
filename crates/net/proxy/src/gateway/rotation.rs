//! Chooses the member for a connection.

use crate::discovery::Target;

/// The targets, and which of them accept connections.
pub struct Rotation {
    targets: Vec<Target>,
    is_active: Vec<bool>,
    turn: usize,
}

impl Rotation {
    pub fn new(targets: Vec<Target>) -> Rotation {
        Rotation { is_active: vec![true; targets.len()], targets, turn: 0 }
    }

    /// Returns the index of the next target for a connection that has failed with those in `tried`.
    ///
    /// Active targets come first, then the lowest priority. Among those, `random` chooses by weight; targets without
    /// weights take turns. Inactive targets are the last resort, so that service resumes as soon as a member is back.
    pub fn pick(&mut self, tried: &[usize], random: u64) -> Option<usize> {
        let untried = (0..self.targets.len()).filter(|at| !tried.contains(at));
        let rank = |at: usize| (!self.is_active[at], self.targets[at].priority);
        let best = untried.clone().map(rank).min()?;
        let candidates: Vec<usize> = untried.filter(|at| rank(*at) == best).collect();

        let weight = |at: &usize| u64::from(self.targets[*at].weight);
        let Some(mut rest) = random.checked_rem(candidates.iter().map(weight).sum()) else {
            let at = candidates[self.turn % candidates.len()];
            self.turn = self.turn.wrapping_add(1);
            return Some(at);
        };

        for at in candidates {
            if rest < weight(&at) {
                return Some(at);
            }
            rest -= weight(&at);
        }
        None
    }

    pub fn is_active(&self, at: usize) -> bool {
        self.is_active[at]
    }

    /// Returns whether the state of the target has changed.
    pub fn set_active(&mut self, at: usize, is_active: bool) -> bool {
        std::mem::replace(&mut self.is_active[at], is_active) != is_active
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotation(records: &[(u16, u16)]) -> Rotation {
        let target = |&(priority, weight): &(u16, u16)| Target { endpoint: String::new(), priority, weight };
        Rotation::new(records.iter().map(target).collect())
    }

    fn picks(rotation: &mut Rotation) -> Vec<usize> {
        (0..4).filter_map(|random| rotation.pick(&[], random)).collect()
    }

    #[test]
    fn active_targets_without_weights_take_turns() {
        let mut rotation = rotation(&[(0, 0); 3]);
        assert_eq!(picks(&mut rotation), [0, 1, 2, 0]);
        assert!(rotation.set_active(1, false) && !rotation.set_active(1, false));
        assert_eq!(picks(&mut rotation), [0, 2, 0, 2]);
    }

    #[test]
    fn lowest_priority_is_shared_by_weight() {
        assert_eq!(picks(&mut rotation(&[(2, 9), (1, 1), (1, 0), (1, 3)])), [1, 3, 3, 3]);
    }

    #[test]
    fn inactive_targets_are_tried_last_and_each_target_once() {
        let mut rotation = rotation(&[(1, 0), (2, 0)]);
        rotation.set_active(0, false);
        let tried: [&[usize]; 3] = [&[], &[1], &[1, 0]];
        assert_eq!(tried.map(|tried| rotation.pick(tried, 0)), [Some(1), Some(0), None]);
    }
}
