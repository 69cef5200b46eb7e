//! The connections and certificates of a member, as it reports them to root.
//!
//! Fields may be added, but not renamed or removed.
use serde::{Deserialize, Serialize};

/// Limit on the connections in a report.
pub const CONNECTIONS_MAX: usize = 2000;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub clients: Port,
    pub peers: Port,
}

/// The ports for clients, or those for peers.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Port {
    /// The accepted connections, except the one that asks. If some are omitted, those that remain have as many different
    /// users and issuers as possible.
    pub open: Vec<Connection>,
    /// Number of connections beyond [`CONNECTIONS_MAX`].
    pub omitted: usize,
    /// The most recent first.
    pub failed: Vec<FailedHandshakes>,
    /// The key IDs of the certificates in the CA file.
    pub trusted_key_ids: Vec<String>,
    /// What this member presents on new connections. `None` without TLS, or if the certificate and its key do not fit.
    pub own_certificate: Option<Certificate>,
    /// Whether a certificate file is configured, but `own_certificate` is `None`.
    pub has_unusable_certificate: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Connection {
    /// The user of the latest call, or else the name in the certificate. Empty if there is neither.
    pub user: String,
    pub address: String,
    pub age_s: u64,
    pub certificate: Option<Certificate>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    pub common_name: String,
    /// The common name of the CA.
    pub issuer: String,
    /// The authority key identifier in lowercase hex, or empty. It tells CAs of one name apart.
    pub issuer_key_id: String,
    /// The expiry, in seconds since 1970.
    pub not_after: i64,
}

/// The failed handshakes with one host that have had the same reason.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailedHandshakes {
    /// Empty on the health page.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    pub reason: Reason,
    /// The latest error. Empty on the health page.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    pub count: u64,
    pub last_s_ago: u64,
}

/// Why a TLS handshake has failed, as seen by a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    NoCertificate,
    UntrustedCertificate,
    ExpiredCertificate,
    InvalidCertificate,
    /// The other side has refused the certificate of the member.
    Refused,
    NotTls,
    #[default]
    #[serde(other)]
    Other,
}

impl Reason {
    pub const ALL: [Reason; 7] = [
        Reason::NoCertificate,
        Reason::UntrustedCertificate,
        Reason::ExpiredCertificate,
        Reason::InvalidCertificate,
        Reason::Refused,
        Reason::NotTls,
        Reason::Other,
    ];

    /// Returns the label in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Reason::NoCertificate => "no_certificate",
            Reason::UntrustedCertificate => "untrusted_certificate",
            Reason::ExpiredCertificate => "expired_certificate",
            Reason::InvalidCertificate => "invalid_certificate",
            Reason::Refused => "refused",
            Reason::NotTls => "not_tls",
            Reason::Other => "other",
        }
    }

    /// Describes the failure. `other` names the other side, and `member` the member that has seen it.
    pub fn describe(self, member: &str, other: &str) -> String {
        match self {
            Reason::NoCertificate => format!("{other} presents no certificate"),
            Reason::UntrustedCertificate => {
                format!("{member} does not trust the CA of the certificate of {other}")
            }
            Reason::ExpiredCertificate => {
                format!("the certificate of {other} has expired, or is not yet valid")
            }
            Reason::InvalidCertificate => format!("{member} does not accept the certificate of {other}"),
            Reason::Refused => format!("{other} refuses the certificate of {member}"),
            Reason::NotTls => format!("{other} does not use TLS"),
            Reason::Other => format!("the log of {member} has the error"),
        }
    }
}
