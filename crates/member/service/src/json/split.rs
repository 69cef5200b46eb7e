//! Finds the JSON objects in a request body while it arrives. Only strings and brackets are tracked here; the parser
//! checks the rest of the syntax.

use bytes::{Buf, Bytes, BytesMut};

use super::{Error, excerpt, invalid_character};

/// Maximum nesting of objects and arrays, as in Go. It includes the values of unknown fields.
const DEPTH_MAX: usize = 10_000;
/// Number of characters of an unexpected token that an error repeats.
const TOKEN_CHARS_MAX: usize = 64;

/// Splits a body into JSON objects, which may be separated by white space.
#[derive(Debug)]
pub struct Splitter {
    buffer: BytesMut,
    /// Length of the part of the current object that was scanned. Exceeds the buffer if that ends with a backslash.
    scanned: usize,
    depth: usize,
    is_in_string: bool,
    limit_bytes: usize,
}

impl Splitter {
    /// Returns a splitter for objects of at most `limit_bytes`.
    pub fn new(limit_bytes: usize) -> Splitter {
        Splitter { buffer: BytesMut::new(), scanned: 0, depth: 0, is_in_string: false, limit_bytes }
    }

    /// Appends a part of the body.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns whether an object has begun. Only meaningful after [`Splitter::next_object`] has returned `None`.
    pub fn is_within_object(&self) -> bool {
        self.scanned > 0
    }

    /// Checks that the body may end here.
    pub fn finish(&self) -> Result<(), Error> {
        if self.is_within_object() { Err(Error::Invalid("unexpected EOF".into())) } else { Ok(()) }
    }

    /// Returns the next object, or `None` if it is not complete yet.
    pub fn next_object(&mut self) -> Result<Option<Bytes>, Error> {
        if self.scanned == 0 {
            let blanks = self.buffer.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
            self.buffer.advance(blanks);
            match self.buffer.first() {
                None => {
                    self.buffer = BytesMut::new();
                    return Ok(None);
                }
                Some(b'{') => {}
                Some(_) => return Err(not_an_object(&self.buffer)),
            }
        }

        let is_complete = self.scan()?;
        if self.scanned > self.limit_bytes {
            return Err(Error::TooLong(self.limit_bytes));
        }
        if !is_complete {
            return Ok(None);
        }

        let object = self.buffer.split_to(std::mem::take(&mut self.scanned)).freeze();
        if self.buffer.len() <= object.len() {
            // The rest may stay for long, and must not keep the memory of the object.
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        Ok(Some(object))
    }

    /// Scans to the end of the object, or else of the buffer. Returns whether the object is complete.
    fn scan(&mut self) -> Result<bool, Error> {
        while let Some(rest @ [byte, ..]) = self.buffer.get(self.scanned..) {
            if self.is_in_string {
                let Some(at) = memchr::memchr2(b'"', b'\\', rest) else {
                    self.scanned = self.buffer.len();
                    break;
                };
                // A backslash escapes the next byte, which is skipped. A quote ends the string.
                let is_escape = rest[at] == b'\\';
                self.is_in_string = is_escape;
                self.scanned += at + 1 + usize::from(is_escape);
                continue;
            }

            self.scanned += 1;
            match byte {
                b'"' => self.is_in_string = true,
                b'{' | b'[' if self.depth == DEPTH_MAX => {
                    return Err(Error::Invalid(format!("{} exceeded max depth", invalid_character(*byte))));
                }
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return Ok(true);
                    }
                }
                _ => {}
            }
        }
        Ok(false)
    }
}

/// Returns the error for a text that does not begin with a brace.
fn not_an_object(text: &[u8]) -> Error {
    let token = match text {
        [b'[', ..] => b"[",
        [b'"' | b'-' | b'0'..=b'9' | b't' | b'f' | b'n', ..] => {
            text.split(u8::is_ascii_whitespace).next().unwrap_or_default()
        }
        _ => {
            let first = text.first().copied().unwrap_or_default();
            return Error::Invalid(format!("{} looking for beginning of value", invalid_character(first)));
        }
    };
    let token = excerpt(&String::from_utf8_lossy(token), TOKEN_CHARS_MAX);
    Error::Invalid(format!("proto: syntax error (line 1:1): unexpected token {token}"))
}
