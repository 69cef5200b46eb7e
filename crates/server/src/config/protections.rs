//! Fails a start that would silently lack a protection which its settings ask for.
//!
//! A setting can be ignored because its key is misplaced or misspelt, or because a file overrides flags and variables. Only
//! the effect counts: many files in use have such a key beside another one that gives the same protection.

use std::path::{Path, absolute};

use supervisor::config::{Config, Side};

use super::flags::Draft;
use crate::log::{self, Line};

/// A setting without effect.
#[derive(Clone)]
pub(super) struct Ignored {
    /// The flag, the variable, or the key with its line.
    pub source: String,
    /// What would give it an effect.
    pub remedy: String,
    /// The defaults, with this setting alone.
    pub asked: Draft,
    /// Whether the name and the value are right, and only the place is wrong.
    pub is_certain: bool,
}

/// Uses a root password that would be ignored. The start cannot fail instead: a cluster that has served before needs no such
/// password, and only a running member knows whether it has.
pub(super) fn keep_root_password(ignored: &[Ignored], config: &mut Config) -> Option<Line> {
    if config.has_root_password() {
        return None;
    }
    let passwords =
        ignored.iter().filter(|ignored| ignored.is_certain && ignored.asked.config.has_root_password());
    let Ignored { source, asked, .. } =
        passwords.min_by_key(|ignored| ignored.asked.config.root_password_file.is_empty())?;
    config.root_password.clone_from(&asked.config.root_password);
    config.root_password_file.clone_from(&asked.config.root_password_file);
    Some(log::line!(Info, logger: "", format!("using the root password of {source}")))
}

/// Returns an error for each setting whose protection is missing. `config.data_dir` is still empty if nothing has set it.
pub(super) fn missing(ignored: &[Ignored], config: &Config) -> Vec<String> {
    let errors = ignored.iter().filter_map(|Ignored { source, remedy, asked, .. }| {
        let effect =
            open_port(&asked.config, config).or_else(|| missing_at_first_start(&asked.config, config))?;
        Some(format!("{source} is ignored, so {effect}; {remedy}, or remove it"))
    });
    // A key can be judged for two sections.
    let mut errors = Vec::from_iter(errors);
    errors.dedup();
    errors
}

/// Describes whom a port would admit, although the ignored setting `asked` excludes them.
fn open_port(asked: &Config, config: &Config) -> Option<String> {
    for side in Side::BOTH.into_iter().filter(|side| config.listens_with_tls(*side)) {
        let asked = asked.tls_files(side);
        let used = config.tls_files(side);
        let admitted = if asked.requires_client_certificate() && !used.requires_client_certificate() {
            "callers without a certificate"
        } else if !asked.trusted_ca_file.is_empty() && used.trusted_ca_file.is_empty() {
            "certificates of other CAs"
        } else if asked.has_allow_list() && !used.has_allow_list() {
            "callers of any name"
        } else if !asked.crl_file.is_empty() && used.crl_file.is_empty() {
            "revoked certificates"
        } else {
            continue;
        };
        return Some(format!("the {side} port would admit {admitted}"));
    }

    let limits_hosts =
        |config: &Config| config.host_whitelist.iter().any(|host| host != "*" && !host.is_empty());
    let mut urls = config.listen_client_urls.iter().chain(&config.listen_client_http_urls);
    let is_open = limits_hosts(asked) && !limits_hosts(config) && urls.any(|url| !url.scheme.is_secure());
    is_open.then(|| "the client port would admit requests for any host".into())
}

/// Describes the data or the authentication that a first start would lack. Returns `None` for a member that has data in the
/// directory in effect, because it has always used that directory.
fn missing_at_first_start(asked: &Config, config: &Config) -> Option<String> {
    let mut used = config.clone();
    used.data_dir = super::data_dir(config);
    let is_other =
        |asked: &str, used: &Path| !asked.is_empty() && absolute(asked).ok() != absolute(used).ok();
    let lacking = if config.data_dir.is_empty() && is_other(&asked.data_dir, used.data_dir.as_ref()) {
        format!("data in {}", used.data_dir)
    } else if config.wal_dir.is_empty() && is_other(&asked.wal_dir, &used.wal_path()) {
        format!("data in {}", used.wal_path().display())
    } else if asked.has_root_password() && !config.has_root_password() {
        "authentication".into()
    } else {
        return None;
    };
    (!super::check::has_log(&used)).then(|| format!("the member would begin without {lacking}"))
}
