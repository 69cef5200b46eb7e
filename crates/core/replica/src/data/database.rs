//! The database file of a member.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use backend::Backend;
use disk::Disk;
use raft::Index;

use crate::Mutation;
use crate::data::status::SharedStatus;
use crate::mutation::InjectedMutation;

/// See [`Database::other_cluster_urls`].
const OTHER_CLUSTER_FILE: &str = "rival-urls";
/// The file beside the directory of the database which says that SIGBUS has ended the member.
pub const BUS_ERROR_MARKER: &str = "bus-error";
/// Permissions of the directory.
const DIR_PERMISSIONS: u32 = 0o700;
/// Permissions of the markers and other files that a member creates.
pub(crate) const FILE_PERMISSIONS: u32 = 0o600;
/// Limit on the bytes that are read from [`OTHER_CLUSTER_FILE`].
const OTHER_CLUSTER_BYTES_MAX: u64 = 64 << 10;

/// Location, options and [`crate::DataStatus`] of the database. Clones share the data status.
#[derive(Clone)]
pub struct Database {
    pub(crate) disk: Arc<dyn Disk>,
    /// Directory of the database and the `.snap` files.
    pub(crate) dir: PathBuf,
    pub(crate) options: backend::Options,
    member_name: Arc<str>,
    pub(crate) data_status: Arc<SharedStatus>,
    pub(crate) mutation: InjectedMutation,
}

impl Database {
    /// Describes the database in `dir`. Does not access the disk.
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, options: backend::Options) -> Database {
        Database {
            disk,
            dir,
            options,
            member_name: "NAME".into(),
            data_status: Arc::default(),
            mutation: InjectedMutation::default(),
        }
    }

    /// Sets the name of the member for the commands in advice.
    #[must_use]
    pub fn of_member(self, name: &str) -> Database {
        Database { member_name: name.into(), ..self }
    }

    /// Returns the name from [`Database::of_member`], or a placeholder.
    pub fn member_name(&self) -> &str {
        &self.member_name
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns the path of the file.
    pub fn path(&self) -> PathBuf {
        self.dir.join("db")
    }

    /// Returns the peer URLs of the cluster to which this member has last yielded. They forbid nothing, and only let the
    /// next start ask before it serves.
    pub fn other_cluster_urls(&self) -> io::Result<Vec<String>> {
        let file = self.disk.open(&self.dir.with_file_name(OTHER_CLUSTER_FILE), disk::Open::read())?;
        let bytes = disk::read_what_is_left(&*file, 0, file.len()?.min(OTHER_CLUSTER_BYTES_MAX) as usize);
        Ok(String::from_utf8_lossy(&bytes).lines().map(String::from).collect())
    }

    /// Sets the [`Database::other_cluster_urls`].
    pub fn set_other_cluster_urls(&self, urls: &[String]) -> io::Result<()> {
        let path = self.dir.with_file_name(OTHER_CLUSTER_FILE);
        if urls.is_empty() {
            return self.disk.remove(&path);
        }
        self.disk.open(&path, disk::Open::truncate(FILE_PERMISSIONS))?.write_at(urls.join("\n").as_bytes(), 0)
    }

    /// Creates the directory.
    pub fn create_dir(&self) -> io::Result<()> {
        if self.mutation.is(Mutation::DirectoriesUnsynced) {
            return self.disk.create_dir_all(&self.dir, DIR_PERMISSIONS);
        }
        disk::create_dir_synced(self.disk.as_ref(), &self.dir, DIR_PERMISSIONS)
    }

    /// After SIGBUS, reads the whole file, so that a bad sector is an error and does not end the process again. Removes
    /// the marker if all sectors are readable, because the signal also has other causes.
    pub fn check_after_bus_error(&self) -> Result<(), backend::Error> {
        let marker = self.dir.with_file_name(BUS_ERROR_MARKER);
        if self.disk.exists(&marker) {
            backend::check_sectors(&*self.disk, &self.path())?;
            if !self.options.read_only {
                // If the marker stays, the next start only takes longer.
                let _ = self.disk.remove(&marker);
            }
        }
        Ok(())
    }

    /// Opens or creates the file. If it is known to be damaged, all its pages are checked.
    pub fn open(&self) -> Result<Backend, backend::Error> {
        self.check_after_bus_error()?;
        if self.data_status().lacks_records {
            // The member starts again within its process. The change holds even if it cannot be saved.
            let _ = self.mark_damaged();
        }
        if self.is_marked() {
            let is_unreadable =
                self.stored_findings().is_ok_and(|found| found.contains(&crate::Finding::Unreadable));
            match self.open_at(&self.path()).and_then(check_leaves) {
                // The outline has the keys of a damaged leaf, so the member can serve the others as it did before.
                Err(backend::Error::Damaged { .. }) if is_unreadable => {}
                opened => return opened,
            }
        }
        Backend::open(self.disk.clone(), &self.path(), self.options.clone())
    }

    /// Opens a file with the options of the database, but without its outline.
    pub(crate) fn open_at(&self, path: &Path) -> Result<Backend, backend::Error> {
        Backend::open(self.disk.clone(), path, backend::Options { outline: None, ..self.options.clone() })
    }

    /// Returns false if the file is missing or empty, so that opening it would create a database.
    pub(crate) fn has_content(&self, path: &Path) -> bool {
        let len = || self.disk.open(path, disk::Open::read())?.len();
        self.disk.exists(path) && !len().is_ok_and(|len| len == 0)
    }

    /// Returns the path of the database received with the snapshot at `index`.
    pub(crate) fn received_path(&self, index: Index) -> PathBuf {
        self.dir.join(wal::snap::received_db_name(index))
    }

    /// Replaces the database with the one received with the snapshot at `index`. Afterwards, the previous [`Backend`]
    /// must not be used for writing. Open a new one with [`Database::open`].
    pub(crate) fn adopt_received(&self, index: Index) -> io::Result<()> {
        self.replace_with_copy(|| {
            self.disk.rename(&self.received_path(index), &self.path())?;
            self.disk.sync_dir(&self.dir)
        })
    }
}

/// Fails if the keys of a leaf are unreadable, which opening a file does not notice. Damaged values pass.
fn check_leaves(backend: Backend) -> Result<Backend, backend::Error> {
    backend.read().scan(backend::Bucket::Key, &[], None, |scanned| scanned.map(drop))?;
    Ok(backend)
}
