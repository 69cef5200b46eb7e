//! Decides what a member does between two runs. The loop in `supervisor/src/steps.rs` and the simulator execute the
//! [`Step`]s, and report each result as an [`Event`].
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! The first row that applies decides:
//!
//! | what has happened | if | the member |
//! |---|---|---|
//! | its volume is not mounted | | waits |
//! | a recovery is approved, or was interrupted | it has a members file | recovers the cluster |
//! | its database is damaged | it has `--auto-repair` | repairs the database, and then starts |
//! | a repair has failed | a copy may still come | tries again |
//! | | it can run on the old database | starts, and repairs later |
//! | a restart has lacked threads | | tries again |
//! | damage has ended a run | it has a members file, and has not just failed before | starts once more |
//! | its data is unusable, or it was removed | it has a members file | waits |
//! | anything else has ended a start or a run | | exits |
//!
//! So a damaged log is never repaired. It ends a member without a members file, whatever its other flags are.
//! The rows in [`wait`] say how a wait ends, for example with a replacement. `supervisor/tests/outcomes.txt` has all results.

mod repair;
pub mod wait;

use replica::{Finding, InjectedMutation, Mutation};

pub use self::repair::RepairFailure;
use self::repair::{Next, Repairs};

/// A member that has served this long before it met damage can probably serve the rest of its data again.
const SERVED_MIN_MS: u64 = 10_000;

/// The settings that the [`Table`] decides by.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    /// `--auto-repair`
    pub auto_repair: bool,
    /// Whether `--members-file` is set.
    pub has_members_file: bool,
    /// `--force-new-cluster`, which holds until the first run.
    pub force_new_cluster: bool,
}

/// The result of a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum Event {
    /// The volume that should have the files is not mounted.
    Unmounted,
    /// A recovery is approved, or a crash has interrupted one.
    RecoveryDue,
    /// Nothing keeps the member from its files. The database `needs_copy` if it is marked as damaged.
    Inspected { needs_copy: bool },
    /// A start has failed, perhaps because of the data or because the system `lacks_threads`.
    StartFailed { finding: Option<Finding>, lacks_threads: bool },
    /// The member has stopped, because a comparison has found its database damaged.
    StoppedForRepair,
    /// The member has stopped without a fault: for its caller, or for a recovery, which the next inspection finds due.
    Stopped,
    /// The member has ended a run in good order, because it was removed or its initial check has failed.
    Rejected(Finding),
    /// An error has ended a run that had served clients for `served_ms`, perhaps while the member `is_removed`.
    Failed { finding: Option<Finding>, served_ms: u64, is_removed: bool },
    /// An attempt to repair has ended.
    Repaired(Result<(), RepairFailure>),
    /// A wait has ended.
    Waited,
}

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Looks at its volume and its files.
    Inspect,
    /// Starts, and serves until something ends the run.
    Start,
    /// Does the same after a pause.
    RetryStart,
    /// Attempts a repair at this time in milliseconds.
    Repair(u64),
    /// Makes itself the only member of its cluster, with `etcdutl recover`.
    Recover,
    /// Stays alive, and follows the rows in [`wait`].
    Wait(Finding),
    /// Ends with the last error.
    Exit,
}

/// Chooses each [`Step`] of a member. The first one is [`Step::Inspect`].
#[derive(Default)]
pub struct Table {
    flags: Flags,
    has_run: bool,
    has_last_run_failed: bool,
    /// Whether damaged files get another start before the member waits.
    may_restart: bool,
    repairs: Repairs,
    mutation: InjectedMutation,
}

/// Returns whether a member with a members file outlives this finding. Only another release can read a newer version.
pub fn permits_wait(finding: Finding) -> bool {
    finding != Finding::UnsupportedVersion
}

impl Table {
    /// Returns the state before the first start.
    pub fn new(flags: Flags) -> Table {
        Table { flags, ..Table::default() }
    }

    /// Injects a bug. Has no effect without the feature `mutations` of `replica`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns whether a damaged database is repaired. One that the operator has chosen for a new cluster is not.
    pub fn may_repair(&self) -> bool {
        self.flags.auto_repair && (self.has_run || !self.flags.force_new_cluster)
    }

    /// Returns whether the end of the last run leads to a repair.
    pub fn has_planned_repair(&self) -> bool {
        self.repairs.is_planned()
    }

    /// Returns the time after the next start for which the member must not stop for a repair.
    pub fn repair_delay_ms(&self) -> u64 {
        self.repairs.delay_ms
    }

    /// Returns the step that follows `event`.
    pub fn decide(&mut self, now_ms: u64, event: Event) -> Step {
        self.observe(event);
        match event {
            Event::Unmounted => self.forget_repairs_before(Step::Wait(Finding::Unmounted)),
            Event::RecoveryDue => self.forget_repairs_before(Step::Recover),
            Event::Inspected { .. } if self.repairs.is_planned() => Step::Repair(now_ms),
            Event::Inspected { needs_copy: true } if self.may_repair() => {
                self.repairs.plan_for_usable(now_ms);
                Step::Repair(now_ms)
            }
            Event::Inspected { .. } => Step::Start,

            Event::StartFailed { lacks_threads: true, .. } if self.has_run => Step::RetryStart,
            Event::StartFailed { finding: Some(finding), .. } if self.is_repaired(finding) => {
                self.repairs.plan_after_start(now_ms, finding);
                Step::Repair(now_ms)
            }
            Event::StoppedForRepair => {
                self.repairs.plan_for_usable(now_ms);
                Step::Inspect
            }
            Event::Failed { finding: Some(finding), is_removed: false, .. } if self.is_repaired(finding) => {
                self.repairs.plan_after_run(now_ms, finding);
                Step::Inspect
            }
            Event::Repaired(result) => {
                match self.repairs.attempted(now_ms, result, self.flags.has_members_file, self.mutation) {
                    Next::Attempt(at_ms) => Step::Repair(at_ms),
                    Next::Start => Step::Start,
                    Next::GiveUp(finding) => self.wait_or_exit(Some(finding)),
                }
            }

            Event::StartFailed { finding, .. } | Event::Failed { finding, .. } => self.wait_or_exit(finding),
            Event::Rejected(finding) => self.wait_or_exit(Some(finding)),
            Event::Stopped | Event::Waited => Step::Inspect,
        }
    }

    /// Remembers how a run has ended.
    fn observe(&mut self, event: Event) {
        let failed_after_ms = match event {
            Event::Failed { served_ms, .. } => Some(served_ms),
            Event::StoppedForRepair | Event::Stopped | Event::Rejected(_) => None,
            _ => return,
        };
        self.may_restart = failed_after_ms.is_some_and(|ms| !self.has_last_run_failed || ms >= SERVED_MIN_MS);
        self.has_last_run_failed = failed_after_ms.is_some();
        self.has_run = true;
        self.repairs.has_served = true;
    }

    fn is_repaired(&self, finding: Finding) -> bool {
        self.may_repair() && finding.is_repairable() && !self.mutation.is(Mutation::DamageTakenForDiskError)
    }

    fn wait_or_exit(&mut self, finding: Option<Finding>) -> Step {
        // Without a members file nobody replaces the member, so a person must see its error.
        let Some(finding) = finding.filter(|finding| self.flags.has_members_file && permits_wait(*finding))
        else {
            return Step::Exit;
        };
        let may_restart = std::mem::take(&mut self.may_restart);
        self.forget_repairs_before(match finding {
            // The next run need not meet the same damage, and serves the rest of the data meanwhile.
            Finding::DamagedDatabase | Finding::DamagedLog if may_restart => Step::Inspect,
            _ => Step::Wait(finding),
        })
    }

    /// Returns `step`, after which the files may be different ones, so that earlier repairs say nothing about them.
    fn forget_repairs_before(&mut self, step: Step) -> Step {
        self.repairs = Repairs::default();
        step
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{Exit, Inspect, Repair, RetryStart, Start, Wait};
    use super::*;

    const INSPECTED: Event = Event::Inspected { needs_copy: false };
    const NO_COPY: Event = Event::Repaired(Err(RepairFailure::NoCopy));
    const DAMAGE: Option<Finding> = Some(Finding::DamagedDatabase);

    fn repairing() -> Table {
        Table::new(Flags { auto_repair: true, ..Flags::default() })
    }

    fn failed(finding: Option<Finding>, served_ms: u64) -> Event {
        Event::Failed { finding, served_ms, is_removed: false }
    }

    #[test]
    fn member_serves_longer_after_each_failed_repair() {
        let mut table = repairing();
        for delay_ms in [0, 10_000, 20_000] {
            assert_eq!(table.repair_delay_ms(), delay_ms);
            assert_eq!(table.decide(0, Event::StoppedForRepair), Inspect);
            assert_eq!(table.decide(0, INSPECTED), Repair(0));
            assert_eq!(table.decide(0, NO_COPY), Repair(250));
            assert_eq!(table.decide(900, NO_COPY), Start);
        }
    }

    #[test]
    fn only_a_member_that_has_never_served_gives_up() {
        let mut table = repairing();
        assert_eq!(table.decide(0, Event::StartFailed { finding: DAMAGE, lacks_threads: false }), Repair(0));
        assert_eq!(table.decide(90_000, NO_COPY), Exit);

        let mut table = repairing();
        for expected in [Start, Repair(90_250)] {
            table.decide(0, failed(DAMAGE, 0));
            assert_eq!(table.decide(90_000, NO_COPY), expected);
        }
        assert_eq!(table.decide(0, failed(None, 0)), Exit);
    }

    #[test]
    fn damage_gets_another_start_after_each_long_run() {
        let mut table = Table::new(Flags { has_members_file: true, ..Flags::default() });
        let steps = [0, 10_000, 9_999].map(|served_ms| table.decide(0, failed(DAMAGE, served_ms)));
        assert_eq!(steps, [Inspect, Inspect, Wait(Finding::DamagedDatabase)]);
    }

    #[test]
    fn neither_a_forced_nor_a_removed_member_is_repaired() {
        let mut table = Table::new(Flags { auto_repair: true, force_new_cluster: true, ..Flags::default() });
        assert_eq!(table.decide(0, Event::Inspected { needs_copy: true }), Start);
        assert_eq!(table.decide(0, failed(DAMAGE, 0)), Inspect, "the flag holds only until the first run");

        let removed = Event::Failed { finding: DAMAGE, served_ms: 0, is_removed: true };
        assert_eq!(repairing().decide(0, removed), Exit);
    }

    #[test]
    fn only_a_restart_waits_for_threads() {
        let lack = Event::StartFailed { finding: None, lacks_threads: true };
        let mut table = repairing();
        assert_eq!(table.decide(0, lack), Exit);
        table.decide(0, Event::Stopped);
        assert_eq!(table.decide(0, lack), RetryStart);
    }
}
