//! `etcdutl backup export`

use std::io;
use std::path::Path;

use bytes::Bytes;
use cli::Flags;
use cli::failure::{Failure, code};
use disk::{Disk, Open, OsDisk};
use pitr::Replay;
use restore::source::Source;
use terminal::progress;

use super::{Backup, moment, wants_json, work};
use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "export [url] <filename>",
    about: "Writes the state at a point in time as an ordinary snapshot",
    flags: moment::FLAGS,
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let is_file_name = |arg: &Bytes| !String::from_utf8_lossy(arg).contains("://");
    let Some((name, before)) = args.split_last().filter(|(name, _)| is_file_name(name)) else {
        return Err(Failure::args("backup export requires the name of a new file as its last argument"));
    };

    let (flags, url) = &super::locate(flags, before)?;
    let is_json = wants_json(flags)?;
    let target = moment::target(flags)?;
    let path = file::path(name);
    if path.exists() {
        return Err(Failure::args(format!("{} exists; remove it or choose another name", path.display())));
    }

    let backup = Backup::open(flags, url)?.usable()?;
    let span = &moment::narrow(flags, backup.select(flags, target)?, target)?;
    let dir = work::temporary_dir(disk::parent(&path))?;
    let scratch = work::scratch(dir.path().join("db"));
    let replay = Replay::to(backup.archive(), span, target, &scratch, &mut work::progress())?;

    let (text, json) = moment::describe(span, replay.mark());
    publish(&scratch.path, replay.finish()?, &path).map_err(|error| {
        Failure::new(code::GENERAL, format!("write {}: {error}; check the free space", path.display()))
    })?;

    match is_json {
        true => println!("{json}"),
        false => println!("Exported {text}"),
    }
    Ok(())
}

/// Turns the first `len` bytes of a database into a snapshot with the name `path`.
fn publish(db: &Path, len: u64, path: &Path) -> io::Result<()> {
    let file = OsDisk.open(db, Open::write())?;
    file.set_len(len)?;

    let bar = progress::bytes("hashing", len);
    let count = |part: Bytes| {
        bar.add(part.len() as u64);
        Ok(())
    };
    let hash = Source::open(&OsDisk, db).and_then(|source| source.read(count)).map_err(io::Error::other)?;

    file.write_at(&hash, len)?;
    file.sync()?;
    OsDisk.rename(db, path)?;
    OsDisk.sync_dir(disk::parent(path))
}
