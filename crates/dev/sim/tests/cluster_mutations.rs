//! Checks that the cluster simulation detects each injected bug within a limited number of seeds.

use std::time::Instant;

use sim::{Cluster, Mutation};

/// Number of seeds within which each mutation must be detected.
const SEEDS_MAX: u64 = 400;

fn assert_detected(mutation: Mutation) {
    assert_detected_as(mutation, "");
}

/// Checks that a run fails with a description that contains `text`.
#[allow(clippy::print_stdout, reason = "shown if the test fails")]
fn assert_detected_as(mutation: Mutation, text: &str) {
    let begun = Instant::now();
    for seed in 0..SEEDS_MAX {
        if let Err(failure) = Cluster::new(seed).with_mutation(mutation).execute()
            && failure.what.contains(text)
        {
            assert!(!failure.timeline.is_empty(), "no timeline: {failure}");
            assert!(Cluster::new(seed).execute().is_ok(), "seed {seed} also fails without the injected bug");
            return println!("{mutation:?}: seed {seed}, {:?}: {}", begun.elapsed(), failure.what);
        }
    }
    panic!("{mutation:?} was not detected in {SEEDS_MAX} seeds");
}

#[test]
fn reply_before_fsync_is_detected() {
    assert_detected(Mutation::AcknowledgedBeforeSync);
}

#[test]
fn message_before_fsync_is_detected() {
    assert_detected(Mutation::MessagesBeforeSync);
}

#[test]
fn missing_vote_is_detected() {
    assert_detected(Mutation::VoteForgotten);
}

#[test]
fn missing_hard_state_is_detected() {
    assert_detected(Mutation::HardStateForgotten);
}

#[test]
fn separately_committed_consistent_index_is_detected() {
    assert_detected(Mutation::SealedWithoutIndex);
}

#[test]
fn database_ahead_of_wal_is_detected() {
    assert_detected_as(Mutation::CommittedBeforeSync, "log entries were lost");
}

#[test]
fn skipped_last_entry_is_detected() {
    assert_detected(Mutation::LastEntrySkipped);
}

#[test]
fn snapshot_record_before_database_commit_is_detected() {
    assert_detected(Mutation::SnapshotBeforeCommit);
}

#[test]
fn commit_of_old_term_by_replica_count_is_detected() {
    assert_detected(Mutation::OldTermCommitted);
}

#[test]
fn read_without_quorum_is_detected() {
    assert_detected(Mutation::ReadWithoutQuorum);
}

#[test]
fn read_before_first_commit_of_term_is_detected() {
    assert_detected(Mutation::ReadBeforeOwnTerm);
}

#[test]
fn read_before_apply_is_detected() {
    assert_detected(Mutation::ReadBeforeApplied);
}

#[test]
fn forgotten_cancellation_is_detected() {
    assert_detected(Mutation::CancelForgotten);
}

#[test]
fn lease_expired_by_follower_is_detected() {
    assert_detected(Mutation::LeaseExpiredByFollower);
}

#[test]
fn lease_renewed_by_a_deposed_leader_is_detected() {
    assert_detected_as(Mutation::LeaseRenewedWithoutQuorum, "kept alive");
}

#[test]
fn revision_skipped_by_watcher_is_detected() {
    assert_detected(Mutation::CatchUpSkipsRevision);
}

#[test]
fn forgotten_missed_events_are_detected() {
    assert_detected(Mutation::MissedEventsForgotten);
}

#[test]
fn conf_change_applied_twice_is_detected() {
    assert_detected(Mutation::ConfChangeTwice);
}

#[test]
fn snapshot_without_newest_member_is_detected() {
    assert_detected(Mutation::SnapshotWithoutNewestMember);
}

#[test]
fn snapshot_ahead_of_its_database_copy_is_detected() {
    assert_detected(Mutation::SnapshotAheadOfItsCopy);
}

#[test]
fn premature_snap_file_purge_is_detected() {
    assert_detected(Mutation::SnapFilesPurgedByNumber);
}

#[test]
fn unsynced_received_database_is_detected() {
    assert_detected(Mutation::ReceivedDatabaseUnsynced);
}

#[test]
fn removed_database_of_an_accepted_snapshot_is_detected() {
    assert_detected(Mutation::InstalledDatabaseRemoved);
}

#[test]
fn purge_of_entries_that_follow_a_sent_snapshot_is_detected() {
    assert_detected_as(Mutation::HeldLogPurged, "held for a follower");
}

#[test]
fn early_election_that_relies_on_its_evidence_is_detected() {
    assert_detected(Mutation::LostLeaderCountedAsVote);
}

#[test]
fn bugs_in_the_backup_are_detected() {
    use sim::Mutation::*;
    for mutation in [
        BackupIgnoresLostRace,
        BackupJoinsForeignTimeline,
        BackupSkipsFailedPart,
        BackupPrunesNeededLog,
        BackupIgnoresLostObject,
        RetentionTrustsWallClock,
    ] {
        let run = |seed| Cluster::new(seed).with_backup();
        let failure = (0..100).find_map(|seed| run(seed).with_mutation(mutation).execute().err());
        let failure = failure.unwrap_or_else(|| panic!("{mutation:?} was not detected"));
        println!("{mutation:?}: seed {}: {}", failure.seed, failure.what);
        run(failure.seed).execute().unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
fn commit_of_entries_applied_ahead_is_detected() {
    assert_detected_as(Mutation::DatabaseAheadOfLog, "log entries were lost");
}

#[test]
fn copy_ahead_of_wal_is_detected() {
    assert_detected_as(Mutation::CopyAheadOfLog, "ahead of the log");
}

#[test]
fn receipt_counted_as_sync_is_detected() {
    assert_detected_as(Mutation::ReceiptCountedAsSync, "");
}

#[test]
fn bound_proposal_that_is_passed_on_is_detected() {
    assert_detected_as(Mutation::BoundTermIgnored, "applied twice");
}

#[test]
fn repetition_after_snapshot_is_detected() {
    assert_detected_as(Mutation::RepeatedAfterSnapshot, "applied twice");
}

#[test]
fn repetition_of_unbound_proposal_is_detected() {
    assert_detected_as(Mutation::UnboundProposalRepeated, "applied twice");
}

#[test]
fn proposal_that_a_new_stream_copies_is_detected() {
    assert_detected_as(Mutation::ProposalsCopiedToNewStream, "applied twice");
}
