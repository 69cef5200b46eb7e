//! The search finds the injected bugs of each departure from Raft within its small bounds.

use raft::Mutation;
use search::{Property, SCENARIOS, Search};

#[expect(clippy::print_stdout, reason = "`--nocapture` shows the traces")]
fn assert_found(mutation: Mutation, name: &str, property: Property) {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).expect("the scenario exists");
    let report = Search { scenario, deviations: scenario.deviations, mutation: Some(mutation) }.run();
    println!("{report}");
    assert_eq!(report.violation.map(|violation| violation.property), Some(property), "{mutation:?}");
}

#[test]
fn finds_bugs_in_applying_ahead() {
    assert_found(Mutation::CommittedCountedAsSynced, "ahead", Property::Durability);
    assert_found(Mutation::UnsyncedLeaderCounted, "ahead", Property::Assertion);
}

#[test]
fn finds_bugs_in_receipts() {
    assert_found(Mutation::ReceiptTermUnchecked, "receipts-truncation", Property::Receipt);
    assert_found(Mutation::ReceiptCountedAsSync, "ahead-change", Property::Durability);
}

#[test]
fn finds_bugs_in_repeated_proposals() {
    assert_found(Mutation::BoundTermIgnored, "repeat", Property::AtMostOnce);
    assert_found(Mutation::UnboundProposalRepeated, "repeat", Property::AtMostOnce);
    assert_found(Mutation::RepeatedAfterSnapshot, "repeat-snapshot", Property::AtMostOnce);
    assert_found(Mutation::RepeatedBeforeApply, "repeat-snapshot", Property::AtMostOnce);
}

#[test]
fn finds_bugs_in_the_commit_index_of_votes() {
    assert_found(Mutation::VoteCommitIgnored, "votes", Property::Recovery);
    assert_found(Mutation::EarlierChangeUncommitted, "votes-grow", Property::LeaderCompleteness);
    assert_found(Mutation::VoteCommitUnmatched, "votes-conflict", Property::Agreement);
    assert_found(Mutation::VoteCommitWithoutTerm, "votes-term", Property::CommitTerm);
}

#[test]
fn finds_bugs_in_early_elections() {
    assert_found(Mutation::LostLeaderCountedAsVote, "early-false", Property::ElectionSafety);
}

#[test]
fn finds_bugs_in_reads() {
    assert_found(Mutation::ReadUnconfirmed, "reads", Property::LinearizableRead);
    assert_found(Mutation::ReadBeforeOwnTerm, "reads", Property::LinearizableRead);
    assert_found(Mutation::ReadOfMinority, "reads-learner", Property::LinearizableRead);
    assert_found(Mutation::ReadJoinsRound, "reads-late", Property::LinearizableRead);
}
