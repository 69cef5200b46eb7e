//! Committed entries, and the step that decodes their requests.

use raft::{Entry, Index};
use store::DecodedEntry;

/// Maximum number of bytes of a batch that are decoded in advance. A decoded txn can need many times the memory of its
/// entry.
const DECODED_BYTES_MAX: usize = 64 << 10;

/// Committed entries in the order of their indexes.
#[derive(Debug)]
pub struct EntryBatch {
    entries: Vec<Entry>,
    /// The requests of the first entries, after [`EntryBatch::decode`].
    decoded: Vec<DecodedEntry>,
    /// The last entry that was committed before this process had it.
    last_missed: Index,
}

/// An entry of an [`EntryBatch`].
#[derive(Clone, Copy, Debug)]
pub struct BatchEntry<'a> {
    /// The entry as it is stored in the log.
    pub entry: &'a Entry,
    /// Its request, if that was decoded in advance.
    pub(crate) decoded: Option<&'a DecodedEntry>,
    /// Whether the entry was committed before this process had it.
    pub(crate) is_missed: bool,
}

impl EntryBatch {
    pub(crate) fn new(entries: Vec<Entry>, last_missed: Index) -> EntryBatch {
        EntryBatch { entries, decoded: Vec::new(), last_missed }
    }

    /// Returns the entries from `position` on.
    pub(crate) fn rest(&self, position: usize) -> EntryBatch {
        EntryBatch::new(self.entries[position..].to_vec(), self.last_missed)
    }

    /// Returns the entries.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Decodes the requests in advance, up to 64 KiB or the first membership change. Does not block and does not use
    /// the store, so any thread can call it while earlier batches are being applied. The [`Applier`](crate::Applier)
    /// decodes the remaining entries itself.
    pub fn decode(&mut self) {
        let mut bytes = 0;
        let within_limit = self.entries.iter().take_while(|entry| {
            bytes += entry.data.len();
            bytes <= DECODED_BYTES_MAX && !entry.changes_members()
        });
        self.decoded
            .extend(within_limit.skip(self.decoded.len()).map(|entry| DecodedEntry::new(&entry.data)));
    }

    /// Returns whether all entries are decoded, and each can be applied within a few microseconds.
    pub(crate) fn is_cheap_to_apply(&self) -> bool {
        self.decoded.len() == self.entries.len() && self.decoded.iter().all(DecodedEntry::is_cheap_to_apply)
    }

    /// Returns the entries in the form in which the [`Applier`](crate::Applier) takes them.
    pub fn iter(&self) -> impl Iterator<Item = BatchEntry<'_>> {
        let entries = self.entries.iter().enumerate();
        entries.map(|(position, entry)| BatchEntry {
            entry,
            decoded: self.decoded.get(position),
            is_missed: entry.index <= self.last_missed,
        })
    }
}

#[cfg(test)]
mod tests {
    use raft::{EntryKind, Term};

    use super::*;

    fn decoded_count(entries: &[(EntryKind, usize)]) -> usize {
        let entry =
            |&(kind, bytes)| Entry { term: Term(1), index: Index(1), kind, data: vec![0; bytes].into() };
        let mut batch = EntryBatch::new(entries.iter().map(entry).collect(), Index(0));
        // The second call must not exceed the limit.
        batch.decode();
        batch.decode();
        batch.iter().filter_map(|entry| entry.decoded).count()
    }

    #[test]
    fn decoding_stops_at_the_size_limit_and_at_a_membership_change() {
        let half = (EntryKind::Normal, DECODED_BYTES_MAX / 2);
        assert_eq!(decoded_count(&[half; 3]), 2);
        assert_eq!(decoded_count(&[half, (EntryKind::ConfChange, 0), half]), 1);
    }
}
