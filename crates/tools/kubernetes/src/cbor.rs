//! Converts CBOR (RFC 8949) to JSON. Kubernetes stores text as byte strings, and marks real bytes with a tag.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Map, Number, Value};

use crate::Decoded;
use crate::budget::{self, DEPTH_MAX, ITEM_BYTES, MAP_BYTES};

// The major types, which are the upper three bits of the first byte of an item.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;

// Values of the lower five bits. All but the last belong to the major type `SIMPLE`.
const FALSE: u8 = 20;
const TRUE: u8 = 21;
const NULL: u8 = 22;
const FLOAT_16: u8 = 25;
const FLOAT_32: u8 = 26;
const FLOAT_64: u8 = 27;
const INDEFINITE_LENGTH: u8 = 31;

const BASE64_TAG: u64 = 22;
const SELF_DESCRIBED_TAG: u64 = 55799;

type Result<T> = std::result::Result<T, Decoded<'static>>;

/// Returns the content. The error is what [`crate::decode`] returns for a value that cannot be converted.
pub fn parse(bytes: &[u8]) -> Result<Value> {
    let mut reader = Reader { rest: bytes, budget: budget::of(bytes) };
    let content = reader.value(0, ByteStrings::Text)?;
    if reader.rest.is_empty() { Ok(content) } else { Err(malformed()) }
}

fn malformed() -> Decoded<'static> {
    Decoded::Damaged("malformed CBOR".to_owned())
}

/// How the byte strings within an item are converted.
#[derive(Clone, Copy, PartialEq)]
enum ByteStrings {
    Text,
    Base64,
}

struct Reader<'a> {
    rest: &'a [u8],
    budget: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: u64) -> Result<&'a [u8]> {
        usize::try_from(len).ok().and_then(|len| self.rest.split_off(..len)).ok_or_else(malformed)
    }

    /// Reads the number that follows the first byte of an item: a value, a length or a tag.
    fn argument(&mut self, major: u8, info: u8) -> Result<u64> {
        match info {
            0..24 => Ok(u64::from(info)),
            // The number is in the next 1, 2, 4 or 8 bytes, in big-endian order.
            24..28 => {
                let bytes = self.take(1 << (info - 24))?;
                Ok(bytes.iter().fold(0_u64, |high, low| (high << 8) | u64::from(*low)))
            }
            // Kubernetes writes no indefinite lengths.
            INDEFINITE_LENGTH if matches!(major, BYTES | TEXT | ARRAY | MAP) => Err(Decoded::Cbor),
            _ => Err(malformed()),
        }
    }

    fn value(&mut self, depth: usize, strings: ByteStrings) -> Result<Value> {
        let head = self.take(1)?[0];
        let major = head >> 5;
        let info = head & 0b1_1111;
        let argument = self.argument(major, info)?;

        let cost = match (major, argument) {
            (ARRAY, 1..) => 2 * ITEM_BYTES,
            (MAP, 1..) => MAP_BYTES,
            _ => ITEM_BYTES,
        };
        if cost > self.budget || depth >= DEPTH_MAX {
            return Err(Decoded::TooComplex);
        }
        self.budget -= cost;

        Ok(match (major, info) {
            (UNSIGNED, _) => argument.into(),
            (NEGATIVE, _) => (-1 - i64::try_from(argument).map_err(|_| Decoded::Cbor)?).into(),
            (BYTES, _) if strings == ByteStrings::Base64 => {
                BASE64_STANDARD.encode(self.take(argument)?).into()
            }
            (BYTES | TEXT, _) => String::from_utf8_lossy(self.take(argument)?).into(),
            (ARRAY, _) => (0..argument).map(|_| self.value(depth + 1, strings)).collect::<Result<_>>()?,
            (MAP, _) => {
                let mut fields = Map::new();
                for _ in 0..argument {
                    let Value::String(key) = self.value(depth + 1, ByteStrings::Text)? else {
                        return Err(Decoded::Cbor);
                    };
                    fields.insert(key, self.value(depth + 1, strings)?);
                }
                fields.into()
            }
            (TAG, _) if argument == BASE64_TAG => self.value(depth + 1, ByteStrings::Base64)?,
            (TAG, _) if argument == SELF_DESCRIBED_TAG => self.value(depth + 1, ByteStrings::Text)?,
            (SIMPLE, FALSE | TRUE) => (info == TRUE).into(),
            (SIMPLE, NULL) => Value::Null,
            (SIMPLE, FLOAT_16..=FLOAT_64) => float(info, argument).ok_or(Decoded::Cbor)?.into(),
            _ => return Err(Decoded::Cbor),
        })
    }
}

/// Converts a finite float of 16, 32 or 64 bits.
fn float(info: u8, bits: u64) -> Option<Number> {
    Number::from_f64(match info {
        // An exponent with all bits set means infinity or NaN.
        FLOAT_16 if bits & 0x7c00 == 0x7c00 => return None,
        // The shifts move the sign and the other bits to their places in an `f64`. The factor corrects the bias of the exponent.
        FLOAT_16 => {
            f64::from_bits(((bits & 0x8000) << 48) | ((bits & 0x7fff) << 42))
                * f64::from_bits((1023 + 1008) << 52)
        }
        FLOAT_32 => f32::from_bits(bits.try_into().ok()?).into(),
        _ => f64::from_bits(bits),
    })
}
