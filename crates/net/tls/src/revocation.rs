//! Revocation lists.
//!
//! Like etcd, this only uses the serial numbers of a list, and ignores its signature and dates.

use std::collections::HashSet;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::ca_file::CaFile;
use crate::certificate::parse;
use crate::chain::Certificate;
use crate::{Error, files, pem};

/// What a revocation needs to know about a certificate of a chain.
pub(crate) struct Link {
    serial: Vec<u8>,
    /// Name of the issuer.
    issuer: Vec<u8>,
    der: Box<[u8]>,
}

impl Link {
    pub(crate) fn of(der: &CertificateDer<'_>) -> Result<Link, Error> {
        let certificate = parse(der)?;
        let serial = certificate.serial.to_bytes_be();
        let issuer = certificate.issuer().as_raw().to_vec();
        Ok(Link { serial, issuer, der: der[..].into() })
    }

    pub(crate) fn der(&self) -> CertificateDer<'_> {
        self.der[..].into()
    }

    /// Only the signature distinguishes a CA from its replacement with the same name. Whoever has the key of a revoked
    /// CA can choose the key identifier of a certificate.
    fn is_issued_by(&self, ca: &Certificate) -> bool {
        self.issuer == ca.subject && Certificate::decode(&self.der).is_ok_and(|own| own.is_signed_by(ca))
    }
}

/// The contents of a revocation list.
#[derive(Debug, Default)]
pub(crate) struct RevokedSerials {
    /// Serial numbers, by the name of the issuer of their list.
    lists: Vec<(Vec<u8>, HashSet<Vec<u8>>)>,
    /// Trusted CAs that are revoked or were issued by a revoked one, with the serial number that is on the list. The
    /// other side of a connection need not send the certificates of these CAs.
    authorities: Vec<(Certificate, Vec<u8>)>,
}

impl RevokedSerials {
    /// Reads a revocation list in DER, or one or more in PEM. A damaged list is an error, because skipping it would
    /// accept revoked certificates.
    pub(crate) fn read(path: &str, cas: &CaFile) -> Result<RevokedSerials, Error> {
        let mut revoked = RevokedSerials::parse(&files::read(path)?)?;
        if !cas.path.is_empty() {
            revoked.add_authorities(&cas.read()?.certificates());
        }
        Ok(revoked)
    }

    pub(crate) fn parse(file: &[u8]) -> Result<RevokedSerials, Error> {
        // DER is tried first, because it may contain bytes that look like PEM.
        if let Ok(revoked) = RevokedSerials::of([file]) {
            return Ok(revoked);
        }
        let blocks = pem::intact_blocks(file).ok_or_else(malformed)?;
        RevokedSerials::of(blocks.iter().map(::pem::Pem::contents))
    }

    fn of<'a>(lists: impl IntoIterator<Item = &'a [u8]>) -> Result<RevokedSerials, Error> {
        let mut revoked = RevokedSerials::default();
        for list in lists {
            let list = CertificateRevocationList::from_der(list);
            let (_, list) = list.map_err(|_| malformed())?;
            let serials = list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be());
            revoked.lists.push((list.issuer().as_raw().to_vec(), serials.collect()));
        }
        Ok(revoked)
    }

    /// Finds the revoked intermediate CAs among the trusted ones. Here the issuer of a list counts, because unrelated
    /// CAs in one file often have the same small serial numbers.
    fn add_authorities(&mut self, trusted: &[CertificateDer<'_>]) {
        let decoded = |der: &CertificateDer<'_>| Some((Certificate::decode(der).ok()?, Link::of(der).ok()?));
        let mut rest: Vec<_> = trusted.iter().filter_map(decoded).collect();
        rest.retain(|(ca, link)| ca.subject != link.issuer);

        while let Some((at, serial)) = self.find_revoked_authority(&rest) {
            self.authorities.push((rest.swap_remove(at).0, serial));
        }
    }

    /// Returns the index of a CA that is on the list of its issuer, or whose issuer is revoked, and the serial number
    /// that is on the list.
    fn find_revoked_authority(&self, candidates: &[(Certificate, Link)]) -> Option<(usize, Vec<u8>)> {
        candidates.iter().enumerate().find_map(|(at, (_, link))| {
            let mut own_lists = self.lists.iter().filter(|(issuer, _)| *issuer == link.issuer);
            let listed = own_lists.find_map(|(_, serials)| serials.get(&link.serial));
            Some((at, listed.or_else(|| self.revoked_issuer(link))?.clone()))
        })
    }

    fn revoked_issuer(&self, link: &Link) -> Option<&Vec<u8>> {
        self.authorities.iter().find(|(ca, _)| link.is_issued_by(ca)).map(|(_, serial)| serial)
    }

    /// Returns an error if a certificate of the chain or its issuer has been revoked.
    pub(crate) fn check(&self, chain: &[Link]) -> Result<(), Error> {
        for link in chain {
            let listed = self.lists.iter().find_map(|(_, serials)| serials.get(&link.serial));
            if let Some(serial) = listed.or_else(|| self.revoked_issuer(link)) {
                return Err(Error::new(format!(
                    "transport: certificate serial {} revoked",
                    data_encoding::HEXLOWER.encode(serial)
                )));
            }
        }
        Ok(())
    }
}

/// Reads the revocation list at `path`, if that is not empty.
///
/// # Errors
/// The list cannot be used, so that all certificates would be refused.
pub fn check_revocation_list(path: &str) -> Result<(), Error> {
    if path.is_empty() { Ok(()) } else { RevokedSerials::parse(&files::read(path)?).map(drop) }
}

fn malformed() -> Error {
    Error::new("x509: malformed crl")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a list in PEM with one serial number.
    fn list(number: u64) -> String {
        let revoked = rcgen::RevokedCertParams {
            serial_number: number.into(),
            revocation_time: std::time::SystemTime::UNIX_EPOCH.into(),
            reason_code: None,
            invalidity_date: None,
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: std::time::SystemTime::UNIX_EPOCH.into(),
            next_update: std::time::SystemTime::now().into(),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        let mut authority = rcgen::CertificateParams::default();
        authority.key_usages = vec![rcgen::KeyUsagePurpose::CrlSign];
        let key = rcgen::KeyPair::generate().unwrap();
        let issuer = rcgen::CertifiedIssuer::self_signed(authority, key).unwrap();
        params.signed_by(&issuer).unwrap().pem().unwrap()
    }

    #[test]
    fn truncated_and_damaged_lists_are_refused() {
        let (first, second) = (list(0x11), list(0x22));
        let whole = format!("{first}{second}");
        let read = |text: &[u8]| RevokedSerials::parse(text).map(|revoked| revoked.lists.len());
        assert_eq!(read(whole.as_bytes()), Ok(2));
        let der = [::pem::parse(&first).unwrap().contents(), b"\n-"].concat();
        assert_eq!(read(&der), Ok(1), "the last bytes look like a truncated PEM block");
        // Truncating only the final dashes and line break does not matter.
        for len in first.len() + 1..whole.len() - 6 {
            assert_eq!(read(&whole.as_bytes()[..len]), Err(malformed()), "{:?}", &whole[..len]);
        }
        // Damages the END line of the first list and the BEGIN line of the second. Damage within a list can go
        // unnoticed, because the signature is not checked.
        proptest!(|(at in first.len() - 24..first.len() + 24, byte: u8)| {
            let mut damaged = whole.clone().into_bytes();
            damaged[at] = byte;
            let found = read(&damaged);
            prop_assert!(found == Ok(2) || found.is_err(), "{:?}", found);
        });
    }
}
