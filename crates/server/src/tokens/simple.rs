//! Simple tokens: random strings that each member stores in memory. Each use extends the lifetime of a token.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::Rng;

use super::AuthInfo;
use crate::applied::AppliedState;

/// Length of the random part of a token.
const PREFIX_LETTERS: usize = 16;
/// Time within which the entry that created a token must be applied here.
const APPLY_TIMEOUT: Duration = Duration::from_secs(7);

/// Longer lifetimes are shortened to this, so that the expiry time does not overflow `Instant`.
const TTL_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

struct Token {
    user: String,
    expires: Instant,
}

/// The table of simple tokens.
pub struct Simple {
    table: Mutex<HashMap<String, Token>>,
    ttl: Duration,
}

impl Simple {
    /// Creates an empty table for tokens that expire `ttl` after their last use.
    pub fn new(ttl: Duration) -> Simple {
        Simple { table: Mutex::default(), ttl: ttl.min(TTL_MAX) }
    }

    /// Adds the token of an authenticated user.
    pub fn grant(&self, user: &str, token: &str) {
        if token.is_empty() {
            return;
        }
        let now = Instant::now();
        let mut table = self.table.lock();
        table.retain(|_, t| t.expires > now);
        table.insert(token.to_owned(), Token { user: user.to_owned(), expires: now + self.ttl });
    }

    /// Removes all tokens of a user.
    pub fn forget_user(&self, user: &str) {
        self.table.lock().retain(|_, t| t.user != user);
    }

    /// Removes all tokens.
    pub fn forget_all(&self) {
        self.table.lock().clear();
    }

    /// Returns the user whom a token authenticates. The suffix of the token is the index of the entry that created it;
    /// waits until this entry is applied here.
    pub async fn resolve(
        &self,
        token: &str,
        applied: &AppliedState,
        auth_revision: impl Fn() -> u64 + Send,
    ) -> Option<AuthInfo> {
        let index: u64 = token.split_once('.')?.1.parse().ok()?;
        tokio::time::timeout(APPLY_TIMEOUT, applied.wait_for_index(index)).await.ok()?;
        // Read only now, because the applied entries may have changed the auth revision.
        let revision = auth_revision();
        let mut table = self.table.lock();
        let now = Instant::now();
        let found = table.get_mut(token).filter(|t| t.expires > now)?;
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
