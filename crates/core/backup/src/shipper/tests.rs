//! Checks when a follower ships. The simulator checks what is shipped.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use raft::{Index, Term};

use super::*;
use crate::{Keys, Listed, Objects};

const INTERVAL_MS: u64 = 10;

#[derive(Default)]
struct Memory(RefCell<BTreeMap<String, Bytes>>);

impl Objects for Memory {
    fn create(&self, name: &str, object: Bytes) -> Result<bool, Error> {
        Ok(self.get(name)?.is_none() && self.0.borrow_mut().insert(name.into(), object).is_none())
    }
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.0.borrow().get(name).cloned())
    }
    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        Ok(self
            .0
            .borrow()
            .keys()
            .filter(|name| name.starts_with(dir) && name.as_str() > after)
            .map(|name| Listed { name: name.clone(), stamp: 0, size_bytes: 0 })
            .collect())
    }
    fn delete(&self, _: &[String]) -> Result<(), Error> {
        Ok(())
    }
}

/// A member that applies one entry per interval.
struct Member {
    index: u64,
    is_leader: bool,
}

fn mark(index: u64) -> Mark {
    Mark { index, term: 1, revision: 1, time_ms: index * INTERVAL_MS }
}

impl Source for Member {
    fn steady_ms(&self) -> u64 {
        self.now_ms()
    }
    fn changed_ms(&self, index: u64) -> Option<u64> {
        self.marks_after(index).first().map(|mark| mark.time_ms)
    }
    fn take_jump(&mut self) -> Option<Jump> {
        None
    }
    fn peer_positions(&mut self) -> Vec<(String, Position)> {
        Vec::new()
    }
    fn now_ms(&self) -> u64 {
        mark(self.index).time_ms
    }
    fn random(&mut self) -> Result<[u8; 32], Error> {
        Ok([0; 32])
    }
    fn is_leader(&self) -> bool {
        self.is_leader
    }
    fn differs(&self) -> bool {
        false
    }
    fn mark(&mut self) -> Result<Mark, Error> {
        Ok(mark(self.index))
    }
    fn marks_after(&self, index: u64) -> Vec<Mark> {
        (index + 1..=self.index).map(mark).collect()
    }
    fn linearize(&mut self) -> Result<(), Error> {
        Ok(())
    }
    fn entries(&mut self, first: u64, last: Mark, _: usize) -> Result<Vec<Entry>, Error> {
        let entry =
            |index| Entry { index: Index(index), term: Term(1), data: "put".into(), ..Entry::default() };
        Ok((first..=last.index).map(entry).collect())
    }
    fn pin_copy(&mut self) -> Result<(), Error> {
        Ok(())
    }
    fn is_copy_compared(&self) -> Option<bool> {
        Some(true)
    }
    fn copy(&self) -> Option<Arc<SnapshotSource>> {
        None
    }
    fn release_copy(&mut self) {}
}

/// Lets a leader ship up to the entry `last`, and returns the shipper of its follower.
fn follow(archive: Archive<'_>, last: u64) -> Shipper {
    let policy = Policy {
        cluster_id: 1,
        options: ApplyOptions::default(),
        interval_ms: INTERVAL_MS,
        base_interval_ms: u64::MAX,
        retention_ms: 0,
        object_bytes: 1 << 20,
        sample_bytes: 1 << 20,
    };
    let (mut leader, mut follower) = (Shipper::new(policy, None), Shipper::new(policy, None));
    for index in 1..=last {
        follower.step(archive, &mut Member { index, is_leader: false }).unwrap();
        leader.step(archive, &mut Member { index, is_leader: true }).unwrap();
        assert!(leader.status().is_shipping && !follower.status().is_shipping);
    }
    follower
}

#[test]
fn follower_takes_over_when_a_change_is_overdue() {
    for last in 10..16 {
        let archive = Archive { objects: &Memory::default(), keys: &Keys::default() };
        let mut follower = follow(archive, last);
        for index in last + 1..=last + 1 + OVERDUE_INTERVALS {
            follower.step(archive, &mut Member { index, is_leader: false }).unwrap();
        }
        assert!(follower.status().index > last, "{last}");
    }
}

#[test]
fn stopping_follower_ships_the_remaining_entries() {
    let archive = Archive { objects: &Memory::default(), keys: &Keys::default() };
    let mut follower = follow(archive, 10);
    follower.finish(archive, &mut Member { index: 11, is_leader: false }).unwrap();
    assert_eq!(follower.status().index, 11);
}

#[test]
fn store_is_empty_only_without_any_object_of_a_timeline() {
    let memory = Memory::default();
    let archive = Archive { objects: &memory, keys: &Keys::default() };
    assert_eq!(archive.last_timeline_or_probe(), Ok(None));
    assert!(memory.0.borrow().contains_key("probe"));
    assert_eq!(archive.last_timeline_or_probe(), Ok(None));

    follow(archive, 10);
    assert_eq!(archive.last_timeline_or_probe(), Ok(Some(1)));
    memory.0.borrow_mut().remove("timelines/000001");
    assert_eq!(archive.last_timeline_or_probe(), Ok(Some(1)));
}

#[test]
fn other_history_is_found_after_each_start_until_it_is_moved_away() {
    let memory = Memory::default();
    let archive = Archive { objects: &memory, keys: &Keys::default() };
    let policy = follow(archive, 10).policy;
    let start_empty = || {
        let mut shipper = Shipper::new(policy, None);
        let mut member = Member { index: 2, is_leader: true };
        shipper.step(archive, &mut member).unwrap();
        shipper.find_other_histories(archive, &mut member).unwrap()
    };
    assert_eq!(start_empty(), Some(vec![(1, mark(10))]));
    assert_eq!(start_empty(), Some(vec![(1, mark(10))]));

    memory.0.borrow_mut().retain(|name, _| !name.starts_with("000001/") && name != "timelines/000001");
    assert_eq!(start_empty(), Some(Vec::new()));
}

/// Answers each upload with a conflict, and keeps nothing.
struct Conflicting<'a>(&'a Memory);

impl Objects for Conflicting<'_> {
    fn create(&self, _: &str, _: Bytes) -> Result<bool, Error> {
        Ok(false)
    }
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.0.get(name)
    }
    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        self.0.list(dir, after)
    }
    fn delete(&self, names: &[String]) -> Result<(), Error> {
        self.0.delete(names)
    }
}

#[test]
fn conflict_without_a_winner_is_an_error_and_not_repeated_at_once() {
    let (memory, keys) = (Memory::default(), &Keys::default());
    let mut shipper = follow(Archive { objects: &memory, keys }, 10);
    let mut step = || {
        shipper.step(
            Archive { objects: &Conflicting(&memory), keys },
            &mut Member { index: 11, is_leader: true },
        )
    };
    assert_eq!(step(), Ok(0));
    assert!(step().unwrap_err().to_string().contains("conflict"));
}

#[test]
fn deputy_ships_when_a_round_is_due_and_hands_the_end_back() {
    let archive = Archive { objects: &Memory::default(), keys: &Keys::default() };
    let (mut shipper, at) = (follow(archive, 10), |index| Member { index, is_leader: true });
    shipper.step(archive, &mut at(11)).unwrap();
    let mut deputy = shipper.deputy();
    let shipped = [11, 12, 13]
        .map(|index| deputy.step(archive, &mut at(index), false).unwrap().map(|(index, _)| index));
    assert_eq!(shipped, [None, Some(12), Some(13)]);
    shipper.relieve(deputy);
    shipper.step(archive, &mut at(14)).unwrap();
    assert_eq!((shipper.status().index, shipper.take_warnings()), (14, Vec::new()));
}

#[test]
fn checks_read_within_their_budget_also_across_restarts() {
    let archive = Archive { objects: &Memory::default(), keys: &Keys::default() };
    let mut base = crate::record::Base { timeline: 1, number: 1, ..Default::default() };
    for number in 0..9 {
        base.parts.extend(archive.create(base.part_name(number), [0; 32], b"part").unwrap());
    }
    let part_bytes = archive.objects.get(&base.part_name(0).to_string()).unwrap().unwrap().len();
    let mut carryover = Carryover::default();
    for _ in 0..3 * part_bytes {
        let mut shipper = Shipper::default();
        shipper.resume(carryover, 0);
        shipper.check.chain.check(archive, &base, &base.after, 1).unwrap();
        carryover = shipper.carryover();
    }
    assert_eq!(carryover.read.len(), 3);
}
