//! Releases of Go etcd, and which permissions each checks when it applies a txn.

use std::fmt;

/// How much of a txn a release checks, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TxnChecks {
    /// Skips nested txns, and the lease and `prev_kv` of a put.
    TopLevel,
    /// Skips the lease and `prev_kv` of a put.
    Nested,
    /// Skips nothing.
    All,
}

/// A release of etcd 3. Displays as "3.5.16".
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    /// The 5 of 3.5.16.
    pub minor: u32,
    /// The 16 of 3.5.16.
    pub patch: u32,
}

impl Release {
    /// The header of `/version` in which a Balsa member names the release whose older checks it applies.
    pub const HEADER: &str = "balsa-emulated-release";

    /// Parses "3.5.16" or "3.6.0-rc.1".
    #[must_use]
    pub fn parse(text: &str) -> Option<Release> {
        let (minor, patch) = text.strip_prefix("3.")?.split(['-', '+']).next()?.split_once('.')?;
        Some(Release { minor: minor.parse().ok()?, patch: patch.parse().ok()? })
    }

    /// Returns the checks of this release. Patch releases have added them without regard to the cluster version.
    #[must_use]
    pub fn txn_checks(self) -> TxnChecks {
        match (self.minor, self.patch) {
            (5, 0..=27) | (6, 0..=8) => TxnChecks::TopLevel,
            (5, 28..=29) | (6, 9..=10) => TxnChecks::Nested,
            _ => TxnChecks::All,
        }
    }

    /// Returns the value of `--emulated-version` that selects these checks. There, `.0` only names a minor version.
    #[must_use]
    pub fn emulated_version(self) -> String {
        Release { patch: self.patch.max(1), ..self }.to_string()
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "3.{}.{}", self.minor, self.patch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_release_decides_the_checks() {
        let of = |text| Release::parse(text).unwrap().txn_checks();
        assert_eq!(["3.5.27", "3.6.0-rc.1", "3.6.8"].map(of), [TxnChecks::TopLevel; 3]);
        assert_eq!(["3.5.28", "3.5.29", "3.6.9", "3.6.10"].map(of), [TxnChecks::Nested; 4]);
        assert_eq!(["3.5.30", "3.6.11", "3.7.0"].map(of), [TxnChecks::All; 3]);
        assert_eq!(["", "3.5", "3.5.x", "3.5.1.2", "4.5.1"].map(Release::parse), [None; 5]);
        assert_eq!(Release::parse("3.5.0").unwrap().emulated_version(), "3.5.1");
    }
}
