//! Holds the next part of a file as text, tracks the position in it, and limits the size of an entry.
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult};

use super::parse::DumpError;

/// Limit on the text of an entry, which the parser holds in memory. A value of 32 MiB fits as base64.
const ENTRY_BYTES_MAX: usize = 64 << 20;
/// A value that crosses the end of the window is parsed twice, so several large values should fit.
const READ_BYTES: usize = 4 << 20;
/// What `get --user` prints on stdout.
const PROMPT: &str = "Password: ";
/// Each of several joined files can begin with a byte order mark or a prompt.
const NOISE: [&str; 6] = [" ", "\t", "\r", "\n", "\u{feff}", PROMPT];
/// The first byte of a gzip file. Decoding stops after it, because the second byte is not valid UTF-8.
const GZIP_START: &str = "\x1f";

/// The position of a byte. Lines and columns begin at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    line: usize,
    column: usize,
}

impl Position {
    /// Returns the position that follows `bytes`, which begin here.
    fn after(self, bytes: &[u8]) -> Position {
        let next_line = |at: Position, end| Position { line: at.line + 1, column: bytes.len() - end };
        memchr::memchr_iter(b'\n', bytes)
            .fold(Position { column: self.column + bytes.len(), ..self }, next_line)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// What follows the text that is ignored between documents.
pub enum Next {
    Document,
    Gzip,
    Other,
    End,
}

/// What follows the window.
#[derive(PartialEq)]
enum Rest {
    Unknown,
    /// Bytes that are no text. Replacing them would change a key or a value.
    Malformed,
    Nothing,
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark.
pub struct Input<'a> {
    file: BufReader<&'a mut dyn Read>,
    decoder: Decoder,
    window: String,
    /// How much of `window` has been consumed.
    consumed_bytes: usize,
    /// How much of the current entry has been consumed.
    entry_bytes: usize,
    rest: Rest,
    last: Position,
    next: Position,
}

impl<'a> Input<'a> {
    pub fn new(file: &'a mut dyn Read) -> Input<'a> {
        let start = Position { line: 1, column: 1 };
        Input {
            file: BufReader::with_capacity(READ_BYTES, file),
            decoder: encoding_rs::UTF_8.new_decoder(),
            window: String::new(),
            consumed_bytes: 0,
            entry_bytes: 0,
            rest: Rest::Unknown,
            last: start,
            next: start,
        }
    }

    /// Returns the position of the last byte that was consumed.
    pub fn position(&self) -> Position {
        self.last
    }

    /// Restarts the count towards [`ENTRY_BYTES_MAX`].
    pub fn begin_entry(&mut self) {
        self.entry_bytes = 0;
    }

    /// Returns the part of the window that has not been consumed.
    pub fn text(&self) -> &str {
        &self.window[self.consumed_bytes..]
    }

    /// Consumes `len` bytes of the text, and the rest of their last character.
    pub fn consume(&mut self, len: usize) {
        let Some((&last, others)) = self.text().as_bytes()[..len].split_last() else { return };
        let position = self.next.after(others);
        self.last = position;
        self.next = position.after(&[last]);

        self.entry_bytes += len;
        self.consumed_bytes += len;
        while !self.window.is_char_boundary(self.consumed_bytes) {
            self.consumed_bytes += 1;
        }
    }

    /// Makes the text longer. Returns false at the end of the file.
    pub fn extend(&mut self) -> Result<bool, DumpError> {
        let len = self.text().len();
        if self.entry_bytes + len > ENTRY_BYTES_MAX {
            return Err(format!(
                "{}: the entry is larger than {} MiB; remove it, and write its key with `etcdctl put`",
                self.next,
                ENTRY_BYTES_MAX >> 20
            )
            .into());
        }
        self.decode((2 * len).clamp(1, ENTRY_BYTES_MAX + 1))?;

        let has_grown = self.text().len() > len;
        if !has_grown && self.rest == Rest::Malformed {
            let at = self.next.after(self.text().as_bytes());
            return Err(format!("{at}: this is no text in UTF-8 or UTF-16; save the file as UTF-8").into());
        }
        Ok(has_grown)
    }

    /// Skips what may precede a document.
    pub fn skip_noise(&mut self) -> Result<Next, DumpError> {
        loop {
            self.begin_entry();
            if self.text().len() < PROMPT.len() {
                self.decode(PROMPT.len())?;
            }
            match self.text() {
                "" => return self.extend().map(|_| Next::End),
                GZIP_START if self.rest == Rest::Malformed => return Ok(Next::Gzip),
                text if text.starts_with('{') => return Ok(Next::Document),
                text => {
                    let noise = NOISE.into_iter().find(|noise| text.starts_with(noise));
                    self.consume(noise.map_or(1, str::len));
                    if noise.is_none() {
                        return Ok(Next::Other);
                    }
                }
            }
        }
    }

    /// Reads until the text has `len` bytes, or there is no more.
    fn decode(&mut self, len: usize) -> io::Result<()> {
        self.window.drain(..std::mem::take(&mut self.consumed_bytes));
        while self.window.len() < len && self.rest == Rest::Unknown {
            let bytes = self.file.fill_buf()?;
            let has_ended = bytes.is_empty();
            let needed = self.decoder.max_utf8_buffer_length_without_replacement(bytes.len());
            self.window.reserve(needed.unwrap_or(READ_BYTES));
            let (result, read) =
                self.decoder.decode_to_string_without_replacement(bytes, &mut self.window, has_ended);
            self.file.consume(read);
            self.rest = match result {
                DecoderResult::Malformed(..) => Rest::Malformed,
                _ if has_ended => Rest::Nothing,
                _ => Rest::Unknown,
            };
        }
        Ok(())
    }
}
