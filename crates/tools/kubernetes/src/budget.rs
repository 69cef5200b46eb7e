//! Bounds the memory of a decoded value. Two stored bytes can become a map of hundreds of bytes.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint};
use prost_reflect::{Kind, MessageDescriptor};

/// Estimated size of the first node of a map.
pub const MAP_BYTES: usize = 640;
/// Estimated size of an item, a key or a value, with the spare capacity of its container.
pub const ITEM_BYTES: usize = 64;
/// No parser accepts more levels.
pub const DEPTH_MAX: usize = 128;
/// Any value may take this much memory when it is decoded.
const BASE_BYTES: usize = 32 << 20;
/// Each stored byte adds this much to the budget.
const BYTES_PER_STORED_BYTE: usize = 32;

/// Returns the memory that a stored value may take when it is decoded.
pub fn of(value: &[u8]) -> usize {
    value.len().saturating_mul(BYTES_PER_STORED_BYTE).saturating_add(BASE_BYTES)
}

/// Estimates the memory of parsed JSON.
pub fn json_cost(text: &[u8]) -> usize {
    let mut cost = 0_usize;
    let mut is_quoted = false;
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => _ = bytes.next(),
            _ if is_quoted => {}
            b'{' if !bytes.as_slice().starts_with(b"}") => cost = cost.saturating_add(MAP_BYTES),
            b'[' => cost = cost.saturating_add(2 * ITEM_BYTES),
            b',' | b':' => cost = cost.saturating_add(ITEM_BYTES),
            _ => {}
        }
    }
    cost
}

/// Estimates the memory of a parsed message and its JSON form, up to the first malformed field.
pub fn message_cost(descriptor: &MessageDescriptor, mut bytes: &[u8], depth: usize) -> usize {
    let has_json = matches!(descriptor.name(), "RawExtension" | "FieldsV1" | "JSON");
    let mut cost = if bytes.is_empty() || descriptor.is_map_entry() { 0 } else { 2 * MAP_BYTES };
    while let Some((number, body)) = next_field(&mut bytes) {
        let inner = match descriptor.get_field(number).map(|field| field.kind()) {
            Some(Kind::Message(inner)) if depth < DEPTH_MAX => message_cost(&inner, body, depth + 1),
            Some(_) if has_json => json_cost(body),
            Some(Kind::Bytes | Kind::String | Kind::Message(_)) => 0,
            // Each byte of a packed list can be a number.
            Some(_) => body.len().saturating_mul(2 * ITEM_BYTES),
            None => MAP_BYTES + 2 * ITEM_BYTES,
        };
        cost = cost.saturating_add(inner).saturating_add(2 * ITEM_BYTES);
    }
    cost
}

/// Returns the number of the next field, and its bytes unless it is a varint or a group.
fn next_field<'a>(bytes: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(bytes).ok()?;
    let len = match wire_type {
        WireType::Varint => decode_varint(bytes).map(|_| 0).ok()?,
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => usize::try_from(decode_varint(bytes).ok()?).ok()?,
        WireType::EndGroup => 0,
        WireType::StartGroup => {
            prost::encoding::skip_field(wire_type, number, &mut &**bytes, DecodeContext::default()).ok()?;
            0
        }
    };
    Some((number, bytes.split_off(..len)?))
}
