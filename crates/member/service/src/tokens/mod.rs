//! Auth tokens: issued by `Authenticate`, and sent by clients with each request.

mod jwt;
mod passwords;
mod simple;

use std::time::{Duration, SystemTime};

use engine::AuthInfo;
use engine::grpc_status::{self, Status};
use engine::published_state::AppliedState;
use logging as log;
use settings::{Config, auth_token};
use sha2::{Digest, Sha256};
use store::TokenChange;

pub(crate) use passwords::Passwords;

/// Length of a token's fingerprint in log lines, in hex digits.
const FINGERPRINT_DIGITS: usize = 12;

/// From this number of simple tokens on, only the cost of a hash limits further ones. They take about 15 MB.
const CHEAP_TOKENS_MAX: usize = 50_000;

/// The type of tokens that `--auth-token` configures.
pub enum Tokens {
    /// No tokens are issued or accepted.
    None,
    /// Random strings, stored by every member.
    Simple(simple::Simple),
    /// Signed claims, which are not stored.
    Jwt(Box<jwt::Jwt>),
}

impl Tokens {
    /// Reads `--auth-token` and the key files it names.
    ///
    /// # Errors
    /// The options are invalid or a key file cannot be used. The text is for the operator.
    pub fn new(config: &Config) -> Result<Tokens, String> {
        Tokens::read(config)
            .inspect_err(|reason| log::warning!("failed to create token provider", "error" = reason))
    }

    fn read(config: &Config) -> Result<Tokens, String> {
        let (kind, options) = auth_token::split(&config.auth_token)?;
        match kind {
            "" => Ok(Tokens::None),
            "simple" => Ok(Tokens::Simple(simple::Simple::new(Duration::from_secs(config.auth_token_ttl_s)))),
            _ => Ok(Tokens::Jwt(Box::new(jwt::Jwt::new(&options)?))),
        }
    }

    /// Returns the random part of a new simple token, which is replicated with the `Authenticate` request. Empty for
    /// other types.
    pub fn prefix(&self) -> String {
        if matches!(self, Tokens::Simple(_)) { simple::prefix() } else { String::new() }
    }

    /// Returns whether so many tokens are stored that logins must not be cheap.
    pub fn are_many(&self) -> bool {
        matches!(self, Tokens::Simple(simple) if simple.has_at_least(CHEAP_TOKENS_MAX))
    }

    /// Whether tokens are signed. Signing is slow and should not run on an event loop.
    pub fn signs(&self) -> bool {
        matches!(self, Tokens::Jwt(_))
    }

    /// Returns the token of an authenticated user. `revision` is the auth revision at which the password was checked,
    /// and `simple_token` is the token that the applied entry has created. Signing is slow, see [`Tokens::signs`].
    pub fn issue(&self, user: &str, revision: u64, simple_token: String) -> Result<String, Status> {
        match self {
            Tokens::None => Err(grpc_status::AUTH_FAILED),
            Tokens::Simple(_) => Ok(simple_token),
            Tokens::Jwt(jwt) => jwt.sign(user, revision, SystemTime::now()),
        }
    }

    /// Adds or removes simple tokens as an applied entry requires.
    pub fn observe(&self, change: &TokenChange) {
        let Tokens::Simple(simple) = self else { return };
        match change {
            TokenChange::Granted { user, token } => simple.grant(user, token),
            TokenChange::UserInvalidated { user } => simple.forget_user(user),
            TokenChange::AllInvalidated => simple.forget_all(),
        }
    }

    /// Returns the user whom a token authenticates, or `None` if it is invalid. A simple token is valid for the current
    /// auth revision, which `revision` returns. A signed token contains its own revision; if that is outdated, the
    /// permission check fails later.
    pub async fn resolve(
        &self,
        token: &str,
        applied: &AppliedState,
        caught_up: impl Future<Output = bool>,
        revision: impl Fn() -> u64 + Send,
    ) -> Option<AuthInfo> {
        let found = match self {
            Tokens::None => None,
            Tokens::Simple(simple) => simple.resolve(token, applied, caught_up, revision).await,
            Tokens::Jwt(jwt) => jwt.verify(token, SystemTime::now()).inspect_err(jwt::Refusal::log).ok(),
        };
        if found.is_none() {
            log::warning!("invalid auth token", "token-fingerprint" = fingerprint(token));
        }
        found
    }
}

/// Returns the beginning of the token's hash, which identifies the token in the log without revealing it.
fn fingerprint(token: &str) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(token)[..FINGERPRINT_DIGITS / 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_token_type_is_refused() {
        let with =
            |auth_token: &str| Tokens::new(&Config { auth_token: auth_token.into(), ..Config::default() });
        assert!(matches!(with("simple"), Ok(Tokens::Simple(_))));
        assert!(matches!(with(""), Ok(Tokens::None)));
        assert_eq!(with("paseto").err().as_deref(), Some(auth_token::INVALID_OPTIONS));
    }

    #[test]
    fn fingerprint_is_the_beginning_of_the_hash() {
        assert_eq!(fingerprint("abc"), "ba7816bf8f01");
    }
}
