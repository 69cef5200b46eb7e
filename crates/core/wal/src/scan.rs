//! Reads all that is left of a damaged log. Only records with a right checksum count.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, File, Open};
use raft::{ConfChangeKind, Entry, Index, MemberId, Term};

use crate::reader::{parse_entry, parse_snapshot, parse_state};
use crate::record::{HEADER_LEN, Kind, Record};
use crate::remains::{skip_gap, take_record};
use crate::segment::Name;
use crate::{Error, SnapshotRecord, codec};

/// A segment exceeds 64 MB by at most one write.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// The places of the readable entries, and what the other records say.
#[derive(Default)]
pub struct LogScan {
    /// The ids of the member and of its cluster.
    pub ids: Option<(MemberId, u64)>,
    /// The highest index that any record or name mentions as saved.
    pub known_index: u64,
    /// Whether something unreadable follows the last entry, or the last segment is cut off.
    pub has_damaged_end: bool,
    /// Whether an earlier start has removed committed entries, and written others in their place.
    pub has_dropped_commits: bool,
    /// Whether the log has begun on restored data.
    pub is_restored: bool,
    /// The highest commit index.
    pub commit: u64,
    snapshot: SnapshotRecord,
    entries: BTreeMap<u64, Place>,
}

#[derive(Clone)]
struct Place {
    file: Arc<dyn File>,
    offset: u64,
    len: usize,
    term: Term,
    changes_members: bool,
}

impl LogScan {
    /// Reads the segments in `dir`, and the copies that a start has made before it cut one off.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<LogScan, Error> {
        let mut log = LogScan::default();
        let mut copies = Vec::new();
        let names = match disk.list(dir) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            listed => listed.map_err(Error::io("list", dir))?,
        };

        for name in names {
            let Some(parsed) = Name::parse(name.trim_end_matches(".broken")) else { continue };
            let path = dir.join(&name);
            let file = disk.open(&path, Open::read()).map_err(Error::io("open", &path))?;
            if name.ends_with(".broken") {
                let mut copy = LogScan::default();
                copy.add_segment(&file);
                copies.push(copy);
            } else {
                log.known_index = log.known_index.max(parsed.index.saturating_sub(1));
                log.add_segment(&file);
            }
        }

        for copy in copies {
            log.fill_from(copy);
        }
        log.known_index = log.known_index.max(log.commit).max(log.last().0.0);
        Ok(log)
    }

    fn add_segment(&mut self, file: &Arc<dyn File>) {
        let bytes =
            disk::read_what_is_left(&**file, 0, file.len().unwrap_or(0).min(SEGMENT_BYTES_MAX) as usize);

        // `chains` has the checksum of the last record as it is stored and as it is computed. Damage may have changed either.
        let mut rest = &bytes[..];
        let mut chains = None::<[u32; 2]>;
        let mut has_record = false;
        while let Some(word) = rest.get(..HEADER_LEN as usize) {
            let Some(record) = take_record(&mut rest) else {
                self.has_damaged_end |= word != [0; HEADER_LEN as usize];
                rest = skip_gap(rest);
                chains = None;
                continue;
            };

            let computed = chains.map(|chains| chains.map(|chain| crc32c::crc32c_append(chain, record.data)));
            chains = Some([record.crc, computed.map_or(record.crc, |computed| computed[0])]);
            let offset = (record.data.as_ptr().addr() - bytes.as_ptr().addr()) as u64;
            let is_head = !has_record && record.kind == Kind::Crc;
            has_record = true;
            if is_head {
                continue;
            }

            let is_intact = computed.is_some_and(|computed| computed.contains(&record.crc));
            let added = if is_intact { self.add(&record, file, offset) } else { None };
            if added.is_none() {
                self.has_damaged_end = true;
            }
        }
        // Only the last segment ends with zeros. The first entry of the next one clears this.
        self.has_damaged_end |= chains.is_some() || !has_record;
    }

    /// Records an intact record at `offset` of `file`. Returns `None` if its content is impossible.
    fn add(&mut self, record: &Record<'_>, file: &Arc<dyn File>, offset: u64) -> Option<()> {
        match record.kind {
            Kind::Entry => {
                let entry = parse_entry(record.data).ok().filter(|entry| entry.index <= Index::MAX)?;
                // A hard state with a damaged record type looks like an empty conf change.
                if entry.changes_members() && entry.data.is_empty() {
                    return None;
                }
                // No write replaces a committed entry, so this is an old block of the disk.
                if entry.index.0 <= self.commit.min(self.last().0.0) {
                    return None;
                }
                if entry.index <= self.last().0 {
                    self.entries.split_off(&entry.index.0);
                }

                let place = Place {
                    file: file.clone(),
                    offset,
                    len: record.data.len(),
                    term: entry.term,
                    changes_members: entry.changes_members(),
                };
                self.entries.insert(entry.index.0, place);
                self.has_damaged_end = false;
            }
            Kind::State => {
                let state = parse_state(record.data).ok().filter(|state| state.term.0 > 0)?;
                self.commit = self.commit.max(state.commit.0);
            }
            Kind::Snapshot => {
                let snapshot = parse_snapshot(record.data).ok()?;
                self.is_restored |= snapshot.term == Term(1);
                // A snapshot from the leader replaces the entries that were not committed.
                if snapshot.index.0 > self.commit
                    && self.term_at(snapshot.index.0).is_some_and(|term| term != snapshot.term)
                {
                    self.entries.split_off(&(self.commit + 1));
                }
                self.snapshot = snapshot;
            }
            Kind::Metadata => self.ids = self.ids.or(Some(codec::decode_metadata(record.data).ok()?)),
            Kind::Crc => return None,
        }
        Some(())
    }

    /// Adds the entries that only the `.broken` copy of a segment still has.
    fn fill_from(&mut self, copy: LogScan) {
        for (index, place) in copy.entries {
            let before =
                self.entries.range(..=index).next_back().map_or(place.term, |(_, before)| before.term);
            if before > place.term {
                self.has_dropped_commits |= index <= copy.commit;
            } else if index > self.last().0.0 || (before == place.term && index <= copy.commit) {
                self.has_damaged_end |= index > self.last().0.0;
                self.entries.entry(index).or_insert(place);
            }
        }
    }

    /// Returns the index and the term of the last entry, or zeros.
    pub fn last(&self) -> (Index, Term) {
        self.entries.last_key_value().map(|(index, place)| (Index(*index), place.term)).unwrap_or_default()
    }

    /// Returns the last readable entry that is known to be committed.
    pub fn last_committed(&self) -> Option<(Index, Term)> {
        self.entries.range(..=self.commit).next_back().map(|(index, place)| (Index(*index), place.term))
    }

    /// Returns the term of an entry, if it is readable.
    pub fn term_at(&self, index: u64) -> Option<Term> {
        self.entries.get(&index).map(|place| place.term)
    }

    /// Returns whether the entry at `index` has another term than a database says. Old databases say 0.
    pub fn contradicts(&self, index: u64, term: u64) -> bool {
        term > 0 && self.term_at(index).is_some_and(|own| own.0 != term)
    }

    /// Returns the ranges of indexes that are missing after `index`.
    pub fn gaps_after(&self, index: u64) -> Vec<RangeInclusive<u64>> {
        let mut next = index.saturating_add(1);
        let present =
            self.entries.range(next..).map(|(index, _)| *index).chain([self.known_index.saturating_add(1)]);

        let mut gaps = Vec::new();
        for index in present {
            let gap = next..=index - 1;
            if !gap.is_empty() {
                gaps.push(gap);
            }
            next = index.saturating_add(1);
        }
        gaps
    }

    /// Returns the last entry that the log reaches from `index` without a gap.
    pub fn reach(&self, index: u64) -> u64 {
        self.gaps_after(index).first().map_or(self.known_index.max(index), |gap| gap.start() - 1)
    }

    /// Returns the readable entries after `index`.
    pub fn entries_after(&self, index: u64) -> impl Iterator<Item = Entry> {
        self.entries.range(index.saturating_add(1)..).filter_map(|(_, place)| place.read())
    }

    /// Like [`LogScan::entries_after`], for the changes of members.
    pub fn changes_after(&self, index: u64) -> impl Iterator<Item = Entry> {
        self.entries
            .range(index.saturating_add(1)..)
            .filter(|(_, place)| place.changes_members)
            .filter_map(|(_, place)| place.read())
    }

    /// Returns the number of voters at the end, if the log tells.
    pub fn voter_count(&self) -> Option<usize> {
        let mut voters =
            BTreeSet::from_iter(self.snapshot.conf_state.iter().flat_map(|state| state.voters.clone()));
        for (change, _) in
            self.changes_after(self.snapshot.index.0).flat_map(|entry| codec::conf_change_of(&entry))
        {
            match change.kind {
                ConfChangeKind::AddNode => _ = voters.insert(change.node_id),
                ConfChangeKind::RemoveNode => _ = voters.remove(&change.node_id),
                _ => {}
            }
        }
        voters.contains(&self.ids?.0).then_some(voters.len())
    }
}

impl Place {
    fn read(&self) -> Option<Entry> {
        let mut bytes = vec![0; self.len];
        self.file.read_exact_at(&mut bytes, self.offset).ok()?;
        parse_entry(&bytes).ok()
    }
}
