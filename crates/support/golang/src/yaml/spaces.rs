//! Inserts the spaces that YAML 1.2 requires and etcd's library does not: in lines that continue brackets or quotes, and
//! before a comment. They change no value and no line number.
use saphyr_parser::{Parser, ScanError};

const QUOTES: [char; 2] = ['"', '\''];
const OPENERS: [char; 4] = ['[', '{', '"', '\''];

/// The error of a line without `: `. The parser notices it only in the next line with content, or at the end.
pub(super) const MISSING_COLON: &str = "simple key expect ':'";
const UNSEPARATED_COMMENT: &str = "comments must be separated from other tokens by whitespace";

/// A bracket or a quote that is open at the end of a line.
#[derive(Clone, Copy)]
struct Open {
    is_quote: bool,
    /// The number of spaces that indents a line further than the key of this value.
    indentation: usize,
}

/// Returns the text with these spaces. A line continues brackets or quotes if the text before it is incomplete.
pub(super) fn insert_missing(text: &str) -> String {
    if first_error(text).is_none() {
        return text.to_owned();
    }

    let mut result = String::new();
    let mut open: Option<Open> = None;
    for line in text.split_inclusive('\n') {
        let start = result.len();
        if let Some(open) = open.filter(|_| !line.starts_with("---")) {
            result += &" ".repeat(open.indentation);
        }
        result += line;
        if !may_change(open, line) {
            continue;
        }

        let error = separate_comment(&mut result, start).filter(|error| error.info() != MISSING_COLON);
        let indentation = open.map(|open| open.indentation).or_else(|| Some(line.find(OPENERS)? + 1));
        open = error.zip(indentation).map(|(error, indentation)| Open {
            is_quote: error.info().contains("quoted scalar"),
            indentation,
        });
    }
    result
}

/// Returns whether the text must be parsed again after this line. Most lines of a long list need not be.
fn may_change(open: Option<Open>, line: &str) -> bool {
    match open {
        None => line.contains(OPENERS) || line.contains('#'),
        Some(Open { is_quote: true, .. }) => line.contains(QUOTES),
        Some(Open { is_quote: false, .. }) => line.contains([']', '}', '#']),
    }
}

/// Inserts a missing space before the comment of the last line, which begins at `start`. Returns the remaining error.
fn separate_comment(text: &mut String, start: usize) -> Option<ScanError> {
    let error = first_error(text)?;
    if error.info() != UNSEPARATED_COMMENT {
        return Some(error);
    }

    let (offset, _) = text[start..].char_indices().nth(error.marker().col())?;
    text.insert(start + offset, ' ');
    first_error(text)
}

fn first_error(text: &str) -> Option<ScanError> {
    Parser::new_from_str(text).find_map(Result::err)
}
