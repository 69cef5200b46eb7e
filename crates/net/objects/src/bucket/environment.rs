//! Settings from environment variables, and their validation.

use std::collections::BTreeMap;

use url::Url;

/// The last alternative in each error about missing credentials.
pub const METADATA_HINT: &str =
    "permit the cloud's metadata service with --backup-cloud-metadata (etcdutl: --cloud-metadata)";
/// Limit on a value that becomes part of a URL. `http` refuses URLs of 64 KiB, and escaping can triple the length.
pub const VALUE_BYTES_MAX: usize = 20_000;

/// Where the settings of a bucket come from.
#[derive(Clone, Default)]
pub struct Environment {
    /// Environment variables.
    pub variables: BTreeMap<String, String>,
    /// Whether the metadata service of the cloud may be asked for credentials.
    pub allows_metadata: bool,
}

/// A value, and the name under which the user has set it. Errors quote only the name.
#[derive(Clone, Copy)]
pub struct Setting<'a> {
    pub name: &'a str,
    pub value: &'a str,
}

impl Environment {
    /// Returns the environment of this process.
    pub fn of_process(allows_metadata: bool) -> Environment {
        let variables = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        Environment { variables: variables.collect(), allows_metadata }
    }

    /// Returns a variable as `object_store` reads it on its own: untrimmed, and even if it is empty.
    pub(super) fn raw(&self, name: &str) -> Option<Setting<'_>> {
        self.variables.get_key_value(name).map(|(name, value)| Setting { name, value })
    }

    pub(super) fn get(&self, name: &str) -> Option<Setting<'_>> {
        self.raw(name).and_then(|raw| Setting::new(raw.name, raw.value))
    }

    pub(super) fn first(&self, names: &[&str]) -> Option<Setting<'_>> {
        names.iter().find_map(|name| self.get(name))
    }
}

impl<'a> Setting<'a> {
    /// Returns `None` if the value is blank.
    pub fn new(name: &'a str, value: &'a str) -> Option<Setting<'a>> {
        Some(Setting { name, value: value.trim() }).filter(|setting| !setting.value.is_empty())
    }

    pub fn invalid(self, expected: &str) -> String {
        format!("invalid {}; use {expected}", self.name)
    }

    pub fn require(self, is_valid: bool, expected: &str) -> Result<&'a str, String> {
        if is_valid { Ok(self.value) } else { Err(self.invalid(expected)) }
    }

    /// Returns a value that is valid in a header or a query.
    pub fn token(self) -> Result<&'a str, String> {
        self.require(self.value.len() <= VALUE_BYTES_MAX, "a shorter value")?;
        let is_printable = self.value.bytes().all(|byte| byte.is_ascii_graphic());
        self.require(is_printable, "ASCII characters without spaces or line breaks")
    }

    /// Returns a value that is valid in a path without escaping.
    pub fn identifier(self) -> Result<&'a str, String> {
        self.require(is_name(self.value), "only letters, digits, '-', '.' and '_'")
    }

    pub fn boolean(self) -> Result<bool, String> {
        match self.value.to_lowercase().as_str() {
            "true" | "1" | "yes" | "y" | "on" => Ok(true),
            "false" | "0" | "no" | "n" | "off" => Ok(false),
            _ => Err(self.invalid("true or false")),
        }
    }

    /// Returns a URL as signatures cover it: with the host in lower case, without a default port or a trailing slash.
    pub fn endpoint(self) -> Result<String, String> {
        let url = Url::parse(self.value).ok().filter(|url| {
            matches!(url.scheme(), "http" | "https")
                && !self.value.contains(['@', '?', '#'])
                && url.as_str().len() <= super::URL_BYTES_MAX
                && url.as_str().parse::<http::Uri>().is_ok()
        });
        let url =
            url.ok_or_else(|| self.invalid("an endpoint like https://HOST[:PORT], without a user or query"))?;
        Ok(url.as_str().trim_end_matches('/').into())
    }

    /// Like [`Setting::endpoint`], for a URL that is derived from this setting.
    pub fn derived_endpoint(self, url: &str) -> Result<String, String> {
        Setting { name: self.name, value: url }.endpoint()
    }

    /// Reads the file that the value names.
    pub fn read_file(self) -> Result<String, String> {
        // The value is not quoted, because users put the content of the file there by mistake.
        crate::text_file::read(self.value)
            .map_err(|error| format!("cannot read the file in {}: {error}", self.name))
    }
}

/// Returns whether `text` can be the name of a bucket, region or account.
pub fn is_name(text: &str) -> bool {
    (1..=255).contains(&text.len())
        && !text.starts_with('.')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Completes `HOST:PORT` to a URL.
pub fn with_scheme(text: &str) -> String {
    if text.contains("://") { text.into() } else { format!("http://{text}") }
}
