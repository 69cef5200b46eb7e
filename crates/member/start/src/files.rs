//! Describes the files of a member by its settings, and creates their directories.

use std::io;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, Open};
use logging as log;
use replica::{DataDir, DataDirError, Database};
use settings::Config;
use store::quota::Quota;

use crate::Error;

/// Permissions of directories that the member creates.
const DIR_PERMISSIONS: u32 = 0o700;

/// Describes the files of a member.
pub fn data_dir(disk: &Arc<dyn Disk>, config: &Config) -> DataDir {
    let backup = &config.backup;
    let mut flags = upkeep::members_file::backup_flags(config);
    if !backup.url.is_empty() {
        if !backup.key_file.is_empty() {
            flags.push(format!("--key-file={}", backup.key_file));
        }
        if backup.cloud_metadata {
            flags.push("--cloud-metadata".into());
        }
    }
    DataDir::new(database(disk, config), config.wal_path(), wal::Options::default()).with_backup_flags(flags)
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

pub(crate) fn open_read_only(config: &Config) -> Result<backend::Backend, backend::Error> {
    let options = backend::Options { read_only: true, map_min_bytes: 0, ..backend::Options::default() };
    let disk = Arc::new(disk::OsDisk);
    Database::new(disk.clone(), config.snap_path(), options.clone()).check_after_bus_error()?;
    backend::Backend::open(disk, &config.db_path(), options)
}

/// Returns whether the next start is the first with `--force-new-cluster`.
pub fn forces(config: &Config) -> bool {
    config.force_new_cluster && !database(&(Arc::new(disk::OsDisk) as _), config).is_forced()
}

/// Creates the directories and checks that they are writable.
pub(crate) fn prepare_dirs(disk: &Arc<dyn Disk>, config: &Config) -> Result<(), Error> {
    let database = database(disk, config);
    let disk = disk.as_ref();

    // The parent of an existing WAL directory need not be writable.
    let wal_path = config.wal_path();
    let wal_dir = if disk.exists(&wal_path) { &wal_path } else { disk::parent(&wal_path) };
    // Other members may probe the same parent at the same time, but their logs have other names.
    let mut probe_name = std::ffi::OsString::from(".touch.");
    probe_name.push(wal_path.file_name().unwrap_or_default());

    let member_dirs = [Path::new(&config.data_dir).to_owned(), config.member_dir(), config.snap_path()];
    for dir in &member_dirs {
        warn_if_exposed(disk, dir);
    }

    for dir in member_dirs.into_iter().chain([wal_dir.to_owned()]) {
        let access_error = |error| access_error(&dir, error);
        let created = if dir == config.snap_path() {
            database.create_dir()
        } else {
            disk::create_dir_synced(disk, &dir, DIR_PERMISSIONS)
        };
        created.map_err(access_error)?;

        let probe = dir.join(&probe_name);
        disk.open(&probe, Open::truncate(0o600)).map_err(access_error)?;
        disk.remove(&probe).map_err(access_error)?;
    }
    Ok(())
}

/// Creates only the data directory. It stays empty, so a snapshot can still be restored there.
pub(crate) fn create_data_dir(disk: &dyn Disk, config: &Config) -> Result<(), Error> {
    let dir = Path::new(&config.data_dir);
    Ok(disk::create_dir_synced(disk, dir, DIR_PERMISSIONS).map_err(|error| access_error(dir, error))?)
}

fn access_error(dir: &Path, error: io::Error) -> DataDirError {
    DataDirError::Disk(format!("cannot access data directory {}", dir.display()), with_advice(error))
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
