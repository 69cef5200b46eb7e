//! Describes certificates for operators: whose they are, who has issued them, and when they have changed.

use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use crate::certificate::{Names, attribute_text, parse};
use crate::event::{self, Event};
use crate::{ClientCertificate, pem};

impl ClientCertificate {
    pub(crate) fn new(certificate: &X509Certificate<'_>) -> ClientCertificate {
        let issuer_key_id =
            certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
                ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
                _ => None,
            });
        ClientCertificate {
            common_name: Names::from_certificate(certificate).common_name,
            serial: HEXLOWER.encode(&certificate.tbs_certificate.serial.to_bytes_be()),
            issuer: certificate
                .issuer()
                .iter_common_name()
                .last()
                .and_then(attribute_text)
                .unwrap_or_default(),
            issuer_key_id: issuer_key_id.map(|id| HEXLOWER.encode(id.0)).unwrap_or_default(),
            not_after: certificate.validity().not_after.timestamp(),
        }
    }
}

/// Describes the first certificate of a file, if it can be read.
fn first_certificate(path: &str) -> Option<ClientCertificate> {
    Some(ClientCertificate::new(&parse(pem::certificates(path).ok()?.first()?).ok()?))
}

/// Describes the certificate that a listener presents. Returns `None` if it or its key file cannot be used.
pub fn own_certificate(files: &crate::Files) -> Option<ClientCertificate> {
    // A check of a key in a token would log in to that token.
    if !files.key_file.starts_with(pem::PKCS11) {
        pem::key_pair(&files.cert_file, &files.key_file).ok()?;
    }
    first_certificate(&files.cert_file)
}

/// Returns the identifiers of the keys in a CA file, in hexadecimal digits. Returns none if it cannot be read.
pub fn key_ids(path: &str) -> Vec<String> {
    let key_id = |der: &rustls::pki_types::CertificateDer<'_>| {
        parse(der).ok()?.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(HEXLOWER.encode(id.0)),
            _ => None,
        })
    };
    pem::certificates(path).unwrap_or_default().iter().filter_map(key_id).collect()
}

/// Reports when a listener has loaded another certificate than before.
#[derive(Default)]
pub(crate) struct Reloads(Mutex<Option<ClientCertificate>>);

impl Reloads {
    pub(crate) fn note(&self, path: &str) {
        let Some(certificate) = first_certificate(path) else { return };
        let previous = self.0.lock().replace(certificate.clone());
        if previous.is_some_and(|previous| previous != certificate) {
            event::report(Event::Reloaded { path, certificate: &certificate });
        }
    }
}
