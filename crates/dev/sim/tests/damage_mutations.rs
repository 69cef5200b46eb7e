//! Checks that the simulation with damaged databases detects bugs in comparisons and repairs.

use sim::Cluster;
use sim::Mutation::{self, *};

#[allow(clippy::print_stdout, reason = "shown if the test fails")]
fn assert_detected(mutations: &[Mutation], cluster: fn(Cluster) -> Cluster) {
    for &mutation in mutations {
        let run = |seed| cluster(Cluster::new(seed));
        let failure = (0..500).find_map(|seed| run(seed).with_mutation(mutation).execute().err());
        let failure = failure.unwrap_or_else(|| panic!("{mutation:?} was not detected"));
        println!("{mutation:?}: seed {}: {}", failure.seed, failure.what);
        run(failure.seed).execute().unwrap_or_else(|failure| panic!("fails without the bug: {failure}"));
    }
}

#[test]
fn spreading_of_damage_is_detected() {
    assert_detected(
        &[VerdictWithoutQuorum, SuspectSendsSnapshot, CopyCountedAsIndependent, VerdictNotSaved],
        Cluster::with_damage,
    );
    assert_detected(&[BaseNotCompared], |cluster| cluster.with_damage().with_backup());
}

#[test]
fn unsafe_repairs_are_detected() {
    assert_detected(
        &[RepairCopyUnchecked, RepairCopyUnsynced, RepairNotRecorded, RepairForgetsVote],
        Cluster::with_damage,
    );
}

#[test]
fn needless_stops_are_detected() {
    assert_detected(
        &[DamageTakenForDiskError, FailedRepairEndsMember, RepairIgnoresSpace],
        Cluster::with_damage,
    );
}
