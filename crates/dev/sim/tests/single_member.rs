//! Simulates a single member with random faults, and with a power loss at every disk operation of short runs. The seeds
//! are fixed. `BALSA_LONG=1` adds new seeds for some minutes, and `BALSA_SEED` selects a single run.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use sim::{Report, Simulation};

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Runs at least `count` fixed seeds from `first` on, and more until their sum has enough events. With `BALSA_LONG`,
/// new seeds follow for four minutes.
fn run_seeds(
    first: u64,
    count: u64,
    run: impl Fn(u64) -> Report,
    is_enough: impl Fn(&Report) -> bool,
) -> Report {
    let mut sum = Report::default();
    let mut runs = 0;
    while runs < count || !is_enough(&sum) {
        assert!(runs < 20 * count, "too few events in {runs} runs: {sum:?}");
        sum += run(first + runs);
        runs += 1;
    }
    if number("BALSA_LONG").is_some() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970");
        let first_new_seed = now.as_nanos() as u64 >> 8 << 16;
        let until = Instant::now() + Duration::from_secs(240);
        for seed in (first_new_seed..).take_while(|_| Instant::now() < until) {
            sum += run(seed);
        }
    }
    sum
}

#[test]
#[ignore = "slow: many seeds"]
fn acknowledged_writes_survive_random_faults() {
    let run = |seed| Simulation::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
    if let Some(seed) = number("BALSA_SEED") {
        return println!("seed {seed}: {:?}", run(seed));
    }
    let is_enough =
        |sum: &Report| sum.crashes > 200 && sum.replies > 1000 && sum.snapshots > 20 && sum.compacted > 0;
    println!("{:?}", run_seeds(0, 40, run, is_enough));
}

#[test]
fn acknowledged_writes_survive_power_loss_at_every_disk_operation() {
    let run = |seed| Simulation::crash_at_every_op(seed, 60).unwrap_or_else(|failure| panic!("{failure}"));
    println!("{:?}", run_seeds(1000, 2, run, |sum| sum.crashes > 100));
}
