//! Parses a client hello, and has Go's error texts for one without versions, cipher suites or protocols that the server
//! supports.

use rustls::{Error, PeerIncompatible};

/// Returns Go's text for an error that was caused by the received client hello, or `None` for other errors.
pub(crate) fn describe(error: &Error, received: &[u8]) -> Option<String> {
    match error {
        Error::PeerIncompatible(
            reason @ (PeerIncompatible::NoCipherSuitesInCommon | PeerIncompatible::NoKxGroupsInCommon),
        ) => {
            let hello = Hello::parse(received)?;
            // Before TLS 1.3 the key exchange was part of the suite.
            if *reason == PeerIncompatible::NoKxGroupsInCommon && hello.versions.contains(&TLS_1_3) {
                return Some("tls: no key exchanges supported by both client and server".into());
            }
            let text = "tls: no cipher suite supported by both client and server; client offered:";
            Some(format!("{text} [{}]", hex(&hello.cipher_suites)))
        }
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig
            | PeerIncompatible::SupportedVersionsExtensionRequired,
        ) => Some(unsupported_versions(&Hello::parse(received)?)),
        Error::NoApplicationProtocol => {
            let offered = Hello::parse(received)?.protocols;
            let offered: Vec<_> =
                offered.iter().map(|name| format!("{:?}", String::from_utf8_lossy(name))).collect();
            Some(format!("tls: client requested unsupported application protocols ([{}])", offered.join(" ")))
        }
        _ => None,
    }
}

/// Returns the text for a client that does not support TLS 1.2 or later. rustls may report another error for such
/// clients.
pub(crate) fn describe_old_client(received: &[u8]) -> Option<String> {
    let hello = Hello::parse(received)?;
    hello.versions.iter().all(|version| *version < TLS_1_2).then(|| unsupported_versions(&hello))
}

fn unsupported_versions(hello: &Hello) -> String {
    format!("tls: client offered only unsupported versions: [{}]", hex(&hello.versions))
}

fn hex(numbers: &[u16]) -> String {
    numbers.iter().map(|number| format!("{number:x}")).collect::<Vec<_>>().join(" ")
}

/// The parts of a client hello that rustls does not expose.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Hello {
    /// Truncated to `SERVER_NAME_BYTES_MAX`.
    pub(crate) server_name: String,
    /// Groups for which the client has sent a key share.
    pub(crate) key_shares: Vec<u16>,
    /// Type of each extension, and its offset in the message.
    extensions: Vec<(u16, usize)>,
    versions: Vec<u16>,
    cipher_suites: Vec<u16>,
    protocols: Vec<Vec<u8>>,
}

const TLS_1_0: u16 = 0x301;
const TLS_1_2: u16 = 0x303;
const TLS_1_3: u16 = 0x304;
const CLIENT_HELLO: u8 = 1;
pub(crate) const SERVER_NAME: u16 = 0;
const APPLICATION_PROTOCOLS: u16 = 16;
const SUPPORTED_VERSIONS: u16 = 43;
const KEY_SHARE: u16 = 51;
const SERVER_NAME_BYTES_MAX: usize = 255;
const RECORD_HEADER_BYTES: usize = 5;
const MESSAGE_HEADER_BYTES: usize = 4;
const RANDOM_BYTES: usize = 32;

impl Hello {
    /// Parses the records of a client hello (RFC 8446, section 4.1.2).
    pub(crate) fn parse(records: &[u8]) -> Option<Hello> {
        Hello::parse_message(&message_offsets(records).map(|offset| records[offset]).collect::<Vec<_>>())
    }

    /// Returns the offset of an extension in the message.
    pub(crate) fn offset_of(&self, extension: u16) -> Option<usize> {
        self.extensions.iter().find(|(kind, _)| *kind == extension).map(|(_, offset)| *offset)
    }

    /// Parses the handshake message at the start of `bytes`. Returns `None` if it is not a client hello.
    pub(crate) fn parse_message(bytes: &[u8]) -> Option<Hello> {
        let mut message = Reader(bytes);
        message.take(MESSAGE_HEADER_BYTES).filter(|header| header[0] == CLIENT_HELLO)?;
        let newest = message.u16()?;
        let _random = message.take(RANDOM_BYTES)?;
        let _session_id = message.vector8()?;
        let mut hello = Hello { cipher_suites: numbers(message.vector16()?), ..Hello::default() };
        let _compression_methods = message.vector8()?;

        let mut extensions = Reader(message.vector16().unwrap_or_default());
        let end = bytes.len() - message.0.len();
        while let Some(kind) = extensions.u16() {
            hello.extensions.push((kind, end - extensions.0.len() - 2));
            let mut body = Reader(extensions.vector16()?);
            match kind {
                SERVER_NAME => {
                    // The name follows the length of the list and its type.
                    let name = body.take(3).and_then(|_| body.vector16()).unwrap_or_default();
                    hello.server_name =
                        String::from_utf8_lossy(&name[..name.len().min(SERVER_NAME_BYTES_MAX)]).into();
                }
                KEY_SHARE => {
                    let mut shares = Reader(body.vector16()?);
                    while let Some(group) = shares.u16()
                        && let Some(_key) = shares.vector16()
                    {
                        hello.key_shares.push(group);
                    }
                }
                SUPPORTED_VERSIONS => hello.versions = numbers(body.vector8()?),
                APPLICATION_PROTOCOLS => {
                    let mut names = Reader(body.vector16()?);
                    while let Some(name) = names.vector8() {
                        hello.protocols.push(name.to_vec());
                    }
                }
                _ => {}
            }
        }

        if hello.versions.is_empty() {
            hello.versions = (TLS_1_0..=newest.min(TLS_1_2)).rev().collect();
        }
        Some(hello)
    }
}

/// Returns the offsets of the bytes of the records that are not headers.
pub(crate) fn message_offsets(records: &[u8]) -> impl Iterator<Item = usize> {
    let mut end = 0;
    let contents = std::iter::from_fn(move || {
        let [_, _, _, high, low, ..] = records[end..] else { return None };
        let start = end + RECORD_HEADER_BYTES;
        end = records.len().min(start + usize::from(u16::from_be_bytes([high, low])));
        Some(start..end)
    });
    contents.flatten()
}

fn numbers(bytes: &[u8]) -> Vec<u16> {
    bytes.as_chunks().0.iter().map(|pair| u16::from_be_bytes(*pair)).collect()
}

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn u16(&mut self) -> Option<u16> {
        self.take(2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    /// Reads a length of one byte, and that number of bytes.
    fn vector8(&mut self) -> Option<&'a [u8]> {
        let length = usize::from(self.take(1)?[0]);
        self.take(length)
    }

    /// Reads a length of two bytes, and that number of bytes.
    fn vector16(&mut self) -> Option<&'a [u8]> {
        let length = usize::from(self.u16()?);
        self.take(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the record of a client hello without extensions. `newest` is the newest version that the client
    /// supports.
    fn hello(newest: u16) -> Vec<u8> {
        let version = newest.to_be_bytes();
        let body = [&version[..], &[7; 32], &[0], &[0, 4, 0xc0, 0x0a, 0, 0xff], &[1, 0]].concat();
        let length = u8::try_from(body.len()).unwrap();
        [&[22, 3, 1, 0, length + 4, 1, 0, 0, length][..], &body].concat()
    }

    #[test]
    fn old_client_is_described_by_its_versions() {
        let text = "tls: client offered only unsupported versions: [302 301]";
        assert_eq!(describe_old_client(&hello(0x302)), Some(text.into()));
        assert_eq!(describe_old_client(&hello(0x303)), None);
        assert_eq!(describe_old_client(&hello(0x302)[..20]), None);
    }
}
