//! `etcdutl backup list`

use backup::Span;
use bytes::Bytes;
use cli::{Failure, Flags};
use serde_json::{Value, json};

use super::moment::{to_json, utc};
use super::{Backup, wants_json};
use crate::Command;

pub static COMMAND: Command = Command {
    usage: "list <url>",
    about: "Prints the spans of time and revisions that can be restored",
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [url] = args else { return Err(Failure::args("backup list requires the URL of the backup")) };
    let is_json = wants_json(flags)?;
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
    match is_json {
        true => println!("{}", Value::from_iter(spans.iter().map(object))),
        false => print!("{}", columns(&spans)),
    }
    Ok(())
}

pub fn columns(spans: &[Span]) -> String {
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
    let headings = ["TIMELINE", "CLUSTER", "FROM", "TO", "REVISIONS", "INDEXES", "BASES", "TERM"];
    terminal::table::columns(&headings, &Vec::from_iter(spans.iter().map(row)))
}
