//! Reads what follows the first unreadable record of the last segment. A crash leaves only parts of writes there that
//! were not synced, but a disk that loses a sector leaves complete later writes.

use std::path::PathBuf;

use raft::Index;

use crate::reader::{parse_entry, parse_state};
use crate::record::{self, HEADER_LEN, Record};
use crate::segment::{End, SECTOR, Segment, is_zeros};
use crate::{Error, Kind};

/// The data after the end of the readable log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// Path of the last segment.
    pub file: PathBuf,
    /// End of the readable log.
    pub offset: u64,
    /// Number of intact entries.
    pub entries: usize,
    /// The highest commit index of an intact hard state.
    pub commit: Index,
    /// Whether a record follows a hard state, which ends a write.
    pub has_several_writes: bool,
}

/// Returns `None` if only zeros follow the last complete record.
pub(crate) fn read(segment: &Segment, end: &End) -> Result<Option<Remains>, Error> {
    let failed = || Error::io("read", &segment.path);
    let len = segment.file.len().map_err(failed())?;
    if end.torn.is_none() && is_zeros(&*segment.file, end.offset, len).map_err(failed())? {
        return Ok(None);
    }

    let mut bytes = vec![0; (len - end.offset) as usize];
    segment.file.read_exact_at(&mut bytes, end.offset).map_err(failed())?;

    let mut remains = Remains { file: segment.path.clone(), offset: end.offset, ..Remains::default() };
    let mut rest = &bytes[..];
    let mut previous = None;
    let mut follows_state = false;
    while rest.len() >= HEADER_LEN as usize {
        let Some(record) = take_record(&mut rest) else {
            rest = skip_gap(rest);
            previous = None;
            continue;
        };

        // The checksums form a chain, so the first record after a gap only serves to verify the next.
        let Some((chain, kind)) = previous.replace((record.crc, record.kind)) else { continue };
        if crc32c::crc32c_append(chain, record.data) != record.crc {
            continue;
        }

        follows_state |= kind == Kind::State;
        remains.has_several_writes |= follows_state;
        match record.kind {
            Kind::Entry => remains.entries += usize::from(parse_entry(record.data).is_ok()),
            Kind::State => {
                remains.commit = remains.commit.max(parse_state(record.data).unwrap_or_default().commit)
            }
            Kind::Crc | Kind::Metadata | Kind::Snapshot => {}
        }
    }
    Ok(Some(remains))
}

/// Returns what follows a word that begins no record. Also skips whole sectors of zeros, which fill most of a segment.
pub(crate) fn skip_gap(bytes: &[u8]) -> &[u8] {
    let rest = &bytes[HEADER_LEN as usize..];
    let (sectors, _) = rest.as_chunks::<{ SECTOR as usize }>();
    let blank = sectors.iter().take_while(|sector| disk::is_zeros(*sector)).count();
    &rest[blank * SECTOR as usize..]
}

/// Removes a well-formed frame from `bytes`. Its data is skipped as a whole, because a client's value can look like a log.
pub(crate) fn take_record<'a>(bytes: &mut &'a [u8]) -> Option<Record<'a>> {
    let (field, body) = bytes.split_first_chunk()?;
    let len = record::decode_length(u64::from_le_bytes(*field)).filter(|len| *len > 0)?;
    let (frame, rest) = body.split_at_checked(usize::try_from(len + record::padding(len)).ok()?)?;
    let record = record::parse(&frame[..len as usize]).ok()?;
    *bytes = rest;
    Some(record)
}
