//! Splits DER into elements, for the extensions that x509-parser reads more strictly or more loosely than Go.

use x509_parser::asn1_rs::{Any, FromDer};

pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const PRIMITIVE_0: u8 = 0x80;
pub(super) const CONSTRUCTED_0: u8 = 0xa0;
pub(super) const CONSTRUCTED_1: u8 = 0xa1;

/// Identifier octet and contents of an element.
pub(super) type Element<'a> = (u8, &'a [u8]);

/// Returns the elements that follow each other in `der`.
pub(super) fn elements(mut der: &[u8]) -> Option<Vec<Element<'_>>> {
    let mut elements = Vec::new();
    while let Some(tag) = der.first() {
        let (rest, element) = Any::from_der(der).ok()?;
        elements.push((*tag, element.data));
        der = rest;
    }
    Some(elements)
}

/// Returns the contents of the first element of `der`, which must have the identifier octet `tag`.
pub(super) fn first(der: &[u8], tag: u8) -> Option<&[u8]> {
    let (_, element) = Any::from_der(der).ok()?;
    der.starts_with(&[tag]).then_some(element.data)
}

/// Returns the contents of the elements of `der`, which must all be sequences.
pub(super) fn sequences(der: &[u8]) -> Option<Vec<&[u8]>> {
    elements(der)?.into_iter().map(|(tag, contents)| (tag == SEQUENCE).then_some(contents)).collect()
}
