//! The envelope that names the kind of an object in protobuf or JSON.

use prost::{DecodeError, Message};
use prost_reflect::DynamicMessage;
use serde_json::Value;

use crate::{Decoded, Object, budget, message, schema};

/// The message `runtime.Unknown` of Kubernetes.
#[derive(Message)]
struct Envelope {
    #[prost(message, optional, tag = "1")]
    type_meta: Option<TypeMeta>,
    #[prost(bytes = "vec", optional, tag = "2")]
    raw: Option<Vec<u8>>,
}

#[derive(Message)]
struct TypeMeta {
    #[prost(string, tag = "1")]
    api_version: String,
    #[prost(string, tag = "2")]
    kind: String,
}

/// The part that all objects in protobuf have in common.
#[derive(Message)]
struct AnyObject {
    #[prost(message, optional, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(bytes = "vec", tag = "9")]
    deletion_timestamp: Vec<u8>,
}

/// No message of Kubernetes starts with `{`, which opens a group in protobuf.
fn is_json(raw: &[u8]) -> bool {
    raw.trim_ascii_start().starts_with(b"{")
}

pub fn has_protobuf(bytes: &[u8]) -> bool {
    let raw = Envelope::decode(bytes).ok().and_then(|envelope| envelope.raw);
    raw.is_some_and(|raw| !is_json(&raw) || crate::json(&raw).is_none())
}

pub fn is_terminating(bytes: &[u8]) -> bool {
    let raw = Envelope::decode(bytes).ok().and_then(|envelope| envelope.raw);
    let metadata = raw.and_then(|raw| AnyObject::decode(raw.as_slice()).ok()?.metadata);
    metadata.is_some_and(|metadata| !metadata.deletion_timestamp.is_empty())
}

/// Decodes an envelope and the object in it.
pub fn decode(bytes: &[u8]) -> Result<Decoded<'_>, DecodeError> {
    let envelope = Envelope::decode(bytes)?;
    let (Some(TypeMeta { api_version, kind }), Some(raw)) = (envelope.type_meta, envelope.raw) else {
        return Ok(Decoded::Damaged("the kind or the object is missing".to_owned()));
    };

    match is_json(&raw).then(|| crate::json(&raw)).flatten() {
        Some(Decoded::Json(content)) => return Ok(Decoded::Object(object(api_version, kind, content))),
        Some(decoded) => return Ok(decoded),
        None => {}
    }

    let known = schema::kind(&api_version, &kind);
    let is_costly = |descriptor: &prost_reflect::MessageDescriptor| {
        budget::message_cost(descriptor, &raw, 0) > budget::of(bytes)
    };
    let is_too_complex = match &known {
        Some(descriptor) => is_costly(descriptor),
        None => is_costly(&schema::only_metadata()) || is_costly(&schema::no_fields()),
    };
    if is_too_complex {
        return Ok(Decoded::TooComplex);
    }

    let parse = |descriptor| DynamicMessage::decode(descriptor, raw.as_slice());
    Ok(match known {
        Some(descriptor) => match parse(descriptor) {
            Ok(parsed) => Decoded::Object(object(api_version, kind, message::to_object(&parsed))),
            Err(error) => Decoded::Damaged(format!("{error} (kind {})", golang::quote(kind))),
        },
        None => {
            let parsed = parse(schema::only_metadata()).or_else(|_| parse(schema::no_fields()))?;
            Decoded::UnknownKind(object(api_version, kind, message::to_object(&parsed)))
        }
    })
}

fn object(api_version: String, kind: String, mut content: Value) -> Object {
    content["apiVersion"] = api_version.as_str().into();
    content["kind"] = kind.as_str().into();
    Object { api_version, kind, content }
}
