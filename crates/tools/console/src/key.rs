//! Keys, and their form as text in the page and in its links.
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A key or a prefix. As text, it has `\xNN` for each byte that is not part of a printable character.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Key(pub Bytes);

impl Key {
    /// Copies bytes, so that the key does not keep the response that contains them in memory.
    pub fn copy(bytes: &[u8]) -> Key {
        Key(Bytes::copy_from_slice(bytes))
    }
}

/// Returns `key` up to and including the first slash after `parent_len` bytes. A leading slash is no folder of its own.
pub fn folder(key: &[u8], parent_len: usize) -> Option<&[u8]> {
    let start = parent_len.max(1);
    let slash = key.get(start..)?.iter().position(|byte| *byte == b'/')?;
    Some(&key[..=start + slash])
}

/// Returns the byte of the escape at the start of `text`.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let [b'\\', b'x', high, low, ..] = *text else { return None };
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escape = |out: &mut fmt::Formatter<'_>, bytes: &[u8]| {
            bytes.iter().try_for_each(|byte| write!(out, "\\x{byte:02x}"))
        };
        for chunk in self.0.utf8_chunks() {
            for (at, c) in chunk.valid().char_indices() {
                let rest = &chunk.valid()[at..];
                let character = &rest[..c.len_utf8()];
                let is_trailing_space = rest == " " || rest.starts_with(" /");
                if golang::is_print(c) && !is_trailing_space && escaped_byte(rest.as_bytes()).is_none() {
                    out.write_str(character)?;
                } else {
                    escape(out, character.as_bytes())?;
                }
            }
            escape(out, chunk.invalid())?;
        }
        Ok(())
    }
}

impl From<Key> for String {
    fn from(key: Key) -> String {
        key.to_string()
    }
}

impl From<String> for Key {
    fn from(text: String) -> Key {
        let mut bytes = Vec::new();
        let mut rest = text.as_bytes();
        while let Some(first) = rest.first() {
            let (byte, len) = escaped_byte(rest).map_or((*first, 1), |byte| (byte, 4));
            bytes.push(byte);
            rest = &rest[len..];
        }
        Key(bytes.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_unprintable_bytes_and_ambiguous_characters_are_escaped() {
        assert_eq!(Key::copy(b"a b /c ").to_string(), r"a b\x20/c\x20");
        assert_eq!(Key::copy("C:\\größe <b>".as_bytes()).to_string(), "C:\\größe <b>");
        assert_eq!(Key::copy(b"\xff\n\\x41\xe2\x80\xae").to_string(), r"\xff\x0a\x5cx41\xe2\x80\xae");
    }

    #[test]
    fn folder_ends_with_the_next_slash() {
        assert_eq!(folder(b"/a/b/c", 0), Some(&b"/a/"[..]));
        assert_eq!(folder(b"/a/b/c", 2), Some(&b"/a/"[..]));
        assert_eq!(folder(b"/a//c", 3), Some(&b"/a//"[..]));
        assert_eq!((folder(b"/a/", 3), folder(b"/", 0)), (None, None));
    }

    proptest! {
        #[test]
        fn text_names_the_same_key(bytes in prop::collection::vec(prop::sample::select(&b"\\x4f\0\xc3\xa4"[..]), 0..24)) {
            let key = Key(bytes.into());
            prop_assert_eq!(Key::from(key.to_string()), key);
        }
    }
}
