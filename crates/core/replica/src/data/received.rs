//! Saves the database that a leader sends with a snapshot, and passes the snapshot to the node.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, File, Open};
use raft::{Index, MemberId, Message};

use crate::Mutation;
use crate::data::admission::Record;
use crate::data::database::FILE_PERMISSIONS;
use crate::mutation::InjectedMutation;

/// Disk space that even a small database must leave free, for the entries that follow it.
const RESERVE_BYTES_MIN: u64 = 4 << 20;

/// The beginning of the error for a received database that a start would refuse.
pub const UNUSABLE_DATABASE: &str = "the database of the leader is unusable";

/// Why a member does not save the database of a snapshot. Report a failure to the sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotError {
    /// The configuration of the snapshot does not contain this member.
    NotInConfiguration,
    /// The member has applied the entries of the snapshot. Step the node with the message, so that it sends its commit
    /// index to the leader.
    Outdated,
    /// The snapshot is missing, or has an impossible index or term.
    Invalid,
}

/// Checks the snapshot in `message` before its database is received. `applied` is the applied index of `member`.
pub fn check_snapshot(message: &Message, member: MemberId, applied: Index) -> Result<(), SnapshotError> {
    let snapshot = message.snapshot.as_ref().ok_or(SnapshotError::Invalid)?;
    if !snapshot.conf_state.contains(member) {
        Err(SnapshotError::NotInConfiguration)
    } else if snapshot.index <= applied {
        Err(SnapshotError::Outdated)
    } else if snapshot.index > Index::MAX || snapshot.term > message.term {
        Err(SnapshotError::Invalid)
    } else {
        Ok(())
    }
}

/// A database that is being received with a snapshot. The file is removed on drop unless the node may use it.
pub struct ReceivedDatabase {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    index: Index,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
    len: u64,
    /// Whether the node may use the file: it is published, and the node has not rejected its snapshot.
    is_needed: bool,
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
        let file = disk.open(&path, Open::create_new(FILE_PERMISSIONS))?;
        let received = ReceivedDatabase {
            disk,
            dir,
            index,
            path,
            file,
            len: 0,
            is_needed: false,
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

    /// Returns a sync of the parts so far, which another thread can run during further writes. If it fails, the database
    /// must be dropped, because a later sync may not report the error again.
    pub fn partial_sync(&self) -> impl FnOnce() -> io::Result<()> + Send + use<> {
        let file = self.file.clone();
        move || file.sync()
    }

    /// Checks that `bytes` more leave a reserve that suits the size of the database.
    fn check_space(&self, bytes: u64) -> io::Result<()> {
        let size_bytes = self.len.saturating_add(bytes);
        // A database at the limit of a small volume must fit into an empty one.
        let reserve_bytes =
            (disk::with_reserve(size_bytes) - size_bytes).min(self.disk.volume(&self.dir).bytes / 8);
        let needed_bytes = size_bytes.saturating_add(reserve_bytes.max(RESERVE_BYTES_MIN));
        let missing_bytes = (needed_bytes - self.len).saturating_sub(self.disk.free_bytes(&self.dir)?);
        if missing_bytes == 0 {
            return Ok(());
        }
        let text = format!("no space left on device; free at least {} MiB", missing_bytes.div_ceil(1 << 20));
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Syncs the complete database. `message` contains its snapshot.
    pub fn sync(self, message: Message) -> io::Result<Installation> {
        if !self.mutation.is(Mutation::ReceivedDatabaseUnsynced) {
            self.file.sync()?;
        }
        Ok(Installation { database: self, message: Some(message) })
    }

    fn inspect(&self) -> Result<store::Inspection, store::Error> {
        let options = backend::Options { read_only: true, map_min_bytes: 0, ..backend::Options::default() };
        store::Store::inspect(backend::Backend::open(self.disk.clone(), &self.path, options)?)
    }

    /// Validates the database and renames it to its final name ([`wal::snap::received_db_name`]). Replaces the file of
    /// an earlier transfer.
    fn publish(&mut self, snapshot: &raft::Snapshot) -> io::Result<()> {
        let admitted = self
            .inspect()
            .map_err(|error| error.to_string())
            .and_then(|found| Record::of(snapshot).admit(&found));
        admitted.map_err(|reason| io::Error::other(format!("{UNUSABLE_DATABASE}: {reason}")))?;
        let name = self.dir.join(wal::snap::received_db_name(self.index));

        let exists = self.disk.exists(&name);
        self.disk.rename(&self.path, &name)?;
        self.path = name;
        self.has_replaced = exists;
        self.disk.sync_dir(&self.dir)?;
        self.is_needed = true;
        Ok(())
    }
}

impl Drop for ReceivedDatabase {
    fn drop(&mut self) {
        if !self.is_needed && !self.has_replaced {
            // If this fails, the file is left behind. The next start removes temporary files.
            let _ = self.disk.remove(&self.path);
        }
    }
}

/// A received snapshot whose database is synced. Its steps publish the database, pass the snapshot to the node, and
/// remove the database if the node has rejected the snapshot.
///
/// A member must complete one installation before the first step of the next, because both may use the same file name.
pub struct Installation {
    database: ReceivedDatabase,
    /// `None` once the message was returned for the node.
    message: Option<Message>,
}

/// Result of [`Installation::step`].
#[expect(clippy::large_enum_variant, reason = "snapshots are rare")]
pub enum InstallOutput {
    /// The database has its final name. Step the node with the message, then continue the installation.
    Published(Message, Installation),
    /// The node has committed the entries of the snapshot or has stopped, so the database was removed. Continue as for
    /// [`SnapshotError::Outdated`].
    Outdated(Message),
    /// The node has accepted or rejected the snapshot. Report success to the sender in both cases.
    Finished,
}

impl Installation {
    /// Returns the size of the database in bytes.
    pub fn size(&self) -> u64 {
        self.database.len
    }

    /// Executes the next step, which may block. `committed` is the commit index of the node after it has processed the
    /// message of the previous step, or `None` if the node has stopped. After an error, report a failure to the sender.
    pub fn step(self, committed: Option<Index>) -> io::Result<InstallOutput> {
        let Installation { mut database, message } = self;
        // A node that has stopped needs no new snapshot, but it may have accepted the one that it was given.
        let is_covered = committed.is_none_or(|committed| committed >= database.index);
        match message {
            Some(message) if is_covered => Ok(InstallOutput::Outdated(message)),
            Some(message) => {
                // The node may record the snapshot in the WAL as soon as it has the message.
                database.publish(message.snapshot.as_deref().ok_or(io::ErrorKind::InvalidInput)?)?;
                Ok(InstallOutput::Published(message, Installation { database, message: None }))
            }
            None => {
                database.is_needed = is_covered && !database.mutation.is(Mutation::InstalledDatabaseRemoved);
                Ok(InstallOutput::Finished)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use disk::MemDisk;
    use raft::{ConfState, Snapshot, Term};

    use super::*;
    use crate::Database;

    const INDEX: Index = Index(7);

    struct Receiver {
        disk: Arc<dyn Disk>,
        database: Vec<u8>,
    }

    impl Receiver {
        fn new() -> Receiver {
            let disk: Arc<dyn Disk> = Arc::new(MemDisk::new(0));
            let options =
                backend::Options { growth_bytes: 32 << 10, map_min_bytes: 256 << 10, ..Default::default() };
            let own = Database::new(disk.clone(), "/snap".into(), options);
            own.create_dir().unwrap();
            let mut backend = own.open().unwrap();
            let index = INDEX.0.to_be_bytes().to_vec();
            backend.put(backend::Bucket::Meta, backend::schema::meta::CONSISTENT_INDEX.into(), index.into());
            backend.commit().unwrap();
            let source = backend.read().snapshot_source();
            let mut database = vec![0; source.len() as usize];
            source.read_at(&mut database, 0).unwrap();
            Receiver { disk, database }
        }

        /// Receives a snapshot at [`INDEX`] while the node has the commit index `before`, and later `after`. Returns
        /// whether the database of the snapshot exists in the end.
        fn receive(&self, before: Option<Index>, after: Option<Index>) -> bool {
            let mut received =
                ReceivedDatabase::create(self.disk.clone(), "/snap".into(), INDEX, 1, 0).unwrap();
            received.write(&self.database).unwrap();
            let snapshot = Some(Box::new(Snapshot { index: INDEX, ..Snapshot::default() }));
            let first =
                received.sync(Message { snapshot, ..Message::default() }).unwrap().step(before).unwrap();
            if let InstallOutput::Published(_, installation) = first {
                assert!(matches!(installation.step(after), Ok(InstallOutput::Finished)));
            }
            let names = self.disk.list("/snap".as_ref()).unwrap();
            assert!(!names.iter().any(|name| name.starts_with("tmp")), "{names:?}");
            names.contains(&wal::snap::received_db_name(INDEX))
        }
    }

    #[test]
    fn snapshot_must_contain_the_member_and_be_newer_than_its_state() {
        let check = |index, term, member| {
            let conf_state = ConfState { voters: vec![MemberId(1)], ..ConfState::default() };
            let snapshot = Snapshot { index, term: Term(term), conf_state, ..Snapshot::default() };
            let message = Message { term: Term(2), snapshot: Some(Box::new(snapshot)), ..Message::default() };
            check_snapshot(&message, MemberId(member), Index(6))
        };
        assert_eq!(check(Index(7), 2, 1), Ok(()));
        assert_eq!(check(Index(7), 2, 2), Err(SnapshotError::NotInConfiguration));
        assert_eq!(check(Index(6), 2, 1), Err(SnapshotError::Outdated));
        assert_eq!(check(Index(7), 3, 1), Err(SnapshotError::Invalid));
        assert_eq!(check(Index(u64::MAX), 2, 1), Err(SnapshotError::Invalid));
    }

    #[test]
    fn database_is_kept_only_if_the_node_may_have_accepted_the_snapshot() {
        let behind = Some(Index(6));
        assert!(!Receiver::new().receive(Some(INDEX), Some(INDEX)), "outdated");
        assert!(!Receiver::new().receive(None, None), "stopped before");
        assert!(!Receiver::new().receive(behind, behind), "rejected");
        assert!(Receiver::new().receive(behind, Some(INDEX)), "accepted");
        assert!(Receiver::new().receive(behind, None), "stopped afterwards");
    }

    #[test]
    fn rejected_transfer_keeps_the_file_of_an_earlier_one() {
        let (receiver, behind) = (Receiver::new(), Some(Index(6)));
        assert!(receiver.receive(behind, Some(INDEX)));
        assert!(receiver.receive(behind, behind));
    }

    #[test]
    fn reserve_grows_with_the_size_of_the_database() {
        for (size_mib, free_mib, fits) in [(0, 3, false), (1, 6, true), (100, 131, false), (100, 133, true)] {
            let disk = MemDisk::new(0);
            disk.create_dir_all("/snap".as_ref(), 0o700).unwrap();
            disk.leave_free(free_mib << 20);
            let received = ReceivedDatabase::create(Arc::new(disk), "/snap".into(), INDEX, 1, size_mib << 20);
            assert_eq!(received.is_ok(), fits, "{size_mib} of {free_mib} MiB");
        }
    }

    #[test]
    fn snapshot_may_have_the_highest_index_but_none_above_it() {
        let check = |index| {
            let conf_state = ConfState { voters: vec![MemberId(1)], ..ConfState::default() };
            let snapshot = Snapshot { index, conf_state, ..Snapshot::default() };
            let message = Message { snapshot: Some(Box::new(snapshot)), ..Message::default() };
            check_snapshot(&message, MemberId(1), INDEX)
        };
        assert_eq!(check(Index::MAX), Ok(()));
        assert_eq!(check(Index::MAX.next()), Err(SnapshotError::Invalid));
    }
}
