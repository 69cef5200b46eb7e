//! Simulates clusters with damaged databases. `BALSA_LONG=1` runs more seeds, and `BALSA_SEED` selects a single run.
use sim::{Cluster, Summary};

fn run(seed: u64) -> Summary {
    Cluster::new(seed).with_damage().execute().unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
#[ignore = "slow: many seeds"]
fn damaged_members_are_repaired_and_intact_ones_are_never_accused() {
    if let Ok(seed) = std::env::var("BALSA_SEED") {
        return println!("{:?}", run(seed.parse().unwrap()));
    }
    let seeds = if std::env::var_os("BALSA_LONG").is_some() { 1000 } else { 24 };
    let mut sum = Summary::default();
    for seed in 1..=10 * seeds {
        sum += run(seed);
        let counts = [
            sum.confirmations,
            sum.found_by_comparison,
            sum.found_by_error,
            sum.interrupted_repairs,
            sum.damaged_snapshots,
            sum.disputes,
        ];
        if seed >= seeds && counts.iter().all(|count| *count >= 10) {
            return println!("{seed} seeds: {sum:?}");
        }
    }
    panic!("too few events: {sum:?}");
}

#[test]
#[ignore = "slow: many seeds"]
fn backup_of_a_cluster_with_damage_restores_the_acknowledged_values() {
    for seed in 1..=4 {
        Cluster::new(seed)
            .with_damage()
            .with_backup()
            .execute()
            .unwrap_or_else(|failure| panic!("{failure}"));
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn lost_writes_that_the_files_reveal_are_never_served() {
    let mut sum = Summary::default();
    for seed in 1..=200 {
        if seed > 38 && sum.bans >= 10 {
            break;
        }
        sum += Cluster::new(seed).with_betrayal().execute().unwrap_or_else(|failure| panic!("{failure}"));
    }
    assert!(sum.betrayals_found >= 100 && sum.bans >= 10 && sum.only_copies >= 10, "{sum:?}");
    assert!(sum.refused_reads >= 10 && sum.refused_copies >= 10 && sum.refused_entries > 0, "{sum:?}");
}
