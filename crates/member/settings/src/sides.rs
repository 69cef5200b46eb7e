//! The two sets of TLS settings: for clients, and for peers.

use std::fmt;

use golang::Scheme;

use super::Config;

/// The callers to which a set of TLS settings applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Those at the client URLs.
    Client,
    /// The other members.
    Peer,
}

impl Side {
    /// Clients, then peers.
    pub const BOTH: [Side; 2] = [Side::Client, Side::Peer];

    /// Returns what the names of the flags of this side begin with.
    fn prefix(self) -> &'static str {
        match self {
            Side::Client => "--",
            Side::Peer => "--peer-",
        }
    }
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Client => "client",
            Side::Peer => "peer",
        })
    }
}

impl Config {
    /// Returns the TLS settings of a side.
    pub fn tls_files(&self, side: Side) -> &tls::Files {
        match side {
            Side::Client => &self.client_tls,
            Side::Peer => &self.peer_tls,
        }
    }

    /// Returns whether a listener of this side uses TLS.
    pub fn listens_with_tls(&self, side: Side) -> bool {
        match side {
            Side::Client => {
                let urls =
                    [&self.listen_client_urls, &self.listen_client_http_urls, &self.listen_metrics_urls];
                urls.into_iter().flatten().any(|url| url.scheme.is_secure())
            }
            // Peers do not use TLS on Unix sockets, even with the scheme `unixs`.
            Side::Peer => self.listen_peer_urls.iter().any(|url| url.scheme == Scheme::Https),
        }
    }

    /// Returns why a TLS listener of this side would admit more callers than its settings say.
    pub(crate) fn lacks_ca(&self, side: Side) -> Option<String> {
        let files = self.tls_files(side);
        // Without a certificate, the start fails anyway, or `auto_tls_conflicts` applies.
        if !self.listens_with_tls(side) || files.is_empty() || !files.trusted_ca_file.is_empty() {
            return None;
        }
        let prefix = side.prefix();
        if files.client_cert_auth {
            return Some(format!(
                "{prefix}client-cert-auth without {prefix}trusted-ca-file would admit the certificates of all public CAs; \
                 name your CA there. To trust the CAs of the system on purpose, name their bundle, such as \
                 /etc/ssl/certs/ca-certificates.crt"
            ));
        }
        (files.has_allow_list() || !files.crl_file.is_empty()).then(|| {
            format!(
                "the {side} port asks for no certificate, so its allow list or revocation list would keep nobody out; set \
                 {prefix}trusted-ca-file, or remove that list"
            )
        })
    }
}
