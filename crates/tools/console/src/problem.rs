//! Errors as the page shows them: what has happened, and what to do.
use diagnosis::members::{is_unavailable, reason};
use http::StatusCode;
use serde::{Serialize, Serializer};

pub type Result<T> = std::result::Result<T, Problem>;

#[derive(Clone, Debug, Serialize)]
pub struct Problem {
    /// Callers distinguish `UNAUTHORIZED` for credentials that are refused, `FORBIDDEN`, `GONE` for a compacted revision,
    /// `NOT_FOUND` for a future one, and `GATEWAY_TIMEOUT`.
    ///
    /// The page only learns whether this is an outage, after which it repeats its reads.
    #[serde(rename = "isOutage", serialize_with = "serialize_outage")]
    pub status: StatusCode,
    pub problem: String,
    pub advice: &'static str,
    /// Whether the page must ask for a name and a password.
    #[serde(rename = "needsLogin", skip_serializing_if = "std::ops::Not::not")]
    pub needs_login: bool,
}

fn serialize_outage<S: Serializer>(status: &StatusCode, out: S) -> std::result::Result<S::Ok, S::Error> {
    out.serialize_bool(*status == StatusCode::GATEWAY_TIMEOUT)
}

impl Problem {
    pub fn new(status: StatusCode, problem: impl Into<String>, advice: &'static str) -> Problem {
        Problem { status, problem: problem.into(), advice, needs_login: false }
    }

    pub fn needs_login(problem: &str) -> Problem {
        Problem {
            needs_login: true,
            ..Problem::new(StatusCode::UNAUTHORIZED, problem, "Log in to continue.")
        }
    }

    pub fn needs_root() -> Problem {
        Problem::new(StatusCode::FORBIDDEN, "Only the role root may do this.", "Use a user with that role.")
    }

    pub fn bad_request(cause: impl std::fmt::Display) -> Problem {
        Problem::new(
            StatusCode::BAD_REQUEST,
            format!("The request is invalid: {cause}."),
            "Check the address, or reload the page.",
        )
    }

    pub fn damaged(cause: impl std::fmt::Display) -> Problem {
        let advice = "Check the file with `etcdutl snapshot status`, or use another backup.";
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("The snapshot cannot be read: {cause}."),
            advice,
        )
    }

    /// Replaces the advice to look at the overview, which a shared console cannot show without a quorum.
    pub fn with_advice_for_visitors(self) -> Problem {
        let advice = "A shared console needs a member of its `--endpoints` and a quorum to check your login. \
                      `etcdctl status` shows which members are down.";
        if self.is_timeout() { Problem { advice, ..self } } else { self }
    }

    pub fn is_future_revision(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    pub fn is_compacted(&self) -> bool {
        self.status == StatusCode::GONE
    }

    pub fn is_denied(&self) -> bool {
        self.status == StatusCode::FORBIDDEN
    }

    pub fn is_rejection(&self) -> bool {
        self.status == StatusCode::UNAUTHORIZED
    }

    pub fn is_timeout(&self) -> bool {
        self.status == StatusCode::GATEWAY_TIMEOUT
    }

    fn known(error: &str) -> Option<Problem> {
        let (_, status, problem, advice) = KNOWN.iter().find(|(part, ..)| error.contains(part))?;
        Some(Problem::new(*status, *problem, advice))
    }
}

pub const AUTH_IS_OFF: &str = "Authentication is off in this cluster, so nobody can log in.";
/// Part of the error that a member sends in that case.
const AUTH_NOT_ENABLED: &str = "authentication is not enabled";

/// Returns whether a member has refused a call because authentication is off.
pub fn is_auth_off(error: &client::Error) -> bool {
    error.server_message().contains(AUTH_NOT_ENABLED)
}

/// Parts of the errors of etcd, with their explanations.
const KNOWN: &[(&str, StatusCode, &str, &str)] = &[
    (
        "not supported for learner",
        StatusCode::BAD_GATEWAY,
        "A learner does not serve this.",
        "Restart the console with a voting member in `--endpoints`.",
    ),
    (
        "permission denied",
        StatusCode::FORBIDDEN,
        "This user has no permission for that.",
        "Access shows which keys it may use. For more, ask for a role, or use another user.",
    ),
    (
        "user name is empty",
        StatusCode::FORBIDDEN,
        "The cluster requires a user.",
        "Restart the console with `--user`, or with `--cert` and `--key`.",
    ),
    (AUTH_NOT_ENABLED, StatusCode::UNAUTHORIZED, AUTH_IS_OFF, "Create users, and run `etcdctl auth enable`."),
    (
        "authentication failed",
        StatusCode::UNAUTHORIZED,
        "The cluster rejects the password. It may have changed, or the user may have been deleted.",
        "Restart the console with the current password.",
    ),
    (
        "invalid auth token",
        StatusCode::UNAUTHORIZED,
        "The cluster rejects the token.",
        "Restart the console with a new `--auth-jwt-token`.",
    ),
    (
        "invalid auth management",
        StatusCode::CONFLICT,
        "The request has failed: etcdserver: invalid auth management.",
        "While authentication is on, the user root must exist and have the role root.",
    ),
    (
        "has been compacted",
        StatusCode::GONE,
        "This revision has been compacted.",
        "Choose a later one, or open a backup with `--backup-url` or `--snapshot`.",
    ),
    ("future revision", StatusCode::NOT_FOUND, "This revision does not exist yet.", "Choose an earlier one."),
    (
        "database space exceeded",
        StatusCode::INSUFFICIENT_STORAGE,
        "The database has reached its quota.",
        "Follow the advice in the overview. With etcd 3.5, only `etcdctl del` can delete keys now.",
    ),
    (
        "request is too large",
        StatusCode::BAD_REQUEST,
        "The value is too large for the cluster.",
        "Shorten it, or raise `--max-request-bytes` of the members.",
    ),
    (
        "larger than max",
        StatusCode::PAYLOAD_TOO_LARGE,
        "A request or a response is too large.",
        "Raise `--max-request-bytes` or `--max-recv-bytes`.",
    ),
];

impl From<client::Error> for Problem {
    fn from(error: client::Error) -> Problem {
        let reason = reason(&error);
        let advice = "The member at `--endpoints` may be down, or have no leader. The overview shows which.";
        // A socket or a certificate file can also fail with "permission denied".
        let is_local = matches!(error.kind(), client::ErrorKind::Unreachable | client::ErrorKind::Tls);
        Problem::known(&reason).filter(|_| !is_local).unwrap_or_else(|| match is_unavailable(&error) {
            true => Problem::new(
                StatusCode::GATEWAY_TIMEOUT,
                format!("The cluster does not respond: {reason}."),
                advice,
            ),
            false => {
                Problem::new(StatusCode::BAD_GATEWAY, format!("The request has failed: {reason}."), advice)
            }
        })
    }
}

impl From<bulk::Error> for Problem {
    fn from(error: bulk::Error) -> Problem {
        match error {
            bulk::Error::Cluster(error) => error.into(),
            bulk::Error::File(error) => error.into(),
            bulk::Error::Denied(key) => Problem::new(
                StatusCode::FORBIDDEN,
                format!("This user has no permission for the key {key}."),
                "A change needs the permission to read and to write. Access shows which keys it may use.",
            ),
            error => {
                let mut text = error.to_string();
                if let Some(first) = text.get_mut(..1) {
                    first.make_ascii_uppercase();
                }
                Problem::new(StatusCode::UNPROCESSABLE_ENTITY, text, "")
            }
        }
    }
}

impl From<mvcc::Error> for Problem {
    fn from(error: mvcc::Error) -> Problem {
        let known = match error {
            mvcc::Error::Compacted => Problem::known("has been compacted"),
            mvcc::Error::FutureRevision => Problem::known("future revision"),
            mvcc::Error::TooLong | mvcc::Error::Damaged(_) | mvcc::Error::Backend(_) => None,
        };
        known.unwrap_or_else(|| Problem::damaged(error))
    }
}

impl From<backend::Error> for Problem {
    fn from(error: backend::Error) -> Problem {
        Problem::damaged(error)
    }
}

impl From<prost::DecodeError> for Problem {
    fn from(error: prost::DecodeError) -> Problem {
        Problem::damaged(error)
    }
}
