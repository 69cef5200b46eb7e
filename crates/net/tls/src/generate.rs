//! Generates the self-signed certificates of `--auto-tls` and `--peer-auto-tls`.

use std::io::Write;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::SystemTime;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::signature::{ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P521_SHA512, SanType,
};

use crate::text::io_reason;
use crate::{Error, Files, expiry};

/// A self-signed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelfSignedCert {
    /// Paths of `cert.pem` and `key.pem`, for listeners and for outgoing connections. Other fields are not set.
    pub files: Files,
    /// Expiry of the certificate if it was created now; `None` if it already existed.
    pub new_cert_expiry: Option<SystemTime>,
}

/// Returns the certificate in `dir`. Creates a new one if there is none, if it has expired, or if its key does not
/// match.
///
/// `hosts` are the host names and addresses of the member, without ports. The certificate is valid for `years` years of
/// 365 days.
///
/// # Errors
/// `years` is 0, or the files cannot be written.
pub fn generate_self_signed(dir: &Path, hosts: &[String], years: u32) -> Result<SelfSignedCert, Error> {
    if years == 0 {
        return Err(Error::new("selfSignedCertValidity is invalid,it should be greater than 0"));
    }

    let path =
        |name: &str| std::path::absolute(dir.join(name)).map(|path| path.to_string_lossy().into_owned());
    let io = |error| open_error(&dir.display().to_string(), &error);
    let cert_file = path("cert.pem").map_err(io)?;
    let key_file = path("key.pem").map_err(io)?;
    let files = Files {
        client_cert_file: cert_file.clone(),
        client_key_file: key_file.clone(),
        cert_file,
        key_file,
        ..Files::default()
    };

    let is_valid = expiry::first_expiry(&files.cert_file).is_some_and(|end| end > SystemTime::now());
    // A previous renewal may have failed after it had written the certificate, and left the old key.
    if is_valid && crate::pem::key_pair(&files.cert_file, &files.key_file).is_ok() {
        return Ok(SelfSignedCert { files, new_cert_expiry: None });
    }

    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io)?;
    let (certificate, key, end) = self_signed(hosts, years)?;
    write(&files.cert_file, 0o666, &pem::Pem::new("CERTIFICATE", certificate))?;
    write(&files.key_file, 0o600, &pem::Pem::new("EC PRIVATE KEY", key))?;
    Ok(SelfSignedCert { files, new_cert_expiry: Some(end) })
}

/// Returns certificate and key in DER, and the expiry.
fn self_signed(hosts: &[String], years: u32) -> Result<(Vec<u8>, Vec<u8>, SystemTime), Error> {
    let failed = |error: rcgen::Error| Error::new(format!("x509: {error}"));
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512).map_err(failed)?;
    let now = SystemTime::now();
    let end = now + std::time::Duration::from_secs(u64::from(years) * 365 * 24 * 60 * 60);

    let mut params = CertificateParams::default();
    params.not_before = now.into();
    params.not_after = end.into();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages =
        vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment, KeyUsagePurpose::CrlSign];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let names = hosts.iter().map(|host| match host.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => Ok(SanType::DnsName(host.as_str().try_into()?)),
    });
    params.subject_alt_names = names.collect::<Result<_, _>>().map_err(failed)?;

    let certificate = params.self_signed(&key).map_err(failed)?;
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P521_SHA512_ASN1_SIGNING, key.serialized_der());
    let sec1 = pair.ok().and_then(|pair| pair.private_key().as_der().ok());
    let sec1 = sec1.ok_or_else(|| Error::new("x509: cannot encode the private key"))?;
    Ok((certificate.der().to_vec(), sec1.as_ref().to_vec(), end))
}

fn write(path: &str, mode: u32, block: &pem::Pem) -> Result<(), Error> {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    let text = pem::encode_config(block, config);
    let file = std::fs::OpenOptions::new().write(true).create(true).truncate(true).mode(mode).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| open_error(path, &error))
}

fn open_error(path: &str, error: &std::io::Error) -> Error {
    let kind = crate::ErrorKind::File { path: path.into(), kind: error.kind() };
    Error::of(kind, format!("open {path}: {}", io_reason(error)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Acceptor, Protocols, Role};

    fn generate(dir: &Path, years: u32) -> Result<SelfSignedCert, Error> {
        generate_self_signed(dir, &["127.0.0.1".into(), "localhost".into(), String::new()], years)
    }

    #[test]
    fn generated_certificate_is_reused_if_its_files_exist_and_match() {
        let temp_dir = tempfile::tempdir().unwrap();
        let dir = temp_dir.path().join("fixtures/client");
        let generated = generate(&dir, 1).unwrap();
        assert!(generated.new_cert_expiry.is_some());
        assert!(Acceptor::new(&generated.files, &Protocols::default(), Role::Client).is_ok());
        let text = std::fs::read_to_string(&generated.files.key_file).unwrap();
        assert!(text.starts_with("-----BEGIN EC PRIVATE KEY-----\n"));
        assert_eq!(generate(&dir, 1).unwrap(), SelfSignedCert { new_cert_expiry: None, ..generated.clone() });
        std::fs::remove_file(&generated.files.key_file).unwrap();
        assert!(generate(&dir, 1).unwrap().new_cert_expiry.is_some());
        std::fs::write(&generated.files.key_file, text).unwrap();
        assert!(
            generate(&dir, 1).unwrap().new_cert_expiry.is_some(),
            "the key belongs to another certificate"
        );
    }

    #[test]
    fn expired_certificate_is_replaced() {
        let temp_dir = tempfile::tempdir().unwrap();
        let generated = generate(temp_dir.path(), 1).unwrap();
        let mut params = CertificateParams::default();
        params.not_after = SystemTime::UNIX_EPOCH.into();
        let key = KeyPair::generate().unwrap();
        let expired = params.self_signed(&key).unwrap();
        std::fs::write(&generated.files.cert_file, expired.pem()).unwrap();
        std::fs::write(&generated.files.key_file, key.serialize_pem()).unwrap();
        assert!(generate(temp_dir.path(), 1).unwrap().new_cert_expiry.is_some());
    }

    #[test]
    fn validity_of_no_years_is_refused() {
        let error = generate(Path::new("/proc/nonexistent"), 0).unwrap_err();
        assert_eq!(error.to_string(), "selfSignedCertValidity is invalid,it should be greater than 0");
    }
}
