//! Strings, floats, timestamps, durations and sizes in Go's notation.

use std::fmt::Write as _;
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat};

/// Unix time of the last second of the year 9999.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Returns the length of the quoted string at the start of `text`, with both quotes. The first byte is the quote. A
/// double quote after a backslash does not end the string.
pub fn quoted_len(text: &[u8]) -> Option<usize> {
    let quote = *text.first()?;
    let mut escaped = false;
    for (at, byte) in text.iter().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if quote == b'"' => escaped = true,
            _ if *byte == quote => return Some(at + 1),
            _ => {}
        }
    }
    None
}

/// Parses a double-quoted Go string, for example one created by [`crate::quote()`]. Returns `None` if it is malformed.
pub fn unquote(text: &str) -> Option<Vec<u8>> {
    let inner = text.strip_prefix('"')?.strip_suffix('"')?;
    let mut bytes = Vec::with_capacity(inner.len());
    let mut chars = inner.chars();
    while let Some(c) = chars.next() {
        match c {
            '"' | '\n' => return None,
            '\\' => unescape(&mut chars, &mut bytes)?,
            _ => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    Some(bytes)
}

/// Parses an escape sequence after its backslash.
fn unescape(chars: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    let number = |digits: String, wanted: usize, radix: u32| {
        // `from_str_radix` also accepts a sign.
        let is_valid = digits.len() == wanted && digits.chars().all(|digit| digit.is_digit(radix));
        if is_valid { u32::from_str_radix(&digits, radix).ok() } else { None }
    };

    let letter = chars.next()?;
    let byte = match letter {
        'a' => 7,
        'b' => 8,
        'f' => 12,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 11,
        '\\' | '"' => u8::try_from(letter).ok()?,
        'x' => u8::try_from(number(chars.take(2).collect(), 2, 16)?).ok()?,
        '0'..='7' => {
            let digits = std::iter::once(letter).chain(chars.take(2)).collect();
            u8::try_from(number(digits, 3, 8)?).ok()?
        }
        'u' | 'U' => {
            let wanted = if letter == 'u' { 4 } else { 8 };
            let c = char::from_u32(number(chars.take(wanted).collect(), wanted, 16)?)?;
            bytes.extend(c.encode_utf8(&mut [0; 4]).bytes());
            return Some(());
        }
        _ => return None,
    };
    bytes.push(byte);
    Some(())
}

/// Formats a time like `2026-11-21T20:04:43.940000Z`. Times after the year 9999 are shown as the last second of that
/// year.
pub fn timestamp(at: SystemTime) -> String {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = DateTime::from_timestamp(since.as_secs().min(SECONDS_MAX).cast_signed(), since.subsec_nanos());
    time.unwrap_or_default().to_rfc3339_opts(SecondsFormat::Micros, true)
}

/// Parses a time in RFC 3339, as Go writes it in JSON.
pub fn parse_timestamp(text: &str) -> Option<SystemTime> {
    DateTime::parse_from_rfc3339(text).ok().filter(|at| at.timestamp() >= 0).map(SystemTime::from)
}

/// Formats a duration, for example `1m0s`, `46.908µs` or `0s`.
pub fn duration(d: Duration) -> String {
    let ns = d.as_nanos();
    let fraction = |value: u128, digits: usize| {
        let unit = 10u128.pow(u32::try_from(digits).unwrap_or(0));
        let mut text = format!("{}.{:0digits$}", value / unit, value % unit);
        text.truncate(text.trim_end_matches('0').trim_end_matches('.').len());
        text
    };
    match ns {
        0 => "0s".into(),
        1..1_000 => format!("{ns}ns"),
        1_000..1_000_000 => format!("{}µs", fraction(ns, 3)),
        1_000_000..1_000_000_000 => format!("{}ms", fraction(ns, 6)),
        _ => {
            let minutes = ns / 60_000_000_000;
            let seconds = fraction(ns % 60_000_000_000, 9);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, m) => format!("{m}m{seconds}s"),
                (h, m) => format!("{h}h{m}m{seconds}s"),
            }
        }
    }
}

/// Formats a number of bytes with two digits and a decimal unit, for example `25 kB` or `2.1 GB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }

    let mut unit = 0;
    let mut scale = 1u64;
    while unit < UNITS.len() - 1 && bytes / scale >= 1000 {
        scale *= 1000;
        unit += 1;
    }

    // Round half up to one decimal, then half to even, like `go-humanize`, which etcd uses.
    let tenths = (u128::from(bytes) * 10 + u128::from(scale) / 2) / u128::from(scale);
    if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
    } else {
        let whole = tenths / 10;
        let rest = tenths % 10;
        let rounds_up = rest > 5 || (rest == 5 && whole % 2 == 1);
        format!("{} {}", whole + u128::from(rounds_up), UNITS[unit])
    }
}

/// Returns Go's text for an error of the operating system: `no such file or directory`.
pub fn io_error(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut chars = text.chars();
    chars.next().map(|first| first.to_lowercase().collect::<String>() + chars.as_str()).unwrap_or_default()
}

/// Formats an id in hexadecimal without leading zeros, like etcd in logs and tables.
pub fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Formats a number like Go's `%g`: with an exponent of at least two digits if it is below 1e-4 or at least 1e6.
#[must_use]
pub fn float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".into();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf".into() } else { "-Inf".into() };
    }

    let scientific = format!("{value:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.parse::<i32>().unwrap_or(0) {
        e if e < -4 => format!("{digits}e-{:02}", -e),
        e if e >= 6 => format!("{digits}e+{e:02}"),
        _ => format!("{value}"),
    }
}

/// Escapes `<`, `>`, `&`, U+2028 and U+2029 in a JSON text, as Go's `encoding/json` does. These characters can only occur
/// inside strings.
#[must_use]
pub fn escape_json(json: String) -> String {
    const ESCAPED: [char; 5] = ['<', '>', '&', '\u{2028}', '\u{2029}'];
    if !json.contains(ESCAPED) {
        return json;
    }

    let mut out = String::with_capacity(json.len() + 16);
    for c in json.chars() {
        if ESCAPED.contains(&c) {
            let _ = write!(out, "\\u{:04x}", u32::from(c));
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quote;

    #[test]
    fn numbers_are_formatted_as_in_go() {
        let rows = [
            (0.0, "0"),
            (1.0, "1"),
            (-1.0, "-1"),
            (20480.0, "20480"),
            (102_400.0, "102400"),
            (819_200.0, "819200"),
            (1_048_576.0, "1.048576e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (0.0001, "0.0001"),
            (5.469e-6, "5.469e-06"),
            (0.000_136_797, "0.000136797"),
            (1.8446744073709552e19, "1.8446744073709552e+19"),
            (f64::INFINITY, "+Inf"),
        ];
        for (value, text) in rows {
            assert_eq!(float(value), text);
        }
    }

    #[test]
    fn quoted_strings_are_parsed_and_malformed_ones_refused() {
        let bytes: Vec<u8> = (0..=255).chain("é€\u{2028}".bytes()).collect();
        assert_eq!(unquote(&quote(&bytes)), Some(bytes));
        assert_eq!(unquote(r#""\101\U0001f600""#), Some("A😀".into()));
        for bad in ["", "a", "\"", r#""\q""#, r#""\x1""#, r#""\x+1""#, r#""a"b""#, r#""\400""#] {
            assert_eq!(unquote(bad), None, "{bad}");
        }
    }

    #[test]
    fn durations_are_formatted_like_in_go() {
        let rows = [
            (0, "0s"),
            (7, "7ns"),
            (46_908, "46.908µs"),
            (1_500_000, "1.5ms"),
            (1_000_000_000, "1s"),
            (61_000_000_000, "1m1s"),
            (7_200_000_000_000, "2h0m0s"),
            (3_600_000_000_001, "1h0m0.000000001s"),
        ];
        for (ns, text) in rows {
            assert_eq!(duration(Duration::from_nanos(ns)), text);
        }
    }

    #[test]
    fn timestamps_are_utc_with_six_digits() {
        let at = |s, us| UNIX_EPOCH + Duration::from_secs(s) + Duration::from_micros(us);
        assert_eq!(timestamp(at(0, 1)), "1970-01-01T00:00:00.000001Z");
        assert_eq!(timestamp(at(951_827_696, 0)), "2000-02-29T12:34:56.000000Z");
        assert_eq!(timestamp(at(1_795_291_483, 940_000)), "2026-11-21T20:04:43.940000Z");
    }

    #[test]
    fn sizes_have_two_figures() {
        let rows = [(0, "0 B"), (12, "12 B"), (999, "999 B"), (24_576, "25 kB"), (2_147_483_648, "2.1 GB")];
        for (bytes, text) in rows {
            assert_eq!(size(bytes), text);
        }
    }
}
