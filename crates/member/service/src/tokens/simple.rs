//! Simple tokens: random strings that each member stores in memory. Each use extends the lifetime of a token.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

use engine::published_state::AppliedState;
use parking_lot::Mutex;
use rand::RngExt;

use super::AuthInfo;

/// Length of the random part of a token.
const PREFIX_LETTERS: usize = 16;
/// Time within which the entry that created a token must be applied here.
const APPLY_TIMEOUT: Duration = Duration::from_secs(7);
/// Number of stored tokens that are checked for their expiry when one is added. More are checked than added, so expired
/// tokens cannot pile up.
const CHECKS_PER_GRANT: usize = 3;

/// Longer lifetimes are shortened to this, so that the expiry time does not overflow `Instant`.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

struct Token {
    user: String,
    expires: Instant,
}

#[derive(Default)]
struct Table {
    /// Tokens, keyed by their random part. The suffix differs between versions of etcd, and is not secret.
    tokens: HashMap<String, Token>,
    by_user: HashMap<String, BTreeSet<String>>,
    /// The order in which tokens are checked for their expiry.
    rotation: VecDeque<String>,
}

impl Table {
    /// Checks the next `count` tokens, and removes those that have expired.
    fn remove_expired(&mut self, count: usize, now: Instant) {
        for _ in 0..count {
            let Some(prefix) = self.rotation.pop_front() else { return };
            if self.tokens.get(&prefix).is_some_and(|token| token.expires > now) {
                self.rotation.push_back(prefix);
            } else if let Some(token) = self.tokens.remove(&prefix)
                && let Some(prefixes) = self.by_user.get_mut(&token.user)
            {
                prefixes.remove(&prefix);
            }
        }
    }
}

/// The table of simple tokens.
pub struct Simple {
    table: Mutex<Table>,
    ttl: Duration,
}

impl Simple {
    /// Creates an empty table for tokens that expire `ttl` after their last use.
    pub fn new(ttl: Duration) -> Simple {
        Simple { table: Mutex::default(), ttl: ttl.min(TTL_MAX) }
    }

    /// Adds the token of an authenticated user.
    pub fn grant(&self, user: &str, token: &str) {
        // A member that issues JWTs proposes an empty random part, which anyone could present.
        let Some((prefix, _)) = token.split_once('.').filter(|(prefix, _)| !prefix.is_empty()) else {
            return;
        };

        let now = Instant::now();
        let mut table = self.table.lock();
        table.remove_expired(CHECKS_PER_GRANT, now);
        table.rotation.push_back(prefix.to_owned());
        table.by_user.entry(user.to_owned()).or_default().insert(prefix.to_owned());
        table.tokens.insert(prefix.to_owned(), Token { user: user.to_owned(), expires: now + self.ttl });
    }

    /// Returns whether at least `count` tokens are stored. If so, it removes some that have expired, for the next call.
    pub fn has_at_least(&self, count: usize) -> bool {
        let mut table = self.table.lock();
        let has_count = table.tokens.len() >= count;
        if has_count {
            table.remove_expired(count / 16, Instant::now());
        }
        has_count
    }

    /// Removes all tokens of a user.
    pub fn forget_user(&self, user: &str) {
        let mut table = self.table.lock();
        for prefix in table.by_user.remove(user).unwrap_or_default() {
            table.tokens.remove(&prefix);
        }
    }

    /// Removes all tokens.
    pub fn forget_all(&self) {
        *self.table.lock() = Table::default();
    }

    /// Returns the user whom a token authenticates. Waits until the entry that created the token is applied here. The
    /// suffix of the token is the index before that entry; in etcd 3.5.1, it is the index of the entry itself.
    ///
    /// A restore resets the log index, so the index of an older token may never be reached. The wait therefore also ends if
    /// `caught_up` confirms that all committed entries are applied.
    pub async fn resolve(
        &self,
        token: &str,
        applied: &AppliedState,
        caught_up: impl Future<Output = bool>,
        auth_revision: impl Fn() -> u64 + Send,
    ) -> Option<AuthInfo> {
        let (prefix, suffix) = token.split_once('.')?;
        let index: u64 = suffix.parse().ok()?;

        let created = async {
            applied.wait_for_index(index).await;
            if !self.table.lock().tokens.contains_key(prefix) {
                applied.wait_for_index(index.saturating_add(1)).await;
            }
        };
        tokio::select! {
            biased;
            created = tokio::time::timeout(APPLY_TIMEOUT, created) => created.ok()?,
            true = caught_up => {}
        }

        // Read only now, because the applied entries may have changed the auth revision.
        let revision = auth_revision();
        let mut table = self.table.lock();
        let now = Instant::now();
        let found = table.tokens.get_mut(prefix).filter(|t| t.expires > now)?;
        found.expires = now + self.ttl;
        Some(AuthInfo { user: found.user.clone(), revision })
    }
}

/// Returns the random part of a new token.
pub fn prefix() -> String {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut rng = rand::rng();
    (0..PREFIX_LETTERS).map(|_| char::from(LETTERS[rng.random_range(0..LETTERS.len())])).collect()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn token_is_resolved_once_its_entry_is_applied() {
        let (tokens, applied) = (Simple::new(Duration::from_secs(60)), AppliedState::new(12));
        let mut early = Box::pin(tokens.resolve("abc.12", &applied, pending(), || 1));
        assert!((&mut early).now_or_never().is_none(), "entry 13 may create the token");
        tokens.grant("alice", "abc.12");
        applied.publish(13, 1);
        assert_eq!(early.await.unwrap().user, "alice");

        let resolve =
            |token| tokens.resolve(token, &applied, pending(), || 1).now_or_never().expect("no wait");
        assert!(resolve("abc.13").is_some(), "the form of etcd 3.5.1");
        assert!(resolve("xyz.12").is_none());
    }

    #[test]
    fn expired_tokens_do_not_pile_up() {
        let tokens = Simple::new(Duration::ZERO);
        (0..1000).for_each(|n| tokens.grant("alice", &format!("t{n}.1")));
        let table = tokens.table.lock();
        assert_eq!([table.tokens.len(), table.by_user["alice"].len(), table.rotation.len()], [1; 3]);
    }

    #[test]
    fn many_tokens_stop_counting_once_they_have_expired() {
        let tokens = Simple::new(Duration::from_secs(3600));
        (0..64).for_each(|n| tokens.grant("alice", &format!("t{n}.1")));
        assert_eq!([64, 64, 65].map(|count| tokens.has_at_least(count)), [true, true, false]);
        tokens.table.lock().tokens.values_mut().for_each(|token| token.expires = Instant::now());
        assert_eq!([64, 64].map(|count| tokens.has_at_least(count)), [true, false]);
    }

    #[tokio::test]
    async fn token_without_a_random_part_is_not_valid() {
        let (tokens, applied) = (Simple::new(Duration::from_secs(60)), AppliedState::new(13));
        tokens.grant("root", ".12");
        assert!(tokens.resolve(".12", &applied, pending(), || 1).await.is_none());
    }

    #[tokio::test]
    async fn token_from_before_a_restore_is_refused_once_the_member_has_caught_up() {
        let (tokens, applied) = (Simple::new(Duration::from_secs(60)), AppliedState::new(5));
        let resolve =
            |is_current| tokens.resolve("abc.900", &applied, ready(is_current), || 1).now_or_never();
        assert!(resolve(true).expect("no wait").is_none());
        assert!(resolve(false).is_none(), "the entry may still come");
    }
}
