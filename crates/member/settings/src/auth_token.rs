//! The format of `--auth-token`.
use std::collections::BTreeMap;

use logging as log;

/// Error text of etcd for an invalid `--auth-token`.
pub const INVALID_OPTIONS: &str = "auth: invalid auth options";

/// Options of `--auth-token` by name.
pub type Options<'a> = BTreeMap<&'a str, &'a str>;

/// Checks the format of `--auth-token`, without reading key files.
///
/// # Errors
/// The type is unknown or the options are malformed. The text is for the operator.
pub fn check(auth_token: &str) -> Result<(), String> {
    split(auth_token).map(|_| ())
}

/// Splits `type,name=value,…` into the type and its options. Fails if the type is unknown.
pub fn split(text: &str) -> Result<(&str, Options<'_>), String> {
    parse(text).map_err(|reason| {
        log::write(&reason);
        INVALID_OPTIONS.into()
    })
}

/// Like [`split`], but returns the log line with the reason of a failure instead of writing it.
#[doc(hidden)]
pub fn parse(text: &str) -> Result<(&str, Options<'_>), log::Line> {
    let mut parts = text.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = Options::new();
    for part in parts {
        let Some((name, value)) = part.split_once('=').filter(|(_, value)| !value.contains('=')) else {
            return Err(log::line!(Error, logger: "", "invalid token option", "option" = text));
        };
        if options.insert(name, value).is_some() {
            return Err(
                log::line!(Error, logger: "", "invalid token option", "option" = text, "duplicate-parameter" = name),
            );
        }
    }

    if !matches!(kind, "" | "simple" | "jwt") {
        return Err(
            log::line!(Warn, logger: "", "unknown token type", "type" = kind, "error" = INVALID_OPTIONS),
        );
    }
    Ok((kind, options))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_unique_pairs() {
        let (kind, options) = split("jwt,pub-key=a,ttl=5m").expect("valid options");
        assert_eq!((kind, options), ("jwt", Options::from([("pub-key", "a"), ("ttl", "5m")])));
        assert_eq!(split("simple").expect("no options"), ("simple", Options::new()));
        for text in ["jwt,", "jwt,pub-key", "jwt,ttl=5m=6m", "jwt,ttl=5m,ttl=6m", "simple,x"] {
            assert_eq!(split(text).expect_err(text), INVALID_OPTIONS);
        }
    }
}
