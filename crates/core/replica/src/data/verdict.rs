//! The table from findings about a data directory to actions.
//!
//! A refusal lasts as long as its cause. Facts about a member's own files are stored with them. A contradiction by other
//! members is judged anew in each run, and only a cluster that has a leader can win it.

use store::{Member, Members};

use crate::Bootstrapped;

/// The first sentence of [`Finding::OnlyCopy`].
pub(super) const ONLY_COPY_CAUSE: &str =
    "a leader has lacked entries that this member has committed, and no leader has continued its log since";
/// The rest of [`Finding::OnlyCopy`], which is left out together with the advice.
pub(super) const ONLY_COPY_EFFECT: &str =
    ". It may have the only copy of those entries, so it takes no snapshot";

/// What is wrong with the data of a member. Errors carry it from where it is found to where it is decided.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the texts describe them")]
pub enum Finding {
    // Facts about the files.
    #[error("the database cannot be loaded")]
    DamagedDatabase,
    /// A damaged version is repairable. If the version is real, the copy has it too, and is refused.
    #[error("the database names a version that is too new")]
    UnsupportedVersion,
    #[error("the log is damaged, so the last writes may be missing")]
    DamagedLog,
    #[error("the database is marked as damaged by the file db.needs-repair: parts of it could not be read")]
    Unreadable,
    #[error(
        "the database is marked as damaged by the file db.needs-repair: it lacks records, or differs from that of other members"
    )]
    Wrong,
    #[error("the database differs from that of another member, and either may be right")]
    Disputed,
    #[error(
        "this member has lost log entries that it had acknowledged: its data directory was emptied, or is an older copy"
    )]
    LostEntries,
    #[error("this member takes voters for learners, so it may have committed entries without a quorum")]
    FalseMembers,
    /// What a member remembers of [`Finding::OtherHistory`]. The evidence disappears when the leader compacts its log.
    #[error("{ONLY_COPY_CAUSE}{ONLY_COPY_EFFECT}")]
    OnlyCopy,
    /// Only a person can tell what is wrong, as after an interrupted salvage.
    #[error("a check has refused the files of this member")]
    Refused,
    #[error("the volume that should have the files is not mounted")]
    Unmounted,
    #[error("the files belong to a member with other peer URLs, and may be a copy")]
    Moved,
    #[error("the cluster has removed this member")]
    Removed,

    // Contradictions by a cluster that has a leader.
    #[error("this member has lost log entries that it had acknowledged, and the leader still counts on them")]
    LeaderExpectsEntries,
    #[error("this member was restored, but the old cluster with the same ids still runs")]
    OldClusterRuns,
    #[error(
        "the leader lacks entries that this member has committed: one side has lost its data or was restored, and this \
         member may have the only copy of those entries"
    )]
    OtherHistory,
    #[error(
        "possible split brain: this member has begun a second cluster on an empty data directory, but a cluster that has a \
         leader still lists it"
    )]
    SecondCluster,
    #[error(
        "another cluster that has a leader lists this member too, so clients may be split between two histories"
    )]
    Conflict,

    // A contradiction that needs no leader, because nobody has to yield.
    #[error(
        "two clusters were created or restored with the same names and token, and their members refuse each other"
    )]
    OtherBeginning,
}

/// What is to be done with a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "these are the columns of the table")]
pub enum Purpose {
    /// Run as a member. Which calls it then answers is decided in `node::steering`.
    Serve,
    Force,
    Repair,
    Backup,
    Check,
    Restore,
    Recover,
    Salvage,
}

/// What a finding means for a purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reaction {
    /// It does not matter.
    Go,
    /// Go on, and tell the operator.
    Warn,
    /// End, and leave the files as they are.
    Stop,
}

/// A cluster that has a leader, as a member that has called this one describes it.
pub struct OtherCluster {
    /// Whether it has the cluster id of this member.
    pub has_same_id: bool,
    /// Whether it has a leader now.
    pub has_leader: bool,
    /// Its members.
    pub members: Vec<Member>,
}

impl OtherCluster {
    /// Returns whether it lists the member, by its id or by a peer URL.
    pub fn lists(&self, id: u64, urls: &[String]) -> bool {
        self.members.iter().any(|member| {
            (self.has_same_id && member.id == id) || member.peer_urls.iter().any(|url| urls.contains(url))
        })
    }
}

impl Finding {
    /// Returns what the finding means for a purpose.
    #[rustfmt::skip]
    pub fn reaction(self, purpose: Purpose) -> Reaction {
        use Reaction::{Go, Stop, Warn};
        let row = match self {
            //                           Serve Force Repair Backup Check Restore Recover Salvage
            // Nothing can use the database as it is. A repair replaces it, and a salvage reads what is left.
            Finding::DamagedDatabase => [Stop, Stop, Go,    Stop,  Stop, Stop,   Stop,   Go  ],
            Finding::UnsupportedVersion => return Finding::DamagedDatabase.reaction(purpose),
            // The member may have forgotten votes and entries, which a new database does not bring back. Tools take
            // the intact part.
            Finding::DamagedLog      => [Stop, Stop, Stop,  Stop,  Stop, Warn,   Warn,   Warn],
            // A read of a damaged part fails, so no answer is wrong. A copy would be incomplete.
            Finding::Unreadable      => [Warn, Warn, Go,    Stop,  Stop, Warn,   Stop,   Go  ],
            // The member runs, so that it can be repaired, but refuses all requests for keys (`node::steering`).
            // Its data must not spread unnoticed.
            Finding::Wrong           => [Warn, Warn, Go,    Stop,  Stop, Warn,   Stop,   Warn],
            // This may be the right copy, so it stays usable. Only the backup has no operator who could judge.
            Finding::Disputed        => [Warn, Warn, Go,    Stop,  Warn, Warn,   Warn,   Warn],
            // The data is right, but old. The member catches up, and restricts its vote until then.
            Finding::LostEntries     => [Warn, Warn, Go,    Go,    Stop, Warn,   Warn,   Warn],
            // Serving could cause a split brain. A new cluster gets a new membership.
            Finding::FalseMembers    => [Stop, Warn, Stop,  Stop,  Stop, Warn,   Warn,   Warn],
            // The member runs, because the others may get their right data back. Nothing may replace its database.
            Finding::OnlyCopy        => [Warn, Warn, Stop,  Go,    Warn, Warn,   Warn,   Warn],
            // These end a start or a run, and are not stored.
            Finding::Refused | Finding::Unmounted | Finding::Moved | Finding::Removed => return Stop,
            // Only a running member is contradicted. The cluster that has a leader wins.
            Finding::LeaderExpectsEntries
            | Finding::OldClusterRuns
            | Finding::OtherHistory
            | Finding::SecondCluster => return Stop,
            // Neither side is known to be wrong, so an operator must choose.
            Finding::Conflict
            | Finding::OtherBeginning => return Warn,
        };
        row[purpose as usize]
    }

    /// Returns whether a copy of another member's database may end the finding.
    pub fn is_repairable(self) -> bool {
        self.reaction(Purpose::Repair) == Reaction::Go
    }

    /// Returns whether a new member may take the place of this one, once the leader is known to have all its writes.
    pub fn is_replaceable(self) -> bool {
        use Finding::{DamagedDatabase, DamagedLog, LeaderExpectsEntries, Removed};
        matches!(self, DamagedDatabase | DamagedLog | LeaderExpectsEntries | Removed)
    }

    /// Returns whether the files may have writes that the cluster lacks.
    pub fn may_have_unique_writes(self) -> bool {
        use Finding::{Conflict, Disputed, FalseMembers, OldClusterRuns, OnlyCopy, OtherHistory};
        matches!(self, Conflict | Disputed | FalseMembers | OldClusterRuns | OnlyCopy | OtherHistory)
    }

    /// Judges a member whom the cluster of `caller` [lists](OtherCluster::lists). `own` must be read linearizably after `other`.
    pub fn of_other_cluster(
        other: &OtherCluster,
        caller: u64,
        own: &Members,
        bootstrapped: Bootstrapped,
        has_data: bool,
    ) -> Option<Finding> {
        let is_unknown =
            !own.list.contains_key(&caller) && other.members.iter().any(|member| member.id == caller);
        if other.has_same_id && !is_unknown {
            return None;
        }

        let is_alone =
            bootstrapped == Bootstrapped::Alone && own.voters().count() == 1 && own.removed.is_empty();
        if !other.has_leader {
            // It may be a forgotten member, or lack a quorum because this one has lost its data.
            return (is_alone && other.has_same_id).then_some(Finding::Conflict);
        }
        // A cluster with another id may only remember an address that has a new owner.
        let yields = is_alone && (other.has_same_id || !has_data);
        Some(if yields { Finding::SecondCluster } else { Finding::Conflict })
    }

    /// Judges a member by the lists of the others. No voter becomes a learner again, so `own`, which must be read
    /// linearizably after `others`, cannot have learners that most of them know as voters. A single one proves nothing:
    /// old releases of etcd list a learner as a voter after its update, and the quorums of both sides still overlap.
    pub fn of_learners(own: &Members, others: &[Vec<Member>]) -> Option<Finding> {
        let is_voter = |id| {
            let lists_with_voter =
                others.iter().filter(|list| list.iter().any(|member| member.id == id && !member.is_learner));
            2 * lists_with_voter.count() >= own.list.len()
        };
        (own.learners().filter(|id| is_voter(*id)).count() > 1).then_some(Finding::FalseMembers)
    }
}
