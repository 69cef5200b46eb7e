//! Cluster and storage versions in etcd's format "major.minor.0".

use std::fmt;

/// A cluster or storage version. Displays as "3.7.0".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// Major version.
    pub major: u32,
    /// Minor version.
    pub minor: u32,
}

impl Version {
    /// Version of a new cluster, before the leader sets another one.
    pub const V3_0: Self = Self::new(3, 0);
    /// The last version without a storage version in its files.
    pub const V3_5: Self = Self::new(3, 5);
    /// The first version with a storage version in its files.
    pub const V3_6: Self = Self::new(3, 6);
    /// The etcd version that Balsa implements.
    pub const V3_7: Self = Self::new(3, 7);

    /// Returns the version with these numbers.
    #[must_use]
    pub const fn new(major: u32, minor: u32) -> Self {
        Self { major, minor }
    }

    /// Parses "3.7", "3.7.0" or "3.7.0-alpha.0". As in etcd, the patch version is ignored.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let release = text.split(['-', '+']).next()?;
        let mut numbers = release.split('.').map(|n| n.parse::<u32>().ok());
        let version = Self::new(numbers.next()??, numbers.next()??);
        // The patch version is optional, but must be a number.
        match (numbers.next(), numbers.next()) {
            (None | Some(Some(_)), None) => Some(version),
            _ => None,
        }
    }

    /// Formats the version as "3.7", as in the response of Downgrade.
    #[must_use]
    pub fn short(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patch_version_is_ignored() {
        for text in ["3.7", "3.7.0", "3.7.12", "3.7.0-alpha.0"] {
            assert_eq!(Version::parse(text).map(|v| v.to_string()).as_deref(), Some("3.7.0"), "{text}");
        }
        assert_eq!(Version::V3_7.short(), "3.7");
        for text in ["", "3", "3.x", "3.7.0.1", "3.7.x"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
    }
}
