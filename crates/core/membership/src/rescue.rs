//! Offers a way out of a disaster. A person approves by putting the code of the offer into the `--rescue-file`.
//!
//! A code names one incident, so a forgotten one orders nothing later. Only one member acts, and becomes a cluster of its
//! own. The leader's table then adds the others.

use crate::{Answers, Cause, Data, List, Listed, State, View, Wait, checks};

const RECOVER: &str = "recover-";
const RESTORE: &str = "restore-after-timeline-";
const SALVAGE: &str = "salvage-";
/// The flags of `etcdutl` that may follow each kind of code.
const RECOVER_FLAGS: &[&str] = &["--timeline=", "--backup-url=", "--lost="];
const RESTORE_FLAGS: &[&str] = &["--timeline=", "--at-time=", "--at-revision=", "--at-index="];

/// The contents of a rescue file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Approval {
    /// Empty if nothing is ordered.
    pub code: String,
    /// Flags for `etcdutl`.
    pub flags: Vec<String>,
}

impl Approval {
    /// Parses a code, and the flags after it.
    ///
    /// # Errors
    /// The file has other words.
    pub fn parse(file: Vec<u8>) -> Result<Approval, String> {
        let text = crate::list::lines(file)?.join(" ");
        let mut words = text.split_whitespace().map(str::to_owned);
        let approval = Approval { code: words.next().unwrap_or_default(), flags: words.collect() };

        let code = &approval.code;
        if !(code.is_empty() || [RECOVER, RESTORE, SALVAGE].iter().any(|kind| code.starts_with(kind))) {
            return Err(format!(
                "{code:?} is not a rescue code; empty the file, and the log offers the code again. It begins with {RECOVER}, \
                 {RESTORE} or {SALVAGE}"
            ));
        }
        if approval.is_salvage() && !approval.flags.is_empty() {
            return Err(
                "nothing can follow the code of a salvage; for other flags, run 'etcdutl salvage' yourself"
                    .into(),
            );
        }

        let choices = if approval.is_recovery() { RECOVER_FLAGS } else { RESTORE_FLAGS };
        match approval.flags.iter().find(|flag| !choices.iter().any(|choice| flag.starts_with(choice))) {
            Some(flag) => {
                Err(format!("{flag:?} cannot follow the code; only these can: {}", choices.join(" ")))
            }
            None => Ok(approval),
        }
    }

    /// Returns whether the code is one of [`salvage_code`].
    pub fn is_salvage(&self) -> bool {
        self.code.starts_with(SALVAGE)
    }

    /// Returns whether the code is one of [`survivor`].
    pub fn is_recovery(&self) -> bool {
        self.code.starts_with(RECOVER)
    }
}

/// Returns the sentence that offers a rescue.
pub fn offer(code: &str) -> String {
    format!("To have that done, put this code into the --rescue-file (Helm: the value 'rescue'): {code}")
}

/// Decides for a member without a leader. A recovery is offered only if so many voters are empty that no quorum can return.
pub fn survivor(view: &View) -> Option<Wait> {
    let remaining = view.voters().filter(|voter| !view.is_empty(voter)).count();
    let has_leader = view.answers.running().any(|(_, running)| running.leader != 0);
    if has_leader {
        return None;
    }
    if view.is_being_bootstrapped() || checks::is_majority(remaining, view.voters().count()) {
        return missing_voter(view);
    }

    // A member that has not answered may have the best copy, or know of later members.
    let is_heard = |listed: &Listed| {
        view.answers
            .agreeing(listed, &view.list)
            .is_some_and(|report| !matches!(report.state, State::Unusable { .. }))
    };
    let unheard = view.list.entries().iter().find(|listed| !is_heard(listed));
    if let Some(listed) = unheard {
        return Some(match view.members.iter().find(|member| listed.is(member)) {
            Some(member) if view.running(member).is_some() => Wait::for_member(member, Cause::OtherList),
            Some(member) => Wait::for_member(member, view.explain_member(member)),
            None => Wait::for_newcomer(listed, view.explain_address(&listed.name, &listed.peer_urls)),
        });
    }

    // A recovery counts the entries anew, so a member that was removed before it can seem to be ahead.
    let own_cluster = || view.answers.running().filter(|(_, running)| running.cluster == view.cluster);
    let copies =
        own_cluster().filter(|(_, copy)| !own_cluster().any(|(_, other)| other.removed.contains(&copy.id)));
    let (report, best) =
        copies.max_by_key(|(_, running)| (running.data != Data::Damaged, running.log_end, running.id))?;
    let cause = if best.id == view.own {
        Cause::Survivor(recovery_code(view, best.log_end))
    } else {
        Cause::BetterSurvivor
    };
    Some(Wait { id: Some(best.id), name: report.name.clone(), cause })
}

/// Names a voter that could bring the quorum back.
fn missing_voter(view: &View) -> Option<Wait> {
    let (running, absent): (Vec<_>, Vec<_>) = view.voters().partition(|voter| view.running(voter).is_some());
    if checks::is_majority(running.len(), view.voters().count()) {
        return None;
    }
    let voter = absent.into_iter().find(|voter| !view.is_empty(voter))?;
    let cause = match view.explain_member(voter) {
        _ if view.newcomers().any(|listed| listed.overlaps(voter)) => Cause::OtherUrls,
        Cause::Silent(_) => Cause::NeededForQuorum,
        cause => cause,
    };
    Some(Wait::for_member(voter, cause))
}

/// Returns the names and ids of those who have answered. `etcdutl recover` checks all others itself.
pub fn heard(view: &View) -> Vec<String> {
    let listed =
        view.list.entries().iter().filter(|listed| view.answers.agreeing(listed, &view.list).is_some());
    let members =
        view.members.iter().filter(|member| view.is_empty(member) || view.running(member).is_some());
    listed.map(|listed| listed.name.clone()).chain(members.map(|member| golang::hex(member.id))).collect()
}

/// Returns the code that orders a recovery. It changes with the next leader, who appends an entry. A recovery counts the
/// entries anew, but its cluster has other members.
fn recovery_code(view: &View, (term, index): (u64, u64)) -> String {
    let numbers = view.members.iter().map(|member| member.id).chain([view.cluster, view.own, term, index]);
    let hash =
        replica::bootstrap::member_id(&Vec::from_iter(numbers.map(|number| format!("{number},"))), "", None);
    format!("{RECOVER}{:08x}", hash >> 32)
}

/// Returns the code that orders a restore. It expires when the restored cluster begins the next timeline. That
/// may take long, so a member must not obey a code that was in the file before it began to wait.
pub fn restore_code(backup_url: &str, last_timeline: u64) -> String {
    format!("{RESTORE}{last_timeline}-{:04x}", replica::bootstrap::member_id(&[], backup_url, None) >> 48)
}

/// Returns the code that approves a salvage with this `preview`, after this many `earlier` rescues of the directory.
pub fn salvage_code(preview: &str, earlier: usize) -> String {
    format!("{SALVAGE}{:08x}", replica::bootstrap::member_id(&[earlier.to_string()], preview, None) >> 32)
}

/// Returns a member that keeps `own` from offering a restore or a salvage, because it may have data.
pub fn not_empty<'a>(own: &str, list: &'a List, answers: &Answers) -> Option<&'a Listed> {
    list.entries().iter().find(|listed| listed.name != own && !answers.is_empty(listed, list))
}

/// Returns the name of the member that restores the backup: the first.
pub fn restorer(list: &List) -> &str {
    &list.entries()[0].name
}
