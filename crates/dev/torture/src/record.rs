//! What happened in a round, and the checks of `history` on it. Times are milliseconds since the start of the round.
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Instant;

use history::linearizability::{self, Verdict};
use history::liveness::{self, Period, Request};
use history::locks::{self, Lease};
use proto::mvccpb::KeyValue;

use crate::plan::Fault;
use crate::{Result, load};

/// Time for which a healthy majority may fail requests or keep an expired lease.
const GRACE_MS: u64 = 18_000;
pub const REGISTERS: usize = 3;

pub fn now_ms() -> u64 {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed().as_millis() as u64
}

#[derive(Default)]
pub struct Record {
    /// Each request with the text of its error. Members count from 1 here and in `periods`, like their names.
    pub requests: Vec<(Request, String)>,
    pub registers: [Vec<linearizability::Call>; REGISTERS],
    pub leases: BTreeMap<i64, Lease>,
    /// The keys that are written once, with their values.
    pub acknowledged: BTreeMap<String, String>,
    pub faults: Vec<Fault>,
    /// Starts, exits and the like: the time, the index of the member, and a text.
    pub events: Vec<(u64, usize, String)>,
    pub periods: Vec<Period>,
    /// Times in which the machine did not run this program, and probably not the members either.
    pub stalls: Vec<Range<u64>>,
    /// The index of the member whose database is damaged.
    pub damaged: Option<usize>,
    /// Whether a checksum reveals that damage.
    pub is_damage_evident: bool,
    /// The highest memory use of a member that runs Balsa.
    pub memory_max_bytes: u64,
    /// Registers whose history was too concurrent to check.
    pub undecided: usize,
    pub violations: Vec<String>,
}

impl Record {
    /// Returns whether a member has damage that it cannot notice alone. Its responses then count as errors.
    pub fn has_hidden_damage(&self, member: usize) -> bool {
        self.damaged == Some(member) && !self.is_damage_evident
    }

    pub fn note(&mut self, member: usize, text: impl Into<String>) {
        self.events.push((now_ms(), member, text.into()));
    }

    /// Adds the violations in the clients' history.
    pub fn check(&mut self) {
        for (at, calls) in self.registers.iter().enumerate() {
            match linearizability::check(calls) {
                Verdict::Linearizable => {}
                Verdict::Undecided => self.undecided += 1,
                Verdict::Violation(call) => {
                    self.violations.push(format!("register {at} is not linearizable: {call:?}"))
                }
            }
        }
        let leases: Vec<Lease> = self.leases.values().cloned().collect();
        let requests: Vec<Request> = self.requests.iter().map(|(request, _)| *request).collect();
        let periods = self.periods_between_stalls();
        self.violations.extend(locks::check(&leases).err());
        self.violations.extend(liveness::check_requests(&periods, GRACE_MS, &requests).err());
        self.violations.extend(liveness::check_leases(&periods, GRACE_MS, &leases).err());
    }

    /// Checks that `kvs`, all keys of the member `at`, have each acknowledged write exactly once.
    pub fn check_values(&self, at: usize, kvs: &[KeyValue]) -> Result {
        if let Some(kv) = kvs.iter().find(|kv| kv.key.starts_with(load::LEDGER.as_bytes()) && kv.version != 1)
        {
            let key = String::from_utf8_lossy(&kv.key);
            return Err(format!("m{} has applied the put of {key} {} times", at + 1, kv.version).into());
        }
        let stored: BTreeMap<&[u8], &[u8]> = kvs.iter().map(|kv| (&kv.key[..], &kv.value[..])).collect();
        for (key, value) in &self.acknowledged {
            if stored.get(key.as_bytes()) != Some(&value.as_bytes()) {
                return Err(format!("m{} lacks the acknowledged value {value:?} of {key}", at + 1).into());
            }
        }
        Ok(())
    }

    fn periods_between_stalls(&self) -> Vec<Period> {
        let mut parts = Vec::new();
        for period in &self.periods {
            let mut rest = period.clone();
            for stall in self.stalls.iter().filter(|stall| period.from < stall.end && stall.start < period.to)
            {
                parts.push(Period { to: stall.start, ..rest.clone() });
                rest.from = stall.end;
            }
            parts.push(rest);
        }
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_is_a_violation_unless_the_machine_stalled() {
        for (stall, violations) in [(40_000..41_000, 1), (14_000..15_000, 0)] {
            let failure =
                |called| Request { member: 1, kind: "put", called, returned: called + 1, is_ok: false };
            let mut record = Record::default();
            record.requests.extend((0..30).map(|second| (failure(second * 1000), String::new())));
            record.periods.push(Period { from: 0, to: 30_000, members: vec![1, 2] });
            record.stalls.push(stall);
            record.check();
            assert_eq!(record.violations.len(), violations);
        }
    }
}
