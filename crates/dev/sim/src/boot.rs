//! The settings with which simulated members start, and checks of their files.

use std::path::Path;
use std::sync::Arc;

use backend::{Backend, OutlineOptions, OutlineUse};
use disk::{Disk, MemDisk, Open};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use raft::{HardState, Index};
use replica::{
    Classify as _, DataDir, DataDirError, Database, FirstStart, Ids, RestartOptions, StartEnv, StartedMember,
};
use store::Store;

use crate::Mutation;
use crate::rng::Rng;

/// Directory of the WAL.
pub(crate) const WAL_DIR: &str = "/data/member/wal";
/// Directory of the database and the `.snap` files.
pub(crate) const SNAP_DIR: &str = "/data/member/snap";
/// See [`is_altered`].
pub(crate) const ALTERED_ROLE: &[u8] = b"altered";
pub(crate) const CLUSTER: u64 = 7;
/// Small enough that each run fills several segments.
const WAL_OPTIONS: wal::Options = wal::Options { segment_bytes: 2 << 10 };

/// Identity of a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    pub member: u64,
    /// The initial cluster has the members 1 to this number. Members with higher ids join later with an empty log.
    pub initial_members: u64,
    /// The member runs with `--unsafe-no-fsync`: acknowledged writes survive a process exit, but not a power loss.
    pub no_fsync: bool,
    /// The feature gate `LeaseCheckpoint`, which is equal on all members.
    pub has_lease_checkpoints: bool,
}

/// Describes the state of a member after its start.
pub(crate) fn describe(StartedMember { restored, store, .. }: &StartedMember) -> String {
    let first = restored.snapshot_index;
    let last = restored.entries.last().map_or(first, |entry| entry.index);
    let HardState { term, vote, commit } = restored.hard_state;
    let index = store.consistent_index();
    let revision = store.revision();
    format!(
        "log entries {first} to {last}, term {term}, vote {vote}, commit {commit}, \
         store at index {index}, revision {revision}"
    )
}

/// Reason for a failed startup.
#[derive(Debug)]
pub(crate) struct BootError(pub String);

impl<E: std::fmt::Display> From<E> for BootError {
    fn from(error: E) -> BootError {
        BootError(error.to_string())
    }
}

/// Returns the member attributes that a conf change carries.
pub(crate) fn member_info(id: u64) -> store::Member {
    let peer_urls = vec![format!("http://127.0.0.1:{}", 2380 + id)];
    store::Member { id, peer_urls, name: format!("m{id}"), ..store::Member::default() }
}

/// Returns whether a store has a role or a peer URL that no entry has carried, which marks it as damaged.
pub(crate) fn is_altered(store: &Store) -> bool {
    store.backend().get(backend::Bucket::AuthRoles, ALTERED_ROLE).is_ok_and(|role| role.is_some())
        || store
            .members()
            .list
            .values()
            .flat_map(|member| &member.peer_urls)
            .any(|url| url.starts_with("http://3"))
}

/// Returns the database of a member, with small pages.
pub(crate) fn database(disk: &MemDisk) -> Database {
    database_with(disk, None)
}

fn database_with(disk: &MemDisk, mutation: Option<Mutation>) -> Database {
    let without_lease = |record: &[u8], out: &mut Vec<u8>| {
        KeyValue::decode(record)
            .is_ok_and(|kv| mvcc::summarize(&KeyValue { lease: 0, ..kv }.encode_to_vec(), out))
    };
    let outline = OutlineOptions {
        dir: disk::parent(Path::new(SNAP_DIR)).into(),
        summarize: if mutation == Some(Mutation::OutlineWithoutLeases) {
            without_lease
        } else {
            mvcc::summarize
        },
        database_bytes_min: 6 << 10,
        ratio_min: 0,
        frame_bytes: 64,
        unsafe_no_sync: mutation == Some(Mutation::OutlineUnsynced),
    };
    let options = backend::Options { outline: Some(outline), ..backend_options() };
    Database::new(Arc::new(disk.clone()), SNAP_DIR.into(), options)
}

/// Checks that the outline equals a scan of the database if the power is lost now. With `is_expected`, a start must also
/// be able to use it.
pub(crate) fn check_outline(disk: &MemDisk, is_expected: bool) -> Result<(), BootError> {
    let disk = disk.copy_after_crash(disk.ops());
    disk.set_capacity(None);
    if !is_initialized(&disk) {
        return Ok(());
    }
    let mut backend =
        database(&disk).open().map_err(|error| format!("a start with the outline fails: {error}"))?;
    match backend.outline_use() {
        OutlineUse::Used => {}
        other if is_expected => {
            return Err(format!("the outline does not survive a power loss: {other:?}").into());
        }
        _ => return Ok(()),
    }
    if let Some(outline) = backend.take_outline()
        && !mvcc::outline_matches_records(&outline, &backend.read())?
    {
        return Err("the outline differs from the records".into());
    }
    backend.check().pop().map_or(Ok(()), |error| Err(error.into()))
}

pub(crate) fn backend_options() -> backend::Options {
    backend::Options {
        page_size: 1024,
        growth_bytes: 32 << 10,
        map_min_bytes: 256 << 10,
        // Each delete of eight keys or more.
        streamed_bytes_min: 1,
        ..backend::Options::default()
    }
}

pub(crate) fn store_options(member_id: u64) -> store::Options {
    store::Options {
        member_id,
        cluster_id: CLUSTER,
        lease_checkpoint_persist: true,
        ..store::Options::default()
    }
}

/// Opens a store with the settings that all simulated members use.
pub(crate) fn open_store(database: &Database, member: u64) -> Result<Store, BootError> {
    Ok(Store::open(database.open()?, store_options(member))?)
}

/// The environment of a simulated start.
#[derive(Default)]
pub(crate) struct Env {
    /// The server reads the log in parallel with the database, so both orders are possible.
    reads_log_first: bool,
}

impl StartEnv for Env {
    fn open_store(&self, backend: Backend, ids: Ids) -> Result<Store, store::Error> {
        Store::open(backend, store_options(ids.member))
    }

    fn run_both<L: Send, S>(
        &self,
        read_log: impl Fn() -> L + Sync,
        load_store: impl FnOnce() -> S,
    ) -> (L, S) {
        let log = self.reads_log_first.then(&read_log);
        let store = load_store();
        (log.unwrap_or_else(read_log), store)
    }
}

/// Returns whether a member has created its files.
pub(crate) fn is_initialized(disk: &MemDisk) -> bool {
    wal::Wal::exists(disk, Path::new(WAL_DIR))
}

/// Opens the member's files, or creates them.
pub(crate) fn boot(
    disk: &MemDisk,
    identity: Identity,
    force_new_cluster: bool,
    rng: &mut Rng,
    mutation: Option<Mutation>,
) -> Result<StartedMember, BootError> {
    Ok(try_boot(disk, identity, force_new_cluster, rng, mutation)??)
}

/// Like [`boot`]. The inner error reports a damaged database or log.
pub(crate) fn try_boot(
    disk: &MemDisk,
    identity: Identity,
    force_new_cluster: bool,
    rng: &mut Rng,
    mutation: Option<Mutation>,
) -> Result<Result<StartedMember, DataDirError>, BootError> {
    let started = boot_unchecked(disk, identity, force_new_cluster, rng, mutation)?;
    if started.is_ok() {
        check_snap_file(disk)?;
    }
    Ok(started)
}

/// Like [`try_boot`], for a disk that may have lost the record of its newest snapshot.
pub(crate) fn boot_unchecked(
    disk: &MemDisk,
    identity: Identity,
    force_new_cluster: bool,
    rng: &mut Rng,
    mutation: Option<Mutation>,
) -> Result<Result<StartedMember, DataDirError>, BootError> {
    let mut database = database_with(disk, mutation);
    database.inject(mutation);
    database.create_dir()?;
    let mut dir = DataDir::new(database, WAL_DIR.into(), WAL_OPTIONS);
    dir.inject(mutation);

    let env = Env { reads_log_first: rng.once_in(2) };
    let ids = Ids { member: identity.member, cluster: CLUSTER };
    let initial: Option<Vec<_>> = (identity.member <= identity.initial_members)
        .then(|| (1..=identity.initial_members).map(member_info).collect());
    let options = RestartOptions {
        initial_members: initial.as_deref(),
        force_new_cluster,
        repairs: !force_new_cluster || self::database(disk).is_forced(),
        ..RestartOptions::default()
    };

    let first_start =
        initial.clone().map_or(FirstStart::Join(ids), |members| FirstStart::Create(ids, members));
    let started = if dir.is_initialized() {
        dir.restart(&env, options)
    } else {
        dir.first_start(&env, first_start, force_new_cluster)
    };

    let finding = started.as_ref().err().and_then(|error| error.finding());
    if finding.is_some_and(|finding| finding != replica::Finding::Refused) {
        return Ok(started);
    }
    Ok(Ok(started?))
}

/// Replaces the database of a stopped member with `copy`.
pub(crate) fn repair(
    disk: &MemDisk,
    now_s: u64,
    copy: &[u8],
    agreed: &store::Digest,
    mutation: Option<Mutation>,
) -> Result<(), BootError> {
    let mut dir = DataDir::new(database(disk), WAL_DIR.into(), WAL_OPTIONS);
    dir.inject(mutation);
    let repair = dir.begin_repair(now_s)?;
    let mut file = repair.receive(Index(agreed.index), copy.len() as u64)?;
    file.write(copy)?;
    let checked = repair.check(&Env { reads_log_first: true }, file, agreed)?;
    repair.install(checked)?;
    Ok(())
}

/// Checks that the newest snapshot recorded in the WAL has its `.snap` file. Etcd 3.5 starts from that file after a
/// downgrade.
pub(crate) fn check_snap_file(disk: &MemDisk) -> Result<(), BootError> {
    let records = wal::snapshot_records(disk, Path::new(WAL_DIR))?;
    let newest = records.last().map_or(Index(0), |record| record.index);
    let found = records.last().and_then(|record| wal::snap::find(disk, Path::new(SNAP_DIR), record));
    if found.map_or(Index(0), |snapshot| snapshot.index) == newest {
        return Ok(());
    }
    Err(BootError(format!("the .snap file of the snapshot at {newest} is missing")))
}

/// Returns the consistent index in the database file of a store. The write buffers do not count.
pub(crate) fn committed_index(store: &Store) -> Result<Index, BootError> {
    let disk = disk_with_database(&image(store)?)?;
    Ok(Index(open_store(&database(&disk), 1)?.consistent_index()))
}

/// Returns the committed state of a store, as a snapshot sends it.
pub(crate) fn image(store: &Store) -> std::io::Result<Vec<u8>> {
    let copy = store.backend().read().snapshot_source();
    let mut bytes = vec![0; copy.len() as usize];
    copy.read_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Returns a new disk that has only this database.
pub(crate) fn disk_with_database(image: &[u8]) -> Result<MemDisk, BootError> {
    let disk = MemDisk::new(0);
    disk.create_dir_all(Path::new(SNAP_DIR), 0o700)?;
    disk.open(&database(&disk).path(), Open::truncate(0o600))?.write_at(image, 0)?;
    Ok(disk)
}

/// Returns whether each node has a valid checksum. A record that just fills its pages leaves no room for one.
pub(crate) fn is_covered(store: &Store) -> bool {
    let tx = store.backend().read();
    tx.check().is_empty() && tx.covered_share().is_some_and(|share| share >= 1.0)
}
