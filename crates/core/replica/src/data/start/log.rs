//! Creates or reads the WAL when a member starts, and derives the initial state of Raft.

use std::path::PathBuf;
use std::sync::Arc;

use disk::Disk;
use raft::{Entry, HardState, Index, MemberId, RestoredState, Term};
use store::Store;
use wal::{SnapshotRecord, Wal, codec};

use super::{DataDirError, Ids, StartedMember};
use crate::mutation::InjectedMutation;
use crate::{Mutation, conf_state};

/// Location and options of a member's WAL.
pub(super) struct LogFiles {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub options: wal::Options,
    pub mutation: InjectedMutation,
}

/// Whether reading a WAL also locks it against other processes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Locking {
    Locked,
    Unlocked,
}

/// A WAL that is still unchanged, with its content.
pub(super) type ReadLog = Log<wal::Unopened>;

/// A WAL with the content that was read from it.
pub(super) struct Log<W = Wal> {
    pub wal: W,
    /// Records of the recent valid snapshots, oldest first.
    pub snapshots: Vec<SnapshotRecord>,
    /// The last hard state.
    pub hard_state: HardState,
    /// Entries after the newest snapshot.
    pub entries: Vec<Entry>,
    mutation: InjectedMutation,
}

impl LogFiles {
    /// Reads the ids from the metadata of the WAL.
    pub fn ids(&self) -> Result<Ids, DataDirError> {
        let metadata = wal::metadata(self.disk.as_ref(), &self.dir)?;
        let (MemberId(member), cluster) = codec::decode_metadata(&metadata).map_err(|error| {
            DataDirError::DamagedLog(format!("failed to decode the metadata of the log: {error}").into())
        })?;
        if member == 0 {
            return Err(DataDirError::DamagedLog("the metadata of the log has no member id".into()));
        }
        Ok(Ids { member, cluster })
    }

    /// Creates an empty WAL.
    pub fn create(&self, ids: Ids) -> Result<Log, wal::Error> {
        let metadata = codec::encode_metadata(MemberId(ids.member), ids.cluster);
        let wal = Wal::create(self.disk.clone(), &self.dir, &metadata, self.options)?;
        Ok(Log {
            wal,
            snapshots: Vec::new(),
            hard_state: HardState::default(),
            entries: Vec::new(),
            mutation: self.mutation,
        })
    }

    /// Reads the records after the newest valid snapshot. See [`wal::Unopened::read`].
    pub fn read(&self, locking: Locking) -> Result<ReadLog, wal::Error> {
        let snapshots = wal::recent_snapshot_records(self.disk.as_ref(), &self.dir)?;
        let newest = snapshots.last().cloned().unwrap_or_default();
        let locks = locking == Locking::Locked;
        let (wal, replay) = wal::Unopened::read(self.disk.clone(), &self.dir, &newest, locks)?;
        let mut entries = replay.entries;
        if self.mutation.is(Mutation::LastEntrySkipped) {
            entries.pop();
        }
        Ok(Log { wal, snapshots, hard_state: replay.hard_state, entries, mutation: self.mutation })
    }

    /// Prepares the WAL for appending.
    pub fn open(
        &self,
        Log { wal, snapshots, hard_state, entries, mutation }: ReadLog,
    ) -> Result<Log, wal::Error> {
        Ok(Log { wal: wal.open(self.options)?, snapshots, hard_state, entries, mutation })
    }
}

impl<W> Log<W> {
    /// Returns the index of the last entry.
    pub fn last_index(&self) -> Index {
        self.entries.last().map_or(self.snapshot().0, |entry| entry.index)
    }

    /// Raises the commit index to what the files prove. A change of that index alone is not synced.
    pub fn raise_commit(&mut self, applied: Index) {
        self.hard_state.commit = self.hard_state.commit.max(self.snapshot().0).max(applied);
    }

    /// Returns the index and term of the newest snapshot. The database must contain it.
    pub fn snapshot(&self) -> (Index, Term) {
        self.snapshots.last().map(|record| (record.index, record.term)).unwrap_or_default()
    }

    /// Returns whether the WAL has neither a hard state nor a snapshot. Either the first start has not completed
    /// [`Log::seed`], or the member has joined an existing cluster and has not received a message from its leader.
    pub fn is_unseeded(&self) -> bool {
        self.hard_state == HardState::default() && self.snapshot().0 == Index(0)
    }
}

impl Log {
    /// Writes the first entries of a new cluster, which add its members. They are the same on all members, so they are
    /// committed from the start.
    pub fn seed(&mut self, members: &[store::Member]) -> Result<(), wal::Error> {
        (self.hard_state, self.entries) = crate::bootstrap::seed(&mut self.wal, members, MemberId::NONE)?;
        Ok(())
    }

    /// Derives the initial state of Raft.
    pub fn into_started(self, ids: Ids, store: Store) -> StartedMember {
        let (snapshot_index, snapshot_term) = self.snapshot();
        let consistent = Index(store.consistent_index());
        let twice = self.mutation.is(Mutation::ConfChangeTwice);
        let restored = RestoredState {
            hard_state: self.hard_state,
            conf_state: conf_state(&store),
            snapshot_index,
            snapshot_term,
            entries: self.entries,
            applied: if twice { snapshot_index } else { snapshot_index.max(consistent) },
        };
        StartedMember { ids, wal: self.wal, store, restored }
    }
}
