//! Checks that requests succeed and expired leases end while a healthy majority is connected.

use std::collections::BTreeMap;

use crate::locks::{Lease, Op};

/// A time in which a majority was healthy and connected, whatever happened to the other members. Periods may overlap.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Period {
    /// The start.
    pub from: u64,
    /// The end.
    pub to: u64,
    /// The members of that majority.
    pub members: Vec<u64>,
}

/// A request of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request {
    /// The member that the client asked.
    pub member: u64,
    /// For example "read" or "write". Each kind is judged by itself, so that reads do not hide failing writes.
    pub kind: &'static str,
    /// Time of the call.
    pub called: u64,
    /// Time of the response, or at which the client gave up.
    pub returned: u64,
    /// False after an error or a timeout.
    pub is_ok: bool,
}

/// Fewer failures in a row may have separate causes, such as one election each.
const FAILURES_MIN: usize = 3;

/// Checks that no member of a healthy majority fails all requests of one kind for longer than `grace`.
pub fn check_requests(periods: &[Period], grace: u64, requests: &[Request]) -> Result<(), String> {
    let mut requests = requests.to_vec();
    requests.sort_by_key(|request| request.called);
    for period in periods {
        let mut failing = BTreeMap::new();
        for &Request { member, kind, called, returned, is_ok } in &requests {
            if is_ok {
                failing.remove(&(member, kind));
            } else if period.from <= called && returned <= period.to && period.members.contains(&member) {
                let (since, count) = failing.entry((member, kind)).or_insert((called, 0));
                *count += 1;
                if *count >= FAILURES_MIN && called > *since + grace {
                    return Err(format!(
                        "member {member} failed all {count} {kind} requests from {since} to {returned}, \
                         although a majority was healthy in {period:?}"
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that no lease is seen after its TTL and `grace` have passed within one period without a keep-alive.
///
/// Each new leader starts all TTLs again, so `grace` must cover the elections that the period may contain.
pub fn check_leases(periods: &[Period], grace: u64, leases: &[Lease]) -> Result<(), String> {
    for lease in leases {
        for seen in lease.calls_of(&[Op::Seen]) {
            let renewals = lease.calls_of(&[Op::Granted, Op::Renewed, Op::MaybeRenewed]);
            let renewals = renewals.filter(|call| call.called <= seen.returned);
            let Some(renewed) = renewals.map(|call| call.returned).max() else { continue };
            let is_overdue =
                |period: &&Period| renewed.max(period.from) + lease.ttl + grace < seen.called.min(period.to);
            if let Some(period) = periods.iter().find(is_overdue) {
                return Err(format!(
                    "lease {:x} with a TTL of {} was last renewed at {renewed} and still existed at {}, \
                     although a majority was healthy in {period:?}",
                    lease.id, lease.ttl, seen.called
                ));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locks::tests::lease;

    fn period(from: u64, to: u64) -> [Period; 1] {
        [Period { from, to, members: vec![1, 2] }]
    }

    #[test]
    fn only_lasting_failure_of_a_healthy_member_is_a_violation() {
        let passes = |member, to, succeeding| {
            let request = |kind, called, is_ok| Request { member, kind, called, returned: called + 5, is_ok };
            let mut requests = [10, 40, 70].map(|at| request("write", at, false)).to_vec();
            requests.push(request(succeeding, 50, true));
            check_requests(&period(0, to), 50, &requests).is_ok()
        };
        assert!(!passes(1, 100, "read"));
        assert!(passes(1, 100, "write"));
        assert!(passes(3, 100, "read"));
        assert!(passes(1, 72, "read"));
    }

    #[test]
    fn lease_must_end_once_a_majority_had_the_time() {
        let passes = |from, to, calls| check_leases(&period(from, to), 50, &[lease(calls)]).is_ok();
        assert!(!passes(0, 300, &[(200, Op::Seen)]));
        assert!(passes(100, 300, &[(200, Op::Seen)]));
        assert!(passes(0, 100, &[(200, Op::Seen)]));
        assert!(passes(0, 300, &[(90, Op::MaybeRenewed), (200, Op::Seen)]));
    }
}
