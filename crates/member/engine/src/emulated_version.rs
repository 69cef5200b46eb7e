//! The release of etcd that a member emulates.

use settings::{Config, EmulatedVersion};
use store::Version;

/// Returns the version that the member announces.
pub fn announced_version(config: &Config) -> &'static str {
    match config.emulated_version {
        EmulatedVersion::V3_5 => "3.5.37",
        EmulatedVersion::V3_6 => "3.6.18",
        EmulatedVersion::V3_7 => settings::ETCD_VERSION,
    }
}

/// Returns the major and minor version that the member announces.
pub fn own_version(config: &Config) -> Version {
    match config.emulated_version {
        EmulatedVersion::V3_5 => Version::V3_5,
        EmulatedVersion::V3_6 => Version::V3_6,
        EmulatedVersion::V3_7 => Version::V3_7,
    }
}
