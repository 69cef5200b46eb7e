//! Random clusters in one thread, with lost, duplicated and reordered messages, partitions, crashes that lose unsynced
//! writes, membership changes, snapshots, slow disks and slow stores. The safety properties of Raft are checked after
//! every step.
//!
//! A failure reports its seed, which `BALSA_SEED=n` runs again. `BALSA_LONG=1` runs more seeds.

mod checks;
mod member;
mod world;

use world::{Faults, World};

fn seeds(count: u64) -> Vec<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    match number("BALSA_SEED") {
        Some(seed) => vec![seed],
        None => (0..count * if number("BALSA_LONG").is_some_and(|n| n > 0) { 10 } else { 1 }).collect(),
    }
}

fn run(seed: u64, members: u64, steps: u32, faults: Faults) {
    let outcome = std::panic::catch_unwind(|| {
        let mut world = World::new(seed, members, faults);
        for _ in 0..steps {
            world.step();
        }
        world.heal_and_converge();
        world.applied_count()
    });
    match outcome {
        Ok(entries) => assert!(entries > 0, "seed {seed}: nothing was ever applied"),
        Err(_) => panic!("seed {seed} failed, with {members} members and {faults:?}"),
    }
}

#[test]
fn clusters_without_faults_agree() {
    for seed in seeds(20) {
        run(seed, 1 + seed % 5, 800, Faults::NONE);
    }
}

#[test]
fn safety_holds_with_lost_reordered_and_duplicated_messages() {
    for seed in seeds(60) {
        run(seed, 3 + seed % 3, 2500, Faults { crashes: false, membership: false, ..Faults::ALL });
    }
}

#[test]
fn safety_holds_with_crashes_that_lose_unsynced_writes() {
    for seed in seeds(60) {
        run(seed, 2 + seed % 4, 2500, Faults { membership: false, ..Faults::ALL });
    }
}

#[test]
fn safety_holds_with_membership_changes_under_all_faults() {
    for seed in seeds(80) {
        run(seed, 1 + seed % 5, 3000, Faults::ALL);
    }
}
