//! The JSON spellings of strings, integers and bytes that Go's protobuf library accepts. Each function takes the text
//! of one JSON value, and returns `None` if Go refuses it.

use std::borrow::Cow;

use base64::Engine as _;
use base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::IgnoredAny;

/// Number of digits of the largest 64-bit integer.
const DIGITS_MAX: usize = 20;

/// Returns the content of a string.
pub fn string(value: &str) -> Option<Cow<'_, str>> {
    let content = value.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') {
        serde_json::from_str(value).ok().map(Cow::Owned)
    } else {
        Some(content.into())
    }
}

/// Returns the integer of a number, or of a string that contains a number.
pub fn integer<T: TryFrom<i128>>(value: &str) -> Option<T> {
    let Some(content) = string(value) else { return number(value) };
    serde_json::from_str::<IgnoredAny>(&content).ok()?;
    number(&content)
}

/// Returns the integer of a number. It may have a fraction and an exponent, as in `1.5e1`, but is never rounded.
pub fn number<T: TryFrom<i128>>(value: &str) -> Option<T> {
    let (sign, unsigned) = value.strip_prefix('-').map_or((1, value), |unsigned| (-1, unsigned));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = if fraction.is_empty() { Cow::Borrowed(whole) } else { format!("{whole}{fraction}").into() };
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let without_zeros = digits.trim_end_matches('0');
    let significant = without_zeros.trim_start_matches('0');
    if significant.is_empty() {
        return T::try_from(0).ok();
    }

    let zeros = i64::from(exponent.parse::<i32>().ok()?) + whole.len() as i64 - without_zeros.len() as i64;
    let zeros =
        u32::try_from(zeros).ok().filter(|zeros| significant.len() + *zeros as usize <= DIGITS_MAX)?;
    T::try_from(sign * significant.parse::<i128>().ok()? * 10_i128.pow(zeros)).ok()
}

/// Returns the bytes of a base64 string, in the standard or the URL alphabet. Go ignores line breaks, but counts them
/// when it decides from the length whether padding is expected.
pub fn bytes(value: &str) -> Option<Vec<u8>> {
    const fn engines(alphabet: &Alphabet) -> [GeneralPurpose; 2] {
        let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
        [
            GeneralPurpose::new(alphabet, config.with_decode_padding_mode(DecodePaddingMode::RequireNone)),
            GeneralPurpose::new(
                alphabet,
                config.with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
            ),
        ]
    }
    static ENGINES: [[GeneralPurpose; 2]; 2] = [engines(&STANDARD), engines(&URL_SAFE)];

    let text = string(value)?;
    let is_url_safe = memchr::memchr2(b'-', b'_', text.as_bytes()).is_some();
    let expects_padding = text.len().is_multiple_of(4);
    let engine = &ENGINES[usize::from(is_url_safe)][usize::from(expects_padding)];
    match text {
        // A line break is always escaped.
        Cow::Borrowed(text) => engine.decode(text).ok(),
        Cow::Owned(text) => engine.decode(text.replace(['\r', '\n'], "")).ok(),
    }
}
