//! The rows for a member that waits. It asks the others in rounds, and the first row that applies decides.
//!
//! | its files | it sees | it does |
//! |---|---|---|
//! | unusable | that the cause may have gone, as with a new leader | starts again, which includes `--auto-repair` |
//! | of other peer URLs | that its cluster has stored the new ones, or `--update-peer-urls` and a list with them | starts |
//! | any | a members file that is unusable or omits it | waits |
//! | of a conflicting history or other peer URLs, not mounted, or unclear | anything | waits |
//! | damaged, outdated or removed | that its cluster has committed its removal | sets them aside, and is then empty |
//! | damaged or outdated | a leader of its cluster that continues its history | asks to be replaced |
//! | without a log | a cluster that lists it, and in which it has never run | joins |
//! | none | that all others are empty, that nobody objects, and that the list still permits it | bootstraps the cluster |
//! | restored as the only member | that nobody [contradicts it](begin) | starts |
//! | none | that all others are empty, and that the backup has a history | restores that, once approved |
//! | damaged, or a database without a log | that all others are empty, if there are any | salvages them, once approved |
//! | any | anything else, and silence above all | waits |
//!
//! With `--auto-bootstrap` alone, only the rows that join and bootstrap apply, and unusable files end the member. Without
//! it, an empty member need not hear from the others. No member begins a cluster while a row of [`begin`] contradicts it.

mod begin;
mod empty;
mod situation;
#[cfg(test)]
mod tests;
mod unusable;

use std::collections::BTreeSet;

use membership::rescue::{self, Approval};
use membership::{List, Listed};
use store::Member;

pub use self::situation::{Blocker, Files, NewCluster, Restorable, Situation};

/// The most callers that are asked in return in one round, or remembered.
pub const CALLERS_MAX: usize = 16;

/// What the member does next.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "the fields are described with their variants")]
pub enum Action {
    /// Says this, and asks again.
    Wait(String),
    /// Like [`Action::Wait`], for a reason that refers to the advice in the error of the member.
    WaitAndShowError(String),
    /// Ends with this error, which only a change of its settings can remove.
    Exit(String),
    /// Ends, because its cluster has seen it run under this id.
    ExitAsBootstrapped(u64),
    /// Tries its files again.
    Restart,
    /// Starts under its new peer URLs, at which its cluster has called it.
    AcceptMove,
    /// Bootstraps the [`NewCluster`], or serves the [restored](Files::Restored) one.
    Begin,
    /// Joins the `cluster` of these `members` as `id`.
    Join { cluster: u64, id: u64, members: Vec<Member> },
    /// Waits for this `reason`, and reports that the leader may replace the member `id`.
    AskForReplacement { id: u64, reason: String },
    /// Moves away the files that it had under this id.
    SetAside(u64),
    /// Restores the backup, which ends with this timeline.
    Restore(Approval, u64),
    /// Finds out what a salvage would lose, without changing the files.
    PreviewSalvage,
    /// Salvages its files.
    Salvage(Approval),
}

/// Applies the rows, and remembers what earlier rounds of one wait have shown.
pub struct Waiter {
    hold_ms: u64,
    /// The list of the last round.
    list: Option<List>,
    /// A cluster that has called once still exists when it stops calling, as it does between a removal and an addition.
    running_callers: Vec<Listed>,
    /// The code that the rescue file had at its first reading, or an empty one once the file has had another. It may
    /// have restored a cluster already, whose writes have not reached the backup.
    leftover_code: Option<String>,
    /// The time of the first round, and the leader that the others had then, or 0.
    first_round: Option<(u64, u64)>,
    /// The evidence of a conflict disappears as the leader's log grows.
    has_seen_conflict: bool,
    /// The ids of the clusters that have had a leader in some round.
    clusters_with_leader: BTreeSet<u64>,
    /// The time of the last round in which a row of [`begin`] has contradicted the member.
    contradicted_ms: Option<u64>,
}

impl Waiter {
    /// `hold_ms` is [`membership::HOLD_MS`], except in a simulation.
    pub fn new(hold_ms: u64) -> Waiter {
        Waiter {
            hold_ms,
            list: None,
            running_callers: Vec::new(),
            leftover_code: None,
            first_round: None,
            has_seen_conflict: false,
            clusters_with_leader: BTreeSet::new(),
            contradicted_ms: None,
        }
    }

    /// Returns the earlier callers that must be among [`Situation::callers`] again.
    pub fn running_callers(&self) -> &[Listed] {
        &self.running_callers
    }

    /// Returns whether a round has shown that the leader lacks writes of this member. The caller stores that as
    /// [`replica::LogStatus::has_only_copy`].
    pub fn holds_only_copy(&self, situation: &Situation) -> bool {
        // A member that has nothing but a restore has no writes of its own.
        let is_just_restored =
            matches!(situation.files, Files::Unusable(replica::Finding::OldClusterRuns, _));
        self.has_seen_conflict && !is_just_restored
    }

    /// Returns the next action after a round of questions.
    pub fn decide(&mut self, now_ms: u64, situation: &Situation) -> Action {
        self.observe(situation);
        let action = match &situation.files {
            Files::Restored => self.begin_unless_contradicted(now_ms, situation),
            Files::Empty | Files::Incomplete if situation.trusts_silence => {
                self.for_plain_bootstrap(now_ms, situation)
            }
            Files::Empty | Files::Incomplete => match self.for_missing_log(situation) {
                Action::Begin => self.begin_unless_contradicted(now_ms, situation),
                action => action,
            },
            Files::Unusable(finding, history) => self.for_unusable(now_ms, situation, *finding, history),
        };
        self.assert_invariants(situation, &action);
        action
    }

    fn observe(&mut self, situation: &Situation) {
        if self.list.as_ref() != situation.own_list() {
            self.list = situation.own_list().cloned();
            self.leftover_code = None;
        }
        if let Some(Ok(approval)) = &situation.approval {
            let leftover_code = self.leftover_code.get_or_insert_with(|| approval.code.clone());
            if *leftover_code != approval.code {
                leftover_code.clear();
            }
        }

        for caller in &situation.callers {
            let runs =
                situation.answers.report(&caller.peer_urls).is_some_and(|report| report.running().is_some());
            if runs && !self.running_callers.contains(caller) && self.running_callers.len() < CALLERS_MAX {
                self.running_callers.push(caller.clone());
            }
        }
    }

    /// Checks what no row may break, whatever the files and the others say.
    fn assert_invariants(&self, situation: &Situation, action: &Action) {
        let Situation { files, answers, .. } = situation;
        let may_be_replaced = matches!(files, Files::Unusable(finding, _) if finding.is_replaceable());
        let is_approved = |approval: &Approval| situation.approval == Some(Ok(approval.clone()));
        let others_are_empty = || {
            situation
                .own_list()
                .is_some_and(|list| rescue::not_empty(&situation.name, list, answers).is_none())
        };

        match action {
            Action::Wait(_)
            | Action::WaitAndShowError(_)
            | Action::Restart
            | Action::AcceptMove
            | Action::PreviewSalvage => {}
            Action::Exit(_) | Action::ExitAsBootstrapped(_) => {
                assert!(situation.list.is_none(), "a member with a members file exits");
            }
            Action::Begin | Action::Join { .. } => {
                assert!(!matches!(files, Files::Unusable(..)), "unusable files count as empty");
            }
            Action::AskForReplacement { .. } => {
                assert!(
                    may_be_replaced && !self.has_seen_conflict,
                    "a member gives up what may be the only copy"
                );
                assert!(answers.leaders().next().is_some(), "a member gives up its files without a leader");
            }
            Action::SetAside(id) => {
                assert!(
                    may_be_replaced && !self.has_seen_conflict,
                    "a member gives up what may be the only copy"
                );
                let is_removed = answers.running().any(|(_, running)| running.removed.contains(id));
                assert!(is_removed, "files are set aside before the removal is committed");
            }
            Action::Restore(approval, _) => {
                assert!(
                    *files == Files::Empty && others_are_empty(),
                    "a restore passes over a member's data"
                );
                assert!(is_approved(approval), "a restore lacks its approval");
            }
            Action::Salvage(approval) => {
                assert!(
                    *files != Files::Empty && others_are_empty(),
                    "a salvage passes over a member's data"
                );
                assert!(is_approved(approval), "a salvage lacks its approval");
            }
        }
    }
}
