//! Reads a file for the JSON parser, tracks the position in it, and limits the size of an entry.
use std::cell::Cell;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// Limit on the text of an entry, which the parser holds in memory. A value of 32 MiB fits as base64.
pub const ENTRY_BYTES_MAX: usize = 64 << 20;
/// Each of several joined files can begin with a byte order mark, or with the prompt that `get --user` prints on stdout.
const NOISE: [&[u8]; 6] = [b" ", b"\t", b"\r", b"\n", "\u{feff}".as_bytes(), b"Password: "];
const GZIP_MAGIC: &[u8] = &[0x1f, 0x8b];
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
    /// Whether the file begins with a byte order mark of UTF-16, once it has been read from.
    is_utf16: Cell<Option<bool>>,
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

/// A file that tells [`Progress`] its encoding, which the decoder keeps to itself.
struct File<'a>(&'a mut dyn Read, &'a Progress);

impl Read for File<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        self.1.is_utf16.update(|known| known.or(buffer[..len].first().map(|first| *first >= 0xfe)));
        Ok(len)
    }
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark.
pub struct Input<'a> {
    text: BufReader<DecodeReaderBytes<File<'a>, Vec<u8>>>,
    /// The last three bytes of the text, if the file is in UTF-16.
    recent: [u8; 3],
    progress: &'a Progress,
}

impl<'a> Input<'a> {
    pub fn new(file: &'a mut dyn Read, progress: &'a Progress) -> Input<'a> {
        // Invalid UTF-8 must reach the parser, which refuses it. The decoder would replace it.
        let text =
            DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(File(file, progress));
        Input { text: BufReader::with_capacity(BUFFER_BYTES, text), recent: [0; 3], progress }
    }

    /// Skips what may precede a document.
    pub fn skip_noise(&mut self) -> io::Result<Next> {
        loop {
            self.progress.begin_entry();
            let first = match self.text.fill_buf()? {
                [] => return Ok(Next::End),
                [b'{', ..] => return Ok(Next::Document),
                ahead if ahead.starts_with(GZIP_MAGIC) => return Ok(Next::Gzip),
                ahead => ahead[0],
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

    #[inline]
    fn next_byte(&mut self) -> io::Result<Option<u8>> {
        let Some(&byte) = self.text.fill_buf()?.first() else { return Ok(None) };
        self.text.consume(1);
        self.progress.advance(byte);
        if self.progress.is_entry_too_large() {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        // The decoder replaces invalid UTF-16, which would change a key or a value.
        if self.progress.is_utf16.get() == Some(true) {
            self.recent = [self.recent[1], self.recent[2], byte];
            if self.recent == "\u{fffd}".as_bytes() {
                let at = self.progress.position();
                let text = format!(
                    "{at}: invalid UTF-16, or the character U+FFFD; correct it, or save the file as UTF-8"
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        }
        Ok(Some(byte))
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
