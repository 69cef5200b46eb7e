//! Checks that the single-member simulation detects each injected bug within a limited number of seeds.

use std::time::Instant;

use sim::{Mutation, Simulation};

const SEEDS_MAX: u64 = 240;

#[allow(clippy::print_stdout, reason = "shown if the test fails")]
fn assert_detected(mutation: Mutation) -> String {
    let begun = Instant::now();
    for seed in 0..SEEDS_MAX {
        if let Err(failure) = Simulation::new(seed).with_mutation(mutation).execute() {
            assert!(!failure.timeline.is_empty(), "no timeline: {failure}");
            assert!(
                Simulation::new(seed).execute().is_ok(),
                "seed {seed} also fails without the injected bug"
            );
            println!("{mutation:?}: seed {seed}, {:?}: {}", begun.elapsed(), failure.what);
            return failure.what;
        }
    }
    panic!("{mutation:?} was not detected in {SEEDS_MAX} seeds");
}

#[test]
fn reply_before_fsync_is_detected() {
    assert_detected(Mutation::AcknowledgedBeforeSync);
}

#[test]
fn separately_committed_consistent_index_is_detected() {
    assert_detected(Mutation::SealedWithoutIndex);
}

#[test]
fn skipped_last_entry_is_detected() {
    assert_detected(Mutation::LastEntrySkipped);
}

#[test]
fn missing_hard_state_is_detected() {
    assert_detected(Mutation::HardStateForgotten);
}

#[test]
fn snapshot_record_before_database_commit_is_detected() {
    assert_detected(Mutation::SnapshotBeforeCommit);
}

#[test]
fn snapshot_record_without_file_is_detected() {
    assert_detected(Mutation::SnapshotRecordWithoutFile);
}

#[test]
fn commit_counted_for_wrong_buffer_is_detected() {
    assert_detected(Mutation::CommitOfWrongBuffer);
}

#[test]
fn flush_that_ends_before_its_commit_is_detected() {
    assert_detected(Mutation::FlushedBeforeCommit);
}

#[test]
fn unsynced_data_directory_is_detected() {
    assert_detected(Mutation::DirectoriesUnsynced);
}

#[test]
fn entry_applied_before_queued_ones_is_detected() {
    assert_detected(Mutation::AppliedOutOfOrder);
}

#[test]
fn entry_applied_by_two_threads_is_detected() {
    assert_detected(Mutation::AppliedTwice);
}

#[test]
fn forgotten_input_is_detected() {
    assert_detected(Mutation::InputsForgotten);
}

#[test]
fn lost_wake_up_is_detected() {
    assert_detected(Mutation::WakeUpLost);
}

#[test]
fn ignored_report_of_the_apply_thread_is_detected() {
    assert_detected(Mutation::SleepStateUnchanged);
}

#[test]
fn stop_without_a_commit_is_detected() {
    assert_detected(Mutation::StoppedWithoutCommit);
}

#[test]
fn compaction_that_is_never_scheduled_is_detected() {
    assert_detected(Mutation::CompactionNotScheduled);
}

#[test]
fn defragmentation_that_is_never_scheduled_is_detected() {
    assert_detected(Mutation::DefragmentationNotScheduled);
}

#[test]
fn unsynced_outline_is_detected() {
    assert!(assert_detected(Mutation::OutlineUnsynced).contains("outline"));
}

#[test]
fn outline_without_leases_is_detected() {
    assert!(assert_detected(Mutation::OutlineWithoutLeases).contains("outline"));
}

#[test]
fn failures_are_reproducible() {
    let run = |seed| {
        Simulation::new(seed).with_mutation(Mutation::LastEntrySkipped).execute().map_err(|f| f.timeline)
    };
    assert_eq!(run(3), run(3));
    assert_eq!(Simulation::new(4).execute().unwrap(), Simulation::new(4).execute().unwrap());
}
