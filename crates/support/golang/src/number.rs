//! Parsing of booleans, integers and durations, with Go's error texts.

use std::fmt;
use std::time::Duration;

use crate::quote;

/// Further digits of a fraction are less than a nanosecond, even if the unit is a week.
const FRACTION_DIGITS_MAX: u32 = 18;

/// The units that a duration may have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Units {
    /// Go's units.
    UpToHours,
    UpToWeeks,
}

/// The reason why a text is not a number. Displayed like the errors of Go's package `strconv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NumberError {
    function: &'static str,
    text: String,
    /// Whether the text is a number, but does not fit the type.
    pub is_out_of_range: bool,
}

impl fmt::Display for NumberError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = if self.is_out_of_range { "value out of range" } else { "invalid syntax" };
        write!(f, "strconv.{}: parsing {}: {reason}", self.function, quote(&self.text))
    }
}

impl std::error::Error for NumberError {}

impl From<NumberError> for String {
    fn from(error: NumberError) -> String {
        error.to_string()
    }
}

/// Parses a boolean like `strconv.ParseBool`.
///
/// # Errors
/// The text is not a boolean.
pub fn parse_bool(text: &str) -> Result<bool, NumberError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(NumberError { function: "ParseBool", text: text.to_owned(), is_out_of_range: false }),
    }
}

/// Parses an integer like `strconv.ParseInt(text, base, 64)`. Base 0 selects the base by the prefix of the text.
///
/// # Errors
/// The text is not an integer, or it is out of range.
pub fn parse_int(text: &str, base: u32) -> Result<i64, NumberError> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let error =
        |is_out_of_range| NumberError { function: "ParseInt", text: text.to_owned(), is_out_of_range };
    let magnitude = parse_uint(digits, base).map_err(|inner| error(inner.is_out_of_range))?;
    i64::try_from(sign * i128::from(magnitude)).map_err(|_| error(true))
}

/// Parses an integer like `strconv.ParseUint(text, base, 64)`. Base 0 selects the base by the prefix of the text: `0x`,
/// `0b`, `0o` or `0`, and allows underscores between digits.
///
/// # Errors
/// The text is not an integer, or it is out of range.
pub fn parse_uint(text: &str, base: u32) -> Result<u64, NumberError> {
    let error =
        |is_out_of_range| NumberError { function: "ParseUint", text: text.to_owned(), is_out_of_range };
    let lower = text.to_ascii_lowercase();
    let (digits, radix) = match (base, lower.as_bytes()) {
        (0, [b'0', b'x', ..]) => (&lower[2..], 16),
        (0, [b'0', b'b', ..]) => (&lower[2..], 2),
        (0, [b'0', b'o', ..]) => (&lower[2..], 8),
        (0, [b'0', _, ..]) => (&lower[1..], 8),
        (0, _) => (&lower[..], 10),
        (base, _) => (&lower[..], base),
    };

    let has_prefix = digits.len() < lower.len();
    let has_misplaced_underscore =
        digits.ends_with('_') || digits.contains("__") || (!has_prefix && digits.starts_with('_'));
    let digits = if base == 0 { digits.replace('_', "") } else { digits.to_owned() };
    if digits.is_empty() || has_misplaced_underscore || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(error(false));
    }
    u64::from_str_radix(&digits, radix).map_err(|_| error(true))
}

/// Parses a duration like `time.ParseDuration`, for example `1h30m` or `1.5s`. Negative durations become zero.
///
/// # Errors
/// Go's text for a malformed duration.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_units(text, Units::UpToHours)
}

/// Like [`parse_duration`], with the further units `d` for 24 hours and `w` for seven days.
///
/// # Errors
/// As [`parse_duration`].
pub fn parse_long_duration(text: &str) -> Result<Duration, String> {
    parse_units(text, Units::UpToWeeks)
}

fn parse_units(text: &str, units: Units) -> Result<Duration, String> {
    let invalid = || format!("time: invalid duration {}", quote(text));
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(invalid());
    }

    let mut total_ns: u128 = 0;
    while !rest.is_empty() {
        let is_unit = |c: char| !c.is_ascii_digit() && c != '.';
        let (number, after) = rest.split_at(rest.find(is_unit).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(|c| !is_unit(c)).unwrap_or(after.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
            return Err(invalid());
        }

        let unit_ns: u128 = match unit {
            "" => return Err(format!("time: missing unit in duration {}", quote(text))),
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            "d" if units == Units::UpToWeeks => 86_400_000_000_000,
            "w" if units == Units::UpToWeeks => 604_800_000_000_000,
            _ => return Err(format!("time: unknown unit {} in duration {}", quote(unit), quote(text))),
        };

        let digits = |digits: &str| if digits.is_empty() { Ok(0) } else { digits.parse::<u64>() };
        total_ns += u128::from(digits(whole).map_err(|_| invalid())?) * unit_ns;
        let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX as usize)];
        let places = u32::try_from(fraction.len()).unwrap_or(FRACTION_DIGITS_MAX);
        total_ns += u128::from(digits(fraction).map_err(|_| invalid())?) * unit_ns / 10u128.pow(places);
        rest = after;
    }

    match i64::try_from(total_ns) {
        Ok(_) if text.starts_with('-') => Ok(Duration::ZERO),
        Ok(ns) => Ok(Duration::from_nanos(ns.unsigned_abs())),
        Err(_) => Err(invalid()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_selects_the_base() {
        let rows =
            [("17", 17), ("0x1F", 31), ("017", 15), ("0b11", 3), ("1_000", 1000), ("0x_1f", 31), ("0", 0)];
        for (text, value) in rows {
            assert_eq!(parse_uint(text, 0), Ok(value), "{text}");
        }
        assert_eq!(parse_uint("ff", 16), Ok(255));
        for text in ["", "x", "-1", "1__0", "_1", "1_", "09", "1.5"] {
            assert!(!parse_uint(text, 0).unwrap_err().is_out_of_range, "{text}");
        }
        assert!(parse_uint("1_0", 10).is_err());
        assert!(parse_uint("99999999999999999999", 0).unwrap_err().is_out_of_range);
    }

    #[test]
    fn signed_integers_are_checked_for_their_range() {
        assert_eq!(parse_int("-0x10", 0), Ok(-16));
        assert_eq!(parse_int("-9223372036854775808", 0), Ok(i64::MIN));
        let error = parse_int("ffffffffffffffff", 16).unwrap_err();
        assert_eq!(error.to_string(), "strconv.ParseInt: parsing \"ffffffffffffffff\": value out of range");
    }

    #[test]
    fn durations_are_parsed_like_in_go() {
        assert_eq!(parse_duration("1h1m1.5s"), Ok(Duration::from_millis(3_661_500)));
        assert_eq!(parse_duration("46.908µs"), Ok(Duration::from_nanos(46_908)));
        assert_eq!(parse_duration("0"), Ok(Duration::ZERO));
        assert_eq!(parse_duration("-1m"), Ok(Duration::ZERO));
        for (text, error) in [
            ("5", "time: missing unit in duration \"5\""),
            ("5x", "time: unknown unit \"x\" in duration \"5x\""),
            ("foo", "time: invalid duration \"foo\""),
            ("", "time: invalid duration \"\""),
            ("9999999999h", "time: invalid duration \"9999999999h\""),
        ] {
            assert_eq!(parse_duration(text), Err(error.to_owned()));
        }
    }
}
