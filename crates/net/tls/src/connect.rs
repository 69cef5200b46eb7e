//! Opens TLS connections to servers.

use std::fmt;
use std::sync::Arc;

use rustls::SupportedProtocolVersion;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ClientConfig, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::allow::AllowList;
use crate::ca_file::CaFile;
use crate::files::{Reloadable, reloadable};
use crate::recheck::Recheck;
use crate::stream::Revocable;
use crate::text::tls_text;
use crate::trust::{Trust, Usage};
use crate::verify::{AnyServer, Verifier};
use crate::{ClientFiles, Error, Protocols, pem};

/// A dialled TLS connection.
pub type ClientStream<S> = Revocable<tokio_rustls::client::TlsStream<S>>;

/// Opens TLS sessions over connected sockets.
pub struct Connector {
    files: ClientFiles,
    provider: Arc<CryptoProvider>,
    versions: &'static [&'static SupportedProtocolVersion],
    alpn: Vec<Vec<u8>>,
    identity: Arc<Reloadable<Arc<Identity>>>,
    cas: Arc<CaFile>,
    recheck: Option<Arc<Recheck>>,
    is_anonymous: bool,
}

/// Settings that were loaded from the files of a connector.
struct Identity {
    key: Option<Arc<CertifiedKey>>,
    /// `None` if server certificates are not verified.
    trust: Option<Arc<Trust>>,
}

impl Identity {
    fn load(files: &ClientFiles, cas: &CaFile) -> Result<Identity, Error> {
        let has_key = !files.cert_file.is_empty() || !files.key_file.is_empty();
        let key = has_key.then(|| pem::key_pair(&files.cert_file, &files.key_file)).transpose()?;
        let trust = (!files.skip_verify).then(|| cas.read()).transpose()?;
        Ok(Identity { key, trust })
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Connector {
    /// Reads and checks the files. `alpn` lists the protocols to offer, such as `h2`, in order of preference.
    ///
    /// # Errors
    /// A file is missing or invalid, or settings are mutually exclusive.
    pub fn new(files: &ClientFiles, protocols: &Protocols, alpn: &[&str]) -> Result<Connector, Error> {
        let provider = protocols.provider()?;
        let allowed = AllowList::new(&files.allowed_cn, &files.allowed_hostname)?;
        let cas = CaFile::new(&files.ca_file, allowed, provider.clone());
        let identity = {
            let files = files.clone();
            let cas = cas.clone();
            move || Identity::load(&files, &cas).map(Arc::new)
        };

        let connector = Connector {
            files: files.clone(),
            provider,
            versions: protocols.versions()?,
            alpn: alpn.iter().map(|name| name.as_bytes().to_vec()).collect(),
            identity: reloadable([&files.cert_file, &files.key_file, &files.ca_file], identity),
            cas,
            recheck: None,
            is_anonymous: false,
        };

        connector.identity.get()?;
        Ok(connector)
    }

    /// Refuses servers whose certificates are on the revocation list at `path`, and closes open connections to them.
    /// An empty path means no list. Also closes the connections to servers whose CA is removed.
    ///
    /// # Errors
    /// The thread that watches the files cannot be started.
    pub fn with_crl_file(self, path: &str) -> Result<Connector, Error> {
        Ok(Connector { recheck: Recheck::start(path, &self.cas, Usage::Server)?, ..self })
    }

    /// With `is_anonymous`, refuses to connect while the own certificate has a common name, which a member would take as
    /// the user of each call without a token. The files may change at any time.
    #[must_use]
    pub fn anonymous(self, is_anonymous: bool) -> Connector {
        Connector { is_anonymous, ..self }
    }

    /// Performs the handshake over a connected socket, without a timeout. `host` is the name or address that was
    /// dialled, without port.
    ///
    /// With TLS 1.3, a server may reject the client's certificate after the handshake. In this case the first read
    /// fails, and [`error_text`](crate::error_text) returns the reason.
    ///
    /// # Errors
    /// The handshake failed, or a certificate was rejected.
    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        host: &str,
    ) -> Result<ClientStream<S>, Error> {
        let identity = self.identity.read().await?;
        if self.is_anonymous
            && let Some(leaf) = identity.key.as_ref().and_then(|key| key.cert.first())
        {
            let name = crate::certificate::common_name_of(leaf)?;
            let file = &self.files.cert_file;
            if !name.is_empty() {
                return Err(Error::new(format!("cert has non empty Common Name ({name}): {file}")));
            }
        }

        let host = self.files.server_name.as_deref().filter(|name| !name.is_empty()).unwrap_or(host);
        let verifier = identity.trust.clone().map(|trust| Arc::new(Verifier::new(trust, host.to_owned())));
        let config =
            self.config(&identity, verifier.clone()).map_err(|error| Error::new(tls_text(&error)))?;

        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let stream = connector.connect(sni_name(host), socket).await;
        let stream = stream.map_err(|error| match verifier.and_then(|verifier| verifier.take_refusal()) {
            Some(refusal) => refusal.error,
            None => Error::from(&error),
        })?;

        let mut registration = None;
        if let Some(recheck) = &self.recheck {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            registration = Some(recheck.admit(chain, identity.trust.clone(), host.to_owned()).await?);
        }
        Ok(Revocable::new(stream, registration))
    }

    fn config(
        &self,
        identity: &Identity,
        verifier: Option<Arc<Verifier>>,
    ) -> Result<ClientConfig, rustls::Error> {
        let algorithms = self.provider.signature_verification_algorithms;
        let verifier: Arc<dyn ServerCertVerifier> = match verifier {
            Some(verifier) => verifier,
            None => Arc::new(AnyServer(algorithms)),
        };

        let builder = ClientConfig::builder_with_provider(self.provider.clone());
        let builder = builder.with_protocol_versions(self.versions)?;
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
        let mut config = match identity.key.clone() {
            Some(key) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))),
            None => builder.with_no_client_auth(),
        };

        config.alpn_protocols = self.alpn.clone();
        config.resumption = Resumption::disabled();
        Ok(config)
    }
}

/// Returns the server name for SNI. rustls does not send IP addresses, so an address replaces names that are not DNS
/// names, such as the path of a socket. The verifier does not use this name.
fn sni_name(host: &str) -> ServerName<'static> {
    let host = host.trim_start_matches('[').trim_end_matches([']', '.']);
    ServerName::try_from(host.to_owned())
        .unwrap_or(ServerName::IpAddress(std::net::IpAddr::from([0, 0, 0, 0]).into()))
}
