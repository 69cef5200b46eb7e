//! Bugs that the simulator injects to verify that it detects them. They have an effect only with the feature
//! `mutations`, which server builds do not enable.

/// A bug that the simulator must detect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutation {
    /// Clients and members receive responses after the WAL is written but before it is synced.
    AcknowledgedBeforeSync,
    /// The write buffer is sealed without the consistent index of its changes.
    SealedWithoutIndex,
    /// A restart ignores the last entry of the WAL.
    LastEntrySkipped,
    /// Term, vote and commit index are never written.
    HardStateForgotten,
    /// Entries are applied, and so committed to the database, before the WAL is synced. Messages still wait for the
    /// sync.
    CommittedBeforeSync,
    /// Write buffers are committed although the WAL does not have their entries yet.
    DatabaseAheadOfLog,
    /// The commit for a copy of the database does not wait for the WAL.
    CopyAheadOfLog,
    /// A leader counts entries that a follower has only in memory towards the quorum.
    ReceiptCountedAsSync,
    /// A former leader passes on a proposal that was bound to its term.
    BoundTermIgnored,
    /// A proposal is repeated although a snapshot may have contained it.
    RepeatedAfterSnapshot,
    /// A proposal is repeated although its leader does not bind proposals.
    UnboundProposalRepeated,
    /// A read of the WAL that hangs does not count as a stall.
    HungLogReadIgnored,
    /// A new stream to a peer copies the proposals that wait for an old one.
    ProposalsCopiedToNewStream,
    /// A member that cannot serve never says so.
    SicknessUnreported,
    /// A member tells others that it serves without having checked it.
    HealthUnchecked,
    /// The WAL records a snapshot whose `.snap` file was not written.
    SnapshotRecordWithoutFile,
    /// The WAL records a snapshot before the database contains it.
    SnapshotBeforeCommit,
    /// The report that a write buffer was committed is applied to the newest sealed buffer.
    CommitOfWrongBuffer,
    /// A flush is reported as complete when its write buffer is sealed, not when it is committed.
    FlushedBeforeCommit,
    /// A graceful stop does not commit the write buffer.
    StoppedWithoutCommit,
    /// A compaction that an entry has started is never scheduled.
    CompactionNotScheduled,
    /// A defragmentation that was started is never scheduled.
    DefragmentationNotScheduled,
    /// Optional work does not look at the free space.
    FreeSpaceIgnored,
    /// A defragmentation assumes that overwriting takes no space.
    OverwritesTakenAsFree,
    /// A full disk is a fatal error also for optional work.
    FullDiskEndsOptionalWork,
    /// A start fails if there is no space for its optional files.
    StartNeedsSpareSpace,
    /// A member defragments during the turn of another.
    TurnsIgnored,
    /// The leader clears an alarm without checking the entries that its member has not applied.
    AlarmClearedUnconditionally,
    /// A start trusts the recorded origin of an alarm without checking the entries since.
    OutdatedOriginTrusted,
    /// A member takes its alarm as its own after a snapshot from the leader.
    OriginKeptAfterSnapshot,
    /// A meta page refers to an outline that is not synced.
    OutlineUnsynced,
    /// The outline lacks the leases of keys.
    OutlineWithoutLeases,
    /// The directories of the WAL and the database are never synced.
    DirectoriesUnsynced,
    /// Messages that acknowledge entries or votes are sent before the sync.
    MessagesBeforeSync,
    /// The hard state is written without the vote.
    VoteForgotten,
    /// A leader commits entries of older terms by counting replicas.
    OldTermCommitted,
    /// A member serves linearizable reads without confirmation by a quorum.
    ReadWithoutQuorum,
    /// A new leader serves reads before it has committed an entry of its term.
    ReadBeforeOwnTerm,
    /// An early election takes the vote of the leader that seems to be down for granted.
    LostLeaderCountedAsVote,
    /// A read is served before the store has applied the confirmed index.
    ReadBeforeApplied,
    /// The request of a client that has given up is executed once a leader is known.
    CancelForgotten,
    /// Followers expire leases.
    LeaseExpiredByFollower,
    /// A leader renews leases without asking a quorum whether it still leads.
    LeaseRenewedWithoutQuorum,
    /// A leader renews a lease whose revocation is committed, but not applied on the leader.
    RevokedLeaseRenewed,
    /// A leader reports a lease as ended whose grant is committed, but not applied on the leader.
    UnappliedLeaseNotFound,
    /// A leader that cannot persist or apply keeps its leadership.
    StalledLeaderStays,
    /// A member that cannot persist or apply accepts any amount of entries.
    BacklogUnbounded,
    /// Evidence that a leader is down counts although it has proved false before.
    FalseEvidenceTrusted,
    /// A watcher that has caught up misses the next revision.
    CatchUpSkipsRevision,
    /// Watchers do not read the events that the watch hub has missed, for example after a snapshot has replaced the
    /// store.
    MissedEventsForgotten,
    /// A restart passes conf changes to raft that its membership already includes.
    ConfChangeTwice,
    /// The membership of a snapshot lacks the newest voter.
    SnapshotWithoutNewestMember,
    /// The database copy sent with a snapshot is made before the data covered by the snapshot is committed.
    SnapshotAheadOfItsCopy,
    /// A database received with a snapshot is not synced.
    ReceivedDatabaseUnsynced,
    /// A database received with a snapshot is removed although the node has accepted the snapshot.
    InstalledDatabaseRemoved,
    /// WAL segments are purged although a follower needs them after its snapshot.
    HeldLogPurged,
    /// A comparison takes the data of any member for that of a quorum.
    VerdictWithoutQuorum,
    /// A repair does not compare its copy with the digest of the quorum.
    RepairCopyUnchecked,
    /// A repair does not sync its copy.
    RepairCopyUnsynced,
    /// A repair does not record its copy in the WAL.
    RepairNotRecorded,
    /// A repair clears the vote.
    RepairForgetsVote,
    /// A leader sends snapshots although its database is damaged or disputed.
    SuspectSendsSnapshot,
    /// An unconfirmed copy counts as an independent voter against another member.
    CopyCountedAsIndependent,
    /// A restart forgets that the database is damaged or disputed.
    VerdictNotSaved,
    /// Damage that a member meets ends it like an error of the disk.
    DamageTakenForDiskError,
    /// A member ends if it gets no copy for its repair.
    FailedRepairEndsMember,
    /// A member stops for a repair although the copy does not fit on its disk.
    RepairIgnoresSpace,
    /// A base of the backup is published before the member has compared its data.
    BaseNotCompared,
    /// Entries are applied on the thread that steps the node although earlier ones are queued for the apply thread.
    AppliedOutOfOrder,
    /// Entries are applied both on the thread that steps the node and on the apply thread.
    AppliedTwice,
    /// A thread that must not block drops its inputs for the node instead of passing them to the raft thread.
    InputsForgotten,
    /// The raft thread goes to sleep although its queue contains inputs.
    WakeUpLost,
    /// The raft thread keeps ignoring reports of the apply thread, although another thread has stepped the node and the
    /// node now waits for them.
    SleepStateUnchanged,
    /// The purge keeps the newest `.snap` files even if the WAL cannot be replayed from them yet.
    SnapFilesPurgedByNumber,
    /// A member continues after its own log object although another member has created that name first.
    BackupIgnoresLostRace,
    /// A member continues a timeline without comparing its last entries.
    BackupJoinsForeignTimeline,
    /// A base is published although the upload of a part has failed.
    BackupSkipsFailedPart,
    /// Retention keeps only the log after the newest base.
    BackupPrunesNeededLog,
    /// A member calls the backup restorable although its check has found a defect.
    BackupIgnoresLostObject,
    /// Retention takes the age of a base from the wall clock.
    RetentionTrustsWallClock,
}

impl Mutation {
    /// All mutations.
    pub const ALL: &[Mutation] = &[
        Mutation::AcknowledgedBeforeSync,
        Mutation::SealedWithoutIndex,
        Mutation::LastEntrySkipped,
        Mutation::HardStateForgotten,
        Mutation::CommittedBeforeSync,
        Mutation::DatabaseAheadOfLog,
        Mutation::CopyAheadOfLog,
        Mutation::ReceiptCountedAsSync,
        Mutation::BoundTermIgnored,
        Mutation::RepeatedAfterSnapshot,
        Mutation::UnboundProposalRepeated,
        Mutation::SicknessUnreported,
        Mutation::HealthUnchecked,
        Mutation::SnapshotRecordWithoutFile,
        Mutation::SnapshotBeforeCommit,
        Mutation::CommitOfWrongBuffer,
        Mutation::FlushedBeforeCommit,
        Mutation::StoppedWithoutCommit,
        Mutation::CompactionNotScheduled,
        Mutation::DefragmentationNotScheduled,
        Mutation::FreeSpaceIgnored,
        Mutation::OverwritesTakenAsFree,
        Mutation::FullDiskEndsOptionalWork,
        Mutation::StartNeedsSpareSpace,
        Mutation::TurnsIgnored,
        Mutation::AlarmClearedUnconditionally,
        Mutation::OutdatedOriginTrusted,
        Mutation::OriginKeptAfterSnapshot,
        Mutation::OutlineUnsynced,
        Mutation::OutlineWithoutLeases,
        Mutation::DirectoriesUnsynced,
        Mutation::MessagesBeforeSync,
        Mutation::VoteForgotten,
        Mutation::OldTermCommitted,
        Mutation::ReadWithoutQuorum,
        Mutation::ReadBeforeOwnTerm,
        Mutation::LostLeaderCountedAsVote,
        Mutation::ReadBeforeApplied,
        Mutation::CancelForgotten,
        Mutation::LeaseExpiredByFollower,
        Mutation::LeaseRenewedWithoutQuorum,
        Mutation::RevokedLeaseRenewed,
        Mutation::UnappliedLeaseNotFound,
        Mutation::StalledLeaderStays,
        Mutation::HungLogReadIgnored,
        Mutation::ProposalsCopiedToNewStream,
        Mutation::BacklogUnbounded,
        Mutation::FalseEvidenceTrusted,
        Mutation::CatchUpSkipsRevision,
        Mutation::MissedEventsForgotten,
        Mutation::ConfChangeTwice,
        Mutation::SnapshotWithoutNewestMember,
        Mutation::SnapshotAheadOfItsCopy,
        Mutation::ReceivedDatabaseUnsynced,
        Mutation::InstalledDatabaseRemoved,
        Mutation::HeldLogPurged,
        Mutation::VerdictWithoutQuorum,
        Mutation::RepairCopyUnchecked,
        Mutation::RepairCopyUnsynced,
        Mutation::RepairNotRecorded,
        Mutation::RepairForgetsVote,
        Mutation::SuspectSendsSnapshot,
        Mutation::CopyCountedAsIndependent,
        Mutation::VerdictNotSaved,
        Mutation::DamageTakenForDiskError,
        Mutation::FailedRepairEndsMember,
        Mutation::RepairIgnoresSpace,
        Mutation::BaseNotCompared,
        Mutation::SnapFilesPurgedByNumber,
        Mutation::AppliedOutOfOrder,
        Mutation::AppliedTwice,
        Mutation::InputsForgotten,
        Mutation::WakeUpLost,
        Mutation::SleepStateUnchanged,
        Mutation::BackupIgnoresLostRace,
        Mutation::BackupJoinsForeignTimeline,
        Mutation::BackupSkipsFailedPart,
        Mutation::BackupPrunesNeededLog,
        Mutation::BackupIgnoresLostObject,
        Mutation::RetentionTrustsWallClock,
    ];
}

/// The injected bug of a stage, if any.
#[derive(Clone, Copy, Default)]
pub struct InjectedMutation(Option<Mutation>);

impl InjectedMutation {
    /// Wraps a bug, which has an effect only with the feature `mutations`.
    pub fn new(mutation: Option<Mutation>) -> InjectedMutation {
        InjectedMutation(mutation)
    }

    /// Returns whether this bug is injected.
    pub fn is(self, mutation: Mutation) -> bool {
        cfg!(feature = "mutations") && self.0 == Some(mutation)
    }
}
