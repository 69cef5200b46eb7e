//! The auth tokens of a client, and of the clients that it has created for single endpoints.
use std::collections::BTreeMap;

/// Members usually accept each other's tokens, so one login serves all. Members with different `--auth-token` do not,
/// so a client that has logged in keeps its own token.
#[derive(Default)]
pub(crate) struct Tokens {
    newest: Option<String>,
    by_endpoints: BTreeMap<Vec<String>, String>,
}

impl Tokens {
    pub fn new(token: Option<String>) -> Tokens {
        Tokens { newest: token, by_endpoints: BTreeMap::new() }
    }

    /// Returns the token that `endpoints` have issued, or else the newest one.
    pub fn get(&self, endpoints: &[String]) -> Option<&String> {
        self.by_endpoints.get(endpoints).or(self.newest.as_ref())
    }

    pub fn insert(&mut self, endpoints: &[String], token: String) {
        self.by_endpoints.insert(endpoints.to_vec(), token.clone());
        self.newest = Some(token);
    }
}

/// Returns whether a token can be sent, and differs from having none.
pub(crate) fn is_usable(token: &str) -> bool {
    !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_at_one_endpoint_keeps_the_token_of_another() {
        let [voter, learner] = ["voter", "learner"].map(|endpoint| [endpoint.to_owned()]);
        let mut tokens = Tokens::default();
        tokens.insert(&voter, "jwt".to_owned());
        assert_eq!(tokens.get(&learner).unwrap(), "jwt");

        tokens.insert(&learner, "simple".to_owned());
        assert_eq!(tokens.get(&voter).unwrap(), "jwt");
        assert_eq!(tokens.get(&learner).unwrap(), "simple");
    }
}
