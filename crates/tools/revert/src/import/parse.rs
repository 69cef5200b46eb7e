//! Parses the documents of a file key by key, so that its values need not fit in memory.
use std::cell::Cell;
use std::fmt;
use std::io::{self, Read};

use golang::quote;
use kubernetes::printable_line;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use serde_json::error::Category;

use super::dump::{Builder, Dump, DumpOptions};
use super::entry::{Entry, Field, Format, is_nonzero};
use super::input::{Input, Next, Position};

const ADVICE: &str = "create the file with `etcdctl export PREFIX`";

/// Why a file cannot be imported.
#[derive(Debug)]
pub enum DumpError {
    /// The file cannot be read.
    Read(io::Error),
    /// The text says what to do, and has no values.
    Refused(String),
}

impl From<io::Error> for DumpError {
    fn from(error: io::Error) -> DumpError {
        DumpError::Read(error)
    }
}

impl From<String> for DumpError {
    fn from(text: String) -> DumpError {
        DumpError::Refused(text)
    }
}

impl Dump {
    /// Parses one or more documents of `etcdctl export` or `etcdctl get -w json`.
    pub fn parse(file: &mut dyn Read, options: &DumpOptions) -> Result<Dump, DumpError> {
        let position = &Cell::default();
        let mut input = Input::open(file, position)??;
        let mut parser = Parser {
            builder: Builder::new(options),
            position,
            mistake: None,
            has_count: false,
            has_more: false,
        };
        let mut is_empty = true;
        loop {
            match input.skip_noise()? {
                Next::Document => is_empty = false,
                Next::Other => return Err(describe_other(position.get(), is_empty).into()),
                Next::End if is_empty => return Err(format!("it is empty; {ADVICE}").into()),
                Next::End => return Ok(parser.finish()?),
            }
            match serde_json::Deserializer::from_reader(&mut input).deserialize_map(&mut parser) {
                Ok(()) => {}
                Err(error) if error.is_io() => return Err(DumpError::Read(error.into())),
                Err(error) => return Err(parser.describe(&error).into()),
            }
        }
    }
}

struct Parser<'a> {
    builder: Builder<'a>,
    position: &'a Cell<Position>,
    /// The mistake that has stopped the parser, if the JSON itself is valid so far.
    mistake: Option<String>,
    has_count: bool,
    has_more: bool,
}

impl Parser<'_> {
    fn refuse<E: de::Error>(&mut self, mistake: String) -> E {
        self.mistake = Some(mistake);
        E::custom("refused")
    }

    /// Notes the position at once, because the parser reads on before it returns an error.
    fn locate<E: fmt::Display>(&mut self, error: E) -> E {
        self.mistake.get_or_insert_with(|| describe_syntax(&error.to_string(), self.position.get()));
        error
    }

    fn describe(&mut self, error: &serde_json::Error) -> String {
        if error.classify() == Category::Eof {
            let line = self.position.get().line;
            return format!(
                "line {line}: the JSON is truncated; export the keys again, or restore the closing brackets"
            );
        }
        self.mistake.take().unwrap_or_else(|| describe_syntax(&error.to_string(), self.position.get()))
    }

    fn finish(self) -> Result<Dump, String> {
        let mut dump = self.builder.finish()?;
        if dump.records.is_empty() {
            if self.has_count {
                return Err(format!("it has a count but no keys, as after --count-only; {ADVICE}"));
            }
            let text = "the file has no keys; check the prefix, and that `etcdctl get` had --prefix";
            dump.warnings.push(text.into());
        }
        if self.has_more {
            let text =
                "the file may have only a part of its range; for all keys, run `etcdctl get` without --limit";
            dump.warnings.push(text.into());
        }
        Ok(dump)
    }

    /// Checks a field of a document that is not its list of keys.
    fn check_field(&mut self, Field { name, value, line }: Field) -> Result<(), String> {
        match name.as_str() {
            "format" if value != 1 => {
                return Err(format!(
                    "line {line}: \"format\" must be the number 1; correct it, or use the release that wrote the file"
                ));
            }
            "count" => self.has_count |= is_nonzero(&value),
            "more" => self.has_more |= value == true,
            _ => {}
        }
        Ok(())
    }

    fn read_document<'de, M: MapAccess<'de>>(&mut self, map: &mut M) -> Result<(), M::Error> {
        let first_line = self.position.get().line;
        // `get` omits an empty list.
        let mut has_list = false;
        while let Some(name) = map.next_key::<String>()? {
            let line = self.position.get().line;
            has_list |= matches!(name.as_str(), "keys" | "kvs" | "header");
            match name.as_str() {
                "keys" => map.next_value_seed(List { parser: self, format: Format::Export })?,
                "kvs" => map.next_value_seed(List { parser: self, format: Format::Range })?,
                "format" | "header" | "count" | "more" => {
                    let field = Field { name, value: map.next_value()?, line };
                    self.check_field(field).map_err(|mistake| self.refuse::<M::Error>(mistake))?;
                }
                // The output of other commands would look like an empty range.
                _ => {
                    let name = quote(name.as_bytes());
                    let mistake = format!("line {line}: unknown field {name}, expected \"keys\"; {ADVICE}");
                    return Err(self.refuse(mistake));
                }
            }
        }
        if !has_list {
            return Err(
                self.refuse(format!("line {first_line}: the document has no field \"keys\"; {ADVICE}"))
            );
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for &mut Parser<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a document")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        self.read_document(&mut map).map_err(|error| self.locate(error))
    }
}

/// Parses a list of keys.
struct List<'p, 'a> {
    parser: &'p mut Parser<'a>,
    format: Format,
}

impl<'de> DeserializeSeed<'de> for List<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for List<'_, '_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a list")
    }

    /// Go and `jq` can write an empty list as `null`.
    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut list: S) -> Result<(), S::Error> {
        let List { parser, format } = self;
        let mut has_values = false;
        let mut first_without_lease = None;
        while let Some((line, fields)) =
            list.next_element_seed(Fields(parser)).map_err(|error| parser.locate(error))?
        {
            let entry =
                Entry::new(format, &fields, line).map_err(|mistake| parser.refuse::<S::Error>(mistake))?;
            parser.builder.add(&entry, line).map_err(|mistake| parser.refuse::<S::Error>(mistake))?;
            has_values |= !entry.value.is_empty();
            if !entry.has_lease {
                first_without_lease.get_or_insert(entry.key);
            }
        }

        let needs_values = format == Format::Range && !parser.builder.options.allow_empty_values;
        match first_without_lease {
            Some(key) if needs_values && !has_values => Err(parser.refuse(format!(
                "the list with the key {} has no values; run `etcdctl get` without --keys-only, or add \
                 --allow-empty-values if they are really empty",
                printable_line(&key)
            ))),
            _ => Ok(()),
        }
    }
}

/// Parses one key into its first line and its fields.
struct Fields<'p, 'a>(&'p mut Parser<'a>);

impl<'de> DeserializeSeed<'de> for Fields<'_, '_> {
    type Value = (usize, Vec<Field>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Fields<'_, '_> {
    type Value = (usize, Vec<Field>);

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a key")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<Self::Value, M::Error> {
        let Fields(parser) = self;
        let first_line = parser.position.get().line;
        let mut fields = Vec::new();
        while let Some(name) = map.next_key().map_err(|error| parser.locate(error))? {
            let line = parser.position.get().line;
            let value: Value = map.next_value().map_err(|error| parser.locate(error))?;
            fields.push(Field { name, value, line });
        }
        Ok((first_line, fields))
    }
}

/// Describes text that is outside of all documents.
fn describe_other(Position { line, .. }: Position, is_first: bool) -> String {
    if is_first {
        format!(
            "line {line}: this is not JSON that begins with {{; remove what precedes the document, or {ADVICE}. \
             For a snapshot, use `etcdctl revert --snapshot`"
        )
    } else {
        format!(
            "line {line}: this follows the end of the document; remove it, or move it into the list of keys"
        )
    }
}

/// Replaces a message of `serde_json`, which can quote a value, and whose error codes are private.
fn describe_syntax(message: &str, Position { line, column, previous_line, .. }: Position) -> String {
    let is = |start: &str| message.starts_with(start);
    if is("trailing comma") {
        return format!("line {previous_line}: JSON permits no comma before ] or }}; remove the last comma");
    }
    if is("expected `,`") && previous_line < line {
        return format!(
            "line {previous_line}: a comma or a closing bracket must follow; add it, or correct the start of line {line}"
        );
    }
    let problem = if is("expected `,`") {
        r#"expected a comma or a closing bracket; within a string, write a quote as \""#
    } else if is("control character") {
        r"a string lacks its closing quote, or has a line break or a tab; write those as \n and \t"
    } else if is("invalid escape") || message.contains("hex escape") {
        r"invalid escape; write a backslash as \\"
    } else if is("invalid unicode") {
        "this is not text; save the file in UTF-8"
    } else if is("invalid type") {
        r#"expected a list of entries such as {"key": "a", "value": "1"}"#
    } else {
        r#"this is not JSON, which has no comments and only straight double quotes; an entry is {"key": "a", "value": "1"}"#
    };
    format!("line {line}, column {column}: {problem}")
}
