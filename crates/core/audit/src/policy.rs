//! Decides which requests are recorded, according to the first matching rule of a YAML or JSON file.
use std::sync::Arc;

use crate::record::{Keys, Operation, Record};

mod file;

/// Whether a request is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// The request is not recorded.
    None,
    /// The request is recorded with its metadata, without values.
    Metadata,
}

/// A rule with its conditions. An empty list matches everything.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    level: Level,
    /// Names like `KV/Put`, or `KV/*` for all methods of a service.
    methods: Vec<String>,
    /// Prefixes of keys.
    keys: Vec<Vec<u8>>,
    /// Names of users, or common names of certificates; see [`Rule::matches_user`].
    users: Vec<String>,
    /// A warning about a text that is probably mistyped.
    doubt: Option<String>,
}

/// The rules of a policy. Without rules, everything except health checks and lease keep-alives is recorded.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    rules: Vec<Rule>,
}

/// Methods that are only recorded if a rule matches. They are frequent, access no keys, and are not relevant for audits.
const NOT_RECORDED_BY_DEFAULT: [&str; 4] =
    ["Health/Check", "Health/List", "Health/Watch", "Lease/LeaseKeepAlive"];

/// The rules that can match requests of one method.
#[derive(Clone, Debug)]
pub struct MethodPolicy {
    rules: Arc<[Rule]>,
    /// Level of requests that no rule matches.
    default: Level,
}

impl Policy {
    /// Parses a policy. `methods` are the names of all existing methods, such as `KV/Put`.
    ///
    /// # Errors
    /// Returns a message for the operator with the line number and the correct syntax.
    pub fn parse(text: &str, methods: &[&str]) -> Result<Policy, String> {
        file::parse(text, methods).map(|rules| Policy { rules })
    }

    /// Returns a warning for each rule that probably does not match what it should, with the number of the rule. The
    /// first rule has number 1.
    pub fn warnings(&self, methods: &[&str]) -> Vec<(usize, &str)> {
        let is_reachable = |at: usize, method: &str| {
            let decides = |rule: &Rule| rule.is_for_method(method) && rule.is_unconditional();
            self.rules[at].is_for_method(method) && !self.rules[..at].iter().any(decides)
        };
        let warning = |at: usize| {
            if !methods.iter().any(|method| is_reachable(at, method)) {
                return Some(
                    "never applies: earlier rules match all its requests, or its methods have no keys",
                );
            }
            let text =
                "has accents that are separate characters; it does not match texts with composed letters";
            self.rules[at].doubt.as_deref().or(self.rules[at].has_combining_accents().then_some(text))
        };
        (0..self.rules.len()).filter_map(|at| Some((at + 1, warning(at)?))).collect()
    }

    /// Returns the rules for a method, or `None` if its requests are never recorded.
    pub fn for_method(&self, method: &str) -> Option<MethodPolicy> {
        let mut rules = Vec::new();
        let mut default =
            if NOT_RECORDED_BY_DEFAULT.contains(&method) { Level::None } else { Level::Metadata };
        for rule in self.rules.iter().filter(|rule| rule.is_for_method(method)) {
            if rule.is_unconditional() {
                default = rule.level;
                break;
            }
            rules.push(rule.clone());
        }

        let is_recorded = default != Level::None || rules.iter().any(|rule| rule.level != Level::None);
        is_recorded.then(|| MethodPolicy { rules: rules.into(), default })
    }
}

impl MethodPolicy {
    /// Returns the level of the first rule that matches the request.
    pub fn level(&self, record: &Record) -> Level {
        self.rules.iter().find(|rule| rule.matches(record)).map_or(self.default, |rule| rule.level)
    }
}

impl Rule {
    fn is_for_method(&self, method: &str) -> bool {
        let matches = |pattern: &String| match pattern.strip_suffix('*') {
            Some(service) => method.starts_with(service),
            None => method == pattern,
        };
        (self.methods.is_empty() || self.methods.iter().any(matches))
            && (self.keys.is_empty() || !NOT_RECORDED_BY_DEFAULT.contains(&method))
    }

    /// Returns whether the rule matches all requests of its methods.
    fn is_unconditional(&self) -> bool {
        self.keys.is_empty() && self.users.is_empty()
    }

    /// Returns whether a key or a user is in decomposed form, as in text that was copied from a file name of macOS.
    fn has_combining_accents(&self) -> bool {
        let keys = self.keys.iter().filter_map(|key| std::str::from_utf8(key).ok());
        let mut chars = keys.chain(self.users.iter().map(String::as_str)).flat_map(str::chars);
        chars.any(|c| matches!(c, '\u{300}'..='\u{36f}' | '\u{3099}' | '\u{309a}'))
    }

    /// Returns whether user and keys match. The caller has checked the method.
    fn matches(&self, record: &Record) -> bool {
        (self.users.is_empty() || self.matches_user(record))
            && (self.keys.is_empty() || self.matches_keys(&record.subject.keys))
    }

    /// Returns whether the rule lists the user of the request or the common name of its certificate. The two can
    /// differ. A rule with level `none` uses the certificate only if there is no user. Otherwise a user could hide
    /// requests by presenting the certificate of another user. A rule with level `metadata` also matches attempts to
    /// log in as one of its users.
    fn matches_user(&self, record: &Record) -> bool {
        let user = record.user.as_ref();
        let certificate = record.certificate.as_ref().map(|certificate| &certificate.common_name);
        let login = record.subject.user.as_ref().filter(|_| record.method == "Auth/Authenticate");
        let names = match self.level {
            Level::Metadata => [user, certificate, login],
            Level::None => [user.or(certificate), None, None],
        };
        names.into_iter().flatten().any(|name| self.users.iter().any(|u| **u == **name))
    }

    /// Compares the keys and ranges of a request with the prefixes of the rule. A rule with level `metadata` matches if
    /// any key can have one of the prefixes. A rule with level `none` only matches if all keys have one. Otherwise a
    /// client could keep the access to a key out of the log by adding another key to the request.
    ///
    /// If the keys of a request are unknown, for example because it was refused before it was decoded, it matches every
    /// rule with level `metadata` and none with level `none`.
    fn matches_keys(&self, keys: &Keys) -> bool {
        let has_prefix = |compare: fn(&[u8], &[u8], &[u8]) -> bool, operation: Operation<'_>| {
            self.keys.iter().any(|prefix| compare(prefix, operation.key, operation.range_end))
        };
        match (self.level, keys) {
            (_, Keys::None) => false,
            (Level::Metadata, Keys::Unknown) => true,
            (
                Level::Metadata,
                Keys::Named(all) | Keys::Txn(all) | Keys::Implied(all) | Keys::Permission(all),
            ) => all.iter().any(|operation| has_prefix(overlaps, operation)),
            // A rule that omits accesses to keys does not omit changes of who may access them.
            (Level::None, Keys::Unknown | Keys::Permission(_)) => false,
            (Level::None, Keys::Named(all) | Keys::Txn(all) | Keys::Implied(all)) => {
                all.iter().next().is_some() && all.iter().all(|operation| has_prefix(covers, operation))
            }
        }
    }
}

/// Returns whether a range, given as in requests, can contain a key with the prefix.
pub fn overlaps(prefix: &[u8], key: &[u8], range_end: &[u8]) -> bool {
    match range_end {
        [] => key.starts_with(prefix),
        [0] => key.starts_with(prefix) || key <= prefix,
        // Both are intervals of keys. They overlap if each begins before the other ends.
        end => (key.starts_with(prefix) || key <= prefix) && end > prefix && end > key,
    }
}

/// Returns whether all keys of the range have the prefix.
fn covers(prefix: &[u8], key: &[u8], range_end: &[u8]) -> bool {
    if !key.starts_with(prefix) {
        return false;
    }
    match range_end {
        [] => true,
        [0] => prefix.iter().all(|byte| *byte == 0xff),
        end => end.starts_with(prefix) || prefix_end(prefix).is_none_or(|limit| end <= &limit[..]),
    }
}

/// Returns the first key after those with the prefix, or `None` if there is none.
fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

#[cfg(test)]
mod tests;
