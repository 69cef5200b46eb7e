//! Describes fields that are not in the schema, such as those of a newer Kubernetes.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::UnknownField;
use serde_json::{Value, json};

use crate::text;

/// Returns the number of a field, and its value under a name that tells the representation.
pub fn describe(field: &UnknownField) -> Option<Value> {
    // `prost-reflect` exposes the value only in its encoded form.
    let mut encoded: Vec<u8> = Vec::new();
    field.encode(&mut encoded);
    let mut rest = encoded.as_slice();
    let (number, wire_type) = decode_key(&mut rest).ok()?;

    let (name, value): (&str, Value) = match wire_type {
        WireType::Varint => ("varint", decode_varint(&mut rest).ok()?.cast_signed().into()),
        WireType::ThirtyTwoBit => ("fixed32", u32::from_le_bytes(rest.try_into().ok()?).into()),
        WireType::SixtyFourBit => ("fixed64", u64::from_le_bytes(rest.try_into().ok()?).into()),
        WireType::StartGroup | WireType::EndGroup => ("group", BASE64_STANDARD.encode(rest).into()),
        WireType::LengthDelimited => {
            let _length = decode_varint(&mut rest).ok()?;
            match std::str::from_utf8(rest) {
                Ok(line) if text::is_line(line) => ("text", line.into()),
                _ => ("base64", BASE64_STANDARD.encode(rest).into()),
            }
        }
    };
    Some(json!({"number": number, name: value}))
}
