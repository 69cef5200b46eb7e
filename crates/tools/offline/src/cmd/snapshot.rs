//! `etcdutl snapshot`: the group, and `snapshot status`

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use backend::{Bucket, Error, ReadTx, schema};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::{Flags, Format};
use disk::OsDisk;
use mvcc::RecordKey;
use prost::Message;
use proto::mvccpb::KeyValue;
use restore::source::Source;
use serde::Serialize;

use crate::print::{Column, print};
use crate::{Command, file, progress};

/// `etcdutl snapshot`
pub static COMMAND: Command = Command {
    usage: "snapshot <subcommand>",
    about: "Inspects and restores snapshots",
    subcommands: &[&super::restore::COMMAND, &STATUS],
    ..Command::DEFAULTS
};

/// `etcdutl snapshot status`
pub static STATUS: Command = Command {
    usage: "status <filename>",
    about: "Checks a snapshot and describes its content",
    run: Some(status),
    ..Command::DEFAULTS
};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    hash: u32,
    revision: i64,
    total_key: usize,
    total_size: u64,
    version: String,
}

fn status(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [arg] = args else { return Err(Failure::args("snapshot status requires exactly one argument")) };
    let path = file::path(arg);
    file::exists(&path)?;
    let format = Format::from_flags(flags)?;

    let file = path.clone();
    let hashing = std::thread::spawn(move || check_hash(&file));
    let status = Status::of(&path, flags)?;
    let progress = progress::spinner("checking the hash");
    hashing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    drop(progress);

    print(
        format,
        &status,
        &[
            Column::new("HASH", "Hash", status.hash).display_as(format!("{:x}", status.hash)),
            Column::new("REVISION", "Revision", status.revision),
            Column::new("TOTAL KEYS", "Keys", status.total_key),
            Column::new("TOTAL SIZE", "Size", status.total_size).display_as(golang::size(status.total_size)),
            Column::new("VERSION", "Version", &status.version),
        ],
    )
}

/// Checks the hash at the end of a snapshot, as a restore does. The database of a data directory has none.
fn check_hash(path: &Path) -> Result<(), Failure> {
    let source = Source::open(&OsDisk, path)?;
    if !source.has_hash {
        return Ok(());
    }
    let hash = source.read(|_| Ok(()))?;
    source.check(hash).map_err(|error| {
        let advice = "use another snapshot, or restore this one with --skip-hash-check if you have edited it";
        Failure::new(code::GENERAL, format!("{}: {error}; {advice}", path.display()))
    })
}

impl Status {
    fn of(path: &Path, flags: &Flags) -> Result<Status, Failure> {
        let tx = file::read_checked(path, flags)?.read();
        file::mention_better_source(path);
        let version = tx.get(Bucket::Meta, schema::meta::STORAGE_VERSION)?.unwrap_or_default();
        let mut status = Status {
            hash: 0,
            revision: 0,
            total_key: 0,
            total_size: tx.size(),
            version: String::from_utf8_lossy(&version).into_owned(),
        };
        status
            .read(&tx)
            .map_err(|text| Failure::new(code::GENERAL, format!("{}: {text}", path.display())))?;
        Ok(status)
    }

    /// Reads all records: sets the hash, the revision and the number of keys.
    fn read(&mut self, tx: &ReadTx) -> Result<(), String> {
        // Hashes of the keys need much less memory than the keys. For 3 million keys, the probability of a wrong count
        // due to a collision is below one in a million.
        let hasher = RandomState::new();
        let mut keys = HashSet::new();
        let mut releaser = file::PageReleaser::new(tx);
        let progress = progress::bytes("reading records", tx.size_in_use());

        for bucket in Bucket::BY_NAME.into_iter().filter(|bucket| tx.has_bucket(*bucket)) {
            self.hash = crc32c::crc32c_append(self.hash, bucket.name().as_bytes());
            tx.for_each(bucket, &[], None, |key, value| {
                self.hash = crc32c::crc32c_append(crc32c::crc32c_append(self.hash, key), value);
                releaser.add(key.len() + value.len());
                progress.add((key.len() + value.len()) as u64);
                if bucket != Bucket::Key {
                    return Ok(());
                }

                let record = RecordKey::from_bytes(key)
                    .ok_or_else(|| Malformed(format!("cannot parse revision key: {}", golang::quote(key))))?;
                self.revision = record.revision.main;
                let kv = KeyValue::decode(value).map_err(|error| {
                    Malformed(format!("cannot decode the record of revision {}: {error}", record.revision))
                })?;
                let hash = hasher.hash_one(&kv.key);
                if record.tombstone {
                    keys.remove(&hash);
                } else {
                    keys.insert(hash);
                }
                Ok(())
            })
            .map_err(|Malformed(text)| text)?;
        }
        self.total_key = keys.len();
        Ok(())
    }
}

/// Why a record is invalid.
struct Malformed(String);

impl From<Error> for Malformed {
    fn from(error: Error) -> Malformed {
        Malformed(error.to_string())
    }
}
