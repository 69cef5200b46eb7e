//! `etcdutl dump`: prints the records of a database, a WAL or `.snap` files.
//!
//! Each line describes one record, as text or as a JSON object. Keys and values that are not UTF-8 are in fields whose
//! names end with `_hex`. Passwords and hashes of passwords are omitted.
pub mod db;
mod request;
mod snap;
mod wal;

use std::io::{self, Write};

use cli::failure::Failure;
use cli::flag::{Flag, flag};
use cli::output::StdoutData;
use cli::{Flags, Format, Kind};
use serde_json::{Value, json};

use crate::Command;

pub static COMMAND: Command = Command {
    usage: "dump <subcommand>",
    about: "Prints the records of a database, a log or a snapshot file",
    subcommands: &[&db::COMMAND, &snap::COMMAND, &wal::COMMAND],
    ..Command::DEFAULTS
};

const DECODE: Flag = flag("decode", Kind::Bool, "false", "print Kubernetes objects and JSON values as JSON");

/// How the values of keys are printed.
#[derive(Clone, Copy)]
pub enum ValueForm {
    Raw,
    Decoded,
}

impl ValueForm {
    fn new(flags: &Flags) -> ValueForm {
        if flags.is_on("decode") { ValueForm::Decoded } else { ValueForm::Raw }
    }
}

/// Returns an error that lists the values of a flag if `given` is not one of them.
fn check_value(flags: &Flags, name: &str, given: &str) -> Result<(), Failure> {
    let values = flags.by_name(name).map_or(&[][..], |flag| flag.values);
    if values.contains(&given) {
        return Ok(());
    }
    Err(Failure::args(format!("unknown {name} {}; use {}", golang::quote(given), values.join(", "))))
}

/// Writes lines to stdout.
struct Printer {
    out: io::BufWriter<StdoutData>,
    is_json: bool,
}

impl Printer {
    fn new(flags: &Flags) -> Result<Printer, Failure> {
        let is_json = Format::from_flags(flags)?.is_json()?;
        Ok(Printer { out: io::BufWriter::new(StdoutData), is_json })
    }

    /// Prints a record: a JSON object, or `name=value` for each field.
    fn print(&mut self, record: Record) -> io::Result<()> {
        let (quote, colon, comma) = if self.is_json { ("\"", ":", ",") } else { ("", "=", " ") };
        let fields: Vec<String> =
            record.0.iter().map(|(name, value)| format!("{quote}{name}{quote}{colon}{value}")).collect();
        let fields = cli::printable(&fields.join(comma));
        if self.is_json { writeln!(self.out, "{{{fields}}}") } else { writeln!(self.out, "{fields}") }
    }

    fn finish(mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Fields of a record, in the order in which they are printed.
#[derive(Default)]
pub struct Record(Vec<(String, Value)>);

impl Record {
    fn with(mut self, name: &str, value: impl Into<Value>) -> Record {
        self.0.push((name.to_owned(), value.into()));
        self
    }

    /// Adds the id of a lease in the form that `etcdctl` prints and accepts.
    fn with_lease(self, name: &str, id: i64) -> Record {
        self.with(name, format!("{id:016x}"))
    }

    /// Adds the value of a key. If it cannot be fully decoded, `value_note` has the reason.
    fn with_value(self, value: &[u8], form: ValueForm) -> Record {
        let decoded = match form {
            ValueForm::Raw => return self.with_bytes("value", value),
            ValueForm::Decoded => kubernetes::decode(value),
        };
        let record = match decoded.note() {
            Some(note) => self.with("value_note", note),
            None => self,
        };
        match decoded.into_content() {
            Some(content) => record.with("value", content),
            None => record.with_bytes("value", value),
        }
    }

    /// Adds bytes: as text, or in hexadecimal digits with the name `NAME_hex` if they are not UTF-8.
    fn with_bytes(self, name: &str, bytes: &[u8]) -> Record {
        match std::str::from_utf8(bytes) {
            Ok(text) => self.with(name, text),
            Err(_) => self.with(&format!("{name}_hex"), data_encoding::HEXLOWER.encode(bytes)),
        }
    }
}

impl From<Record> for Value {
    fn from(record: Record) -> Value {
        Value::Object(record.0.into_iter().collect())
    }
}

/// Formats a membership.
fn conf_state(state: &raft::ConfState) -> Value {
    let ids = |ids: &[raft::MemberId]| ids.iter().map(|id| format!("{:x}", id.0)).collect::<Vec<_>>();
    json!({"voters": ids(&state.voters), "learners": ids(&state.learners)})
}
