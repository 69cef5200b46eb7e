//! Makes text from other people safe for a terminal.

use std::fmt::Write;

/// Replaces the characters that control a terminal, end a line or change the direction of text by `\uXXXX`.
///
/// JSON on one line keeps its meaning, because it has such characters only in strings. A second call changes nothing.
#[must_use]
pub fn printable(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        // Unicode's property `Bidi_Control`, and the separators of lines and paragraphs.
        let changes_layout = matches!(
            c,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        );
        if c.is_control() || changes_layout {
            // Writing to a string cannot fail.
            let _ = write!(safe, "\\u{:04x}", u32::from(c));
        } else {
            safe.push(c);
        }
    }
    safe
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_replaced() {
        let safe = printable("a\x1b[2J\n\x7f\u{9b}\u{202e}\u{2066}\u{2028}");
        assert_eq!(safe, r"a\u001b[2J\u000a\u007f\u009b\u202e\u2066\u2028");
        assert_eq!(printable(&safe), safe);
        assert_eq!(printable("größe \"節点\" שלום"), "größe \"節点\" שלום");
    }
}
