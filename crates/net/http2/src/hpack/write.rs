//! Encoder functions. They do not use the dynamic table, so the output can be cached and sent on any connection.

use bytes::BufMut;

use super::table::STATIC;

/// Writes a field that is in the static table. `static_index` is 1 to 61.
pub fn put_indexed(out: &mut impl BufMut, static_index: u8) {
    debug_assert!((1..=STATIC.len()).contains(&usize::from(static_index)));
    put_integer(out, 0x80, 0x7f, usize::from(static_index));
}

/// Writes a `:status` field. The status must have three digits.
pub fn put_status(out: &mut impl BufMut, status: u16) {
    /// The first index of `:status` in the static table.
    const NAME: u8 = 8;

    let digits = [status / 100, status / 10, status].map(|n| b'0' + (n % 10) as u8);
    match (1..).zip(&STATIC).find(|(_, (name, value))| *value == digits && *name == b":status") {
        Some((index, _)) => put_indexed(out, index),
        None => put_with_indexed_name(out, NAME, &digits),
    }
}

/// Writes a literal field without indexing or Huffman encoding. The name is indexed if it is in the static table.
pub fn put_literal(out: &mut impl BufMut, name: &[u8], value: &[u8]) {
    match (1..).zip(&STATIC).find(|(_, (known, _))| *known == name) {
        Some((index, _)) => put_with_indexed_name(out, index, value),
        None => {
            out.put_u8(0);
            put_string(out, name);
            put_string(out, value);
        }
    }
}

/// Like [`put_literal`], for a name whose index in the static table is known.
pub fn put_with_indexed_name(out: &mut impl BufMut, static_index: u8, value: &[u8]) {
    debug_assert!((1..=STATIC.len()).contains(&usize::from(static_index)));
    put_integer(out, 0, 0x0f, usize::from(static_index));
    put_string(out, value);
}

/// Writes a dynamic table size update, which must precede the first field of a block. Required in the first block after
/// the acknowledgement of a SETTINGS_HEADER_TABLE_SIZE below [`TABLE_DEFAULT_BYTES`](super::TABLE_DEFAULT_BYTES). This
/// encoder can always announce 0.
pub fn put_table_size(out: &mut impl BufMut, size: usize) {
    put_integer(out, 0x20, 0x1f, size);
}

fn put_string(out: &mut impl BufMut, text: &[u8]) {
    put_integer(out, 0, 0x7f, text.len());
    out.put_slice(text);
}

fn put_integer(out: &mut impl BufMut, kind: u8, mask: u8, integer: usize) {
    if integer < usize::from(mask) {
        return out.put_u8(kind | integer as u8);
    }
    out.put_u8(kind | mask);
    let mut rest = integer - usize::from(mask);
    while rest >= 0x80 {
        out.put_u8(0x80 | rest as u8);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}
