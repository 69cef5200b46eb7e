//! Steps through the lists and objects of a file, and lets `serde_json` parse each name and value.
//!
//! `serde_json` can stream a whole file only byte by byte, which takes several times as long for large values.
use serde::de::DeserializeOwned;

use super::input::{Input, Position};
use super::parse::DumpError;

type Result<T> = std::result::Result<T, DumpError>;

impl Input<'_> {
    /// Parses the next value. `T` must accept it, because an error about its type would quote it.
    pub fn value<T: DeserializeOwned>(&mut self) -> Result<T> {
        loop {
            self.peek()?;
            let text = self.text();
            let mut values = serde_json::Deserializer::from_str(text).into_iter();
            let result = values.next().ok_or_else(|| self.truncated())?;
            let len = match &result {
                Ok(_) => values.byte_offset(),
                Err(error) => {
                    let lines = text.split_inclusive('\n').take(error.line().saturating_sub(1));
                    lines.map(str::len).sum::<usize>() + error.column()
                }
            };
            // A value that ends with the text may go on in the file.
            if len == text.len() && self.extend()? {
                continue;
            }

            self.consume(len);
            return result.map_err(|error| match error.is_eof() {
                true => self.truncated(),
                false => self.mistake(error.to_string().split(" at line ").next().unwrap_or_default()),
            });
        }
    }

    /// Consumes `bracket` if it comes next, and returns its position.
    pub fn open(&mut self, bracket: u8) -> Result<Option<Position>> {
        Ok(self.accept(bracket)?.then(|| self.position()))
    }

    /// Calls `read` for each item of a list or an object that has been opened, and consumes its `closing` bracket.
    pub fn items(&mut self, closing: u8, mut read: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        let mut is_first = true;
        while !self.accept(closing)? {
            if !std::mem::take(&mut is_first) {
                if !self.accept(b',')? {
                    return Err(self.unexpected(&format!("expected `,` or `{}`", char::from(closing))));
                }
                if self.peek()? == closing {
                    return Err(self.unexpected("trailing comma"));
                }
            }
            read(self)?;
        }
        Ok(())
    }

    /// Reads the name of a field and its colon. Returns the name, and where it ends.
    pub fn name(&mut self) -> Result<(String, Position)> {
        if self.peek()? != b'"' {
            return Err(self.unexpected("key must be a string"));
        }
        let name = (self.value()?, self.position());
        if !self.accept(b':')? {
            return Err(self.unexpected("expected `:`"));
        }
        Ok(name)
    }

    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Result<u8> {
        loop {
            let text = self.text();
            self.consume(text.len() - text.trim_start_matches([' ', '\t', '\r', '\n']).len());
            if let Some(byte) = self.text().bytes().next() {
                return Ok(byte);
            }
            if !self.extend()? {
                return Err(self.truncated());
            }
        }
    }

    fn accept(&mut self, byte: u8) -> Result<bool> {
        let is_next = self.peek()? == byte;
        self.consume(is_next.into());
        Ok(is_next)
    }

    /// Describes a mistake at the byte that `peek` has returned.
    fn unexpected(&mut self, reason: &str) -> DumpError {
        self.consume(1);
        self.mistake(reason)
    }

    fn mistake(&self, reason: &str) -> DumpError {
        let at = self.position();
        format!(r#"{at}: {reason}; JSON has straight double quotes and no comments, and a string needs \\, \" and \n"#)
            .into()
    }

    fn truncated(&self) -> DumpError {
        let at = self.position();
        format!("{at}: the JSON is truncated; export the keys again, or restore the closing brackets").into()
    }
}
