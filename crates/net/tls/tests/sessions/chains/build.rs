//! Builds a certificate chain from its description. Writes the DER itself, because rcgen only makes regular
//! certificates.
//!
//! A description lists the certificates from the leaf to the root, separated by `<`. Each has a list of properties, or
//! `-`. Without properties, the leaf is for 127.0.0.1, the others are CAs, the root is trusted, and the rest is sent.
//! `/` adds another certificate with the same name and key. `Draft::set` defines the properties. For example,
//! `eku=any < expired / - < pathlen=1` has an expired and a renewed intermediate.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use cluster::process;
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use crate::harness::TestPki;

/// One RSA key serves all certificates, because generating it is slow.
static RSA_KEY: LazyLock<Vec<u8>> =
    LazyLock::new(|| KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap().serialize_der());

pub struct Chain {
    /// The certificates that are presented, and the key of the leaf.
    pub sent: Arc<CertifiedKey>,
    /// The CA file.
    pub trusted: String,
    pub common_name: String,
}

impl Chain {
    /// Chains with different numbers have different names, so that they can share a CA file.
    pub fn build(description: &str, number: usize, pki: &TestPki) -> Chain {
        let levels: Vec<_> = description.split(" < ").collect();
        let holder = |(level, text): (usize, &&str)| Holder::new(&format!("{number}.{level}"), text);
        let holders: Vec<_> = levels.iter().enumerate().map(holder).collect();
        let (mut sent, mut trusted) = (Vec::new(), Vec::new());
        for (level, text) in levels.iter().enumerate() {
            let (holder, is_root) = (&holders[level], level == levels.len() - 1);
            for properties in text.split(" / ") {
                let draft = Draft::new(level == 0, is_root, properties);
                let stranger = draft.is_cross_signed.then(|| Holder::new(&format!("{number}.{level}x"), ""));
                if let Some(stranger) = &stranger {
                    trusted.push(Draft::new(false, true, "").sign(stranger, stranger, pki));
                }
                let issuer = stranger.as_ref().or(holders.get(level + 1)).unwrap_or(holder);
                for _ in 0..draft.namesakes {
                    let namesake = Holder { name: holder.name.clone(), ..Holder::new("", "") };
                    sent.push(Draft::new(false, false, "").sign(&namesake, issuer, pki));
                }
                let certificate = draft.sign(holder, issuer, pki);
                sent.extend(std::iter::repeat_n(certificate.clone(), draft.sent_copies));
                trusted.extend(draft.is_trusted.then_some(certificate));
            }
        }
        if description.contains("reversed") {
            sent[1..].reverse();
        }
        let key = any_supported_type(&PrivateKeyDer::Pkcs8(holders[0].key.serialize_der().into())).unwrap();
        Chain {
            sent: Arc::new(CertifiedKey::new(sent.into_iter().map(Into::into).collect(), key)),
            trusted: trusted.into_iter().map(|der| pem::encode(&pem::Pem::new("CERTIFICATE", der))).collect(),
            common_name: holders[0].common_name.clone(),
        }
    }
}

/// The name and key that the certificates of one level share.
struct Holder {
    name: Vec<u8>,
    common_name: String,
    key_type: String,
    key: KeyPair,
}

impl Holder {
    /// Reads the properties `key=TYPE`, `cn=ENCODING:TEXT`, and `name=LEVEL`, which takes the name of another level.
    fn new(id: &str, properties: &str) -> Holder {
        let value = |key| properties.split(' ').find_map(|property| property.strip_prefix(key));
        let id =
            value("name=").map_or(id.into(), |level| format!("{}.{level}", id.split('.').next().unwrap()));
        let key_type = value("key=").unwrap_or("p256");
        let key = match key_type {
            "rsa" => KeyPair::try_from(RSA_KEY.as_slice()),
            "p256" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            "p384" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384),
            "p521" => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512),
            "ed25519" => KeyPair::generate_for(&rcgen::PKCS_ED25519),
            other => panic!("{other}"),
        };
        let (encoding, text) = value("cn=").unwrap_or("utf8:a").split_once(':').unwrap();
        let bmp = || text.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<_>>();
        let encoded = match encoding {
            "utf8" => tlv(0x0c, text),
            "numeric" => tlv(0x12, text),
            "printable" => tlv(0x13, text),
            "teletex" => tlv(0x14, text.chars().map(|letter| letter as u8).collect::<Vec<_>>()),
            "ia5" => tlv(0x16, text),
            "universal" => {
                tlv(0x1c, text.chars().flat_map(|letter| (letter as u32).to_be_bytes()).collect::<Vec<_>>())
            }
            "bmp" => tlv(0x1e, bmp()),
            "bmp-terminated" => tlv(0x1e, [bmp(), vec![0, 0]].concat()),
            other => panic!("{other}"),
        };
        // The last common name counts.
        let name = sequence(&[common_name(tlv(0x0c, id)), common_name(encoded)]);
        Holder { name, common_name: text.into(), key_type: key_type.into(), key: key.unwrap() }
    }

    /// Returns the identifier of the signature algorithm, with the hash `digest` or the usual one.
    fn algorithm(&self, digest: Option<&str>) -> Vec<u8> {
        let rsa = |number: u8| sequence(&[oid(&format!("1.2.840.113549.1.1.{number}")), tlv(5, [])]);
        let ecdsa = |suffix: &str| sequence(&[oid(&format!("1.2.840.10045.4.{suffix}"))]);
        let pss = |hash: u8, salt_bytes: u8| {
            let hash = sequence(&[oid(&format!("2.16.840.1.101.3.4.2.{hash}")), tlv(5, [])]);
            let mask = sequence(&[oid("1.2.840.113549.1.1.8"), hash.clone()]);
            let parameters = sequence(&[tlv(0xa0, hash), tlv(0xa1, mask), tlv(0xa2, tlv(2, [salt_bytes]))]);
            sequence(&[oid("1.2.840.113549.1.1.10"), parameters])
        };
        match (self.key_type.as_str(), digest) {
            ("ed25519", _) => sequence(&[oid("1.3.101.112")]),
            ("rsa", Some("md5")) => rsa(4),
            ("rsa", Some("sha1")) => rsa(5),
            ("rsa", Some("sha224")) => rsa(14),
            ("rsa", Some("sha256") | None) => rsa(11),
            ("rsa", Some("sha384")) => rsa(12),
            ("rsa", Some("sha512")) => rsa(13),
            ("rsa", Some("sha256-pss32")) => pss(1, 32),
            ("rsa", Some("sha256-pss20")) => pss(1, 20),
            ("rsa", Some("sha384-pss48")) => pss(2, 48),
            ("rsa", Some("sha512-pss64")) => pss(3, 64),
            (_, Some("sha1")) => ecdsa("1"),
            (_, Some("sha224")) => ecdsa("3.1"),
            (_, Some("sha256")) | ("p256", None) => ecdsa("3.2"),
            (_, Some("sha384")) | ("p384", None) => ecdsa("3.3"),
            (_, Some("sha512")) | ("p521", None) => ecdsa("3.4"),
            other => panic!("{other:?}"),
        }
    }

    /// Signs with OpenSSL if `digest` is set, because aws-lc offers few combinations of key and hash.
    fn sign(&self, message: &[u8], digest: Option<&str>, pki: &TestPki) -> Vec<u8> {
        let Some(digest) = digest else { return self.key.sign(message).unwrap() };
        let (hash, salt_bytes) = digest.split_once("-pss").unwrap_or((digest, ""));
        let mut openssl = process::command("openssl");
        openssl.args([
            "dgst",
            &format!("-{hash}"),
            "-sign",
            &pki.write("issuer.key", self.key.serialize_pem()),
        ]);
        if !salt_bytes.is_empty() {
            openssl.args([
                "-sigopt",
                "rsa_padding_mode:pss",
                "-sigopt",
                &format!("rsa_pss_saltlen:{salt_bytes}"),
            ]);
        }
        let output = process::output(openssl.arg(pki.write("message", message)), "").unwrap();
        assert!(output.status.success(), "{output:?}");
        output.stdout
    }
}

/// A certificate before it is signed.
#[derive(Default)]
struct Draft<'a> {
    version: u8,
    serial: Vec<u8>,
    validity: [&'a str; 2],
    /// Values by the names in `extension_id`.
    extensions: Vec<(&'a str, Vec<u8>)>,
    critical: Vec<&'a str>,
    repeated: Option<&'a str>,
    digest: Option<&'a str>,
    is_forged: bool,
    /// Another trusted root has issued the certificate.
    is_cross_signed: bool,
    is_trusted: bool,
    sent_copies: usize,
    /// Number of CAs with the same name and other keys that are sent first.
    namesakes: usize,
}

impl<'a> Draft<'a> {
    fn new(is_leaf: bool, is_root: bool, properties: &'a str) -> Draft<'a> {
        let mut draft = Draft {
            version: 3,
            serial: vec![1],
            validity: ["200101000000Z", "21200101000000Z"],
            is_trusted: is_root,
            sent_copies: usize::from(is_leaf || !is_root),
            ..Draft::default()
        };
        let properties: Vec<_> =
            properties.split_whitespace().map(|text| text.split_once('=').unwrap_or((text, ""))).collect();
        let values =
            |wanted| properties.iter().filter(move |(key, _)| *key == wanted).map(|(_, value)| *value);
        // The properties that contribute to a list in an extension.
        let names: Vec<_> =
            is_leaf.then_some("ip:127.0.0.1").into_iter().chain(values("san")).map(general_name).collect();
        let subtrees = |key| values(key).map(|name| sequence(&[general_name(name)])).collect::<Vec<_>>();
        let subtrees = [(0xa0, subtrees("permit")), (0xa1, subtrees("exclude"))];
        let subtrees =
            subtrees.iter().filter(|(_, list)| !list.is_empty()).map(|(tag, list)| tlv(*tag, list.concat()));
        let count = |tag, key| values(key).next_back().map(|count| tlv(tag, [count.parse::<u8>().unwrap()]));
        let pair = |text: &str| sequence(&text.split(':').map(policy).collect::<Vec<_>>());
        let lists = [
            ("names", names),
            ("constraints", subtrees.collect()),
            ("mappings", values("map").map(pair).collect()),
            (
                "policy-constraints",
                count(0x80, "explicit").into_iter().chain(count(0x81, "no-map")).collect(),
            ),
        ];
        for (name, list) in lists.iter().filter(|(_, list)| !list.is_empty()) {
            draft.put(name, sequence(list));
        }
        if !is_leaf {
            draft.set("ca", "");
        }
        properties.iter().for_each(|(key, value)| draft.set(key, value));
        draft
    }

    fn set(&mut self, key: &'a str, value: &'a str) {
        let number = || value.parse::<u8>().unwrap();
        let list =
            |item: fn(&str) -> Vec<u8>| sequence(&value.split_terminator(',').map(item).collect::<Vec<_>>());
        match key {
            "version" => self.version = number(),
            "serial" => self.serial = hex(value),
            "expired" => self.validity[1] = "210101000000Z",
            "early" => self.validity[0] = "21100101000000Z",
            "from" => self.validity[0] = value,
            "until" => self.validity[1] = value,
            "ca" => self.put("basic", sequence(&[tlv(1, [0xff])])),
            "not-ca" => self.put("basic", sequence(&[])),
            "pathlen" => self.put("basic", sequence(&[tlv(1, [0xff]), tlv(2, [number()])])),
            "usage" => self.put(key, tlv(3, hex(value))),
            "eku" => self.put(key, list(extended_usage)),
            "policies" => self.put(key, list(|name| sequence(&[policy(name)]))),
            "no-any" => self.put(key, tlv(2, [number()])),
            "key-id" => self.put(key, tlv(4, value)),
            "issuer-id" => self.put(key, sequence(&[tlv(0x80, value)])),
            "crl" => self
                .put(key, sequence(&[sequence(&[tlv(0xa0, tlv(0xa0, general_name("uri:http://a/crl")))])])),
            "ocsp" => self
                .put(key, sequence(&[sequence(&[oid("1.3.6.1.5.5.7.48.1"), general_name("uri:http://a")])])),
            "unknown" | "issuer-names" => self.put(key, sequence(&[general_name("dns:a")])),
            "raw" => {
                let (name, der) = value.split_once(':').unwrap();
                self.put(name, hex(der));
            }
            "without" => self.extensions.retain(|(name, _)| *name != value),
            "critical" => self.critical.push(value),
            "twice" => self.repeated = Some(value),
            "digest" => self.digest = Some(value),
            "forged" => self.is_forged = true,
            "cross-signed" => self.is_cross_signed = true,
            "trusted" => self.is_trusted = true,
            "untrusted" => self.is_trusted = false,
            "sent" => self.sent_copies = number().into(),
            "namesakes" => self.namesakes = number().into(),
            // `Chain::build`, `Holder::new` and `Draft::new` read these.
            "-" | "reversed" | "key" | "cn" | "name" | "san" | "permit" | "exclude" | "map" | "explicit"
            | "no-map" => {}
            _ => panic!("{key}"),
        }
    }

    fn put(&mut self, name: &'a str, value: Vec<u8>) {
        self.extensions.retain(|(other, _)| *other != name);
        self.extensions.push((name, value));
    }

    fn sign(&self, holder: &Holder, issuer: &Holder, pki: &TestPki) -> Vec<u8> {
        let repeated = self.extensions.iter().filter(|(name, _)| self.repeated == Some(name));
        let extensions = self.extensions.iter().chain(repeated).map(|(name, value)| {
            let critical = if self.critical.contains(name) { tlv(1, [0xff]) } else { Vec::new() };
            sequence(&[oid(extension_id(name)), critical, tlv(4, value)])
        });
        let extensions: Vec<_> = extensions.collect();
        let time = |text: &str| tlv(if text.len() == "YYYYMMDDhhmmssZ".len() { 0x18 } else { 0x17 }, text);
        let algorithm = issuer.algorithm(self.digest);
        let message = sequence(&[
            if self.version == 1 { Vec::new() } else { tlv(0xa0, tlv(2, [self.version - 1])) },
            tlv(2, &self.serial),
            algorithm.clone(),
            issuer.name.clone(),
            sequence(&self.validity.map(time)),
            holder.name.clone(),
            holder.key.subject_public_key_info(),
            // Version 2 has no extensions either, but gets them to show that they are ignored.
            if self.version == 1 || extensions.is_empty() {
                Vec::new()
            } else {
                tlv(0xa3, sequence(&extensions))
            },
        ]);
        let signature = issuer.sign(if self.is_forged { b"other" } else { &message }, self.digest, pki);
        sequence(&[message, algorithm, tlv(3, [vec![0], signature].concat())])
    }
}

fn extension_id(name: &str) -> &'static str {
    match name {
        "key-id" => "2.5.29.14",
        "usage" => "2.5.29.15",
        "names" => "2.5.29.17",
        "issuer-names" => "2.5.29.18",
        "basic" => "2.5.29.19",
        "constraints" => "2.5.29.30",
        "crl" => "2.5.29.31",
        "policies" => "2.5.29.32",
        "mappings" => "2.5.29.33",
        "issuer-id" => "2.5.29.35",
        "policy-constraints" => "2.5.29.36",
        "eku" => "2.5.29.37",
        "no-any" => "2.5.29.54",
        "ocsp" => "1.3.6.1.5.5.7.1.1",
        "unknown" => "1.2.3.4",
        _ => panic!("{name}"),
    }
}

fn extended_usage(name: &str) -> Vec<u8> {
    oid(match name {
        "server" => "1.3.6.1.5.5.7.3.1",
        "client" => "1.3.6.1.5.5.7.3.2",
        "mail" => "1.3.6.1.5.5.7.3.4",
        "any" => "2.5.29.37.0",
        other => other,
    })
}

fn policy(name: &str) -> Vec<u8> {
    if name == "any" { oid("2.5.29.32.0") } else { oid(&format!("1.2.3.{name}")) }
}

/// Encodes `TYPE:TEXT`. A network is an address and a mask, separated by `/`.
fn general_name(name: &str) -> Vec<u8> {
    let octets = |text: &str| match text.parse().unwrap() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    match name.split_once(':').unwrap() {
        ("other", text) => tlv(0xa0, [oid("1.3.6.1.4.1.311.20.2.3"), tlv(0xa0, tlv(0x0c, text))].concat()),
        ("mail", text) => tlv(0x81, text),
        ("dns", text) => tlv(0x82, text),
        ("dir", text) => tlv(0xa4, sequence(&[common_name(tlv(0x0c, text))])),
        ("uri", text) => tlv(0x86, text),
        ("ip", text) => tlv(0x87, text.split('/').flat_map(octets).collect::<Vec<_>>()),
        _ => panic!("{name}"),
    }
}

fn common_name(value: Vec<u8>) -> Vec<u8> {
    tlv(0x31, sequence(&[oid("2.5.4.3"), value]))
}

fn oid(text: &str) -> Vec<u8> {
    tlv(6, text.parse::<x509_parser::asn1_rs::Oid<'_>>().unwrap().as_bytes())
}

fn hex(digits: &str) -> Vec<u8> {
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    tlv(0x30, elements.concat())
}

fn tlv(tag: u8, contents: impl AsRef<[u8]>) -> Vec<u8> {
    let contents = contents.as_ref();
    let header = match u16::try_from(contents.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, contents].concat()
}
