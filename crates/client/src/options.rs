//! Settings of a client.
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::endpoint::Endpoint;

/// Settings of a [`crate::Client`]. The defaults are those of etcdctl.
#[derive(Clone)]
pub struct Options {
    /// `host:port`, optionally with `http://` or `https://`, or `unix://path`. The scheme of the first endpoint decides
    /// whether all connections use TLS.
    pub endpoints: Vec<String>,
    /// Certificates for TLS connections. If set, endpoints without a scheme use TLS. Endpoints with `https://` also
    /// work without these files, with the CAs of the operating system.
    pub tls: Option<tls::ClientFiles>,
    /// Prefix of the program's flags or variables `cacert`, `cert` and `key`, which errors refer to.
    #[doc(hidden)]
    pub flag_prefix: &'static str,
    /// Timeout of the first login, and of an attempt to connect. With zero, there is none for the login, and an attempt
    /// ends after 20 s.
    pub dial_timeout: Duration,
    /// Interval of HTTP/2 pings. Zero disables them. As in gRPC for Go, values below 10 s count as 10 s.
    pub keepalive_time: Duration,
    /// Time after which the connection is closed if the server does not respond to a ping. Zero means 20 s.
    pub keepalive_timeout: Duration,
    /// Name and password, which the client exchanges for a token.
    pub user: Option<(String, String)>,
    /// A token that the client sends instead, usually a JWT.
    pub token: Option<String>,
    /// Maximum size of a request in bytes.
    pub max_send_bytes: usize,
    /// Maximum size of a response in bytes.
    pub max_recv_bytes: usize,
    /// Called after each failed attempt of a unary call, including the last one.
    #[doc(hidden)]
    pub on_failed_attempt: Option<Arc<FailureCallback>>,
    /// Called with the URL of an endpoint when the connection to it changes.
    #[doc(hidden)]
    pub on_connection: Option<Arc<ConnectionCallback>>,
}

/// Callback for failed attempts of unary calls.
pub type FailureCallback = dyn Fn(&FailedAttempt<'_>) + Send + Sync;

/// A failed attempt of a unary call, with the fields of etcd's log line `retrying of unary invoker failed`.
pub struct FailedAttempt<'a> {
    /// The first endpoint of the client, which etcd logs as `target`.
    pub endpoint: &'a str,
    /// Address of the member that the request was sent to, if the client was connected.
    pub peer: Option<&'a str>,
    /// Path of the gRPC method.
    pub method: &'a str,
    /// Number of the attempt, starting at 0.
    pub attempt: usize,
    /// `rpc error: code = X desc = Y`
    pub error: &'a str,
    /// The code and the message that `error` consists of.
    pub status: &'a tonic::Status,
}

impl FailedAttempt<'_> {
    /// Returns the message of the error if its code is `Unavailable`.
    #[must_use]
    pub fn unavailable_reason(&self) -> Option<&str> {
        (self.status.code() == tonic::Code::Unavailable).then(|| self.status.message())
    }
}

/// Callback for changes of the connection to an endpoint.
pub type ConnectionCallback = dyn Fn(&str, &ConnectionEvent<'_>) + Send + Sync;

/// A change of the connection to an endpoint.
pub enum ConnectionEvent<'a> {
    /// The client tries to connect.
    Connecting,
    /// The client can send requests.
    Connected,
    /// The endpoint cannot be connected to, with the text of the error.
    Failed(Obstacle, &'a str),
    /// The connection is broken or was closed by the server.
    Lost,
}

/// What has stopped an attempt to connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The host name cannot be resolved.
    UnknownName,
    /// The port is closed, or the socket file is missing.
    NobodyListens,
    /// The host does not answer.
    SilentHost,
    /// The address cannot be reached for another reason.
    Unreachable,
    /// The server has accepted the connection, and does not answer.
    SilentServer,
    /// The server does not use TLS.
    NoTls,
    /// The server speaks an unknown protocol.
    OtherProtocol,
    /// The server has closed the connection.
    Closed,
    /// The server speaks only HTTP/1. The text has advice.
    NoClientPort,
    /// One side refuses the certificate of the other, or its absence. The text has advice.
    Certificate,
    /// Other TLS settings do not fit. The text has advice.
    Tls,
}

impl Options {
    /// Returns the default settings for the given endpoints.
    pub fn new<S: Into<String>>(endpoints: impl IntoIterator<Item = S>) -> Options {
        Options { endpoints: endpoints.into_iter().map(Into::into).collect(), ..Options::default() }
    }

    /// Returns the dial timeout, unless it is disabled.
    pub(crate) fn dial_limit(&self) -> Option<Duration> {
        Some(self.dial_timeout).filter(|limit| !limit.is_zero())
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            endpoints: Vec::new(),
            tls: None,
            flag_prefix: "--",
            dial_timeout: Duration::from_secs(2),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            user: None,
            token: None,
            max_send_bytes: 2 * 1024 * 1024,
            max_recv_bytes: i32::MAX as usize,
            on_failed_attempt: None,
            on_connection: None,
        }
    }
}

impl fmt::Debug for Options {
    /// Does not print passwords and tokens.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints = Vec::from_iter(self.endpoints.iter().map(|endpoint| without_credentials(endpoint)));
        f.debug_struct("Options").field("endpoints", &endpoints).finish_non_exhaustive()
    }
}

/// Returns an endpoint without the `user:password@` before its host.
fn without_credentials(endpoint: &str) -> String {
    let is_socket = Endpoint::parse(endpoint).socket_path().is_some();
    match endpoint.rsplit_once('@') {
        Some((before, host)) if !is_socket => match before.split_once("://") {
            Some((scheme, _)) => format!("{scheme}://{host}"),
            None => host.to_owned(),
        },
        _ => endpoint.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_shows_no_password_or_token() {
        let options = Options {
            user: Some(("alice".into(), "s3cret".into())),
            token: Some("s3cret".into()),
            ..Options::new(["https://alice:s3/c@ret@a:1", "alice:s3cret@b:2", "c:3", "unix:///run/etcd@d"])
        };
        assert_eq!(
            format!("{options:?}"),
            r#"Options { endpoints: ["https://a:1", "b:2", "c:3", "unix:///run/etcd@d"], .. }"#
        );
    }
}
