//! All advice that changes a cluster. Each remedy states its [needs](Need), and only [`offer`] gives its text.
use super::need::Need::{self, *};
use crate::collect::Report;

/// How the operator ends a dispute about the data.
pub const SETTLE_DISPUTE: &str = "Remove no member yet. Start all members that have their data. If the dispute \
    remains, find out who is right with `etcdctl endpoint hashkv --cluster --explain`. To settle it, create the empty \
    file member/snap/db.needs-repair in the data directory of each running member that is wrong, but only while a member \
    that is right serves reads. If the others are a quorum, `etcdctl member remove` of that member settles it too.";

/// A change that the operator can make. The numbers are ids of members, unless noted.
pub(super) enum Remedy {
    RemoveUnstarted(u64),
    RemoveLostLearner(u64),
    ReplaceLostVoter(u64),
    /// The member runs with wrong data or a wrong list of members.
    Replace(u64),
    Repair(u64),
    /// Removes a damaged member without which the others have no quorum.
    RemoveDamaged(u64),
    /// Has the member's own description of how the value is removed.
    GiveUpValue(String),
    /// Has the commands for all members.
    Salvage(String),
    /// Like `Salvage`, if the other members are lost.
    SalvageSurvivors(String),
    SettleDispute,
    RemoveStranded(u64),
    /// Has the command, the member to run it for, and where the logs end.
    Recover {
        command: String,
        name: String,
        ends: String,
    },
    DisarmAlarm,
    /// Has the command line.
    Compact(String),
    Defragment,
    EnableAuth,
    UpdatePeerUrls(u64),
    /// Has the names of the members, and their new setting.
    Restart {
        names: String,
        setting: String,
    },
    /// Has the number of the timeline.
    RestoreTimeline(u64),
    /// This and the next two are for the side of a split brain that is kept.
    StorePeerUrl {
        cluster: u64,
        name: String,
        id: u64,
    },
    Rejoin {
        cluster: u64,
        name: String,
        id: u64,
    },
    AddAgain {
        cluster: u64,
        names: String,
    },
}

/// Returns the first of the `remedies` that can work now, so the safest must come first. If there is none, returns what the
/// first one lacks.
pub(super) fn offer(report: &Report, remedies: impl IntoIterator<Item = Remedy>) -> String {
    let mut first_step = None;
    for remedy in remedies {
        match remedy.needs().into_iter().find(|need| !need.is_met(report)) {
            Some(need) => first_step = first_step.or(Some(need.first_step())),
            None => return remedy.text(),
        }
    }
    first_step.unwrap_or_default().to_owned()
}

impl Remedy {
    fn needs(&self) -> Vec<Need> {
        match *self {
            Remedy::RemoveUnstarted(_) | Remedy::RemoveLostLearner(_) => vec![Quorum],
            Remedy::ReplaceLostVoter(id) => vec![Quorum, NoDispute, IntactCopy(id)],
            Remedy::Replace(id) => vec![NoDispute, IntactQuorumWithout(id), Quorum],
            Remedy::Repair(id) => vec![NoDispute, BalsaQuorumWithout(id), Quorum],
            Remedy::RemoveDamaged(id) => vec![AllVoters, Quorum, IntactCopy(id)],
            Remedy::GiveUpValue(_) => vec![AllVoters, Quorum, NoIntactCopy],
            Remedy::Salvage(_) => vec![AllVoters, NoIntactCopy],
            Remedy::SalvageSurvivors(_) => vec![Outage, NoIntactCopy],
            Remedy::SettleDispute => vec![NoneStranded],
            Remedy::RemoveStranded(id) => vec![Quorum, QuorumWithout(id)],
            Remedy::Recover { .. } => vec![Outage],
            Remedy::DisarmAlarm | Remedy::EnableAuth | Remedy::UpdatePeerUrls(_) => vec![Quorum],
            // A snapshot of damaged data is refused, and the history may be needed to find what differs.
            Remedy::Compact(_) => vec![Quorum, NoDamage],
            // A rewritten file gives wrong values valid checksums.
            Remedy::Defragment => vec![NoDamage, DiskSpace],
            Remedy::Restart { .. } => vec![AllVoters],
            // A restore works on the files of stopped members.
            Remedy::RestoreTimeline(_) => Vec::new(),
            Remedy::StorePeerUrl { cluster, .. }
            | Remedy::Rejoin { cluster, .. }
            | Remedy::AddAgain { cluster, .. } => {
                vec![LeaderIn(cluster)]
            }
        }
    }

    fn text(self) -> String {
        match self {
            Remedy::RemoveUnstarted(id) => format!("If it was added by mistake, remove it: `etcdctl member remove {id:x}`."),
            Remedy::RemoveLostLearner(id) => format!("If it is lost for good, remove it: `etcdctl member remove {id:x}`."),
            Remedy::ReplaceLostVoter(id) => format!("If it is lost for good, replace it: `etcdctl member replace {id:x}`."),
            Remedy::Replace(id) => format!("Stop it, keep a copy of its data directory, and run `etcdctl member replace {id:x}`."),
            Remedy::Repair(id) => format!("Restart it with --auto-repair, or stop it and run `etcdctl member replace {id:x}`."),
            Remedy::RemoveDamaged(id) => format!(
                "The others need it for a quorum, so run `etcdctl member remove {id:x}` while it runs. Then add it again as a \
                 learner, with an empty data directory."
            ),
            Remedy::GiveUpValue(how) => format!(
                "No member is intact, so nothing can be repaired. Get the value from another member, a backup or a salvage if \
                 you need it. Then {how}. That needs no restart."
            ),
            Remedy::Salvage(commands) | Remedy::SalvageSurvivors(commands) => format!(
                "No member that responds is intact. Stop them, run {commands}, and go on with the newest result, or restore a \
                 backup. A restart may be refused."
            ),
            Remedy::SettleDispute => SETTLE_DISPUTE.to_owned(),
            Remedy::RemoveStranded(id) => format!(
                "Mark no other member as wrong, or nobody serves. Stop it, copy its data directory, and compare the keys of the \
                 copy with the cluster's: `etcdctl console --snapshot=COPY/member/snap/db` shows them. Put those that only it \
                 has right. Then run `etcdctl member remove {id:x}`, and add it again with an empty data directory."
            ),
            Remedy::Recover { command, name, ends } => format!(
                "If the others are lost for good, and not merely unreachable ({ends}), stop all members, run `{command}` on the \
                 machine of {name}, and start that member."
            ),
            Remedy::DisarmAlarm => "Run `etcdctl alarm disarm`.".to_owned(),
            Remedy::Compact(command) => format!("This does both for the history so far: `{command}`."),
            Remedy::Defragment => "Run `etcdctl defrag` with the --endpoints of one member after the other, and of the leader \
                                   last. Members of Go etcd serve no requests meanwhile."
                .to_owned(),
            Remedy::EnableAuth => "Give them credentials, run `etcdctl user add root` with that password (`user passwd root` if the \
                                   user exists), and then `etcdctl auth enable`."
                .to_owned(),
            Remedy::UpdatePeerUrls(id) => {
                format!("If its address has changed, run `etcdctl member update {id:x} --peer-urls=URL`.")
            }
            Remedy::Restart { names, setting } => format!("Restart {names} with {setting}, one member at a time."),
            Remedy::RestoreTimeline(timeline) => format!(
                "If this cluster has lost its data, save a snapshot, stop all members, and use 'etcdutl backup restore' with \
                 --timeline={timeline} and a new --initial-cluster-token."
            ),
            Remedy::StorePeerUrl { name, id, .. } => {
                format!("First store the real peer URL of {name}: `etcdctl member update {id:x} --peer-urls=URL`.")
            }
            Remedy::Rejoin { name, id, .. } => {
                format!("For {name}, run `etcdctl member replace {id:x}`, and start it as printed.")
            }
            Remedy::AddAgain { names, .. } => format!(
                "Add {names}, one at a time: run `etcdctl member add NAME --learner --peer-urls=URL`, start the member with the \
                 printed settings, and run `etcdctl member promote NAME`."
            ),
        }
    }
}
