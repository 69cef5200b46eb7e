//! Reads a file for the JSON parser, tracks the position in it, and limits the size of an entry.
use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::Range;

use encoding_rs::{Decoder, DecoderResult};

/// Limit on the text of an entry, which the parser holds in memory. A value of 32 MiB fits as base64.
pub const ENTRY_BYTES_MAX: usize = 64 << 20;
/// Each of several joined files can begin with a byte order mark, or with the prompt that `get --user` prints on stdout.
const NOISE: [&[u8]; 6] = [b" ", b"\t", b"\r", b"\n", "\u{feff}".as_bytes(), b"Password: "];
/// The first byte of a compressed file. Its second is no text.
const GZIP_START: u8 = 0x1f;
const BUFFER_BYTES: usize = 256 << 10;

/// The position of a byte. Lines and columns begin at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    line: usize,
    column: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// How far an [`Input`] has been read. `serde_json` does not tell a visitor its position.
#[derive(Default)]
pub struct Progress {
    line: Cell<usize>,
    column: Cell<usize>,
    is_within_line: Cell<bool>,
    entry_bytes: Cell<usize>,
}

impl Progress {
    /// Returns the position of the last byte that was read.
    pub fn position(&self) -> Position {
        Position { line: self.line.get(), column: self.column.get() }
    }

    /// Restarts the count towards [`ENTRY_BYTES_MAX`].
    pub fn begin_entry(&self) {
        self.entry_bytes.set(0);
    }

    pub fn is_entry_too_large(&self) -> bool {
        self.entry_bytes.get() > ENTRY_BYTES_MAX
    }

    #[inline]
    fn advance(&self, byte: u8) {
        if !self.is_within_line.replace(byte != b'\n') {
            self.line.update(|line| line + 1);
            self.column.set(0);
        }
        self.column.update(|column| column + 1);
        self.entry_bytes.update(|bytes| bytes + 1);
    }
}

/// What follows the noise between documents.
pub enum Next {
    Document,
    Gzip,
    Other,
    End,
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark.
pub struct Input<'a> {
    file: BufReader<&'a mut dyn Read>,
    decoder: Decoder,
    text: Vec<u8>,
    /// The part of `text` that has not been read.
    unread: Range<usize>,
    /// Whether the file goes on with bytes that are no text. Replacing them would change a key or a value.
    is_malformed: bool,
    has_ended: bool,
    progress: &'a Progress,
}

impl<'a> Input<'a> {
    pub fn new(file: &'a mut dyn Read, progress: &'a Progress) -> Input<'a> {
        Input {
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            decoder: encoding_rs::UTF_8.new_decoder(),
            text: vec![0; BUFFER_BYTES],
            unread: 0..0,
            is_malformed: false,
            has_ended: false,
            progress,
        }
    }

    /// Skips what may precede a document.
    pub fn skip_noise(&mut self) -> io::Result<Next> {
        loop {
            self.progress.begin_entry();
            self.decode()?;
            let first = match self.text[self.unread.clone()] {
                [] => return Ok(Next::End),
                [b'{', ..] => return Ok(Next::Document),
                [GZIP_START] if self.is_malformed => return Ok(Next::Gzip),
                [first, ..] => first,
            };
            let Some(noise) = NOISE.into_iter().find(|noise| noise[0] == first) else {
                self.progress.advance(first);
                return Ok(Next::Other);
            };
            for expected in noise {
                if self.next_byte()? != Some(*expected) {
                    return Ok(Next::Other);
                }
            }
        }
    }

    /// Makes sure that there is unread text, unless the file has ended.
    #[cold]
    fn decode(&mut self) -> io::Result<()> {
        while self.unread.is_empty() {
            if self.is_malformed {
                self.progress.advance(0);
                return Err(io::ErrorKind::InvalidData.into());
            }
            if self.progress.is_entry_too_large() {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            if self.has_ended {
                break;
            }
            let bytes = self.file.fill_buf()?;
            self.has_ended = bytes.is_empty();
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, self.has_ended);
            self.file.consume(read);
            self.unread = 0..written;
            self.is_malformed = matches!(result, DecoderResult::Malformed(..));
        }
        Ok(())
    }

    #[inline]
    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        if self.unread.is_empty() {
            self.decode()?;
        }
        let byte = self.unread.next().map(|at| self.text[at]);
        Ok(byte.inspect(|byte| self.progress.advance(*byte)))
    }
}

/// Returns one byte at a time, as `serde_json` asks for them.
impl Read for Input<'_> {
    #[inline]
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut() else { return Ok(0) };
        let Some(byte) = self.next_byte()? else { return Ok(0) };
        *first = byte;
        Ok(1)
    }
}
