//! What a [remedy](super::remedy) needs, and the only place that checks it.
use super::damage::{is_damaged, is_disputed, is_stranded};
use super::{free_space, quorum, responding};
use crate::collect::{MemberReport, MemberResponses, Report};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Need {
    /// The cluster commits changes.
    Quorum,
    /// The cluster with this id, which is one side of a split, has a leader.
    LeaderIn(u64),
    /// No member serves a linearizable read.
    Outage,
    /// All voters run, so that one may restart, and none that is down can have better data.
    AllVoters,
    /// Another voter than this one has intact data.
    IntactCopy(u64),
    /// The voters other than this one that run are a quorum.
    QuorumWithout(u64),
    /// The voters other than this one are intact, and a quorum.
    IntactQuorumWithout(u64),
    /// The Balsa voters other than this one are intact, and a quorum.
    BalsaQuorumWithout(u64),
    /// No member that responds is intact.
    NoIntactCopy,
    /// No member is damaged or disputed.
    NoDamage,
    /// No member is disputed.
    NoDispute,
    /// Each member that runs can catch up.
    NoneStranded,
    /// Each member has space for a second copy of its database.
    DiskSpace,
}

impl Need {
    pub fn is_met(self, report: &Report) -> bool {
        let voters = || report.members.iter().filter(|member| !member.member.is_learner);
        let (available, needed) = quorum(report);
        let all =
            |holds: fn(&MemberResponses) -> bool| responding(report).all(|(_, responses)| holds(responses));
        let others = |id: u64| voters().filter(move |member| member.member.id != id);
        let intact_others = |id: u64| {
            let responses = others(id).filter_map(|member| member.responses.as_ref().ok());
            responses.filter(|responses| !is_damaged(responses) && !is_disputed(responses))
        };
        let is_unasked = |member: &&MemberReport| member.responses.is_err() && report.is_connected(member);

        match self {
            // A leader that has lost its quorum does not know that at once.
            Need::Quorum => {
                report.serves_reads()
                    || (available >= needed && !all(|responses| responses.status.leader == 0))
            }
            Need::LeaderIn(cluster) => {
                let views = report.survey.clusters.iter().flatten().filter(|view| view.cluster_id == cluster);
                views.filter_map(|view| view.status.as_ref()).map(|status| status.leader).max() != Some(0)
            }
            Need::Outage => !report.serves_reads(),
            Need::AllVoters => report.list_error.is_none() && available == voters().count(),
            Need::IntactCopy(id) => intact_others(id).next().is_some(),
            Need::QuorumWithout(id) => {
                others(id).filter(|member| member.responses.is_ok() || is_unasked(member)).count() >= needed
            }
            // The command for a replacement itself checks a member that only its peers reach.
            Need::IntactQuorumWithout(id) => {
                intact_others(id).count() + others(id).filter(is_unasked).count() >= needed
            }
            Need::BalsaQuorumWithout(id) => {
                intact_others(id).filter(|responses| !responses.details.is_null()).count() >= needed
            }
            Need::NoIntactCopy => all(is_damaged) && !voters().any(|member| is_unasked(&member)),
            Need::NoDamage => all(|responses| !is_damaged(responses) && !is_disputed(responses)),
            Need::NoDispute => all(|responses| !is_disputed(responses)),
            Need::NoneStranded => !report.members.iter().any(|member| is_stranded(report, member)),
            Need::DiskSpace => all(|responses| free_space::shortage(responses).is_none()),
        }
    }

    /// Returns what the operator must do first if this need is not met.
    pub fn first_step(self) -> &'static str {
        match self {
            Need::Quorum | Need::LeaderIn(_) => {
                "The next step needs a quorum, so run this command again once there is one."
            }
            Need::Outage => "The cluster serves reads, so change nothing, and run this command again.",
            Need::AllVoters
            | Need::IntactCopy(_)
            | Need::QuorumWithout(_)
            | Need::IntactQuorumWithout(_)
            | Need::BalsaQuorumWithout(_) => {
                "The next step needs the other members, so start or repair those first, and run this command again."
            }
            Need::NoIntactCopy => "Another member has intact data, so run this command again for the repair.",
            Need::NoDamage | Need::NoDispute | Need::NoneStranded => {
                "Resolve the findings about the data first, and run this command again."
            }
            Need::DiskSpace => "Make space on the disks first, and run this command again.",
        }
    }
}
