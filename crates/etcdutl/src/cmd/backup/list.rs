//! `etcdutl backup list`

use backup::Span;
use bytes::Bytes;
use cli::output::Stdout;
use cli::{Failure, Flags, Format};
use serde_json::{Value, json};

use super::Backup;
use super::moment::{to_json, utc};
use crate::Command;

const HEADINGS: [&str; 8] = ["TIMELINE", "CLUSTER", "FROM", "TO", "REVISIONS", "INDEXES", "BASES", "TERM"];

pub static COMMAND: Command = Command {
    usage: "list [url]",
    about: "Prints the spans of time and revisions that can be restored",
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, url) = &super::locate(flags, args)?;
    let format = Format::from_flags(flags)?.require(&[Format::Simple, Format::Json, Format::Table])?;
    let spans = Backup::open(flags, url)?.usable()?.catalog.spans;

    let object = |span: &Span| {
        json!({
            "timeline": span.timeline,
            "cluster_id": golang::hex(span.cluster_id),
            "first": to_json(span.first),
            "last": to_json(span.last),
            "bases": span.base_count(),
        })
    };

    match format {
        Format::Json => println!("{}", Value::from_iter(spans.iter().map(object))),
        Format::Table => terminal::table::draw(&HEADINGS, &rows(&spans), &mut Stdout)?,
        _ => print!("{}", columns(&spans)),
    }
    Ok(())
}

pub fn columns(spans: &[Span]) -> String {
    terminal::table::columns(&HEADINGS, &rows(spans))
}

fn rows(spans: &[Span]) -> Vec<Vec<String>> {
    let row = |span @ Span { first, last, .. }: &Span| {
        vec![
            span.timeline.to_string(),
            golang::hex(span.cluster_id),
            utc(first.time_ms),
            utc(last.time_ms),
            format!("{}-{}", first.revision, last.revision),
            format!("{}-{}", first.index, last.index),
            span.base_count().to_string(),
            last.term.to_string(),
        ]
    };
    spans.iter().map(row).collect()
}
