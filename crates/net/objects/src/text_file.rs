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
    let (text, _, _) = encoding_rs::UTF_8.decode(&bytes);
    // Concatenated files have byte order marks in the middle.
    Ok(text.replace('\u{feff}', "").replace("\r\n", "\n").replace('\r', "\n"))
}
