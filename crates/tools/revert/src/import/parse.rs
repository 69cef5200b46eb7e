//! Parses the documents of a file key by key, so that its values need not fit in memory.
//!
//! The parser reads single bytes, so that the place of a mistake is known. That is slow, so correct entries of a list are
//! parsed straight from the buffer, and the parser never sees them.
use std::cell::RefCell;
use std::fmt;
use std::io::{self, Read};

use golang::quote;
use kubernetes::printable_line;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;

use super::dump::{Builder, Dump, DumpOptions};
use super::entry::{Entry, Field, Format, is_nonzero};
use super::input::{Input, Next, Position, Shared};
use super::scalar::Scalar;

const ADVICE: &str = "create the file with `etcdctl export PREFIX`";
/// More fields than any entry may have. The mistake is among the first ones.
const FIELDS_MAX: usize = 16;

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
        let input = &RefCell::new(Input::open(file)??);
        let mut parser = Parser {
            builder: Builder::new(options),
            input,
            mistake: None,
            has_count: false,
            has_more: false,
        };
        let mut is_empty = true;
        loop {
            let next = input.borrow_mut().skip_noise()?;
            match next {
                Next::Document => is_empty = false,
                Next::Other => return Err(describe_other(parser.position(), is_empty).into()),
                Next::End if is_empty => return Err(format!("it is empty; {ADVICE}").into()),
                Next::End => return Ok(parser.finish()?),
            }
            match serde_json::Deserializer::from_reader(Shared(input)).deserialize_map(&mut parser) {
                Ok(()) => {}
                Err(error) if error.io_error_kind() == Some(io::ErrorKind::OutOfMemory) => {
                    let line = parser.position().line;
                    return Err(format!(
                        "line {line}: the value does not fit in memory; remove that entry, or allow the command more memory"
                    )
                    .into());
                }
                Err(error) if error.is_io() => return Err(DumpError::Read(error.into())),
                Err(error) => return Err(parser.describe(&error).into()),
            }
        }
    }
}

struct Parser<'a, 'f> {
    builder: Builder<'a>,
    input: &'a RefCell<Input<'f>>,
    /// The mistake that has stopped the parser, if the JSON itself is valid so far.
    mistake: Option<String>,
    has_count: bool,
    has_more: bool,
}

impl Parser<'_, '_> {
    fn position(&self) -> Position {
        self.input.borrow().position
    }

    fn refuse<E: de::Error>(&mut self, mistake: String) -> E {
        self.mistake = Some(mistake);
        E::custom("refused")
    }

    /// Notes the position at once, because the parser reads on before it returns an error.
    fn locate<E: fmt::Display>(&mut self, error: E) -> E {
        let position = self.position();
        self.mistake.get_or_insert_with(|| describe_syntax(&error.to_string(), position));
        error
    }

    fn describe(&mut self, error: &serde_json::Error) -> String {
        if error.classify() == Category::Eof {
            let line = self.position().line;
            return format!(
                "line {line}: the JSON is truncated; export the keys again, or restore the closing brackets"
            );
        }
        self.mistake.take().unwrap_or_else(|| describe_syntax(&error.to_string(), self.position()))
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
        let first_line = self.position().line;
        // `get` omits an empty list.
        let mut has_list = false;
        while let Some(name) = map.next_key::<String>()? {
            self.input.borrow_mut().begin_entry();
            let line = self.position().line;
            has_list |= matches!(name.as_str(), "keys" | "kvs" | "header");
            match name.as_str() {
                "keys" => map.next_value_seed(List { parser: self, format: Format::Export })?,
                "kvs" => map.next_value_seed(List { parser: self, format: Format::Range })?,
                "format" | "header" | "count" | "more" => {
                    let field = Field { name, value: map.next_value::<Scalar>()?.0, line };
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

impl<'de> Visitor<'de> for &mut Parser<'_, '_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a document")
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        self.read_document(&mut map).map_err(|error| self.locate(error))
    }
}

/// Parses a list of keys.
struct List<'p, 'a, 'f> {
    parser: &'p mut Parser<'a, 'f>,
    format: Format,
}

impl<'de> DeserializeSeed<'de> for List<'_, '_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for List<'_, '_, '_> {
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
        let mut add = |parser: &mut Parser<'_, '_>, entry: Entry, line| {
            parser.builder.add(&entry, line).map_err(|mistake| parser.refuse::<S::Error>(mistake))?;
            has_values |= !entry.value.is_empty();
            if !entry.has_lease {
                first_without_lease.get_or_insert(entry.key);
            }
            Ok(())
        };
        while let Some((line, fields)) =
            list.next_element_seed(Fields(Some(parser))).map_err(|error| parser.locate(error))?
        {
            let entry =
                Entry::new(format, &fields, line).map_err(|mistake| parser.refuse::<S::Error>(mistake))?;
            drop(fields);
            add(parser, entry, line)?;
            let input = parser.input;
            input.borrow_mut().begin_entry();
            while let Some((entry, line)) = next_buffered_entry(input, format) {
                add(parser, entry, line)?;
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

/// Passes a comma and the next entry, if that is correct and lies within the buffer. Also returns its first line.
fn next_buffered_entry(input: &RefCell<Input<'_>>, format: Format) -> Option<(Entry, usize)> {
    let space = |text: &[u8]| text.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
    let mut input = input.borrow_mut();
    // After an error, the parser reads again, and reports it.
    let text = input.ahead().ok()?;
    let comma = space(text);
    let start = comma + 1 + space(text[comma..].strip_prefix(b",")?);

    let mut json = serde_json::Deserializer::from_slice(&text[start..]);
    let (_, fields) = Fields(None).deserialize(&mut json).ok()?;
    let entry = Entry::new(format, &fields, 0).ok()?;
    let len = json.into_iter::<Scalar>().byte_offset();

    input.pass(start + 1);
    let line = input.position.line;
    input.pass(len - 1);
    Some((entry, line))
}

/// Parses one key into its first line and its fields. Without a parser, all lines are 0.
struct Fields<'p, 'a, 'f>(Option<&'p mut Parser<'a, 'f>>);

impl Fields<'_, '_, '_> {
    fn line(&self) -> usize {
        self.0.as_ref().map_or(0, |parser| parser.position().line)
    }

    fn locate<E: fmt::Display>(&mut self, error: E) -> E {
        match &mut self.0 {
            Some(parser) => parser.locate(error),
            None => error,
        }
    }
}

impl<'de> DeserializeSeed<'de> for Fields<'_, '_, '_> {
    type Value = (usize, Vec<Field>);

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Fields<'_, '_, '_> {
    type Value = (usize, Vec<Field>);

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a key")
    }

    fn visit_map<M: MapAccess<'de>>(mut self, mut map: M) -> Result<Self::Value, M::Error> {
        let first_line = self.line();
        let mut fields = Vec::new();
        while let Some(name) = map.next_key().map_err(|error| self.locate(error))? {
            let line = self.line();
            let Scalar(value) = map.next_value().map_err(|error| self.locate(error))?;
            if fields.len() < FIELDS_MAX {
                fields.push(Field { name, value, line });
            }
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
