//! Random mutations of encoded messages, shared by tests that feed untrusted input to decoders.
#![allow(dead_code, missing_docs, reason = "each test binary uses its part")]

/// A random number generator.
pub type RandomSource<'a> = &'a mut dyn FnMut() -> u64;

/// Kinds of mutations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Only values. The message stays valid for every decoder.
    Values,
    /// Also unknown fields, groups, wrong wire types and invalid encodings.
    Encoding,
}

/// A decoded field.
struct Field<'a> {
    number: u64,
    value: Value<'a>,
}

enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

fn fields(mut rest: &[u8]) -> Option<Vec<Field<'_>>> {
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let key = varint(&mut rest)?;
        let value = match key & 7 {
            0 => Value::Number(varint(&mut rest)?),
            2 => {
                let length = usize::try_from(varint(&mut rest)?).ok()?;
                Value::Bytes(rest.split_off(..length)?)
            }
            _ => return None,
        };
        if key >> 3 == 0 {
            return None;
        }
        fields.push(Field { number: key >> 3, value });
    }
    Some(fields)
}

pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub fn put_bytes(out: &mut Vec<u8>, number: u64, value: &[u8]) {
    put_varint(out, number << 3 | 2);
    put_varint(out, value.len() as u64);
    out.extend_from_slice(value);
}

fn put_number(out: &mut Vec<u8>, number: u64, value: u64) {
    put_varint(out, number << 3);
    put_varint(out, value);
}

/// Returns nested empty groups with a field number that no message uses.
pub fn groups(depth: usize) -> Vec<u8> {
    let (mut open, mut close) = (Vec::new(), Vec::new());
    put_varint(&mut open, 1999 << 3 | 3);
    put_varint(&mut close, 1999 << 3 | 4);
    [open.repeat(depth), close.repeat(depth)].concat()
}

/// Returns an encoded transaction with `levels` levels, the innermost of which contains the encoded put.
pub fn nested_txn(levels: usize, put: &[u8]) -> Vec<u8> {
    let framed = |number, inner: &[u8]| {
        let mut out = Vec::with_capacity(inner.len() + 8);
        put_bytes(&mut out, number, inner);
        out
    };
    // TxnRequest.success of RequestOp.request_put, then of RequestOp.request_txn.
    (1..levels).fold(framed(2, &framed(2, put)), |txn, _| framed(2, &framed(4, &txn)))
}

/// Returns the message after `count` mutations.
pub fn mutate_message(next: RandomSource<'_>, bytes: &[u8], count: u64, change: Change) -> Vec<u8> {
    (0..count).fold(bytes.to_vec(), |bytes, _| mutate(next, &bytes, change))
}

/// Returns the message after one mutation at a random position.
fn mutate(next: RandomSource<'_>, bytes: &[u8], change: Change) -> Vec<u8> {
    let below = |next: RandomSource<'_>, n: usize| (next() % n as u64) as usize;
    let fields = match fields(bytes) {
        Some(fields) if !fields.is_empty() => fields,
        _ if change == Change::Values => return bytes.to_vec(),
        _ => return [bytes, &random_field(next)].concat(),
    };
    let chosen = below(next, fields.len());
    let mut out = Vec::with_capacity(bytes.len() + 16);
    for (at, Field { number, value }) in fields.into_iter().enumerate() {
        let put_same = |out: &mut Vec<u8>| match value {
            Value::Number(value) => put_number(out, number, value),
            Value::Bytes(value) => put_bytes(out, number, value),
        };
        if at != chosen {
            put_same(&mut out);
            continue;
        }
        if change == Change::Encoding && next().is_multiple_of(4) {
            match below(next, 5) {
                0 => out.extend(random_field(next)),
                1 => put_number(&mut out, number, next()),
                2 => put_bytes(&mut out, number, &next().to_be_bytes()[..below(next, 9)]),
                3 => {
                    put_same(&mut out);
                    put_same(&mut out);
                }
                _ => {}
            }
            continue;
        }
        match value {
            Value::Number(value) => {
                let other =
                    [0, 1, 2, 5, value.wrapping_add(1), u64::MAX, i64::MAX as u64, 1 << 63, 1 << 31, 300];
                put_number(&mut out, number, other[below(next, other.len())]);
            }
            // Bytes that decode as a message are mostly mutated as one.
            Value::Bytes(inner)
                if self::fields(inner).is_some_and(|f| !f.is_empty()) && !next().is_multiple_of(8) =>
            {
                let changed = mutate(next, inner, change);
                // A string may decode as a message by chance, and must stay valid UTF-8.
                let breaks_utf8 =
                    std::str::from_utf8(inner).is_ok() && std::str::from_utf8(&changed).is_err();
                put_bytes(
                    &mut out,
                    number,
                    if breaks_utf8 && change == Change::Values { inner } else { &changed },
                );
            }
            Value::Bytes(inner) => {
                let other = match below(next, 8) {
                    0 => Vec::new(),
                    1 => vec![0],
                    2 => b"a".to_vec(),
                    3 => b"root".to_vec(),
                    4 => [inner, b"z"].concat(),
                    5 if change == Change::Encoding => vec![0xff, 0xfe],
                    6 if next().is_multiple_of(16) => vec![b'x'; 32_769],
                    _ => inner[..below(next, inner.len() + 1)].to_vec(),
                };
                let is_text = std::str::from_utf8(&other).is_ok() || change == Change::Encoding;
                put_bytes(&mut out, number, if is_text { &other } else { inner });
            }
        }
    }
    if change == Change::Encoding && next().is_multiple_of(32) {
        out.truncate(below(next, out.len() + 1));
    }
    out
}

/// Returns a field with a random number and type.
fn random_field(next: RandomSource<'_>) -> Vec<u8> {
    let number = [1, 2, 3, 4, 6, 9, 15, 100, 1999, 536_870_911][(next() % 10) as usize];
    let mut out = Vec::new();
    match next() % 6 {
        0 => put_number(&mut out, number, next()),
        1 => put_bytes(&mut out, number, &next().to_be_bytes()),
        2 => {
            put_varint(&mut out, number << 3 | 1);
            out.extend(next().to_be_bytes());
        }
        3 => {
            put_varint(&mut out, number << 3 | 5);
            out.extend(&next().to_be_bytes()[..4]);
        }
        _ => out = groups([1, 2, 98, 99, 100, 101, 3000][(next() % 7) as usize]),
    }
    out
}
