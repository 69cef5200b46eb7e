//! Saves the database that a leader sends with a snapshot.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, File, Open};
use raft::Index;

use crate::Mutation;
use crate::mutation::InjectedMutation;

/// Disk space that received databases must leave free for the next WAL segment.
const DISK_RESERVE_BYTES: u64 = 64 << 20;

/// A database that is being received with a snapshot. The file is removed on drop unless it was published.
///
/// Write and sync the file, publish it, and only then step the node with the message that contains the snapshot. From
/// that moment the file is needed, because the node may record the snapshot in the WAL at any time.
pub struct ReceivedDatabase {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    index: Index,
    path: PathBuf,
    file: Arc<dyn File>,
    len: u64,
    is_published: bool,
    /// Whether the file has replaced that of an earlier transfer, to which the WAL may refer. It is then never removed.
    has_replaced: bool,
    mutation: InjectedMutation,
}

impl ReceivedDatabase {
    /// Creates a file in `dir` for the database of the snapshot at `index`. `number` distinguishes the files of
    /// simultaneous transfers. `announced` is the expected length in bytes.
    pub fn create(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        index: Index,
        number: u64,
        announced: u64,
    ) -> io::Result<ReceivedDatabase> {
        // The next start removes files with this prefix.
        let path = dir.join(format!("tmp{number:016x}"));
        let file = disk.open(&path, Open::create_new(0o600))?;
        let received = ReceivedDatabase {
            disk,
            dir,
            index,
            path,
            file,
            len: 0,
            is_published: false,
            has_replaced: false,
            mutation: InjectedMutation::default(),
        };
        received.check_space(announced)?;
        Ok(received)
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Appends a part of the database.
    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        // Checked again for each chunk: etcd does not announce the length, and other writes use disk space in the
        // meantime.
        self.check_space(chunk.len() as u64)?;
        self.file.write_at(chunk, self.len)?;
        self.len += chunk.len() as u64;
        Ok(())
    }

    fn check_space(&self, bytes: u64) -> io::Result<()> {
        if self.disk.free_bytes(&self.dir)? >= DISK_RESERVE_BYTES.saturating_add(bytes) {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::StorageFull, "no space left on device"))
    }

    /// Syncs the complete database.
    pub fn sync(&self) -> io::Result<()> {
        if self.mutation.is(Mutation::ReceivedDatabaseUnsynced) { Ok(()) } else { self.file.sync() }
    }

    /// Validates the database and renames it to its final name ([`wal::snap::received_db_name`]). Replaces the file of
    /// an earlier transfer.
    pub fn publish(&mut self) -> io::Result<()> {
        // The received file will replace the database of this member, so it must be valid.
        backend::ReadTx::open(self.disk.as_ref(), &self.path).map_err(io::Error::other)?;
        let name = self.dir.join(wal::snap::received_db_name(self.index));
        let exists = self.disk.exists(&name);
        self.disk.rename(&self.path, &name)?;
        (self.path, self.has_replaced) = (name, exists);
        self.disk.sync_dir(&self.dir)?;
        self.is_published = true;
        Ok(())
    }

    /// Returns whether the commit index of the node includes the snapshot. If this is true before the node receives the
    /// message, the snapshot is outdated. If it is false afterwards, the node has rejected the snapshot, and the file
    /// can be removed.
    pub fn is_covered_by(&self, committed: Index) -> bool {
        committed >= self.index
    }

    /// Removes the file even if it was published, unless it has replaced that of an earlier transfer.
    pub fn remove(mut self) {
        self.is_published = false;
    }

    /// Returns the size in bytes.
    pub fn size(&self) -> u64 {
        self.len
    }
}

impl Drop for ReceivedDatabase {
    fn drop(&mut self) {
        if !self.is_published && !self.has_replaced {
            // If this fails, the file is left behind. The next start removes temporary files.
            let _ = self.disk.remove(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use disk::MemDisk;

    use super::*;
    use crate::Database;

    #[test]
    fn rejected_transfer_keeps_the_file_of_an_earlier_one() {
        let (disk, dir): (Arc<dyn Disk>, PathBuf) = (Arc::new(MemDisk::new(0)), "/snap".into());
        let options =
            backend::Options { growth_bytes: 32 << 10, map_min_bytes: 256 << 10, ..Default::default() };
        let database = Database::new(disk.clone(), dir.clone(), options);
        database.create_dir().unwrap();
        let source = database.open().unwrap().reader().read().snapshot_source();
        let mut bytes = vec![0; source.len() as usize];
        source.read_at(&mut bytes, 0).unwrap();
        let publish = || {
            let mut received = ReceivedDatabase::create(disk.clone(), dir.clone(), Index(7), 1, 0).unwrap();
            received.write(&bytes).unwrap();
            received.publish().unwrap();
            received
        };
        let path = dir.join(wal::snap::received_db_name(Index(7)));
        publish().remove();
        assert!(!disk.exists(&path));
        drop(publish());
        publish().remove();
        assert!(disk.exists(&path));
    }
}
