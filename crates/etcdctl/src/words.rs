//! Splits input lines of `watch -i` and `txn` into words.
use golang::quoted_len;

use crate::failure::{Failure, code};

/// Splits a line into words. Words are separated by ASCII white space or enclosed in `"…"` (with Go's escapes) or
/// `'…'`. An unclosed quote is ignored.
pub fn words(line: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(first) = rest.first() {
        let end = match first {
            b'"' | b'\'' => quoted_len(rest),
            _ if first.is_ascii_whitespace() => None,
            _ => Some(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len())),
        };
        let Some(end) = end else {
            rest = &rest[1..];
            continue;
        };
        let (word, after) = rest.split_at(end);
        words.push(match first {
            b'"' => golang::unquote(&String::from_utf8_lossy(word))
                .ok_or_else(|| Failure::new(code::BAD_INPUT, "invalid syntax"))?,
            b'\'' => word[1..word.len() - 1].into(),
            _ => word.into(),
        });
        rest = after;
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_separated_by_white_space_outside_quotes() {
        for (line, expected) in [
            ("watch  a\tb", &["watch", "a", "b"][..]),
            ("put \"a b\" 'c \"d'", &["put", "a b", "c \"d"]),
            (r#"put "a\"\x41\n" b"#, &["put", "a\"A\n", "b"]),
            ("a\"b c\"", &["a\"b", "c\""]),
            ("watch \"wa", &["watch", "wa"]),
            ("a\u{3000}b\u{a0}c\r", &["a\u{3000}b\u{a0}c"]),
            ("", &[]),
        ] {
            let found = words(line.as_bytes()).unwrap();
            assert_eq!(
                found,
                expected.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>(),
                "{line}"
            );
        }
        assert_eq!(words(b"\xff '\xfe'").unwrap(), [[0xff], [0xfe]]);
        assert_eq!(words(br#""\q""#).unwrap_err().code, code::BAD_INPUT);
    }
}
