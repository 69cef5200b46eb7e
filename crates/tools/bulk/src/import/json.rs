//! Steps through the lists and objects of a file, and lets `serde_json` parse each name and value.
//!
//! `serde_json` can stream a whole file only byte by byte, which takes several times as long for large values.
use serde::de::DeserializeOwned;

use super::input::{Input, Position};
use super::parse::DumpError;

type Result<T> = std::result::Result<T, DumpError>;

/// The characters that JSON permits between tokens.
const WHITESPACE: [char; 4] = [' ', '\t', '\r', '\n'];
/// Names the usual mistakes in a file that was edited by hand.
const SYNTAX_ADVICE: &str =
    r#"JSON has straight double quotes and no comments, and a string needs \\, \" and \n"#;

impl Input<'_> {
    /// Parses the next value.
    ///
    /// `T` must accept any value that can come next. A type error of `serde_json` quotes the value, which may be secret.
    pub fn value<T: DeserializeOwned>(&mut self) -> Result<T> {
        loop {
            self.skip_whitespace()?;

            let text = self.text();
            let mut values = serde_json::Deserializer::from_str(text).into_iter::<T>();
            let Some(result) = values.next() else { return Err(self.truncation_error()) };
            let parsed_bytes = match &result {
                Ok(_) => values.byte_offset(),
                Err(error) => error_offset(text, error),
            };

            // A value that reaches the end of the window may continue in the file. It is parsed again with more text.
            let reaches_end = parsed_bytes == text.len();
            if reaches_end && self.extend()? {
                continue;
            }

            self.consume(parsed_bytes);
            return match result {
                Ok(value) => Ok(value),
                Err(error) if error.is_eof() => Err(self.truncation_error()),
                Err(error) => Err(self.syntax_error(&message_without_position(&error))),
            };
        }
    }

    /// Consumes `bracket` if it comes next, and returns its position.
    pub fn open(&mut self, bracket: u8) -> Result<Option<Position>> {
        if self.consume_if_next(bracket)? { Ok(Some(self.position())) } else { Ok(None) }
    }

    /// Calls `read` for each item of a list or an object that has been opened, and consumes its `closing` bracket.
    pub fn items(&mut self, closing: u8, mut read: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        if self.consume_if_next(closing)? {
            return Ok(());
        }

        loop {
            read(self)?;
            if self.consume_if_next(closing)? {
                return Ok(());
            }

            if !self.consume_if_next(b',')? {
                return Err(self.reject_next_byte(&format!("expected `,` or `{}`", char::from(closing))));
            }
            if self.peek()? == closing {
                return Err(self.reject_next_byte("trailing comma"));
            }
        }
    }

    /// Reads the name of a field and its colon. Returns the name, and the position at which the name ends.
    pub fn name(&mut self) -> Result<(String, Position)> {
        if self.peek()? != b'"' {
            return Err(self.reject_next_byte("key must be a string"));
        }
        let name: String = self.value()?;
        let end = self.position();

        if !self.consume_if_next(b':')? {
            return Err(self.reject_next_byte("expected `:`"));
        }
        Ok((name, end))
    }

    /// Advances to the next token. Fails if the file ends first, so the text is not empty afterwards.
    fn skip_whitespace(&mut self) -> Result<()> {
        loop {
            let text = self.text();
            let whitespace_bytes = text.len() - text.trim_start_matches(WHITESPACE).len();
            self.consume(whitespace_bytes);

            if !self.text().is_empty() {
                return Ok(());
            }
            if !self.extend()? {
                return Err(self.truncation_error());
            }
        }
    }

    /// Returns the first byte of the next token without consuming it.
    fn peek(&mut self) -> Result<u8> {
        self.skip_whitespace()?;
        Ok(self.text().as_bytes()[0])
    }

    /// Consumes `byte` if it is the next token, and returns whether it was.
    fn consume_if_next(&mut self, byte: u8) -> Result<bool> {
        let is_next = self.peek()? == byte;
        if is_next {
            self.consume(1);
        }
        Ok(is_next)
    }

    /// Returns a syntax error that points at the byte that [`Self::peek`] has returned.
    fn reject_next_byte(&mut self, reason: &str) -> DumpError {
        self.consume(1);
        self.syntax_error(reason)
    }

    /// Returns a syntax error that points at the last byte that was consumed.
    fn syntax_error(&self, reason: &str) -> DumpError {
        let at = self.position();
        DumpError::Refused(format!("{at}: {reason}; {SYNTAX_ADVICE}"))
    }

    fn truncation_error(&self) -> DumpError {
        let at = self.position();
        DumpError::Refused(format!(
            "{at}: the JSON is truncated; export the keys again, or restore the closing brackets"
        ))
    }
}

/// Returns how many bytes of `text` the parser has read up to and including the one that caused `error`.
fn error_offset(text: &str, error: &serde_json::Error) -> usize {
    let earlier_lines = text.split_inclusive('\n').take(error.line().saturating_sub(1));
    earlier_lines.map(str::len).sum::<usize>() + error.column()
}

/// Returns the message of `error` without its position, which counts from the start of the value instead of the file.
///
/// `serde_json` has no accessor for the bare message. If it ever formats the position differently, the message stays whole.
fn message_without_position(error: &serde_json::Error) -> String {
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    message.strip_suffix(position.as_str()).unwrap_or(&message).to_owned()
}
