//! Reads the files on which a member cannot run, and sets them aside. They are locked only while they move.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use disk::{Disk, Lock, Open, OsDisk};
use lifecycle::wait::Files;
use logging as log;
use membership::{History, rejoin};
use replica::Finding;
use settings::Config;

/// The files of a member, each with its inode, its length and the time of its last change.
#[derive(PartialEq)]
pub(crate) struct Listing(BTreeMap<PathBuf, (u64, u64, Option<SystemTime>)>);

impl Listing {
    pub(crate) fn of(config: &Config) -> Listing {
        let dirs = [config.member_dir(), config.snap_path(), config.wal_path()];
        let entries = dirs.into_iter().flat_map(std::fs::read_dir).flatten().flatten();
        // The waiting member writes this marker itself.
        let files =
            entries.filter(|entry| entry.file_name() != replica::ONLY_COPY_MARKER).filter_map(|entry| {
                let file =
                    entry.metadata().ok().filter(|file| file.is_file() || entry.file_name() == wal::FENCE)?;
                Some((entry.path(), (file.ino(), file.len(), file.modified().ok())))
            });
        Listing(files.collect())
    }

    /// Waits while the files keep changing, because a person may still be copying or deleting them.
    pub(crate) async fn wait_until_settled(mut self, config: &Config) {
        while Listing::of(config) != self {
            self = Listing::of(config);
            tokio::time::sleep(upkeep::members_file::INTERVAL).await;
        }
    }
}

/// Describes the files for [`lifecycle::Table`].
pub(crate) fn inspect(config: &Config, finding: Finding) -> Files {
    let stored = super::database(&(Arc::new(OsDisk) as _), config).stored_findings().unwrap_or_default();
    Files::unusable(finding, &stored, read_history(config, finding))
}

/// Stores that the files have writes which the leader lacks. After a failure, the next round tries again.
pub(crate) fn remember_only_copy(config: &Config) {
    let database = super::database(&(Arc::new(OsDisk) as _), config);
    let _ = database.update_log_status(|log_status| log_status.has_only_copy = true);
}

/// Reads the history from files that have this `finding`, as far as that is possible. Changes nothing.
pub fn read_history(config: &Config, finding: Finding) -> History {
    let database = super::database(&(Arc::new(OsDisk) as _), config);
    let log = wal::LogScan::read(&OsDisk, &config.wal_path()).inspect_err(|error| {
        log::error!(
            "cannot read the log; check its permissions, and restart the member",
            "error" = error.to_string()
        )
    });
    // Without its ids, the member is not replaced.
    let Ok(log) = log else { return History::default() };

    let mut history = History::of_log(&log);
    history.beginning.origin = database.origin(&config.wal_path());
    history.beginning.first_request = database.stored_first_request();

    if finding == Finding::DamagedLog
        && let Ok(Ok(stored)) =
            crate::files::open_read_only(config).map(|backend| store::Inspection::of(&backend))
    {
        history.add_database(&stored, &config.name);
    }
    history
}

/// Returns a message if a volume lacks the space for a new database and log beside the old ones.
pub(crate) fn lack_of_space(config: &Config) -> Option<String> {
    let size = config.db_path().metadata().map_or(0, |file| file.len());
    // The first segments of a new log, and the growth of the database meanwhile.
    let log_bytes = |dir: &Path| 2 * OsDisk.volume(dir).segment_bytes();
    let snap = config.snap_path();
    let wal = config.wal_path();
    let needs = [(&snap, size + log_bytes(&snap)), (&wal, log_bytes(&wal))];

    let (dir, needed) =
        needs.into_iter().find(|(dir, needed)| OsDisk.free_bytes(dir).is_ok_and(|free| free < *needed))?;
    Some(format!(
        "{} needs {} free beside the old files; make room, or give the member an empty volume",
        dir.display(),
        golang::size(needed)
    ))
}

/// Moves the `judged` files of the removed member `id` away. Returns false if they are in use, or have changed.
pub(crate) fn set_aside(config: &Config, judged: &Listing, id: u64) -> Result<bool, String> {
    // A rescue locks the directory. A member locks its database, and the segments of its log.
    let segments = judged.0.keys().filter(|path| path.extension().is_some_and(|kind| kind == "wal"));
    let mut wanted = vec![
        (config.member_dir(), Open::read(), Lock::Flock),
        (config.db_path(), Open::write(), Lock::Flock),
    ];
    wanted.extend(segments.map(|path| (path.clone(), Open::write(), Lock::Ofd)));

    let mut locked = Vec::new();
    for (path, options, kind) in wanted {
        // The database may be missing, and not every file system can lock a directory.
        let Ok(file) = OsDisk.open(&path, options) else { continue };
        if matches!(file.lock(kind), Ok(false)) {
            return Ok(false);
        }
        locked.push(file);
    }
    if Listing::of(config) != *judged {
        return Ok(false);
    }

    let data_dir = Path::new(&config.data_dir);
    let kept = rejoin::set_aside(&OsDisk, data_dir, &config.wal_path(), id)
        .map_err(|error| failed_move(config, &error))?;
    log::warning!(
        "this member is listed again, and joins without data; delete its old files when you no longer need them",
        "old-files" = log::Value::text(data_dir.join(kept).display())
    );
    Ok(true)
}

/// Completes a move that a crash has interrupted, if there is one.
pub fn finish_setting_aside(config: &Config) -> Result<(), String> {
    rejoin::finish(&OsDisk, Path::new(&config.data_dir), &config.wal_path())
        .map_err(|error| failed_move(config, &error))
}

fn failed_move(config: &Config, error: &std::io::Error) -> String {
    format!(
        "cannot set the old files in {} aside: {error}; check that directory, or move them by hand",
        config.data_dir
    )
}
