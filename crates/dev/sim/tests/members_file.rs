//! Simulates clusters that follow a members file. `BALSA_LONG=1` runs more seeds, and `BALSA_SEED` selects a single run.
use sim::{Cluster, Summary};

fn run(seed: u64) -> Summary {
    Cluster::new(seed).with_members_file().execute().unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
#[ignore = "slow: many seeds"]
fn voters_follow_the_list_through_each_kind_of_step() {
    if let Ok(seed) = std::env::var("BALSA_SEED") {
        return println!("{:?}", run(seed.parse().unwrap()));
    }
    let mut sum = Summary::default();
    // About one seed in fourteen has a rejoin.
    for seed in if std::env::var_os("BALSA_LONG").is_some() { 0..200 } else { 3..15 } {
        sum += run(seed);
    }
    let steps = [
        sum.list_additions,
        sum.list_promotions,
        sum.list_replacements,
        sum.list_removals,
        sum.list_handovers,
        sum.rejoins,
    ];
    assert!(!steps.contains(&0) && sum.crashes > 20 && sum.replies > 500, "{sum:?}");
}

#[test]
#[ignore = "slow: many seeds"]
fn damaged_members_are_repaired_and_unusable_ones_are_replaced() {
    let mut sum = Summary::default();
    for seed in 2..=4 {
        let cluster = Cluster::new(seed).with_members_file().with_damage();
        sum += cluster.execute().unwrap_or_else(|failure| panic!("{failure}"));
    }
    assert!(sum.repairs > 0 && sum.unusable_removals > 0, "{sum:?}");
    // Older volumes alone do not account for all replacements.
    assert!(sum.older_volumes > 0 && sum.unusable_rejoins > sum.older_volumes, "{sum:?}");
}
