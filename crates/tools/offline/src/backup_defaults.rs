//! The environment variables that name the continuous backup for `etcdutl backup` and `etcdctl revert`.
//!
//! `recover` and `salvage` must not read them: a shell may name the backup of another cluster than that of the files.

use cli::{Failure, Flags};

/// Default of the URL.
pub const URL: &str = "ETCDUTL_BACKUP_URL";
/// Default of the key file.
pub const KEY_FILE: &str = "ETCDUTL_BACKUP_KEY_FILE";
/// Default of the permission to ask the cloud's metadata service for credentials.
pub const CLOUD_METADATA: &str = "ETCDUTL_BACKUP_CLOUD_METADATA";

/// Returns the value of a variable, unless it is unset or empty.
pub fn value(variable: &str) -> Result<Option<String>, Failure> {
    let value = std::env::var_os(variable).filter(|value| !value.is_empty());
    let text = value.map(|value| value.into_string()).transpose();
    text.map_err(|_| Failure::args(format!("{variable} is not valid UTF-8")))
}

/// Gives the flag `name` the value of `variable`, unless the flag is set.
pub fn fill(flags: &mut Flags, name: &str, variable: &str) -> Result<(), Failure> {
    let Some(flag) = flags.by_name(name).filter(|_| !flags.changed(name)) else { return Ok(()) };
    let Some(value) = value(variable)? else { return Ok(()) };
    flags.set(flag, &value).map_err(|error| Failure::args(format!("{variable}: {error}")))
}
