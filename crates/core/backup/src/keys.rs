//! The key file: one key per line in base64. The first key encrypts, and all keys decrypt.

use aws_lc_rs::{aead, hkdf, hmac};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

/// Length of a key in base64, without the padding.
const KEY_CHARS: usize = 43;

/// The keys of a backup. The default has none, and stands for an unencrypted backup.
#[derive(Default)]
pub struct Keys(pub(crate) Vec<Key>);

pub(crate) struct Key {
    /// Never 0, which stands for no encryption.
    pub id: u64,
    secret: [u8; 32],
}

impl Keys {
    /// Parses a key file. An error names the line, but never its content.
    pub fn parse(text: &str) -> Result<Keys, String> {
        let mut keys = Vec::new();
        for (line, number) in text.lines().zip(1..) {
            let invalid = || format!("line {number} is not a key of 32 bytes in base64");
            // If a file without a final newline is joined with another, one line has several keys.
            let mut rest = line;
            while !rest.is_empty() {
                let (words, comment) = rest.split_once('#').unwrap_or((rest, ""));
                for word in
                    words.split(|c: char| c == '=' || c.is_whitespace()).filter(|word| !word.is_empty())
                {
                    keys.push(Key::decode(word).ok_or_else(invalid)?);
                }
                rest = joined_key(comment).unwrap_or_default();
            }
        }
        if keys.is_empty() { Err("the file contains no key".into()) } else { Ok(Keys(keys)) }
    }

    /// Returns the id of the key with these random bytes, and its line for a key file.
    pub fn format(secret: [u8; 32]) -> (u64, String) {
        let id = Key::new(secret).id;
        (id, format!("{} # backup key {id:016x}\n", STANDARD.encode(secret)))
    }

    /// Returns the id of the key that encrypts, or 0.
    pub(crate) fn current_id(&self) -> u64 {
        self.0.first().map_or(0, |key| key.id)
    }
}

/// Returns the rest of a comment, from a key that directly follows a letter or digit. A key that stands apart was
/// commented out.
fn joined_key(comment: &str) -> Option<&str> {
    let mut starts = comment.match_indices('=').filter_map(|(end, _)| end.checked_sub(KEY_CHARS));
    let start = starts.find(|start| {
        comment.get(*start..start + KEY_CHARS).and_then(Key::decode).is_some()
            && comment[..*start].ends_with(char::is_alphanumeric)
    })?;
    Some(&comment[start..])
}

impl Key {
    fn decode(text: &str) -> Option<Key> {
        STANDARD_NO_PAD.decode(text).ok()?.try_into().ok().map(Key::new)
    }

    fn new(secret: [u8; 32]) -> Key {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), b"balsa backup key id");
        Key { id: u64::from_be_bytes(std::array::from_fn(|at| tag.as_ref()[at])).max(1), secret }
    }

    /// Derives the key of one object.
    pub fn derive(&self, salt: &[u8]) -> aead::LessSafeKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.secret);
        let key = secret.expand(&[b"balsa backup object"], &aead::AES_256_GCM);
        aead::LessSafeKey::new(key.expect("HKDF can produce 32 bytes").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_files_hide_no_key() {
        let ids = |text: String| Vec::from_iter(Keys::parse(&text).unwrap().0.iter().map(|key| key.id));
        let [(a, first), (b, second)] = [1, 2].map(|byte| Keys::format([byte; 32]));
        for first in [first.trim(), &first[..44], &format!("{first}# März")] {
            assert_eq!(ids(format!("{first}{second}")), [a, b]);
        }
        for prefix in ["#", "## ", "# old: ", "#old:", "#old="] {
            assert_eq!(ids(format!("{prefix}{first}{second}")), [b]);
        }
    }
}
