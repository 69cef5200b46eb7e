//! Output formats.

use crate::Flags;
use crate::failure::{Failure, code};

/// Value of `--write-out`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// Lines for people.
    Simple,
    /// JSON objects.
    Json,
    /// A line for each field.
    Fields,
    /// A table.
    Table,
    /// Encoded messages.
    Protobuf,
}

impl Format {
    /// Returns the format selected by `--write-out`.
    ///
    /// # Errors
    /// There is no such format.
    pub fn from_flags(flags: &Flags) -> Result<Format, Failure> {
        Format::parse(flags.text("write-out")).ok_or_else(|| {
            Failure::new(code::BAD_FEATURE, "unsupported output format").with_hint(FORMAT_HINT)
        })
    }

    /// Returns the format with this name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Format> {
        [Format::Simple, Format::Json, Format::Fields, Format::Table, Format::Protobuf]
            .into_iter()
            .find(|format| format.name() == name)
    }

    /// Returns whether a command that prints either text or JSON is to print JSON.
    ///
    /// # Errors
    /// This is another format.
    pub fn is_json(self) -> Result<bool, Failure> {
        self.require(&[Format::Simple, Format::Json]).map(|format| format == Format::Json)
    }

    /// Returns this format if a command supports it.
    ///
    /// # Errors
    /// It is not among the `supported` formats.
    pub fn require(self, supported: &[Format]) -> Result<Format, Failure> {
        if supported.contains(&self) {
            return Ok(self);
        }
        let flags = Vec::from_iter(supported.iter().map(|format| format!("-w {}", format.name())));
        let text = format!("this command has no output format {}; use {}", self.name(), flags.join(" or "));
        Err(Failure::new(code::BAD_FEATURE, text))
    }

    /// Returns the name, as in the flag.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Json => "json",
            Format::Fields => "fields",
            Format::Table => "table",
            Format::Protobuf => "protobuf",
        }
    }
}

/// The next step after a format was refused.
pub const FORMAT_HINT: &str = "every command supports -w simple, and most support -w json";
