//! `etcdutl check`: checks a data directory, a database or a snapshot without changing it.

use std::path::Path;
use std::sync::Arc;

use backend::{Bucket, ReadTx, schema};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::flag;
use cli::{Flags, Format, Kind, printable};
use disk::{Disk, OsDisk};
use mvcc::KvReader;
use raft::Index;
use replica::{Purpose, Reaction};
use restore::source::Source;
use serde::Serialize;
use wal::Wal;

use super::dump::db::{Problem, describe};
use crate::{Command, file, progress};

pub static COMMAND: Command = Command {
    usage: "check <filename or data directory>",
    about: "Checks the files of a stopped member, or a snapshot",
    flags: &[
        flag("wal-dir", Kind::Text, "", "WAL directory (default: in the data directory)"),
        offline::settings::CONFIG_FILE,
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, settings) = &offline::settings::complete(flags)?;
    let path = match (args, settings.data_dir()) {
        ([arg], _) => file::path(arg),
        ([], Some(dir)) => dir.into(),
        _ => return Err(Failure::args("check requires exactly one argument")),
    };

    file::exists(&path)?;
    let is_json = Format::from_flags(flags)?.is_json()?;

    let mut report = Report::default();
    if path.is_dir() {
        report.data_dir(&path, flags)?;
    } else {
        report.snapshot(&path, flags)?;
        report.notes.extend(restore::better_source(&OsDisk, &path, false, 0));
    }

    if is_json {
        println!("{}", printable(&serde_json::to_string(&report)?));
    } else {
        report.print();
    }

    match report.problems.len() {
        0 => Ok(()),
        count => Err(Failure::new(code::GENERAL, format!("{count} problems found in {}", path.display()))),
    }
}

/// Result of the check.
#[derive(Default, Serialize)]
struct Report {
    /// Content of the database.
    database: Option<Database>,
    /// Content of the log.
    log: Option<Log>,
    /// Findings that are not damage, such as the recovery steps that a member takes when it starts.
    notes: Vec<String>,
    /// Damage. A member with these files does not start, or lacks data.
    problems: Vec<String>,
}

#[derive(Clone, Serialize)]
struct Database {
    file: String,
    revision: i64,
    compact_revision: i64,
    /// Index of the last log entry whose changes are in the database.
    consistent_index: u64,
    /// The share of the used pages that have checksums.
    checksummed_percent: Option<f64>,
}

#[derive(Serialize)]
struct Log {
    dir: String,
    /// Index of the snapshot from which a member starts.
    snapshot_index: u64,
    commit_index: u64,
    last_index: u64,
    last_term: u64,
}

impl Report {
    fn problem(&mut self, path: &Path, what: impl std::fmt::Display) {
        self.problems.push(format!("{}: {what}", path.display()));
    }

    fn print(&self) {
        if let Some(Database { file, revision, compact_revision, consistent_index, checksummed_percent }) =
            &self.database
        {
            println!(
                "database {file}: revision {revision}, compact revision {compact_revision}, consistent index {consistent_index}"
            );
            if let Some(percent) = checksummed_percent {
                println!("checksums cover {percent}% of the used pages");
            }
        }
        if let Some(Log { dir, snapshot_index, commit_index, last_index, last_term }) = &self.log {
            println!(
                "log {dir}: snapshot index {snapshot_index}, commit index {commit_index}, last index {last_index}"
            );
            println!("last term {last_term}");
        }

        self.notes.iter().for_each(|note| println!("note: {}", printable(note)));
        self.problems.iter().for_each(|problem| println!("problem: {}", printable(problem)));
        if self.problems.is_empty() {
            println!("no problems found");
        }
    }

    /// Checks a snapshot or a copied database.
    fn snapshot(&mut self, path: &Path, flags: &Flags) -> Result<(), Failure> {
        let source = Source::open(&OsDisk, path)?;
        if source.has_hash {
            let progress = progress::bytes("checking", source.len());
            let hash = source.read(|part| {
                progress.add(part.len() as u64);
                Ok(())
            })?;
            drop(progress);
            if let Err(error) = source.check(hash) {
                self.problem(path, error);
            }
        } else {
            self.notes.push("the file has no hash: restore it with --skip-hash-check".to_owned());
        }

        self.database(path, flags)?;
        let inspect = || {
            let backend = backend::Backend::open(Arc::new(OsDisk), path, read_only())?;
            store::Store::check_version(&backend)?;
            store::Store::inspect(backend)
        };
        if self.problems.is_empty()
            && let Err(error) = inspect()
        {
            self.problem(path, error);
        }
        Ok(())
    }

    /// Checks pages and records of a database.
    fn database(&mut self, path: &Path, flags: &Flags) -> Result<(), Failure> {
        let readable = {
            let _progress = progress::spinner("reading all sectors");
            backend::check_sectors(&OsDisk, path)
        };
        let reader = match readable.and_then(|()| file::read(path, flags)) {
            Ok(reader) => reader,
            Err(error @ backend::Error::Damaged { .. }) => {
                self.problem(path, error);
                return Ok(());
            }
            Err(error) => return Err(file::backend_failure(path, error)),
        };

        let tx = reader.read();
        // First all pages are visited, then all records.
        let _progress = file::scan("checking pages and records", 2 * tx.size_in_use());
        let damaged_pages = tx.check();
        if !damaged_pages.is_empty() {
            damaged_pages.into_iter().for_each(|error| self.problem(path, error));
            // If the keys cannot be loaded, no member starts on the file, and overwriting one is no remedy.
            if let Ok(kv) = KvReader::open(reader) {
                kv.search_damaged_values(|| false);
                for value in kv.damaged_values() {
                    self.problem(path, store::describe_damaged_value(&value));
                }
            }
            return Ok(());
        }

        for bucket in Bucket::BY_NAME.into_iter().filter(|bucket| *bucket != Bucket::Key) {
            let checked = tx.for_each(bucket, &[], None, |key, value| describe(bucket, key, value).map(drop));
            if let Err(Problem(what)) = checked {
                self.problem(path, format!("bucket {}: {what}", bucket.name()));
            }
        }

        match KvReader::open(reader) {
            Ok(kv) => {
                self.database = Some(Database {
                    file: path.display().to_string(),
                    revision: kv.current_revision(),
                    compact_revision: kv.compact_revision(),
                    consistent_index: consistent_index(&tx)?,
                    checksummed_percent: tx.covered_share().map(|share| (share * 1000.0).floor() / 10.0),
                });
            }
            Err(error) => self.problem(path, error),
        }
        Ok(())
    }

    fn data_dir(&mut self, data_dir: &Path, flags: &Flags) -> Result<(), Failure> {
        self.database(&file::db(data_dir)?, flags)?;

        let dir = match flags.text("wal-dir") {
            "" => file::wal_dir(data_dir),
            dir => dir.into(),
        };
        if let Err(error) = self.log(&dir) {
            self.problem(&dir, error);
        }

        if let (Some(database), Some(log)) = (self.database.clone(), &self.log) {
            let received =
                file::snap_dir(data_dir).join(wal::snap::received_db_name(Index(log.snapshot_index)));
            self.compare(&database, &received);
        }

        let database = replica::Database::new(Arc::new(OsDisk), file::snap_dir(data_dir), read_only());
        let findings = match self.problems.is_empty() {
            true => replica::DataDir::new(database, dir, wal::Options::default()).inspect(&Start)?,
            false => replica::Findings::stored(&database)?,
        };

        self.notes
            .extend(findings.calling_for(Purpose::Check, Reaction::Warn).map(|problem| problem.text.clone()));
        for problem in findings.calling_for(Purpose::Check, Reaction::Stop) {
            // The notes describe a start.
            self.notes.clear();
            self.problem(data_dir, &problem.text);
        }
        Ok(())
    }

    /// Reads all records of the log.
    fn log(&mut self, dir: &Path) -> Result<(), wal::Error> {
        let mut is_damaged = false;
        let incomplete = wal::records(&OsDisk, dir, |record| {
            if !is_damaged && let Err(what) = record.content() {
                self.problem(&record.file, format!("damaged at offset {}: {what}", record.offset));
                is_damaged = true;
            }
        })?;

        if let Some(incomplete) = incomplete {
            self.notes.push(format!(
                "{}: the last write is incomplete from offset {} on ({}). A crash leaves this, and the member removes it",
                incomplete.file.display(),
                incomplete.offset,
                incomplete.what
            ));
        }
        if is_damaged {
            return Ok(());
        }

        let replay = Wal::check(&OsDisk, dir)?;
        let snapshot_index = replay.snapshot.index;
        self.log = Some(Log {
            dir: dir.display().to_string(),
            snapshot_index: snapshot_index.0,
            commit_index: replay.hard_state.commit.0,
            last_term: replay.entries.last().map_or(replay.snapshot.term, |entry| entry.term).0,
            last_index: replay.entries.last().map_or(snapshot_index, |entry| entry.index).0,
        });
        Ok(())
    }

    /// Compares the database with the log. `received` is the database of a snapshot that was not installed yet.
    fn compare(&mut self, database: &Database, received: &Path) {
        let Some(Log { snapshot_index, commit_index, last_index, .. }) = self.log else { return };
        let index = database.consistent_index;
        let db = Path::new(&database.file);

        if index < snapshot_index {
            if OsDisk.exists(received) {
                self.notes.push(format!("the member replaces the database by {}", received.display()));
            } else {
                let what = format!(
                    "the database ends at index {index}, but the log continues from the snapshot at index {snapshot_index}"
                );
                self.problem(db, what);
            }
        } else if index > last_index {
            self.notes.push(format!(
                "the database includes entries up to index {index}, but the log ends at index {last_index}"
            ));
        } else if index < commit_index {
            self.notes.push(format!("{} will be applied from the log", entries(index + 1, commit_index)));
        }

        // The commit index in the log may be outdated, but everything in the database was committed.
        let committed = commit_index.max(index);
        if committed < last_index {
            self.notes.push(format!(
                "{} may not be committed: in a cluster, the leader can replace such entries",
                entries(committed + 1, last_index)
            ));
        }
    }
}

/// A start with default settings.
struct Start;

impl replica::StartEnv for Start {
    fn open_store(&self, backend: backend::Backend, _: replica::Ids) -> Result<store::Store, store::Error> {
        let _progress = file::scan("checking a start", backend.size_in_use());
        store::Store::open(backend, store::Options::default())
    }
}

fn read_only() -> backend::Options {
    backend::Options { read_only: true, map_min_bytes: 0, ..backend::Options::default() }
}

fn entries(first: u64, last: u64) -> String {
    if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") }
}

fn consistent_index(tx: &ReadTx) -> Result<u64, backend::Error> {
    let stored = tx.get(Bucket::Meta, schema::meta::CONSISTENT_INDEX)?;
    Ok(stored.and_then(|value| <[u8; 8]>::try_from(&value[..]).ok()).map_or(0, u64::from_be_bytes))
}
