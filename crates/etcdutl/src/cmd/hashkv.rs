//! `etcdutl hashkv`

use cli::failure::{Failure, code};
use cli::flag::flag;
use cli::{Format, Kind};
use mvcc::KvReader;
use serde::Serialize;

use crate::print::{Column, print};
use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "hashkv <filename>",
    about: "Prints the hash of the key-value history in a database",
    flags: &[flag("rev", Kind::Int, "0", "highest revision to hash (default: the latest one)")],
    check: cli::command::exactly_one,
    run: Some(|flags, args| {
        let format = Format::from_flags(flags)?;
        let path = file::path(&args[0]);
        file::exists(&path)?;
        let backend = file::read(&path, flags).map_err(|error| file::backend_failure(&path, error))?;
        file::mention_better_source(&path);

        let failed = |error: mvcc::Error| match error {
            mvcc::Error::Compacted | mvcc::Error::FutureRevision => {
                Failure::new(code::GENERAL, format!("mvcc: {error}"))
            }
            error => Failure::new(code::GENERAL, format!("{}: {error}", path.display())),
        };
        // The records are read to build the index, and again to hash them.
        let progress = file::scan("reading records", 2 * backend.read().size_in_use());
        let hash = KvReader::open(backend).and_then(|kv| kv.hash_kv(flags.int("rev"))).map_err(failed)?;
        drop(progress);

        let json = Json {
            hash: hash.hash,
            hash_revision: hash.hash_revision,
            compact_revision: hash.compact_revision,
        };
        print(
            format,
            &json,
            &[
                Column::new("HASH", "Hash", hash.hash),
                Column::new("HASH REVISION", "Hash revision", hash.hash_revision),
                Column::new("COMPACT REVISION", "Compact revision", hash.compact_revision),
            ],
        )
    }),
    ..Command::DEFAULTS
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Json {
    hash: u32,
    hash_revision: i64,
    compact_revision: i64,
}
