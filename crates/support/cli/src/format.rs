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
