//! Certificate files, which are read again when they change.

use std::fmt;
use std::sync::Arc;

use crate::{Error, pem, redact_pkcs11_pin};

/// Certificate files of a member for connections with clients or with peers. The fields are named like etcd's flags.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Files {
    /// Certificate chain of the listeners, leaf first.
    pub cert_file: String,
    /// Private key of `cert_file`. With the feature `pkcs11`, this and other keys can also be URIs of keys in a token.
    pub key_file: String,
    /// Certificate chain for outgoing connections; `cert_file` if empty.
    pub client_cert_file: String,
    /// Private key of `client_cert_file`.
    pub client_key_file: String,
    /// CA certificates for verifying the other side; those of the operating system if empty.
    pub trusted_ca_file: String,
    /// Revocation list in DER or PEM.
    pub crl_file: String,
    /// Listeners require client certificates. They also do so if `trusted_ca_file` is set.
    pub client_cert_auth: bool,
    /// Allowed common names in the certificate of the other side. An empty list allows all.
    pub allowed_cn: Vec<String>,
    /// Allowed host names and IP addresses. The certificate of the other side must be valid for at least one of them.
    /// An empty list allows all.
    pub allowed_hostname: Vec<String>,
    /// Accept certificates of peers that are not valid for the address from which the peer connects.
    pub skip_client_san_verification: bool,
}

/// Omits the PIN that the URI of a key may contain.
impl fmt::Debug for Files {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Files")
            .field("cert_file", &self.cert_file)
            .field("key_file", &redact_pkcs11_pin(&self.key_file))
            .field("client_cert_file", &self.client_cert_file)
            .field("client_key_file", &redact_pkcs11_pin(&self.client_key_file))
            .field("trusted_ca_file", &self.trusted_ca_file)
            .field("crl_file", &self.crl_file)
            .field("client_cert_auth", &self.client_cert_auth)
            .field("allowed_cn", &self.allowed_cn)
            .field("allowed_hostname", &self.allowed_hostname)
            .field("skip_client_san_verification", &self.skip_client_san_verification)
            .finish()
    }
}

impl Files {
    /// Returns whether neither a certificate nor a key is configured.
    pub fn is_empty(&self) -> bool {
        self.cert_file.is_empty() && self.key_file.is_empty()
    }

    /// Returns whether only certificates with certain names are accepted.
    pub fn has_allow_list(&self) -> bool {
        self.allowed_cn.iter().chain(&self.allowed_hostname).any(|name| !name.is_empty())
    }

    /// Returns whether listeners require client certificates.
    pub fn requires_client_certificate(&self) -> bool {
        self.client_cert_auth || !self.trusted_ca_file.is_empty()
    }
}

/// Certificate files and names for outgoing connections.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// CA certificates for verifying the server; those of the operating system if empty.
    pub ca_file: String,
    /// Certificate chain to send if the server requests one; none if empty.
    pub cert_file: String,
    /// Private key of `cert_file`.
    pub key_file: String,
    /// Accept all server certificates.
    pub skip_verify: bool,
    /// Name for which the server's certificate must be valid, instead of the dialled host.
    pub server_name: Option<String>,
    /// Allowed common names in the server's certificate. An empty list allows all.
    pub allowed_cn: Vec<String>,
    /// Allowed host names and IP addresses. The server's certificate must be valid for at least one of them. An empty
    /// list allows all.
    pub allowed_hostname: Vec<String>,
}

/// Omits the PIN that the URI of a key may contain.
impl fmt::Debug for ClientFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientFiles")
            .field("ca_file", &self.ca_file)
            .field("cert_file", &self.cert_file)
            .field("key_file", &redact_pkcs11_pin(&self.key_file))
            .field("skip_verify", &self.skip_verify)
            .field("server_name", &self.server_name)
            .field("allowed_cn", &self.allowed_cn)
            .field("allowed_hostname", &self.allowed_hostname)
            .finish()
    }
}

impl From<&Files> for ClientFiles {
    /// Returns the files for connections from this member to its peers.
    fn from(files: &Files) -> ClientFiles {
        let (cert_file, key_file) = match files.client_cert_file.as_str() {
            "" => (&files.cert_file, &files.key_file),
            _ => (&files.client_cert_file, &files.client_key_file),
        };
        ClientFiles {
            ca_file: files.trusted_ca_file.clone(),
            cert_file: cert_file.clone(),
            key_file: key_file.clone(),
            skip_verify: false,
            server_name: None,
            allowed_cn: files.allowed_cn.clone(),
            allowed_hostname: files.allowed_hostname.clone(),
        }
    }
}

/// Reads a file. Errors have the text of Go.
pub(crate) fn read(path: &str) -> Result<Vec<u8>, Error> {
    std::fs::read(path).map_err(|error| {
        let operation = if error.kind() == std::io::ErrorKind::IsADirectory { "read" } else { "open" };
        let kind = crate::ErrorKind::File { path: path.into(), kind: error.kind() };
        Error::of(kind, format!("{operation} {path}: {}", crate::text::io_reason(&error)))
    })
}

pub(crate) type Reloadable<T> = nonblocking::Reloadable<T, Error>;

/// Creates a value that `load` reads from `paths`. Ignores empty paths and PKCS #11 URIs.
pub(crate) fn reloadable<'a, T: Clone + Send + 'static>(
    paths: impl IntoIterator<Item = &'a String>,
    load: impl Fn() -> Result<T, Error> + Send + Sync + 'static,
) -> Arc<Reloadable<T>> {
    let is_file = |path: &&String| !path.is_empty() && !path.starts_with(pem::PKCS11);
    Reloadable::new(paths.into_iter().filter(is_file).cloned().collect(), load)
}
