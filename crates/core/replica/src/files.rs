//! Writes `.snap` files, purges old ones and old WAL segments, and reads old entries for followers.
//!
//! This is separate from writing the WAL, because it can take long: some file systems free large files slowly.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, SEGMENT_BYTES_MAX, Volume};
use node::{Input, LogHold};
use raft::{Entry, Index, LogRead, MemberId, Snapshot, Term};
use wal::{SnapshotRecord, Tail, Wal};

use crate::Mutation;
use crate::backup_wait::BackupWait;
use crate::mutation::InjectedMutation;

/// Size of the segments that [`FileJob::Hold`] adds at most to the number to keep.
const HELD_BYTES_MAX: u64 = 64 * SEGMENT_BYTES_MAX;
/// The default of `--max-wals`. An operator who has raised it gets that many segments, whatever room they leave.
const SEGMENTS_DEFAULT: usize = 5;
/// With less free space, no segment is held on a large volume.
const HOLD_FREE_BYTES_MIN: u64 = 1 << 30;

/// Work for [`SnapshotFiles`].
#[derive(Debug)]
pub enum FileJob {
    /// Write the `.snap` file of a snapshot of this member. The database must contain all data that the snapshot
    /// covers.
    Save(Snapshot),
    /// The WAL can be replayed from the snapshot at this index: remove older segments beyond the number to keep.
    Release(Index),
    /// Remove old `.snap` files and WAL segments beyond the numbers to keep.
    Purge,
    /// Keep the entries from this index on, for the backup, as far as there is room. Replaces the previous hold. Index 0
    /// means that the end of the backup is unknown.
    Hold(Option<Index>),
    /// Keep entries for followers, as far as there is room, and purge the rest. Replaces their previous hold.
    HoldForFollowers(LogHold),
    /// Read entries for a follower.
    Read(LogRead),
    /// The member stops: save the queued snapshots, but skip all purges, because they can take long.
    Stop,
}

/// A step of [`SnapshotFiles`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileStep {
    /// Encodes a snapshot.
    EncodeSnapshot,
    /// Writes the `.snap` file of the encoded snapshot.
    SaveSnapshot,
    /// Removes received databases that are older than the saved snapshot.
    RemoveReceived,
    /// Reads entries for a follower.
    ReadLog,
    /// Removes one WAL segment, or lets writes wait for the backup instead.
    PurgeLog,
    /// Removes old `.snap` files.
    PurgeSnapshots,
}

impl FileStep {
    /// Returns whether the step may have to wait for the disk.
    pub fn may_block(self) -> bool {
        self != FileStep::EncodeSnapshot
    }

    /// Returns whether the member must end after this error of the step. Without a purge or a snapshot, it only keeps
    /// more of its log.
    pub fn is_fatal(self, error: &wal::Error) -> bool {
        self == FileStep::SaveSnapshot && !error.is_disk_full()
    }
}

/// Number of old files to keep; 0 keeps all.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// WAL segments of the full size. A small volume keeps as many bytes in shorter ones, as far as it has room.
    pub segments: usize,
    /// `.snap` files.
    pub snapshots: usize,
}

/// Result of a step.
#[derive(Default, Debug)]
pub struct FileOutput {
    /// Snapshot record to pass on as [`crate::LogJob::RecordSnapshot`].
    pub record: Option<SnapshotRecord>,
    /// Names of the removed files.
    pub removed: Vec<String>,
    /// Entries to pass to the node.
    pub read: Option<ReadEntries>,
}

/// Result of [`FileJob::Read`].
#[derive(Debug)]
pub struct ReadEntries {
    /// The request.
    pub read: LogRead,
    /// Empty if the entries were purged.
    pub entries: Result<Vec<Entry>, wal::Error>,
    /// Whether this is the first read for the follower during the current hold.
    pub is_first: bool,
}

impl From<ReadEntries> for Input {
    fn from(result: ReadEntries) -> Input {
        Input::LogRead { read: result.read, entries: result.entries.unwrap_or_default() }
    }
}

/// A snapshot encoded for its `.snap` file.
pub(crate) struct EncodedSnapshot {
    snapshot: Snapshot,
    bytes: Vec<u8>,
}

impl EncodedSnapshot {
    pub fn new(snapshot: Snapshot) -> EncodedSnapshot {
        EncodedSnapshot { bytes: wal::snap::encode(&snapshot), snapshot }
    }

    /// Writes and syncs the file. Returns the record to write to the WAL.
    pub fn save(&self, disk: &dyn Disk, dir: &Path) -> Result<SnapshotRecord, wal::Error> {
        wal::snap::write(disk, dir, &self.snapshot, &self.bytes)?;
        Ok(SnapshotRecord::from_snapshot(&self.snapshot))
    }
}

/// Writes `.snap` files, and purges old ones and old WAL segments.
pub struct SnapshotFiles {
    disk: Arc<dyn Disk>,
    wal_dir: PathBuf,
    snap_dir: PathBuf,
    keep: Retention,
    /// Index of the latest snapshot from which the WAL can be replayed.
    needed: Index,
    held: Option<Index>,
    backup_wait: BackupWait,
    /// Only a leader can stop the growth of its log.
    is_leader: bool,
    /// The store, whose future tombstones the old segments must leave room for.
    pub store: Option<store::StoreReader>,
    followers: LogHold,
    reads: VecDeque<LogRead>,
    /// Each follower has its own position in the WAL.
    tails: BTreeMap<MemberId, Tail>,
    /// Reads take turns with purges, so that neither waits for long.
    was_reading: bool,
    snapshots: VecDeque<Snapshot>,
    encoded: Option<EncodedSnapshot>,
    /// Index of the last saved snapshot, until older received databases are removed.
    remove_received_below: Option<Index>,
    purges_log: bool,
    /// Whether the volume had no room for all segments that should be kept. Is assumed after each release, until a purge has
    /// measured the room.
    is_short_of_room: bool,
    purges_snapshots: bool,
    is_stopping: bool,
    mutation: InjectedMutation,
}

impl SnapshotFiles {
    /// Creates the stage. `needed` is the index of the snapshot from which the WAL was replayed at startup.
    pub fn new(
        disk: Arc<dyn Disk>,
        wal_dir: PathBuf,
        snap_dir: PathBuf,
        keep: Retention,
        needed: Index,
    ) -> SnapshotFiles {
        SnapshotFiles {
            disk,
            wal_dir,
            snap_dir,
            keep,
            needed,
            held: None,
            backup_wait: BackupWait::default(),
            is_leader: false,
            store: None,
            followers: LogHold::default(),
            reads: VecDeque::new(),
            tails: BTreeMap::new(),
            was_reading: false,
            snapshots: VecDeque::new(),
            encoded: None,
            remove_received_below: None,
            purges_log: false,
            is_short_of_room: false,
            purges_snapshots: false,
            is_stopping: false,
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Queues a job. Snapshots are saved before anything is purged, unless the volume is short of room.
    pub fn push(&mut self, job: FileJob) {
        match job {
            FileJob::Save(snapshot) => self.snapshots.push_back(snapshot),
            FileJob::Release(index) => {
                self.needed = index;
                self.purges_log = true;
                self.is_short_of_room = true;
            }
            FileJob::Purge => {
                self.purges_log = true;
                self.purges_snapshots = true;
            }
            FileJob::Hold(index) => {
                self.held = index;
                // The database may need the room that the backup has released.
                self.purges_log |= self.is_short_of_room || self.backup_wait.is_waiting();
            }
            FileJob::HoldForFollowers(hold) => {
                self.followers = hold;
                self.purges_log = true;
                if hold.first.is_none() {
                    self.tails.clear();
                }
            }
            FileJob::Read(read) => self.reads.push_back(read),
            FileJob::Stop => self.is_stopping = true,
        }
    }

    /// Takes the time of a monotonic clock, and the role of the member. Call this before [`SnapshotFiles::next_step`].
    pub fn observe(&mut self, now: Duration, is_leader: bool) {
        self.backup_wait.set_time(now);
        self.is_leader = is_leader;

        if self.backup_wait.is_waiting() && !self.may_wait_for_backup() {
            self.backup_wait.end();
            self.purges_log = true;
        }
    }

    /// Returns the remaining time if writes must wait for the backup. After it, call [`SnapshotFiles::observe`] again.
    pub fn backup_wait(&self) -> Option<Duration> {
        self.backup_wait.is_waiting().then(|| self.backup_wait.time_left())
    }

    fn may_wait_for_backup(&self) -> bool {
        self.is_leader && !self.is_stopping && !self.backup_wait.time_left().is_zero()
    }

    /// Reads the old segments for [`node::Node::restore_spilled`], if a follower may lack the room for a snapshot of a database
    /// of this size. Snapshots follow each other closely on such a volume, so a follower is soon behind the last one.
    pub fn survey(&self, snapshot: (Index, Term), database_bytes: u64) -> Vec<(Index, Term)> {
        if database_bytes < self.disk.volume(&self.snap_dir).bytes / 4 {
            return Vec::new();
        }
        SnapshotFiles::survey_log(&*self.disk, &self.wal_dir, snapshot)
    }

    /// Returns what the old segments have up to the entry `committed`. Nothing depends on them, so an error gives no entries.
    pub fn survey_log(
        disk: &dyn Disk,
        wal_dir: &std::path::Path,
        committed: (Index, Term),
    ) -> Vec<(Index, Term)> {
        let segments = SEGMENTS_DEFAULT * (SEGMENT_BYTES_MAX / disk.volume(wal_dir).segment_bytes()) as usize;
        wal::survey(disk, wal_dir, segments, committed).unwrap_or_default()
    }

    /// Returns whether [`FileJob::Stop`] was queued.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Returns the next step, or `None` if everything queued is done.
    pub fn next_step(&self) -> Option<FileStep> {
        // Writes wait for snapshots, and thus for these purges.
        let must_purge =
            self.is_short_of_room && (self.purges_log || self.purges_snapshots) && !self.is_stopping;
        let is_turn_of_purge = self.was_reading && self.purges_log;

        if self.encoded.is_some() {
            Some(FileStep::SaveSnapshot)
        } else if !self.snapshots.is_empty() && !must_purge {
            Some(FileStep::EncodeSnapshot)
        } else if self.is_stopping {
            None
        } else if self.remove_received_below.is_some() {
            Some(FileStep::RemoveReceived)
        } else if !self.reads.is_empty() && !is_turn_of_purge {
            Some(FileStep::ReadLog)
        } else if self.purges_log {
            Some(FileStep::PurgeLog)
        } else {
            self.purges_snapshots.then_some(FileStep::PurgeSnapshots)
        }
    }

    /// Returns the free space on the volume of the WAL that no tombstone can need.
    fn free_bytes(&self, volume: Volume) -> u64 {
        // The end of a lease is written faster than segments are purged.
        let store = self.store.as_ref().filter(|_| volume.device == self.disk.volume(&self.snap_dir).device);
        let tombstone_bytes = store.map_or(0, |store| {
            let unused_bytes = store.size_bytes().saturating_sub(store.size_held_bytes());
            store.quota().tombstone_bytes.saturating_sub(unused_bytes)
        });
        self.disk.free_bytes(&self.wal_dir).unwrap_or(0).saturating_sub(tombstone_bytes)
    }

    fn segments_to_keep(&mut self, volume: Volume, free_bytes: u64) -> Result<usize, wal::Error> {
        let segments =
            |bytes: u64| usize::try_from(bytes.div_ceil(volume.segment_bytes())).unwrap_or(usize::MAX);

        let wanted = segments((self.keep.segments as u64).saturating_mul(SEGMENT_BYTES_MAX));
        // The segments leave as much space free as they take, so that the database can grow until the next purge. A part
        // of the reserve is meant for them.
        let fitting = match volume {
            Volume::UNKNOWN => usize::MAX,
            _ => segments(free_bytes.saturating_sub(volume.reserve_bytes(true) / 2)),
        };
        let fewest = if self.keep.segments > SEGMENTS_DEFAULT { self.keep.segments } else { 1 };
        let keep = wanted.min(fitting.max(fewest));
        self.is_short_of_room = keep < wanted;
        if keep == 0 || free_bytes < hold_free_bytes_min(volume) {
            return Ok(keep);
        }

        let with_hold = |first: Option<Index>, bytes_max: u64| match first {
            Some(first) => Wal::segments_from(&*self.disk, &self.wal_dir, first)
                .map(|count| count.clamp(keep, keep.saturating_add(segments(bytes_max)))),
            None => Ok(keep),
        };
        let for_backup = with_hold(self.held, HELD_BYTES_MAX)?;
        let first = self.followers.first.filter(|_| !self.mutation.is(Mutation::HeldLogPurged));
        // A follower may never return, so at least as much space stays free as it takes.
        Ok(for_backup.max(with_hold(first, self.followers.bytes_max.min(free_bytes))?))
    }

    /// Returns whether a purge down to `keep` segments begins with the one at which the backup ends. A backup that ends
    /// before the oldest segment already has its gap.
    fn would_purge_backup(&self, keep: usize) -> Result<bool, wal::Error> {
        let Some(held) = self.held.filter(|index| *index > Index(0)) else { return Ok(false) };
        let Some(oldest) = Wal::oldest_segment(&*self.disk, &self.wal_dir)? else { return Ok(false) };
        let is_released = oldest.end < self.needed;
        if keep == 0 || !is_released || !oldest.contains(&held) {
            return Ok(false);
        }
        Ok(Wal::segments_from(&*self.disk, &self.wal_dir, held)? > keep)
    }

    /// Removes the oldest segment if it is not to be kept, unless writes wait for the backup to upload it.
    fn purge_log(&mut self) -> Result<Vec<String>, wal::Error> {
        let volume = self.disk.volume(&self.wal_dir);
        let free_bytes = self.free_bytes(volume);
        let keep = self.segments_to_keep(volume, free_bytes)?;
        // Old `.snap` files are small, so they usually stay until the next `Purge`, as in etcd.
        self.purges_snapshots |= self.is_short_of_room;

        // While writes wait, only those in progress need room.
        let has_room = free_bytes >= hold_free_bytes_min(volume) / 2;
        if has_room && self.may_wait_for_backup() && self.would_purge_backup(keep)? {
            self.backup_wait.begin();
            return Ok(Vec::new());
        }

        let removed = Wal::purge(&*self.disk, &self.wal_dir, keep, 1)?;
        // If writes resumed after each segment, they could take more room than the purge frees.
        if removed.is_empty() {
            self.backup_wait.end();
        }
        Ok(removed)
    }

    fn read(&mut self, read: LogRead) -> ReadEntries {
        let is_first = !self.tails.contains_key(&read.peer);
        let tail = self.tails.entry(read.peer).or_insert_with(|| Tail::new(self.wal_dir.clone()));
        let entries = tail.read(&*self.disk, read.first, (read.last, read.term), usize::MAX);
        ReadEntries { read, entries, is_first }
    }

    /// Executes the next step. See [`FileStep::is_fatal`] for errors.
    pub fn step(&mut self) -> Result<FileOutput, wal::Error> {
        let mut output = FileOutput::default();
        let disk = self.disk.as_ref();
        let dir = &self.snap_dir;
        let step = self.next_step();
        self.was_reading = step == Some(FileStep::ReadLog);

        match step {
            Some(FileStep::EncodeSnapshot) => {
                self.encoded = self.snapshots.pop_front().map(EncodedSnapshot::new);
            }
            Some(FileStep::SaveSnapshot) => {
                if let Some(snapshot) = self.encoded.take() {
                    let record = if self.mutation.is(Mutation::SnapshotRecordWithoutFile) {
                        SnapshotRecord::from_snapshot(&snapshot.snapshot)
                    } else {
                        snapshot.save(disk, dir)?
                    };
                    self.remove_received_below = Some(record.index);
                    output.record = Some(record);
                }
            }
            // This step only follows snapshots of this member. When a snapshot from the leader is saved, the store may
            // still have to install the database of the previous one.
            Some(FileStep::RemoveReceived) => {
                let index = self.remove_received_below.take().unwrap_or_default();
                output.removed = wal::snap::remove_received_below(disk, dir, index)?;
            }
            Some(FileStep::ReadLog) => output.read = self.reads.pop_front().map(|read| self.read(read)),
            Some(FileStep::PurgeLog) => {
                self.purges_log = false;
                output.removed = self.purge_log()?;
                self.purges_log = !output.removed.is_empty();
            }
            Some(FileStep::PurgeSnapshots) => {
                self.purges_snapshots = false;
                let by_number = self.mutation.is(Mutation::SnapFilesPurgedByNumber);
                let needed = if by_number { Index(u64::MAX) } else { self.needed };
                output.removed = wal::snap::purge(disk, dir, self.keep.snapshots, needed)?;
            }
            None => {}
        }
        Ok(output)
    }
}

/// Returns the space that held segments leave free, for all that is written until the next purge.
fn hold_free_bytes_min(volume: Volume) -> u64 {
    HOLD_FREE_BYTES_MIN.min(volume.bytes / 4).max(volume.reserve_bytes(false))
}

#[cfg(test)]
mod burst_tests;

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Returns a volume of 64 MB with 30 entries of 1 MB.
    fn small_volume(dir: &Path) -> Arc<disk::MemDisk> {
        let disk = Arc::new(disk::MemDisk::new(0));
        disk.set_volume_bytes(64 * MB);
        let mut wal = Wal::create(disk.clone(), dir, b"id", wal::Options::default()).unwrap();
        for index in 1..=30 {
            let data = vec![0; MB as usize].into();
            wal.append(None, &[Entry { index: Index(index), term: Term(1), data, ..Entry::default() }])
                .unwrap();
        }
        wal.close().unwrap();
        disk
    }

    #[test]
    fn small_volume_holds_entries_for_the_backup_until_the_database_needs_the_room() {
        let dir = Path::new("/wal");
        let disk = small_volume(dir);
        let database = disk.open(Path::new("/db"), disk::Open::create(0o600)).unwrap();
        let keep = Retention { segments: 5, snapshots: 0 };
        let mut files = SnapshotFiles::new(disk.clone(), dir.into(), dir.into(), keep, Index(0));
        files.push(FileJob::Hold(Some(Index(1))));
        let kept = [0, 20 * MB].map(|database_bytes| {
            database.set_len(database_bytes).unwrap();
            files.push(FileJob::Purge);
            while files.next_step().is_some() {
                files.step().unwrap();
            }
            Wal::segments_from(&*disk, dir, Index(0)).unwrap()
        });
        assert_eq!(kept, [31, 22]);
    }

    #[test]
    fn segments_take_about_half_of_the_room_that_the_database_leaves() {
        let dir = Path::new("/wal");
        let disk = small_volume(dir);
        let database = disk.open(Path::new("/db"), disk::Open::create(0o600)).unwrap();
        let purge = |segments, database_bytes| {
            database.set_len(database_bytes).unwrap();
            let keep = Retention { segments, snapshots: 0 };
            let mut files = SnapshotFiles::new(disk.clone(), dir.into(), dir.into(), keep, Index(0));
            files.push(FileJob::Purge);
            while files.next_step().is_some() {
                files.step().unwrap();
            }
            Wal::segments_from(&*disk, dir, Index(0)).unwrap()
        };
        assert_eq!([purge(0, 0), purge(5, 0), purge(5, 12 * MB)], [31, 24, 18]);
        assert_eq!([purge(12, 32 * MB), purge(5, 32 * MB), purge(5, 50 * MB)], [12, 8, 1]);
    }

    #[test]
    fn held_entries_outlast_a_purge_up_to_a_limit() {
        let (disk, dir) = (Arc::new(disk::MemDisk::new(0)), Path::new("/wal"));
        let mut wal = Wal::create(disk.clone(), dir, b"id", wal::Options { segment_bytes: 100 }).unwrap();
        for index in 1..=100 {
            wal.append(
                None,
                &[Entry {
                    index: Index(index),
                    term: Term(1),
                    data: vec![0; 100].into(),
                    ..Entry::default()
                }],
            )
            .unwrap();
            wal.sync().unwrap();
        }
        wal.close().unwrap();
        let keep = Retention { segments: 2, snapshots: 0 };
        let mut files = SnapshotFiles::new(disk.clone(), dir.into(), dir.into(), keep, Index(0));
        let mut purge = |held| {
            files.push(FileJob::Hold(held));
            files.push(FileJob::Release(Index(100)));
            while files.next_step().is_some() {
                files.step().unwrap();
            }
            Wal::segments_from(&*disk, dir, Index(0)).unwrap()
        };
        assert_eq!(purge(Some(Index(1))), 2 + 64);
        purge(Some(Index(90)));
        let read =
            |first| wal::Tail::new(dir.into()).read(&*disk, Index(first), (Index(100), Term(1)), 1).unwrap();
        assert_eq!([read(89).len(), read(90).len()], [0, 1]);
        assert_eq!(purge(None), 2);
    }
}
