//! The two certificate authorities, and what they issue. A renewal keeps the key and the subject, so old and new
//! certificates work together.
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevokedCertParams,
};
use x509_parser::extensions::ParsedExtension;

use super::rotation::certificates;
use super::{Folder, Result};

const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 3650;
/// A certificate is renewed this many days before it expires, which is when members begin to warn.
const RENEWAL_DAYS: u32 = 30;

#[derive(Clone, Copy)]
pub struct Validity {
    pub days: u32,
    /// Whether a certificate is renewed although it is not due.
    pub renews: bool,
    /// Whether each certificate is issued anew, for a new key.
    pub replaces_keys: bool,
}

impl Validity {
    pub fn new(days: i64, renews: bool) -> Result<Validity> {
        let days = u32::try_from(days).ok().filter(|days| (1..=AUTHORITY_DAYS).contains(days));
        Ok(Validity {
            days: days.ok_or(format!("--days must be from 1 to {AUTHORITY_DAYS}"))?,
            renews,
            replaces_keys: false,
        })
    }
}

/// Whom a certificate names.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// A common name, which etcd takes for a user.
    Name(&'a str),
    /// An organizational unit. Once there are users, the JSON gateway refuses certificates with a common name.
    Unit(&'a str),
}

pub struct Authority {
    pub name: &'static str,
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
    /// What servers present after their own certificate. See [`cross_sign`].
    chain: Vec<String>,
}

impl Authority {
    /// Reads or creates an authority. Renews it if it would expire before what it issues.
    pub fn open(
        folder: &mut Folder,
        name: &'static str,
        is_new: bool,
        issued: Validity,
    ) -> Result<Authority> {
        let stem = format!("ca/{name}");
        let common_name = authority_name(name);
        let key = key(folder, &stem, is_new)?;
        let params = authority_params(name)?;

        let certificate = match lasting(folder, &stem, (Subject::Name(&common_name), &key), issued.days)? {
            Some(certificate) => certificate,
            None => params.self_signed(&key)?.pem(),
        };
        folder.set(&format!("{stem}.pem"), certificate.clone())?;

        // An expiring certificate in the chain would raise alerts, like any other.
        let crossed = folder.read(&cross_file(name))?.unwrap_or_default();
        let is_lasting =
            |text: &&str| expiry(text).is_some_and(|end| end > SystemTime::now() + DAY * RENEWAL_DAYS);
        let is_for_this_key = |first: &str| authority_key(name, first).as_deref() == Some(key.der_bytes());
        let is_current = certificates(&crossed).next().is_some_and(is_for_this_key);
        let chain =
            certificates(&crossed).filter(|_| is_current).take_while(is_lasting).map(String::from).collect();

        Ok(Authority { name, issuer: Issuer::new(params, key), certificate, chain })
    }

    /// Returns until when clients work that trust only the previous CA.
    pub fn cross_signed_until(&self) -> Option<SystemTime> {
        Some(expiry(self.chain.first()?)? - DAY * RENEWAL_DAYS)
    }

    /// Returns a revocation list in DER.
    pub fn sign_list(&self, serials: &BTreeSet<Vec<u8>>) -> Result<Vec<u8>> {
        let now = SystemTime::now();
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: serial.clone().into(),
            revocation_time: now.into(),
            reason_code: None,
            invalidity_date: None,
        });

        let params = CertificateRevocationListParams {
            this_update: (now - DAY).into(),
            next_update: (now + DAY * AUTHORITY_DAYS).into(),
            // The list only grows.
            crl_number: (serials.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        Ok(params.signed_by(&self.issuer)?.der().to_vec())
    }

    /// Puts the current chain at the end of a server's certificate file.
    fn complete_chain(&self, folder: &mut Folder, path: &str) -> Result<()> {
        let text = folder.require(path)?;
        let (crossed, others): (Vec<_>, Vec<_>) =
            certificates(&text).partition(|certificate| authority_key(self.name, certificate).is_some());
        if crossed == self.chain {
            return Ok(());
        }
        let all = others.into_iter().chain(self.chain.iter().map(String::as_str));
        folder.set(path, String::from_iter(all.map(|certificate| format!("{certificate}\n"))))
    }

    /// Provides `dir` with a key, a valid certificate for a common name and addresses, and the authority's certificate.
    pub fn issue(
        &self,
        folder: &mut Folder,
        [dir, file]: [&str; 2],
        (subject, addresses): (Subject<'_>, Vec<String>),
        is_new: bool,
        validity: Validity,
    ) -> Result<()> {
        let stem = format!("{dir}/{file}");
        if validity.replaces_keys {
            folder.replace_key(&format!("{stem}.key"), KeyPair::generate()?.serialize_pem())?;
        }

        let key = key(folder, &stem, is_new)?;
        let is_server = !addresses.is_empty();
        let is_due =
            validity.replaces_keys || lasting(folder, &stem, (subject, &key), RENEWAL_DAYS)?.is_none();
        if is_due || validity.renews {
            let serves = is_server.then_some(ExtendedKeyUsagePurpose::ServerAuth);
            let mut params = params(subject, addresses, validity.days)?;
            params.extended_key_usages =
                serves.into_iter().chain([ExtendedKeyUsagePurpose::ClientAuth]).collect();
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.is_ca = IsCa::ExplicitNoCa;
            params.use_authority_key_identifier_extension = true;
            folder.set(&format!("{stem}.pem"), params.signed_by(&key, &self.issuer)?.pem())?;
        }
        if is_server {
            self.complete_chain(folder, &format!("{stem}.pem"))?;
        }

        // The user may have added other authorities.
        let path = format!("{dir}/{}.pem", self.name);
        match folder.read(&path)?.filter(|trusted| trusted.matches("BEGIN CERTIFICATE").count() > 1) {
            Some(trusted) if trusted.contains(self.certificate.trim()) => Ok(()),
            trusted => folder.set(&path, self.certificate.clone() + &trusted.unwrap_or_default()),
        }
    }
}

pub fn authority_name(name: &str) -> String {
    format!("etcd {name}")
}

fn authority_params(name: &str) -> Result<CertificateParams> {
    let mut params = params(Subject::Name(&authority_name(name)), Vec::new(), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

/// Returns the key and the certificate of a new authority.
pub fn new_authority(name: &str) -> Result<(String, String)> {
    let key = KeyPair::generate()?;
    let certificate = authority_params(name)?.self_signed(&key)?;
    Ok((key.serialize_pem(), certificate.pem()))
}

/// Returns the public key in `certificate`, if `init` has made that for an authority called `name`.
pub fn authority_key(name: &str, certificate: &str) -> Option<Vec<u8>> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.trim_start().as_bytes()).ok()?;
    let parsed = pem.parse_x509().ok()?;
    let is_own = parsed.subject().to_string() == format!("CN={}", authority_name(name));
    let key = parsed.public_key().subject_public_key.data.to_vec();
    is_own.then_some(key)
}

/// Returns the subject key identifier in lowercase hex, if `init` has made `certificate` for an authority called `name`.
pub fn authority_key_id(name: &str, certificate: &str) -> Option<String> {
    authority_key(name, certificate)?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.trim_start().as_bytes()).ok()?;
    pem.parse_x509().ok()?.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(data_encoding::HEXLOWER.encode(id.0)),
        _ => None,
    })
}

/// Returns the file with the results of [`cross_sign`], the latest first.
pub fn cross_file(name: &str) -> String {
    format!("ca/{name}.cross.pem")
}

/// Returns a certificate in which the current authority vouches for its successor, until it expires itself. With that in
/// the chain of a server, clients work before they have the new CA file. Returns `None` without the current key.
pub fn cross_sign(folder: &Folder, name: &str, new_key: &str) -> Result<Option<String>> {
    let new_key = KeyPair::from_pem(new_key)?;
    let old_certificate = folder.read(&format!("ca/{name}.pem"))?.unwrap_or_default();
    let old_key = folder.read(&format!("ca/{name}.key"))?.and_then(|pem| KeyPair::from_pem(&pem).ok());
    // An interrupted run may have replaced the key already.
    let old_key = old_key.filter(|key| {
        authority_key(name, &old_certificate).as_deref() == Some(key.der_bytes())
            && key.der_bytes() != new_key.der_bytes()
    });
    let Some((old_key, end)) = old_key.zip(expiry(&old_certificate)) else { return Ok(None) };

    let mut params = authority_params(name)?;
    params.not_after = end.into();
    // Both CAs have one name, so OpenSSL would take the certificate for self-signed without this.
    params.use_authority_key_identifier_extension = true;
    Ok(Some(params.signed_by(&new_key, &Issuer::new(authority_params(name)?, old_key))?.pem()))
}

fn expiry(certificate: &str) -> Option<SystemTime> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.trim_start().as_bytes()).ok()?;
    Some(pem.parse_x509().ok()?.validity().not_after.to_datetime().into())
}

fn key(folder: &mut Folder, stem: &str, is_new: bool) -> Result<KeyPair> {
    let pem = folder.key(&format!("{stem}.key"), is_new, || Ok(KeyPair::generate()?.serialize_pem()))?;
    Ok(KeyPair::from_pem(&pem)
        .map_err(|_| format!("{stem}.key is not a private key; restore it from a copy"))?)
}

fn params(subject: Subject<'_>, addresses: Vec<String>, days: u32) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(addresses)?;
    let now = SystemTime::now();
    params.distinguished_name = rcgen::DistinguishedName::new();

    match subject {
        Subject::Name(name) => params.distinguished_name.push(DnType::CommonName, name),
        Subject::Unit(unit) => params.distinguished_name.push(DnType::OrganizationalUnitName, unit),
    }

    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    // The clocks of other machines may be behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}

/// Returns the certificate if there is one that lasts for `days`. Fails if it belongs to another name or key.
fn lasting(
    folder: &Folder,
    stem: &str,
    (subject, key): (Subject<'_>, &KeyPair),
    days: u32,
) -> Result<Option<String>> {
    let subject = match subject {
        Subject::Name(name) => format!("CN={name}"),
        Subject::Unit(unit) => format!("OU={unit}"),
    };

    let Some(text) = folder.read(&format!("{stem}.pem"))? else { return Ok(None) };
    let pem = x509_parser::pem::parse_x509_pem(text.as_bytes()).ok().map(|(_, pem)| pem);
    let certificate = pem.as_ref().and_then(|pem| pem.parse_x509().ok()).filter(|certificate| {
        certificate.subject().to_string() == subject
            && *certificate.public_key().subject_public_key.data == *key.der_bytes()
    });

    let certificate = certificate.ok_or(format!(
        "{stem}.pem is not the certificate that init has made for {stem}.key; restore both from a copy"
    ))?;
    Ok(certificate
        .validity()
        .time_to_expiration()
        .is_some_and(|left| left > DAY * (days - 1))
        .then_some(text))
}
