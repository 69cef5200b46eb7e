//! Public keys and signatures of certificates. Selects the algorithm; aws-lc verifies the signature.

use std::ops::RangeInclusive;

use aws_lc_rs::signature::{self as aws, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::asn1_rs::{Tag, oid};
use x509_parser::certificate::X509Certificate;
use x509_parser::signature_algorithm::RsaSsaPssParams;
use x509_parser::x509::{AlgorithmIdentifier, SubjectPublicKeyInfo};

use crate::Error;
use crate::certificate::rsa_key_bits;

/// Lengths of RSA keys that are safe, and that aws-lc supports.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

const RSA: &[u8] = &oid!(raw 1.2.840.113549.1.1.1);
const RSA_MD5: &[u8] = &oid!(raw 1.2.840.113549.1.1.4);
const RSA_SHA1: &[u8] = &oid!(raw 1.2.840.113549.1.1.5);
const MGF1: &[u8] = &oid!(raw 1.2.840.113549.1.1.8);
const RSA_PSS: &[u8] = &oid!(raw 1.2.840.113549.1.1.10);
const RSA_SHA256: &[u8] = &oid!(raw 1.2.840.113549.1.1.11);
const RSA_SHA384: &[u8] = &oid!(raw 1.2.840.113549.1.1.12);
const RSA_SHA512: &[u8] = &oid!(raw 1.2.840.113549.1.1.13);
const EC: &[u8] = &oid!(raw 1.2.840.10045.2.1);
const ECDSA_SHA1: &[u8] = &oid!(raw 1.2.840.10045.4.1);
const ECDSA_SHA256: &[u8] = &oid!(raw 1.2.840.10045.4.3.2);
const ECDSA_SHA384: &[u8] = &oid!(raw 1.2.840.10045.4.3.3);
const ECDSA_SHA512: &[u8] = &oid!(raw 1.2.840.10045.4.3.4);
const ED25519: &[u8] = &oid!(raw 1.3.101.112);
const P224: &[u8] = &oid!(raw 1.3.132.0.33);
const P256: &[u8] = &oid!(raw 1.2.840.10045.3.1.7);
const P384: &[u8] = &oid!(raw 1.3.132.0.34);
const P521: &[u8] = &oid!(raw 1.3.132.0.35);
const SHA256: &[u8] = &oid!(raw 2.16.840.1.101.3.4.2.1);
const SHA384: &[u8] = &oid!(raw 2.16.840.1.101.3.4.2.2);
const SHA512: &[u8] = &oid!(raw 2.16.840.1.101.3.4.2.3);

/// The public key of a certificate, in the encoding that aws-lc expects.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PublicKey {
    Rsa { key: Vec<u8>, bits: usize },
    P256(Vec<u8>),
    P384(Vec<u8>),
    P521(Vec<u8>),
    Ed25519(Vec<u8>),
    Unsupported,
}

impl PublicKey {
    pub(super) fn decode(info: &SubjectPublicKeyInfo<'_>) -> Result<PublicKey, Error> {
        let key = info.subject_public_key.data.to_vec();
        let parameters = info.algorithm.parameters.as_ref().map(|any| (any.tag(), any.data));
        let malformed = |text: &str| Err(Error::new(format!("x509: {text}")));
        match (info.algorithm.algorithm.as_bytes(), parameters) {
            (RSA, Some((Tag::Null, _))) => match rsa_key_bits(info) {
                Some(bits) => Ok(PublicKey::Rsa { key, bits }),
                None => malformed("invalid RSA public key"),
            },
            (RSA, _) => malformed("RSA key missing NULL parameters"),
            (EC, Some((Tag::Oid, _))) if !key.starts_with(&[4]) => {
                malformed("ECDSA key is not an uncompressed point")
            }
            (EC, Some((Tag::Oid, P224))) => Ok(PublicKey::Unsupported),
            (EC, Some((Tag::Oid, P256))) => Ok(PublicKey::P256(key)),
            (EC, Some((Tag::Oid, P384))) => Ok(PublicKey::P384(key)),
            (EC, Some((Tag::Oid, P521))) => Ok(PublicKey::P521(key)),
            (EC, Some((Tag::Oid, _))) => malformed("unsupported elliptic curve"),
            (EC, _) => malformed("invalid ECDSA parameters"),
            (ED25519, None) if key.len() == 32 => Ok(PublicKey::Ed25519(key)),
            (ED25519, None) => malformed("wrong Ed25519 public key size"),
            (ED25519, _) => malformed("Ed25519 key encoded with illegal parameters"),
            _ => Ok(PublicKey::Unsupported),
        }
    }

    /// Checks that signatures of this key can be verified and trusted.
    pub(crate) fn check_supported(&self) -> Result<(), String> {
        match self {
            PublicKey::Rsa { bits, .. } if bits < RSA_BITS.start() => {
                Err(format!("x509: RSA key of {bits} bits is too short to be safe"))
            }
            PublicKey::Rsa { bits, .. } if bits > RSA_BITS.end() => {
                Err(format!("x509: RSA key of {bits} bits is larger than {} bits", RSA_BITS.end()))
            }
            PublicKey::Unsupported => {
                Err("x509: public key is not RSA, P-256, P-384, P-521 or Ed25519".into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn is_too_short(&self) -> bool {
        matches!(self, PublicKey::Rsa { bits, .. } if bits < RSA_BITS.start())
    }
}

/// The signature of a certificate, with the bytes that it covers.
#[derive(Debug)]
pub(super) struct Signature {
    scheme: Scheme,
    message: Vec<u8>,
    value: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
enum Scheme {
    Rsa(&'static aws::RsaParameters),
    /// The algorithms for P-256, P-384 and P-521. A certificate names the hash, but not the curve of its issuer.
    Ecdsa([&'static aws::EcdsaVerificationAlgorithm; 3]),
    Ed25519,
    /// An algorithm whose hash is broken, by its name in Go.
    Insecure(&'static str),
    Unknown,
}

impl Signature {
    pub(super) fn decode(certificate: &X509Certificate<'_>) -> Result<Signature, Error> {
        if certificate.signature_algorithm != certificate.tbs_certificate.signature {
            return Err(Error::new("x509: inner and outer signature algorithm identifiers don't match"));
        }
        Ok(Signature {
            scheme: Scheme::of(&certificate.signature_algorithm),
            message: certificate.tbs_certificate.as_ref().to_vec(),
            value: certificate.signature_value.data.to_vec(),
        })
    }

    pub(super) fn verify(&self, issuer: &PublicKey) -> Result<(), String> {
        const ECDSA_FAILURE: &str = "x509: ECDSA verification failure";
        issuer.check_supported()?;

        let (algorithm, key, failure): (&'static dyn VerificationAlgorithm, _, _) =
            match (self.scheme, issuer) {
                (Scheme::Rsa(rsa), PublicKey::Rsa { key, .. }) => {
                    (rsa, key, "crypto/rsa: verification error")
                }
                (Scheme::Ecdsa([p256, _, _]), PublicKey::P256(key)) => (p256, key, ECDSA_FAILURE),
                (Scheme::Ecdsa([_, p384, _]), PublicKey::P384(key)) => (p384, key, ECDSA_FAILURE),
                (Scheme::Ecdsa([_, _, p521]), PublicKey::P521(key)) => (p521, key, ECDSA_FAILURE),
                (Scheme::Ed25519, PublicKey::Ed25519(key)) => {
                    (&aws::ED25519, key, "x509: Ed25519 verification failure")
                }
                (Scheme::Insecure(name), _) => {
                    return Err(format!("x509: cannot verify signature: insecure algorithm {name}"));
                }
                (Scheme::Unknown, _) => {
                    return Err("x509: cannot verify signature: algorithm unimplemented".into());
                }
                _ => return Err("x509: signature algorithm specifies another type of public key".into()),
            };
        UnparsedPublicKey::new(algorithm, key).verify(&self.message, &self.value).map_err(|_| failure.into())
    }
}

impl Scheme {
    fn of(identifier: &AlgorithmIdentifier<'_>) -> Scheme {
        match identifier.algorithm.as_bytes() {
            RSA_SHA256 => Scheme::Rsa(&aws::RSA_PKCS1_2048_8192_SHA256),
            RSA_SHA384 => Scheme::Rsa(&aws::RSA_PKCS1_2048_8192_SHA384),
            RSA_SHA512 => Scheme::Rsa(&aws::RSA_PKCS1_2048_8192_SHA512),
            RSA_PSS => pss_algorithm(identifier).map_or(Scheme::Unknown, Scheme::Rsa),
            ECDSA_SHA256 => Scheme::Ecdsa([
                &aws::ECDSA_P256_SHA256_ASN1,
                &aws::ECDSA_P384_SHA256_ASN1,
                &aws::ECDSA_P521_SHA256_ASN1,
            ]),
            ECDSA_SHA384 => Scheme::Ecdsa([
                &aws::ECDSA_P256_SHA384_ASN1,
                &aws::ECDSA_P384_SHA384_ASN1,
                &aws::ECDSA_P521_SHA384_ASN1,
            ]),
            ECDSA_SHA512 => Scheme::Ecdsa([
                &aws::ECDSA_P256_SHA512_ASN1,
                &aws::ECDSA_P384_SHA512_ASN1,
                &aws::ECDSA_P521_SHA512_ASN1,
            ]),
            ED25519 if identifier.parameters.is_none() => Scheme::Ed25519,
            RSA_MD5 => Scheme::Insecure("MD5-RSA"),
            RSA_SHA1 => Scheme::Insecure("SHA1-RSA"),
            ECDSA_SHA1 => Scheme::Insecure("ECDSA-SHA1"),
            _ => Scheme::Unknown,
        }
    }
}

/// Returns the algorithm for RSA-PSS. The mask must use the hash of the message, and the salt must have its length.
fn pss_algorithm(identifier: &AlgorithmIdentifier<'_>) -> Option<&'static aws::RsaParameters> {
    let parameters = RsaSsaPssParams::try_from(identifier.parameters.as_ref()?).ok()?;
    let hash = parameters.hash_algorithm_oid().as_bytes();
    let mask = parameters.mask_gen_algorithm().ok()?;
    if mask.mgf.as_bytes() != MGF1 || mask.hash.as_bytes() != hash || parameters.trailer_field() != 1 {
        return None;
    }
    match (hash, parameters.salt_length()) {
        (SHA256, 32) => Some(&aws::RSA_PSS_2048_8192_SHA256),
        (SHA384, 48) => Some(&aws::RSA_PSS_2048_8192_SHA384),
        (SHA512, 64) => Some(&aws::RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}
