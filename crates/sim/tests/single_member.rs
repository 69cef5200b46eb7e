//! Simulates a single member with fixed seeds, new seeds, and a power loss at every disk operation of short runs.
//! BALSA_SEED selects a single run.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use sim::{Report, Simulation};

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

fn time(short_s: u64, long_s: u64) -> Duration {
    Duration::from_secs(if number("BALSA_LONG").is_some() { long_s } else { short_s })
}

#[test]
fn acknowledged_writes_survive_random_faults() {
    if let Some(seed) = number("BALSA_SEED") {
        let report = Simulation::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
        return println!("seed {seed}: {report:?}");
    }
    let first_new_seed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64 >> 8 << 16;
    let until = Instant::now() + time(10, 240);
    let mut sum = Report::default();
    let mut runs = 0;
    for seed in (0..40).chain(first_new_seed..) {
        if runs >= 40 && Instant::now() >= until {
            break;
        }
        sum += Simulation::run(seed).unwrap_or_else(|failure| panic!("{failure}"));
        runs += 1;
    }
    println!("{runs} random runs: {sum:?}");
    assert!(sum.crashes > 200 && sum.replies > 1000 && sum.snapshots > 20 && sum.compacted > 0, "{sum:?}");
}

#[test]
fn acknowledged_writes_survive_power_loss_at_every_disk_operation() {
    if number("BALSA_SEED").is_some() {
        return;
    }
    let until = Instant::now() + time(10, 240);
    let mut sum = Report::default();
    let mut runs = 0;
    while runs == 0 || Instant::now() < until {
        sum += Simulation::crash_at_every_op(1000 + runs, 60).unwrap_or_else(|failure| panic!("{failure}"));
        runs += 1;
    }
    println!("{runs} short runs with a power loss at every disk operation: {sum:?}");
    assert!(sum.crashes > 100, "{sum:?}");
}
