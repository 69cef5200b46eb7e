//! Reads the TLS settings for the collector from the standard variables, as the exporter of Go etcd does.

use tls::{ClientFiles, Connector, Protocols};

const PREFIX: &str = "OTEL_EXPORTER_OTLP_";
/// The variables that turn on TLS, for messages.
pub const VARIABLES: &str = "OTEL_EXPORTER_OTLP_CERTIFICATE, OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and \
    OTEL_EXPORTER_OTLP_CLIENT_KEY, and their forms with OTLP_TRACES_";

/// Returns the connector for the collector, or `None` if no variable names a file for TLS.
pub fn connector() -> Result<Option<Connector>, String> {
    let env = |name: &str| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned());
    let files = files(&env);
    if files != ClientFiles::default() {
        let connector = Connector::new(&files, &Protocols::default(), &["h2"]);
        return connector.map(Some).map_err(|error| format!("{error}; check {VARIABLES}"));
    }

    if setting(&env, "INSECURE").eq_ignore_ascii_case("false")
        || setting(&env, "ENDPOINT").starts_with("https:")
    {
        logging::warning!(
            "traces are sent without TLS; set OTEL_EXPORTER_OTLP_CERTIFICATE to use it",
            "ignored" = "OTEL_EXPORTER_OTLP_INSECURE, OTEL_EXPORTER_OTLP_ENDPOINT"
        );
    }
    Ok(None)
}

fn files(env: &dyn Fn(&str) -> Option<String>) -> ClientFiles {
    ClientFiles {
        ca_file: setting(env, "CERTIFICATE"),
        cert_file: setting(env, "CLIENT_CERTIFICATE"),
        key_file: setting(env, "CLIENT_KEY"),
        ..ClientFiles::default()
    }
}

/// Returns the value of the variable for traces, or else of that for all signals. It is empty if neither is set.
fn setting(env: &dyn Fn(&str) -> Option<String>, name: &str) -> String {
    ["TRACES_", ""]
        .into_iter()
        .filter_map(|signal| env(&format!("{PREFIX}{signal}{name}")))
        .map(|value| value.trim().to_owned())
        .find(|value| !value.is_empty())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_for_traces_have_priority_unless_they_are_empty() {
        let env = |name: &str| match name.strip_prefix(PREFIX)? {
            "TRACES_CLIENT_CERTIFICATE" => None,
            "TRACES_CLIENT_KEY" => Some(String::new()),
            other => Some(other.to_owned()),
        };
        let files = files(&env);
        assert_eq!(files.ca_file, "TRACES_CERTIFICATE");
        assert_eq!(files.cert_file, "CLIENT_CERTIFICATE");
        assert_eq!(files.key_file, "CLIENT_KEY");
    }
}
