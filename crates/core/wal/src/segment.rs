//! Segment files: names, selection and reading.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, File, Lock, Open};

use crate::Error;
use crate::record::{self, HEADER_LEN, Kind, Record};

/// The disk writes sectors atomically. A crash may lose some sectors of a write.
pub(crate) const SECTOR: u64 = 512;
/// Number of records in the head of a segment: the checksum and the metadata.
const HEAD_RECORDS: usize = 2;
/// Size of the read buffer.
const WINDOW: usize = 1 << 20;
/// Names of segments that are being created. They alternate, as in etcd.
pub(crate) const TEMPORARY_NAMES: [&str; 2] = ["0.tmp", "1.tmp"];

/// Name of a segment: its sequence number and the index of the first entry that it may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Name {
    pub(crate) seq: u64,
    pub(crate) index: u64,
}

impl Name {
    pub(crate) fn parse(name: &str) -> Option<Name> {
        let (seq, index) = name.strip_suffix(".wal")?.split_once('-')?;
        let hex = |digits: &str| match digits.len() {
            16 => u64::from_str_radix(digits, 16).ok(),
            _ => None,
        };
        let parsed = Name { seq: hex(seq)?, index: hex(index)? };
        (parsed.to_string() == name).then_some(parsed)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.seq, self.index)
    }
}

/// Returns all segments in `dir`, in order. Ignores other files.
pub(crate) fn names(disk: &dyn Disk, dir: &Path) -> Result<Vec<Name>, Error> {
    let names = disk.list(dir).map_err(Error::io("list", dir))?;
    Ok(names.iter().filter_map(|name| Name::parse(name)).collect())
}

/// Returns the names of the segments. If there are several and the last one is empty or contains only zeros, as a crash
/// can leave a new file, it is returned separately.
pub(crate) fn non_empty(disk: &dyn Disk, dir: &Path) -> Result<(Vec<Name>, Option<Name>), Error> {
    let mut names = names(disk, dir)?;
    let empty = match &names[..] {
        [.., _, last] if is_empty(disk, &dir.join(last.to_string()))? => names.pop(),
        _ => None,
    };
    Ok((names, empty))
}

fn is_empty(disk: &dyn Disk, path: &Path) -> Result<bool, Error> {
    let file = disk.open(path, Open::read()).map_err(Error::io("open", path))?;
    let len = file.len().map_err(Error::io("read", path))?;
    let empty =
        is_zeros(&*file, 0, len.min(HEADER_LEN)).and_then(|empty| Ok(empty && is_zeros(&*file, 0, len)?));
    empty.map_err(Error::io("read", path))
}

/// Returns whether `file` contains only zeros from `at` to `len`.
pub(crate) fn is_zeros(file: &dyn File, mut at: u64, len: u64) -> std::io::Result<bool> {
    let mut chunk = vec![0; (WINDOW as u64).min(len.saturating_sub(at)) as usize];
    while at < len {
        let n = chunk.len().min((len - at) as usize);
        file.read_exact_at(&mut chunk[..n], at)?;
        if !disk::is_zeros(&chunk[..n]) {
            return Ok(false);
        }
        at += n as u64;
    }
    Ok(true)
}

/// Returns the segments needed to read the entries after `index`. Returns an error if one of them is missing.
pub(crate) fn select_for_index<'a>(dir: &Path, names: &'a [Name], index: u64) -> Result<&'a [Name], Error> {
    let first = names.iter().rposition(|name| name.index <= index);
    let first = first.ok_or(Error::NotFound { dir: dir.to_owned(), index: raft::Index(index) })?;
    check_consecutive(dir, &names[first..])?;
    Ok(&names[first..])
}

/// Checks that the sequence numbers are consecutive.
pub(crate) fn check_consecutive(dir: &Path, names: &[Name]) -> Result<(), Error> {
    for pair in names.windows(2) {
        if pair[1].seq != pair[0].seq + 1 {
            let what = format!("segment missing after {}", pair[0]);
            return Err(Error::damaged(&dir.join(pair[1].to_string()), 0, what));
        }
    }
    Ok(())
}

/// An open segment.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) name: Name,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn File>,
}

impl Segment {
    /// Creates, locks and preallocates a segment under a temporary name. Removes the content of an existing file.
    pub(crate) fn create(disk: &dyn Disk, dir: &Path, name: Name, len: u64) -> Result<Segment, Error> {
        let path = dir.join(TEMPORARY_NAMES[(name.seq % 2) as usize]);
        let file = disk
            .open(&path, Open::truncate(crate::SEGMENT_PERMISSIONS).sequential())
            .map_err(Error::io("create", &path))?;
        if !file.lock(Lock::Ofd).map_err(Error::io("lock", &path))? {
            return Err(Error::Locked { file: path });
        }
        let segment = Segment { name, path, file };
        segment.preallocate(disk, 0, len)?;
        Ok(segment)
    }

    /// Extends the file from `old_len` to `len` bytes if the disk can spare them. Otherwise it grows with each write.
    pub(crate) fn preallocate(&self, disk: &dyn Disk, old_len: u64, len: u64) -> Result<(), Error> {
        debug_assert!(old_len <= len);
        if !disk::can_spare(disk, disk::parent(&self.path), len - old_len) {
            return Ok(());
        }
        let allocated = match self.file.allocate(len) {
            // A failed allocation can keep the blocks that it has found.
            Err(error) if disk::is_full(&error) => self.file.set_len(old_len),
            other => other,
        };
        allocated.map_err(Error::io("allocate", &self.path))
    }

    /// Appends an empty length field to a file that ends with its last record, at `len`. Without zeros after that
    /// record, [`crate::LogScan`] must assume that the file was cut off. The log is valid either way, so errors are ignored.
    pub(crate) fn mark_end(&self, len: u64) {
        let _ = self.file.set_len(len + crate::record::HEADER_LEN);
    }
}

pub(crate) fn open_all(
    disk: &dyn Disk,
    dir: &Path,
    names: &[Name],
    options: Open,
) -> Result<Vec<Segment>, Error> {
    let open = |name: &Name| {
        let path = dir.join(name.to_string());
        let file = disk.open(&path, options).map_err(Error::io("open", &path))?;
        Ok(Segment { name: *name, path, file })
    };
    names.iter().map(open).collect()
}

/// Position after the last record.
pub(crate) struct End {
    /// Offset after the last complete record in the last segment.
    pub(crate) offset: u64,
    /// Value of the checksum chain at that offset.
    pub(crate) chain: u32,
    /// Set if an incomplete write follows, with a description.
    pub(crate) torn: Option<String>,
}

/// Calls `visit` with all records of consecutive segments. `visit` can reject a record with a description of the
/// problem.
pub(crate) fn scan(
    segments: &[Segment],
    mut visit: impl FnMut(&Segment, u64, &Record<'_>) -> Result<(), String>,
) -> Result<End, Error> {
    let mut end = End { offset: 0, chain: 0, torn: None };
    let mut chain = None;
    for (at, segment) in segments.iter().enumerate() {
        // Only the first segment may begin with any checksum. Otherwise a segment of another log would go unnoticed.
        debug_assert_eq!(chain.is_none(), at == 0);
        debug_assert!(end.torn.is_none(), "records would follow a torn write");
        let mut frames = Frames::new(segment, chain)?;
        let mut count = 0;

        loop {
            let offset = frames.at;
            let damaged = |what: String| Error::damaged(&segment.path, offset, what);
            match frames.next()? {
                Next::Record(record) => {
                    check_head(count, record.kind).map_err(damaged)?;
                    visit(segment, offset, &record).map_err(damaged)?;
                    count += 1;
                }
                // No crash can tear a head or an earlier segment: both are synced before a new segment gets its name.
                Next::Torn(what) if at + 1 < segments.len() || count < HEAD_RECORDS => {
                    return Err(damaged(what));
                }
                Next::End if count < HEAD_RECORDS => return Err(damaged("segment has no head".into())),
                Next::Torn(what) => {
                    end.torn = Some(what);
                    break;
                }
                Next::End => break,
            }
        }

        end.offset = frames.at;
        end.chain = frames.chain.unwrap_or(0);
        chain = frames.chain;
    }
    Ok(end)
}

/// Returns the metadata from the head of a segment.
pub(crate) fn metadata(segment: &Segment) -> Result<Bytes, Error> {
    let mut frames = Frames::new(segment, None)?;
    let mut position = 0;
    loop {
        let offset = frames.at;
        let damaged = |what: String| Error::damaged(&segment.path, offset, what);
        let record = match frames.next()? {
            Next::Record(record) => record,
            Next::Torn(what) => return Err(damaged(what)),
            Next::End => return Err(damaged("segment has no head".into())),
        };
        check_head(position, record.kind).map_err(damaged)?;
        if record.kind == Kind::Metadata {
            return Ok(Bytes::copy_from_slice(record.data));
        }
        position += 1;
    }
}

/// Checks that a segment begins with a checksum record and a metadata record. Any other type at these positions
/// indicates damage.
fn check_head(position: usize, kind: Kind) -> Result<(), String> {
    match (position, kind) {
        (0, Kind::Crc) | (1, Kind::Metadata) | (HEAD_RECORDS.., _) => Ok(()),
        _ => Err(format!("record type {} in segment head", kind as u8)),
    }
}

pub(crate) enum Next<'a> {
    Record(Record<'a>),
    /// No more records: the end of the file, or zeros.
    End,
    /// The record is incomplete. In the last segment this is caused by a crash during a write.
    Torn(String),
}

/// Reads the frames of a segment.
pub(crate) struct Frames<'a> {
    segment: &'a Segment,
    len: u64,
    /// Offset of the next frame.
    pub(crate) at: u64,
    /// Checksum chain, or `None` before the first record.
    pub(crate) chain: Option<u32>,
    window: Vec<u8>,
    window_at: u64,
}

impl<'a> Frames<'a> {
    pub(crate) fn new(segment: &'a Segment, chain: Option<u32>) -> Result<Frames<'a>, Error> {
        let len = segment.file.len().map_err(Error::io("read", &segment.path))?;
        Ok(Frames { segment, len, at: 0, chain, window: Vec::new(), window_at: 0 })
    }

    /// Loads `[offset, end)` into the buffer and returns its range there.
    fn load(&mut self, offset: u64, end: u64) -> Result<std::ops::Range<usize>, Error> {
        // A length from the file must be checked first, because it determines the size of the buffer.
        debug_assert!(offset <= end && end <= self.len, "{offset}..{end} is not within {} bytes", self.len);
        if offset < self.window_at || end > self.window_at + self.window.len() as u64 {
            let n = (end - offset).max(WINDOW as u64).min(self.len - offset);
            self.window.clear();
            disk::pad_with_zeros(&mut self.window, n as usize);
            self.window_at = offset;
            let read = self.segment.file.read_exact_at(&mut self.window, offset);
            read.map_err(Error::io("read", &self.segment.path))?;
        }
        let start = (offset - self.window_at) as usize;
        Ok(start..start + (end - offset) as usize)
    }

    fn damaged(&self, what: impl Into<String>) -> Error {
        Error::damaged(&self.segment.path, self.at, what)
    }

    pub(crate) fn next(&mut self) -> Result<Next<'_>, Error> {
        // Frames are aligned, so a length field lies within one sector and is written entirely or not at all.
        debug_assert!(self.at.is_multiple_of(HEADER_LEN));
        let left = self.len.checked_sub(self.at).ok_or_else(|| self.damaged("segment was truncated"))?;
        if left < HEADER_LEN {
            let rest = self.load(self.at, self.len)?;
            let zeros = disk::is_zeros(&self.window[rest]);
            return Ok(if zeros { Next::End } else { Next::Torn("file ends within a length field".into()) });
        }

        let header = self.load(self.at, self.at + HEADER_LEN)?;
        // The length field is little-endian.
        let field = self.window[header].iter().rev().fold(0, |field, byte| field << 8 | u64::from(*byte));
        if field == 0 {
            return self.end();
        }
        let Some(len) = record::decode_length(field) else {
            return self.noise("invalid length field".into());
        };

        let framed = len + record::padding(len);
        if framed > left - HEADER_LEN {
            return self.incomplete_record(len);
        }

        let body = self.load(self.at + HEADER_LEN, self.at + HEADER_LEN + framed)?;
        match check(&self.window[body.clone()], len, self.chain) {
            Ok((range, kind, crc)) => {
                self.at += HEADER_LEN + framed;
                self.chain = Some(crc);
                let data = &self.window[body.start + range.start..body.start + range.end];
                Ok(Next::Record(Record { kind, crc, data }))
            }
            // A crash loses whole sectors. Taking any other mismatch for a torn write could drop acknowledged entries.
            Err(what) if has_lost_sector(&self.window[body], self.at + HEADER_LEN) => Ok(Next::Torn(what)),
            Err(what) => Err(self.damaged(what)),
        }
    }

    /// A length field of zero ends the log. The rest of the sector must be zero too, because it was written together
    /// with the length field.
    fn end(&mut self) -> Result<Next<'_>, Error> {
        let sector_end = (self.at / SECTOR + 1) * SECTOR;
        let rest = self.load(self.at, sector_end.min(self.len))?;
        if disk::is_zeros(&self.window[rest]) {
            return Ok(Next::End);
        }
        self.noise("length field is zero, but data follows".into())
    }

    /// Handles an impossible length field. Some disks leave noise where a write did not arrive, and Go etcd ends the log
    /// there. It is damage only if a record begins here or later.
    fn noise(&mut self, what: String) -> Result<Next<'_>, Error> {
        let rest = self.load(self.at + HEADER_LEN, self.len)?;
        let rest = &self.window[rest];
        let is_record = |at: usize| crate::remains::take_record(&mut &rest[at..]).is_some();
        let has_record =
            record::has_fields(rest) || (0..rest.len()).step_by(HEADER_LEN as usize).any(is_record);
        if has_record { Err(self.damaged(what)) } else { Ok(Next::Torn(what)) }
    }

    /// Handles a record that exceeds the file: either the crash prevented the growth of the file, or the length is
    /// wrong.
    fn incomplete_record(&mut self, len: u64) -> Result<Next<'_>, Error> {
        let body = self.load(self.at + HEADER_LEN, self.len)?;
        let body = &self.window[body];
        let what = format!("file ends within a record of {len} bytes");
        if has_lost_sector(body, self.at + HEADER_LEN) || record::is_record_prefix(body, len) {
            Ok(Next::Torn(what))
        } else {
            self.noise(what)
        }
    }
}

/// Verifies a record and its padding. Returns the range of its data, its type and the new value of the checksum chain.
fn check(body: &[u8], len: u64, chain: Option<u32>) -> Result<(std::ops::Range<usize>, Kind, u32), String> {
    debug_assert_eq!(body.len() as u64, len + record::padding(len));
    let (bytes, pad) = body.split_at(len as usize);
    let record = record::parse(bytes)?;
    // The checksum does not cover the padding.
    if pad.iter().any(|b| *b != 0) {
        return Err("padding is not zero".into());
    }

    if record.kind == Kind::Crc {
        if chain.is_some_and(|chain| chain != record.crc) || !record.data.is_empty() {
            return Err("crc mismatch between records".into());
        }
    } else if crc32c::crc32c_append(chain.unwrap_or(0), record.data) != record.crc {
        return Err("crc mismatch".into());
    }
    Ok((bytes.len() - record.data.len()..bytes.len(), record.kind, record.crc))
}

/// Returns whether all bytes of the record within one of its sectors are zero. Then this sector may not have been
/// written before a crash (docs/formats/wal.md, "Incomplete writes").
fn has_lost_sector(mut bytes: &[u8], mut offset: u64) -> bool {
    while !bytes.is_empty() {
        let n = ((SECTOR - offset % SECTOR) as usize).min(bytes.len());
        let (chunk, rest) = bytes.split_at(n);
        if disk::is_zeros(chunk) {
            return true;
        }
        bytes = rest;
        offset += n as u64;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_in_etcd_format_are_segments() {
        let name = Name { seq: 1, index: 0xab };
        assert_eq!(name.to_string(), "0000000000000001-00000000000000ab.wal");
        assert_eq!(Name::parse(&name.to_string()), Some(name));
        for other in [
            "0.tmp",
            "1-ab.wal",
            "0000000000000001-00000000000000AB.wal",
            "0000000000000001-00000000000000ab.wal.broken",
        ] {
            assert_eq!(Name::parse(other), None, "{other}");
        }
    }

    #[test]
    fn needed_segments_begin_with_the_last_one_at_or_before_the_index() {
        let dir = Path::new("/w");
        let names: Vec<_> =
            [(3, 10), (4, 20), (5, 20), (6, 30)].map(|(seq, index)| Name { seq, index }).into();
        let seqs = |index| select_for_index(dir, &names, index).map(|names| names[0].seq);
        assert_eq!(
            (seqs(10).unwrap(), seqs(19).unwrap(), seqs(20).unwrap(), seqs(99).unwrap()),
            (3, 3, 5, 6)
        );
        assert!(matches!(seqs(9), Err(Error::NotFound { .. })));
        let gap = [names[0], names[2]];
        assert!(matches!(select_for_index(dir, &gap, 10), Err(Error::Damaged { .. })));
    }

    #[test]
    fn sector_is_lost_if_all_bytes_of_the_record_in_it_are_zero() {
        assert!(!has_lost_sector(&[1; 600], 500));
        let mut bytes = vec![1; 600];
        bytes[12..524].fill(0);
        assert!(has_lost_sector(&bytes, 500));
        bytes[523] = 1;
        assert!(!has_lost_sector(&bytes, 500));
        bytes[..12].fill(0);
        assert!(has_lost_sector(&bytes, 500));
    }
}
