//! Quotes strings like Go's `%q`.

use std::io::Write as _;
use std::sync::LazyLock;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// A string is examined in blocks of this size. A block that needs no escapes is copied.
const BLOCK_BYTES: usize = 32;
/// Length of `\xff`.
const ESCAPE_BYTES_MAX: usize = 4;

/// The notation of each byte that is not part of a longer character, and the length of that notation.
static ESCAPES: [([u8; ESCAPE_BYTES_MAX], u8); 256] = {
    let mut escapes = [([0; ESCAPE_BYTES_MAX], 0); 256];
    let mut byte = 0;
    while byte < escapes.len() {
        escapes[byte] = escape(byte as u8);
        byte += 1;
    }
    escapes
};

/// [`is_print`] for the characters of up to two bytes, which are frequent in binary data.
static IS_PRINT: LazyLock<Vec<bool>> = LazyLock::new(|| ('\0'..='\u{7ff}').map(is_print).collect());

/// Quotes a string like Go's `%q`: escapes invalid UTF-8 and unprintable characters.
pub fn quote(text: impl AsRef<[u8]>) -> String {
    let mut quoted = Vec::new();
    push_quoted(&mut quoted, text.as_ref());
    String::from_utf8(quoted).expect("invalid UTF-8 is escaped")
}

/// Appends the result of [`quote`] to `out`.
pub fn push_quoted(out: &mut Vec<u8>, text: &[u8]) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    let mut rest = text;
    while !rest.is_empty() {
        let block = &rest[..rest.len().min(BLOCK_BYTES)];
        // Unlike `all`, this has no early exit, so it is vectorized.
        if block.iter().fold(true, |are_plain, byte| are_plain & is_plain(*byte)) {
            out.extend_from_slice(block);
            rest = &rest[block.len()..];
        } else {
            rest = push_block(out, rest);
        }
    }
    out.push(b'"');
}

/// Returns whether a character is printable, like Go's `strconv.IsPrint`.
pub fn is_print(c: char) -> bool {
    use GeneralCategoryGroup::{Other, Separator};
    matches!(c, ' '..='~') || !matches!(c.general_category_group(), Separator | Other)
}

/// Escapes the first block of `text`, or less if a character of several bytes ends it. Returns the rest of `text`.
///
/// In binary data, the kind of the next byte is unpredictable. So all kinds take the same path through a table.
fn push_block<'a>(out: &mut Vec<u8>, text: &'a [u8]) -> &'a [u8] {
    let (block, rest) = text.split_at(text.len().min(BLOCK_BYTES));
    let mut buffer = [0; BLOCK_BYTES * ESCAPE_BYTES_MAX];
    let mut len = 0;
    for (at, &byte) in block.iter().enumerate() {
        // This is a single comparison: the byte begins with the bits 11, and the next one with 10.
        let pair = u16::from_be_bytes([byte, text.get(at + 1).copied().unwrap_or(0)]);
        if pair & 0xc0c0 == 0xc080
            && let Some(c) = first_char(&text[at..])
        {
            out.extend_from_slice(&buffer[..len]);
            push_char(out, c);
            return &text[at + c.len_utf8()..];
        }
        let (escape, escape_len) = &ESCAPES[usize::from(byte)];
        buffer[len..len + ESCAPE_BYTES_MAX].copy_from_slice(escape);
        len += usize::from(*escape_len);
    }
    out.extend_from_slice(&buffer[..len]);
    rest
}

/// Returns the character of several bytes with which `text` begins, if that is valid UTF-8.
fn first_char(text: &[u8]) -> Option<char> {
    let len = text.first()?.leading_ones() as usize;
    str::from_utf8(text.get(..len)?).ok()?.chars().next()
}

/// Appends a character of several bytes.
fn push_char(out: &mut Vec<u8>, c: char) {
    let code = u32::from(c);
    if IS_PRINT.get(code as usize).copied().unwrap_or_else(|| is_print(c)) {
        out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
    } else if code <= 0xffff {
        let _ = write!(out, "\\u{code:04x}");
    } else {
        let _ = write!(out, "\\U{code:08x}");
    }
}

const fn is_plain(byte: u8) -> bool {
    matches!(byte, b' '..=b'~') & (byte != b'"') & (byte != b'\\')
}

const fn escape(byte: u8) -> ([u8; ESCAPE_BYTES_MAX], u8) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let letter = match byte {
        _ if is_plain(byte) => return ([byte, 0, 0, 0], 1),
        b'"' | b'\\' => byte,
        0x07 => b'a',
        0x08 => b'b',
        0x0b => b'v',
        0x0c => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => return ([b'\\', b'x', DIGITS[byte as usize / 16], DIGITS[byte as usize % 16]], 4),
    };
    ([b'\\', letter, 0, 0], 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn combining_marks_are_not_escaped() {
        assert_eq!(quote("नमस्ते e\u{301}\u{a0}\u{202e}"), "\"नमस्ते e\u{301}\\u00a0\\u202e\"");
    }

    #[test]
    fn quoting_escapes_what_go_escapes() {
        assert_eq!(quote(b"tab\t\xc3\xa9\xff\x01\"q\\"), "\"tab\\t\u{e9}\\xff\\x01\\\"q\\\\\"");
        assert_eq!(quote("v\n\u{7f}\u{20ac}\u{2028}".as_bytes()), "\"v\\n\\x7f\u{20ac}\\u2028\"");
    }

    #[test]
    fn characters_and_invalid_sequences_are_recognized_at_any_offset() {
        let rows: [(&[u8], &str); _] = [
            (b"\x07\x08\x0b\x0c\r\0", r"\a\b\v\f\r\x00"),
            ("é€😀\u{fffd}".as_bytes(), "é€😀\u{fffd}"),
            ("\u{80}\u{ad}\u{e000}\u{10ffff}".as_bytes(), r"\u0080\u00ad\ue000\U0010ffff"),
            // Too long, a surrogate, beyond Unicode, and incomplete.
            (b"\xc0\x80\xe0\x80\x80", r"\xc0\x80\xe0\x80\x80"),
            (b"\xed\xa0\x80", r"\xed\xa0\x80"),
            (b"\xf4\x90\x80\x80\xf8\x88\x80\x80\x80", r"\xf4\x90\x80\x80\xf8\x88\x80\x80\x80"),
            (b"\xe2\x82\xc3\xa9\xf0\x9f\x98", r"\xe2\x82é\xf0\x9f\x98"),
        ];
        for (bytes, expected) in rows {
            for offset in 0..=2 * BLOCK_BYTES {
                for (filler, quoted) in [(b'a', "a"), (0xff, r"\xff")] {
                    let text = [&vec![filler; offset], bytes].concat();
                    assert_eq!(quote(text), format!("\"{}{expected}\"", quoted.repeat(offset)));
                }
            }
        }
    }
}
