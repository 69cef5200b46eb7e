//! Output formats of results with one row.

use std::io::Write;

use cli::Format;
use cli::failure::{Failure, code};
use cli::output::Stdout;
use serde::Serialize;

/// A column of a result.
pub struct Column {
    /// Heading in a table.
    pub heading: &'static str,
    /// Name in the format `fields`.
    pub field: &'static str,
    /// Text in a table and in the format `simple`.
    pub cell: String,
    /// Text in the format `fields`.
    pub value: String,
}

impl Column {
    /// Creates a column whose text is the same in all formats.
    pub fn new(heading: &'static str, field: &'static str, value: impl ToString) -> Column {
        let value = value.to_string();
        Column { heading, field, cell: value.clone(), value }
    }

    /// Sets the text for tables and the format `simple`.
    pub fn display_as(self, cell: String) -> Column {
        Column { cell, ..self }
    }
}

/// Prints a result: `json` as an object, `columns` in the other formats.
pub fn print(format: Format, json: &impl Serialize, columns: &[Column]) -> Result<(), Failure> {
    let mut out = Stdout;
    match format {
        Format::Simple => {
            let cells: Vec<&str> = columns.iter().map(|column| column.cell.as_str()).collect();
            writeln!(out, "{}", cells.join(", "))?;
        }
        Format::Json => writeln!(out, "{}", serde_json::to_string(json)?)?,
        Format::Fields => {
            for column in columns {
                writeln!(out, "\"{}\" : {}", column.field, column.value)?;
            }
        }
        Format::Table => {
            let headings: Vec<&str> = columns.iter().map(|column| column.heading).collect();
            let cells = columns.iter().map(|column| column.cell.clone()).collect();
            terminal::table::draw(&headings, &[cells], &mut out)?;
        }
        Format::Protobuf => {
            return Err(Failure::new(code::BAD_FEATURE, "protobuf not supported as output format")
                .with_hint(cli::FORMAT_HINT));
        }
    }
    Ok(())
}
