//! Puts new files in the place of a member's old ones. Its directories stay, because they may be mount points.
//!
//! | step | if the process is killed |
//! |---|---|
//! | build the new files in `rescue.tmp` | the old files are unchanged, and the next run begins again |
//! | create [`wal::FENCE`] in the log | no member starts, and the next run does the remaining steps |
//! | move the old files to `rescue.tmp/old`, and rename that to `before-recover-TIME` | the same |
//! | move the new files to their place | the same |
//! | remove `rescue.tmp`, and then the fence | the work is done |
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli::{Failure, Flags};
use disk::{Disk, OsDisk};
use offline::settings::inherit_owner;

use super::{failure, others};

/// The file in `rescue.tmp` with the members that must still be down when a run is resumed.
const OTHERS: &str = "others.json";
/// A process must have the database open in this many checks to count as waiting for it.
const OPEN_CHECKS: u32 = 10;
const OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(37);

/// The directories of a member, which no other rescue may change meanwhile.
pub struct Exchange {
    dir: PathBuf,
    wal_dir: PathBuf,
    staging: PathBuf,
    /// Gets the old files, in the layout of a data directory.
    pub kept: PathBuf,
    _lock: File,
}

impl Exchange {
    pub fn open(dir: &Path, wal_dir: &str) -> Result<Exchange, Failure> {
        let lock = File::open(dir.join("member")).map_err(|error| {
            failure(format!(
                "{}/member: {error}; name the --data-dir of the member, as a user who may read it",
                dir.display()
            ))
        })?;
        if !restore::try_lock(&lock, &dir.join("member")) {
            return Err(failure("another rescue of this directory is running; wait for it"));
        }
        Ok(Exchange {
            dir: dir.into(),
            wal_dir: if wal_dir.is_empty() { restore::wal_dir(dir) } else { wal_dir.into() },
            staging: dir.join("rescue.tmp"),
            kept: dir.join(format!("before-recover-{}", chrono::Utc::now().format("%Y%m%d-%H%M%S%.3f"))),
            _lock: lock,
        })
    }

    /// Finishes the work of a run that was killed. Returns false if there is none.
    pub fn resume(&self, flags: &Flags) -> Result<bool, Failure> {
        if !self.wal_dir.join(wal::FENCE).exists() {
            // Only an interrupted run takes the old files there, so its fence is in another directory.
            return match self.staging.join("old/member").exists() {
                true => Err(failure(
                    "an earlier run was interrupted; repeat it with the same directory of the log",
                )),
                false => Ok(false),
            };
        }

        if flags.is_on("dry-run") {
            return Err(failure(
                "an earlier run was interrupted; run the command without --dry-run to finish it",
            ));
        }

        self.refuse_returned_members(&flags.list("lost"))?;
        let database = self.unused_database()?;
        self.finish(database)?;

        if cli::Format::from_flags(flags)?.is_json()? {
            println!("{}", serde_json::json!({"finished_interrupted_run": true}));
        } else {
            println!(
                "Finished the work of an interrupted run. If the other members are still down, start this one with its usual flags."
            );
        }
        Ok(true)
    }

    fn refuse_returned_members(&self, lost: &[String]) -> Result<(), Failure> {
        let list = match fs::read(self.staging.join(OTHERS)) {
            // All files are exchanged already.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            read => serde_json::from_slice(&read?).map_err(failure)?,
        };
        others::refuse_living_quorum(&store::Members { list, ..Default::default() }, None, lost).inspect_err(|_| {
            eprintln!(
                "This member cannot start, because its rescue was interrupted. Stop the others to finish it, or keep them and run \
                 'etcdctl member replace' with the name of this one."
            );
        })
    }

    /// Builds a data directory, and exchanges the files.
    pub fn run(
        &self,
        options: restore::Options,
        members: &store::Members,
        own: Option<u64>,
        build: restore::Build<'_>,
    ) -> Result<(), Failure> {
        if self.staging.exists() {
            fs::remove_dir_all(&self.staging)?;
        }

        let options = restore::Options { data_dir: self.staging.clone(), wal_dir: None, ..options };
        offline::cmd::restore::execute_quietly(&options, build)?;

        let mut others = members.list.clone();
        others.retain(|id, _| Some(*id) != own);
        let file = File::create(self.staging.join(OTHERS))?;
        serde_json::to_writer(&file, &others).map_err(failure)?;
        file.sync_all()?;
        create_dir(&self.staging.join("old"))?;

        let database = self.unused_database().inspect_err(|_| _ = fs::remove_dir_all(&self.staging))?;
        create_dir(&self.wal_dir.join(wal::FENCE))?;
        self.finish(database)
    }

    /// Describes the present database. Fails if a member has it open, because that member would continue with the new log.
    fn unused_database(&self) -> Result<Option<fs::Metadata>, Failure> {
        let database = restore::snap_dir(&self.dir).join("db").metadata().ok();
        match database.as_ref().and_then(waiting_process) {
            None => Ok(database),
            Some(pid) => Err(failure(format!(
                "nothing was changed, because process {pid} waits for the old database; stop the member and what restarts it, \
                 and run the command again"
            ))),
        }
    }

    /// Exchanges the files, and waits until no process uses the `old` database.
    fn finish(&self, old: Option<fs::Metadata>) -> Result<(), Failure> {
        self.move_files().map_err(|error| {
            failure(format!(
                "cannot exchange the files in {}: {error}; correct that, and run the command again",
                self.dir.display()
            ))
        })?;

        // A resumed run may have found the new database in place.
        let new = restore::snap_dir(&self.dir).join("db").metadata()?;
        let old = old.filter(|old| (old.dev(), old.ino()) != (new.dev(), new.ino()));
        if let Some(pid) = old.as_ref().and_then(waiting_process) {
            eprintln!(
                "Process {pid} has just opened the old database, and must not go on with it. Kill it to continue."
            );
            while old.as_ref().and_then(waiting_process).is_some() {}
        }
        Ok(())
    }

    /// Keeps a file of the old log on its own file system, because a bad sector prevents any copy.
    fn keep_beside_log(&self, file: &str, cause: &io::Error) -> io::Result<()> {
        let dir = self.wal_dir.join(self.kept.file_name().unwrap_or_default());
        create_dir(&dir)?;
        link_or_copy(&self.wal_dir.join(file), &dir.join(file))?;
        eprintln!("Warning: {file:?} cannot be copied ({cause}), and is kept in {}.", dir.display());
        Ok(())
    }

    /// Moves the old files to `kept`, and the new ones to their place. Each step can be repeated after a crash.
    fn move_files(&self) -> io::Result<()> {
        let owner = self.dir.join("member").metadata()?;
        let places = [
            (self.dir.join("member"), "member"),
            (restore::snap_dir(&self.dir), "member/snap"),
            (self.wal_dir.clone(), "member/wal"),
        ];

        let old = self.staging.join("old");
        if old.exists() {
            for (place, name) in &places {
                create_dir(&old.join(name))?;
                for file in files_in(place)? {
                    match link_or_copy(&place.join(&file), &old.join(name).join(&file)) {
                        Err(error) if *place == self.wal_dir => self.keep_beside_log(&file, &error)?,
                        kept => kept?,
                    }
                    // Go etcd would create a missing database, and keep it open.
                    if file != "db" {
                        fs::remove_file(place.join(&file))?;
                    }
                }
            }
            inherit_owner(&old, &owner)?;
            for (place, _) in &places {
                create_dir(place)?;
                OsDisk.sync_dir(place)?;
            }
            fs::rename(old, &self.kept)?;
            OsDisk.sync_dir(&self.staging)?;
            OsDisk.sync_dir(&self.dir)?;
        }

        for (place, name) in &places {
            for file in files_in(&self.staging.join(name))? {
                link_or_copy(&self.staging.join(name).join(&file), &place.join(&file))?;
            }
            inherit_owner(&place.canonicalize()?, &owner)?;
        }
        if !files_in(&self.wal_dir)?.iter().any(|name| name.ends_with(".wal")) {
            return Err(io::Error::other("the new log in rescue.tmp is gone"));
        }
        if self.staging.exists() {
            fs::remove_dir_all(&self.staging)?;
        }
        fs::remove_dir(self.wal_dir.join(wal::FENCE))?;
        OsDisk.sync_dir(&self.wal_dir)
    }
}

fn create_dir(dir: &Path) -> io::Result<()> {
    disk::create_dir_synced(&OsDisk, dir, 0o700)
}

/// Lists the files of a member. A supervisor may start it meanwhile, and both Balsa and Go etcd then create and remove a
/// test file in each directory before they look at the fence.
fn files_in(dir: &Path) -> io::Result<Vec<String>> {
    let names = if dir.try_exists()? { OsDisk.list(dir)? } else { Vec::new() };
    Ok(names.into_iter().filter(|name| !name.starts_with(".touch") && dir.join(name).is_file()).collect())
}

/// Makes a file appear at `to` atomically and durably, also on another file system.
fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    let part = to.with_file_name("rescue.part");
    let _ = fs::remove_file(&part);
    if fs::hard_link(from, &part).is_err() {
        fs::copy(from, &part)?;
        File::open(&part)?.sync_all()?;
    }
    fs::rename(&part, to)?;
    // A rename does nothing if both names have the same file.
    let _ = fs::remove_file(&part);
    OsDisk.sync_dir(disk::parent(to))
}

/// Returns another process that keeps a file open. Go etcd waits for the lock like that, and Balsa opens the path anew.
fn waiting_process(file: &fs::Metadata) -> Option<u32> {
    let has_open = |pid: &u32| {
        let descriptors =
            fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten().map(|entry| entry.path());
        let databases = descriptors.filter(|path| {
            path.read_link().is_ok_and(|target| target.to_string_lossy().contains("/snap/db"))
        });
        databases.flat_map(fs::metadata).any(|open| (open.dev(), open.ino()) == (file.dev(), file.ino()))
    };

    let pids = OsDisk.list("/proc".as_ref()).ok()?.into_iter().flat_map(|name| name.parse());
    // `/proc` may belong to another namespace than this process.
    let own: u32 = fs::read_link("/proc/self").ok()?.to_str()?.parse().ok()?;
    pids.filter(|pid| *pid != own).filter(has_open).find(|pid| {
        (0..OPEN_CHECKS).all(|_| {
            std::thread::sleep(OPEN_CHECK_INTERVAL);
            has_open(pid)
        })
    })
}
