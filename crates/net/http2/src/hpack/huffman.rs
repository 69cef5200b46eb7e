//! Huffman decoder (RFC 7541, section 5.2). The code is canonical, so all tables can be derived from the code lengths.

use super::Error;

/// All byte values and the end-of-string symbol.
const SYMBOLS: usize = 257;
const END: u16 = 256;
const LENGTH_MAX: usize = 30;

/// Length in bits of the code of each symbol (RFC 7541, appendix B).
#[rustfmt::skip]
const LENGTHS: [u8; SYMBOLS] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
];

/// Symbol and code length by the first 8 bits of a code. The length is 0 for longer codes.
static SHORT_CODES: [(u8, u8); 256] = build_short_codes();

/// Longer codes by length. Unused lengths have an empty range.
static LONG_CODES: [CodeRange; LENGTH_MAX + 1] = build_long_codes();

/// Symbols sorted by code length, then by value: the order of their codes.
static ORDER: [u16; SYMBOLS] = order();

/// Range of the codes of one length, aligned to the top of a 32-bit word.
#[derive(Clone, Copy)]
struct CodeRange {
    /// End of the range. All shorter codes are below it, too.
    end: u64,
    first: u32,
    /// Position of the first symbol in `ORDER`.
    at: u16,
}

const fn order() -> [u16; SYMBOLS] {
    let mut order = [0; SYMBOLS];
    let mut at = 0;
    let mut length = 0;
    while length <= LENGTH_MAX {
        let mut symbol = 0;
        while symbol < SYMBOLS {
            if LENGTHS[symbol] as usize == length {
                order[at] = symbol as u16;
                at += 1;
            }
            symbol += 1;
        }
        length += 1;
    }
    order
}

const fn build_long_codes() -> [CodeRange; LENGTH_MAX + 1] {
    let mut long = [CodeRange { end: 0, first: 0, at: 0 }; LENGTH_MAX + 1];
    let order = order();
    let mut end = 0u64;
    let mut at = 0;
    let mut length = 1;
    while length <= LENGTH_MAX {
        long[length] = CodeRange { end, first: end as u32, at: at as u16 };
        while at < SYMBOLS && LENGTHS[order[at] as usize] as usize == length {
            end += 1 << (32 - length);
            at += 1;
        }
        long[length].end = end;
        length += 1;
    }
    // The code is complete: every bit string starts with a code.
    assert!(end == 1 << 32);
    long
}

const fn build_short_codes() -> [(u8, u8); 256] {
    let mut short = [(0, 0); 256];
    let order = order();
    let mut byte = 0;
    let mut at = 0;
    while LENGTHS[order[at] as usize] <= 8 {
        let length = LENGTHS[order[at] as usize];
        let mut same = 0;
        while same < 1 << (8 - length) {
            short[byte] = (order[at] as u8, length);
            byte += 1;
            same += 1;
        }
        at += 1;
    }
    short
}

/// Decodes `coded` and appends the result to `out`.
pub fn decode(coded: &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    // The shortest code has 5 bits.
    out.reserve(coded.len() * 8 / 5);

    let mut rest = coded;
    // The next `bit_count` input bits, from the top, followed by ones.
    let mut bits = u64::MAX;
    let mut bit_count = 0u32;
    loop {
        if bit_count < 32 {
            if let Some((four, tail)) = rest.split_first_chunk::<4>() {
                let below = u64::from(!u32::from_be_bytes(*four)) << 32;
                bits &= !(below >> bit_count);
                bit_count += 32;
                rest = tail;
            } else {
                for byte in rest {
                    bits &= !((u64::from(!byte) << 56) >> bit_count);
                    bit_count += 8;
                }
                rest = &[];
            }
        }

        // Decode up to four short codes before refilling.
        for _ in 0..4 {
            let (symbol, length) = SHORT_CODES[usize::from(bits.to_be_bytes()[0])];
            let length = u32::from(length);
            if length == 0 || length > bit_count {
                break;
            }
            out.push(symbol);
            bits = !(!bits << length);
            bit_count -= length;
        }

        let (symbol, length) = match SHORT_CODES[usize::from(bits.to_be_bytes()[0])] {
            (_, 0) => long_code((bits >> 32) as u32)?,
            (symbol, length) => (u16::from(symbol), u32::from(length)),
        };
        if length > bit_count {
            if !rest.is_empty() {
                continue;
            }
            // The remaining bits must be a prefix of the end-of-string code, which consists of ones.
            let is_padding = bit_count < 8 && bits == u64::MAX;
            return if is_padding { Ok(()) } else { Err(Error("incomplete Huffman code")) };
        }
        if symbol == END {
            return Err(Error("end-of-string symbol in a Huffman-encoded string"));
        }

        out.push(symbol as u8);
        bits = !(!bits << length);
        bit_count -= length;
    }
}

/// Returns symbol and length of a code with more than 8 bits at the top of `bits`.
fn long_code(bits: u32) -> Result<(u16, u32), Error> {
    const NONE: Error = Error("invalid Huffman code");
    let length = (9..=LENGTH_MAX).find(|length| u64::from(bits) < LONG_CODES[*length].end).ok_or(NONE)?;
    let CodeRange { first, at, .. } = LONG_CODES[length];
    let nth = (bits.wrapping_sub(first)) >> (32 - length);
    let symbol = ORDER.get(usize::from(at) + nth as usize).ok_or(NONE)?;
    Ok((*symbol, length as u32))
}
