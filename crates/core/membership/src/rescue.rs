//! Offers a way out of a lost quorum. A person accepts by putting the code of the offer into the `--rescue-file`.
//!
//! A code names one incident, so a forgotten one orders nothing later. Only one member acts, and becomes a cluster of its
//! own. The leader's table then adds the others.

use crate::{Answers, Cause, Data, List, Listed, View, Wait, checks};

const RECOVER: &str = "recover-";
const RESTORE: &str = "restore-after-timeline-";
/// The flags of `etcdutl` that may follow a code.
const CHOICES: [&str; 5] = ["--timeline=", "--at-time=", "--at-revision=", "--at-index=", "--backup-url="];

/// The contents of a rescue file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Order {
    /// Empty if nothing is ordered.
    pub code: String,
    /// Flags for `etcdutl` that choose a state of the backup.
    pub flags: Vec<String>,
}

impl Order {
    /// Parses a code, and the flags after it.
    ///
    /// # Errors
    /// The file has other words.
    pub fn parse(file: Vec<u8>) -> Result<Order, String> {
        let text = crate::list::lines(file)?.join(" ");
        let mut words = text.split_whitespace().map(str::to_owned);
        let order = Order { code: words.next().unwrap_or_default(), flags: words.collect() };
        if !(order.code.is_empty() || order.is_recovery() || order.code.starts_with(RESTORE)) {
            return Err(format!("{:?} is no code; one begins with {RECOVER} or {RESTORE}", order.code));
        }
        match order.flags.iter().find(|flag| !CHOICES.iter().any(|choice| flag.starts_with(choice))) {
            Some(flag) => {
                Err(format!("{flag:?} cannot follow the code; only these can: {}", CHOICES.join(" ")))
            }
            None => Ok(order),
        }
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

/// Decides for a member without a leader. Returns `None` unless so many voters are empty that no quorum can return.
pub fn survivor(view: &View) -> Option<Wait> {
    let remaining = view.voters().filter(|voter| !view.is_empty(voter)).count();
    let has_leader = view.answers.running().any(|(_, running)| running.leader != 0);
    if has_leader || checks::is_majority(remaining, view.voters().count()) {
        return None;
    }
    // Whoever is not heard may have the best copy, or know of later members.
    let unheard =
        view.list.entries().iter().find(|listed| view.answers.agreeing(listed, &view.list).is_none());
    if let Some(listed) = unheard {
        return Some(match view.members.iter().find(|member| listed.is(member)) {
            Some(member) if view.running(member).is_some() => Wait::for_member(member, Cause::OtherList),
            Some(member) => Wait::for_member(member, view.explain_member(member)),
            None => Wait::for_newcomer(listed, view.explain_address(&listed.name, &listed.peer_urls)),
        });
    }
    let copies = view.answers.running().filter(|(_, running)| running.cluster == view.cluster);
    let (report, best) =
        copies.max_by_key(|(_, running)| (running.log_end, running.data == Data::Sound, running.id))?;
    let cause = match best.id == view.own {
        true => Cause::Survivor(recovery_code(view, best.log_end)),
        false => Cause::BetterSurvivor,
    };
    Some(Wait { id: Some(best.id), name: report.name.clone(), cause })
}

/// The code changes with the next leader, who appends an entry. A recovery counts anew, but has other members.
fn recovery_code(view: &View, (term, index): (u64, u64)) -> String {
    let numbers = view.members.iter().map(|member| member.id).chain([view.cluster, view.own, term, index]);
    let hash = initial::member_id(&Vec::from_iter(numbers.map(|number| format!("{number},"))), "", None);
    format!("{RECOVER}{:08x}", hash >> 32)
}

/// Returns the code that orders a restore. It expires when the restored cluster begins the next timeline.
pub fn restore_code(last_timeline: u64) -> String {
    format!("{RESTORE}{last_timeline}")
}

/// Returns a member that keeps the empty member `own` from offering a restore, because it may have data.
pub fn not_empty<'a>(own: &str, list: &'a List, answers: &Answers) -> Option<&'a Listed> {
    list.entries().iter().find(|listed| listed.name != own && !answers.is_empty(listed, list))
}

/// Returns the name of the member that restores the backup: the first.
pub fn restorer(list: &List) -> &str {
    &list.entries()[0].name
}
