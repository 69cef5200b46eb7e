//! Creates the data directory of a member of a new cluster from a snapshot. The entry point is [`restore`].
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! All files are created under temporary names and renamed at the end, so an interrupted restore leaves no data
//! directory that a member could start with. The temporary files are removed after an error or a cancellation, or else
//! by the next restore to the same directory. A target that exists may be a mount point, so it is neither renamed nor
//! removed.

mod cancel;
mod database;
mod error;
mod event;
mod hashed_copy;
mod log;
mod options;
mod replay;
pub mod source;
mod syncer;
mod target;
mod temporary;
mod writer;

use std::io::Read;
use std::path::Path;

use disk::{Disk, Open, OsDisk};
use raft::MemberId;
use store::Member;

pub use self::replay::better_source;
pub use cancel::Cancel;
pub use error::Error;
pub use event::{Event, Observer};
pub use options::{Identity, Options, REVISION_BUMP};
pub use target::{snap_dir, wal_dir};
pub use temporary::try_lock;
pub use writer::Writer;

use source::Source;
use syncer::Syncer;
use target::Target;

/// Restores a snapshot, and blocks until all files are durable. Calls `observer` on the calling thread.
///
/// # Errors
/// See [`Error`]. The temporary files are removed before an error is returned.
pub fn restore(options: &Options, observer: Observer<'_>, cancel: &Cancel) -> Result<(), Error> {
    restore_with(options, Input::File, observer, cancel)
}

/// Creates a bolt file at a path. The file need not be synced. May change [`Options::revision_bump`]. Returns the flags that
/// select its state.
pub type Build<'a> = &'a mut dyn FnMut(&Path, &mut u64) -> Result<String, String>;

/// Where the database comes from.
pub enum Input<'a> {
    /// The file [`Options::snapshot`].
    File,
    /// A snapshot that can be read only once.
    Stream(Box<dyn Read>),
    /// A function that creates it.
    Built(Build<'a>),
}

/// Like [`restore`]. Unless the input is a file, [`Options::snapshot`] only names it.
///
/// # Errors
/// As [`restore`].
pub fn restore_with(
    options: &Options,
    input: Input<'_>,
    observer: Observer<'_>,
    cancel: &Cancel,
) -> Result<(), Error> {
    let members = options.initial_members()?;
    let local = MemberId(options.local_member()?.id);
    if let Some(wal_dir) = &options.wal_dir {
        // The next step reports a log that is still in the way.
        let _ = target::withdraw_log(&options.data_dir, wal_dir);
    }

    let target = Target::new(&options.data_dir, options.wal_dir.as_deref())?;
    cancel.with_temporary_dirs(&target, || {
        observer(Event::Started { wal_dir: &target.wal_dir });
        create_files(options, input, &members, local, &target, observer, cancel)?;
        cancel.publish(&target)
    })?;
    observer(Event::Finished { wal_dir: &target.wal_dir });
    Ok(())
}

/// Creates the database and the log under their temporary names.
fn create_files(
    options: &Options,
    input: Input<'_>,
    members: &[Member],
    local: MemberId,
    target: &Target,
    observer: Observer<'_>,
    cancel: &Cancel,
) -> Result<(), Error> {
    let snap = target.temporary_member().join("snap");
    let db = snap.join("db");
    cancel.defer(|| temporary::create_dir(&snap))?;

    let mut log = None;
    let mut options = options.clone();
    let kind = match input {
        Input::File => database::Kind::File,
        Input::Stream(_) => database::Kind::Stream,
        Input::Built(_) => database::Kind::Built,
    };

    // The disk writes the database while it is checked.
    let open = |syncer: Syncer, options: &Options, observer: Observer<'_>| {
        syncer.request();
        database::open(options, &db, observer, cancel).map(|backend| (backend, syncer))
    };
    let ((backend, syncer), source) = match input {
        Input::Built(build) => {
            let source = build(&db, &mut options.revision_bump).map_err(Error::Build)?;
            let file = OsDisk.open(&db, Open::write()).map_err(|error| Error::file("open", &db, error))?;
            (open(Syncer::new(file), &options, observer)?, source)
        }
        Input::Stream(mut stream) => {
            let syncer = database::receive(&options, &mut stream, &db, cancel)?;
            (open(syncer, &options, observer)?, "a snapshot".into())
        }
        Input::File => {
            let source = Source::open(&OsDisk, &options.snapshot)?;
            let copied = database::copy(&options, &source, &db, observer, cancel)?;
            log = replay::log_beside(&options.snapshot).filter(|_| !source.has_hash);
            if let Some(text) = better_source(&OsDisk, &options.snapshot, log.is_some(), 0) {
                observer(Event::BetterSource { text: &text });
            }
            ((copied.opened?, copied.syncer), "a snapshot".into())
        }
    };

    let options = &options;
    let database::Edited { revision, hash, has_alarm, cluster_id } =
        database::edit(options, members, backend, log.as_deref(), kind, observer, cancel)?;
    syncer.request();

    let alarm = if has_alarm { " with the alarm NOSPACE" } else { "" };
    let description =
        format!("revision {revision} from {source}{alarm} --bump-revision={}", options.revision_bump);
    // A kept identity gets no origin, because former members must be able to connect and learn of their removal.
    let origin =
        if options.identity.is_some() { Vec::new() } else { wal::origin::encode(hash, &description) };
    let metadata = [wal::codec::encode_metadata(local, cluster_id), origin].concat();
    cancel.defer(|| log::create(options, members, &metadata, &target.temporary_wal(), &snap))?;
    syncer.finish().map_err(|error| Error::file("write", &db, error))
}
