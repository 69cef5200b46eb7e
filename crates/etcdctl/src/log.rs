//! JSON log lines on stderr in the format of etcd's zap logger.
use std::time::SystemTime;

use client::{ConnectionEvent, FailedAttempt};
use serde_json::{Value, json};

/// Writes a log line.
pub fn line<V: Clone + Into<Value>>(
    level: &str,
    logger: Option<&str>,
    caller: &str,
    msg: &str,
    fields: &[(&str, V)],
) {
    eprintln!("{}", format(&golang::local_timestamp(SystemTime::now()), level, logger, caller, msg, fields));
}

fn format<V: Clone + Into<Value>>(
    now: &str,
    level: &str,
    logger: Option<&str>,
    caller: &str,
    msg: &str,
    fields: &[(&str, V)],
) -> String {
    let head = [("level", level.into()), ("ts", now.into())];
    let logger = logger.map(|logger| ("logger", logger.into()));
    let place = [("caller", caller.into()), ("msg", msg.into())];
    let fields = fields.iter().map(|(name, value)| (*name, value.clone().into()));
    let all = head.into_iter().chain(logger).chain(place).chain(fields);
    let all: Vec<String> = all.map(|(name, value)| format!("{}:{value}", Value::from(name))).collect();
    // Endpoints and errors can come from servers.
    cli::printable(&format!("{{{}}}", all.join(",")))
}

/// Logs a failed attempt of a call.
pub fn failed_attempt(logger: &str, failed: &FailedAttempt<'_>) {
    let peer = failed.peer.map_or("<nil>".to_owned(), |peer| format!("'{peer}'"));
    let fields = [
        ("target", format!("etcd-endpoints://{}", failed.endpoint).into()),
        ("peer", format!("Peer{{Addr: {peer}}}").into()),
        ("method", failed.method.into()),
        ("attempt", json!(failed.attempt)),
        ("error", failed.error.into()),
    ];
    line("warn", Some(logger), "client/unary.rs", "retrying of unary invoker failed", &fields);
}

/// Logs a change of the connection to an endpoint, for `--debug`.
pub fn connection(logger: &str, endpoint: &str, event: &ConnectionEvent<'_>) {
    let (msg, error) = match event {
        ConnectionEvent::Connecting => ("connecting to endpoint", None),
        ConnectionEvent::Connected => ("connected to endpoint", None),
        ConnectionEvent::Failed(_, error) => ("failed to connect to endpoint", Some(("error", *error))),
        ConnectionEvent::Lost => ("lost connection to endpoint", None),
    };
    let fields: Vec<(&str, &str)> = [("endpoint", endpoint)].into_iter().chain(error).collect();
    line("debug", Some(logger), "client/balancer.rs", msg, &fields);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_have_the_format_of_zap() {
        let fields = [("peer", "Peer{Addr: <nil>}".into()), ("ttl", json!(60))];
        assert_eq!(
            format(
                "1970-01-01T00:00:00.000000Z",
                "warn",
                Some("etcd-client"),
                "a.rs",
                "said \"hi\"",
                &fields
            ),
            "{\"level\":\"warn\",\"ts\":\"1970-01-01T00:00:00.000000Z\",\"logger\":\"etcd-client\",\
             \"caller\":\"a.rs\",\"msg\":\"said \\\"hi\\\"\",\"peer\":\"Peer{Addr: <nil>}\",\"ttl\":60}"
        );
    }
}
