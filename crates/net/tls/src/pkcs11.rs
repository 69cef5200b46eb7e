//! Private keys in hardware modules and other PKCS #11 tokens, identified by URIs as in RFC 7512.
//!
//! The module signs on the thread that performs the handshake, because rustls does not support asynchronous signing.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::digest::{self, digest};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::Error::Pkcs11 as Failed;
use cryptoki::error::RvError;
use cryptoki::mechanism::rsa::{PkcsMgfType, PkcsPssParams};
use cryptoki::mechanism::{Mechanism, MechanismType};
use cryptoki::object::{Attribute, ObjectClass, ObjectHandle};
use cryptoki::session::{Session, UserType};
use cryptoki::slot::Slot;
use parking_lot::Mutex;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer};
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use x509_parser::public_key::PublicKey;

use crate::certificate::parse;
use crate::verify::is_signed_by;
use crate::{Error, files, pem};

const RSA: &[SignatureScheme] = &[
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// Returns the key with the given URI. Checks with a signature that it belongs to the certificate `leaf`.
pub(crate) fn private_key(uri: &str, leaf: &CertificateDer<'_>) -> Result<Arc<dyn SigningKey>, Error> {
    let certificate = parse(leaf)?;
    let (algorithm, schemes) = match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(_)) => (SignatureAlgorithm::RSA, RSA),
        Ok(PublicKey::EC(point)) if point.key_size() == 256 => {
            (SignatureAlgorithm::ECDSA, &[SignatureScheme::ECDSA_NISTP256_SHA256][..])
        }
        Ok(PublicKey::EC(point)) if point.key_size() == 384 => {
            (SignatureAlgorithm::ECDSA, &[SignatureScheme::ECDSA_NISTP384_SHA384][..])
        }
        _ => return Err(Error::new("a key in a PKCS #11 token must be an RSA, P-256 or P-384 key")),
    };

    let uri = Uri::parse(uri)?;
    pem::check_key_length(&certificate, &uri.to_string())?;
    let module = load(&uri.module)?;
    let token = Arc::new(Token { uri, module, sessions: Mutex::default() });

    let spki = SubjectPublicKeyInfoDer::from(certificate.public_key().raw.to_vec());
    let probe = b"balsa: is this the key of the certificate?";
    let signature = TokenSigner { token: token.clone(), scheme: schemes[0] }.signature(probe)?;
    if !is_signed_by(&spki, default_provider().signature_verification_algorithms.all, probe, &signature) {
        return Err(Error::of(crate::ErrorKind::WrongKey, "tls: private key does not match public key"));
    }
    Ok(Arc::new(TokenKey { token, algorithm, schemes, spki }))
}

/// Loaded modules by path. They are never unloaded, because they may have started threads.
static MODULES: Mutex<Vec<(String, Pkcs11)>> = Mutex::new(Vec::new());

fn load(path: &str) -> Result<Pkcs11, Error> {
    if !nonblocking::linkage::is_dynamic() {
        return Err(Error::new(format!(
            "a static program cannot load the PKCS #11 module {path}; install the .deb or the rpm"
        )));
    }

    let mut modules = MODULES.lock();
    if let Some((_, module)) = modules.iter().find(|(known, _)| known == path) {
        return Ok(module.clone());
    }

    let module = Pkcs11::new(path).map_err(|error| {
        Error::new(format!(
            "cannot load the PKCS #11 module {path}: {error}; install it, or correct module-path= in the key's URI"
        ))
    })?;
    modules.push((path.to_owned(), module.clone()));
    Ok(module)
}

/// URI of a key: attributes of key and token, path of the module and PIN.
#[derive(Default)]
struct Uri {
    module: String,
    token: Option<String>,
    serial: Option<String>,
    object: Option<String>,
    id: Option<Vec<u8>>,
    pin: Option<Pin>,
}

enum Pin {
    Value(String),
    /// Path of a file that contains the PIN.
    Source(String),
}

impl Uri {
    fn parse(text: &str) -> Result<Uri, Error> {
        // Errors do not contain the URI, because it may contain the PIN.
        let wrong =
            |reason: &str| Error::new(format!("the pkcs11: URI of the private key is wrong: {reason}"));

        let mut uri = Uri::default();
        let attributes = text.strip_prefix(pem::PKCS11).unwrap_or_default().split([';', '?', '&']);
        for attribute in attributes.filter(|attribute| !attribute.is_empty()) {
            let (name, value) = attribute.split_once('=').ok_or_else(|| {
                wrong("it is a list such as token=T;object=O?pin-source=FILE; write ; ? & and % in a value as %3B %3F %26 %25")
            })?;
            let value = decode(value).ok_or_else(|| wrong("two hexadecimal digits must follow each %"))?;
            if name == "id" {
                uri.id = Some(value);
                continue;
            }
            let value = String::from_utf8(value).map_err(|_| wrong("all values except id= must be UTF-8"))?;
            match name {
                "module-path" => uri.module = value,
                "token" => uri.token = Some(value),
                "serial" => uri.serial = Some(value),
                "object" => uri.object = Some(value),
                "pin-value" => uri.pin = Some(Pin::Value(value)),
                "pin-source" => {
                    uri.pin = Some(Pin::Source(value.strip_prefix("file:").unwrap_or(&value).to_owned()));
                }
                // Tools add these attributes, but they are not needed to find the key.
                "type" | "model" | "manufacturer" => {}
                _ => {
                    return Err(wrong(&format!(
                        "{name}= is unknown; use token, serial, object, id, module-path, pin-source and pin-value"
                    )));
                }
            }
        }

        if uri.module.is_empty() {
            return Err(wrong("add module-path= with the path of the module's library"));
        }
        Ok(uri)
    }

    fn pin(&self) -> Result<Option<String>, Error> {
        match &self.pin {
            None => Ok(None),
            Some(Pin::Value(pin)) => Ok(Some(pin.clone())),
            Some(Pin::Source(path)) => {
                let text = String::from_utf8(files::read(path)?);
                let text = text.map_err(|_| Error::new(format!("the PIN in {path} is not UTF-8")))?;
                Ok(Some(text.trim_end_matches(['\r', '\n']).to_owned()))
            }
        }
    }
}

/// Shows the attributes of key and token, without the PIN.
impl fmt::Display for Uri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id =
            self.id.as_deref().map(|id| id.iter().map(|byte| format!("%{byte:02X}")).collect::<String>());
        let parts = [("token", &self.token), ("serial", &self.serial), ("object", &self.object), ("id", &id)];
        let parts = parts.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
        write!(f, "{}{}", pem::PKCS11, parts.collect::<Vec<_>>().join(";"))
    }
}

/// Decodes percent-encoding.
fn decode(text: &str) -> Option<Vec<u8>> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).filter(|_| !part.starts_with('+'))?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    Some(bytes)
}

/// A token, and the key in it that is used.
struct Token {
    uri: Uri,
    module: Pkcs11,
    /// Idle sessions. Their number grows to the highest number of concurrent signatures.
    sessions: Mutex<Vec<(Session, ObjectHandle)>>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.uri)
    }
}

/// PINs that a token has refused, each with the serial number of the token. A refused PIN is not tried again, because
/// tokens lock themselves after a few wrong PINs.
static REFUSED: Mutex<Vec<(String, String)>> = Mutex::new(Vec::new());

impl Token {
    /// Signs with the key. If an idle session fails, a new one is opened, because sessions become invalid when the
    /// module restarts.
    fn sign(&self, mechanism: &Mechanism<'_>, data: &[u8]) -> Result<Vec<u8>, Error> {
        let idle = self.sessions.lock().pop();
        if let Some((session, key)) = idle
            && let Ok(signature) = session.sign(mechanism, key, data)
        {
            self.sessions.lock().push((session, key));
            return Ok(signature);
        }

        self.sessions.lock().clear();
        let (session, key) = self.open()?;
        let signature = session.sign(mechanism, key, data).map_err(|error| self.module_error(&error))?;
        self.sessions.lock().push((session, key));
        Ok(signature)
    }

    fn open(&self) -> Result<(Session, ObjectHandle), Error> {
        match self.module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            Ok(()) | Err(Failed(RvError::CryptokiAlreadyInitialized, _)) => {}
            Err(error) => return Err(self.module_error(&error)),
        }

        let (slot, serial) = self.slot()?;
        let session = self.module.open_ro_session(slot).map_err(|error| self.module_error(&error))?;
        if let Some(pin) = self.uri.pin()? {
            self.log_in(&session, (serial, pin))?;
        }

        let mut wanted = vec![Attribute::Class(ObjectClass::PRIVATE_KEY)];
        wanted.extend(self.uri.object.as_ref().map(|label| Attribute::Label(label.as_bytes().to_vec())));
        wanted.extend(self.uri.id.clone().map(Attribute::Id));
        let found = session.find_objects(&wanted).map_err(|error| self.module_error(&error))?;
        let advice = match found.as_slice() {
            [key] => return Ok((session, *key)),
            [] if self.uri.pin.is_none() => {
                "the token shows private keys only with a PIN; add pin-source= to the URI"
            }
            [] => {
                "the token has no such private key; `pkcs11-tool --login --list-objects` lists the keys in the token"
            }
            _ => "the token has several such private keys; add id= or object= to the URI",
        };
        Err(Error::new(format!("{}: {advice}", self.uri)))
    }

    /// Returns the slot of the token, and the token's serial number.
    fn slot(&self) -> Result<(Slot, String), Error> {
        let slots =
            self.module.get_slots_with_initialized_token().map_err(|error| self.module_error(&error))?;
        let mut others = Vec::new();
        for slot in slots {
            let token = self.module.get_token_info(slot).map_err(|error| self.module_error(&error))?;
            let is_wanted =
                |wanted: &Option<String>, actual: &str| wanted.as_ref().is_none_or(|name| name == actual);
            if is_wanted(&self.uri.token, token.label()) && is_wanted(&self.uri.serial, token.serial_number())
            {
                return Ok((slot, token.serial_number().to_owned()));
            }
            others.push(token.label().to_owned());
        }

        let others = if others.is_empty() { "none".to_owned() } else { others.join(", ") };
        let uri = &self.uri;
        let module = &self.uri.module;
        Err(Error::new(format!(
            "{uri}: {module} has no such token; connect it, or correct token= (tokens there are: {others})"
        )))
    }

    fn log_in(&self, session: &Session, serial_and_pin: (String, String)) -> Result<(), Error> {
        let refused =
            || Error::new(format!("{}: the token refuses the PIN; correct it and start again", self.uri));
        if REFUSED.lock().contains(&serial_and_pin) {
            return Err(refused());
        }
        match session.login(UserType::User, Some(&serial_and_pin.1.clone().into())) {
            // A login applies to all sessions of the process.
            Ok(()) | Err(Failed(RvError::UserAlreadyLoggedIn, _)) => Ok(()),
            Err(Failed(RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange, _)) => {
                REFUSED.lock().push(serial_and_pin);
                Err(refused())
            }
            Err(error) => Err(self.module_error(&error)),
        }
    }

    fn module_error(&self, error: &cryptoki::error::Error) -> Error {
        Error::new(format!("{}: the PKCS #11 module {} failed: {error}", self.uri, self.uri.module))
    }
}

#[derive(Debug)]
struct TokenKey {
    token: Arc<Token>,
    algorithm: SignatureAlgorithm,
    /// In order of preference.
    schemes: &'static [SignatureScheme],
    spki: SubjectPublicKeyInfoDer<'static>,
}

impl SigningKey for TokenKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let scheme = *self.schemes.iter().find(|scheme| offered.contains(scheme))?;
        Some(Box::new(TokenSigner { token: self.token.clone(), scheme }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.spki.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.algorithm
    }
}

#[derive(Debug)]
struct TokenSigner {
    token: Arc<Token>,
    scheme: SignatureScheme,
}

impl TokenSigner {
    /// Computes the hash in this process, because not every module can.
    fn signature(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        use SignatureScheme::*;
        let (algorithm, hash_alg, mgf, oid_last_byte) = match self.scheme {
            RSA_PSS_SHA512 | RSA_PKCS1_SHA512 => {
                (&digest::SHA512, MechanismType::SHA512, PkcsMgfType::MGF1_SHA512, 3)
            }
            RSA_PSS_SHA384 | RSA_PKCS1_SHA384 | ECDSA_NISTP384_SHA384 => {
                (&digest::SHA384, MechanismType::SHA384, PkcsMgfType::MGF1_SHA384, 2)
            }
            _ => (&digest::SHA256, MechanismType::SHA256, PkcsMgfType::MGF1_SHA256, 1),
        };
        let hash = digest(algorithm, message);
        let hash = hash.as_ref();

        match self.scheme {
            ECDSA_NISTP256_SHA256 | ECDSA_NISTP384_SHA384 => {
                self.token.sign(&Mechanism::Ecdsa, hash).map(|numbers| ecdsa_der(&numbers))
            }
            RSA_PSS_SHA256 | RSA_PSS_SHA384 | RSA_PSS_SHA512 => {
                let s_len = hash.len().try_into().map_err(|error| self.token.module_error(&error))?;
                self.token.sign(&Mechanism::RsaPkcsPss(PkcsPssParams { hash_alg, mgf, s_len }), hash)
            }
            _ => {
                // DigestInfo of RFC 8017; hashes of SHA-2 have at most 64 bytes.
                let len = hash.len() as u8;
                let head =
                    [48, 17 + len, 48, 13, 6, 9, 96, 134, 72, 1, 101, 3, 4, 2, oid_last_byte, 5, 0, 4, len];
                self.token.sign(&Mechanism::RsaPkcs, &[&head, hash].concat())
            }
        }
    }
}

impl Signer for TokenSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.signature(message).map_err(|error| rustls::Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// Encodes an ECDSA signature in DER, as TLS requires. Modules return its two numbers without encoding.
fn ecdsa_der(numbers: &[u8]) -> Vec<u8> {
    const INTEGER: u8 = 0x02;
    const SEQUENCE: u8 = 0x30;

    let (r, s) = numbers.split_at(numbers.len() / 2);
    let mut integers = Vec::new();
    for number in [r, s] {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        // Integers are signed, so a zero byte precedes a first byte with the highest bit set.
        let sign: &[u8] = if number.get(zeros).is_none_or(|byte| byte & 0x80 != 0) { &[0] } else { &[] };
        let digits = [sign, &number[zeros..]].concat();
        // Numbers of P-384 have 48 bytes, so each length fits into one byte.
        integers.extend([INTEGER, digits.len() as u8]);
        integers.extend(digits);
    }
    [&[SEQUENCE, integers.len() as u8][..], &integers].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_of_other_tools_is_accepted_and_shown_without_the_pin() {
        let text = "pkcs11:model=SoftHSM%20v2;token=my%20token;id=%01%AB;object=key;type=private?pin-value=12%2634&module-path=/m.so";
        let uri = Uri::parse(text).unwrap();
        assert_eq!(uri.to_string(), "pkcs11:token=my token;object=key;id=%01%AB");
        assert_eq!((uri.pin().unwrap().unwrap().as_str(), uri.module.as_str()), ("12&34", "/m.so"));
        for (text, expected) in [
            ("pkcs11:token=a", "add module-path="),
            ("pkcs11:slot=1", "slot= is unknown"),
            ("pkcs11:token=%1", "two hexadecimal digits"),
            ("pkcs11:token=%+1", "two hexadecimal digits"),
            ("pkcs11:pin-value=1;secret", "it is a list such as"),
        ] {
            let error = Uri::parse(text).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn ecdsa_signature_is_encoded_without_leading_zeros() {
        assert_eq!(ecdsa_der(&[0, 0x7f, 0x80, 1]), [48, 8, 2, 1, 0x7f, 2, 3, 0, 0x80, 1]);
    }
}
