//! The running member as the source of a backup.

use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::SnapshotSource;
use backup::{Error, Jump, Mark, Position, Source};
use disk::OsDisk;
use objects::Remote;
use proto::etcdserverpb::AlarmType;
use raft::{Entry, Index, Term};
use rand::TryRngCore;

use crate::member::{BackupState, Member};
use crate::status::Status;

/// Time for which a complete base delays the log while it waits for a comparison.
const COMPARISON_WAIT: Duration = Duration::from_millis(500);

pub struct MemberSource<'a> {
    pub member: &'a Member,
    pub remote: &'a Remote,
    pub tail: wal::Tail,
    /// Number of the request for a comparison that was made when the copy was pinned.
    pub comparison: u64,
    /// The [`replica::Standing::generation`] of the copy.
    pub generation: u64,
}

impl MemberSource<'_> {
    /// Waits for a request to the member, until the backup is canceled.
    pub fn wait<T>(&self, request: impl Future<Output = Result<T, Status>>) -> Result<T, Error> {
        let failed =
            |status: Status| Error::Failed(format!("{}; check the health of the cluster", status.message));
        self.remote.run(async { request.await.map_err(failed) })
    }
}

impl Source for MemberSource<'_> {
    fn steady_ms(&self) -> u64 {
        BackupState::steady_ms()
    }

    fn now_ms(&self) -> u64 {
        BackupState::now_ms()
    }

    /// A generator in the process would repeat itself on a machine that is restored from a memory snapshot.
    fn random(&mut self) -> Result<[u8; 32], Error> {
        let mut bytes = [0; 32];
        let filled = rand::rngs::OsRng.try_fill_bytes(&mut bytes);
        filled
            .map(|()| bytes)
            .map_err(|error| Error::Failed(format!("{error}; permit the system call getrandom")))
    }

    fn is_leader(&self) -> bool {
        self.member.leadership.is_leader()
    }

    fn differs(&self) -> bool {
        let alarms = self.member.store.alarms().list(AlarmType::Corrupt.into());
        alarms.iter().any(|alarm| alarm.member_id == self.member.id)
            || self.member.integrity.database.standing().is_suspect()
    }

    fn mark(&mut self) -> Result<Mark, Error> {
        self.wait(self.member.backup_mark())
    }

    fn marks_after(&self, index: u64) -> Vec<Mark> {
        self.member.backup.marks.lock().after(index)
    }

    fn changed_ms(&self, index: u64) -> Option<u64> {
        self.member.backup.marks.lock().changed_ms(index)
    }

    fn take_jump(&mut self) -> Option<Jump> {
        self.member.backup.marks.lock().take_jump()
    }

    fn peer_positions(&mut self) -> Vec<(String, Position)> {
        let members = self.member.store.members();
        let others = members.list.values().filter(|other| other.id != self.member.id);
        let asked = others.filter_map(|other| {
            let position =
                self.wait(async { Ok(crate::peer::backup::position(&self.member.peers, other).await) });
            Some((other.name.clone(), position.ok()??))
        });
        asked.collect()
    }

    fn linearize(&mut self) -> Result<(), Error> {
        self.wait(async {
            tokio::select! {
                biased;
                result = self.member.linearize() => result,
                () = self.member.wait_stopping() => Err(crate::status::STOPPED),
            }
        })
    }

    fn entries(&mut self, first: u64, last: Mark, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        let entries = self.tail.read(&OsDisk, Index(first), (Index(last.index), Term(last.term)), bytes_max);
        entries.map_err(|error| Error::Failed(format!("{error}; if this recurs, check the disk of the WAL")))
    }

    fn pin_copy(&mut self) -> Result<(), Error> {
        self.generation = self.member.integrity.database.standing().generation;
        self.wait(self.member.flush())?;
        let copy = self.member.store.backend().read().snapshot_source();
        *self.member.backup.copy.lock() = Some((Arc::new(copy), Instant::now()));
        self.comparison = self.member.integrity.request_comparison();
        Ok(())
    }

    fn is_copy_compared(&self) -> Option<bool> {
        let mut served = self.member.integrity.served.subscribe();
        let compared = served.wait_for(|served| *served >= self.comparison);
        let is_compared = self
            .wait(async { Ok(tokio::time::timeout(COMPARISON_WAIT, compared).await.is_ok()) })
            .unwrap_or(false);
        (self.member.integrity.database.standing().generation == self.generation).then_some(is_compared)
    }

    fn copy(&self) -> Option<Arc<SnapshotSource>> {
        self.member.backup.copy.lock().as_mut().map(|(copy, read)| {
            *read = Instant::now();
            copy.clone()
        })
    }

    fn release_copy(&mut self) {
        *self.member.backup.copy.lock() = None;
    }
}
