//! `etcdutl audit`: checks the audit log of a member.

use std::fs::File;
use std::io::BufReader;

use audit::{Hash, verify};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::flag;
use cli::{Flags, Format, Kind};

use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "audit <subcommand>",
    about: "Checks audit logs",
    subcommands: &[&VERIFY],
    ..Command::DEFAULTS
};

static VERIFY: Command = Command {
    usage: "verify <filename>...",
    about: "Checks that no lines of an audit log were changed, added, moved or removed",
    details: "Checks that no lines of an audit log were changed, added, moved or removed.\n\n\
              Give the files in the order in which they were written. To detect a log that was cut off or\n\
              rewritten as a whole, pass --hash with a hash from the log of the member.",
    flags: &[flag(
        "hash",
        Kind::Text,
        "",
        "hash of a line that the files must contain, from the log of the member",
    )],
    run: Some(run),
    ..Command::DEFAULTS
};

/// Checks the files, which must be given in the order in which they were written.
fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    if args.is_empty() {
        return Err(Failure::args("audit verify requires at least one argument"));
    }

    let is_json = Format::from_flags(flags)?.is_json()?;
    let anchor = match flags.text("hash") {
        "" => None,
        text => {
            let hash = Hash::parse(text.as_bytes());
            Some(hash.ok_or_else(|| Failure::args("--hash requires 64 hexadecimal digits in lower case"))?)
        }
    };

    let mut files = Vec::new();
    for arg in args {
        let path = file::path(arg);
        let opened = File::open(&path).map_err(|error| file::io_failure("open", &path, error))?;
        files.push((path.display().to_string(), BufReader::new(opened)));
    }
    let report = verify(files, anchor).map_err(|error| Failure::new(code::GENERAL, error))?;

    if is_json {
        let json = serde_json::json!({
            "lines": report.lines,
            "last_line": report.last.seq,
            "last_hash": report.last.hash.to_string(),
            "torn_lines": report.torn_lines,
            "unfinished_bytes": report.unfinished_bytes,
        });
        println!("{json}");
        return Ok(());
    }

    println!(
        "{} lines are complete and unchanged. Last line: {}, hash {}",
        report.lines, report.last.seq, report.last.hash
    );
    if report.torn_lines > 0 {
        println!("{} lines are incomplete because the member was killed.", report.torn_lines);
    }
    if report.unfinished_bytes > 0 {
        println!("{} bytes after the last line are incomplete.", report.unfinished_bytes);
    }
    Ok(())
}
