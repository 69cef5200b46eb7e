//! TLS in `balsa-bench`: all connections are encrypted, and clients and members authenticate with certificates.
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use benchmark::encryption::Encryption;
use benchmark::wire::Target;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tls::ClientFiles;

use crate::Result;

/// Set once, before the first server starts, because every scenario opens its own connections.
static TLS: OnceLock<Tls> = OnceLock::new();
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

struct Tls {
    client: Arc<Encryption>,
    server_flags: Vec<String>,
    tool_flags: [String; 3],
}

/// Flags of a server and the files that [`create`] creates.
const FILES: [(&str, &str); 6] = [
    ("--cert-file", "tls.crt"),
    ("--key-file", "tls.key"),
    ("--trusted-ca-file", "ca.crt"),
    ("--peer-cert-file", "tls.crt"),
    ("--peer-key-file", "tls.key"),
    ("--peer-trusted-ca-file", "ca.crt"),
];

/// Creates a CA (`ca.crt`) and a certificate for local servers and clients (`tls.crt`, `tls.key`) in `dir`.
pub fn create(dir: &Path) -> Result<()> {
    let ca_key = KeyPair::generate()?;
    let mut ca = CertificateParams::new(Vec::new())?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_certificate = ca.self_signed(&ca_key)?;
    let key = KeyPair::generate()?;
    let mut leaf = CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()])?;
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = leaf.signed_by(&key, &Issuer::new(ca, ca_key))?;
    for (name, pem) in
        [("ca.crt", ca_certificate.pem()), ("tls.crt", certificate.pem()), ("tls.key", key.serialize_pem())]
    {
        std::fs::write(dir.join(name), pem)?;
    }
    Ok(())
}

/// Creates certificates in `dir` for [`set_enabled`].
pub fn prepare(dir: &Path) -> Result<()> {
    create(dir)?;
    let path = |file| dir.join(file).display().to_string();
    let client = Encryption::new(&ClientFiles {
        ca_file: path("ca.crt"),
        cert_file: path("tls.crt"),
        key_file: path("tls.key"),
        ..ClientFiles::default()
    })?;
    let files = FILES.iter().map(|(flag, file)| format!("{flag}={}", path(file)));
    let server_flags =
        files.chain(["--client-cert-auth".to_owned(), "--peer-client-cert-auth".to_owned()]).collect();
    let tool_flags = [("--cacert", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key")]
        .map(|(flag, file)| format!("{flag}={}", path(file)));
    TLS.set(Tls { client: Arc::new(client), server_flags, tool_flags })
        .map_err(|_| "the certificates exist already")?;
    Ok(())
}

/// Sets whether new servers and connections use TLS.
pub fn set_enabled(is_enabled: bool) {
    IS_ENABLED.store(is_enabled, Ordering::Relaxed);
    Target::set_local_encryption(client().cloned());
}

fn enabled() -> Option<&'static Tls> {
    TLS.get().filter(|_| IS_ENABLED.load(Ordering::Relaxed))
}

/// Returns the TLS settings of clients, or `None` without TLS.
pub fn client() -> Option<&'static Arc<Encryption>> {
    enabled().map(|tls| &tls.client)
}

/// Returns the flags of `etcdctl`; none without TLS.
pub fn tool_flags() -> &'static [String] {
    enabled().map_or(&[], |tls| &tls.tool_flags)
}

/// Returns the flags of servers; none without TLS.
pub fn flags() -> &'static [String] {
    enabled().map_or(&[], |tls| &tls.server_flags)
}
