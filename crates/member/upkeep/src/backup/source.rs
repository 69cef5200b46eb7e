//! The running member as the source of a backup.

use std::sync::Arc;
use std::time::Duration;

use backend::SnapshotSource;
use backup::{Error, Jump, Mark, Position, Source};
use disk::OsDisk;
use engine::Engine;
use engine::copy::StallTimer;
use engine::grpc_status::Status;
use objects::Remote;
use proto::etcdserverpb::AlarmType;
use raft::{Entry, Index, Term};
use rand::TryRng;

use super::state::{self, BackupState};
use super::{Backup, OBJECT_BYTES};

/// Time for which a step waits for the comparison of a complete base.
const COMPARISON_WAIT: Duration = Duration::from_millis(500);
/// Longer than between members, because requests to the store are retried.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

pub struct MemberSource<'a> {
    pub engine: &'a Engine,
    pub backup: &'a Backup,
    pub remote: &'a Remote,
    pub tail: wal::Tail,
    /// Number of the request for a comparison that was made when the copy was pinned.
    pub comparison: u64,
    /// The [`replica::DataStatus::generation`] of the copy.
    pub generation: u64,
    /// A member that has moved may be a copy. A timeline that ends before this index may then be that of its original.
    own_index_min: u64,
}

impl<'a> MemberSource<'a> {
    pub fn new(backup: &'a Backup, remote: &'a Remote) -> MemberSource<'a> {
        let tail = wal::Tail::new(backup.engine.config().wal_path());
        let engine = &*backup.engine;
        let may_be_copy = engine.peers().has_moved() && !engine.config().members_file.is_empty();
        let own_index_min = if may_be_copy { engine.applied().index() } else { 0 };
        MemberSource { engine, own_index_min, backup, remote, tail, comparison: 0, generation: 0 }
    }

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
        let filled = rand::rngs::SysRng.try_fill_bytes(&mut bytes);
        filled
            .map(|()| bytes)
            .map_err(|error| Error::Failed(format!("{error}; permit the system call getrandom")))
    }

    fn is_leader(&self) -> bool {
        self.engine.leadership().is_leader()
    }

    fn is_only_voter(&self) -> bool {
        self.engine.store().members().voters().eq([self.engine.id()])
    }

    fn differs(&self) -> bool {
        let alarms = self.engine.store().alarms().list(AlarmType::Corrupt.into());
        let data_status = self.engine.database().data_status();
        let is_needed = data_status.condition == replica::Condition::Unreadable
            && self.engine.store().members().list.len() == 1;
        alarms.iter().any(|alarm| alarm.member_id == self.engine.id())
            || (forbids_backup(&data_status) && !is_needed)
    }

    fn may_copy(&self) -> bool {
        !self.differs() && !forbids_backup(&self.engine.database().data_status())
    }

    fn mark(&mut self) -> Result<Mark, Error> {
        self.wait(state::mark(self.engine))
    }

    fn marks_after(&self, index: u64) -> Vec<Mark> {
        self.backup.state.marks.lock().after(index)
    }

    fn changed_ms(&self, index: u64) -> Option<u64> {
        self.backup.state.marks.lock().changed_ms(index)
    }

    fn take_jump(&mut self) -> Option<Jump> {
        self.backup.state.marks.lock().take_jump()
    }

    fn peer_positions(&mut self) -> Vec<(String, Position)> {
        let members = self.engine.store().members();
        let others = members.list.values().filter(|other| other.id != self.engine.id());
        let asked = others.filter_map(|other| {
            let position = self.wait(async { Ok(super::peer::position(self.engine.peers(), other).await) });
            Some((other.name.clone(), position.ok()??))
        });
        asked.collect()
    }

    fn linearize(&mut self) -> Result<(), Error> {
        self.wait(async {
            tokio::select! {
                biased;
                result = self.engine.linearize() => result,
                () = self.engine.wait_stopping() => Err(engine::grpc_status::STOPPED),
            }
        })
    }

    fn entries(&mut self, first: u64, last: Mark, bytes_max: usize) -> Result<Vec<Entry>, Error> {
        self.wait(self.engine.wait_synced(last.index))?;
        let entries = self.tail.read(&OsDisk, Index(first), (Index(last.index), Term(last.term)), bytes_max);
        entries.map_err(|error| Error::Failed(format!("{error}; if this recurs, check the disk of the WAL")))
    }

    fn emulation(&self) -> Arc<store::Emulation> {
        self.engine.store().emulation()
    }

    fn may_be_copied_after(&self, index: u64) -> bool {
        index < self.own_index_min
    }

    /// Before the switch to Balsa, an older Go etcd may have executed a txn that a restore would refuse.
    fn is_replayable_after(&mut self, mut index: u64) -> Result<bool, Error> {
        let switch = self.engine.database().last_switch();
        let switch = switch.map_err(|error| Error::Failed(format!("{error}; check the data directory")))?;

        let now = self.mark()?;
        while index < switch.min(now.index) {
            let entries = self.entries(index + 1, now, OBJECT_BYTES)?;
            let Some(last) = entries.last() else { return Ok(false) };
            let mut requests =
                entries.iter().filter(|entry| entry.index.0 <= switch && !entry.changes_members());
            if requests.any(|entry| self.engine.store().may_have_been_contested(&entry.data)) {
                return Ok(false);
            }
            index = last.index.0;
        }
        Ok(true)
    }

    fn pin_copy(&mut self) -> Result<(), Error> {
        self.generation = self.engine.database().data_status().generation;
        let copy = self.wait(self.engine.pin_copy())?;
        *self.backup.state.copy.lock() = Some((copy, StallTimer::start(STALL_TIMEOUT)));
        self.comparison = self.backup.integrity.request_comparison();
        Ok(())
    }

    fn is_copy_compared(&self) -> Option<bool> {
        let mut served = self.backup.integrity.served.subscribe();
        let compared = served.wait_for(|served| *served >= self.comparison);
        let is_compared = self
            .wait(async { Ok(tokio::time::timeout(COMPARISON_WAIT, compared).await.is_ok()) })
            .unwrap_or(false);
        (self.engine.database().data_status().generation == self.generation).then_some(is_compared)
    }

    fn copy(&self) -> Option<Arc<SnapshotSource>> {
        self.backup.state.copy.lock().as_mut().map(|(copy, timer)| {
            // The shipper asks for the copy before each part.
            timer.record(OBJECT_BYTES as u64);
            copy.source().clone()
        })
    }

    fn appoint(&mut self, deputy: backup::Deputy) {
        // Writes may be waiting for the entries that this step has shipped.
        let mut progress = self.backup.state.progress.lock();
        progress.needed_index = deputy.needed_index();
        progress.hold_log(self.engine);
        drop(progress);

        *self.backup.state.deputy.lock() = Some(deputy);
    }

    fn release_copy(&mut self) {
        *self.backup.state.copy.lock() = None;
    }
}

fn forbids_backup(data_status: &replica::DataStatus) -> bool {
    data_status
        .findings()
        .iter()
        .any(|finding| finding.reaction(replica::Purpose::Backup) == replica::Reaction::Stop)
}
