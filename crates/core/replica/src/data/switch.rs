//! The markers that a switch from Go etcd leaves in a data directory.

use std::io;

use raft::Index;
use store::Store;

use super::database::FILE_PERMISSIONS;
use super::markers::{COPY, numbers};
use crate::Database;

/// Followed by the index of the last entry that Go etcd may have applied.
const SWITCHED: &str = "data.switched.";
/// Release 0.1.3 has stopped before a txn that an older Go etcd executes. Followed by its index.
const CONTESTED: &str = "data.contested.";
/// Release 0.1.3 has refused such a txn before it knew the release of a peer.
const REFUSED: &str = "data.refused.";

impl Database {
    /// Records a switch from Go etcd. Call it before the first commit, which hides who has written the database.
    pub(super) fn note_switch(&self, store: &Store, last: Index) -> io::Result<()> {
        let has_used_auth = store.reader().auth().revision > 1;
        let path = self.dir.with_file_name(format!("{SWITCHED}{:x}", last.0));
        if has_used_auth && !store.backend().had_fingerprints() && !self.disk.exists(&path) {
            self.disk.open(&path, disk::Open::create(FILE_PERMISSIONS))?;
            self.disk.sync_dir(disk::parent(&path))?;
        }
        Ok(())
    }

    /// Returns the index up to which Go etcd may have executed txns with other checks on these files, or 0.
    pub fn last_switch(&self) -> io::Result<u64> {
        Ok(self.last_index_of(SWITCHED)?.unwrap_or(0))
    }

    /// Returns the last entry before which release 0.1.3 has stopped.
    pub fn last_contested(&self) -> io::Result<Option<u64>> {
        self.last_index_of(CONTESTED)
    }

    /// Returns whether release 0.1.3 has refused a txn that a peer may have executed.
    pub(super) fn has_refused_marker(&self) -> io::Result<bool> {
        Ok(self.disk.list(disk::parent(&self.dir))?.iter().any(|name| name.starts_with(REFUSED)))
    }

    /// Returns whether Balsa has received the database from a peer.
    pub(super) fn has_copy_marker(&self) -> bool {
        self.disk.exists(&self.dir.with_file_name(COPY))
    }

    fn last_index_of(&self, marker: &str) -> io::Result<Option<u64>> {
        let names = self.disk.list(disk::parent(&self.dir))?;
        Ok(numbers(&names, marker).map(|[index]| index).max())
    }
}
