//! The rows for a member that cannot run on its files.

use membership::{Data, History, List, Relation, rescue};
use replica::Finding::{self, *};

use super::{Action, Situation, Waiter};

/// Part of each reason of [`Action::WaitAndShowError`].
const SEE_ERROR: &str = "the error in its log says";
const CONFLICT: &str = "it may have committed writes that the leader lacks, so it is neither repaired nor replaced. If the \
                        others have the right data, keep a copy of its files, and give it an empty data directory. If this member has the right data, empty the others";
const MOVED: &str = "it calls no member and writes no backup, because it may be a copy. Give a copy its own backup URL \
                     first. Then, as after a change of the addresses or of TLS, list the new URLs, and restart all members \
                     together with --update-peer-urls. If the change was a mistake, take it back";

impl Waiter {
    pub(super) fn for_unusable(
        &mut self,
        now_ms: u64,
        situation: &Situation,
        finding: Finding,
        history: &History,
    ) -> Action {
        // A recovery removes the others and counts the entries anew, so their logs cannot be compared with its own.
        let relation = history.compare(&situation.answers).filter(|_| finding != Removed);
        self.has_seen_conflict |= relation == Some(Relation::Conflicts);
        if self.may_have_healed(now_ms, situation, finding) {
            return Action::Restart;
        }
        if finding == Moved && is_move_stored(situation, history) {
            return Action::AcceptMove;
        }

        let wait = |advice: &str| Action::Wait(format!("{}; {advice}", finding.summary()));
        let wait_and_show_error =
            |advice: &str| Action::WaitAndShowError(format!("{}; {advice}", finding.summary()));
        let wait_for_volume = || wait("mount it, and the member goes on");
        let Some(list) = situation.own_list() else {
            return if finding == Unmounted {
                wait_for_volume()
            } else {
                Action::Wait(situation.explain_list())
            };
        };

        let is_salvageable =
            matches!(finding, DamagedDatabase | DamagedLog) || finding.may_have_unique_writes();
        match finding {
            Unmounted => return wait_for_volume(),
            Moved if situation.updates_peer_urls => {
                return wait("list its new URLs in the members file, and --update-peer-urls takes effect");
            }
            Moved => return wait(MOVED),
            Refused | SecondCluster => return wait_and_show_error(&format!("{SEE_ERROR} what to do")),
            _ if is_salvageable && situation.has_only_copy(list) => {
                let by_hand =
                    format!("no other member has the data, so run 'etcdutl salvage' as {SEE_ERROR}");
                return salvage(situation, finding.summary())
                    .unwrap_or_else(|| wait_and_show_error(&by_hand));
            }
            DamagedDatabase | DamagedLog | LeaderExpectsEntries | Removed => {}
            Conflict | Disputed | FalseMembers | OldClusterRuns | OtherHistory | OnlyCopy
            | OtherBeginning | LostEntries | Unreadable | Wrong | UnsupportedVersion => {
                return wait(CONFLICT);
            }
        }
        if self.has_seen_conflict || relation == Some(Relation::Behind) {
            return wait(CONFLICT);
        }

        let Some(id) = history.id else {
            return wait(
                "its files do not tell their cluster. If the others have a quorum, give it an empty data directory",
            );
        };
        let action = match (confirm_removal(situation, list, history, id), finding) {
            (Some(Ok(())), _) => Action::SetAside(id),
            (Some(Err(advice)), _) => return wait(advice),
            (None, Removed) => {
                return wait(
                    "no listed member that has a leader confirms that; start the others. If they were restored, or are not \
                     listed, give this one an empty data directory",
                );
            }
            (None, _) => {
                let mut leaders = situation.answers.leaders();
                if !leaders.any(|leader| history.is_in_cluster_of(leader) && leader.has_member(id)) {
                    return wait(
                        "only a leader of its cluster can replace it, so start the others. If they are damaged too, compare \
                         all with 'etcdutl salvage --dry-run', and give all but the best an empty data directory",
                    );
                }
                if situation.answers.leaders().all(|leader| leader.terms.is_empty()) {
                    return wait(
                        "its leader runs an older Balsa, which cannot replace it. Upgrade the leader, or give this member an empty data directory",
                    );
                }
                let progress = situation.explain_cluster().unwrap_or_default();
                Action::AskForReplacement {
                    id,
                    reason: format!("{}, so it asks to be replaced; {progress}", finding.summary()),
                }
            }
        };
        // A learner on a full disk would block all other changes.
        situation.lacks_space.as_deref().map_or(action, wait)
    }

    /// Returns whether another start may succeed on the same files.
    fn may_have_healed(&mut self, now_ms: u64, situation: &Situation, finding: Finding) -> bool {
        let newest =
            situation.answers.running().max_by_key(|(_, running)| (running.leader != 0, running.log_end));
        let leader = newest.map_or(0, |(_, running)| running.leader);
        let (since_ms, first_leader) = *self.first_round.get_or_insert((now_ms, leader));
        let waited_ms = now_ms - since_ms;

        let has_leader_changed = leader != first_leader && waited_ms >= self.hold_ms / 10;
        let is_overdue = waited_ms >= 2 * self.hold_ms;
        // Go etcd does not report its leader.
        let has_cluster_changed = has_leader_changed || (leader == 0 && is_overdue);
        match finding {
            // Only a leader can contradict a member, and the next one may judge otherwise.
            LeaderExpectsEntries | Conflict | Disputed | FalseMembers | OldClusterRuns | OtherHistory
            | OnlyCopy => {
                if self.has_seen_conflict {
                    // Any other member could become a leader whose snapshot overwrites the files.
                    situation.own_list().is_some_and(|list| situation.has_only_copy(list))
                } else {
                    has_cluster_changed
                }
            }
            DamagedDatabase if !situation.repairs || self.has_seen_conflict => false,
            // A leader that can replace this member has done so before the repair is overdue.
            DamagedDatabase => newest.is_some() && (has_leader_changed || is_overdue),
            // Each start checks the files, and asks the other cluster, again.
            Refused | SecondCluster => is_overdue,
            // A name that did not resolve may have the stored address.
            Moved => is_overdue || (situation.updates_peer_urls && is_move_listed(situation)),
            DamagedLog | LostEntries | Unreadable | Wrong | UnsupportedVersion | Unmounted | Removed
            | OtherBeginning => false,
        }
    }
}

fn is_move_listed(situation: &Situation) -> bool {
    let mut entries = situation.own_list().into_iter().flat_map(List::entries);
    entries.any(|listed| {
        listed.name == situation.name
            && replica::bootstrap::same_urls(&listed.peer_urls, &situation.peer_urls)
    })
}

/// Returns whether `etcdctl member update` has moved the member while it was down.
fn is_move_stored(situation: &Situation, history: &History) -> bool {
    let own_cluster = situation.answers.running().filter(|(_, running)| history.is_in_cluster_of(running));
    let mut members = own_cluster.flat_map(|(_, running)| &running.members);
    members.any(|member| {
        Some(member.id) == history.id
            && replica::bootstrap::same_urls(&member.peer_urls, &situation.peer_urls)
    })
}

/// Returns `None` unless the cluster has committed the removal of `id`. An error is a reason to keep the files anyway.
fn confirm_removal(
    situation: &Situation,
    list: &List,
    history: &History,
    id: u64,
) -> Option<Result<(), &'static str>> {
    let own_cluster = || situation.answers.running().filter(|(_, running)| history.is_in_cluster_of(running));
    // The leader itself may not be listed.
    let confirming =
        own_cluster().filter(|(_, running)| running.leader != 0 && running.removed.contains(&id));
    let has_same_list = confirming.map(|(report, _)| report.list == Some(list.to_string())).max()?;

    if own_cluster().any(|(_, running)| running.data == Data::Disputed) {
        return Some(Err("the data of its cluster is disputed; run 'etcdctl diagnostic'"));
    }
    if !has_same_list {
        return Some(Err("its cluster reports another list; give all members the same file"));
    }
    Some(Ok(()))
}

/// Decides for the only copy, which has this `problem`. Returns `None` if there is no rescue file.
pub(super) fn salvage(situation: &Situation, problem: &str) -> Option<Action> {
    let advice = match (situation.approval.as_ref()?, &situation.salvage) {
        (_, None) => return Some(Action::PreviewSalvage),
        (Ok(approval), Some(Ok(code))) if approval.code == *code => {
            return Some(Action::Salvage(approval.clone()));
        }
        (Ok(_), Some(Ok(code))) => format!(
            "A salvage builds new files from what is left and from the backup, and keeps the old ones. The field 'salvage' \
             in its log says what would be lost. {}",
            rescue::offer(code)
        ),
        (Err(error), Some(Ok(_))) => format!("It cannot use {error}"),
        (_, Some(Err(_))) => {
            "A salvage fails as the field 'salvage' in its log says, and is tried again each minute. You can \
                              also run 'etcdutl salvage' beside this process"
                .into()
        }
    };
    Some(Action::Wait(format!("{problem}. No other member has the data. {advice}")))
}
