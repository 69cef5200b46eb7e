//! Slows down the guessing of passwords.
//!
//! Attempts count for a name from one address, so that a visitor locks out neither a user elsewhere nor other names.
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

const FAILURES_MAX: usize = 5;
const PERIOD: Duration = Duration::from_secs(60);
/// Older attempts are forgotten, because refusing all logins would lock everybody out.
const ATTEMPTS_MAX: usize = 10_000;

/// Who tries to log in.
#[derive(Clone, PartialEq, Eq)]
pub struct Claim {
    network: IpAddr,
    name: String,
}

impl Claim {
    pub fn new(address: IpAddr, name: &str) -> Claim {
        Claim { network: network(address), name: name.to_owned() }
    }
}

/// Returns what stands for one machine, which may have 64 bits of an IPv6 address for itself.
pub fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// The recent attempts that have failed or still run, oldest first.
#[derive(Default)]
pub struct Attempts(VecDeque<(Instant, Claim)>);

impl Attempts {
    /// Counts an attempt before its outcome is known, so that parallel ones gain nothing. Returns whether it may go on.
    pub fn begin(&mut self, claim: &Claim, now: Instant) -> bool {
        self.0.retain(|(time, _)| now.duration_since(*time) < PERIOD);
        if self.0.iter().filter(|(_, other)| other == claim).count() >= FAILURES_MAX {
            return false;
        }
        if self.0.len() == ATTEMPTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((now, claim.clone()));
        true
    }

    /// Takes back one attempt that was no wrong guess.
    pub fn excuse(&mut self, claim: &Claim) {
        if let Some(at) = self.0.iter().rposition(|(_, other)| other == claim) {
            self.0.remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_hold_back_only_their_name_and_network_for_a_minute() {
        let claim = |address: &str, name: &str| Claim::new(address.parse().unwrap(), name);
        let (mut attempts, start) = (Attempts::default(), Instant::now());
        for _ in 0..2 * FAILURES_MAX {
            assert!(attempts.begin(&claim("2001:db8::1", "ann"), start));
            attempts.excuse(&claim("2001:db8::1", "ann"));
        }
        for _ in 0..FAILURES_MAX {
            assert!(attempts.begin(&claim("2001:db8::1", "ann"), start));
        }

        assert!(!attempts.begin(&claim("2001:db8::2", "ann"), start + PERIOD / 2));
        assert!(attempts.begin(&claim("2001:db8::1", "bob"), start + PERIOD / 2));
        assert!(attempts.begin(&claim("2001:db8:1::1", "ann"), start + PERIOD / 2));
        assert!(attempts.begin(&claim("2001:db8::1", "ann"), start + PERIOD));
    }
}
