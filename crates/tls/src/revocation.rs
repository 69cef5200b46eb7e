//! Revocation lists. Like etcd, this only uses their serial numbers, and ignores issuer, signature and dates.

use std::collections::HashSet;

use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use crate::certificate::{hex, parse};
use crate::{Error, files, pem};

/// Serial numbers of revoked certificates.
#[derive(Debug, Default)]
pub(crate) struct RevokedSerials(HashSet<Vec<u8>>);

impl RevokedSerials {
    /// Reads a revocation list in DER, or one or more in PEM. A damaged list is an error, because skipping it would
    /// accept revoked certificates.
    pub(crate) fn read(path: &str) -> Result<RevokedSerials, Error> {
        RevokedSerials::parse(&files::read(path)?)
    }

    pub(crate) fn parse(file: &[u8]) -> Result<RevokedSerials, Error> {
        // DER is tried first, because it may contain bytes that look like PEM.
        if let Ok(revoked) = RevokedSerials::of([file]) {
            return Ok(revoked);
        }
        let blocks: Option<Vec<_>> = pem::blocks(file).collect();
        let blocks = blocks.ok_or_else(malformed)?;
        // The BEGIN or END line of a list may be damaged, so that its block is not recognised.
        let marks = file.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"-----")).count();
        if blocks.is_empty() || marks != 2 * blocks.len() {
            return Err(malformed());
        }
        RevokedSerials::of(blocks.iter().map(::pem::Pem::contents))
    }

    fn of<'a>(lists: impl IntoIterator<Item = &'a [u8]>) -> Result<RevokedSerials, Error> {
        let mut serials = HashSet::new();
        for list in lists {
            let list = CertificateRevocationList::from_der(list);
            let (_, list) = list.map_err(|_| malformed())?;
            serials.extend(list.iter_revoked_certificates().map(|revoked| revoked.serial().to_bytes_be()));
        }
        Ok(RevokedSerials(serials))
    }

    /// Returns an error if a certificate of the chain has been revoked.
    pub(crate) fn check<'a>(&self, chain: impl IntoIterator<Item = &'a [u8]>) -> Result<(), Error> {
        for certificate in chain {
            let serial = parse(certificate)?.tbs_certificate.serial.to_bytes_be();
            if self.0.contains(&serial) {
                return Err(Error::new(format!("transport: certificate serial {} revoked", hex(&serial))));
            }
        }
        Ok(())
    }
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
        let read = |text: &[u8]| RevokedSerials::parse(text).map(|revoked| revoked.0.len());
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
