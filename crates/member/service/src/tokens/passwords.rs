//! Checks passwords, and remembers those that were right, so that a repeated login needs no hash.
//!
//! The cache has a digest of each password under a random key of this process. A digest is found by the stored hash, so it
//! no longer matches after the password is changed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use rand::RngExt;

/// Interval in which all passwords are forgotten.
const FORGET_INTERVAL: Duration = Duration::from_secs(300);
/// Further passwords are not remembered.
const DIGESTS_MAX: usize = 4096;
/// Logins without a hash in a second. Each leaves a token on every member, also on those of Go etcd.
const CHEAP_LOGINS_MAX: u32 = 300;

pub struct Passwords {
    key: hmac::Key,
    state: Mutex<State>,
}

struct State {
    digests: HashMap<String, hmac::Tag>,
    second_start: Instant,
    /// Logins without a hash since `second_start`.
    cheap_logins: u32,
}

impl Passwords {
    pub fn new() -> Passwords {
        let state = State { digests: HashMap::new(), second_start: Instant::now(), cheap_logins: 0 };
        Passwords {
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::rng().random::<[u8; 32]>()),
            state: state.into(),
        }
    }

    /// Returns whether `password` has the bcrypt hash `stored`. Blocks for a whole hash, unless it is remembered.
    ///
    /// The caller must hold its slot for hashing until this call returns. Otherwise an attacker could cancel each guess as
    /// soon as it misses the cache, and would never wait for a hash.
    pub fn verify(&self, password: &str, stored: &str) -> bool {
        if self.recall(password, stored, Instant::now()) {
            return true;
        }

        let is_right = bcrypt::verify(password, stored).unwrap_or(false);
        let mut state = self.state.lock();
        if is_right && state.digests.len() < DIGESTS_MAX {
            state
                .digests
                .insert(stored.to_owned(), hmac::sign(&self.key, [stored, password].concat().as_bytes()));
        }
        is_right
    }

    fn recall(&self, password: &str, stored: &str, now: Instant) -> bool {
        let Some(digest) = self.state.lock().digests.get(stored).copied() else { return false };
        // The comparison takes constant time.
        if hmac::verify(&self.key, [stored, password].concat().as_bytes(), digest.as_ref()).is_err() {
            return false;
        }

        let mut state = self.state.lock();
        if now.saturating_duration_since(state.second_start) >= Duration::from_secs(1) {
            state.second_start = now;
            state.cheap_logins = 0;
        }
        state.cheap_logins += 1;
        state.cheap_logins <= CHEAP_LOGINS_MAX
    }

    /// Forgets all passwords at intervals. Never returns.
    pub async fn run(&self) {
        loop {
            tokio::time::sleep(FORGET_INTERVAL).await;
            self.state.lock().digests.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_for_the_same_hash_is_recalled() {
        let (passwords, now) = (Passwords::new(), Instant::now());
        let [stored, changed] = ["right", "new"].map(|password| bcrypt::hash(password, 4).unwrap());
        assert!(!passwords.verify("wrong", &stored) && !passwords.recall("wrong", &stored, now));
        assert!(!passwords.recall("right", &stored, now));
        assert!(passwords.verify("right", &stored) && passwords.recall("right", &stored, now));
        assert!(!passwords.verify("wrong", &stored) && !passwords.verify("right", &changed));
        assert!(passwords.recall("right", &stored, now), "a guesser must not make the member forget");
    }

    #[test]
    fn cheap_logins_are_limited_in_each_second() {
        let (passwords, stored) = (Passwords::new(), bcrypt::hash("right", 4).unwrap());
        assert!(passwords.verify("right", &stored));
        for second in 1..3 {
            let now = Instant::now() + Duration::from_secs(second);
            let cheap = (0..1000).filter(|_| passwords.recall("right", &stored, now)).count();
            assert_eq!(cheap, CHEAP_LOGINS_MAX as usize);
        }
        assert!(passwords.verify("right", &stored));
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_bounded_and_ends() {
        let (passwords, stored) = (Passwords::new(), bcrypt::hash("right", 4).unwrap());
        let digest = hmac::sign(&passwords.key, b"");
        passwords.state.lock().digests.extend((0..DIGESTS_MAX).map(|n| (n.to_string(), digest)));
        assert!(passwords.verify("right", &stored) && !passwords.recall("right", &stored, Instant::now()));

        let _ = tokio::time::timeout(FORGET_INTERVAL + Duration::from_secs(1), passwords.run()).await;
        assert!(passwords.state.lock().digests.is_empty());
    }
}
