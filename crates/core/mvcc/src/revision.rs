//! Revisions, and the keys of bucket `key`. See `docs/formats/buckets.md` for the encoding.

use std::fmt;

/// Identifies a change: the transaction that made it, and its position within the transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// Number of the write transaction. The first one of a store is 2.
    pub main: i64,
    /// Position of the change within the transaction, from 0.
    pub sub: i64,
}

/// Length of an encoded revision in bytes.
pub(crate) const REVISION_LEN: usize = 17;
const SEPARATOR: u8 = b'_';
const TOMBSTONE_MARK: u8 = b't';

impl Revision {
    /// Creates a revision.
    pub const fn new(main: i64, sub: i64) -> Revision {
        Revision { main, sub }
    }

    /// Encodes the bucket key of a put: 17 bytes, which sort like revisions.
    pub fn to_bytes(self) -> [u8; REVISION_LEN] {
        let mut out = [0; REVISION_LEN];
        out[..8].copy_from_slice(&self.main.to_be_bytes());
        out[8] = SEPARATOR;
        out[9..].copy_from_slice(&self.sub.to_be_bytes());
        out
    }

    /// Encodes the bucket key of a tombstone: the revision and a mark, 18 bytes.
    pub fn to_tombstone_bytes(self) -> [u8; REVISION_LEN + 1] {
        let mut out = [TOMBSTONE_MARK; REVISION_LEN + 1];
        out[..REVISION_LEN].copy_from_slice(&self.to_bytes());
        out
    }

    /// Decodes a revision without tombstone mark, as the compact revisions in bucket `meta` are stored.
    pub fn from_bytes(bytes: &[u8]) -> Option<Revision> {
        match RecordKey::from_bytes(bytes)? {
            RecordKey { revision, tombstone: false } => Some(revision),
            _ => None,
        }
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.main, self.sub)
    }
}

/// A decoded key of bucket `key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordKey {
    /// Revision that wrote the record.
    pub revision: Revision,
    /// Whether the record is a tombstone.
    pub tombstone: bool,
}

impl RecordKey {
    /// Decodes 17 or 18 bytes. Returns `None` for any other length, separator or mark, and for negative numbers.
    pub fn from_bytes(bytes: &[u8]) -> Option<RecordKey> {
        let tombstone = match bytes {
            [_, ..] if bytes.len() == REVISION_LEN => false,
            [.., TOMBSTONE_MARK] if bytes.len() == REVISION_LEN + 1 => true,
            _ => return None,
        };
        let main = i64::from_be_bytes(bytes[..8].try_into().ok()?);
        let sub = i64::from_be_bytes(bytes[9..REVISION_LEN].try_into().ok()?);
        if bytes[8] != SEPARATOR || main < 0 || sub < 0 {
            return None;
        }
        Some(RecordKey { revision: Revision { main, sub }, tombstone })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_encodes_as_two_big_endian_numbers_separated_by_underscore() {
        let bytes = Revision::new(2, 0x0102).to_bytes();
        assert_eq!(bytes, *b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\x01\x02");
        assert_eq!(Revision::from_bytes(&bytes), Some(Revision::new(2, 0x0102)));
    }

    #[test]
    fn tombstone_encodes_with_a_mark_after_the_revision() {
        let bytes = Revision::new(7, 1).to_tombstone_bytes();
        assert_eq!(bytes[17], b't');
        let key = RecordKey::from_bytes(&bytes).unwrap();
        assert_eq!(key, RecordKey { revision: Revision::new(7, 1), tombstone: true });
        assert_eq!(Revision::from_bytes(&bytes), None);
    }

    #[test]
    fn malformed_revisions_are_rejected() {
        let good = Revision::new(7, 1).to_tombstone_bytes();
        for length in 0..16 {
            assert_eq!(RecordKey::from_bytes(&good[..length]), None);
        }
        for (at, byte) in [(0, 0x80), (9, 0xff), (8, b'-'), (17, b'u')] {
            let mut bad = good;
            bad[at] = byte;
            assert_eq!(RecordKey::from_bytes(&bad), None, "byte {at}");
        }
    }
}
