//! Errors of the client, with the texts of etcd's client.
use tonic::{Code, Status};

use crate::Fault;

pub(crate) const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
pub(crate) const AUTH_OLD_REVISION: &str = "etcdserver: revision of auth store is old";
pub(crate) const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
pub(crate) const USER_EMPTY: &str = "etcdserver: user name is empty";
/// etcd's client does not know this error of the server, and therefore prints it with the prefix `rpc error:`.
const LEADER_TRANSFER_TIMEOUT: &str = "etcdserver: request timed out, leader transfer took too long";

/// A failed call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The endpoint list is empty.
    #[error("etcdclient: no available endpoints")]
    NoEndpoints,
    /// The call timed out, on the client or on the server.
    #[error("context deadline exceeded")]
    Deadline,
    /// The key of a session was deleted while it waited for a lock or an election, or while it led.
    #[error("session is expired")]
    SessionExpired,
    /// A certificate or key file cannot be used.
    #[error(transparent)]
    Files(#[from] tls::Error),
    /// No endpoint can be connected to because of TLS settings, certificates or a port without HTTP/2. Retrying does
    /// not help.
    #[error(transparent)]
    Tls(Fault),
    /// The server returned an error.
    #[error("{}", server_text(.0))]
    Server(#[source] Box<Status>),
    /// The server refused to create the watch, for this reason.
    #[error("{0}")]
    WatchRefused(String),
}

impl Error {
    /// Returns the text that the server has sent, or an empty one if the error has another source.
    #[must_use]
    #[doc(hidden)]
    pub fn server_message(&self) -> &str {
        match self {
            Error::Server(status) => status.message(),
            Error::WatchRefused(reason) => reason,
            _ => "",
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Error {
        match status.code() {
            Code::DeadlineExceeded => Error::Deadline,
            _ => Error::Server(Box::new(with_go_text(status))),
        }
    }
}

/// Returns the message of errors that etcd defines, and other errors in the format of gRPC.
fn server_text(status: &Status) -> String {
    let text = status.message();
    if text.starts_with("etcdserver: ") && text != LEADER_TRANSFER_TIMEOUT {
        text.to_owned()
    } else {
        rpc_error_text(status)
    }
}

/// Returns `rpc error: code = X desc = Y`.
pub(crate) fn rpc_error_text(status: &Status) -> String {
    format!("rpc error: code = {} desc = {}", code_name(status.code()), status.message())
}

/// Returns the name that grpc-go uses for a status code.
#[must_use]
pub fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Replaces tonic's errors for timeouts, broken connections and responses that are too large by those of grpc-go.
pub(crate) fn with_go_text(status: Status) -> Status {
    // A server resets the stream with CANCEL when the request's `grpc-timeout` has passed.
    let is_timeout = status.message() == "Timeout expired" || status.message().starts_with("h2 ");
    if status.code() == Code::Cancelled && is_timeout {
        return Status::deadline_exceeded("context deadline exceeded");
    }

    // An error of the server has no source.
    let is_local = std::error::Error::source(&status).is_some();
    if is_local && matches!(status.code(), Code::Unknown | Code::Internal) {
        return Status::unavailable(status.message());
    }

    let sizes =
        status.message().strip_prefix("Error, decoded message length too large: found ").and_then(|rest| {
            let (found, limit) = rest.split_once(" bytes, the limit is: ")?;
            Some((found.to_owned(), limit.strip_suffix(" bytes")?.to_owned()))
        });
    match sizes {
        Some((found, limit)) => Status::resource_exhausted(format!(
            "grpc: received message larger than max ({found} vs. {limit})"
        )),
        None => status,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_etcd_are_shown_without_their_code() {
        let known = Error::from(Status::invalid_argument("etcdserver: key is not provided"));
        assert_eq!(known.to_string(), "etcdserver: key is not provided");
        let other = Error::from(Status::unavailable("connection refused"));
        assert_eq!(other.to_string(), "rpc error: code = Unavailable desc = connection refused");
        let canceled = Error::from(Status::cancelled("context canceled"));
        assert_eq!(canceled.to_string(), "rpc error: code = Canceled desc = context canceled");
        let unlisted = Error::from(Status::unknown(LEADER_TRANSFER_TIMEOUT));
        assert_eq!(
            unlisted.to_string(),
            format!("rpc error: code = Unknown desc = {LEADER_TRANSFER_TIMEOUT}")
        );
    }

    #[test]
    fn timeout_of_tonic_is_a_deadline_error() {
        let status = with_go_text(Status::cancelled("Timeout expired"));
        assert_eq!(Error::from(status).to_string(), "context deadline exceeded");
        assert_eq!(with_go_text(Status::cancelled("x")).code(), tonic::Code::Cancelled);
    }

    #[test]
    fn timeout_of_the_server_has_the_same_text_as_one_of_the_client() {
        let server_error = Error::from(Status::deadline_exceeded("any text"));
        assert_eq!(server_error.to_string(), Error::Deadline.to_string());
    }

    #[test]
    fn response_that_is_too_large_has_the_error_of_grpc_go() {
        let tonic = Status::out_of_range(
            "Error, decoded message length too large: found 27 bytes, the limit is: 5 bytes",
        );
        let text = Error::from(tonic).to_string();
        assert_eq!(
            text,
            "rpc error: code = ResourceExhausted desc = grpc: received message larger than max (27 vs. 5)"
        );
    }
}
