//! Reads small text files as editors on any system save them.

use std::io::{self, Read};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads UTF-8, or UTF-16 with a byte order mark. Lines of the result end with a line feed.
pub fn read(path: &str) -> io::Result<String> {
    read_from(std::fs::File::open(path)?)
}

/// Like [`read`], for an open file or a pipe.
pub fn read_from(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    // Concatenated files have byte order marks in the middle.
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}
