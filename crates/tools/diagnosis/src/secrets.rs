//! Removes secrets from the page `/debug/vars`, which contains the whole command line of Go etcd, and the configuration
//! of Balsa.
use serde_json::Value;

const REMOVED: &str = "<value removed>";
/// Parts of the names of flags whose values are removed. The URL of `--discovery` contains a token.
const SECRET_NAMES: [&str; 4] = ["password", "token", "secret", "discovery"];

/// Returns a `/debug/vars` page without passwords, tokens and PINs.
pub fn remove(page: &str) -> String {
    let Ok(mut variables) = serde_json::from_str::<Value>(page) else {
        return "not shown, because the page is not JSON\n".to_owned();
    };
    if let Some(Value::Array(arguments)) = variables.get_mut("cmdline") {
        let mut is_secret = false;
        for argument in arguments {
            let text = argument.as_str().unwrap_or_default();
            let (redacted, next_is_secret) = without_secret(text);
            *argument = if is_secret { REMOVED.into() } else { redacted.into() };
            is_secret = next_is_secret;
        }
    }

    if let Some(Value::Object(config)) = variables.get_mut("config") {
        for (name, value) in config.iter_mut().filter(|(_, value)| *value != "") {
            let (_, is_secret) = without_secret(&format!("--{name}"));
            if is_secret || without_secret(value.as_str().unwrap_or_default()).0 == REMOVED {
                *value = REMOVED.into();
            }
        }
    }
    format!("{variables:#}\n")
}

/// Returns an argument without its secret, and whether the next argument is a secret.
fn without_secret(argument: &str) -> (String, bool) {
    let (name, value) =
        argument.split_once('=').map_or((argument, None), |(name, value)| (name, Some(value)));
    let is_secret = name.starts_with('-') && SECRET_NAMES.iter().any(|part| name.contains(part));
    match value {
        // Boolean flags such as `--discovery-insecure-transport` have no value.
        None if is_secret => (argument.to_owned(), !name.contains("insecure")),
        Some(_) if is_secret => (format!("{name}={REMOVED}"), false),
        // URLs may contain a password: https://user:password@host.
        _ if argument.contains("://") && argument.contains('@') => (REMOVED.to_owned(), false),
        _ => (tls::redact_pkcs11_pin(argument).to_string(), false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_of_a_command_line_are_removed() {
        for (arguments, redacted) in [
            (&["etcd", "--name", "m1", "--quota=5"][..], &["etcd", "--name", "m1", "--quota=5"][..]),
            (
                &["--discovery-password", "s3cret", "--name", "m1"],
                &["--discovery-password", REMOVED, "--name", "m1"],
            ),
            (
                &["--discovery-insecure-transport", "--discovery-password", "s3cret", "a"],
                &["--discovery-insecure-transport", "--discovery-password", REMOVED, "a"],
            ),
            (&["--discovery-password", "-s3cret"], &["--discovery-password", REMOVED]),
            (&["--auth-token=jwt,x=s3cret", "a"], &["--auth-token=<value removed>", "a"]),
            (&["-discovery=https://d/s3cret"], &["-discovery=<value removed>"]),
            (&["--url", "http://u:s3cret@h:1/p", "http://h:1"], &["--url", REMOVED, "http://h:1"]),
        ] {
            let page = serde_json::json!({ "cmdline": arguments, "memstats": {} });
            let redacted = serde_json::json!({ "cmdline": redacted, "memstats": {} });
            assert_eq!(remove(&page.to_string()), format!("{redacted:#}\n"));
        }
        let pin = remove(r#"{"cmdline": ["--key-file=pkcs11:id=1?pin-value=s3cret"]}"#);
        assert!(pin.contains("--key-file=pkcs11:id=1") && !pin.contains("s3cret"), "{pin}");
        assert!(!remove("--password=s3cret").contains("s3cret"));
        let token = remove(
            r#"{"config": {"initial-cluster-token": "s3cret", "a": "http://u:s3cret@b", "name": "m1"}}"#,
        );
        assert!(token.contains(r#""name": "m1""#) && !token.contains("s3cret"), "{token}");
    }
}
