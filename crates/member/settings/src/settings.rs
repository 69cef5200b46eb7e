//! The settings with which a member runs.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use super::{AutoCompaction, Config, EmulatedVersion};

/// The default of `--auto-compaction-minimum`, if there is a retention.
const COMPACTION_MINIMUM: Duration = Duration::from_secs(300);

/// The exported [`Config`], which cannot get new fields, and all other settings.
///
/// A new setting is a field of this struct. Code reads both kinds in the same way, as in `engine.config().name`.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The settings that other programs can name as fields.
    pub exported: Config,
    /// Whether a member without data asks the others whether to found a cluster, to join one, or to wait.
    pub auto_bootstrap: bool,
    /// The history that a compaction near the quota leaves: a duration, `off`, or empty for the default.
    pub auto_compaction_minimum: String,
    /// Whether this member leads only while no other can.
    pub avoid_leadership: bool,
    /// Whether clients and the leadership move away from a member whose disk, links or process fail.
    pub avoid_sick_members: bool,
    /// Whether the program only checks these settings.
    pub check_config: bool,
    /// Whether the first start on the data of Go etcd may drop keys of the v2 API.
    pub drop_v2_keys: bool,
    /// The patch number of the emulated version, or 0 if none is named.
    pub emulated_patch: u32,
    /// The file that lists the wanted members, or empty.
    pub members_file: String,
    /// Whether a password that was just verified is accepted again without a hash.
    pub password_cache: bool,
    /// Limits on the space of prefixes, as lists of `PATTERN=LIMIT`.
    pub prefix_quota: Vec<String>,
    /// The file in which a person accepts a rescue, or empty.
    pub rescue_file: String,
    /// The password with which a new cluster creates the user root, or empty.
    pub root_password: String,
    /// The file that has this password, or empty. It takes precedence over `root_password`.
    pub root_password_file: String,
    /// Whether members find each other at the peer URLs in their flags, and store those.
    pub update_peer_urls: bool,
}

impl From<Config> for Settings {
    /// Gives all other settings their defaults.
    fn from(exported: Config) -> Settings {
        Settings {
            exported,
            auto_bootstrap: false,
            auto_compaction_minimum: String::new(),
            avoid_leadership: false,
            avoid_sick_members: true,
            check_config: false,
            drop_v2_keys: false,
            emulated_patch: 0,
            members_file: String::new(),
            password_cache: true,
            prefix_quota: Vec::new(),
            rescue_file: String::new(),
            root_password: String::new(),
            root_password_file: String::new(),
            update_peer_urls: false,
        }
    }
}

impl Settings {
    /// Returns the release whose checks apply to txns, if one is named.
    pub fn emulated_release(&self) -> Option<golang::Release> {
        let minor = match self.emulated_version {
            EmulatedVersion::V3_5 => 5,
            EmulatedVersion::V3_6 => 6,
            EmulatedVersion::V3_7 => 7,
        };
        (self.emulated_patch > 0).then_some(golang::Release { minor, patch: self.emulated_patch })
    }

    /// Returns the time for which history stays even near the quota, or `None` if it never gives way.
    ///
    /// # Errors
    /// `--auto-compaction-minimum` is invalid.
    pub fn compaction_minimum(&self) -> Result<Option<Duration>, String> {
        match self.auto_compaction_minimum.as_str() {
            "" if matches!(self.auto_compaction(), Ok(AutoCompaction::Off)) => Ok(None),
            "" => Ok(Some(COMPACTION_MINIMUM)),
            "off" => Ok(None),
            text => {
                golang::parse_duration(text).ok().filter(|_| !text.starts_with('-')).map(Some).ok_or_else(
                    || {
                        format!(
                            "--auto-compaction-minimum is {}; give a duration such as 5m, or off",
                            golang::quote(text)
                        )
                    },
                )
            }
        }
    }

    /// Returns whether a new cluster starts with authentication.
    pub fn has_root_password(&self) -> bool {
        !self.root_password.is_empty() || !self.root_password_file.is_empty()
    }

    /// Returns whether the advertised peer URLs are set. A member that has data does not need them.
    pub fn has_own_peer_urls(&self) -> bool {
        self.advertise_peer_urls != Config::default().advertise_peer_urls
    }
    /// Returns the exported settings, or `None` if another setting differs from its default and would be lost.
    pub fn into_exported(self) -> Option<Config> {
        (self == Settings::from(self.exported.clone())).then_some(self.exported)
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Config::default().into()
    }
}

impl Deref for Settings {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.exported
    }
}

impl DerefMut for Settings {
    fn deref_mut(&mut self) -> &mut Config {
        &mut self.exported
    }
}
