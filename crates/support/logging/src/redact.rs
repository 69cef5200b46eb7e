//! Removes secrets from texts.

/// Replaces a secret in log lines.
pub const REMOVED: &str = "<value removed>";

/// Removes passwords in URLs (`http://user:password@host`) and PINs in `pkcs11:` URIs from a text.
pub fn without_passwords(text: &str) -> String {
    let text = tls::redact_pkcs11_pin(text);
    let mut parts = text.split("://");
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        redacted.push_str("://");
        let authority = part.split(['/', ',', '?', '#']).next().unwrap_or_default();
        if let Some((user, _)) = authority.rsplit_once('@')
            && let Some((name, _)) = user.split_once(':')
        {
            redacted.push_str(&format!("{name}:{REMOVED}{}", &part[user.len()..]));
        } else {
            redacted.push_str(part);
        }
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_in_urls_are_removed() {
        for (text, redacted) in [
            ("--name=a:b@c", "--name=a:b@c"),
            ("http://a:1,http://b:2", "http://a:1,http://b:2"),
            (
                "x=http://u:s3cret@a:1,y=https://u@b:2/p:q@r",
                "x=http://u:<value removed>@a:1,y=https://u@b:2/p:q@r",
            ),
            ("http://u:s3:c@ret@a:1", "http://u:<value removed>@a:1"),
            (
                "--key-file=pkcs11:token=a?pin-value=1234",
                "--key-file=pkcs11:token=a?pin-value=<value removed>",
            ),
        ] {
            assert_eq!(without_passwords(text), redacted);
        }
    }
}
