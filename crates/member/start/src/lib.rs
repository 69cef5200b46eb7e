//! All that a member does while it does not run: finds its cluster, opens its files, waits, repairs and recovers. Each of
//! these is a step of [`lifecycle::Table`].
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! Start reading at `open.rs`. This file determines the cluster of a member from its flags, other members or a discovery
//! service, and opens its [`DataDir`].
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "internal crate")]

mod blockers;
mod check;
mod discovery;
mod dns;
mod emulation;
mod env;
mod error;
mod first_member;
pub mod inspect;
mod join;
mod moved;
mod old_peers;
mod open;
mod registry;
mod repair;
mod rescue;
#[cfg(test)]
mod restart_tests;
mod unusable;
pub mod wait;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use disk::{Disk, Open};
use engine::Standby;
use engine::end::StartError;
use engine::listeners::BoundListener;
use engine::opened::RestoredMember;
use engine::peer::client::Dialer;
use engine::peer::rpc_client::Cluster;
use logging as log;
use replica::{DataDir, DataDirError, Database, FirstStart, Ids, RestartOptions};
use settings::{ClusterState, Config};
use store::Version;
use store::quota::Quota;

pub use self::check::check;
use self::env::Env;
pub use self::error::Error;
pub use self::open::open;
pub use self::repair::Repairer;
pub use self::unusable::finish_setting_aside;
use self::wait::{Obstacle, Outcome, Wait};
pub use bootstrap::Error as InitialClusterError;

/// Permissions of directories that the member creates.
const DIR_PERMISSIONS: u32 = 0o700;

/// Opens or creates the files of a member that has not started yet.
struct Opener {
    disk: Arc<dyn Disk>,
    dir: DataDir,
    waits_for_lock: bool,
    /// Whether the cluster has confirmed the advertised peer URLs, although the files have others.
    is_move_accepted: bool,
}

/// Describes the files of a member.
pub fn data_dir(disk: &Arc<dyn Disk>, config: &Config) -> DataDir {
    let backup = &config.backup;
    let mut flags = upkeep::members_file::backup_flags(config);
    if !backup.url.is_empty() {
        flags.extend((!backup.key_file.is_empty()).then(|| format!("--key-file={}", backup.key_file)));
        flags.extend(backup.cloud_metadata.then(|| "--cloud-metadata".into()));
    }
    DataDir::new(database(disk, config), config.wal_path(), wal::Options::default()).with_backup_flags(flags)
}

impl Opener {
    /// Describes the files, without accessing the disk. See [`engine::Host::waits_for_lock`].
    fn new(disk: &Arc<dyn Disk>, config: &Config, waits_for_lock: bool) -> Opener {
        Opener { disk: disk.clone(), dir: data_dir(disk, config), waits_for_lock, is_move_accepted: false }
    }

    /// Returns whether the member has been started before.
    fn exist(&self) -> bool {
        self.dir.is_initialized()
    }

    /// Determines the members of the cluster, and creates the files. `config` is that of [`discovery::prepare`].
    ///
    /// # Errors
    /// The member cannot start. See also [`join::find`] and [`discovery::complete`].
    async fn first_start(
        &self,
        config: &Arc<Config>,
        dialer: &Dialer,
        listeners: &[BoundListener],
        standby: &Standby,
    ) -> Result<RestoredMember, Error> {
        let joined = join::find(config, dialer).await?;
        if let Some(cluster) = &joined {
            old_peers::refuse(&cluster.members, config, dialer).await?;
            emulation::check_join(&cluster.members, config, dialer).await?;
        }
        // The directories are checked first, so that a member that cannot write them does not register with the
        // discovery service.
        prepare_dirs(&self.disk, config)?;
        first_member::listen(config, dialer, listeners, standby).await?;
        let new = self.create(&*discovery::complete(config, dialer).await?, joined)?;
        emulation::follow_peers(new, config, dialer).await
    }

    /// Like [`Opener::first_start`], with `--auto-bootstrap`. Answers other members on `listeners` while it waits.
    async fn auto_start(
        &self,
        config: &Arc<Config>,
        dialer: &Dialer,
        listeners: &[BoundListener],
        standby: &Standby,
    ) -> Result<RestoredMember, Error> {
        discovery::refuse_auto_bootstrap(config)?;
        // Files that this member may not read must not pass for an empty directory.
        if config.db_path().try_exists().is_err()
            || self.disk.list(&config.wal_path()).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
        {
            prepare_dirs(&self.disk, config)?;
        }
        let wait = Wait {
            config,
            obstacle: Obstacle::NoLog(&upkeep::backup_probe(config)),
            dialer,
            standby,
            peer_listeners: listeners,
            have_files_changed: &|| self.exist(),
        };
        let outcome = wait.run().await?;
        standby.set_awaits_bootstrap(false);
        standby.set_reason(engine::standby::OPENING);
        let (start, remotes) = match outcome {
            Outcome::FirstStart(start, remotes) if !self.exist() => (start, remotes),
            // A volume was mounted, or a backup restored.
            Outcome::FirstStart(..) | Outcome::Restart | Outcome::MoveAccepted => {
                return self.restart(config, dialer).await;
            }
        };
        prepare_dirs(&self.disk, config)?;
        emulation::follow_peers(self.create_as(config, start, remotes)?, config, dialer).await
    }

    /// Restores the member from its files.
    ///
    /// # Errors
    /// The files cannot be used, or the cluster has members that this one would crash.
    async fn restart(&self, config: &Arc<Config>, dialer: &Dialer) -> Result<RestoredMember, Error> {
        if discovery::uses_registry(config) {
            log::warning!(
                "discovery token is ignored since cluster already initialized; valid logs are found",
                "wal-dir" = log::Value::text(config.wal_path().display())
            );
        }
        prepare_dirs(&self.disk, config)?;
        let restored = match self.open(config, dialer).await {
            // The first start was interrupted, so the members must be discovered again.
            Err(Error::DataDir(DataDirError::Unseeded(_))) if discovery::is_enabled(config) => {
                let prepared = discovery::prepare(config).await?;
                self.open(&*discovery::complete(&prepared, dialer).await?, dialer).await
            }
            opened => opened,
        }?;
        let members = restored.store.members();
        if members.cluster_version.is_some_and(|version| version < Version::V3_5) {
            log::info!("asking the other members whether they run etcd 3.4; this may take several seconds");
            old_peers::refuse(members.list.values(), config, dialer).await?;
        }
        Ok(restored)
    }

    /// Creates the files. `joined` is the running cluster that the member joins.
    fn create(&self, config: &Config, joined: Option<Cluster>) -> Result<RestoredMember, Error> {
        let start = plan_first_start(config, joined.as_ref())?;
        self.create_as(config, start, joined.map(|cluster| cluster.members).unwrap_or_default())
    }

    fn create_as(
        &self,
        config: &Config,
        start: FirstStart,
        remotes: Vec<store::Member>,
    ) -> Result<RestoredMember, Error> {
        let env = Env::new(config, self.waits_for_lock);
        let started = self.dir.first_start(&env, start, config.force_new_cluster)?;
        Ok(RestoredMember {
            was_initialized: false,
            remotes,
            ..RestoredMember::new(started, config, env.took.get())
        })
    }

    async fn open(&self, config: &Config, dialer: &Dialer) -> Result<RestoredMember, Error> {
        let (env, initial) = (Env::new(config, self.waits_for_lock), initial_members(config));
        // With `--auto-bootstrap`, only the files tell whether the member has founded or joined.
        let has_joined =
            config.auto_bootstrap && database(&self.disk, config).origin(&config.wal_path()).is_none();
        let is_new = config.initial_cluster_state == ClusterState::New && !has_joined;
        let options = RestartOptions {
            initial_members: is_new.then(|| initial.as_deref().unwrap_or_default()),
            force_new_cluster: config.force_new_cluster,
            repairs: config.auto_repair && !forces(config),
            drops_v2_keys: config.drop_v2_keys,
            names_release: config.emulated_release().is_some(),
        };
        let judged = self.dir.begin_restart(&env, options)?;
        if !self.is_move_accepted {
            let (id, members) = judged.latest_members();
            moved::check(config, id, &members, dialer)?;
        }
        if let Some(store) = judged.switched_store() {
            emulation::check_switch(store, config, dialer).await?;
        }
        match (self.dir.finish_restart(&env, options, judged), initial) {
            // A restart only needs a valid `--initial-cluster` if the first start was interrupted.
            (Err(DataDirError::Unseeded(_)), Err(invalid)) => Err(invalid),
            (started, _) => Ok(RestoredMember::new(started?, config, env.took.get())),
        }
    }
}

/// Returns whether the next start obeys `--force-new-cluster`.
pub fn forces(config: &Config) -> bool {
    config.force_new_cluster && !database(&(Arc::new(disk::OsDisk) as _), config).is_forced()
}

/// Determines how a member without a WAL starts, and its ids. Fails if its flags do not match the cluster.
fn plan_first_start(config: &Config, joined: Option<&Cluster>) -> Result<FirstStart, Error> {
    let Some(cluster) = joined else {
        let (initial, member) = new_cluster(config)?;
        return Ok(FirstStart::Create(Ids { member, cluster: bootstrap::cluster_id(&initial) }, initial));
    };
    let initial = initial_members(config)?;
    own_member(&initial, config)?;
    let member = join::match_members(&initial, cluster, &config.name, &wait_for_dns())?.id;
    Ok(FirstStart::Join(Ids { member, cluster: cluster.id }))
}

/// Creates the directories and checks that they are writable.
fn prepare_dirs(disk: &Arc<dyn Disk>, config: &Config) -> Result<(), Error> {
    let database = database(disk, config);
    let disk = disk.as_ref();
    // The parent of an existing WAL directory need not be writable.
    let wal_path = config.wal_path();
    let wal_dir = if disk.exists(&wal_path) { &wal_path } else { disk::parent(&wal_path) };
    // Other members may probe the same parent at the same time, but their logs have other names.
    let mut probe_name = std::ffi::OsString::from(".touch.");
    probe_name.push(wal_path.file_name().unwrap_or_default());
    let member_dirs = [Path::new(&config.data_dir).to_owned(), config.member_dir(), config.snap_path()];
    member_dirs.iter().for_each(|dir| warn_if_exposed(disk, dir));
    for dir in member_dirs.into_iter().chain([wal_dir.to_owned()]) {
        let access_error = |error| {
            DataDirError::Disk(format!("cannot access data directory {}", dir.display()), with_advice(error))
        };
        let created = match dir == config.snap_path() {
            true => database.create_dir(),
            false => disk::create_dir_synced(disk, &dir, DIR_PERMISSIONS),
        };
        created.map_err(access_error)?;
        let probe = dir.join(&probe_name);
        disk.open(&probe, Open::truncate(0o600)).map_err(access_error)?;
        disk.remove(&probe).map_err(access_error)?;
    }
    Ok(())
}

/// Adds what to do about the usual reasons why a service or a container cannot write to its directory.
fn with_advice(error: io::Error) -> io::Error {
    let advice = match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem => {
            "in a container, mount a volume there; under systemd, add the directory to ReadWritePaths=".into()
        }
        io::ErrorKind::PermissionDenied => {
            format!(
                "give the directory and its files to the user with the id {}",
                rustix::process::geteuid().as_raw()
            )
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{error}; {advice}"))
}

/// Warns if the permissions of an existing directory are not [`DIR_PERMISSIONS`].
fn warn_if_exposed(disk: &dyn Disk, dir: &Path) {
    let Ok(permissions) = disk.permissions(dir) else { return };
    if permissions != DIR_PERMISSIONS {
        let text = format!(
            "directory {dir:?} exist, but the permission is \"{}\". The recommended permission is \"{}\" to prevent \
             possible unprivileged access to the data",
            mode_text('d', permissions),
            mode_text('-', DIR_PERMISSIONS)
        );
        log::warning!("check file permission", "error" = text);
    }
}

/// Returns permission bits in the form of `ls -l`.
fn mode_text(kind: char, permissions: u32) -> String {
    let letter = |(at, letter)| if permissions & (0o400_u32 >> at) == 0 { '-' } else { letter };
    std::iter::once(kind).chain("rwxrwxrwx".chars().enumerate().map(letter)).collect()
}

/// Returns the location and the options of the database.
pub fn database(disk: &Arc<dyn Disk>, config: &Config) -> Database {
    // Go etcd warns of unknown files beside the database, but not in the directory above.
    let outline = backend::OutlineOptions::new(disk::parent(&config.snap_path()).into(), mvcc::summarize);
    let volume_limit_bytes =
        replica::Volumes::read(&**disk, &config.snap_path(), &config.wal_path()).database_limit();
    let quota = Quota { volume_limit_bytes, ..Quota::new(config.quota_backend_bytes) };
    let options = backend::Options {
        unsafe_no_sync: config.unsafe_no_fsync,
        quota_bytes: quota.limit().unwrap_or(u64::MAX),
        lock_in_memory: config.memory_mlock,
        outline: Some(backend::OutlineOptions { unsafe_no_sync: config.unsafe_no_fsync, ..outline }),
        ..backend::Options::default()
    };
    Database::new(disk.clone(), config.snap_path(), options).of_member(&config.name)
}

fn open_read_only(config: &Config) -> Result<backend::Backend, backend::Error> {
    let options = backend::Options { read_only: true, map_min_bytes: 0, ..backend::Options::default() };
    let disk = Arc::new(disk::OsDisk);
    Database::new(disk.clone(), config.snap_path(), options.clone()).check_after_bus_error()?;
    backend::Backend::open(disk, &config.db_path(), options)
}

/// Returns the members of a new cluster, and the id of this member. Fails unless this member is among them with the
/// URLs that it advertises.
pub fn new_cluster(config: &Config) -> Result<(Vec<store::Member>, u64), Error> {
    let initial = initial_members(config)?;
    let own = own_member(&initial, config)?;
    check_advertised(config, own)?;
    let own_id = own.id;
    Ok((initial, own_id))
}

fn own_member<'a>(initial: &'a [store::Member], config: &Config) -> Result<&'a store::Member, Error> {
    bootstrap::find_member(initial, &config.name).map_err(Error::InitialCluster)
}

/// Returns the members of `--initial-cluster` with their ids, sorted by id.
///
/// # Errors
/// A URL is invalid or given twice.
pub fn initial_members(config: &Config) -> Result<Vec<store::Member>, Error> {
    let named = config.initial_members().map_err(Error::InvalidList)?;
    Ok(bootstrap::members(named, &config.initial_cluster_token)?)
}

fn check_advertised(config: &Config, own: &store::Member) -> Result<(), Error> {
    bootstrap::check_advertised(
        own,
        &config.advertise_peer_urls,
        nonblocking::net::lookup_blocking,
        &wait_for_dns(),
    )
    .map_err(Error::InitialCluster)
}

/// Returns an [`bootstrap::Retry`] that waits for host names as long as etcd does. The name of a new pod appears in DNS
/// only some time after its start. Blocks the thread, which has no other work during the start.
fn wait_for_dns() -> impl Fn(&golang::Url, &std::io::Error) -> bool {
    let deadline = Instant::now() + bootstrap::RESOLVE_TIMEOUT;
    move |url, error| {
        let is_repeated = Instant::now() < deadline;
        log::warning!(
            if is_repeated { "failed to resolve URL Host" } else { "failed to resolve URL Host; returning" },
            "url" = url.to_string(),
            "host" = &url.host,
            "retry-interval" = bootstrap::RESOLVE_PAUSE,
            "error" = error.to_string()
        );
        if is_repeated {
            std::thread::sleep(bootstrap::RESOLVE_PAUSE);
        }
        is_repeated
    }
}

#[cfg(test)]
pub(crate) mod tests;
