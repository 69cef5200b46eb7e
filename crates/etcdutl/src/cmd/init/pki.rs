//! The two certificate authorities, and what they issue. A renewal keeps the key and the subject, so old and new
//! certificates work together.
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData,
};
use x509_parser::extensions::ParsedExtension;

use super::{Folder, Result};

/// Keeps certificates after their renewal, because a revocation must name each.
pub const REPLACED: &str = "ca/replaced";
const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 3650;
/// Members warn for as long before a certificate expires.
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
    name: &'static str,
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    /// Reads or creates an authority. Renews it if it would expire before what it issues.
    pub fn open(
        folder: &mut Folder,
        name: &'static str,
        is_new: bool,
        issued: Validity,
    ) -> Result<Authority> {
        let (stem, common_name) = (format!("ca/{name}"), authority_name(name));
        let key = key(folder, &stem, is_new)?;
        let params = authority_params(name)?;
        let certificate = match lasting(folder, &stem, (Subject::Name(&common_name), &key), issued.days)? {
            Some(certificate) => certificate,
            None => params.self_signed(&key)?.pem(),
        };
        folder.set(&format!("{stem}.pem"), certificate.clone())?;
        Ok(Authority { name, issuer: Issuer::new(params, key), certificate })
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
        let (Subject::Name(name) | Subject::Unit(name)) = subject;
        if validity.replaces_keys
            || lasting(folder, &stem, (subject, &key), RENEWAL_DAYS)?.is_none()
            || validity.renews
        {
            if let Some(old) = folder.read(&format!("{stem}.pem"))? {
                folder.set(
                    &format!("{REPLACED}/{name}.{}.pem", chrono::Utc::now().format("%Y%m%d-%H%M%S%.3f")),
                    old,
                )?;
            }
            let serves = (!addresses.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth);
            let mut params = params(subject, addresses, validity.days)?;
            params.extended_key_usages =
                serves.into_iter().chain([ExtendedKeyUsagePurpose::ClientAuth]).collect();
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            (params.is_ca, params.use_authority_key_identifier_extension) = (IsCa::ExplicitNoCa, true);
            folder.set(&format!("{stem}.pem"), params.signed_by(&key, &self.issuer)?.pem())?;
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

pub struct Description {
    /// The subject key identifier in lowercase hex.
    pub key_id: String,
    /// Time since the certificate was issued, rounded up.
    pub age_s: u64,
}

/// Describes `certificate`, if `init` has made that for an authority called `name`.
pub fn describe_authority(name: &str, certificate: &str) -> Option<Description> {
    authority_key(name, certificate)?;
    let (_, pem) = x509_parser::pem::parse_x509_pem(certificate.trim_start().as_bytes()).ok()?;
    let parsed = pem.parse_x509().ok()?;
    let key_id = parsed.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(data_encoding::HEXLOWER.encode(id.0)),
        _ => None,
    })?;
    // `params` lets a certificate begin a day early.
    let issued_s = parsed.validity().not_before.timestamp() + DAY.as_secs().cast_signed();
    let age_s = u64::try_from(chrono::Utc::now().timestamp() + 1 - issued_s).unwrap_or(0);
    Some(Description { key_id, age_s })
}

fn key(folder: &mut Folder, stem: &str, is_new: bool) -> Result<KeyPair> {
    let pem = folder.key(&format!("{stem}.key"), is_new, || Ok(KeyPair::generate()?.serialize_pem()))?;
    Ok(KeyPair::from_pem(&pem)
        .map_err(|_| format!("{stem}.key is not a private key; restore it from a copy"))?)
}

fn params(subject: Subject<'_>, addresses: Vec<String>, days: u32) -> Result<CertificateParams> {
    let (mut params, now) = (CertificateParams::new(addresses)?, SystemTime::now());
    params.distinguished_name = rcgen::DistinguishedName::new();
    match subject {
        Subject::Name(name) => params.distinguished_name.push(DnType::CommonName, name),
        Subject::Unit(unit) => params.distinguished_name.push(DnType::OrganizationalUnitName, unit),
    }
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    // The clocks of other machines may be behind.
    (params.not_before, params.not_after) = ((now - DAY).into(), (now + DAY * days).into());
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
