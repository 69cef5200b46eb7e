//! Writes JSON as YAML, in the layout of `kubectl`. Strings remain strings for parsers of YAML 1.1 and 1.2.

use std::fmt::{Formatter, Result};

use serde_json::Value;

use crate::text::{is_line, is_lines, quote_unless};

/// YAML limits keys without the indicator `?` to 1,024 characters.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;

/// Words that YAML does not read as strings.
const KEYWORDS: &[&str] = &["~", "null", "true", "false", "y", "n", "yes", "no", "on", "off", "<<", "="];

/// Characters with a meaning at the start of a scalar.
const INDICATORS: &str = " ?:,[]{}#&*!|>'\"%@`";

/// Writes a value and a line feed. The value continues the current line, and further lines start in column `indent`.
pub fn write(value: &Value, indent: usize, out: &mut Formatter<'_>) -> Result {
    let margin = |at: usize| if at == 0 { 0 } else { indent };
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            fields.iter().enumerate().try_for_each(|(at, (key, value))| {
                pad(margin(at), out)?;
                entry(key, value, indent, out)
            })
        }
        Value::Array(items) if !items.is_empty() => items.iter().enumerate().try_for_each(|(at, item)| {
            pad(margin(at), out)?;
            out.write_str("- ")?;
            write(item, indent + 2, out)
        }),
        Value::String(text) if fits_block(text) => block(text, indent, out),
        Value::String(text) => writeln!(out, "{}", quote_unless(is_plain, text.as_bytes())),
        // YAML 1.1 reads an exponent without a decimal point as a string.
        Value::Number(number) if number.is_f64() && !number.to_string().contains('.') => {
            writeln!(out, "{}", number.to_string().replace('e', ".0e"))
        }
        _ => writeln!(out, "{value}"),
    }
}

fn pad(width: usize, out: &mut Formatter<'_>) -> Result {
    write!(out, "{:width$}", "")
}

fn entry(key: &str, value: &Value, indent: usize, out: &mut Formatter<'_>) -> Result {
    let key = quote_unless(is_plain, key.as_bytes());
    if key.len() > IMPLICIT_KEY_BYTES_MAX {
        writeln!(out, "? {key}")?;
        pad(indent, out)?;
    } else {
        out.write_str(&key)?;
    }

    let inner = match value {
        Value::Object(fields) if !fields.is_empty() => indent + 2,
        Value::Array(items) if !items.is_empty() => indent,
        _ => {
            out.write_str(": ")?;
            return write(value, indent + 2, out);
        }
    };
    out.write_str(":\n")?;
    pad(inner, out)?;
    write(value, inner, out)
}

/// Returns whether a text has several lines, and no white space at its ends that a literal block would lose.
fn fits_block(text: &str) -> bool {
    let body = text.strip_suffix('\n').unwrap_or(text);
    text.contains('\n') && !body.is_empty() && body.trim() == body && is_lines(body)
}

fn block(text: &str, indent: usize, out: &mut Formatter<'_>) -> Result {
    out.write_str(if text.ends_with('\n') { "|\n" } else { "|-\n" })?;
    text.lines().try_for_each(|line| {
        pad(if line.is_empty() { 0 } else { indent }, out)?;
        writeln!(out, "{line}")
    })
}

/// Returns whether a string needs no quotes.
fn is_plain(text: &str) -> bool {
    let has_syntax = matches!(text, "" | "-")
        || text.starts_with(|c: char| INDICATORS.contains(c))
        || ["- ", "---", "..."].into_iter().any(|start| text.starts_with(start))
        || text.ends_with([' ', ':'])
        || text.contains(": ")
        || text.contains(" #");
    let is_keyword = KEYWORDS.iter().any(|word| word.eq_ignore_ascii_case(text));
    !has_syntax && !is_keyword && !resembles_number(text) && !resembles_date(text) && is_line(text)
}

fn resembles_number(text: &str) -> bool {
    let number = text.trim_start_matches(['+', '-']).replace('_', "").to_ascii_lowercase();
    match number.as_bytes() {
        b".inf" | b".nan" => true,
        [b'0', b'b' | b'o' | b'x', digits @ ..] => digits.iter().all(u8::is_ascii_hexdigit),
        // YAML 1.1 reads `1:30` as a number in base 60.
        _ => number.replace(':', "").parse::<f64>().is_ok(),
    }
}

fn resembles_date(text: &str) -> bool {
    text.split_once('-').is_some_and(|(year, _)| year.len() == 4 && year.parse::<u16>().is_ok())
}
