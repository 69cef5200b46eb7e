//! Slows down the guessing of passwords.
//!
//! [`Attempts`] count for a name from one address, so that a visitor locks out neither a user elsewhere nor other names. An
//! address is unknown behind a proxy, so the attempts for a name also wait in [`LoginQueues`], wherever they come from.
use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, OwnedMutexGuard};

const FAILURES_MAX: usize = 5;
const PERIOD: Duration = Duration::from_secs(60);
/// Older attempts are forgotten, because refusing all logins would lock everybody out.
const ATTEMPTS_MAX: usize = 10_000;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// Attempts for one name that wait in its queue. The last one must be checked before a proxy gives up, which is after
/// a minute.
const WAITING_MAX: usize = 16;
/// Attempts that wait for any name. Each of them holds a connection.
const ALL_WAITING_MAX: usize = 64;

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

/// Returns the address that identifies a machine. For IPv6, that is the /64 network, which one machine may own.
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

/// For each name, the earliest time of the next attempt. Attempts wait for the lock in their order.
#[derive(Default)]
pub struct LoginQueues(HashMap<String, Arc<Mutex<tokio::time::Instant>>>);

/// The right to check one password. The check counts as a failure, also if its visitor leaves, unless it is excused.
pub struct LoginPermit(OwnedMutexGuard<tokio::time::Instant>);

impl LoginQueues {
    /// Returns a future that waits for a permit, or `None` if too many attempts wait already.
    pub fn queue(&mut self, name: &str) -> Option<impl Future<Output = LoginPermit> + use<>> {
        let now = tokio::time::Instant::now();
        self.0.retain(|_, next| Arc::strong_count(next) > 1 || next.try_lock().is_ok_and(|next| *next > now));
        let all_waiting: usize = self.0.values().map(|next| Arc::strong_count(next) - 1).sum();
        if all_waiting >= ALL_WAITING_MAX && self.0.contains_key(name) {
            return None;
        }
        let next = Arc::clone(self.0.entry(name.to_owned()).or_insert_with(|| Arc::new(Mutex::new(now))));
        (Arc::strong_count(&next) <= WAITING_MAX + 1).then_some(async move {
            let mut next = next.lock_owned().await;
            tokio::time::sleep_until(*next).await;
            *next = tokio::time::Instant::now() + PAUSE_AFTER_FAILURE;
            LoginPermit(next)
        })
    }
}

impl LoginPermit {
    /// Lets the next attempt follow at once, because this one was no wrong guess.
    pub fn excuse(mut self) {
        *self.0 = tokio::time::Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_failure_delays_the_next_attempt_for_its_name() {
        let (mut queues, start) = (LoginQueues::default(), tokio::time::Instant::now());
        queues.queue("ann").unwrap().await.excuse();
        drop(queues.queue("ann").unwrap().await);
        drop(queues.queue("bob").unwrap().await);
        assert_eq!(start.elapsed(), Duration::ZERO);

        let waiting = Vec::from_iter(std::iter::from_fn(|| queues.queue("ann")));
        assert_eq!(waiting.len(), WAITING_MAX);
        for turn in waiting {
            drop(turn.await);
        }
        assert_eq!(start.elapsed(), PAUSE_AFTER_FAILURE * WAITING_MAX as u32);
    }

    #[tokio::test]
    async fn guesses_for_many_names_leave_room_for_a_login_that_need_not_wait() {
        let mut queues = LoginQueues::default();
        let waiting = Vec::from_iter((0..1000).filter_map(|n| queues.queue(&(n % 32).to_string())));
        assert_eq!(waiting.len(), ALL_WAITING_MAX);
        assert!(queues.queue("ann").is_some());
    }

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
