//! Simulates clusters with a continuous backup. `BALSA_LONG=1` runs more seeds, and `BALSA_SEED` selects a single run.
use sim::{Cluster, Summary};

fn run(seed: u64) -> Summary {
    Cluster::new(seed).with_backup().execute().unwrap_or_else(|failure| panic!("{failure}"))
}

#[test]
#[ignore = "slow: many seeds"]
fn every_restorable_state_equals_the_model() {
    if let Ok(seed) = std::env::var("BALSA_SEED") {
        return println!("{:?}", run(seed.parse().unwrap()));
    }
    let mut sum = Summary::default();
    for seed in 0..if std::env::var_os("BALSA_LONG").is_some() { 1000 } else { 24 } {
        sum += run(seed);
    }
    assert!(sum.restored_states > 1000 && sum.expired_objects > 100 && sum.crashes > 20, "{sum:?}");
}
