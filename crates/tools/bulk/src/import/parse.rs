//! Parses the documents of a file key by key, so that its values need not fit in memory.
use std::fmt;
use std::io::{self, Read};

use golang::quote;
use kubernetes::printable_line;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use serde_json::error::Category;

use super::dump::{Builder, Dump, DumpOptions};
use super::entry::{Entry, Field, Format, Scalar, is_nonzero};
use super::input::{ENTRY_BYTES_MAX, Input, Next, Position, Progress};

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
        let progress = Progress::default();
        let mut input = Input::new(file, &progress);
        let mut parser = Parser {
            builder: Builder::new(options),
            progress: &progress,
            fields: Vec::new(),
            list: List::default(),
            has_count: false,
            has_more: false,
            refusal: None,
            failed_at: None,
        };

        let mut is_empty = true;
        loop {
            match input.skip_noise().map_err(|error| describe_io(error, progress.position()))? {
                Next::Document => is_empty = false,
                Next::Gzip => {
                    return Err("it is compressed; run `gzip -dc FILE | etcdctl import -`".to_owned().into());
                }
                Next::Other => return Err(describe_other(progress.position(), is_empty).into()),
                Next::End if is_empty => return Err(format!("it is empty; {ADVICE}").into()),
                Next::End => return Ok(parser.finish()?),
            }
            let mut json = serde_json::Deserializer::from_reader(&mut input);
            if let Err(error) = parser.expect(Part::Document).deserialize(&mut json) {
                return Err(parser.describe(error));
            }
        }
    }
}

struct Parser<'a> {
    builder: Builder<'a>,
    progress: &'a Progress,
    /// The fields of the current entry.
    fields: Vec<Field>,
    list: List,
    has_count: bool,
    has_more: bool,
    /// Why a document is refused although it is JSON.
    refusal: Option<String>,
    /// Where the first error occurred. `serde_json` reads on while it returns an error, and counts lines from the start
    /// of the document.
    failed_at: Option<Position>,
}

/// What the current list of keys has had so far.
#[derive(Default)]
struct List {
    has_values: bool,
    first_without_lease: Option<Vec<u8>>,
}

impl<'a> Parser<'a> {
    fn expect(&mut self, part: Part) -> PartVisitor<'_, 'a> {
        PartVisitor { parser: self, part }
    }

    /// Keeps `text` for [`Parser::describe`], and returns an error that stops `serde_json`.
    fn refuse<E: de::Error>(&mut self, text: String) -> E {
        self.refusal = Some(text);
        E::custom("refused")
    }

    fn note_failure(&mut self) {
        self.failed_at.get_or_insert(self.progress.position());
    }

    fn describe(self, error: serde_json::Error) -> DumpError {
        if let Some(text) = self.refusal {
            return text.into();
        }
        let problem = match error.classify() {
            Category::Io if self.progress.is_entry_too_large() => format!(
                "the entry is larger than {} MiB; remove it, and write its key with `etcdctl put`",
                ENTRY_BYTES_MAX >> 20
            ),
            Category::Io => {
                return describe_io(error.into(), self.failed_at.unwrap_or(self.progress.position()));
            }
            Category::Eof => {
                "the JSON is truncated; export the keys again, or restore the closing brackets".to_owned()
            }
            // Only errors of this category quote a value.
            Category::Data => r#"expected a list of entries such as {"key": "a", "value": "1"}"#.to_owned(),
            Category::Syntax => {
                let text = error.to_string();
                let reason = text.split(" at line ").next().unwrap_or_default();
                format!(
                    r#"{reason}; JSON has straight double quotes and no comments, and a string needs \\, \" and \n"#
                )
            }
        };
        format!("{}: {problem}", self.failed_at.unwrap_or(self.progress.position())).into()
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

    fn read_document<'de, A: MapAccess<'de>>(&mut self, mut map: A) -> Result<(), A::Error> {
        let start = self.progress.position();
        // `get` omits an empty list.
        let mut has_list = false;
        while let Some(name) = map.next_key::<String>()? {
            let at = self.progress.position();
            has_list |= matches!(name.as_str(), "keys" | "kvs" | "header");
            match name.as_str() {
                "keys" => map.next_value_seed(self.expect(Part::List(Format::Export)))?,
                "kvs" => map.next_value_seed(self.expect(Part::List(Format::Range)))?,
                "header" => _ = map.next_value::<IgnoredAny>()?,
                "count" => self.has_count |= is_nonzero(&map.next_value_seed(Scalar)?),
                "more" => self.has_more |= map.next_value_seed(Scalar)? == true,
                "format" => {
                    if map.next_value_seed(Scalar)? != 1 {
                        return Err(self.refuse(format!(
                            "{at}: \"format\" must be the number 1; correct it, or use the release that wrote the file"
                        )));
                    }
                }
                // The output of other commands would look like an empty range.
                _ => {
                    let name = quote(name.as_bytes());
                    let text = format!("{at}: unknown field {name}, expected \"keys\"; {ADVICE}");
                    return Err(self.refuse(text));
                }
            }
        }
        if !has_list {
            return Err(self.refuse(format!("{start}: the document has no field \"keys\"; {ADVICE}")));
        }
        Ok(())
    }

    fn read_list<'de, A: SeqAccess<'de>>(&mut self, format: Format, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(self.expect(Part::Entry(format)))?.is_some() {
            self.progress.begin_entry();
        }

        let List { has_values, first_without_lease } = std::mem::take(&mut self.list);
        let needs_values = format == Format::Range && !self.builder.options.allow_empty_values;
        match first_without_lease {
            Some(key) if needs_values && !has_values => Err(self.refuse(format!(
                "the list with the key {} has no values; run `etcdctl get` without --keys-only, or add \
                 --allow-empty-values if they are really empty",
                printable_line(&key)
            ))),
            _ => Ok(()),
        }
    }

    fn read_entry<'de, A: MapAccess<'de>>(&mut self, format: Format, mut map: A) -> Result<(), A::Error> {
        let start = self.progress.position();
        self.fields.clear();
        while let Some(name) = map.next_key()? {
            let at = self.progress.position();
            let value = map.next_value_seed(Scalar)?;
            if self.fields.len() < FIELDS_MAX {
                self.fields.push(Field { name, value, at });
            }
        }
        self.add_entry(format, start).map_err(|text| self.refuse(text))
    }

    fn add_entry(&mut self, format: Format, start: Position) -> Result<(), String> {
        let entry = Entry::new(format, &self.fields, start)?;
        self.builder.add(&entry, start)?;

        self.list.has_values |= !entry.value.is_empty();
        if !entry.has_lease {
            self.list.first_without_lease.get_or_insert_with(|| entry.key.into_owned());
        }
        Ok(())
    }
}

/// A part of a file.
#[derive(Clone, Copy)]
enum Part {
    Document,
    List(Format),
    Entry(Format),
}

/// Passes the next JSON value to the parser, if it has the type of `part`.
struct PartVisitor<'p, 'a> {
    parser: &'p mut Parser<'a>,
    part: Part,
}

impl<'de> DeserializeSeed<'de> for PartVisitor<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for PartVisitor<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of entries")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        let result = match self.part {
            Part::Document => self.parser.read_document(map),
            Part::Entry(format) => self.parser.read_entry(format, map),
            Part::List(_) => Err(de::Error::invalid_type(Unexpected::Map, &self)),
        };
        result.inspect_err(|_| self.parser.note_failure())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<(), A::Error> {
        let result = match self.part {
            Part::List(format) => self.parser.read_list(format, list),
            Part::Document | Part::Entry(_) => Err(de::Error::invalid_type(Unexpected::Seq, &self)),
        };
        result.inspect_err(|_| self.parser.note_failure())
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        match self.part {
            // Go and `jq` can write an empty list as `null`.
            Part::List(_) => Ok(()),
            Part::Document | Part::Entry(_) => Err(E::invalid_type(Unexpected::Unit, &self)),
        }
    }
}

fn describe_io(error: io::Error, at: Position) -> DumpError {
    match error.kind() {
        io::ErrorKind::InvalidData => {
            format!("{at}: this is no text in UTF-8 or UTF-16; save the file as UTF-8").into()
        }
        _ => DumpError::Read(error),
    }
}

/// Describes text that is outside of all documents.
fn describe_other(at: Position, is_first: bool) -> String {
    if is_first {
        format!(
            "{at}: this is not JSON that begins with {{; remove what precedes the document, or {ADVICE}. \
             For a snapshot, use `etcdctl revert --snapshot`"
        )
    } else {
        format!("{at}: this follows the end of the document; remove it, or move it into the list of keys")
    }
}
