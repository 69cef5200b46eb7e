//! The rows for `--auto-repair`: when to try again, and when to give up.

use replica::{Finding, InjectedMutation, Mutation};

/// Bounds of the pause between two attempts. It doubles each time.
const RETRY_MIN_MS: u64 = 250;
const RETRY_MAX_MS: u64 = 8000;
/// A member that can run on its old file begins no attempt after this time.
const USABLE_TIMEOUT_MS: u64 = 1000;
/// A start that has never succeeded begins no attempt after this time.
const START_TIMEOUT_MS: u64 = 60_000;
/// Replaces [`START_TIMEOUT_MS`] with a members file. The member then reports why it waits, and tries again when the
/// others return.
const LISTED_TIMEOUT_MS: u64 = 10_000;
/// Bounds of the time for which a member serves after a failed repair. It doubles each time.
const DELAY_MIN_MS: u64 = 10_000;
const DELAY_MAX_MS: u64 = 3_600_000;

/// Why an attempt to repair has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairFailure {
    /// No quorum has given a good copy, or there was no space for it.
    NoCopy,
    /// The operator must act on this machine, for example after too many repairs.
    Local,
    /// There is no other member, or the WAL is damaged.
    Hopeless,
}

/// What follows an attempt.
pub(crate) enum Next {
    Attempt(u64),
    Start,
    GiveUp(Finding),
}

/// What is known about the repairs of the current database.
#[derive(Default)]
pub(crate) struct Repairs {
    pub has_served: bool,
    /// See [`crate::Table::repair_delay_ms`].
    pub delay_ms: u64,
    /// Whether an error has ended a run on this database.
    has_failed: bool,
    /// The finding of the last error.
    finding: Option<Finding>,
    plan: Option<Plan>,
}

/// A series of attempts.
struct Plan {
    /// Whether the member can run on the old database.
    is_usable: bool,
    begun_ms: u64,
    pause_ms: u64,
}

impl Repairs {
    pub fn is_planned(&self) -> bool {
        self.plan.is_some()
    }

    pub fn plan_for_usable(&mut self, now_ms: u64) {
        self.plan = Some(Plan { is_usable: true, begun_ms: now_ms, pause_ms: 0 });
    }

    pub fn plan_after_start(&mut self, now_ms: u64, finding: Finding) {
        self.finding = Some(finding);
        self.plan = Some(Plan { is_usable: false, begun_ms: now_ms, pause_ms: 0 });
    }

    /// Plans a repair after an error has ended a run. The next run need not meet the same error, so the database gets a
    /// second chance.
    pub fn plan_after_run(&mut self, now_ms: u64, finding: Finding) {
        self.finding = Some(finding);
        self.plan = Some(Plan { is_usable: !self.has_failed, begun_ms: now_ms, pause_ms: 0 });
        self.has_failed = true;
    }

    /// Returns what follows an attempt with this result.
    pub fn attempted(
        &mut self,
        now_ms: u64,
        result: Result<(), RepairFailure>,
        has_members_file: bool,
        mutation: InjectedMutation,
    ) -> Next {
        let (Some(mut plan), Err(failure)) = (self.plan.take(), result) else {
            self.has_failed = false;
            self.delay_ms = 0;
            return Next::Start;
        };

        plan.pause_ms = (2 * plan.pause_ms).clamp(RETRY_MIN_MS, RETRY_MAX_MS);
        let next_ms = now_ms + plan.pause_ms;
        let timeout_ms = match (plan.is_usable, has_members_file) {
            (true, _) => USABLE_TIMEOUT_MS,
            (false, true) => LISTED_TIMEOUT_MS,
            (false, false) => START_TIMEOUT_MS,
        };

        let give_up = Next::GiveUp(self.finding.unwrap_or(Finding::DamagedDatabase));
        match failure {
            RepairFailure::NoCopy if next_ms <= plan.begun_ms + timeout_ms => {}
            _ if mutation.is(Mutation::FailedRepairEndsMember) => return give_up,
            RepairFailure::Hopeless if self.has_failed => return give_up,
            // The others may need the vote of this member before they can give a copy.
            _ if plan.is_usable => {
                if self.has_served {
                    self.delay_ms = (2 * self.delay_ms).clamp(DELAY_MIN_MS, DELAY_MAX_MS);
                }
                return Next::Start;
            }
            // Without a members file, a member that has served would exit when nobody is watching.
            RepairFailure::NoCopy | RepairFailure::Local if self.has_served && !has_members_file => {}
            RepairFailure::NoCopy | RepairFailure::Local | RepairFailure::Hopeless => return give_up,
        }

        self.plan = Some(plan);
        Next::Attempt(next_ms)
    }
}
