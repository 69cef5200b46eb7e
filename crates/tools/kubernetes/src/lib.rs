//! Decodes the values that the API server of Kubernetes stores, without I/O.
//!
//! [`decode`] recognizes the format of a value. Objects become the JSON of the Kubernetes API, and are displayed as YAML.
//! Recursion is bounded by the parsers: `prost` accepts 100 levels, and `serde_json` 128.

mod budget;
mod cbor;
mod edit;
mod envelope;
mod message;
pub mod registry;
mod schema;
pub mod secrets;
mod text;
mod unknown;
mod yaml;

use std::fmt;

use golang::quote;
use serde_json::Value;
use serde_json::value::RawValue;
use usage::kubestore::{COMPRESSED_PREFIX, expand};

pub use edit::{Edit, has_same_spec};
pub use text::printable_line;

const PROTOBUF_PREFIX: &[u8] = b"k8s\0";
/// Followed by `PROVIDER:VERSION:KEY_NAME:` and the ciphertext.
const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
/// The tag of self-described CBOR.
const CBOR_PREFIX: &[u8] = b"\xd9\xd9\xf7";

/// A stored value.
///
/// `Display` writes whole lines: the [note](Self::note) as a comment, then the [content](Self::content) as YAML, or the
/// plain value. They have no control characters except line feeds and tabs.
#[derive(Debug, PartialEq)]
pub enum Decoded<'a> {
    /// An object in protobuf, JSON or CBOR.
    Object(Object),
    /// An object in protobuf whose kind is not in the schema. At most its metadata has field names.
    UnknownKind(Object),
    /// Any other JSON object or array.
    Json(Value),
    /// A value that the API server has encrypted.
    Encrypted {
        /// For example `aescbc` or `kms`.
        provider: &'a str,
        /// Version of the provider's format, for example `v1`.
        version: &'a str,
        /// Name of the key or of the KMS plugin in the encryption configuration.
        key_name: &'a str,
    },
    /// A value in CBOR of a form that Kubernetes does not write.
    Cbor,
    /// A value that is not expanded, because it would take too much memory. It can be a Secret.
    TooComplex,
    /// An intact value that is compressed with this unknown algorithm. It can be a Secret.
    Unsupported(u8),
    /// A malformed value with a prefix of Kubernetes, and the reason.
    Damaged(String),
    /// Any other text or bytes.
    Plain(&'a [u8]),
}

/// A Kubernetes object.
#[derive(Debug, PartialEq)]
pub struct Object {
    /// For example `apps/v1`.
    pub api_version: String,
    /// For example `Deployment`.
    pub kind: String,
    /// All fields, including `apiVersion` and `kind`.
    pub content: Value,
}

impl Object {
    /// Returns whether the object is a Secret of the core API.
    pub fn is_secret(&self) -> bool {
        self.api_version == "v1" && self.kind == "Secret"
    }

    /// Returns whether the common fields of the metadata have the right types.
    pub fn has_valid_metadata(&self) -> bool {
        let is_valid = |(name, value): (&String, &Value)| match name.as_str() {
            _ if value.is_null() => true,
            "name" | "namespace" | "uid" | "creationTimestamp" | "deletionTimestamp" => value.is_string(),
            "labels" | "annotations" => {
                value.as_object().is_some_and(|map| map.values().all(Value::is_string))
            }
            "finalizers" => value.as_array().is_some_and(|list| list.iter().all(Value::is_string)),
            "ownerReferences" => value.as_array().is_some_and(|list| list.iter().all(Value::is_object)),
            "generation" => value.is_i64(),
            _ => true,
        };
        let metadata = &self.content["metadata"];
        metadata.as_object().map_or(metadata.is_null(), |fields| fields.iter().all(is_valid))
    }
}

/// Decodes a stored value. The first value in protobuf loads the schema.
pub fn decode(value: &[u8]) -> Decoded<'_> {
    if !value.starts_with(COMPRESSED_PREFIX) {
        return decode_expanded(value);
    }
    if let Some(algorithm) = usage::kubestore::unknown_format(value) {
        return Decoded::Unsupported(algorithm);
    }
    match decode_expanded(&expand(value)) {
        Decoded::Object(object) => Decoded::Object(object),
        Decoded::UnknownKind(object) => Decoded::UnknownKind(object),
        Decoded::TooComplex => Decoded::TooComplex,
        _ => Decoded::Damaged("a compressed value without a readable object".to_owned()),
    }
}

fn decode_expanded(value: &[u8]) -> Decoded<'_> {
    if let Some(rest) = value.strip_prefix(PROTOBUF_PREFIX) {
        envelope::decode(rest).unwrap_or_else(|error| Decoded::Damaged(error.to_string()))
    } else if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
        encrypted(rest).unwrap_or_else(|| Decoded::Damaged("malformed encryption prefix".to_owned()))
    } else if value.starts_with(CBOR_PREFIX) {
        match cbor::parse(value) {
            Ok(content) => classify(content).unwrap_or(Decoded::Cbor),
            Err(undecoded) => undecoded,
        }
    } else {
        json(value).unwrap_or(Decoded::Plain(value))
    }
}

/// Returns whether a value looks like one of the API server, without decoding it.
pub fn may_be_object(value: &[u8]) -> bool {
    let prefixes = [PROTOBUF_PREFIX, ENCRYPTED_PREFIX, CBOR_PREFIX, COMPRESSED_PREFIX];
    if prefixes.iter().any(|prefix| value.starts_with(prefix)) {
        return true;
    }
    value.starts_with(b"{") && memchr::memmem::find(value, b"\"apiVersion\"").is_some()
}

/// Returns whether an object is stored in protobuf, the only encoding in which [`decode`] checks the types of fields.
pub fn is_protobuf(value: &[u8]) -> bool {
    expand(value).strip_prefix(PROTOBUF_PREFIX).is_some_and(envelope::has_protobuf)
}

/// Returns whether a stored object has a `deletionTimestamp`. This is much faster than [`decode`].
pub fn is_terminating(value: &[u8]) -> bool {
    let value = &*expand(value);
    if memchr::memmem::find(value, b"deletionTimestamp").is_some() {
        return decode(value)
            .content()
            .is_some_and(|content| content["metadata"]["deletionTimestamp"].is_string());
    }
    value.strip_prefix(PROTOBUF_PREFIX).is_some_and(envelope::is_terminating)
}

fn encrypted(value: &[u8]) -> Option<Decoded<'_>> {
    let text = value.utf8_chunks().next()?.valid();
    let (provider, rest) = text.split_once(':')?;
    let (version, rest) = rest.split_once(':')?;
    let (key_name, _) = rest.split_once(':')?;
    Some(Decoded::Encrypted { provider, version, key_name })
}

fn json(value: &[u8]) -> Option<Decoded<'static>> {
    if budget::json_cost(value) > budget::of(value) {
        return serde_json::from_slice::<&RawValue>(value).ok().map(|_| Decoded::TooComplex);
    }
    classify(serde_json::from_slice(value).ok()?)
}

fn classify(content: Value) -> Option<Decoded<'static>> {
    let text = |name: &str| content[name].as_str().map(str::to_owned);
    match (text("apiVersion"), text("kind")) {
        (Some(api_version), Some(kind)) => Some(Decoded::Object(Object { api_version, kind, content })),
        _ if content.is_object() || content.is_array() => Some(Decoded::Json(content)),
        _ => None,
    }
}

impl Decoded<'_> {
    /// Returns the value as JSON, if it has such a form.
    pub fn content(&self) -> Option<&Value> {
        match self {
            Self::Object(object) | Self::UnknownKind(object) => Some(&object.content),
            Self::Json(content) => Some(content),
            Self::Encrypted { .. }
            | Self::Cbor
            | Self::TooComplex
            | Self::Unsupported(_)
            | Self::Damaged(_)
            | Self::Plain(_) => None,
        }
    }

    /// Like [`content`](Self::content), without a copy.
    pub fn into_content(self) -> Option<Value> {
        match self {
            Self::Object(object) | Self::UnknownKind(object) => Some(object.content),
            Self::Json(content) => Some(content),
            _ => None,
        }
    }

    /// Returns a printable line that explains why the value is not fully decoded.
    pub fn note(&self) -> Option<String> {
        Some(match self {
            Self::Object(_) | Self::Json(_) | Self::Plain(_) => return None,
            Self::UnknownKind(_) => "unknown kind or version; fields are shown by number".to_owned(),
            Self::Encrypted { provider, version, key_name } => {
                let provider = quote(format!("{provider}:{version}"));
                format!("encrypted by the API server: provider {provider}, key {}", quote(key_name))
            }
            Self::TooComplex => "too many fields or levels to expand; read the raw value".to_owned(),
            Self::Unsupported(algorithm) => {
                format!("compressed with the unsupported algorithm {algorithm}; try a newer Balsa")
            }
            Self::Cbor => "CBOR, not decoded".to_owned(),
            Self::Damaged(reason) => format!("damaged Kubernetes value: {reason}"),
        })
    }
}

impl fmt::Display for Decoded<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Plain(bytes) = self {
            return writeln!(out, "{}", text::printable_lines(bytes));
        }
        if let Some(note) = self.note() {
            writeln!(out, "# {note}")?;
        }
        self.content().map_or(Ok(()), |content| yaml::write(content, 0, out))
    }
}
