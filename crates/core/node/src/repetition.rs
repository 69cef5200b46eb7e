//! Decides whether a failed proposal is made again. The server, the simulator and the search all ask here.

use crate::{Input, Proposal, ProposalError, Sickness};

/// A longer write can keep heartbeats from a narrow link.
const BULKY_BYTES: usize = 16 << 10;

/// A request that has no result yet.
#[derive(Clone, Copy, Debug)]
pub struct Waiting<'a> {
    /// The input that has proposed it.
    pub proposal: &'a Input,
    /// Whether its client repeats it at another member after [`ProposalError::Sick`].
    pub is_movable: bool,
    /// Whether it has waited for an election timeout.
    pub is_old: bool,
}

impl Waiting<'_> {
    /// Returns the input that proposes the request again after `error`, on a member with this sickness.
    ///
    /// # Errors
    /// Returns the error for the client if the request is not repeated.
    pub fn repeat(self, error: ProposalError, sickness: Option<Sickness>) -> Result<Input, ProposalError> {
        let others_serve = sickness.is_some_and(|sickness| sickness.others_serve);
        let is_bulky =
            matches!(self.proposal, Input::Propose(Proposal { data, .. }) if data.len() > BULKY_BYTES);
        match error {
            // The error can arrive before the sickness is published.
            ProposalError::Sick if self.is_movable => Err(error),
            ProposalError::Lost if self.is_movable && others_serve => Err(ProposalError::Sick),
            // The write may have deposed its leader, and would depose the next one too.
            ProposalError::Lost if is_bulky && self.is_old => Err(error),
            ProposalError::Lost | ProposalError::Sick => Ok(self.proposal.clone()),
            _ => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ProposalError::{LeaderLost, Lost, NoLeader, Sick};
    use super::*;

    #[test]
    fn only_a_request_without_effect_is_repeated_or_sent_away() {
        for (error, bytes, is_old, is_movable, others_serve, expected) in [
            (Lost, BULKY_BYTES, true, true, false, None),
            (Lost, BULKY_BYTES + 1, false, false, false, None),
            (Lost, BULKY_BYTES + 1, true, false, false, Some(Lost)),
            (Lost, 1, false, false, true, None),
            (Lost, 1, false, true, true, Some(Sick)),
            (Sick, BULKY_BYTES + 1, true, false, true, None),
            (Sick, 1, false, true, false, Some(Sick)),
            (LeaderLost, 1, false, true, true, Some(LeaderLost)),
            (NoLeader, 1, false, false, false, Some(NoLeader)),
        ] {
            let proposal = &Input::Propose(Proposal { id: 1, data: vec![0; bytes].into() });
            let sickness = Some(Sickness { ailment: crate::Ailment::Link, others_serve });
            let result = Waiting { proposal, is_movable, is_old }.repeat(error, sickness);
            assert_eq!(result.err(), expected, "{error:?} {bytes} {is_old} {is_movable} {others_serve}");
        }
    }
}
