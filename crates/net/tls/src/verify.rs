//! Certificate verifiers for rustls, based on `Trust`. Unlike those of webpki, they support certificates of version 1.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, PeerIncompatible, SignatureScheme};
use webpki::RawPublicKeyEntity;

use crate::certificate::parse;
use crate::trust::{Refusal, Trust, Usage};

/// Implements the methods that the verifiers of clients and servers share, with the algorithms in the given field.
macro_rules! verify_signatures {
    ($($algorithms:tt)+) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            signature(&self.$($algorithms)+, message, cert, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            verify_tls13_signature_with_raw_key(message, &public_key(cert)?, signed, &self.$($algorithms)+)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$($algorithms)+.supported_schemes()
        }
    };
}

/// Verifier for a single handshake. It stores the text of a refusal, because rustls's errors cannot contain it.
#[derive(Debug)]
pub(crate) struct Verifier {
    trust: Arc<Trust>,
    host: String,
    refused: Mutex<Option<Refusal>>,
}

impl Verifier {
    /// `host` is the name for which the certificate of a server must be valid. Not used for client certificates.
    pub(crate) fn new(trust: Arc<Trust>, host: String) -> Verifier {
        Verifier { trust, host, refused: Mutex::default() }
    }

    /// Returns why the certificate was refused.
    pub(crate) fn take_refusal(&self) -> Option<Refusal> {
        self.refused.lock().take()
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: Usage,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let host = (usage == Usage::Server).then_some(self.host.as_str());
        let checked = self.trust.check(leaf, intermediates, host, usage, now);
        let Err(refusal) = checked else { return Ok(()) };

        let alert = refusal.alert();
        *self.refused.lock() = Some(refusal);
        Err(alert.into())
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.trust.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, Usage::Client, now).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!(trust.algorithms);
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.verify(end_entity, intermediates, Usage::Server, now).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!(trust.algorithms);
}

/// Accepts all server certificates. Only checks that the server has the private key.
#[derive(Debug)]
pub(crate) struct AnyServer(pub(crate) WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!(0);
}

/// Returns the public key of a certificate. webpki only supports version 3.
fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, rustls::Error> {
    let parsed = parse(certificate).map_err(|_| CertificateError::BadEncoding)?;
    Ok(SubjectPublicKeyInfoDer::from(parsed.public_key().raw.to_vec()))
}

/// Verifies a TLS 1.2 handshake signature. Its scheme specifies a hash, but no curve, so all curves are tried.
fn signature(
    algorithms: &WebPkiSupportedAlgorithms,
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let spki = public_key(certificate)?;
    let offered = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, candidates) = offered.ok_or(PeerIncompatible::NoSignatureSchemesInCommon)?;
    if is_signed_by(&spki, candidates, message, signed.signature()) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(CertificateError::BadSignature.into())
}

/// Returns whether the signature is valid for this key with any of the algorithms.
pub(crate) fn is_signed_by(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let Ok(key) = RawPublicKeyEntity::try_from(key) else { return false };
    algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature).is_ok())
}
