//! The loop of a repair: decides whether a stopped member fetches a copy, starts on the file that it has, or ends.
use crate::mutation::InjectedMutation;
use crate::{Finding, Mutation};

/// Bounds of the pause between two attempts. It doubles each time.
const RETRY_MIN_MS: u64 = 250;
const RETRY_MAX_MS: u64 = 8000;
/// A member that can run on its old file begins no attempt after this time.
const USABLE_TIMEOUT_MS: u64 = 1000;
/// A start that has never succeeded begins no attempt after this time.
const START_TIMEOUT_MS: u64 = 60_000;
/// The same with a members file. The member then says why it waits, and tries again when the others return.
const LISTED_TIMEOUT_MS: u64 = 10_000;
/// Bounds of the time for which a member serves after a failed repair. It doubles each time.
const HOLD_MIN_MS: u64 = 10_000;
const HOLD_MAX_MS: u64 = 3_600_000;

/// Why an attempt to repair has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// No quorum has given a good copy, or there was no space for it.
    NoCopy,
    /// The operator must act on this machine, for example after too many repairs.
    Local,
    /// There is no other member, or the WAL is damaged.
    Hopeless,
}

/// What a stopped member does next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RecoveryStep {
    /// Start on the current database.
    Start,
    /// Attempt a repair at this time in milliseconds.
    Repair(u64),
    /// End with the last error.
    End,
}

/// The state that outlives the stops and starts of a member with `--auto-repair`.
#[derive(Default)]
pub struct Recovery {
    /// Whether the member outlives [`RecoveryStep::End`], and can be replaced then.
    has_members_file: bool,
    has_served: bool,
    /// Whether an error has stopped the member on its current database.
    has_failed: bool,
    is_usable: bool,
    begun_ms: u64,
    retry_ms: u64,
    hold_ms: u64,
    mutation: InjectedMutation,
}

impl Recovery {
    /// Returns the state before the first start.
    pub fn new(has_members_file: bool) -> Recovery {
        Recovery { has_members_file, ..Recovery::default() }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Records a successful start. Returns the time for which the member must not stop for a repair.
    pub fn started(&mut self) -> u64 {
        self.has_served = true;
        self.hold_ms
    }

    /// The database is known to be damaged, but the member can run on it.
    pub fn found_damage(&mut self, now_ms: u64) -> RecoveryStep {
        self.begin(now_ms, true)
    }

    /// A start has failed.
    pub fn start_failed(&mut self, now_ms: u64, cause: Option<Finding>) -> RecoveryStep {
        if self.repairs(cause) { self.begin(now_ms, false) } else { RecoveryStep::End }
    }

    /// An error has stopped the running member. It need not meet that error again, so the file gets a second chance.
    pub fn member_failed(&mut self, now_ms: u64, cause: Option<Finding>) -> RecoveryStep {
        if !self.repairs(cause) {
            return RecoveryStep::End;
        }
        let is_first = !std::mem::replace(&mut self.has_failed, true);
        self.begin(now_ms, is_first)
    }

    fn repairs(&self, cause: Option<Finding>) -> bool {
        cause.is_some_and(Finding::is_repairable) && !self.mutation.is(Mutation::DamageTakenForDiskError)
    }

    fn begin(&mut self, now_ms: u64, is_usable: bool) -> RecoveryStep {
        (self.begun_ms, self.retry_ms, self.is_usable) = (now_ms, 0, is_usable);
        RecoveryStep::Repair(now_ms)
    }

    /// An attempt has ended.
    pub fn attempted(&mut self, now_ms: u64, result: Result<(), Obstacle>) -> RecoveryStep {
        let Err(obstacle) = result else {
            (self.has_failed, self.hold_ms) = (false, 0);
            return RecoveryStep::Start;
        };
        self.retry_ms = (2 * self.retry_ms).clamp(RETRY_MIN_MS, RETRY_MAX_MS);
        let next_ms = now_ms + self.retry_ms;
        let timeout_ms = match (self.is_usable, self.has_members_file) {
            (true, _) => USABLE_TIMEOUT_MS,
            (false, true) => LISTED_TIMEOUT_MS,
            (false, false) => START_TIMEOUT_MS,
        };
        match obstacle {
            Obstacle::NoCopy if next_ms <= self.begun_ms + timeout_ms => RecoveryStep::Repair(next_ms),
            _ if self.mutation.is(Mutation::FailedRepairEndsMember) => RecoveryStep::End,
            Obstacle::Hopeless if self.has_failed => RecoveryStep::End,
            _ if self.is_usable => {
                if self.has_served {
                    self.hold_ms = (2 * self.hold_ms).clamp(HOLD_MIN_MS, HOLD_MAX_MS);
                }
                RecoveryStep::Start
            }
            Obstacle::NoCopy | Obstacle::Local if self.has_served && !self.has_members_file => {
                RecoveryStep::Repair(next_ms)
            }
            Obstacle::NoCopy | Obstacle::Local | Obstacle::Hopeless => RecoveryStep::End,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RecoveryStep::{End, Repair, Start};
    use super::*;

    #[test]
    fn member_serves_longer_after_each_failed_repair() {
        let mut recovery = Recovery::default();
        for hold_ms in [0, 10_000, 20_000] {
            assert_eq!(recovery.started(), hold_ms);
            recovery.found_damage(0);
            assert_eq!(recovery.attempted(0, Err(Obstacle::NoCopy)), Repair(250));
            assert_eq!(recovery.attempted(900, Err(Obstacle::NoCopy)), Start);
        }
    }

    #[test]
    fn only_a_member_that_has_never_served_gives_up() {
        let mut recovery = Recovery::default();
        recovery.start_failed(0, Some(Finding::DamagedDatabase));
        assert_eq!(recovery.attempted(90_000, Err(Obstacle::NoCopy)), End);
        recovery.started();
        for expected in [Start, Repair(90_250)] {
            recovery.member_failed(0, Some(Finding::DamagedDatabase));
            assert_eq!(recovery.attempted(90_000, Err(Obstacle::NoCopy)), expected);
        }
        assert_eq!(recovery.member_failed(0, None), End);
    }
}
