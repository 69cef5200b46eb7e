//! Checks that a lock has one holder at a time, and that answers about leases are true.
//!
//! A lock is a key that a client creates with its lease if the key is absent. Only the end of the lease frees it.

/// The history of one lease.
#[derive(Clone, Debug)]
pub struct Lease {
    /// The id, for messages.
    pub id: i64,
    /// The time for which a grant or a renewal is valid. The caller subtracts what clocks may gain in that time.
    pub ttl: u64,
    /// The grant and all later calls, in any order.
    pub calls: Vec<Call>,
}

/// A call that concerns a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// Time of the call.
    pub called: u64,
    /// Time of the response, or at which the client gave up.
    pub returned: u64,
    /// The operation and its result.
    pub op: Op,
}

/// An operation with its result. Failed calls without a variant need not be recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op {
    /// The lease was granted.
    Granted,
    /// The key of a lock was created with this lease.
    Acquired {
        /// The number of the lock.
        lock: usize,
        /// The revision of the creation, which orders the holders.
        revision: i64,
    },
    /// A keep-alive succeeded.
    Renewed,
    /// A keep-alive failed or had no response. It may have taken effect.
    MaybeRenewed,
    /// A revocation succeeded.
    Revoked,
    /// A revocation failed or had no response. It may take effect at any later time.
    MaybeRevoked,
    /// The lease was reported as ended: a keep-alive returned TTL 0, or a request got "lease not found".
    NotFound,
    /// A linearizable read returned a key of this lease.
    Seen,
}

impl Lease {
    pub(crate) fn calls_of(&self, ops: &'static [Op]) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| ops.contains(&call.op))
    }

    /// Returns each acquisition with its lock and revision.
    fn acquisitions(&self) -> impl Iterator<Item = (usize, i64, &Call)> {
        self.calls.iter().filter_map(|call| match call.op {
            Op::Acquired { lock, revision } => Some((lock, revision, call)),
            _ => None,
        })
    }

    /// Checks the history against `end`, a call that shows that the lease had ended when it returned.
    fn check_end(&self, end: &Call) -> Result<(), String> {
        if let Some(late) = self.calls_of(&[Op::Renewed, Op::Seen]).find(|call| call.called > end.returned) {
            return Err(format!("lease {:x} was alive in {late:?} after {end:?}", self.id));
        }
        if self.calls_of(&[Op::Revoked, Op::MaybeRevoked]).any(|call| call.called <= end.returned) {
            return Ok(());
        }
        // The server starts the TTL at some time after the call.
        match self.calls_of(&[Op::Granted, Op::Renewed]).find(|call| call.called + self.ttl > end.returned) {
            Some(promise) => Err(format!(
                "lease {:x} had ended in {end:?}, within the TTL of {} that {promise:?} confirmed",
                self.id, self.ttl
            )),
            None => Ok(()),
        }
    }
}

/// Checks that no lease is renewed after it has ended, and that none ends within a confirmed TTL unless it is revoked.
/// A lease has ended once it is revoked, is not found, or another lease has acquired its lock.
pub fn check(leases: &[Lease]) -> Result<(), String> {
    let mut holders = Vec::new();
    for lease in leases {
        holders.extend(lease.acquisitions().map(|(lock, revision, call)| (lock, revision, call, lease)));
    }
    holders.sort_by_key(|(lock, revision, ..)| (*lock, *revision));
    for (at, (lock, _, _, lease)) in holders.iter().enumerate() {
        let successors = holders[at + 1..].iter().take_while(|(other, ..)| other == lock);
        if let Some((_, _, end, next)) = successors.min_by_key(|(_, _, call, _)| call.returned) {
            lease.check_end(end).map_err(|error| {
                format!("lock {lock} had two holders, {:x} and {:x}: {error}", lease.id, next.id)
            })?;
        }
    }
    for lease in leases {
        lease.calls_of(&[Op::Revoked, Op::NotFound]).try_for_each(|end| lease.check_end(end))?;
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::Op::*;
    use super::*;

    /// Returns a lease with a TTL of 100 that was granted at time 0. Each call takes 5.
    pub(crate) fn lease(calls: &[(u64, Op)]) -> Lease {
        let calls = [(0, Granted)].iter().chain(calls);
        let calls = calls.map(|&(called, op)| Call { called, returned: called + 5, op });
        Lease { id: 1, ttl: 100, calls: calls.collect() }
    }

    /// Checks a holder of lock 0 that makes `calls`, and another lease that acquires `lock` at the time `at`.
    fn contend(calls: &[(u64, Op)], lock: usize, at: u64) -> Result<(), String> {
        let holder = lease(&[&[(10, Acquired { lock: 0, revision: 2 })], calls].concat());
        check(&[lease(&[(at, Acquired { lock, revision: 4 })]), holder])
    }

    #[test]
    fn lock_passes_on_only_after_expiry_or_revocation() {
        assert_eq!(contend(&[(50, MaybeRenewed)], 0, 100), Ok(()));
        assert_eq!(contend(&[(20, MaybeRevoked)], 0, 50), Ok(()));
        assert_eq!(contend(&[], 1, 50), Ok(()));
        assert!(contend(&[(60, Revoked)], 0, 50).is_err());
        assert!(contend(&[(50, Renewed)], 0, 120).is_err());
    }

    #[test]
    fn renewal_after_the_end_is_a_violation() {
        assert!(contend(&[(20, MaybeRevoked), (60, Renewed)], 0, 50).unwrap_err().contains("two holders"));
        assert!(check(&[lease(&[(20, Revoked), (26, Renewed)])]).is_err());
        assert_eq!(check(&[lease(&[(20, Revoked), (25, Renewed)])]), Ok(()));
    }

    #[test]
    fn valid_lease_that_is_not_found_is_a_violation() {
        assert!(check(&[lease(&[(20, NotFound)])]).is_err());
        assert!(check(&[lease(&[(200, NotFound), (210, Seen)])]).is_err());
        assert_eq!(check(&[lease(&[(200, NotFound)])]), Ok(()));
    }
}
