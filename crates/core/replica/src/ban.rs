//! Why the files of a member must never serve again under its id, and how the lists of other members reveal that.
//!
//! A copy of the database does not help here. The member has forgotten votes, or has acknowledged another history.

use store::{Member, Members};

/// What the cluster has proved about the files of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Ban {
    /// See [`node::Contradiction::LostEntries`].
    #[error(
        "this member has lost log entries that it had acknowledged: its data directory was emptied, or is an older copy"
    )]
    LostEntries,
    /// See [`node::Contradiction::OtherHistory`].
    #[error(
        "the leader lacks entries that this member has committed: one side has lost its data or was restored, and this \
         member may have the only copy of those entries"
    )]
    OtherHistory,
    /// See [`Ban::of_founder`].
    #[error(
        "this member has lost its data and has begun a second cluster, while the members of the first still list it"
    )]
    SecondCluster,
    /// See [`Ban::of_learners`].
    #[error("this member takes voters for learners, so it may have committed entries without a quorum")]
    FalseMembers,
}

impl From<node::Contradiction> for Ban {
    fn from(contradiction: node::Contradiction) -> Ban {
        match contradiction {
            node::Contradiction::LostEntries => Ban::LostEntries,
            node::Contradiction::OtherHistory => Ban::OtherHistory,
        }
    }
}

impl Ban {
    pub(crate) const ALL: [Ban; 4] =
        [Ban::LostEntries, Ban::OtherHistory, Ban::SecondCluster, Ban::FalseMembers];

    /// Returns the name of the empty file that preserves the ban.
    pub(crate) fn file_name(self) -> &'static str {
        match self {
            Ban::LostEntries => "data.banned.lost-entries",
            Ban::OtherHistory => "data.banned.other-history",
            Ban::SecondCluster => "data.banned.second-cluster",
            Ban::FalseMembers => "data.banned.false-members",
        }
    }

    /// Judges a [founder](crate::Standing::is_founder) by the members `theirs` of a `caller` with its cluster id. Only the
    /// founder can have added the caller, so it has forgotten that. `own` must be read linearizably after `theirs`.
    pub fn of_founder(id: u64, own: &Members, caller: u64, theirs: &[Member]) -> Option<Ban> {
        let lists = |id| theirs.iter().any(|member| member.id == id);
        (own.voters().eq([id])
            && !own.is_known_id(caller)
            && own.removed.is_empty()
            && lists(id)
            && lists(caller))
        .then_some(Ban::SecondCluster)
    }

    /// Judges a member by the lists of the others. No voter becomes a learner again, so `own`, which must be read
    /// linearizably after `others`, cannot have learners that most of them know as voters. A single one proves nothing:
    /// old releases of etcd list a learner as a voter after its update, and the quorums of both sides still overlap.
    pub fn of_learners(own: &Members, others: &[Vec<Member>]) -> Option<Ban> {
        let is_voter = |id| {
            let witnesses =
                others.iter().filter(|list| list.iter().any(|member| member.id == id && !member.is_learner));
            2 * witnesses.count() >= own.list.len()
        };
        (own.learners().filter(|id| is_voter(*id)).count() > 1).then_some(Ban::FalseMembers)
    }
}
