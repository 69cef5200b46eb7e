//! Decides which text can be printed on a terminal without escapes.

use std::borrow::Cow;

use golang::quote;

/// Returns whether all characters are printable, by the rules of Go's quoted strings.
pub fn is_line(text: &str) -> bool {
    text.chars().all(golang::is_print)
}

/// Returns whether all characters are printable, line feeds or tabs.
pub fn is_lines(text: &str) -> bool {
    text.split(['\n', '\t']).all(is_line)
}

/// Returns a line of printable text unchanged, and quotes all other bytes.
pub fn printable_line(bytes: &[u8]) -> Cow<'_, str> {
    quote_unless(is_line, bytes)
}

/// Returns lines of printable text unchanged, and quotes all other bytes.
pub fn printable_lines(bytes: &[u8]) -> Cow<'_, str> {
    quote_unless(is_lines, bytes)
}

/// Quotes bytes like Go, unless they are text that `is_safe` accepts. For UTF-8, Go's escapes are also those of YAML.
pub fn quote_unless(is_safe: fn(&str) -> bool, bytes: &[u8]) -> Cow<'_, str> {
    match std::str::from_utf8(bytes) {
        Ok(text) if is_safe(text) => text.into(),
        _ => quote(bytes).into(),
    }
}
