//! Accepts TLS connections.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Accepted, ClientHello, NoServerSessionStorage, ProducesTickets};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, HandshakeKind, PeerMisbehaved, ServerConfig, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout_at};
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;

use crate::allow::AllowList;
use crate::ca_file::CaFile;
use crate::certificate::{Names, parse};
use crate::client_hello::Hello;
use crate::files::{Reloadable, reloadable};
use crate::inventory::Reloads;
use crate::recheck::{Recheck, Registration};
use crate::server_name::{self, Restoring};
use crate::stream::Revocable;
use crate::text::{error_text, redact_pkcs11_pin, tls_text};
use crate::trust::{Trust, Usage};
use crate::verify::Verifier;
use crate::{Error, ErrorKind, Files, Protocols, address, client_hello, pem};

/// An accepted TLS connection.
pub type ServerStream<S> = Revocable<TlsStream<S>>;

/// Purpose of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Client requests over gRPC and HTTP.
    Client,
    /// Client requests over gRPC only.
    GrpcOnly,
    /// Metrics and health checks.
    Metrics,
    /// Other members.
    Peer,
}

impl Role {
    fn alpn_protocols(self) -> Vec<Vec<u8>> {
        match self {
            Role::Client | Role::Metrics => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
            Role::GrpcOnly => vec![b"h2".to_vec()],
            Role::Peer => vec![b"http/1.1".to_vec()],
        }
    }

    /// Returns the timeouts for the client hello and for the whole handshake.
    fn timeouts(self) -> (Duration, Duration) {
        let (hello, handshake) = match self {
            Role::Client | Role::Metrics => (10, 10),
            Role::GrpcOnly => (120, 120),
            Role::Peer => (5, 10),
        };
        (Duration::from_secs(hello), Duration::from_secs(handshake))
    }
}

/// The verified certificate of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientCertificate {
    /// Common name of the subject; with authentication enabled, the user's name.
    pub common_name: String,
    /// Serial number in hexadecimal digits.
    pub serial: String,
    /// Common name of the issuer.
    pub issuer: String,
    /// Identifier of the issuer's key in hexadecimal digits, or empty.
    pub issuer_key_id: String,
    /// Expiry in seconds since 1970.
    pub not_after: i64,
}

/// A rejected connection, with the fields that etcd logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rejected {
    /// Server name (SNI) that the client sent; empty if it dialled an IP address.
    pub server_name: String,
    /// IP addresses in the client's certificate, if its chain was verified.
    pub ip_addresses: Option<Vec<String>>,
    /// DNS names in the client's certificate, if its chain was verified.
    pub dns_names: Option<Vec<String>>,
    /// The reason.
    pub error: String,
    /// The kind of the reason.
    pub kind: ErrorKind,
    /// The files of this side that cannot be used.
    pub files: Option<String>,
    /// The client closed the connection before the handshake completed, as health checks of load balancers do. This
    /// should only be logged at debug level.
    pub is_silent: bool,
}

impl Rejected {
    fn set_names(&mut self, names: &Names) {
        self.ip_addresses = Some(names.ip_addresses.iter().map(ToString::to_string).collect());
        self.dns_names = Some(names.dns_names.clone());
    }
}

/// Accepts TLS connections of one listener.
pub struct Acceptor {
    role: Role,
    files: Files,
    provider: Arc<CryptoProvider>,
    /// `provider` without the slow groups. Used whenever the client supports one of the remaining groups.
    preferred_provider: Arc<CryptoProvider>,
    versions: &'static [&'static SupportedProtocolVersion],
    credentials: Arc<Reloadable<Arc<Credentials>>>,
    recheck: Option<Arc<Recheck>>,
}

/// Key pair and trusted CAs of an acceptor, reloaded when their files change.
struct Credentials {
    key: Arc<CertifiedKey>,
    /// Present if client certificates are required.
    trust: Option<Arc<Trust>>,
    /// Keys of session tickets. They are replaced when the files change, so that sessions cannot be resumed after their
    /// CA was removed.
    tickets: Arc<dyn ProducesTickets>,
}

impl Credentials {
    fn load(files: &Files, cas: &CaFile) -> Result<Credentials, Error> {
        let key = pem::key_pair(&files.cert_file, &files.key_file)?;
        let trust = files.requires_client_certificate().then(|| cas.read()).transpose()?;
        let tickets = Ticketer::new().map_err(|error| Error::new(tls_text(&error)))?;
        Ok(Credentials { key, trust, tickets })
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor")
            .field("role", &self.role)
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

impl Acceptor {
    /// Reads and checks the files.
    ///
    /// # Errors
    /// A file is missing or invalid, or settings are mutually exclusive.
    pub fn new(files: &Files, protocols: &Protocols, role: Role) -> Result<Acceptor, Error> {
        let provider = protocols.provider()?;
        let allowed = AllowList::new(&files.allowed_cn, &files.allowed_hostname)?;
        let cas = CaFile::new(&files.trusted_ca_file, allowed, provider.clone());
        let load = {
            let files = files.clone();
            let cas = cas.clone();
            let reloads = Reloads::default();
            move || Credentials::load(&files, &cas).map(Arc::new).inspect(|_| reloads.note(&files.cert_file))
        };
        let acceptor = Acceptor {
            role,
            files: files.clone(),
            preferred_provider: Protocols::without_slow_groups(&provider),
            provider,
            versions: protocols.versions()?,
            credentials: reloadable([&files.cert_file, &files.key_file, &files.trusted_ca_file], load),
            recheck: Recheck::start(&files.crl_file, &cas, Usage::Client)?,
        };

        acceptor.credentials.get()?;
        let cert = &files.client_cert_file;
        let key = &files.client_key_file;
        if cert.is_empty() != key.is_empty() {
            let key = redact_pkcs11_pin(key);
            // The text is etcd's, including the stray bracket.
            return Err(Error::of(
                crate::ErrorKind::IncompletePair,
                format!(
                    "ClientKeyFile and ClientCertFile must both be present or both absent: key: {key}, cert: {cert}]"
                ),
            ));
        }
        if !cert.is_empty() {
            pem::key_pair(cert, key)?;
        }
        if role == Role::Client {
            protocols.check_http2()?;
        }
        Ok(acceptor)
    }

    /// Performs the handshake and verifies the client's certificate. Dropping the future closes the connection.
    ///
    /// # Errors
    /// The handshake failed or timed out, or the certificate was rejected. The connection has been closed.
    #[expect(clippy::result_large_err, reason = "a session is larger still")]
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        remote: Option<SocketAddr>,
    ) -> Result<(ServerStream<S>, Option<ClientCertificate>), Rejected> {
        let mut rejected = Rejected::default();
        // The handshake future is large. Unboxed, it would occupy the caller's task for the life of the connection.
        let result = match Box::pin(self.handshake(socket, remote, &mut rejected)).await {
            Ok((stream, trust)) => {
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let checked = self.check_certificate(chain, trust, remote, &mut rejected).await;
                let checked = checked.map_err(|text| Error::of(ErrorKind::Disallowed, text));
                checked.map(|(certificate, registration)| (Revocable::new(stream, registration), certificate))
            }
            Err(error) => Err(error),
        };

        result.map_err(|error| {
            rejected.error = error.to_string();
            rejected.is_silent = error.is_eof();
            rejected.kind = error.kind().clone();
            rejected.files = error.files().map(String::from);
            rejected
        })
    }

    /// Performs the handshake. Returns the stream, and the CAs that have accepted the certificate of the client.
    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut socket: S,
        remote: Option<SocketAddr>,
        rejected: &mut Rejected,
    ) -> Result<(TlsStream<S>, Option<Arc<Trust>>), Error> {
        let start = Instant::now();
        let timed_out = || Error::of(ErrorKind::Abandoned, timeout_error(remote));
        let (hello_timeout, timeout) = self.role.timeouts();
        let hello = timeout_at(start + hello_timeout, read_client_hello(&mut socket)).await;
        let ReceivedHello { accepted, received, masked } = hello.unwrap_or_else(|_| Err(timed_out()))?;
        rejected.server_name = match &masked {
            Some(hello) => hello.server_name.clone(),
            None => accepted.client_hello().server_name().unwrap_or_default().to_owned(),
        };

        let credentials = match self.credentials.read().await {
            Ok(credentials) => credentials,
            Err(error) => {
                let _ =
                    timeout_at(start + timeout, socket.write_all(&alert(AlertDescription::InternalError)))
                        .await;
                return Err(error);
            }
        };

        let verifier = credentials.trust.clone().map(|trust| Arc::new(Verifier::new(trust, String::new())));
        let config = self.config(&accepted.client_hello(), masked.as_ref(), &credentials, verifier.clone());
        let config = config.map_err(|error| tls_text(&error))?;
        let handshake = StartHandshake::from_parts(accepted, socket).into_stream(config);
        let result = timeout_at(start + timeout, handshake).await.map_err(|_| timed_out())?;
        let stream = result.map_err(|error| {
            if let Some(refusal) = verifier.and_then(|verifier| verifier.take_refusal()) {
                if let Some(names) = &refusal.names {
                    rejected.set_names(names);
                }
                return refusal.error;
            }
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
            let text = inner.and_then(|inner| client_hello::describe(inner, &received));
            text.map_or_else(|| Error::from(&error), Error::new)
        })?;

        // rustls does not verify the certificate of a resumed session again. The certificate or its CA may have expired
        // since.
        let (_, connection) = stream.get_ref();
        if connection.handshake_kind() == Some(HandshakeKind::Resumed)
            && let (Some(trust), Some([leaf, chain @ ..])) =
                (&credentials.trust, connection.peer_certificates())
        {
            let checked = trust.check(leaf, chain, None, Usage::Client, UnixTime::now());
            checked.map_err(|refusal| refusal.error)?;
        }
        Ok((stream, credentials.trust.clone()))
    }

    /// Runs the checks that the handshake omits: a peer's address against its SANs, and the chain against the CRL.
    async fn check_certificate(
        &self,
        chain: &[CertificateDer<'_>],
        trust: Option<Arc<Trust>>,
        remote: Option<SocketAddr>,
        rejected: &mut Rejected,
    ) -> Result<(Option<ClientCertificate>, Option<Registration>), String> {
        let Some(leaf) = chain.first() else { return Ok((None, None)) };
        let parsed = parse(leaf).map_err(|error| error.to_string())?;
        let names = Names::from_certificate(&parsed);
        rejected.set_names(&names);

        if self.role == Role::Peer
            && !self.files.skip_client_san_verification
            && let Some(remote) = remote
        {
            Box::pin(address::check(&names, remote.ip())).await?;
        }

        let mut registration = None;
        if let Some(recheck) = &self.recheck {
            // Go's notation for an unnamed Unix socket is `@`.
            let remote = remote.map_or_else(|| "@".into(), |remote| remote.to_string());
            registration =
                Some(recheck.admit(chain, trust, remote).await.map_err(|error| error.to_string())?);
        }
        Ok((Some(ClientCertificate::new(&parsed)), registration))
    }

    fn config(
        &self,
        client: &ClientHello<'_>,
        masked: Option<&Hello>,
        credentials: &Credentials,
        verifier: Option<Arc<Verifier>>,
    ) -> Result<Arc<ServerConfig>, rustls::Error> {
        let provider = match masked {
            Some(hello) => server_name::provider(&self.provider, hello),
            None if has_common_group(&self.preferred_provider, client) => self.preferred_provider.clone(),
            None => self.provider.clone(),
        };

        let builder = ServerConfig::builder_with_provider(provider);
        let builder = builder.with_protocol_versions(self.versions)?;
        let builder = match verifier.map(|verifier| verifier as Arc<dyn ClientCertVerifier>) {
            Some(verifier) if masked.is_some() => {
                builder.with_client_cert_verifier(Arc::new(Restoring(verifier)))
            }
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };

        let key = Arc::new(SingleCertAndKey::from(credentials.key.clone()));
        let mut config = builder.with_cert_resolver(key);
        config.alpn_protocols = self.role.alpn_protocols();
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        if masked.is_none() {
            config.ticketer = credentials.tickets.clone();
        }
        config.send_tls13_tickets = 1;
        Ok(Arc::new(config))
    }
}

/// Returns whether client and provider have a key exchange group in common.
fn has_common_group(provider: &CryptoProvider, client: &ClientHello<'_>) -> bool {
    let groups = client.named_groups().unwrap_or_default();
    provider.kx_groups.iter().any(|group| groups.contains(&group.name()))
}

fn timeout_error(remote: Option<SocketAddr>) -> String {
    let remote = remote.map(|remote| format!(" {remote}")).unwrap_or_default();
    format!("read tcp{remote}: i/o timeout")
}

/// Returns the unencrypted record of a fatal alert, for connections that are rejected before rustls handles them.
fn alert(description: AlertDescription) -> [u8; 7] {
    // The version is 3.1 (TLS 1.0), the 16-bit length is 2, and the level is 2 (fatal).
    [ALERT_RECORD, 3, 1, 0, 2, 2, description.into()]
}

/// Content types of TLS records.
const ALERT_RECORD: u8 = 21;
const HANDSHAKE_RECORD: u8 = 22;

/// Bytes to read at a time until the client hello is complete.
const HELLO_CHUNK: usize = 4096;

struct ReceivedHello {
    accepted: Accepted,
    /// The bytes that the client has sent.
    received: Vec<u8>,
    /// Present if rustls only accepted the hello with a masked server name.
    masked: Option<Hello>,
}

async fn read_client_hello<S: AsyncRead + AsyncWrite + Unpin>(
    socket: &mut S,
) -> Result<ReceivedHello, Error> {
    let mut acceptor = rustls::server::Acceptor::default();
    let mut received = Vec::new();
    loop {
        let start = received.len();
        received.reserve(HELLO_CHUNK);
        if socket.read_buf(&mut received).await.map_err(|error| Error::from(&error))? == 0 {
            return Err(Error::eof());
        }
        if !looks_like_tls(&received) {
            return Err(Error::of(ErrorKind::NotTls, "tls: first record does not look like a TLS handshake"));
        }

        feed(&mut acceptor, &received[start..])?;
        let mut result = acceptor.accept();
        let mut masked = None;
        if let Err((rustls::Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName), _)) =
            result
            && let Some((records, hello)) = server_name::mask(&received)
        {
            acceptor = rustls::server::Acceptor::default();
            feed(&mut acceptor, &records)?;
            result = acceptor.accept();
            masked = Some(hello);
        }

        match result {
            Ok(Some(accepted)) => return Ok(ReceivedHello { accepted, received, masked }),
            Ok(None) if masked.is_some() => return Err(Error::new("tls: invalid client hello")),
            Ok(None) => {}
            Err((error, mut reply)) => {
                if let Some(text) = client_hello::describe_old_client(&received) {
                    let _ = socket.write_all(&alert(AlertDescription::ProtocolVersion)).await;
                    return Err(Error::new(text));
                }
                let mut record = Vec::new();
                let _ = reply.write_all(&mut record);
                let _ = socket.write_all(&record).await;
                return Err(Error::new(tls_text(&error)));
            }
        }
    }
}

fn feed(acceptor: &mut rustls::server::Acceptor, mut bytes: &[u8]) -> Result<(), String> {
    while !bytes.is_empty() {
        acceptor.read_tls(&mut bytes).map_err(|error| error_text(&error))?;
    }
    Ok(())
}

/// Returns whether the bytes can be the header of a TLS record: type, version and length.
fn looks_like_tls(received: &[u8]) -> bool {
    match received {
        [kind, major, _, _, _, ..] => matches!(*kind, ALERT_RECORD | HANDSHAKE_RECORD) && *major < 0x10,
        _ => true,
    }
}
