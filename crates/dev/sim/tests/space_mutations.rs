//! The simulator detects bugs in the handling of full disks, of turns to defragment, and of NOSPACE alarms.

use sim::{Cluster, Mutation};

fn assert_detected(mutation: Mutation, expected: &str) {
    // These seeds fill disks and quotas, and have an operator who raises alarms.
    let mut seeds = (7..8000).step_by(8);
    let failure = seeds.find_map(|seed| Cluster::new(seed).with_mutation(mutation).execute().err());
    let failure = failure.unwrap_or_else(|| panic!("{mutation:?} was not detected"));
    assert!(failure.what.contains(expected), "{mutation:?}, seed {}: {}", failure.seed, failure.what);
}

#[test]
fn optional_work_that_fills_the_disk_is_detected() {
    assert_detected(Mutation::FreeSpaceIgnored, "leaves no reserve");
    assert_detected(Mutation::OverwritesTakenAsFree, "leaves no reserve");
    assert_detected(Mutation::FullDiskEndsOptionalWork, "optional work ends the member");
    assert_detected(Mutation::StartNeedsSpareSpace, "does not start with a little space");
}

#[test]
fn simultaneous_defragmentations_are_detected() {
    assert_detected(Mutation::TurnsIgnored, "during the turn of");
}

#[test]
fn cleared_alarm_of_an_operator_is_detected() {
    for mutation in [
        Mutation::AlarmClearedUnconditionally,
        Mutation::OutdatedOriginTrusted,
        Mutation::OriginKeptAfterSnapshot,
    ] {
        assert_detected(mutation, "an operator has raised");
    }
}
