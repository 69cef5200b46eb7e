//! `etcdutl backup keygen`

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use cli::Flags;
use cli::failure::{Failure, code};
use disk::{Disk, OsDisk};
use rand::{RngExt, rand_core::UnwrapErr, rngs::SysRng};

use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "keygen <filename>",
    about: "Creates a file with a new key for --backup-key-file",
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [arg] = args else { return Err(Failure::args("backup keygen requires the name of a new file")) };
    let is_json = super::wants_json(flags)?;
    let path = file::path(arg);

    let (id, line) = backup::Keys::format(UnwrapErr(SysRng).random());
    create(&path, &line).map_err(|error| {
        let path = path.display();
        let error = golang::io_error(&error);
        Failure::new(
            code::GENERAL,
            format!("create {path}: {error}; name a new file in a writable directory"),
        )
    })?;

    match is_json {
        true => println!("{}", serde_json::json!({"key_id": format!("{id:016x}")})),
        false => {
            println!("Created key {id:016x}. Keep a copy elsewhere: without it, no backup can be restored.")
        }
    }
    Ok(())
}

/// Creates a durable file that only its owner can read. Never replaces a file.
fn create(path: &Path, line: &str) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(disk::parent(path))?;
    file.write_all(line.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist_noclobber(path)?;
    OsDisk.sync_dir(disk::parent(path))
}
