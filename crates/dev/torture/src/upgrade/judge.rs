//! What clients and the other members may notice of an upgrade.
use std::ops::Range;

use history::liveness::Request;
use history::locks::{Lease, Op};

use crate::record::Record;

/// Longest time without a successful write. It allows for an election with one split vote.
const OUTAGE_MS_MAX: u64 = 5000;
/// Longest wait of a request while a leader is in place. This is the election timeout.
const WAIT_MS_MAX: u64 = 1000;
/// The most connections that a member may open in one step. One for each of its renewals would be 400 or more.
const CONNECTIONS_MAX: u64 = 250;

/// The switch of one member, and the pause after it.
pub struct Step {
    pub member: usize,
    pub is_upgrade: bool,
    pub is_leader: bool,
    /// From the stop until the member is healthy.
    pub restart_ms: Range<u64>,
    pub end_ms: u64,
    /// The most connections that one member of this build has opened.
    pub connections: u64,
}

impl Step {
    pub fn describe(&self, record: &Record) -> String {
        format!(
            "{}: no write for {} ms, longest wait {} ms, {} connections",
            self.name(),
            self.outage_ms(record),
            self.wait_ms(record),
            self.connections
        )
    }

    pub fn violations(&self, record: &Record) -> Vec<String> {
        let failed = self.undisturbed(record).filter(|request| !request.is_ok).count() as u64;
        let figures = [
            (self.outage_ms(record), OUTAGE_MS_MAX, "ms without a write"),
            (self.wait_ms(record), WAIT_MS_MAX, "ms for a request to another member"),
            (failed, 0, "failed requests to other members"),
            (self.connections, CONNECTIONS_MAX, "new connections from one member"),
        ];
        let exceeded = figures.into_iter().filter(|(value, limit, _)| value > limit);
        exceeded
            .map(|(value, limit, what)| format!("{}: {value} {what} (limit: {limit})", self.name()))
            .collect()
    }

    fn name(&self) -> String {
        let action = if self.is_upgrade { "upgrade" } else { "rollback" };
        let role = if self.is_leader { "leader" } else { "follower" };
        format!("{action} of the {role} m{}", self.member + 1)
    }

    /// Returns the requests to the members that keep running. A leader may drop requests while it hands over.
    fn undisturbed<'a>(&self, record: &'a Record) -> impl Iterator<Item = &'a Request> {
        let from_ms = if self.is_leader { self.restart_ms.end } else { self.restart_ms.start };
        let is_to_other =
            |request: &&Request| ![crate::meter::ALL, self.member as u64 + 1].contains(&request.member);
        let requests = record.requests.iter().map(|(request, _)| request);
        requests.filter(is_to_other).filter(move |request| (from_ms..self.end_ms).contains(&request.called))
    }

    fn wait_ms(&self, record: &Record) -> u64 {
        let waits =
            self.undisturbed(record).map(|request| running_ms(record, request.called..request.returned));
        waits.max().unwrap_or(0)
    }

    fn outage_ms(&self, record: &Record) -> u64 {
        let during = self.restart_ms.start..self.end_ms;
        let writes = record.requests.iter().filter(|(request, _)| request.kind == "put" && request.is_ok);
        let mut times = vec![during.start, during.end];
        times.extend(writes.map(|(request, _)| request.returned).filter(|time| during.contains(time)));
        times.sort_unstable();
        times.windows(2).map(|pair| running_ms(record, pair[0]..pair[1])).max().unwrap_or(0)
    }
}

/// Reports the leases that have expired, or that a client would have given up after a TTL without a response.
pub fn lost_leases(record: &Record) -> Option<String> {
    let end_ms = record.requests.iter().map(|(request, _)| request.called).max();
    let is_lost = |lease: &&Lease| {
        let has_expired = lease.calls.iter().any(|call| call.op == Op::NotFound);
        let mut times = Vec::from_iter(lease.calls.iter().map(|call| call.returned));
        times.extend(end_ms.filter(|end_ms| times.last().is_some_and(|last| last < end_ms)));
        has_expired || times.windows(2).any(|pair| running_ms(record, pair[0]..pair[1]) > lease.ttl)
    };
    let lost = Vec::from_iter(record.leases.values().filter(is_lost));
    let first = lost.first()?;
    Some(format!(
        "{} renewed leases have expired or got no response within their TTL, such as {:x}",
        lost.len(),
        first.id
    ))
}

/// Returns the length of a period without the stalls of the machine.
fn running_ms(record: &Record, period: Range<u64>) -> u64 {
    let overlap =
        |stall: &Range<u64>| stall.end.min(period.end).saturating_sub(stall.start.max(period.start));
    period.end - period.start - record.stalls.iter().map(overlap).sum::<u64>()
}

#[cfg(test)]
mod tests {
    use history::locks::Call;

    use super::*;

    const STEP: Step = Step {
        member: 0,
        is_upgrade: true,
        is_leader: false,
        restart_ms: 0..1000,
        end_ms: 4000,
        connections: 9,
    };

    #[test]
    fn slow_write_is_a_violation_unless_a_restart_or_a_stall_explains_it() {
        let mut record = Record::default();
        let slow = Request { member: 2, kind: "put", called: 500, returned: 2000, is_ok: true };
        record.requests.push((slow, String::new()));
        assert_eq!(STEP.violations(&record).len(), 1);
        assert!(Step { member: 1, ..STEP }.violations(&record).is_empty());
        assert!(Step { is_leader: true, ..STEP }.violations(&record).is_empty());

        record.stalls.push(1000..3000);
        assert!(STEP.violations(&record).is_empty());
    }

    #[test]
    fn outage_and_flood_are_violations() {
        for step in [Step { end_ms: 6000, ..STEP }, Step { connections: 400, ..STEP }] {
            assert_eq!(step.violations(&Record::default()).len(), 1);
        }
    }

    #[test]
    fn lease_is_lost_if_it_expires_or_its_renewal_is_late() {
        for (returned, op, is_lost) in
            [(50, Op::Renewed, false), (150, Op::Renewed, true), (50, Op::NotFound, true)]
        {
            let calls =
                vec![Call { called: 0, returned: 1, op: Op::Granted }, Call { called: 30, returned, op }];
            let mut record = Record::default();
            record.leases.insert(1, Lease { id: 1, ttl: 100, calls });
            assert_eq!(lost_leases(&record).is_some(), is_lost);
        }
    }
}
