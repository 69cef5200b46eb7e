//! `etcdutl backup coverage`, which tells the console whether a backup has a moment. It is no interface for users.

use bytes::Bytes;
use cli::{Failure, Flags};
use serde_json::json;

use super::{Backup, moment};
use crate::Command;

pub static COMMAND: Command = Command {
    usage: "coverage [url]",
    hidden: true,
    flags: moment::FLAGS,
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, url) = &super::locate(flags, args)?;
    let target = moment::target(flags)?;
    let catalog = Backup::open(flags, url)?.usable()?.catalog;

    let coverage = if catalog.spans.iter().any(|span| span.contains(target)) {
        json!("covered")
    } else if let Some(span) = catalog.last_before(None, target) {
        json!({"after": {"timeline": span.timeline, "index": span.last.index}})
    } else {
        json!("before_all")
    };
    println!("{coverage}");
    Ok(())
}
