//! Why a member could not be queried.
use std::fmt;

use client::ErrorKind;

/// A failed query, with its kind beside the text for the operator.
#[derive(Clone, Debug)]
pub struct QueryError {
    pub kind: ErrorKind,
    /// The reason for the operator.
    pub text: String,
    /// Whether the tool or the member has refused the certificate of the other.
    pub is_about_certificate: bool,
}

impl QueryError {
    /// Returns whether the error comes from a running member. An unknown kind does, so that no member wrongly counts as lost.
    pub fn is_response(&self) -> bool {
        !matches!(self.kind, ErrorKind::Timeout | ErrorKind::Unreachable | ErrorKind::Tls | ErrorKind::Other)
    }

    pub(crate) fn is_timeout(&self) -> bool {
        self.kind == ErrorKind::Timeout
    }

    /// Returns whether other credentials are needed.
    pub fn is_denial(&self) -> bool {
        matches!(self.kind, ErrorKind::Unauthenticated | ErrorKind::PermissionDenied)
    }
}

impl From<client::Error> for QueryError {
    fn from(error: client::Error) -> QueryError {
        let is_about_certificate =
            matches!(&error, client::Error::Tls(fault) if fault.is_about_certificate());
        QueryError { kind: error.kind(), text: crate::members::reason(&error), is_about_certificate }
    }
}

impl From<&str> for QueryError {
    fn from(text: &str) -> QueryError {
        QueryError { kind: ErrorKind::Other, text: text.to_owned(), is_about_certificate: false }
    }
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
