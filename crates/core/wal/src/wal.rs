//! Writing a WAL.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, Lock, Open};
use prost::Message;
use raft::{Entry, HardState, Index};

use crate::reader::{self, Replay, Replayer};
use crate::record::Encoder;
use crate::remains::{self, Remains};
use crate::segment::{self, Name, Segment};
use crate::{Error, Options, SnapshotRecord, codec, repair};

/// Buffered records are written once they exceed this size, even without a sync.
const BUFFER_BYTES: usize = 1 << 20;
/// Permissions of a new directory for the WAL.
const DIR_PERMISSIONS: u32 = 0o700;

/// A WAL that is locked and open for appending.
///
/// After any write error, the content of the file is unknown. All further writes fail, and the process must exit.
pub struct Wal {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    /// Size at which the last segment is complete.
    segment_bytes: u64,
    /// Data of the metadata record, repeated in every segment.
    metadata: Bytes,
    /// Locked segments, oldest first. The last one is being written. Never empty.
    segments: VecDeque<Segment>,
    encoder: Encoder,
    /// File offset at which the buffered records will be written.
    offset: u64,
    /// Length of the last segment after the first write to it. Spares later writes a system call.
    allocated_bytes: Option<u64>,
    state: HardState,
    /// Commit index of the last hard state that was synced, or written by [`Wal::write`] if syncs are disabled.
    durable_commit: Index,
    /// Index of the last entry or snapshot written.
    last_index: u64,
    /// Index of the latest snapshot record.
    snapshot_index: Index,
    /// Index of the snapshot at the last release of segments.
    released_index: Index,
    poisoned: bool,
}

/// A WAL that was read, and is still unchanged.
pub struct Unopened {
    /// What [`Unopened::open`] removes.
    pub remains: Option<Remains>,
    wal: Wal,
    end: segment::End,
    /// A last segment without content.
    empty: Option<Name>,
    /// The hard state that includes the snapshot.
    state: HardState,
}

impl Unopened {
    /// Reads the records after the snapshot `start`. Only a WAL that this call `locks` can be opened.
    pub fn read(
        disk: Arc<dyn Disk>,
        dir: &Path,
        start: &SnapshotRecord,
        locks: bool,
    ) -> Result<(Unopened, Replay), Error> {
        let (names, empty) = segment::non_empty(&*disk, dir)?;
        let (segments, replayer, end) = reader::replay_from(dir, &names, Replayer::new(start), |names| {
            let options = if locks { Open::write().sequential() } else { Open::read() };
            let segments = segment::open_all(&*disk, dir, names, options)?;
            for segment in segments.iter().filter(|_| locks) {
                if !segment.file.lock(Lock::Ofd).map_err(Error::io("lock", &segment.path))? {
                    return Err(Error::Locked { file: segment.path.clone() });
                }
            }
            Ok(segments)
        })?;

        debug_assert!(end.offset > 0, "appending would overwrite the head of the segment");
        let last_index = replayer.last_index;
        let state = replayer.hard_state;
        let replay = replayer.finish()?;

        let wal = Wal {
            disk,
            dir: dir.to_owned(),
            options: Options::default(),
            segment_bytes: 0,
            metadata: replay.metadata.clone(),
            segments: segments.into(),
            encoder: Encoder::new(end.chain),
            offset: end.offset,
            allocated_bytes: None,
            state,
            durable_commit: state.commit,
            last_index,
            snapshot_index: start.index,
            released_index: start.index,
            poisoned: false,
        };

        let remains = remains::read(wal.tail(), &end)?;
        Ok((Unopened { remains, wal, end, empty, state: replay.hard_state }, replay))
    }

    /// Removes the remains, and prepares the WAL for appending.
    pub fn open(self, options: Options) -> Result<Wal, Error> {
        let segment_bytes = options.segment_bytes_in(&*self.wal.disk, &self.wal.dir);
        let mut wal = Wal { options, segment_bytes, ..self.wal };
        repair::clear_after(&*wal.disk, wal.tail(), &self.end, self.remains.is_some())?;

        // The next segment will reuse the sequence number of the empty one.
        if let Some(name) = self.empty {
            let path = wal.dir.join(name.to_string());
            wal.disk.remove(&path).map_err(Error::io("remove", &path))?;
            wal.disk.sync_dir(&wal.dir).map_err(Error::io("sync", &wal.dir))?;
        }

        if self.state != wal.state {
            wal.append(Some(&self.state), &[])?;
            wal.sync()?;
        }
        Ok(wal)
    }
}

impl Wal {
    /// Creates a WAL in `dir`, and `dir` itself if it is missing. Returns an error if `dir` already contains a segment.
    /// The WAL is durable on return, provided that the existing ancestors of `dir` are.
    ///
    /// An existing `dir` and other files in it are kept, because it may be a mount point.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path, metadata: &[u8], options: Options) -> Result<Wal, Error> {
        if Wal::exists(&*disk, dir) {
            return Err(Error::Exists { dir: dir.to_owned() });
        }

        disk::create_dir_synced(&*disk, dir, DIR_PERMISSIONS).map_err(Error::io("create", dir))?;
        let segment_bytes = options.segment_bytes_in(&*disk, dir);
        let segment = Segment::create(&*disk, dir, Name { seq: 0, index: 0 }, segment_bytes)?;
        let mut wal = Wal {
            disk,
            dir: dir.to_owned(),
            options,
            segment_bytes,
            metadata: Bytes::copy_from_slice(metadata),
            segments: VecDeque::from([segment]),
            encoder: Encoder::new(0),
            offset: 0,
            allocated_bytes: None,
            state: HardState::default(),
            durable_commit: Index(0),
            last_index: 0,
            snapshot_index: Index(0),
            released_index: Index(0),
            poisoned: false,
        };

        wal.encoder.put_crc();
        wal.encoder.put_metadata(metadata);
        wal.save_snapshot(&SnapshotRecord::default())?;
        wal.publish_tail()?;
        Ok(wal)
    }

    /// Locks the WAL and reads the records after the snapshot `start` (by default from the beginning). Removes an
    /// incomplete write at the end and prepares the WAL for appending.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        start: &SnapshotRecord,
        options: Options,
    ) -> Result<(Wal, Replay), Error> {
        let (unopened, replay) = Unopened::read(disk, dir, start, true)?;
        Ok((unopened.open(options)?, replay))
    }

    /// Appends entries and then the hard state. They may stay in the buffer and are durable after the next
    /// [`Wal::sync`]. Starts a new segment if the current one is full, which includes a sync.
    pub fn append(&mut self, hard_state: Option<&HardState>, entries: &[Entry]) -> Result<(), Error> {
        self.poison_on_error(|wal| {
            for entry in entries {
                wal.encoder.put_entry(entry);
                wal.last_index = entry.index.0;
                if wal.encoder.out.len() >= BUFFER_BYTES {
                    wal.flush()?;
                }
            }
            // The hard state goes last, so that a torn write cannot leave a commit index without its entries.
            if let Some(state) = hard_state.filter(|state| **state != HardState::default()) {
                wal.put_state(*state);
            }
            let end = wal.offset + wal.encoder.out.len() as u64;
            if end >= wal.segment_bytes { wal.cut() } else { Ok(()) }
        })
    }

    /// Panics unless a write of Raft may follow the records so far. A start would refuse the log, or miss a vote.
    pub fn assert_follows(&self, hard_state: Option<&HardState>, entries: &[Entry]) {
        let old = self.state;
        let new = hard_state.unwrap_or(&self.state);

        if let Some(Entry { index, .. }) = entries.first() {
            assert!(
                index.0 <= self.last_index + 1,
                "entry {index} would follow entry {} in the WAL",
                self.last_index
            );
            assert!(*index > old.commit, "entry {index} would replace a committed one in the WAL");
        }

        assert!(new.term >= old.term, "the term in the WAL would fall from {} to {}", old.term, new.term);
        assert!(
            new.term > old.term || old.vote.is_none() || new.vote == old.vote,
            "the vote of term {} would change",
            old.term
        );

        let last = entries.last().map_or(self.last_index, |entry| entry.index.0);
        assert!(
            new.commit.0 <= last,
            "the commit index {} would exceed the WAL, which ends at {last}",
            new.commit
        );
    }

    /// Writes and syncs all appended records.
    pub fn sync(&mut self) -> Result<(), Error> {
        self.poison_on_error(Wal::write_and_sync)
    }

    /// Writes all appended records without syncing them. They survive a crash of the process, but not of the machine.
    pub fn write(&mut self) -> Result<(), Error> {
        self.poison_on_error(|wal| {
            wal.flush()?;
            wal.durable_commit = wal.state.commit;
            Ok(())
        })
    }

    /// Appends a snapshot record and syncs the WAL. The snapshot itself must be durable already. If the last hard state
    /// does not include the snapshot, a hard state that does is appended, because readers ignore uncommitted snapshot
    /// records, and entries after a snapshot from the leader would then be invalid.
    ///
    /// Ignores a snapshot that is older than the latest one. In this case a snapshot from the leader has replaced the
    /// log in the meantime, and the entries after the older snapshot are missing.
    pub fn save_snapshot(&mut self, record: &SnapshotRecord) -> Result<(), Error> {
        if record.index < self.snapshot_index {
            return Ok(());
        }
        if record.index > Index(0) && record.conf_state.is_none() {
            return Err(Error::NoConfState { index: record.index });
        }

        self.poison_on_error(|wal| {
            wal.encoder.put_snapshot(&codec::snapshot_record_to_proto(record).encode_to_vec());
            let state = record.advance(wal.state);
            if state != wal.state {
                wal.put_state(state);
            }
            wal.last_index = wal.last_index.max(record.index.0);
            wal.snapshot_index = record.index;
            wal.write_and_sync()
        })
    }

    /// Unlocks the segments that are not needed to start from the latest snapshot, so that [`Wal::purge`] can remove
    /// them. These are all segments before the last one that begins below the index of the snapshot.
    ///
    /// Returns the index of the snapshot if it is newer than at the last call. Does nothing until the snapshot record
    /// and the hard state that commits it are durable, because until then a restart uses the previous snapshot.
    pub fn release(&mut self) -> Option<Index> {
        assert!(self.released_index <= self.snapshot_index, "the latest snapshot may lack segments");
        let index = self.snapshot_index;
        if index <= self.released_index || index > self.durable_commit {
            return None;
        }
        let keep = self.segments.iter().rposition(|segment| segment.name.index < index.0).unwrap_or(0);
        self.segments.drain(..keep);
        self.released_index = index;
        Some(index)
    }

    /// Removes the oldest segments in `dir` until `keep` are left; 0 keeps all. Removes at most `max` segments, because
    /// removing many takes long. Stops at the first locked segment. Returns the names of the removed files.
    pub fn purge(disk: &dyn Disk, dir: &Path, keep: usize, max: usize) -> Result<Vec<String>, Error> {
        let names = segment::names(disk, dir)?;
        let surplus = if keep == 0 { 0 } else { names.len().saturating_sub(keep) };
        let mut removed = Vec::new();
        for name in names[..surplus].iter().take(max) {
            let path = dir.join(name.to_string());
            let file = disk.open(&path, Open::write()).map_err(Error::io("open", &path))?;
            if !file.lock(Lock::Ofd).map_err(Error::io("lock", &path))? {
                break;
            }
            // Each removal is synced before the next, so that a crash cannot restore an old segment without its
            // successor.
            disk.remove_in_steps(&path).map_err(Error::io("remove", &path))?;
            removed.push(name.to_string());
        }
        Ok(removed)
    }

    /// Returns the number of the last segments in `dir` that a [`crate::Tail`] needs to read from `index` on.
    pub fn segments_from(disk: &dyn Disk, dir: &Path, index: Index) -> Result<usize, Error> {
        let names = segment::names(disk, dir)?;
        Ok(segment::select_for_index(dir, &names, index.0).map_or(names.len(), <[_]>::len))
    }

    /// Returns the indexes that belong to the oldest segment in `dir`, unless it is the only one.
    pub fn oldest_segment(disk: &dyn Disk, dir: &Path) -> Result<Option<std::ops::Range<Index>>, Error> {
        let names = segment::names(disk, dir)?;
        Ok(names.first_chunk().map(|[oldest, next]| Index(oldest.index)..Index(next.index)))
    }

    /// Syncs and closes the WAL.
    pub fn close(mut self) -> Result<(), Error> {
        self.sync()
    }

    /// Returns the last hard state.
    pub fn hard_state(&self) -> HardState {
        self.state
    }

    /// Returns the directory of the WAL.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    fn poison_on_error(&mut self, work: impl FnOnce(&mut Wal) -> Result<(), Error>) -> Result<(), Error> {
        if self.poisoned {
            return Err(Error::Poisoned);
        }
        let result = work(self);
        // A failed fsync can drop the dirty pages, so a retry could report success for records that are lost.
        self.poisoned = result.is_err();
        result
    }

    fn tail(&self) -> &Segment {
        self.segments.back().expect("the list of segments is never empty")
    }

    fn put_state(&mut self, state: HardState) {
        self.encoder.put_state(&state);
        self.state = state;
    }

    fn flush(&mut self) -> Result<(), Error> {
        assert!(!self.poisoned, "write after a failed write");
        let tail = self.tail();
        tail.file.write_at(&self.encoder.out, self.offset).map_err(Error::io("write", &tail.path))?;
        self.offset += self.encoder.out.len() as u64;
        // An unaligned length field could span two sectors, of which a crash may keep only one.
        debug_assert!(self.offset.is_multiple_of(crate::record::HEADER_LEN));
        self.encoder.out.clear();
        self.encoder.out.shrink_to(4 * BUFFER_BYTES);

        // A segment that a full disk could not preallocate grows with each write.
        self.allocated_bytes = self.allocated_bytes.or_else(|| self.tail().file.len().ok());
        if self.allocated_bytes.is_some_and(|len| (len..self.segment_bytes).contains(&self.offset)) {
            self.tail().mark_end(self.offset);
        }
        Ok(())
    }

    fn write_and_sync(&mut self) -> Result<(), Error> {
        self.flush()?;
        let tail = self.tail();
        tail.file.sync().map_err(Error::io("sync", &tail.path))?;
        self.durable_commit = self.state.commit;
        Ok(())
    }

    /// Truncates the current segment to its content and starts the next one.
    fn cut(&mut self) -> Result<(), Error> {
        self.flush()?;
        let tail = self.tail();
        // This segment must be durable before the next one exists. Readers accept a torn write only in the last one.
        tail.file.set_len(self.offset).map_err(Error::io("truncate", &tail.path))?;
        tail.file.sync().map_err(Error::io("sync", &tail.path))?;

        let name = Name { seq: tail.name.seq + 1, index: self.last_index + 1 };
        // The volume may have grown.
        self.segment_bytes = self.options.segment_bytes_in(&*self.disk, &self.dir);
        self.segments.push_back(Segment::create(&*self.disk, &self.dir, name, self.segment_bytes)?);
        self.offset = 0;
        self.allocated_bytes = None;

        // Earlier segments will be purged, so the head repeats what a reader needs from them, including the vote.
        self.encoder.put_crc();
        self.encoder.put_metadata(&self.metadata);
        if self.state != HardState::default() {
            self.encoder.put_state(&self.state);
        }
        self.write_and_sync()?;
        self.publish_tail()
    }

    /// Gives a new segment its final name. Its head must be synced, so that every named segment has a head.
    fn publish_tail(&mut self) -> Result<(), Error> {
        assert!(self.offset > 0 && self.encoder.out.is_empty(), "the head is not written");
        assert_eq!(self.durable_commit, self.state.commit);
        let tail = self.tail();
        let path = self.dir.join(tail.name.to_string());
        self.disk.rename(&tail.path, &path).map_err(Error::io("rename", &tail.path))?;
        // Readers ignore temporary names. If a crash undid the rename, all records synced after it would be lost.
        self.disk.sync_dir(&self.dir).map_err(Error::io("sync", &self.dir))?;
        if let Some(tail) = self.segments.back_mut() {
            tail.path = path;
        }
        Ok(())
    }
}
