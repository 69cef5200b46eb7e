//! Reads committed entries from a WAL that is being written, without locks and in bounded memory.
//!
//! A later record can replace an entry. A scan therefore first notes where the entries are, until it finds one that is
//! known to be committed. By Raft's log matching property, the entries before that one are committed too.

use std::path::{Path, PathBuf};

use disk::{Disk, Open};
use raft::{Entry, Index, Term};

use crate::Error;
use crate::reader::{parse_entry, parse_snapshot};
use crate::record::{Kind, Record};
use crate::segment::{self, Frames, Name, Next};

/// Distance between the positions at which a read can begin.
const RUN_BYTES: u64 = 1 << 20;

/// A reader of the committed entries of a running member. It must not outlive the member's [`crate::Wal`].
pub struct Tail {
    dir: PathBuf,
    scan: Option<Scan>,
}

/// The position of a record.
#[derive(Clone, Copy)]
struct Position {
    segment: Name,
    offset: u64,
    chain: Option<u32>,
}

/// Consecutive entries of one term in one segment.
struct Run {
    start: Position,
    term: Term,
    first: Index,
    last: Index,
    /// Whether other entries follow in the file, even if they were replaced since.
    is_closed: bool,
}

struct Scan {
    /// The oldest segment that `runs` covers.
    oldest: Name,
    next: Position,
    /// The log as of `next`, without gaps.
    runs: Vec<Run>,
}

impl Tail {
    /// Creates a reader of the WAL in `dir`. Does not access the disk.
    pub fn new(dir: PathBuf) -> Tail {
        Tail { dir, scan: None }
    }

    /// Returns the entries from `first` up to the entry `committed`, or fewer once their size reaches `bytes_max`.
    /// Returns no entry if the WAL lacks any in that range, because of a purge or a snapshot from the leader.
    pub fn read(
        &mut self,
        disk: &dyn Disk,
        first: Index,
        committed: (Index, Term),
        bytes_max: usize,
    ) -> Result<Vec<Entry>, Error> {
        let names = segment::names(disk, &self.dir)?;
        let names = match segment::select_for_index(&self.dir, &names, first.0) {
            Err(Error::NotFound { .. }) => return Ok(Vec::new()),
            names => names?,
        };

        let oldest = names[0];
        let mut scan = match self.scan.take() {
            Some(scan) if (scan.oldest..=scan.next.segment).contains(&oldest) => Scan { oldest, ..scan },
            _ => Scan { oldest, next: Position::start(oldest), runs: Vec::new() },
        };
        scan.runs.retain(|run| run.start.segment >= oldest);
        let is_complete = scan.find(disk, &self.dir, names, committed)? && scan.term(first).is_some();

        let mut entries = Vec::new();
        let mut next = first;
        let mut bytes = 0;
        for run in scan.runs.iter().filter(|_| is_complete) {
            let last = run.last.min(committed.0);
            if (run.first..=last).contains(&next) && bytes < bytes_max {
                visit(disk, &self.dir, run.start, |_, record| {
                    if record.kind == Kind::Entry
                        && let entry = parse_entry(record.data)?
                        && entry.index == next
                    {
                        next = next.next();
                        bytes += entry.size();
                        entries.push(entry);
                    }
                    Ok(next <= last && bytes < bytes_max)
                })?;
            }
        }

        self.scan = Some(scan);
        Ok(entries)
    }
}

/// Returns what the last `segments_max` segments have of the log up to the entry `committed`: its first entry, and then the
/// last entry of each run of about a megabyte. The entries of a run have one term.
pub fn survey(
    disk: &dyn Disk,
    dir: &Path,
    segments_max: usize,
    committed: (Index, Term),
) -> Result<Vec<(Index, Term)>, Error> {
    let names = segment::names(disk, dir)?;
    let names = &names[names.len().saturating_sub(segments_max)..];
    let Some(&oldest) = names.first() else { return Ok(Vec::new()) };
    let mut scan = Scan { oldest, next: Position::start(oldest), runs: Vec::new() };
    if !scan.find(disk, dir, names, committed)? {
        return Ok(Vec::new());
    }

    let first = scan.runs.first().map(|run| (run.first, run.term));
    let mut ends = Vec::from_iter(first.into_iter().chain(scan.runs.iter().map(|run| (run.last, run.term))));
    ends.dedup();
    Ok(ends)
}

impl Position {
    fn start(segment: Name) -> Position {
        Position { segment, offset: 0, chain: None }
    }
}

impl Scan {
    fn term(&self, index: Index) -> Option<Term> {
        self.runs.iter().rfind(|run| run.first <= index).filter(|run| index <= run.last).map(|run| run.term)
    }

    /// Continues until the log contains an entry. Returns false if the WAL ends before.
    fn find(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        names: &[Name],
        (index, term): (Index, Term),
    ) -> Result<bool, Error> {
        for name in names {
            if *name >= self.next.segment && self.term(index) != Some(term) {
                let start = if *name == self.next.segment { self.next } else { Position::start(*name) };
                self.next = visit(disk, dir, start, |position, record| {
                    self.add(position, record)?;
                    Ok(self.term(index) != Some(term))
                })?;
            }
        }
        Ok(self.term(index) == Some(term))
    }

    fn add(&mut self, position: Position, record: &Record<'_>) -> Result<(), String> {
        match record.kind {
            Kind::Entry => self.add_entry(position, &parse_entry(record.data)?),
            Kind::Snapshot => {
                // A snapshot from the leader replaces a log that disagrees with it.
                let snapshot = parse_snapshot(record.data)?;
                if self.term(snapshot.index).is_some_and(|term| term != snapshot.term) {
                    self.runs.clear();
                }
            }
            Kind::Crc | Kind::Metadata | Kind::State => {}
        }
        Ok(())
    }

    fn add_entry(&mut self, start: Position, &Entry { index, term, .. }: &Entry) {
        self.runs.truncate(self.runs.partition_point(|run| run.first < index));
        if let Some(run) = self.runs.last_mut() {
            let is_near = run.start.segment == start.segment && start.offset - run.start.offset < RUN_BYTES;
            if run.last.next() < index {
                self.runs.clear();
            } else if run.last >= index {
                run.last = Index(index.0 - 1);
            } else if run.term == term && is_near && !run.is_closed {
                run.last = index;
                return;
            }
        }
        if let Some(run) = self.runs.last_mut() {
            run.is_closed = true;
        }
        self.runs.push(Run { start, term, first: index, last: index, is_closed: false });
    }
}

/// Passes the records of a segment from `position` on to `each`, while it returns true. Returns the next position.
fn visit(
    disk: &dyn Disk,
    dir: &Path,
    mut position: Position,
    mut each: impl FnMut(Position, &Record<'_>) -> Result<bool, String>,
) -> Result<Position, Error> {
    let segment = &segment::open_all(disk, dir, &[position.segment], Open::read())?[0];
    let mut frames = Frames::new(segment, position.chain)?;
    frames.at = position.offset;
    let mut continues = true;
    while continues && let Next::Record(record) = frames.next()? {
        continues =
            each(position, &record).map_err(|what| Error::damaged(&segment.path, position.offset, what))?;
        position.offset = frames.at;
        position.chain = frames.chain;
    }
    Ok(position)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{Options, SnapshotRecord, Wal};

    #[test]
    fn replaced_entries_are_never_returned() {
        for segment_bytes in [100, 10_000] {
            let disk = Arc::new(disk::MemDisk::new(0));
            let mut wal =
                Wal::create(disk.clone(), Path::new("/wal"), b"id", Options { segment_bytes }).unwrap();
            let append = |wal: &mut Wal, term, indexes: &[u64]| {
                let entry =
                    |index: &u64| Entry { index: Index(*index), term: Term(term), ..Entry::default() };
                wal.append(None, &Vec::from_iter(indexes.iter().map(entry))).unwrap();
                wal.sync().unwrap();
            };
            let mut tail = Tail::new("/wal".into());
            let mut terms = |first, last, term, bytes_max| -> Vec<u64> {
                let entries = tail.read(&*disk, Index(first), (Index(last), Term(term)), bytes_max);
                entries.unwrap().iter().map(|entry| entry.term.0).collect()
            };
            append(&mut wal, 1, &[1]);
            append(&mut wal, 2, &[2, 3]);
            append(&mut wal, 1, &[2, 3]);
            append(&mut wal, 3, &[3, 4, 5]);
            assert_eq!(terms(3, 4, 3, 1), [3]);
            assert_eq!(terms(1, 4, 3, 1000), [1, 1, 3, 3]);
            let conf_state = Some(Default::default());
            wal.save_snapshot(&SnapshotRecord { index: Index(5), term: Term(4), conf_state }).unwrap();
            append(&mut wal, 4, &[6]);
            assert!(terms(5, 6, 4, 1000).is_empty());
            assert_eq!(terms(6, 6, 4, 1000), [4]);
        }
    }
}
