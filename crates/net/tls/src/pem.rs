//! Reads certificates and private keys from PEM files. Accepts the same files as Go's `crypto/tls`, and returns the
//! same errors.

use std::sync::Arc;

use base64::Engine;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::certificate::{parse, rsa_key_bits};
use crate::chain::Certificate;
#[cfg(feature = "pkcs11")]
use crate::pkcs11::private_key as token_key;
use crate::text::redact_pkcs11_pin;
use crate::{Error, ErrorKind, files};

const CERTIFICATE: &str = "CERTIFICATE";
const PRIVATE_KEY: &str = "PRIVATE KEY";
const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";
/// Files that were joined can have several of these.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// Like Go's decoder, this one ignores the unused bits of the last digit.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &base64::alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true),
);
/// Prefix of the URI of a key in a PKCS #11 token, which can be used instead of a key file.
pub(crate) const PKCS11: &str = "pkcs11:";

/// Reads a certificate chain and its private key.
pub(crate) fn key_pair(cert_file: &str, key_file: &str) -> Result<Arc<CertifiedKey>, Error> {
    if cert_file.is_empty() || key_file.is_empty() {
        let key_file = redact_pkcs11_pin(key_file);
        let text = format!("KeyFile and CertFile must both be present[key: {key_file}, cert: {cert_file}]");
        return Err(Error::of(ErrorKind::IncompletePair, text));
    }

    if key_file.starts_with(PKCS11) {
        let chain = certificates(cert_file)?;
        let key = token_key(key_file, &chain[0])?;
        return Ok(Arc::new(CertifiedKey::new(chain, key)));
    }

    let cert_pem = files::read(cert_file)?;
    let key_pem = files::read(key_file)?;
    let chain = chain(&valid_blocks(&cert_pem))
        .map_err(|error| error.in_files(format!("the certificate {cert_file}")))?;
    let key = private_key(valid_blocks(&key_pem), &chain[0], key_file).map_err(|error| {
        // PKCS #8 has the word in the label of the block, and the older forms have it in a header.
        match String::from_utf8_lossy(&key_pem).contains("ENCRYPTED") {
            true => Error::new(format!(
                "{error}; the key in {key_file} is encrypted, so decrypt it with 'openssl pkey -in FILE -out NEW-FILE'"
            )),
            false => error.in_files(format!("the key {key_file} of the certificate {cert_file}")),
        }
    })?;
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Decodes the CA certificates in the file at `path`, which may be empty. Skips damaged blocks unless all are damaged.
pub(crate) fn authorities(file: &[u8], path: &str) -> Result<Vec<Certificate>, Error> {
    let valid = valid_blocks(file);
    if valid.is_empty() && blocks(file).next().is_some() {
        return Err(Error::new(format!("x509: every PEM block in {path} is damaged; replace the CA file")));
    }
    valid.iter().map(|block| Certificate::decode(block.contents())).collect()
}

/// Like [`authorities`], but refuses a file with a damaged block, or without any.
pub(crate) fn intact_authorities(file: &[u8]) -> Result<Vec<Certificate>, Error> {
    let blocks =
        intact_blocks(file).ok_or_else(|| Error::new("the file has a damaged PEM block, or none"))?;
    blocks.iter().map(|block| Certificate::decode(block.contents())).collect()
}

/// Returns the PEM blocks of a file, unless one is damaged or there are none.
pub(crate) fn intact_blocks(file: &[u8]) -> Option<Vec<pem::Pem>> {
    let blocks: Vec<_> = blocks(file).collect::<Option<_>>()?;
    // A block whose BEGIN line is damaged or indented is not recognized.
    let is_boundary = |line: &&[u8]| without_byte_order_mark(line).trim_ascii_start().starts_with(DASHES);
    let boundaries = file.split(|byte| *byte == b'\n').filter(is_boundary).count();
    (!blocks.is_empty() && boundaries == 2 * blocks.len()).then_some(blocks)
}

fn without_byte_order_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)
}

/// Reads the certificates of a file and skips its other blocks.
pub(crate) fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    chain(&valid_blocks(&files::read(path)?))
}

/// Returns the PEM blocks of a file, with `None` for each damaged or truncated one. Skips text between blocks.
fn blocks(file: &[u8]) -> impl Iterator<Item = Option<pem::Pem>> {
    // If the file was truncated, its last line may be an incomplete BEGIN line.
    let begins_block = |line: &[u8]| line.starts_with(BEGIN) || (!line.is_empty() && BEGIN.starts_with(line));

    let mut end = 0;
    let lines = file.split_inclusive(|byte| *byte == b'\n').map(move |line| {
        end += line.len();
        let line = without_byte_order_mark(line);
        (end - line.len(), line)
    });
    let mut starts = lines.filter(move |(_, line)| begins_block(line)).map(|(start, _)| start).peekable();
    std::iter::from_fn(move || {
        let start = starts.next()?;
        let end = starts.peek().copied().unwrap_or(file.len());
        Some(decode_block(&file[start..end]))
    })
}

/// Decodes the block at the start of `text`, and drops its headers. The crate `pem` is not used for this, because it
/// takes everything before an empty line for headers.
fn decode_block(text: &[u8]) -> Option<pem::Pem> {
    let mut lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    let tag = lines.next()?.strip_prefix(BEGIN)?.strip_suffix(DASHES)?;
    let mut digits = Vec::new();
    for line in lines.skip_while(|line| line.contains(&b':')) {
        if let Some(end) = line.strip_prefix(END) {
            let contents = BASE64.decode(digits).ok().filter(|_| end.strip_suffix(DASHES) == Some(tag))?;
            return Some(pem::Pem::new(String::from_utf8_lossy(tag), contents));
        }
        digits.extend(line.iter().filter(|byte| !byte.is_ascii_whitespace()));
    }
    None
}

/// Returns the first valid PEM block of a file in the regular form, for libraries that accept fewer forms than Go.
#[must_use]
pub fn first_pem_block(file: &[u8]) -> Option<String> {
    blocks(file).flatten().next().map(|block| pem::encode(&block))
}

fn valid_blocks(file: &[u8]) -> Vec<pem::Pem> {
    blocks(file).flatten().collect()
}

fn chain(blocks: &[pem::Pem]) -> Result<Vec<CertificateDer<'static>>, Error> {
    let is_certificate = |block: &&pem::Pem| block.tag() == CERTIFICATE;
    let chain: Vec<_> = blocks.iter().filter(is_certificate).map(|b| b.contents().to_vec().into()).collect();
    if !chain.is_empty() {
        return Ok(chain);
    }

    let text = match blocks {
        [] => {
            return Err(Error::of(ErrorKind::NoPem, "tls: failed to find any PEM data in certificate input"));
        }
        [only] if only.tag().ends_with(PRIVATE_KEY) => {
            "tls: failed to find certificate PEM data in certificate input, but did find a private key; \
             PEM inputs may have been switched"
                .to_owned()
        }
        _ => format!(
            "tls: failed to find \"CERTIFICATE\" PEM block in certificate input after skipping PEM blocks of the \
             following types: [{}]",
            tags(blocks)
        ),
    };
    Err(Error::new(text))
}

fn private_key(
    blocks: Vec<pem::Pem>,
    leaf: &CertificateDer<'_>,
    path: &str,
) -> Result<Arc<dyn SigningKey>, Error> {
    let is_key = |tag: &str| tag == PRIVATE_KEY || tag.ends_with(" PRIVATE KEY");
    let Some(block) = blocks.iter().find(|block| is_key(block.tag())) else {
        return Err(Error::new(match blocks.as_slice() {
            [] => return Err(Error::of(ErrorKind::NoPem, "tls: failed to find any PEM data in key input")),
            [only] if only.tag() == CERTIFICATE => {
                "tls: found a certificate rather than a key in the PEM for the private key".into()
            }
            _ => format!(
                "tls: failed to find PEM block with type ending in \"PRIVATE KEY\" in key input after skipping PEM \
                 blocks of the following types: [{}]",
                tags(&blocks)
            ),
        }));
    };

    Certificate::decode(leaf)?;
    let certificate = parse(leaf)?;
    let public_key = certificate.public_key();
    check_key_length(&certificate, path)?;

    let key = parse_key(block.contents()).ok_or_else(|| Error::new("tls: failed to parse private key"))?;
    let spki = key.public_key().ok_or_else(|| Error::new("tls: unknown public key algorithm"))?;
    if spki.as_ref() == public_key.raw {
        return Ok(key);
    }

    let same_type = SubjectPublicKeyInfo::from_der(spki.as_ref())
        .is_ok_and(|(_, key_info)| key_info.algorithm.algorithm == public_key.algorithm.algorithm);
    Err(Error::of(
        ErrorKind::WrongKey,
        match same_type {
            true => "tls: private key does not match public key",
            false => "tls: private key type does not match public key type",
        },
    ))
}

/// Returns an error if the certificate has an RSA key that is too short. `path` is the path of the key.
pub(crate) fn check_key_length(certificate: &X509Certificate<'_>, path: &str) -> Result<(), Error> {
    let Some(bits @ ..2048) = rsa_key_bits(certificate.public_key()) else { return Ok(()) };
    Err(Error::new(format!(
        "tls: RSA key of {bits} bits in {path} is too short to be safe; create a certificate with an ECDSA key or an \
         RSA key of at least 2048 bits"
    )))
}

#[cfg(not(feature = "pkcs11"))]
fn token_key(_uri: &str, _leaf: &CertificateDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    Err(Error::new(
        "the private key is in a PKCS #11 token, which this build cannot use; build it with `cargo build --release \
         -p balsa-server --features pkcs11`, or name a key file",
    ))
}

/// Parses a private key. The label of a PEM block does not reliably indicate the format, so all three are tried.
fn parse_key(der: &[u8]) -> Option<Arc<dyn SigningKey>> {
    let forms = [
        PrivateKeyDer::Pkcs1(der.to_vec().into()),
        PrivateKeyDer::Pkcs8(der.to_vec().into()),
        PrivateKeyDer::Sec1(der.to_vec().into()),
    ];
    forms.iter().find_map(|form| any_supported_type(form).ok())
}

fn tags(blocks: &[pem::Pem]) -> String {
    blocks.iter().map(pem::Pem::tag).collect::<Vec<_>>().join(" ")
}
