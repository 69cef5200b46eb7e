//! Explains why a server cannot be connected to, and which flag to change.

use tls::{Alert, ClientFiles, Defect, ErrorKind};

use crate::endpoint::Endpoint;
use crate::{Obstacle, environment};

pub(crate) const NO_CLIENT_PORT: &str = "the server does not speak HTTP/2 there, so it is no client port";
const NO_PAGES: &str = "the server does not serve HTTP/1 there, as when it has --listen-client-http-urls";

/// Why an endpoint cannot be connected to, if retrying does not help. Its text says what to change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Fault {
    pub(crate) obstacle: Obstacle,
    pub(crate) text: String,
}

impl Fault {
    /// Returns whether the client or the server has refused the certificate of the other, or its absence.
    #[must_use]
    pub fn is_about_certificate(&self) -> bool {
        self.obstacle == Obstacle::Certificate
    }
}

/// Describes faults to the users of a program whose TLS flags or variables begin with `flag_prefix`.
pub(crate) struct Advisor<'a> {
    pub files: Option<&'a ClientFiles>,
    pub flag_prefix: &'static str,
    /// Whether the connection is for a page of HTTP/1, and not for gRPC.
    pub is_for_pages: bool,
}

impl Advisor<'_> {
    /// Explains an error of a TLS session. Returns `None` if TLS is not the cause, or if the error may be temporary.
    pub fn explain(&self, error: &tls::Error) -> Option<(Obstacle, String)> {
        Some(match error.kind() {
            ErrorKind::Unverified { defect, reason } => {
                (Obstacle::Certificate, self.explain_defect(*defect, reason))
            }
            // The server cannot read its own certificate.
            ErrorKind::Alert(Alert::InternalError) => return None,
            ErrorKind::Alert(Alert::NoApplicationProtocol) if self.is_for_pages => {
                (Obstacle::Tls, NO_PAGES.into())
            }
            ErrorKind::Alert(Alert::NoApplicationProtocol) => (Obstacle::NoClientPort, NO_CLIENT_PORT.into()),
            ErrorKind::Alert(alert @ (Alert::ProtocolVersion | Alert::InsufficientSecurity)) => {
                let alert = tls::alert_text(*alert);
                (
                    Obstacle::Tls,
                    format!("the server accepts no TLS version or cipher suite of this client ({alert})"),
                )
            }
            ErrorKind::Alert(alert) => (Obstacle::Certificate, self.explain_alert(*alert)),
            _ => return None,
        })
    }

    /// Returns the flag or variable by which the user sets `name`.
    fn setting(&self, name: &str) -> String {
        let setting = format!("{}{name}", self.flag_prefix);
        if self.flag_prefix == environment::PREFIX { setting.to_uppercase() } else { setting }
    }

    fn explain_defect(&self, defect: Defect, reason: &str) -> String {
        let cacert = self.setting("cacert");
        let trust = match self.files.map_or("", |files| &files.ca_file) {
            "" => format!("name the certificate of the CA that issued it with {cacert}"),
            file => format!(
                "{file} of {cacert} does not contain the CA that issued it, so give the file of that CA"
            ),
        };

        let (what, advice) = match defect {
            Defect::UnknownAuthority => ("is not trusted", trust.as_str()),
            Defect::Expired => ("cannot be used now", "renew it, or correct the clock of this machine"),
            Defect::NoNames => (
                "lists no host name",
                "add the name to its subject alternative names (SANs), or use an IP address that is among them",
            ),
            Defect::CommonNameOnly => (
                "is valid for no host",
                "issue a new one that lists its names and addresses as subject alternative names (SANs)",
            ),
            Defect::NoAddresses => (
                "is valid for no IP address",
                "add the address to its subject alternative names (SANs), or use a name that is among them",
            ),
            Defect::OtherHost => ("is for another host", "use a name or address that it is valid for"),
            Defect::Other => return format!("the server's certificate is refused: {reason}"),
        };
        format!("the server's certificate {what}: {reason}; {advice}")
    }

    fn explain_alert(&self, received: Alert) -> String {
        let cert_setting = self.setting("cert");
        let key_setting = self.setting("key");
        let cert = self.files.map_or("", |files| &files.cert_file);
        let alert = tls::alert_text(received);
        match received {
            Alert::CertificateRequired => {
                format!(
                    "the server requires a client certificate; give one with {cert_setting} and {key_setting}"
                )
            }
            // With TLS 1.2, Go's servers send this alert for a missing certificate.
            Alert::HandshakeFailure if cert.is_empty() => format!(
                "the server refused the TLS handshake ({alert}), probably because it requires a client certificate; \
                 give one with {cert_setting} and {key_setting}"
            ),
            _ if cert.is_empty() => {
                format!("the server refused the TLS session ({alert}); its log has the reason")
            }
            _ if tls::is_not_for_clients(cert) => format!(
                "the client certificate {cert} of {cert_setting} is not for clients; give one whose extended key usage has \
                 clientAuth"
            ),
            Alert::UnknownCA => format!(
                "the server does not trust the CA that issued the client certificate {cert} of {cert_setting}; \
                 give one from the CA in the server's --trusted-ca-file"
            ),
            Alert::CertificateExpired => {
                format!(
                    "the client certificate {cert} of {cert_setting} has expired or is not yet valid; renew it, or correct the \
                     server's clock"
                )
            }
            _ => format!(
                "the server refused the client certificate {cert} of {cert_setting} ({alert}); its log has the reason"
            ),
        }
    }

    /// Describes a server that only accepts TLS connections.
    pub fn explain_tls_server(&self, endpoint: &Endpoint, has_tls_settings: bool) -> String {
        let cacert = self.setting("cacert");
        let url = endpoint.url(true);
        let advice = if has_tls_settings { String::new() } else { format!(" and its CA in {cacert}") };
        format!("the server requires TLS; name it as {url}{advice}")
    }

    /// Describes a server that only accepts connections without TLS.
    pub fn explain_plaintext_server(&self, endpoint: &Endpoint) -> String {
        format!("the server does not use TLS; name it as {}", endpoint.url(false))
    }

    /// Describes a server that closes TLS sessions without an alert.
    pub fn explain_closed_after_handshake(&self, error: &tls::Error) -> String {
        match self.files.map_or("", |files| &files.cert_file) {
            "" => format!(
                "the server closes TLS connections after the handshake ({error}); its log has the reason"
            ),
            cert => format!(
                "the server closes TLS connections after the handshake ({error}), as it does when the client \
                 certificate {cert} is revoked; its log has the reason"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_certificates_are_told_from_other_faults_of_tls() {
        let advisor = Advisor { files: None, flag_prefix: "--", is_for_pages: false };
        for (alert, expected) in [
            (Alert::CertificateExpired, Obstacle::Certificate),
            (Alert::CertificateRequired, Obstacle::Certificate),
            (Alert::UnknownCA, Obstacle::Certificate),
            (Alert::ProtocolVersion, Obstacle::Tls),
        ] {
            let explained = advisor.explain(&tls::Error::of(ErrorKind::Alert(alert), ""));
            assert_eq!(explained.map(|(obstacle, _)| obstacle), Some(expected), "{alert:?}");
        }
    }
}
