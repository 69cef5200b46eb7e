//! The values of `--prefix-quota`, and the prefixes that they match.

use std::borrow::Cow;
use std::cmp::Reverse;

const RULES_MAX: usize = 256;
/// Longer prefixes are truncated.
const PREFIX_BYTES_MAX: usize = 512;
/// A smaller size most likely lacks its unit.
const LIMIT_BYTES_MIN: f64 = 1000.0;
const LIMIT_BYTES_MAX: f64 = 1e15;
/// After the prefix of a Kubernetes API server, this stands for each namespace.
const NAMESPACES: &str = "**/";

/// A limit for each prefix that matches a pattern.
#[derive(Clone, Debug)]
pub struct Rule {
    /// A prefix, in which `*` stands for any part of the name of a directory.
    pub pattern: String,
    /// The limit on current keys and their history.
    pub limit_bytes: u64,
}

/// All rules, the most specific first.
#[derive(Clone, Debug, Default)]
pub struct Rules(Vec<Rule>);

impl Rules {
    /// Parses lists of `PATTERN=LIMIT`. Shares refer to `quota_bytes`.
    ///
    /// # Errors
    /// A text for the operator, with an example.
    pub fn parse(lists: &[String], quota_bytes: Option<u64>) -> Result<Rules, String> {
        let mut rules = Vec::<Rule>::new();
        let items = lists.iter().flat_map(|list| list.split([',', '\n'])).map(str::trim);
        for item in items.filter(|item| !item.is_empty()) {
            let rule = Rule::parse(item, quota_bytes).map_err(|reason| {
                format!("{item:?}: {reason}; for example, write /tenants/*/=25%,/jobs/=100MB")
            })?;
            rules.retain(|earlier| earlier.pattern != rule.pattern);
            rules.insert(0, rule);
            if rules.len() > RULES_MAX {
                return Err(format!(
                    "has more than {RULES_MAX} patterns; combine them, as in /tenants/*/=25%"
                ));
            }
        }
        rules.sort_by_key(|rule| Reverse(rule.pattern.bytes().filter(|byte| *byte != b'*').count()));
        Ok(Rules(rules))
    }

    /// Returns the rules.
    pub fn all(&self) -> &[Rule] {
        &self.0
    }

    /// Returns each limited prefix of `key` once, with the position of its rule.
    pub(super) fn prefixes<'a>(&self, key: &'a [u8]) -> impl Iterator<Item = (Cow<'a, [u8]>, usize)> {
        self.0.iter().enumerate().filter_map(move |(at, rule)| {
            let prefix = rule.prefix(key)?;
            let is_first = self.0[..at].iter().all(|earlier| earlier.prefix(key).as_ref() != Some(&prefix));
            is_first.then_some((prefix, at))
        })
    }
}

impl Rule {
    fn parse(text: &str, quota_bytes: Option<u64>) -> Result<Rule, &'static str> {
        let (pattern, limit) = text.split_once('=').ok_or("expected PREFIX=LIMIT")?;
        let pattern = pattern.trim();
        if pattern.is_empty() || pattern.len() > PREFIX_BYTES_MAX {
            return Err("the prefix must have 1 to 512 bytes");
        }
        if pattern.starts_with(['"', '\'']) {
            return Err("the quotes have become part of the value, so remove them");
        }
        if pattern.strip_suffix("/**/").unwrap_or(pattern).contains("**") {
            return Err(
                "** stands for each namespace, and must follow the prefix of the API server, as in /registry/**/",
            );
        }
        if pattern.rsplit('/').next().is_some_and(|last| last.contains('*')) {
            return Err("* stands for one directory, which must end with /");
        }
        Ok(Rule { pattern: pattern.into(), limit_bytes: parse_limit(limit.trim(), quota_bytes)? })
    }

    /// Returns the name of the account of `key`: a prefix, or `PREFIX/**/NAMESPACE/`.
    fn prefix<'a>(&self, key: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let cut = |len: usize| Cow::Borrowed(&key[..len.min(PREFIX_BYTES_MAX)]);
        let by_namespace = self.pattern.strip_suffix(NAMESPACES);
        let by_kind = || {
            self.pattern
                .strip_suffix("*/")
                .filter(|root| usage::kubestore::PREFIXES.iter().any(|end| root.ends_with(end)))
        };
        let Some(root) = by_namespace.or_else(by_kind) else {
            return matched_len(&self.pattern, key).map(cut);
        };

        let (root, path) = key.split_at(matched_len(root, key)?);
        let kind_len = root.len()
            + usage::kubestore::resource_len(path).map(|len| len + 1).or(directory(path).map(<[u8]>::len))?;
        Some(match usage::kubestore::namespace(path) {
            // Neither an application nor another kind can use up the space for heartbeats and elections.
            Some(name)
                if usage::kubestore::SYSTEM_NAMESPACES.iter().any(|system| system.as_bytes() == name) =>
            {
                cut(kind_len + name.len() + 1)
            }
            Some(name) if by_namespace.is_some() && root.len() + name.len() < PREFIX_BYTES_MAX => {
                [root, NAMESPACES.as_bytes(), name, b"/"].concat().into()
            }
            _ => cut(kind_len),
        })
    }
}

/// Returns the length of the prefix of `key` that matches a pattern.
fn matched_len(pattern: &str, key: &[u8]) -> Option<usize> {
    pattern.as_bytes().split_inclusive(|byte| *byte == b'/').try_fold(0, |len, part| {
        let name = if part.contains(&b'*') {
            directory(&key[len..]).filter(|name| matches(part, name))?
        } else {
            key[len..].get(..part.len()).filter(|name| *name == part)?
        };
        Some(len + name.len())
    })
}

/// Returns the first directory of `path`, with its slash.
fn directory(path: &[u8]) -> Option<&[u8]> {
    Some(&path[..=path.iter().position(|byte| *byte == b'/')?])
}

/// Whether a directory matches a pattern without `**`. Both end with their only slash.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let mut pieces = pattern.split(|byte| *byte == b'*');
    let Some(rest) = pieces.next().and_then(|first| name.strip_prefix(first)) else { return false };
    let rest = pieces.try_fold(rest, |rest, piece| {
        Some(&rest[rest.windows(piece.len()).position(|window| window == piece)? + piece.len()..])
    });
    rest.is_some()
}

fn parse_limit(text: &str, quota_bytes: Option<u64>) -> Result<u64, &'static str> {
    const FORM: &str = "the limit must be a share in %, or a size in B, kB, MB, GB, KiB, MiB or GiB";
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let number = number.parse::<f64>().map_err(|_| FORM)?;
    let unit = unit.trim().to_ascii_lowercase();

    let unit_bytes = match unit.strip_suffix('b').unwrap_or(&unit) {
        "%" if number > 100.0 => return Err("a share must be at most 100%"),
        "%" => quota_bytes.ok_or("--quota-backend-bytes is off, so the limit must be a size")? as f64 / 100.0,
        unit => {
            let power =
                |units: [&str; 5]| units.iter().zip(0..).find_map(|(name, n)| (*name == unit).then_some(n));
            let decimal = power(["", "k", "m", "g", "t"]).map(|n| 1000_f64.powi(n));
            decimal.or_else(|| power(["", "ki", "mi", "gi", "ti"]).map(|n| 1024_f64.powi(n))).ok_or(FORM)?
        }
    };

    let bytes = (number * unit_bytes).round();
    if !(LIMIT_BYTES_MIN..=LIMIT_BYTES_MAX).contains(&bytes) {
        return Err("the limit must be from 1kB to 1000TB");
    }
    Ok(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Rules, String> {
        Rules::parse(&[text.into()], Some(1_000_000))
    }

    #[test]
    fn limits_are_sizes_or_shares() {
        for (text, bytes) in
            [("2.5 %", 25_000), ("100MB", 100_000_000), ("1GiB", 1 << 30), ("1Gi", 1 << 30), ("4096", 4096)]
        {
            assert_eq!(parse(&format!("/a/=1%, /a/ = {text},")).unwrap().all()[0].limit_bytes, bytes);
        }
        for text in [
            "/a/",
            "=1%",
            "/a/=",
            "/a/=25",
            "/a/=0%",
            "/a/=101%",
            "/a/=-1M",
            "/a/*=1%",
            "/**/a/=1%",
            "a=1% b=1%",
            "'a'=1%",
        ] {
            assert!(parse(text).unwrap_err().contains("for example"), "{text}");
        }
        assert!(Rules::parse(&["/a/=1%".into()], None).is_err());
    }

    #[test]
    fn each_prefix_has_its_most_specific_rule() {
        let rules =
            parse("/registry/pods/=2k,/registry/*/=1k,/t/*/=3k,/t/=4k,/t/big-*/=5k,job-=6k,/k/**/=7k")
                .unwrap();
        for (key, expected) in [
            ("/registry/pods/a.b/c", "/registry/pods/ 2000"),
            ("/registry/secrets/a/b", "/registry/secrets/ 1000"),
            ("/registry/services/specs/a/b", "/registry/services/specs/ 1000"),
            ("/registry/example.com/widgets/a/b", "/registry/example.com/widgets/ 1000"),
            ("/registry/health", ""),
            ("/registry/leases/kube-node-lease/a", "/registry/leases/kube-node-lease/ 1000"),
            ("/k/leases/kube-system/a", "/k/leases/kube-system/ 7000"),
            ("/k/leases/shop/a", "/k/**/shop/ 7000"),
            ("/k/example.com/widgets/shop/a", "/k/**/shop/ 7000"),
            ("/k/minions/a", "/k/minions/ 7000"),
            ("/t/example.com/a/b", "/t/example.com/ 3000, /t/ 4000"),
            ("/t/big-1/a", "/t/big-1/ 5000, /t/ 4000"),
            ("job-1", "job- 6000"),
            ("", ""),
        ] {
            let text = |(prefix, at): (Cow<[u8]>, usize)| {
                format!("{} {}", prefix.escape_ascii(), rules.all()[at].limit_bytes)
            };
            assert_eq!(rules.prefixes(key.as_bytes()).map(text).collect::<Vec<_>>().join(", "), expected);
        }
    }
}
