//! The bolt file of the restored member: a copy of the snapshot with the members of the new cluster.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, schema};
use bytes::Bytes;
use disk::{Disk, Open, OsDisk};
use mvcc::{RecordKey, Revision};
use sha2::{Digest, Sha256};
use store::Member;

use crate::hashed_copy::{HashedCopy, STEP_BYTES};
use crate::source::{PART_BYTES, Source};
use crate::syncer::Syncer;
use crate::{Cancel, Error, Event, Observer, Options, Writer};

/// The end of the key of a NOSPACE alarm. The key is an encoded `AlarmMember`, whose last field is the type.
const NOSPACE_SUFFIX: [u8; 2] = [0x10, 0x01];
const CORRUPT_SUFFIX: [u8; 2] = [0x10, 0x02];

/// Where the database of a restore has come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A file, whose data directory is checked too.
    File,
    Stream,
    /// A backup, a recovery or a salvage, which only Balsa's tools do.
    Built,
}

/// A complete copy with the right hash.
pub struct Copied {
    /// The result of [`open`].
    pub opened: Result<Backend, Error>,
    pub syncer: Syncer,
}

/// Copies the database to `db` and checks its hash.
pub fn copy(
    options: &Options,
    source: &Source,
    db: &Path,
    observer: Observer<'_>,
    cancel: &Cancel,
) -> Result<Copied, Error> {
    if !source.has_hash && !options.skip_hash_check {
        return Err(Error::MissingHash);
    }
    if source.is_empty() {
        // Opening an empty file for writing would create a new database in it.
        return Err(Error::database(&options.snapshot, backend::Error::NotBolt(options.snapshot.clone())));
    }

    let failed = |error| Error::file("write", db, error);
    let file = cancel.defer(|| OsDisk.open(db, Open::truncate(0o600)).map_err(failed))?;
    let mut copy = HashedCopy::start(&options.snapshot, db, file)?;

    observer(Event::CopyStarted { total_bytes: source.len() });
    for offset in (0..source.len()).step_by(STEP_BYTES as usize) {
        cancel.check()?;
        let bytes = STEP_BYTES.min(source.len() - offset);
        copy.step(bytes)?;
        observer(Event::Copied { bytes });
    }
    observer(Event::CopyFinished);

    let (hash, syncer) = copy.finish();
    // Opening writes only to a database without content. A longer file is therefore opened while its hash catches up.
    let opened = (source.len() > STEP_BYTES).then(|| open(options, db, observer, cancel));

    // A wrong hash explains any damage that the pages have.
    let hash = hash.wait()?;
    if !options.skip_hash_check {
        source.check(hash)?;
    }
    Ok(Copied { opened: opened.unwrap_or_else(|| open(options, db, observer, cancel)), syncer })
}

/// Opens the database, and checks its pages.
pub fn open(options: &Options, db: &Path, observer: Observer<'_>, cancel: &Cancel) -> Result<Backend, Error> {
    // Errors contain the path of the original file, because the copy is discarded.
    let failed = |error| Error::database(&options.snapshot, error);
    // A sync would wait until the whole copy is on the disk. A crash leaves only a temporary file.
    let checked = backend::Options {
        map_min_bytes: options.map_min_bytes,
        check_order: true,
        unsafe_no_sync: true,
        ..backend::Options::default()
    };

    observer(Event::CheckStarted { total_bytes: fs::metadata(db).map_or(0, |file| file.len()) });
    cancel.check()?;
    let backend = Backend::open(Arc::new(OsDisk), db, checked).map_err(failed)?;
    cancel.check()?;
    backend.read().check_buckets().map_err(failed)?;
    observer(Event::CheckFinished);
    Ok(backend)
}

/// Writes a stream to `db`, and then checks and removes its hash. Only the final length shows whether there is one.
pub fn receive(
    options: &Options,
    stream: &mut dyn Read,
    db: &Path,
    cancel: &Cancel,
) -> Result<Syncer, Error> {
    let failed = |error| Error::file("write", db, error);
    let file = cancel.defer(|| OsDisk.open(db, Open::truncate(0o600)).map_err(failed))?;
    let mut writer = Writer::new(file.clone());
    loop {
        cancel.check()?;
        let mut part = Vec::with_capacity(PART_BYTES);
        let read = stream.take(PART_BYTES as u64).read_to_end(&mut part);
        if read.map_err(|error| Error::file("read", &options.snapshot, error))? == 0 {
            break;
        }
        writer.write(part.into()).map_err(failed)?;
    }
    let syncer = writer.finish_writes().map_err(failed)?;

    let source = Source::open(&OsDisk, db)?;
    let is_accepted = options.skip_hash_check
        || (source.has_hash && source.check(source.read(|_| cancel.check())?).is_ok());
    if source.is_empty() || !is_accepted {
        return Err(Error::BrokenStream { bytes: file.len().map_err(failed)? });
    }
    file.set_len(source.len()).map_err(failed)?;
    Ok(syncer)
}

/// Each member's file lists the cluster as it was when that member joined. Different lists would give different clusters.
fn refuse_outdated_members(listed: &[Member], old: &[Member]) -> Result<(), Error> {
    let urls = |members: &[Member]| {
        let started = members.iter().filter(|member| !member.name.is_empty());
        BTreeSet::from_iter(
            started.flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name))),
        )
    };
    let listed = urls(listed);
    let old = urls(old);
    // Files that share no member with the source describe a new cluster.
    if listed == old || listed.is_disjoint(&old) {
        return Ok(());
    }
    Err(Error::Target(format!(
        "the members have changed since the --config-file was written; give the same list on each machine, such as \
         --initial-cluster={}",
        Vec::from_iter(old).join(",").escape_debug()
    )))
}

/// What the log of the restored member must say about its database.
pub struct Edited {
    /// The revision before the bump.
    pub revision: i64,
    /// See [`identify`].
    pub hash: u64,
    /// Whether the alarm NOSPACE is kept.
    pub has_alarm: bool,
    pub cluster_id: u64,
}

/// Applies `log`, replaces the members of the old cluster and the position in its log, and checks the result as a start
/// would. Does not sync the file.
pub fn edit(
    options: &Options,
    members: &[Member],
    mut backend: Backend,
    log: Option<&Path>,
    kind: Kind,
    observer: Observer<'_>,
    cancel: &Cancel,
) -> Result<Edited, Error> {
    let failed = |error| Error::database(&options.snapshot, error);
    store::Store::check_version(&backend).map_err(|error| Error::content(&options.snapshot, error))?;
    if kind == Kind::File {
        backend = crate::replay::apply(backend, &options.snapshot, log, observer, cancel)?;
    }

    if options.has_stored_members {
        let records =
            backend.range(Bucket::Members, &[], None).collect::<Result<Vec<_>, _>>().map_err(failed)?;
        let old = Vec::from_iter(records.iter().filter_map(|(_, value)| serde_json::from_slice(value).ok()));
        refuse_outdated_members(members, &old)?;
    }

    observer(Event::RemovingMembers);
    for bucket in [Bucket::Members, Bucket::MembersRemoved] {
        for record in backend.range(bucket, &[], None) {
            backend.delete(bucket, &record.map_err(failed)?.0);
        }
    }

    let has_alarm = handle_alarms(&mut backend, kind, observer).map_err(failed)?;

    let (revision, hash) = identify(&backend, options).map_err(failed)?;
    if options.revision_bump > 0 {
        bump_revision(options, revision, &mut backend, observer)?;
    }

    for id in options.removed() {
        backend.put(Bucket::MembersRemoved, format!("{id:x}").into(), "removed".into());
    }
    for member in members {
        backend.put(Bucket::Members, format!("{:x}", member.id).into(), member.to_json().into());
    }
    let position = [(schema::meta::CONSISTENT_INDEX, members.len() as u64), (schema::meta::TERM, 1)];
    for (key, value) in position {
        backend.put(Bucket::Meta, Bytes::from_static(key), Bytes::copy_from_slice(&value.to_be_bytes()));
    }
    backend.commit().map_err(failed)?;

    let given_id = options.identity.as_ref().map(|identity| identity.cluster_id);
    let known_id =
        given_id.or_else(|| options.has_go_cluster_id.then(|| replica::bootstrap::cluster_id(members)));
    let checked_id = match known_id {
        Some(id) => store::Store::inspect(backend).map(|_| id),
        None => store::Store::inspect_and_hash(backend).map(|keys| {
            let contents = [revision.cast_unsigned(), options.revision_bump, keys.into()];
            replica::bootstrap::restored_cluster_id(members, contents.map(u64::to_be_bytes).as_flattened())
        }),
    };
    let cluster_id = checked_id.map_err(|error| Error::content(&options.snapshot, error))?;
    for member in members {
        observer(Event::MemberAdded { cluster_id, member });
    }
    Ok(Edited { revision, hash, has_alarm, cluster_id })
}

/// Removes the NOSPACE alarms of a built database, and reports the alarms that stay. Returns whether NOSPACE stays.
fn handle_alarms(backend: &mut Backend, kind: Kind, observer: Observer<'_>) -> Result<bool, backend::Error> {
    let alarms = alarms_of(backend, NOSPACE_SUFFIX)?;
    if kind == Kind::Built {
        // No new member would clear the alarms of the old ones.
        for key in &alarms {
            backend.delete(Bucket::Alarm, key);
        }
    } else if !alarms.is_empty() {
        // Other members may be restored with Go's tool, which keeps them. A member without them would apply puts that
        // the others skip.
        observer(Event::KeptNospace);
    }

    // This alarm always stays, because it may concern the restored data.
    if !alarms_of(backend, CORRUPT_SUFFIX)?.is_empty() {
        observer(Event::KeptCorrupt);
    }
    Ok(kind != Kind::Built && !alarms.is_empty())
}

/// Returns the keys of the alarms of one type.
fn alarms_of(backend: &Backend, suffix: [u8; 2]) -> Result<Vec<Vec<u8>>, backend::Error> {
    let alarms = backend.range(Bucket::Alarm, &[], None).collect::<Result<Vec<_>, _>>()?;
    Ok(alarms.iter().map(|(key, _)| key.to_vec()).filter(|key| key.ends_with(&suffix)).collect())
}

/// Returns the revision of the last record, and a hash of the restored state. Snapshots of different members at one index
/// have the same hash, so it leaves out what they may differ in: the progress of a compaction, the remaining time of
/// leases, and the salts of passwords.
fn identify(backend: &Backend, options: &Options) -> Result<(i64, u64), backend::Error> {
    let bump = options.revision_bump;
    let (key, value) =
        backend.read().range_rev(Bucket::Key, &[], None).next().transpose()?.unwrap_or_default();
    let revision = RecordKey::from_bytes(&key).map_or(0, |key| key.revision.main);

    let mut hash = Sha256::new().chain_update(bump.to_be_bytes()).chain_update(key).chain_update(value);
    for bucket in [Bucket::Lease, Bucket::AuthUsers, Bucket::AuthRoles, Bucket::Auth, Bucket::Meta] {
        for record in backend.range(bucket, &[], None) {
            let (key, value) = record?;
            match bucket {
                Bucket::Lease | Bucket::AuthUsers => hash.update(key),
                Bucket::Meta if key != schema::meta::SCHEDULED_COMPACT || bump > 0 => {}
                _ => hash.update([key, value].concat()),
            }
        }
    }

    // A member with the alarm skips puts that one without it applies, so the two must refuse each other.
    for key in alarms_of(backend, NOSPACE_SUFFIX)? {
        hash.update(key);
    }
    // Members with one revision and different compactions would answer the next compaction differently.
    if bump > 0 && !options.compacts_new_revision {
        hash.update(b"uncompacted");
    }
    let hash = hash.finalize();
    Ok((revision, u64::from_be_bytes(std::array::from_fn(|at| hash[at]))))
}

/// Raises the latest revision and schedules the compaction of the history, which the member executes when it starts.
fn bump_revision(
    options: &Options,
    latest: i64,
    backend: &mut Backend,
    observer: Observer<'_>,
) -> Result<(), Error> {
    let bump = options.revision_bump;
    let bumped = i64::try_from(bump).ok().and_then(|bump| latest.checked_add(bump));
    // The member needs revisions for further writes.
    let bumped =
        bumped.filter(|bumped| *bumped <= i64::MAX / 2).ok_or(Error::BumpTooHigh { bump, latest })?;
    let compacted = if options.compacts_new_revision { bumped } else { bumped - 1 };
    observer(Event::BumpingRevision { latest, bumped, compacted });

    let encode = |main| Bytes::copy_from_slice(&Revision::new(main, 0).to_bytes());
    backend.put(Bucket::Key, encode(bumped), Bytes::new());
    backend.put(Bucket::Meta, Bytes::from_static(schema::meta::SCHEDULED_COMPACT), encode(compacted));
    Ok(())
}
