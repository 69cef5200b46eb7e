//! The connections and certificates of a member, as it reports them to root.
//!
//! Fields may be added, but not renamed or removed.
use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Limit on the connections in a report.
pub const CONNECTIONS_MAX: usize = 2000;

/// A failed handshake is recent for this long. It is the longest pause between two attempts of a gRPC client.
pub const RETRY_PAUSE_MAX_S: u64 = 120;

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
    /// Whether a revocation list is configured. `None` up to release 0.2.0.
    pub has_revocation_list: Option<bool>,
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

impl Connection {
    /// Returns the address without its port.
    pub fn host(&self) -> String {
        host(&self.address)
    }

    /// Names the client by its user and host, as in `app at 10.0.0.9`.
    pub fn client(&self) -> String {
        let user = if self.user.is_empty() { "a client" } else { &self.user };
        format!("{} at {}", user.escape_debug(), self.host())
    }
}

fn host(address: &str) -> String {
    address.parse::<SocketAddr>().map_or_else(|_| address.to_owned(), |address| address.ip().to_string())
}

/// Returns a connection of each client that is connected to a member in `leaving`, and to none in `staying`.
pub fn exclusive_clients<'a>(leaving: &[&'a Port], staying: &[&Port]) -> Vec<&'a Connection> {
    let mut seen = BTreeSet::from_iter(staying.iter().flat_map(|port| &port.open).map(Connection::client));
    leaving.iter().flat_map(|port| &port.open).filter(|connection| seen.insert(connection.client())).collect()
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    pub common_name: String,
    /// The serial number in lowercase hex. Empty up to release 0.2.0.
    pub serial: String,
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

impl FailedHandshakes {
    pub fn host(&self) -> String {
        host(&self.address)
    }

    /// Returns whether the host may still be trying.
    pub fn is_recent(&self) -> bool {
        self.last_s_ago <= RETRY_PAUSE_MAX_S
    }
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
