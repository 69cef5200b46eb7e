//! Checks that the phase with a sick minority detects each injected bug, by what users would notice.

use sim::{Cluster, Mutation};

fn assert_detected_as(mutation: Mutation, text: &str) {
    let run = |seed| Cluster::new(seed).with_sick_minority();
    let mut failures = (0..200).filter_map(|seed| run(seed).with_mutation(mutation).execute().err());
    let failure = failures.find(|failure| failure.what.contains(text)).expect("the bug is detected");
    run(failure.seed).execute().unwrap_or_else(|failure| panic!("without the injected bug: {failure}"));
}

#[test]
fn renewal_of_a_revoked_lease_is_detected() {
    assert_detected_as(Mutation::RevokedLeaseRenewed, "was alive in");
}

#[test]
fn valid_lease_reported_as_ended_is_detected() {
    assert_detected_as(Mutation::UnappliedLeaseNotFound, "NotFound");
}

#[test]
fn hung_leader_that_stays_is_detected() {
    assert_detected_as(Mutation::StalledLeaderStays, "although a majority was healthy");
}

#[test]
fn leader_that_ignores_a_hung_read_of_its_log_is_detected() {
    assert_detected_as(Mutation::HungLogReadIgnored, "the healthy member");
}

#[test]
fn unbounded_backlog_is_detected() {
    assert_detected_as(Mutation::BacklogUnbounded, "bytes of entries in memory");
}

#[test]
fn trust_in_refuted_evidence_is_detected() {
    assert_detected_as(Mutation::FalseEvidenceTrusted, "gave up a healthy leader");
}

#[test]
fn sick_member_that_keeps_its_clients_is_detected() {
    assert_detected_as(Mutation::SicknessUnreported, "keeps its clients");
}

#[test]
fn unchecked_health_is_detected() {
    assert_detected_as(Mutation::HealthUnchecked, "there is no quorum");
}

#[test]
fn endless_elections_and_endless_handovers_are_detected() {
    for (mutation, text) in [
        (raft::Mutation::ElectionTimerRuns, "no capable member"),
        (raft::Mutation::PauseIgnored, "keeps moving"),
    ] {
        let run = |seed| sim::Steady::new(seed, |config| config.mutation = Some(mutation))?.execute();
        assert!((0..200).any(|seed| run(seed).is_err_and(|what| what.contains(text))), "{mutation:?}");
    }
}
