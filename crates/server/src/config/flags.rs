//! Types of the flag list (`flags_list.rs`): name, group, type, key in the file, status and description of each flag.
//!
//! The help page, environment variables, file keys and `docs/flags.md` are generated from the list. To add a flag, add
//! a field to `Config` in the crate `settings` and a row in the list. To update `docs/flags.md`, run
//! `BALSA_WRITE_DOCS=1 cargo test -p balsa-server flags_md`.
use std::time::Duration;

use golang::Url;

use super::{Config, EmulatedVersion};

/// The configuration while it is being read, with values that are validated only at the end.
#[derive(Clone, Debug)]
pub(super) struct Draft {
    pub config: Config,
    pub log_level: String,
    pub log_format: String,
    pub logger: String,
    pub metrics: String,
    pub cluster_state: String,
    pub discovery_fallback: String,
    pub audit_mode: String,
    pub emulated_version: Option<EmulatedVersion>,
    pub config_file: String,
    pub version: bool,
    /// Values of flags of removed features.
    pub removed: RemovedFlags,
}

impl Default for Draft {
    fn default() -> Self {
        Draft {
            config: Config::default(),
            log_level: "info".into(),
            log_format: "json".into(),
            logger: "zap".into(),
            metrics: "basic".into(),
            cluster_state: "new".into(),
            discovery_fallback: "exit".into(),
            audit_mode: "blocking".into(),
            emulated_version: None,
            config_file: String::new(),
            version: false,
            removed: RemovedFlags::default(),
        }
    }
}

/// Values of flags of removed features. Some values must be refused.
#[derive(Clone, Debug, Default)]
pub(super) struct RemovedFlags {
    pub discovery: String,
    pub proxy: String,
    pub v2_deprecation: String,
    pub text: String,
    pub number: u64,
    pub bool: bool,
}

/// Type of a flag, and the field that it sets.
pub(super) enum Field {
    Bool(fn(&mut Draft) -> &mut bool),
    /// Go's `uint`.
    Uint(fn(&mut Draft) -> &mut u64),
    /// Go's `uint64`.
    Uint64(fn(&mut Draft) -> &mut u64),
    Uint32(fn(&mut Draft) -> &mut u32),
    Int(fn(&mut Draft) -> &mut i64),
    Int64(fn(&mut Draft) -> &mut i64),
    Duration(fn(&mut Draft) -> &mut Duration),
    Text(fn(&mut Draft) -> &mut String),
    /// One of the given words.
    Choice(fn(&mut Draft) -> &mut String, &'static [&'static str]),
    /// Strings separated by commas. A list in files.
    List(fn(&mut Draft) -> &mut Vec<String>),
    /// Lists of `name=value`, to which a repeated flag adds. A string, a list or a map in files.
    Pairs(fn(&mut Draft) -> &mut Vec<String>),
    /// Strings separated by commas, also in files. Sorted, without duplicates.
    Set(fn(&mut Draft) -> &mut Vec<String>),
    /// A set of URLs, or `*`.
    Origins(fn(&mut Draft) -> &mut Vec<String>),
    Urls(fn(&mut Draft) -> &mut Vec<Url>),
    Gates,
    Emulated,
    /// Accepts any value and has no effect.
    Ignored,
}

/// Whether a flag has the effect that it has in etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Supported,
    /// Works with this restriction.
    Partial(&'static str),
    /// Accepted without effect, for this reason.
    NoEffect(&'static str),
    /// An old name. The text is the flag that replaces it.
    Old(&'static str),
    /// The feature was removed. The text explains what to use instead.
    Removed(&'static str),
    /// Ignored, as in etcd.
    Ignored,
}

/// Headings of the help page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Backup,
    Tracing,
    Maintenance,
    Unsafe,
    General,
    Old,
}

impl Group {
    pub const ALL: [Group; 12] = [
        Group::General,
        Group::Member,
        Group::Clustering,
        Group::Security,
        Group::Auth,
        Group::Monitoring,
        Group::Logging,
        Group::Backup,
        Group::Tracing,
        Group::Maintenance,
        Group::Unsafe,
        Group::Old,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Group::General => "General",
            Group::Member => "Member",
            Group::Clustering => "Clustering",
            Group::Security => "Security",
            Group::Auth => "Auth",
            Group::Monitoring => "Profiling and Monitoring",
            Group::Logging => "Logging",
            Group::Backup => "Continuous backup",
            Group::Tracing => "Distributed tracing",
            Group::Maintenance => "Maintenance",
            Group::Unsafe => "Unsafe (can lose data or consistency)",
            Group::Old => "Old names",
        }
    }
}

/// A flag.
pub(super) struct Flag {
    pub name: &'static str,
    pub group: Group,
    pub field: Field,
    pub status: Status,
    /// Key in the configuration file, with dots between levels. Empty if it cannot be set there.
    pub key: &'static str,
    pub doc: &'static str,
}

impl Flag {
    /// Whether the flag is boolean. Its value can then only follow after `=`.
    pub fn is_bool(&self) -> bool {
        matches!(self.field, Field::Bool(_) | Field::Ignored)
    }

    /// Returns the name of the environment variable: `ETCD_` and the name in upper case.
    pub fn env(&self) -> String {
        format!("ETCD_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// Returns the value that `draft` has for this flag as text. The accessors of the fields require a mutable draft.
    pub fn value(&self, draft: &mut Draft) -> String {
        match &self.field {
            Field::Bool(at) => at(draft).to_string(),
            Field::Uint(at) | Field::Uint64(at) => at(draft).to_string(),
            Field::Uint32(at) => at(draft).to_string(),
            Field::Int(at) | Field::Int64(at) => at(draft).to_string(),
            Field::Duration(at) => golang::duration(*at(draft)),
            Field::Text(at) | Field::Choice(at, _) => at(draft).clone(),
            Field::List(at) | Field::Pairs(at) | Field::Set(at) | Field::Origins(at) => at(draft).join(","),
            Field::Urls(at) => at(draft).iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            Field::Gates => draft.config.features.to_string(),
            Field::Emulated => {
                match (draft.emulated_version.unwrap_or_default(), draft.config.emulated_patch) {
                    (version, 0) => version.to_string(),
                    (version, patch) => format!("{version}.{patch}"),
                }
            }
            Field::Ignored => String::new(),
        }
    }

    /// Whether the value must not be shown.
    pub fn is_secret(&self) -> bool {
        matches!(self.name, "discovery-password" | "discovery-user" | "discovery-token" | "root-password")
    }

    pub const fn file_key(mut self, key: &'static str) -> Flag {
        self.key = key;
        self
    }
}

pub(super) const fn flag(
    name: &'static str,
    group: Group,
    field: Field,
    status: Status,
    doc: &'static str,
) -> Flag {
    Flag { name, group, field, status, key: name, doc }
}
