//! Reading a WAL: the replay for the start of a member, the valid snapshots, and single records for tools.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use disk::{Disk, Open};
use prost::Message;
use proto::{lenient, raftpb, walpb};
use raft::{Entry, HardState, Index, Term};

use crate::record::{Kind, Record};
use crate::segment::{self, End, Name, Segment};
use crate::{Error, SnapshotRecord, Wal, codec};

/// Number of segments in which a start first looks for a snapshot: as many as `--max-wals` keeps by default.
const RECENT_SEGMENTS: usize = 5;

/// Content of the WAL after a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replay {
    /// Data of the metadata record.
    pub metadata: Bytes,
    /// Last hard state, or zeros if there is none. Its commit index is at least that of the snapshot.
    pub hard_state: HardState,
    /// Entries after the requested snapshot, without gaps. May contain uncommitted entries.
    pub entries: Vec<Entry>,
    /// Record of the requested snapshot.
    pub snapshot: SnapshotRecord,
}

/// A record with its position, for tools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordAt {
    /// Path of the segment.
    pub file: PathBuf,
    /// Offset of the record's frame in the segment.
    pub offset: u64,
    /// Type of the record.
    pub kind: Kind,
    /// Value of the checksum chain after this record.
    pub crc: u32,
    /// Data of the record, encoded according to its type.
    pub data: Bytes,
}

impl Wal {
    /// Reads the records after the snapshot `start` without locking or changing the WAL.
    pub fn read(disk: &dyn Disk, dir: &Path, start: &SnapshotRecord) -> Result<Replay, Error> {
        replay(disk, dir, Replayer::new(start))
    }

    /// Reads the records after the latest valid snapshot, like a member that starts, but without locking or changing
    /// the WAL. The entries lack their data, so that a large log needs little memory.
    pub fn check(disk: &dyn Disk, dir: &Path) -> Result<Replay, Error> {
        let start = snapshot_records(disk, dir)?.pop().unwrap_or_default();
        replay(disk, dir, Replayer { omits_data: true, ..Replayer::new(&start) })
    }

    /// Returns whether `dir` contains a WAL. A directory that cannot be listed counts as one, so that no caller takes its
    /// WAL for lost.
    pub fn exists(disk: &dyn Disk, dir: &Path) -> bool {
        use std::io::ErrorKind::{NotADirectory, NotFound};
        match disk.list(dir) {
            Ok(names) => names.iter().any(|name| name.ends_with(".wal")),
            Err(error) => !matches!(error.kind(), NotFound | NotADirectory),
        }
    }
}

fn replay(disk: &dyn Disk, dir: &Path, replayer: Replayer) -> Result<Replay, Error> {
    let (names, _) = segment::non_empty(disk, dir)?;
    let open = |names: &[Name]| segment::open_all(disk, dir, names, Open::read());
    let (_, replayer, _) = replay_from(dir, &names, replayer, open)?;
    replayer.finish()
}

/// Passes the records after a snapshot to `replayer`, which must be unused. `open` opens the necessary segments.
pub(crate) fn replay_from(
    dir: &Path,
    names: &[Name],
    replayer: Replayer,
    open: impl Fn(&[Name]) -> Result<Vec<Segment>, Error>,
) -> Result<(Vec<Segment>, Replayer, End), Error> {
    let read = |names: &[Name]| {
        let segments = open(names)?;
        let mut replayer = replayer.clone();
        let end = segment::scan(&segments, |_, _, record| replayer.add(record))?;
        Ok((segments, replayer, end))
    };

    let needed = segment::select_for_index(dir, names, replayer.start.index.0)?;
    let first_attempt = read(needed)?;
    let (_, first_replayer, _) = &first_attempt;
    if first_replayer.found.is_some() || needed.len() == names.len() {
        return Ok(first_attempt);
    }

    // If a member crashed while it received a snapshot from the leader and then received the same entries as appends,
    // the snapshot record is in an earlier segment than those entries.
    drop(first_attempt);
    segment::check_consecutive(dir, names)?;
    read(names)
}

/// Returns the metadata of the WAL, from the head of its last segment. Does not change the WAL.
pub fn metadata(disk: &dyn Disk, dir: &Path) -> Result<Bytes, Error> {
    let (names, _) = segment::non_empty(disk, dir)?;
    let newest = names.last().ok_or(Error::NotFound { dir: dir.to_owned(), index: Index(0) })?;
    let segments = segment::open_all(disk, dir, std::slice::from_ref(newest), Open::read())?;
    segment::metadata(&segments[0])
}

/// Returns the records of all snapshots up to the commit index, oldest first (`ValidSnapshotEntries` in etcd). Reads
/// all segments and does not change them.
///
/// A snapshot is also regarded as committed if the next entry in the WAL directly follows its index. etcd and early
/// versions of Balsa write the hard state after the entries that follow a snapshot from the leader, and a crash can
/// leave the entries without the hard state.
pub fn snapshot_records(disk: &dyn Disk, dir: &Path) -> Result<Vec<SnapshotRecord>, Error> {
    snapshots_in(disk, dir, &all_names(disk, dir)?)
}

/// Like [`snapshot_records`], but omits older segments if the newest ones have a snapshot and all entries after it. A
/// backup or `--max-wals` can keep gigabytes that a start does not need.
pub fn recent_snapshot_records(disk: &dyn Disk, dir: &Path) -> Result<Vec<SnapshotRecord>, Error> {
    let names = all_names(disk, dir)?;
    let mut count = RECENT_SEGMENTS;
    loop {
        let recent = &names[names.len().saturating_sub(count)..];
        let records = snapshots_in(disk, dir, recent)?;
        if count >= names.len() || records.last().is_some_and(|newest| newest.index.0 >= recent[0].index) {
            return Ok(records);
        }
        count *= 4;
    }
}

fn snapshots_in(disk: &dyn Disk, dir: &Path, names: &[Name]) -> Result<Vec<SnapshotRecord>, Error> {
    let mut records = Vec::new();
    let mut committed = Index(0);
    let mut uncommitted = None;

    segment::scan(&segment::open_all(disk, dir, names, Open::read())?, |_, _, record| {
        match record.kind {
            Kind::Snapshot => {
                let snapshot = parse_snapshot(record.data)?;
                uncommitted = Some(snapshot.index).filter(|index| *index > committed);
                records.push(snapshot);
            }
            Kind::State => committed = parse_state(record.data)?.commit,
            Kind::Entry => {
                if let Some(index) = uncommitted.take()
                    && parse_entry(record.data)?.index == index.next()
                {
                    committed = index;
                }
            }
            _ => {}
        }
        Ok(())
    })?;

    Ok(valid_snapshots(records, committed))
}

/// Returns the highest index of all snapshot records. It is above the commit index if the member has crashed while it
/// saved a snapshot from the leader. Reads all segments and does not change them.
pub fn highest_snapshot_index(disk: &dyn Disk, dir: &Path) -> Result<Index, Error> {
    let mut highest = Index(0);
    scan_all(disk, dir, |_, _, record| {
        if record.kind == Kind::Snapshot {
            highest = highest.max(parse_snapshot(record.data)?.index);
        }
        Ok(())
    })?;
    Ok(highest)
}

/// Returns the records up to `committed`, sorted by index. They need sorting because etcd may write the record of its
/// own snapshot after that of a newer one from the leader.
fn valid_snapshots(mut records: Vec<SnapshotRecord>, committed: Index) -> Vec<SnapshotRecord> {
    records.retain(|record| record.index <= committed);
    records.sort_by_key(|record| record.index);
    records
}

/// The decoded data of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Value of the checksum chain at the beginning of a segment. See [`RecordAt::crc`].
    Crc,
    /// Encoded member and cluster id, see [`codec::decode_metadata`].
    Metadata(Bytes),
    /// A log entry.
    Entry(Entry),
    /// Term, vote and commit index.
    State(HardState),
    /// Index, term and membership of a snapshot.
    Snapshot(SnapshotRecord),
}

impl RecordAt {
    /// Decodes the data. An error describes the problem.
    pub fn content(&self) -> Result<Content, String> {
        Ok(match self.kind {
            Kind::Crc => Content::Crc,
            Kind::Metadata => Content::Metadata(self.data.clone()),
            Kind::Entry => Content::Entry(parse_entry(&self.data)?),
            Kind::State => Content::State(parse_state(&self.data)?),
            Kind::Snapshot => Content::Snapshot(parse_snapshot(&self.data)?),
        })
    }
}

/// An incomplete write at the end of the log, which a member removes when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incomplete {
    /// Path of the last segment.
    pub file: PathBuf,
    /// End of the complete records.
    pub offset: u64,
    /// Description of the first incomplete record.
    pub what: String,
}

/// Calls `visit` with every record, beginning with the oldest segment.
pub fn records(
    disk: &dyn Disk,
    dir: &Path,
    mut visit: impl FnMut(RecordAt),
) -> Result<Option<Incomplete>, Error> {
    let mut last = None::<Segment>;
    let end = scan_all(disk, dir, |segment, offset, record| {
        if offset == 0 {
            last = Some(segment.clone());
        }
        visit(RecordAt {
            file: segment.path.clone(),
            offset,
            kind: record.kind,
            crc: record.crc,
            data: Bytes::copy_from_slice(record.data),
        });
        Ok(())
    })?;

    let remains = last.map_or(Ok(None), |last| crate::remains::read(&last, &end))?;
    let what = end.torn.unwrap_or_else(|| "data follows a length of zero".into());
    Ok(remains.map(|remains| Incomplete { file: remains.file, offset: remains.offset, what }))
}

fn scan_all(
    disk: &dyn Disk,
    dir: &Path,
    visit: impl FnMut(&Segment, u64, &Record<'_>) -> Result<(), String>,
) -> Result<End, Error> {
    segment::scan(&segment::open_all(disk, dir, &all_names(disk, dir)?, Open::read())?, visit)
}

fn all_names(disk: &dyn Disk, dir: &Path) -> Result<Vec<Name>, Error> {
    let (names, _) = segment::non_empty(disk, dir)?;
    if names.is_empty() {
        return Err(Error::NotFound { dir: dir.to_owned(), index: Index(0) });
    }
    // Reads all segments, because several may begin at the same index.
    segment::check_consecutive(dir, &names)?;
    Ok(names)
}

/// Builds a [`Replay`] from the records.
#[derive(Clone, Default)]
pub(crate) struct Replayer {
    start: SnapshotRecord,
    found: Option<SnapshotRecord>,
    metadata: Option<Bytes>,
    /// Last hard state so far.
    pub(crate) hard_state: HardState,
    entries: Vec<Entry>,
    /// Whether the entries are kept without their data.
    omits_data: bool,
    /// Index of the last entry or snapshot so far.
    pub(crate) last_index: u64,
}

impl Replayer {
    pub(crate) fn new(start: &SnapshotRecord) -> Replayer {
        Replayer { start: start.clone(), ..Replayer::default() }
    }

    /// Processes the next record. Returns a description of the problem if the record is invalid.
    pub(crate) fn add(&mut self, record: &Record<'_>) -> Result<(), String> {
        match record.kind {
            Kind::Crc => Ok(()),
            Kind::Metadata => self.metadata(record.data),
            Kind::Entry => self.entry(record.data),
            Kind::State => {
                let state = parse_state(record.data)?;
                if state.term < self.hard_state.term {
                    return Err(format!("term decreases from {} to {}", self.hard_state.term, state.term));
                }
                self.hard_state = state;
                Ok(())
            }
            Kind::Snapshot => {
                let snapshot = parse_snapshot(record.data)?;
                self.last_index = self.last_index.max(snapshot.index.0);
                if snapshot.index == self.start.index {
                    self.begin(snapshot);
                }
                Ok(())
            }
        }
    }

    /// Uses the snapshot as the start of the replay. If the entries after it have an older term, then a snapshot from
    /// the leader has replaced the whole log, and the entries are removed. etcd keeps them, with the risk that the
    /// member votes for a candidate whose log does not include the snapshot.
    fn begin(&mut self, snapshot: SnapshotRecord) {
        if self.entries.first().is_some_and(|next| next.term < snapshot.term) {
            self.entries.clear();
        }
        self.found = Some(snapshot);
    }

    fn metadata(&mut self, data: &[u8]) -> Result<(), String> {
        match &self.metadata {
            Some(first) if first != data => Err("metadata differs from earlier segments".into()),
            Some(_) => Ok(()),
            None => {
                self.metadata = Some(Bytes::copy_from_slice(data));
                Ok(())
            }
        }
    }

    /// An entry replaces an existing one at the same index and all entries after it, because a new leader has
    /// overwritten them.
    fn entry(&mut self, data: &[u8]) -> Result<(), String> {
        let mut entry = parse_entry(data)?;
        if self.omits_data {
            entry.data = Bytes::new();
        }

        self.last_index = entry.index.0;
        if entry.index <= self.start.index {
            // The entry also replaces all later ones. etcd keeps those whose segment was not purged yet.
            self.entries.clear();
            return Ok(());
        }

        let position = entry.index.0 - self.start.index.0 - 1;
        let last = self.start.index.0 + self.entries.len() as u64;
        let position = usize::try_from(position).ok().filter(|position| *position <= self.entries.len());
        let position = position.ok_or_else(|| format!("entry {} follows entry {last}", entry.index))?;
        self.entries.truncate(position);
        if self.entries.last().is_some_and(|before| before.term > entry.term) {
            return Err(format!("entry {} has a lower term than the previous entry", entry.index));
        }
        self.entries.push(entry);
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Replay, Error> {
        let index = self.start.index;
        let wanted = self.start.term;
        match self.found {
            None => Err(Error::SnapshotNotFound { index }),
            Some(found) if found.term != wanted => {
                Err(Error::SnapshotMismatch { index, wanted, found: found.term })
            }
            Some(snapshot) => Ok(Replay {
                metadata: self.metadata.unwrap_or_default(),
                hard_state: snapshot.advance(self.hard_state),
                entries: self.entries,
                snapshot,
            }),
        }
    }
}

pub(crate) fn parse_entry(data: &[u8]) -> Result<Entry, String> {
    let entry: raftpb::Entry = lenient::decode(Bytes::copy_from_slice(data))
        .map_err(|error| format!("cannot decode entry: {error}"))?;
    // Such entries are never written, but occur if the type of another record is damaged.
    if entry.term() == 0 || entry.index() == 0 {
        return Err("entry without term or index".into());
    }
    match entry.r#type.unwrap_or(0) {
        0 | 2 => {}
        1 if entry.data.as_ref().is_some_and(|data| !data.is_empty()) => {}
        1 => return Err("empty conf change".into()),
        number => return Err(format!("unknown entry type {number}")),
    }
    Ok(codec::entry_from_proto(entry))
}

pub(crate) fn parse_state(data: &[u8]) -> Result<HardState, String> {
    let state =
        raftpb::HardState::decode(data).map_err(|error| format!("cannot decode hard state: {error}"))?;
    // Unknown fields indicate an entry with a damaged record type, which the checksum does not cover.
    if state.encoded_len() != data.len() {
        return Err("hard state with unknown fields".into());
    }
    Ok(codec::hard_state_from_proto(&state))
}

pub(crate) fn parse_snapshot(data: &[u8]) -> Result<SnapshotRecord, String> {
    let record =
        walpb::Snapshot::decode(data).map_err(|error| format!("cannot decode snapshot record: {error}"))?;
    Ok(SnapshotRecord {
        index: Index(record.index.unwrap_or(0)),
        term: Term(record.term.unwrap_or(0)),
        conf_state: record.conf_state.map(|state| codec::conf_state_from_proto(&state)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_snapshots_are_sorted_by_index() {
        let record = |index| SnapshotRecord { index: Index(index), ..SnapshotRecord::default() };
        let valid = valid_snapshots([0, 30, 10, 40].map(record).into(), Index(30));
        assert_eq!(valid, [0, 10, 30].map(record));
    }
}
