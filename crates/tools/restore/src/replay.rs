//! Brings the copy of a member's database up to date with the log beside the original, which has the newest writes.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::Backend;
use disk::{Disk, OsDisk};
use replica::{Finding, Purpose, Reading, replay};
use store::Inspection;
use wal::Wal;

use crate::{Cancel, Error, Event, Observer};

/// Returns the directory of `db` if it is the database in a data directory.
fn snap_dir_of(db: &Path) -> Option<PathBuf> {
    let db = std::path::absolute(db).ok().filter(|db| db.ends_with("snap/db"))?;
    db.parent().map(Path::to_owned)
}

/// Returns the directory of the log if `db` is the database in a data directory.
pub fn log_beside(db: &Path) -> Option<PathBuf> {
    Some(snap_dir_of(db)?.with_file_name("wal")).filter(|dir| Wal::exists(&OsDisk, dir))
}

/// Returns a sentence if a better source lies beside `file`, a database in a member's directory. The caller has reached
/// the entry `index`, or that of the file.
pub fn better_source(disk: &dyn Disk, file: &Path, uses_log: bool, index: u64) -> Option<String> {
    let file = std::path::absolute(file).ok()?;
    let dir = file.parent().filter(|dir| dir.ends_with("snap"))?;
    if !uses_log && Wal::exists(disk, &dir.with_file_name("wal")) {
        return Some(format!(
            "The log beside this file may have later writes. 'etcdutl salvage {} --dry-run' reads both.",
            replica::shell_word(&dir.parent()?.parent()?.to_string_lossy())
        ));
    }

    let names = disk.list(dir).ok()?;
    let others = names
        .iter()
        .filter(|name| ["db", "db.replaced"].contains(&name.as_str()) || name.ends_with(".snap.db"));
    let (best, path) =
        others.map(|name| dir.join(name)).map(|path| (stored_index(disk, &path), path)).max()?;
    (best > index.max(stored_index(disk, &file)))
        .then(|| format!("{} is newer: it has index {best}.", path.display()))
}

/// Returns the consistent index of a file that may be damaged, or 0.
fn stored_index(disk: &dyn Disk, path: &Path) -> u64 {
    let Ok(file) = disk.open(path, disk::Open::read()).map(backend::bolt::raw::RawFile::new) else {
        return 0;
    };
    let mut index = 0;
    for root in file.stored_roots().iter().take(1) {
        file.walk(root, backend::Bucket::Meta, &mut |record| {
            if record.key == backend::schema::meta::CONSISTENT_INDEX {
                index = record.value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
            }
        });
    }
    index
}

/// Checks the directory of the original database `source`, and applies the entries in `dir` that its member would apply at
/// the next start.
pub fn apply(
    backend: Backend,
    source: &Path,
    dir: Option<&Path>,
    observer: Observer<'_>,
    cancel: &Cancel,
) -> Result<Backend, Error> {
    let failed = |error: store::Error| Error::content(source, error);
    let mut reading = Reading::of(Arc::new(OsDisk), source, dir).unwrap_or_else(|error| {
        let mut reading = Reading::of(Arc::new(OsDisk), source, None).unwrap_or_default();
        reading.findings.add(Finding::DamagedLog, error.to_string());
        reading
    });

    let log = &reading.log;
    let mut applied = 0;
    let mut last = 0;
    if log.ids.is_some() || log.last().0.0 > 0 {
        let database = Inspection::of(&backend).map_err(failed)?;
        let (end, problem) = reading.last_to_apply(&database);
        let is_log_partial = problem.is_some() || log.has_damaged_end || log.is_restored;
        if database.index == 0 && log.commit > 0 && is_log_partial {
            return Err(Error::content(
                source,
                "the database is empty, and the log beside it cannot rebuild it; use a backup",
            ));
        }
        if let Some(text) = problem {
            reading.findings.add(Finding::DamagedLog, text);
        }
        applied = database.index;
        last = end;
    }

    let warnings =
        reading.findings.admit(Purpose::Restore).map_err(|problem| Error::content(source, problem.text))?;
    if !warnings.is_empty() {
        let text = Vec::from_iter(warnings.into_iter().map(|problem| problem.text)).join("; ");
        observer(Event::Warning { text: &text });
    }
    let Some(dir) = dir.filter(|_| last > applied) else { return Ok(backend) };
    observer(Event::ApplyingLog { dir, entries: (last - applied) as usize });

    let mut store = replay::open(backend).map_err(failed)?;
    let unusable = |what: String| {
        Error::content(source, format!("{what}; to ignore the log, restore a copy of the file"))
    };
    let mut entries = log.entries_after(applied);
    for index in applied + 1..=last {
        cancel.check()?;
        let entry = entries.next().filter(|entry| entry.index.0 == index);
        let entry = entry.ok_or_else(|| unusable(format!("cannot read entry {index}")))?;
        replay::apply(&mut store, &entry).map_err(|error| unusable(error.to_string()))?;
    }
    replay::finish(&mut store).map_err(failed)?;
    Ok(store.into_backend())
}
