//! Converts CBOR (RFC 8949) to JSON. Kubernetes stores text as byte strings, and marks real bytes with a tag.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Map, Number, Value};

use crate::Decoded;
use crate::budget::{self, DEPTH_MAX, ITEM_BYTES, MAP_BYTES};

const BASE64_TAG: u64 = 22;
const SELF_DESCRIBED_TAG: u64 = 55799;

type Result<T> = std::result::Result<T, Decoded<'static>>;

/// Returns the content, or what the value is if it has none.
pub fn parse(bytes: &[u8]) -> Result<Value> {
    let mut reader = Reader { rest: bytes, budget: budget::of(bytes) };
    let content = reader.value(0, false)?;
    if reader.rest.is_empty() { Ok(content) } else { Err(malformed()) }
}

fn malformed() -> Decoded<'static> {
    Decoded::Damaged("malformed CBOR".to_owned())
}

struct Reader<'a> {
    rest: &'a [u8],
    budget: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: u64) -> Result<&'a [u8]> {
        usize::try_from(len).ok().and_then(|len| self.rest.split_off(..len)).ok_or_else(malformed)
    }

    fn value(&mut self, depth: usize, is_base64: bool) -> Result<Value> {
        let head = self.take(1)?[0];
        let (major, info) = (head >> 5, head & 31);
        let argument = match info {
            0..24 => u64::from(info),
            24..28 => self.take(1 << (info - 24))?.iter().fold(0, |high, low| (high << 8) | u64::from(*low)),
            // Kubernetes writes no indefinite lengths.
            31 if matches!(major, 2..6) => return Err(Decoded::Cbor),
            _ => return Err(malformed()),
        };
        let cost = match (major, argument) {
            (4, 1..) => 2 * ITEM_BYTES,
            (5, 1..) => MAP_BYTES,
            _ => ITEM_BYTES,
        };
        self.budget =
            self.budget.checked_sub(cost).filter(|_| depth < DEPTH_MAX).ok_or(Decoded::TooComplex)?;
        Ok(match (major, info) {
            (0, _) => argument.into(),
            (1, _) => (-1 - i64::try_from(argument).map_err(|_| Decoded::Cbor)?).into(),
            (2, _) if is_base64 => BASE64_STANDARD.encode(self.take(argument)?).into(),
            (2 | 3, _) => String::from_utf8_lossy(self.take(argument)?).into(),
            (4, _) => (0..argument).map(|_| self.value(depth + 1, is_base64)).collect::<Result<_>>()?,
            (5, _) => {
                let mut fields = Map::new();
                for _ in 0..argument {
                    let Value::String(key) = self.value(depth + 1, false)? else { return Err(Decoded::Cbor) };
                    fields.insert(key, self.value(depth + 1, is_base64)?);
                }
                fields.into()
            }
            (6, _) if matches!(argument, BASE64_TAG | SELF_DESCRIBED_TAG) => {
                self.value(depth + 1, argument == BASE64_TAG)?
            }
            (7, 20 | 21) => (info == 21).into(),
            (7, 22) => Value::Null,
            (7, 25..28) => float(info, argument).ok_or(Decoded::Cbor)?.into(),
            _ => return Err(Decoded::Cbor),
        })
    }
}

/// Converts a finite float of 16, 32 or 64 bits.
fn float(info: u8, bits: u64) -> Option<Number> {
    Number::from_f64(match info {
        25 if bits & 0x7c00 == 0x7c00 => return None,
        // The factor corrects the bias of the exponent.
        25 => {
            f64::from_bits(((bits & 0x8000) << 48) | ((bits & 0x7fff) << 42))
                * f64::from_bits((1023 + 1008) << 52)
        }
        26 => f32::from_bits(bits.try_into().ok()?).into(),
        _ => f64::from_bits(bits),
    })
}
