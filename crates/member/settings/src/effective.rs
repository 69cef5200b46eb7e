//! Settings that have to be parsed or replaced before they are used.

use std::collections::BTreeMap;
use std::time::Duration;

use golang::{Url, quote};

use super::{AutoCompaction, Config, EmulatedVersion};

/// The default of `--auto-compaction-minimum`, if there is a retention.
const COMPACTION_MINIMUM: Duration = Duration::from_secs(300);
/// Valid costs of bcrypt.
pub const BCRYPT_COSTS: std::ops::RangeInclusive<u64> = 4..=31;
/// Cost that replaces an invalid one.
pub const BCRYPT_COST: u32 = 10;
/// Limit on [`Config::event_loops`].
pub const EVENT_LOOPS_MAX: u32 = 256;

impl Config {
    /// Returns the release whose checks apply to txns, if one is named.
    pub fn emulated_release(&self) -> Option<golang::Release> {
        let minor = match self.emulated_version {
            EmulatedVersion::V3_5 => 5,
            EmulatedVersion::V3_6 => 6,
            EmulatedVersion::V3_7 => 7,
        };
        (self.emulated_patch > 0).then_some(golang::Release { minor, patch: self.emulated_patch })
    }

    /// Returns the time for which history is kept even near the quota, or `None` if it is never compacted early.
    ///
    /// # Errors
    /// `--auto-compaction-minimum` is invalid.
    pub fn compaction_minimum(&self) -> Result<Option<Duration>, String> {
        match self.auto_compaction_minimum.as_str() {
            "" if matches!(self.auto_compaction(), Ok(AutoCompaction::Off)) => Ok(None),
            "" => Ok(Some(COMPACTION_MINIMUM)),
            "off" => Ok(None),
            text => match golang::parse_duration(text) {
                Ok(minimum) if !text.starts_with('-') => Ok(Some(minimum)),
                _ => Err(format!(
                    "--auto-compaction-minimum is {}; give a duration such as 5m, or off",
                    quote(text)
                )),
            },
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

    /// Sets the defaults of settings for which 0 means the default in etcd.
    pub fn replace_zeros(&mut self) {
        fn replace<T: Default + PartialEq>(value: &mut T, default: T) {
            if *value == T::default() {
                *value = default;
            }
        }

        let default = Config::default();
        replace(&mut self.snapshot_count, default.snapshot_count);
        replace(&mut self.snapshot_catchup_entries, default.snapshot_catchup_entries);
        replace(&mut self.auth_token_ttl_s, default.auth_token_ttl_s);
        replace(&mut self.max_concurrent_streams, default.max_concurrent_streams);
        replace(&mut self.warning_unary_request_duration, default.warning_unary_request_duration);
    }

    /// Returns, for clients and for peers, why self-signed certificates contradict the other settings.
    pub fn auto_tls_conflicts(&self) -> impl Iterator<Item = String> {
        let sides =
            [("", self.client_auto_tls, &self.client_tls), ("peer-", self.peer_auto_tls, &self.peer_tls)];
        let generated = sides.into_iter().filter(|(_, is_set, files)| *is_set && files.is_empty());
        generated.filter_map(|(side, _, files)| ignored_restrictions(side, files))
    }

    /// Returns the bcrypt cost of password hashes. As in etcd, an invalid cost is replaced by the default.
    pub fn bcrypt_cost(&self) -> u32 {
        let given = Some(self.bcrypt_cost).filter(|cost| BCRYPT_COSTS.contains(cost));
        given.and_then(|cost| u32::try_from(cost).ok()).unwrap_or(BCRYPT_COST)
    }

    /// Returns the automatic compaction that `--auto-compaction-mode` and `--auto-compaction-retention` configure.
    ///
    /// # Errors
    /// The retention is invalid. The text is that of Go's duration parser.
    pub fn auto_compaction(&self) -> Result<AutoCompaction, String> {
        let text = self.auto_compaction_retention.as_str();
        let number = text.parse::<i64>().ok().filter(|n| *n >= 0);
        let retention = match (number, self.auto_compaction_mode.as_str()) {
            (Some(0), _) => return Ok(AutoCompaction::Off),
            (Some(n), "revision") => return Ok(AutoCompaction::Revision(n)),
            (Some(hours), _) => Duration::from_secs(hours.unsigned_abs().saturating_mul(3600)),
            (None, _) if text.is_empty() => return Ok(AutoCompaction::Off),
            (None, _) => match golang::parse_duration(text)? {
                Duration::ZERO if text.starts_with('-') => {
                    return Err(format!("time: invalid duration {}", quote(text)));
                }
                retention => retention,
            },
        };

        Ok(match (retention, self.auto_compaction_mode.as_str()) {
            (Duration::ZERO, _) => AutoCompaction::Off,
            // As in etcd, a duration in revision mode is converted to nanoseconds and used as a number of revisions.
            (d, "revision") => AutoCompaction::Revision(i64::try_from(d.as_nanos()).unwrap_or(i64::MAX)),
            (d, _) => AutoCompaction::Periodic(d),
        })
    }

    /// Returns the names and peer URLs of the members in `--initial-cluster`, sorted by name. Spaces are part of a
    /// name.
    ///
    /// # Errors
    /// A URL is invalid. The text is etcd's.
    pub fn initial_members(&self) -> Result<BTreeMap<&str, Vec<Url>>, replica::bootstrap::Error> {
        replica::bootstrap::parse(&self.initial_cluster)
    }
}

/// Returns why `--auto-tls` cannot be combined with settings that restrict who may connect. Etcd silently ignores these
/// settings and accepts all clients.
fn ignored_restrictions(side: &str, files: &tls::Files) -> Option<String> {
    let client_flags =
        ["client-cert-auth", "trusted-ca-file", "client-crl-file", "client-cert-allowed-hostname"];
    let peer_flags =
        ["peer-client-cert-auth", "peer-trusted-ca-file", "peer-crl-file", "peer-cert-allowed-hostname"];
    let is_set = [
        files.client_cert_auth,
        !files.trusted_ca_file.is_empty(),
        !files.crl_file.is_empty(),
        !files.allowed_hostname.is_empty(),
    ];

    let names = if side.is_empty() { client_flags } else { peer_flags };
    let given = names.iter().zip(is_set).filter(|(_, is_set)| *is_set).map(|(name, _)| format!("--{name}"));
    let allowed_cn =
        if side.is_empty() { "client-transport-security.allowed-cn" } else { "--peer-cert-allowed-cn" };
    let given = given.chain((!files.allowed_cn.is_empty()).then(|| allowed_cn.into()));
    let given = given.collect::<Vec<_>>().join(", ");

    (!given.is_empty()).then(|| {
        format!(
            "--{side}auto-tls accepts callers without certificates, so {given} would have no effect; give \
             --{side}cert-file and --{side}key-file instead of --{side}auto-tls, or remove {given}"
        )
    })
}
