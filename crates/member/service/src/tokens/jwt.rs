//! JSON Web Tokens: signed claims that any member with the key can verify, so they are not stored.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair};
use engine::grpc_status::{self, Status};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use logging as log;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use settings::auth_token::{INVALID_OPTIONS, Options};

use super::AuthInfo;

/// Default lifetime of a token.
const TTL: Duration = Duration::from_secs(300);

/// Signs and verifies tokens.
pub struct Jwt {
    /// Without this key, the member can only verify tokens.
    signing_key: Option<EncodingKey>,
    verifying_key: DecodingKey,
    header: Header,
    validation: Validation,
    ttl: Duration,
}

/// Claims of a token issued here.
#[derive(Serialize)]
struct Claims<'a> {
    username: &'a str,
    revision: u64,
    exp: u64,
}

/// Claims of a received token. Their types are checked after decoding, as in Go.
#[derive(Deserialize)]
struct ReceivedClaims {
    #[serde(default)]
    username: Value,
    #[serde(default)]
    revision: Value,
    #[serde(default = "default_time_claim")]
    exp: Value,
    #[serde(default = "default_time_claim")]
    nbf: Value,
}

/// Why a token is refused.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// The token is malformed, expired, not valid yet, or has a wrong signature.
    #[error("failed to parse a JWT token")]
    Invalid(&'static str),
    /// The token has no user name.
    #[error("failed to obtain user claims from jwt token")]
    NoUser,
    /// The token has no auth revision.
    #[error("failed to obtain revision claims from jwt token")]
    NoRevision,
}

impl Refusal {
    /// Logs the refusal. The texts are constant, so no part of the token is logged.
    pub fn log(&self) {
        match self {
            Refusal::Invalid(reason) => log::warning!("failed to parse a JWT token", "error" = *reason),
            other => log::warning!(other.to_string()),
        }
    }
}

impl Jwt {
    /// Reads the options of `--auth-token` and the key files.
    ///
    /// # Errors
    /// An option or a key file is invalid. The text is for the operator.
    pub fn new(options: &Options<'_>) -> Result<Jwt, String> {
        if options.get("sign-method") == Some(&"ES512") {
            return Err("--auth-token: sign-method ES512 is not supported; use ES384, or another".into());
        }
        let settings = Settings::new(options).map_err(|error| {
            log::error!("problem loading JWT options", "error" = error);
            INVALID_OPTIONS
        })?;

        let unknown: Vec<_> = options.keys().filter(|name| !OPTION_NAMES.contains(name)).collect();
        if !unknown.is_empty() {
            log::warning!("unknown JWT options", "keys" = log::Value::list(unknown));
        }

        let (signing_key, verifying_key) = settings.keys()?;
        Ok(Jwt {
            signing_key,
            verifying_key,
            header: Header::new(settings.method),
            validation: signature_only(settings.method),
            ttl: settings.ttl,
        })
    }

    /// Issues a token for a user at an auth revision.
    pub fn sign(&self, user: &str, revision: u64, now: SystemTime) -> Result<String, Status> {
        let key = self.signing_key.as_ref().ok_or(grpc_status::VERIFY_ONLY)?;
        let exp = (since_epoch(now) + self.ttl).as_secs();
        jsonwebtoken::encode(&self.header, &Claims { username: user, revision, exp }, key)
            .map_err(|error| Status::unknown(error.to_string()))
    }

    /// Verifies a token, and returns its user and auth revision.
    pub fn verify(&self, token: &str, now: SystemTime) -> Result<AuthInfo, Refusal> {
        let claims = jsonwebtoken::decode::<ReceivedClaims>(token, &self.verifying_key, &self.validation)
            .map_err(|error| {
                Refusal::Invalid(match error.kind() {
                    ErrorKind::InvalidSignature => "token signature is invalid",
                    ErrorKind::InvalidAlgorithm => "token is unverifiable: invalid signing method",
                    _ => "token is malformed",
                })
            })?
            .claims;

        let now = since_epoch(now).as_secs_f64();
        if time(&claims.exp)?.is_some_and(|end| now >= end) {
            return Err(Refusal::Invalid("token has invalid claims: token is expired"));
        }
        if time(&claims.nbf)?.is_some_and(|start| now < start) {
            return Err(Refusal::Invalid("token has invalid claims: token is not valid yet"));
        }

        let user = claims.username.as_str().ok_or(Refusal::NoUser)?.to_owned();
        let revision = claims.revision.as_f64().ok_or(Refusal::NoRevision)?;
        // The cast saturates. A revision out of range then fails the permission check like any other wrong one.
        Ok(AuthInfo { user, revision: revision as u64 })
    }
}

/// Default value of a missing time claim.
fn default_time_claim() -> Value {
    0.into()
}

/// Reads a time claim in seconds. As in Go, 0 means that the claim is missing, and null is malformed.
fn time(claim: &Value) -> Result<Option<f64>, Refusal> {
    match claim.as_f64() {
        Some(seconds) => Ok((seconds != 0.0).then(|| seconds.trunc())),
        None => Err(Refusal::Invalid("token is malformed")),
    }
}

fn since_epoch(now: SystemTime) -> Duration {
    now.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Makes the library check only the signature. [`Jwt::verify`] checks the times, so that tests can set the clock. As in
/// Go, no other claims are required.
fn signature_only(method: Algorithm) -> Validation {
    let mut validation = Validation::new(method);
    validation.required_spec_claims.clear();
    validation.validate_exp = false;
    validation.validate_nbf = false;
    validation.validate_aud = false;
    validation
}

/// Minimum length of an RSA key. The library cannot verify signatures of shorter keys.
const RSA_BITS_MIN: usize = 2048;
const RSA_TOO_SHORT: &str = "--auth-token: RSA keys below 2048 bits are not supported";

/// Names of the options.
const OPTION_NAMES: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

/// The parsed options, with the contents of the key files.
struct Settings {
    method: Algorithm,
    public: Vec<u8>,
    private: Vec<u8>,
    ttl: Duration,
}

impl Settings {
    fn new(options: &Options<'_>) -> Result<Settings, String> {
        let text = |name| options.get(name).copied().filter(|text| !text.is_empty());
        let file = |name| match text(name) {
            None => Ok(Vec::new()),
            Some(path) => {
                std::fs::read(path).map_err(|error| format!("open {path}: {}", golang::io_error(&error)))
            }
        };

        let ttl = text("ttl").map_or(Ok(TTL), golang::parse_duration)?;
        let public = file("pub-key")?;
        let private = file("priv-key")?;
        let method = text("sign-method").and_then(|name| name.parse().ok());
        let method: Algorithm = method.ok_or("auth: invalid auth signature method")?;

        let [public, private] = [public, private].map(|file| match method.family() {
            // A secret is used as it is, even if it looks like PEM.
            AlgorithmFamily::Hmac => file,
            _ => tls::first_pem_block(&file).map_or(file, String::into_bytes),
        });
        Ok(Settings { method, public, private, ttl })
    }

    /// Returns the signing key, if there is one, and the verifying key. If both files are given, the keys must match.
    fn keys(&self) -> Result<(Option<EncodingKey>, DecodingKey), String> {
        let family = self.method.family();
        let invalid_key = |kind: &str| format!("key is not a valid {} {kind} key", name(family));
        let signing_key = match self.private.as_slice() {
            [] => None,
            pem => Some(private_key(self.method, pem).ok_or_else(|| invalid_key("private"))?),
        };

        let derived = match &signing_key {
            None => None,
            Some(key) => {
                Some(Jwk::from_encoding_key(key, self.method).map_err(|error| match error.kind() {
                    ErrorKind::InvalidRsaKey(reason) if reason == "TooSmall" => RSA_TOO_SHORT.into(),
                    _ => invalid_key("private"),
                })?)
            }
        };

        let given = match self.public.as_slice() {
            [] => None,
            // HMAC has a shared secret instead of a public key.
            _ if family == AlgorithmFamily::Hmac => None,
            pem => Some(public_key(self.method, pem).ok_or_else(|| invalid_key("public"))?),
        };
        if family == AlgorithmFamily::Rsa && rsa_bits(&self.public).is_some_and(|bits| bits < RSA_BITS_MIN) {
            return Err(RSA_TOO_SHORT.into());
        }

        let jwk = match (derived, given) {
            (None, None) => return Err("auth: missing key data".into()),
            (Some(derived), Some(given)) if derived.algorithm != given.algorithm => {
                return Err("auth: public and private keys don't match".into());
            }
            (Some(jwk), _) | (None, Some(jwk)) => jwk,
        };
        let verifying_key = DecodingKey::from_jwk(&jwk).map_err(|_| invalid_key("public"))?;
        Ok((signing_key, verifying_key))
    }
}

fn name(family: AlgorithmFamily) -> &'static str {
    match family {
        AlgorithmFamily::Hmac => "HMAC",
        AlgorithmFamily::Rsa => "RSA",
        AlgorithmFamily::Ec => "ECDSA",
        AlgorithmFamily::Ed => "Ed25519",
    }
}

fn private_key(method: Algorithm, pem: &[u8]) -> Option<EncodingKey> {
    match method.family() {
        AlgorithmFamily::Hmac => EncodingKey::from_secret(pem).ok(),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(pem).ok(),
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(pem).ok(),
        AlgorithmFamily::Ec => EncodingKey::from_ec_pem(pem).ok().or_else(|| sec1_ec_key(method, pem)),
    }
}

/// Reads a PEM block `EC PRIVATE KEY` (SEC 1), which `openssl ecparam` writes.
fn sec1_ec_key(method: Algorithm, pem: &[u8]) -> Option<EncodingKey> {
    let curve = match method {
        Algorithm::ES256 => &ECDSA_P256_SHA256_FIXED_SIGNING,
        Algorithm::ES384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
        _ => return None,
    };
    let pem = ::pem::parse(pem).ok().filter(|pem| pem.tag() == "EC PRIVATE KEY")?;
    let pair = EcdsaKeyPair::from_private_key_der(curve, pem.contents()).ok()?;
    Some(EncodingKey::from_ec_der(pair.to_pkcs8v1().ok()?.as_ref()))
}

fn public_key(method: Algorithm, pem: &[u8]) -> Option<Jwk> {
    let key = match method.family() {
        AlgorithmFamily::Hmac => return None,
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(pem),
        AlgorithmFamily::Ec => DecodingKey::from_ec_pem(pem),
        AlgorithmFamily::Ed => DecodingKey::from_ed_pem(pem),
    };
    let jwk = Jwk::from_decoding_key(&key.ok()?, Some(method)).ok()?;
    let curve_matches = match (&jwk.algorithm, method) {
        (AlgorithmParameters::EllipticCurve(key), Algorithm::ES256) => key.curve == EllipticCurve::P256,
        (AlgorithmParameters::EllipticCurve(key), _) => key.curve == EllipticCurve::P384,
        _ => true,
    };
    curve_matches.then_some(jwk)
}

/// Returns the length of a public RSA key in bits.
fn rsa_bits(pem: &[u8]) -> Option<usize> {
    let pem = ::pem::parse(pem).ok()?;
    let key = aws_lc_rs::rsa::PublicKey::from_der(pem.contents()).ok()?;
    let modulus = key.modulus().big_endian_without_leading_zero();
    Some(modulus.len() * 8 - modulus.first()?.leading_zeros() as usize)
}

#[cfg(test)]
mod tests;
