//! Recognizes the puts with which Kubernetes deletes an object.

use bytes::Bytes;
use prost::Message;

/// What a value reveals about the deletion of its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// The object has a `deletionTimestamp`.
    Terminating,
    Encrypted,
    Other,
}

#[derive(Message)]
struct Envelope {
    #[prost(message, tag = "2")]
    object: Option<Object>,
}

#[derive(Message)]
struct Object {
    #[prost(message, tag = "1")]
    metadata: Option<Metadata>,
}

#[derive(Message)]
struct Metadata {
    #[prost(bytes = "bytes", tag = "9")]
    deletion_timestamp: Bytes,
}

pub(super) fn content(value: &[u8]) -> Content {
    let is_terminating = match &*usage::kubestore::expand(value) {
        _ if value.starts_with(b"k8s:enc:") => return Content::Encrypted,
        [b'k', b'8', b's', 0, protobuf @ ..] => Envelope::decode(protobuf)
            .ok()
            .and_then(|envelope| envelope.object?.metadata)
            .is_some_and(|metadata| !metadata.deletion_timestamp.is_empty()),
        [b'{', json @ ..] => contains(json, br#""deletionTimestamp":""#),
        [0xd9, 0xd9, 0xf7, cbor @ ..] => contains(cbor, b"deletionTimestamp"),
        _ => false,
    };
    if is_terminating { Content::Terminating } else { Content::Other }
}

fn contains<const N: usize>(value: &[u8], text: &[u8; N]) -> bool {
    value.windows(N).any(|window| window == text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_recognized_in_all_encodings() {
        assert_eq!(content(b"k8s\0\x12\x06\x0a\x04\x4a\x02\x08\x01"), Content::Terminating);
        assert_eq!(content(b"k8s\0\x12\x06\x0a\x04\x42\x02\x08\x01"), Content::Other);
        assert_eq!(content(br#"{"metadata":{"deletionTimestamp":"2026"}}"#), Content::Terminating);
        assert_eq!(content(br#"{"metadata":{"deletionTimestamp":null}}"#), Content::Other);
        assert_eq!(content(b"\xd9\xd9\xf7\xa1\x51deletionTimestamp\x40"), Content::Terminating);
        assert_eq!(content(b"k8s:enc:kms:v2:"), Content::Encrypted);
    }
}
