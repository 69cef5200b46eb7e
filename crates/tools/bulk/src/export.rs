//! Writes the file of `etcdctl export`, which `docs/formats/export.md` describes.
//!
//! Users keep such files in version control, so the bytes for a key and a value must not change between releases.
use base64::prelude::{BASE64_STANDARD, Engine as _};

const HEAD: &[u8] = b"{\"format\": 1, \"keys\": [";
const TAIL: &[u8] = b"\n]}\n";

/// Encodes keys as one JSON document, with a line for each key.
#[derive(Default)]
pub struct Encoder {
    has_keys: bool,
}

impl Encoder {
    /// Appends a key to `out`, after the head of the file if it is the first. The caller adds keys in ascending order.
    pub fn add(&mut self, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(if self.has_keys { b"," } else { HEAD });
        self.has_keys = true;

        out.extend_from_slice(b"\n  {");
        push_field("key", key, out);
        out.extend_from_slice(b", ");
        push_field("value", value, out);
        out.push(b'}');
    }

    /// Appends the end of the file, after its head if there was no key. Until then, the file is not valid JSON.
    pub fn finish(self, out: &mut Vec<u8>) {
        if !self.has_keys {
            out.extend_from_slice(HEAD);
        }
        out.extend_from_slice(TAIL);
    }
}

fn push_field(name: &str, bytes: &[u8], out: &mut Vec<u8>) {
    let field = match std::str::from_utf8(bytes).ok().and_then(escape) {
        Some(text) => format!("\"{name}\": \"{text}\""),
        None => format!("\"{name}_base64\": \"{}\"", BASE64_STANDARD.encode(bytes)),
    };
    out.extend_from_slice(field.as_bytes());
}

/// Returns the contents of a JSON string, or `None` if a control character shows that this is binary data.
fn escape(text: &str) -> Option<String> {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '"' => escaped.push_str("\\\""),
            '\\' => escaped.push_str("\\\\"),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' => return None,
            // These are invisible, and can reorder or break the line in an editor or a terminal.
            '\u{61c}'
            | '\u{200e}'
            | '\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}'
            | '\u{feff}' => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            _ => escaped.push(c),
        }
    }
    Some(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_and_other_bytes_are_base64() {
        let mut encoder = Encoder::default();
        let mut out = Vec::new();
        encoder.add(b"a", "größe: \"1\"\r\n\t\\\u{202e}".as_bytes(), &mut out);
        encoder.add(b"b", b"", &mut out);
        encoder.add(b"\xff", b"k8s\0", &mut out);
        encoder.finish(&mut out);

        let expected = r#"{"format": 1, "keys": [
  {"key": "a", "value": "größe: \"1\"\r\n\t\\\u202e"},
  {"key": "b", "value": ""},
  {"key_base64": "/w==", "value_base64": "azhzAA=="}
]}
"#;
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn file_without_keys_has_a_head() {
        let mut out = Vec::new();
        Encoder::default().finish(&mut out);
        assert_eq!(out, b"{\"format\": 1, \"keys\": [\n]}\n");
    }
}
