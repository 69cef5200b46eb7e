//! `etcdutl dump snap`

use std::path::PathBuf;

use bytes::Bytes;
use cli::Flags;
use cli::failure::{Failure, code};
use disk::{Disk, OsDisk};
use serde_json::json;
use store::v2;

use super::{Printer, Record, conf_state};
use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "snap <filename or data directory>",
    about: "Prints the position and the members in .snap files",
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [arg] = args else { return Err(Failure::args("dump snap requires exactly one argument")) };
    let mut printer = Printer::new(flags)?;

    for path in files(file::path(arg))? {
        let snapshot = wal::snap::read(&OsDisk, &path)?;
        let members = v2::decode(&snapshot.data)
            .map_err(|error| Failure::new(code::GENERAL, format!("{}: {error}", path.display())))?;
        let removed: Vec<String> = members.removed.iter().map(|id| format!("{id:x}")).collect();
        let version = members.cluster_version.map(|version| version.to_string());
        printer.print(
            Record::default()
                .with("file", path.display().to_string())
                .with("term", snapshot.term.0)
                .with("index", snapshot.index.0)
                .with("conf_state", conf_state(&snapshot.conf_state))
                .with("cluster_version", version)
                .with("members", json!(members.list.into_values().collect::<Vec<_>>()))
                .with("removed", removed),
        )?;
    }
    Ok(printer.finish()?)
}

/// Returns the file itself, or the `.snap` files of a data directory.
fn files(path: PathBuf) -> Result<Vec<PathBuf>, Failure> {
    file::exists(&path)?;
    if !path.is_dir() {
        return Ok(vec![path]);
    }
    let dir = file::snap_dir(&path);
    let names = OsDisk.list(&dir).map_err(|error| file::io_failure("open", &dir, error))?;
    Ok(names.iter().filter(|name| name.ends_with(".snap")).map(|name| dir.join(name)).collect())
}
