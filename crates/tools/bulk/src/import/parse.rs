//! Parses the documents of a file key by key, so that its values need not fit in memory.
use std::io::{self, Read};

use golang::quote;
use kubernetes::printable_line;
use serde::de::IgnoredAny;

use super::dump::{Builder, Dump, DumpOptions};
use super::entry::{Entry, Field, Format, Scalar, is_nonzero};
use super::input::{Input, Next, Position};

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
        let mut input = Input::new(file);
        let mut parser =
            Parser { builder: Builder::new(options), fields: Vec::new(), has_count: false, has_more: false };

        let mut is_empty = true;
        loop {
            match input.skip_noise()? {
                Next::Document => is_empty = false,
                Next::Gzip => {
                    return Err("it is compressed; run `gzip -dc FILE | etcdctl import -`".to_owned().into());
                }
                Next::Other => return Err(describe_other(input.position(), is_empty).into()),
                Next::End if is_empty => return Err(format!("it is empty; {ADVICE}").into()),
                Next::End => return Ok(parser.finish()?),
            }
            parser.read_document(&mut input)?;
        }
    }
}

struct Parser<'a> {
    builder: Builder<'a>,
    /// The fields of the current entry.
    fields: Vec<Field>,
    has_count: bool,
    has_more: bool,
}

impl Parser<'_> {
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

    fn read_document(&mut self, input: &mut Input<'_>) -> Result<(), DumpError> {
        let start = open_object(input)?;
        // `get` omits an empty list.
        let mut has_list = false;
        input.items(b'}', |input| {
            let (name, at) = input.name()?;
            has_list |= matches!(name.as_str(), "keys" | "kvs" | "header");
            match name.as_str() {
                "keys" => self.read_list(input, Format::Export)?,
                "kvs" => self.read_list(input, Format::Range)?,
                "header" => _ = input.value::<IgnoredAny>()?,
                "count" => self.has_count |= is_nonzero(&input.value::<Scalar>()?.0),
                "more" => self.has_more |= input.value::<Scalar>()?.0 == true,
                "format" => {
                    if input.value::<Scalar>()?.0 != 1 {
                        let advice = "correct it, or use the release that wrote the file";
                        return Err(format!("{at}: \"format\" must be the number 1; {advice}").into());
                    }
                }
                // The output of other commands would look like an empty range.
                _ => {
                    let name = quote(name.as_bytes());
                    return Err(format!("{at}: unknown field {name}, expected \"keys\"; {ADVICE}").into());
                }
            }
            Ok(())
        })?;

        if !has_list {
            return Err(format!("{start}: the document has no field \"keys\"; {ADVICE}").into());
        }
        Ok(())
    }

    fn read_list(&mut self, input: &mut Input<'_>, format: Format) -> Result<(), DumpError> {
        if input.open(b'[')?.is_none() {
            // Go and `jq` can write an empty list as `null`.
            return if input.value::<Scalar>()?.0.is_null() { Ok(()) } else { Err(wrong_type(input)) };
        }

        let mut has_values = false;
        let mut first_without_lease = None;
        input.items(b']', |input| {
            let start = self.read_fields(input)?;
            let entry = Entry::new(format, &self.fields, start)?;
            self.builder.add(&entry, start)?;
            has_values |= !entry.value.is_empty();
            if !entry.has_lease {
                first_without_lease.get_or_insert_with(|| entry.key.into_owned());
            }
            Ok(())
        })?;

        let needs_values = format == Format::Range && !self.builder.options.allow_empty_values;
        match first_without_lease {
            Some(key) if needs_values && !has_values => Err(DumpError::Refused(format!(
                "the list with the key {} has no values; run `etcdctl get` without --keys-only, or add \
                 --allow-empty-values if they are really empty",
                printable_line(&key)
            ))),
            _ => Ok(()),
        }
    }

    /// Reads an entry into `self.fields`, and returns where it begins.
    fn read_fields(&mut self, input: &mut Input<'_>) -> Result<Position, DumpError> {
        input.begin_entry();
        let start = open_object(input)?;
        self.fields.clear();
        input.items(b'}', |input| {
            let (name, at) = input.name()?;
            let Scalar(value) = input.value()?;
            if self.fields.len() < FIELDS_MAX {
                self.fields.push(Field { name, value, at });
            }
            Ok(())
        })?;
        Ok(start)
    }
}

fn open_object(input: &mut Input<'_>) -> Result<Position, DumpError> {
    if let Some(start) = input.open(b'{')? {
        return Ok(start);
    }
    input.value::<Scalar>()?;
    Err(wrong_type(input))
}

fn wrong_type(input: &Input<'_>) -> DumpError {
    format!(r#"{}: expected a list of entries such as {{"key": "a", "value": "1"}}"#, input.position()).into()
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
