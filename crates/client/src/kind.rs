//! Classifies errors. etcd's protocol distinguishes most of them only by their text, which is matched here.
use tonic::{Code, Status};

use crate::Error;

/// The cause of an [`Error`]. Later releases may give a kind of their own to errors that are `Rejected` or `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The deadline of the call has passed. A write may have taken effect.
    Timeout,
    /// There is no connection, or it has broken. A write may have taken effect.
    Unreachable,
    /// TLS settings, certificates or a port without HTTP/2 prevent a connection.
    Tls,
    /// The member responds, but cannot serve now, for example without a leader. A write may have taken effect.
    Unavailable,
    /// The member is overloaded.
    TooManyRequests,
    /// Only the leader serves this call.
    NotLeader,
    /// The credentials are missing, wrong or outdated.
    Unauthenticated,
    /// The user lacks a permission.
    PermissionDenied,
    /// The revision has been compacted.
    Compacted,
    /// The revision does not exist yet.
    FutureRevision,
    /// The database or a prefix has reached its quota.
    QuotaExceeded,
    /// The request or the response exceeds a size limit of gRPC.
    MessageTooLarge,
    /// The members have not been connected for long enough to change the membership.
    UnhealthyCluster,
    /// A change of the membership does not fit the current members, or the learner has not caught up.
    MembershipConflict,
    /// The member has responded with another error of etcd.
    Rejected,
    /// Any other error.
    Other,
}

/// The beginnings of etcd's errors, after `etcdserver: `.
const NAMED: &[(&str, ErrorKind)] = &[
    ("too many requests", ErrorKind::TooManyRequests),
    ("not leader", ErrorKind::NotLeader),
    ("user name is empty", ErrorKind::Unauthenticated),
    ("invalid auth token", ErrorKind::Unauthenticated),
    ("authentication failed", ErrorKind::Unauthenticated),
    ("revision of auth store is old", ErrorKind::Unauthenticated),
    ("permission denied", ErrorKind::PermissionDenied),
    ("mvcc: required revision has been compacted", ErrorKind::Compacted),
    ("mvcc: required revision is a future revision", ErrorKind::FutureRevision),
    ("mvcc: database space exceeded", ErrorKind::QuotaExceeded),
    ("prefix quota exceeded", ErrorKind::QuotaExceeded),
    ("unhealthy cluster", ErrorKind::UnhealthyCluster),
    ("can only promote a learner", ErrorKind::MembershipConflict),
    ("member not found", ErrorKind::MembershipConflict),
    ("member ID already exist", ErrorKind::MembershipConflict),
    ("Peer URLs already exists", ErrorKind::MembershipConflict),
    ("too many learner", ErrorKind::MembershipConflict),
];

impl Error {
    /// Returns the cause of the error, for members of both Balsa and Go etcd.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Deadline => ErrorKind::Timeout,
            Error::Files(_) | Error::Tls(_) => ErrorKind::Tls,
            Error::Server(status) => of_status(status),
            Error::WatchRefused(reason) => {
                let message = reason.split_once(" desc = ").map_or(reason.as_str(), |(_, message)| message);
                of_message(message).unwrap_or(ErrorKind::Rejected)
            }
            Error::NoEndpoints | Error::SessionExpired => ErrorKind::Other,
        }
    }

    /// Returns whether the same call may succeed later.
    pub(crate) fn is_transient(&self) -> bool {
        use ErrorKind::{Timeout, TooManyRequests, Unavailable, Unreachable};
        matches!(self.kind(), Timeout | TooManyRequests | Unavailable | Unreachable)
    }
}

fn of_message(message: &str) -> Option<ErrorKind> {
    // Some calls of Go etcd pass on an internal error, which has the prefix of its package.
    let name = message.trim_start_matches("etcdserver: ").trim_start_matches("auth: ");
    NAMED.iter().find(|(start, _)| name.starts_with(*start)).map(|(_, kind)| *kind)
}

fn of_status(status: &Status) -> ErrorKind {
    let message = status.message();
    if let Some(kind) = of_message(message) {
        return kind;
    }
    let is_of_etcd = message.starts_with("etcdserver: ");
    match status.code() {
        Code::DeadlineExceeded => ErrorKind::Timeout,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::Unavailable if is_of_etcd => ErrorKind::Unavailable,
        Code::Unavailable => ErrorKind::Unreachable,
        Code::ResourceExhausted if message.contains("larger than max") => ErrorKind::MessageTooLarge,
        _ if is_of_etcd => ErrorKind::Rejected,
        _ => ErrorKind::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kind_depends_on_the_code_and_the_beginning_of_the_message() {
        for (code, message, kind) in [
            (Code::Unavailable, "connection refused", ErrorKind::Unreachable),
            (Code::Unavailable, "etcdserver: no leader", ErrorKind::Unavailable),
            (Code::Unavailable, "etcdserver: unhealthy cluster", ErrorKind::UnhealthyCluster),
            (Code::Unknown, "auth: permission denied", ErrorKind::PermissionDenied),
            (Code::Unknown, "etcdserver: prefix quota exceeded: /not leader/", ErrorKind::QuotaExceeded),
            (Code::ResourceExhausted, "grpc: received message larger than max", ErrorKind::MessageTooLarge),
            (Code::Unknown, "etcdserver: something new", ErrorKind::Rejected),
            (Code::Unknown, "open db: permission denied", ErrorKind::Other),
        ] {
            assert_eq!(Error::from(Status::new(code, message)).kind(), kind, "{message}");
        }
    }
}
