//! Handshakes with clients whose server name (SNI) is not a DNS name, such as `etcd:2379` or `etcd.1`.
//!
//! Go accepts such names. rustls refuses them, and has no setting for it. Listeners do not use the name, so rustls gets
//! a *masked* client hello, in which the extension has a type that rustls ignores. Both sides authenticate the
//! transcript of the handshake, so the type is restored wherever rustls uses the transcript: in its hash, and in the
//! signature of a TLS 1.2 client. Other handshakes use nothing of this module.
//!
//! Only the first client hello is masked, so the client must have sent a usable key share. Sessions are not resumed.
//! Decision 39 describes the risk.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};

use crate::client_hello::{Hello, SERVER_NAME, message_offsets};

/// An extension type from the range for private use.
const MASKED: u16 = 0xff53;

/// Returns the records of a client hello with a masked server name, and the parsed hello.
pub(crate) fn mask(records: &[u8]) -> Option<(Vec<u8>, Hello)> {
    // An extension of the client with the type `MASKED` would be restored, too.
    let hello = Hello::parse(records).filter(|hello| hello.offset_of(MASKED).is_none())?;
    let mut masked = records.to_vec();
    for (offset, byte) in
        message_offsets(records).skip(hello.offset_of(SERVER_NAME)?).zip(MASKED.to_be_bytes())
    {
        masked[offset] = byte;
    }
    Some((masked, hello))
}

/// Returns handshake messages as the client has sent them.
pub(crate) fn restore(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(messages);
    if let Some(offset) = Hello::parse_message(messages).and_then(|hello| hello.offset_of(MASKED)) {
        restored.to_mut()[offset..offset + 2].copy_from_slice(&SERVER_NAME.to_be_bytes());
    }
    restored
}

/// Returns `provider` for a handshake with a masked client hello.
pub(crate) fn provider(provider: &CryptoProvider, hello: &Hello) -> Arc<CryptoProvider> {
    let mut provider = provider.clone();
    let restoring = |suite: &SupportedCipherSuite| SUITES.iter().find(|own| own.suite() == suite.suite());
    provider.cipher_suites = provider.cipher_suites.iter().filter_map(restoring).copied().collect();

    // With TLS 1.3, a group without a key share would require a second client hello.
    let mut shared = provider.kx_groups.clone();
    shared.retain(|group| hello.key_shares.contains(&group.name().into()));
    if !shared.is_empty() && provider.cipher_suites.iter().any(|suite| suite.tls13().is_some()) {
        provider.kx_groups = shared;
    }
    Arc::new(provider)
}

/// All cipher suites, with hash functions that restore the client hello. rustls requires static references.
static SUITES: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let common = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Restoring(common.hash_provider))),
        ..*common
    };
    let restoring = |suite: &SupportedCipherSuite| match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: common(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: common(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    };
    aws_lc_rs::ALL_CIPHER_SUITES.iter().map(restoring).collect()
});

/// Restores the client hello in the transcript before it passes it to a hash function or a verifier.
#[derive(Debug)]
pub(crate) struct Restoring<T>(pub(crate) T);

impl Hash for Restoring<&'static dyn Hash> {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(&restore(data))
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

impl Context for Restoring<Box<dyn Context>> {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Restoring(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    /// rustls passes whole messages. If it did not, the transcripts would differ, and the handshake would fail.
    fn update(&mut self, data: &[u8]) {
        self.0.update(&restore(data));
    }
}

impl ClientCertVerifier for Restoring<Arc<dyn ClientCertVerifier>> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(&restore(message), cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a client hello with these extensions.
    fn message(extensions: &[u8]) -> Vec<u8> {
        let length = u8::try_from(extensions.len()).unwrap();
        let start = [&[1, 0, 0, 43 + length, 3, 3][..], &[7; 32], &[0, 0, 2, 0xc0, 0x2b, 1, 0, 0, length]];
        [&start.concat(), extensions].concat()
    }

    fn records(message: &[u8], record_bytes: usize) -> Vec<u8> {
        let record = |part: &[u8]| [&[22, 3, 1, 0, u8::try_from(part.len()).unwrap()], part].concat();
        message.chunks(record_bytes).flat_map(record).collect()
    }

    const NAME: &[u8] = b"\0\0\0\x08\0\x06\0\0\x03a:1";

    #[test]
    fn hello_is_masked_and_restored_however_it_is_split_into_records() {
        let (sent, masked) = (message(NAME), message(&[&MASKED.to_be_bytes(), &NAME[2..]].concat()));
        for record_bytes in 1..=sent.len() {
            let (found, hello) = mask(&records(&sent, record_bytes)).unwrap();
            assert_eq!((found, hello.server_name.as_str()), (records(&masked, record_bytes), "a:1"));
        }
        assert_eq!(restore(&masked), sent);
    }

    #[test]
    fn hello_that_cannot_be_restored_is_not_masked() {
        let sent = message(&[&MASKED.to_be_bytes(), &[0, 0][..], NAME].concat());
        assert!(mask(&records(&sent, 200)).is_none());
    }
}
