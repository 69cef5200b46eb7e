//! Why a member could not be queried.
use std::fmt;

use client::ErrorKind;

/// The prefixes of Go's errors about certificates and handshakes, which the client reproduces.
const GO_TLS_PREFIXES: [&str; 2] = ["x509", "tls:"];

/// A failed query, with its kind beside the text for the operator.
#[derive(Clone, Debug)]
pub struct QueryError {
    pub kind: ErrorKind,
    /// The reason for the operator.
    pub text: String,
}

impl QueryError {
    /// Returns whether the error comes from a running member. An unknown kind does, so that no member wrongly counts as lost.
    pub fn is_response(&self) -> bool {
        !matches!(self.kind, ErrorKind::Timeout | ErrorKind::Unreachable | ErrorKind::Tls | ErrorKind::Other)
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.kind == ErrorKind::Timeout
    }

    /// Returns whether a certificate or the TLS handshake was refused. [`ErrorKind::Tls`] cannot decide this, because it
    /// includes a port without HTTP/2, and the client has no finer kind.
    pub(crate) fn is_handshake_refused(&self) -> bool {
        GO_TLS_PREFIXES.iter().any(|prefix| self.text.contains(*prefix))
    }

    /// Returns whether other credentials are needed.
    pub fn is_denial(&self) -> bool {
        matches!(self.kind, ErrorKind::Unauthenticated | ErrorKind::PermissionDenied)
    }
}

impl From<client::Error> for QueryError {
    fn from(error: client::Error) -> QueryError {
        QueryError { kind: error.kind(), text: crate::members::reason(&error) }
    }
}

impl From<&str> for QueryError {
    fn from(text: &str) -> QueryError {
        QueryError { kind: ErrorKind::Other, text: text.to_owned() }
    }
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
