//! Range results whose records are read lazily. Until a record is read, it takes a few bytes of memory.
//!
//! The length of the response must be known before its first record is sent. A first pass over the index determines it,
//! together with the revisions of the records. The records are then looked up in batches, each sorted by revision,
//! because that is their order in the file. This is much cheaper than looking them up in key order.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Deref};

use backend::{Bucket, Lookup, ReadTx, RevocableTx, ValueLocation, ValueRef, YieldBudget};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use crate::key_index::KeyMeta;
use crate::revision::REVISION_LEN;
use crate::select::{self, Sink};
use crate::{Error, KvReader, RangeQuery, RangeResult, Revision, View};

/// Tag of field 2 (`RangeResponse.kvs`), length-delimited.
const FIELD_TAG: u8 = 0x12;
/// Maximum length of the record of a single key that is copied into the response. Longer records are read while they
/// are sent.
const BUFFERED_BYTES_MAX: usize = 16 << 10;
/// Records looked up at once. Each may have to be read from disk, while other connections of the same thread wait.
const BATCH: usize = 256;
/// Cost of looking up a batch, as counted by [`YieldBudget`].
const YIELD_UNITS_PER_BATCH: usize = 32;
/// Number of records to prefetch into the CPU cache while others are copied.
const PREFETCH: usize = 8;
/// Size of the chunks of [`PackedRevisions`], which are freed as they are consumed.
const CHUNK_BYTES: usize = if cfg!(test) { 64 } else { 64 * 1024 };

/// The result of a [`RangeQuery`], encoded while it is read: each record is an `mvccpb.KeyValue` in field 2.
///
/// The contents are fixed at creation; later writes do not change them. While the client does not read, the pages and
/// write buffers that a lazy range pins are bounded (see [`RevocableTx`]). Once its transaction has been revoked, a
/// compaction may end it with an error.
#[derive(Clone)]
pub struct LazyRange {
    tx: RevocableTx,
    shared: std::sync::Arc<crate::kv::Shared>,
    revisions: PackedRevisions,
    /// The revisions being read, and their records.
    batch: Vec<Revision>,
    found: Vec<LocatedRecord>,
    /// Number of records of the batch that have been read.
    batch_pos: usize,
    /// Bytes of the next record that have been read, including its tag and length.
    record_offset: usize,
    /// Whether the first transaction was revoked. A compaction may have removed records since.
    revoked: bool,
    yields: YieldBudget,
    len: usize,
    encoded_len: usize,
    count: i64,
    more: bool,
    last_key: Option<Bytes>,
    revision: i64,
}

/// The result of a [`RangeQuery`] for a client that may read slowly.
pub enum MaybeLazyRange {
    /// The whole result in memory.
    InMemory(RangeResult),
    /// Records are read from the store when they are sent.
    Lazy(Box<LazyRange>),
}

/// A record that has been looked up.
#[derive(Clone)]
enum LocatedRecord {
    InFile(ValueLocation),
    Pending(Bytes),
}

impl RangeQuery {
    /// Whether the result contains whole records, as [`KvReader::lazy_range`] requires.
    pub fn wants_records(&self) -> bool {
        !self.keys_only && !self.count_only
    }
}

impl KvReader {
    /// Reads a range like [`KvReader::range`], but lazily if the result may be large.
    ///
    /// # Errors
    /// See [`KvReader::range`].
    pub fn maybe_lazy_range(&self, query: &RangeQuery) -> Result<MaybeLazyRange, Error> {
        if query.wants_records() && !query.end.is_empty() {
            return self.lazy_range(query).map(|lazy| MaybeLazyRange::Lazy(Box::new(lazy)));
        }
        loop {
            let result = self.view(query.revision).and_then(|view| {
                let selected = view.select(query)?;
                let len = selected.found.first().map_or(1, |found| found.meta.record_len as usize);
                if query.wants_records() && !(1..=BUFFERED_BYTES_MAX).contains(&len) {
                    return LazyRange::new(self, view, query)
                        .map(|lazy| MaybeLazyRange::Lazy(Box::new(lazy)));
                }
                view.fetch(selected, query).map(MaybeLazyRange::InMemory)
            });
            match result {
                // The revision was compacted during the read: retry, as in `view`.
                Err(Error::Compacted) if query.revision <= 0 => {}
                result => return result.inspect_err(|error| self.shared.record_damage(error)),
            }
        }
    }

    /// Reads the records of a range without keeping them, and returns the first damage.
    pub fn find_damage(&self, query: &RangeQuery) -> Option<Error> {
        const PART_BYTES: usize = 64 << 10;
        let read = self.maybe_lazy_range(query).and_then(|range| {
            let MaybeLazyRange::Lazy(mut range) = range else { return Ok(()) };
            let mut part = BytesMut::new();
            while !range.is_empty() {
                part.clear();
                range.read(&mut part, PART_BYTES)?;
            }
            Ok(())
        });
        read.err().filter(Error::is_damage)
    }

    /// Reads a range like [`KvReader::range`], but lazily. The query must satisfy [`RangeQuery::wants_records`].
    ///
    /// # Errors
    /// [`Error::FutureRevision`], [`Error::Compacted`]. Missing records are usually reported by [`LazyRange::read`].
    pub fn lazy_range(&self, query: &RangeQuery) -> Result<LazyRange, Error> {
        loop {
            match self.view(query.revision).and_then(|view| LazyRange::new(self, view, query)) {
                // The revision was compacted during the read: retry, as in `view`.
                Err(Error::Compacted) if query.revision <= 0 => {}
                result => return result.inspect_err(|error| self.shared.record_damage(error)),
            }
        }
    }
}

impl LazyRange {
    fn new(reader: &KvReader, view: View, query: &RangeQuery) -> Result<LazyRange, Error> {
        let limit = usize::try_from(query.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let mut first_pass =
            FirstPass { view: &view, limit, selection: Selection::default(), unknown: Vec::new() };

        let count = if query.is_in_key_order() {
            select::walk(&view.shared.index, query, view.revision(), &mut first_pass)?
        } else {
            let selected = view.select(query)?;
            for found in &selected.found {
                if first_pass.add(&found.meta).is_break() {
                    break;
                }
            }
            selected.count
        };
        first_pass.measure()?;
        view.check()?;

        let Selection { revisions, len, encoded_len, more, last_key } = first_pass.selection;
        let revision = view.current_revision();
        Ok(LazyRange {
            tx: reader.backend.revocable(view.tx),
            shared: view.shared,
            revisions,
            batch: Vec::new(),
            found: Vec::new(),
            batch_pos: 0,
            record_offset: 0,
            revoked: false,
            yields: YieldBudget::default(),
            len,
            encoded_len,
            count,
            more,
            last_key,
            revision,
        })
    }

    /// Returns the number of keys in the range, regardless of limit and filters.
    pub fn total(&self) -> i64 {
        self.count
    }

    /// Returns the key of the last record if the limit was reached, to continue after it. Only for queries in key
    /// order.
    pub fn last_key(&self) -> Option<&Bytes> {
        self.last_key.as_ref()
    }

    /// Whether the range has more records than the limit.
    pub fn more(&self) -> bool {
        self.more
    }

    /// Returns the revision that was current when the read began.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the number of records that have not been read completely.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether all records have been read.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the number of bytes that [`LazyRange::read`] has still to write.
    pub fn encoded_len(&self) -> usize {
        self.encoded_len
    }

    /// Appends encoded records to `out` until `out` is `until` bytes long or the lazy range ends. An error ends the
    /// range.
    ///
    /// # Errors
    /// [`Error::Damaged`] if a record is missing or the records do not have the length that [`LazyRange::encoded_len`]
    /// announced; [`Error::Compacted`]; [`Error::Backend`].
    pub fn read(&mut self, out: &mut BytesMut, until: usize) -> Result<(), Error> {
        let (tx, is_new) = self.tx.get();
        self.revoked |= is_new;
        let read = self.read_from(&tx, is_new, out, until);
        if let Err(error) = &read {
            self.shared.record_damage(error);
            self.len = 0;
        }
        read
    }

    /// Reads all records into memory. No part of the range must have been read.
    ///
    /// # Errors
    /// See [`LazyRange::read`].
    pub fn read_all(&mut self) -> Result<RangeResult, Error> {
        let mut kvs = Vec::with_capacity(self.len);
        let mut fields = BytesMut::with_capacity(self.encoded_len);
        self.read(&mut fields, usize::MAX)?;

        let mut fields = fields.freeze();
        while !fields.is_empty() {
            fields.advance(size_of_val(&FIELD_TAG));
            let len = decode_varint(&mut fields).expect("`read` has encoded this length");
            kvs.push(fields.split_to(len as usize));
        }
        Ok(RangeResult { kvs, count: self.count, more: self.more, revision: self.revision })
    }

    fn read_from(
        &mut self,
        tx: &ReadTx,
        is_new: bool,
        out: &mut BytesMut,
        until: usize,
    ) -> Result<(), Error> {
        if is_new {
            self.batch.drain(..self.batch_pos);
            self.look_up(tx)?;
        }

        while self.len > 0 && out.len() < until {
            if self.batch_pos == self.batch.len() {
                self.batch.clear();
                self.batch.extend(std::iter::from_fn(|| self.revisions.pop()).take(BATCH));
                self.look_up(tx)?;
            }

            let record = match self.found.get(self.batch_pos) {
                Some(LocatedRecord::Pending(record)) => &record[..],
                Some(LocatedRecord::InFile(place)) => {
                    read_part(tx, *place, self.record_offset, until - out.len())?
                }
                None => &[],
            };

            let header = Header::of(record.len());
            let field_len = header.len() + record.len();
            // `encoded_len` still includes the unread part of the current record.
            let left = (self.encoded_len + self.record_offset).checked_sub(field_len);
            let is_last = self.len == 1;
            let fits = left.is_some_and(|left| !is_last || left == 0);
            if self.record_offset > field_len || !fits {
                return Err(Error::Damaged("the length of a record does not match the index".into()));
            }

            let before = self.record_offset;
            if before < header.len() {
                self.record_offset += put_part(out, &header[before..], until);
            }
            if self.record_offset >= header.len() {
                self.record_offset += put_part(out, &record[self.record_offset - header.len()..], until);
            }
            self.encoded_len -= self.record_offset - before;

            if self.record_offset == field_len {
                self.record_offset = 0;
                self.batch_pos += 1;
                self.len -= 1;
                self.prefetch(tx, PREFETCH - 1);
            }
        }
        Ok(())
    }

    /// Looks up the records of the current batch.
    fn look_up(&mut self, tx: &ReadTx) -> Result<(), Error> {
        self.batch_pos = 0;
        self.yields.consume(YIELD_UNITS_PER_BATCH);

        let revoked = self.revoked;
        let found = &mut self.found;
        found.clear();
        found.extend(self.batch.iter().map(|_| LocatedRecord::Pending(Bytes::new())));
        let missing = |revision| if revoked { Error::Compacted } else { Error::missing(revision) };
        find(tx.lookup(Bucket::Key).without_values(), &self.batch, missing, |nth, record| {
            found[nth] = match record {
                ValueRef::Pending(record) => LocatedRecord::Pending(record),
                ValueRef::Committed(record) => LocatedRecord::InFile(record.location()),
            };
        })?;

        for nth in 0..PREFETCH {
            self.prefetch(tx, nth);
        }
        Ok(())
    }

    /// Prefetches the record that is `nth` positions after the next one to read.
    fn prefetch(&self, tx: &ReadTx, nth: usize) {
        if let Some(LocatedRecord::InFile(place)) = self.found.get(self.batch_pos + nth) {
            tx.prefetch(*place);
        }
    }
}

/// Returns a record of which `sent` bytes have been sent, and up to `room` bytes are sent now. Its checksum is verified
/// before the first part, and again before the last one, which a slow client may take much later.
fn read_part(tx: &ReadTx, place: ValueLocation, sent: usize, room: usize) -> Result<&[u8], Error> {
    let Some(stored) = tx.value_at(place) else { return Ok(&[]) };
    let is_middle = sent > 0 && sent.saturating_add(room) < stored.unchecked_value().len();
    Ok(if is_middle { stored.unchecked_value() } else { stored.value()? })
}

/// Maximum length of a [`Header`]: one byte for the tag, and ten for a varint.
const HEADER_BYTES_MAX: usize = 11;

/// Tag and length that precede a record.
struct Header {
    bytes: [u8; HEADER_BYTES_MAX],
    len: usize,
}

impl Header {
    fn of(record_len: usize) -> Header {
        let mut bytes = [0; HEADER_BYTES_MAX];
        bytes[0] = FIELD_TAG;
        let mut rest = &mut bytes[1..];
        encode_varint(record_len as u64, &mut rest);
        let len = HEADER_BYTES_MAX - rest.len();
        Header { bytes, len }
    }
}

impl Deref for Header {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Appends `part` to `out` until `out` is `until` bytes long. Returns the number of bytes written.
fn put_part(out: &mut BytesMut, part: &[u8], until: usize) -> usize {
    let len = part.len().min(until.saturating_sub(out.len()));
    out.put_slice(&part[..len]);
    len
}

/// The records selected by the first pass.
#[derive(Default)]
struct Selection {
    revisions: PackedRevisions,
    len: usize,
    encoded_len: usize,
    more: bool,
    last_key: Option<Bytes>,
}

/// Determines the records of a result and their total length.
struct FirstPass<'a> {
    view: &'a View,
    limit: usize,
    selection: Selection,
    /// Records whose length is not in the index.
    unknown: Vec<Revision>,
}

impl FirstPass<'_> {
    fn add(&mut self, meta: &KeyMeta) -> ControlFlow<()> {
        let selection = &mut self.selection;
        if selection.len == self.limit {
            selection.more = true;
            return ControlFlow::Break(());
        }
        selection.len += 1;
        selection.revisions.push(meta.modified);
        match meta.record_len {
            0 => self.unknown.push(meta.modified),
            len => selection.encoded_len += encoded_len(len as usize),
        }
        ControlFlow::Continue(())
    }

    fn measure(&mut self) -> Result<(), Error> {
        let FirstPass { view, selection, unknown, .. } = self;
        let missing = |revision| view.missing(revision);
        find(view.tx.lookup(Bucket::Key).without_values(), unknown, missing, |_, record| {
            selection.encoded_len += encoded_len(record.len())
        })?;
        unknown.clear();
        Ok(())
    }
}

impl Sink for FirstPass<'_> {
    fn on_key(&mut self, key: &[u8], meta: KeyMeta, _: Option<i64>) -> ControlFlow<()> {
        let flow = self.add(&meta);
        if self.selection.len == self.limit && flow.is_continue() {
            self.selection.last_key = Some(Bytes::copy_from_slice(key));
        }
        flow
    }

    fn after_unlock(&mut self) -> Result<(), Error> {
        if self.unknown.len() >= BATCH { self.measure() } else { Ok(()) }
    }
}

/// Returns the length of a record of `len` bytes as a field of the response.
fn encoded_len(len: usize) -> usize {
    1 + encoded_len_varint(len as u64) + len
}

/// Looks up the records at `revisions` without copying them. Passes each with its position in `revisions` to `each`, in
/// file order.
pub(crate) fn find<'a>(
    mut lookup: Lookup<'a>,
    revisions: &[Revision],
    missing: impl Fn(Revision) -> Error,
    mut each: impl FnMut(usize, ValueRef<'a>),
) -> Result<(), Error> {
    let mut sorted: Vec<(Revision, usize)> = revisions.iter().copied().zip(0..).collect();
    // Adjacent keys were often written in order. The stable sort is fast for such input.
    sorted.sort_by_key(|(revision, _)| *revision);
    let keys: Vec<[u8; REVISION_LEN]> = sorted.iter().map(|(revision, _)| revision.to_bytes()).collect();

    let mut lost = None;
    lookup.find_all(&keys, |place, record| match (record, sorted[place]) {
        (Some(record), (_, nth)) => each(nth, record),
        (None, (revision, _)) => lost = Some(revision),
    })?;
    lost.map_or(Ok(()), |revision| Err(missing(revision)))
}

/// A queue of revisions, delta-encoded because adjacent keys are often written together.
#[derive(Clone, Default)]
struct PackedRevisions {
    chunks: VecDeque<Vec<u8>>,
    /// Offset of the next revision in the first chunk.
    at: usize,
    pushed: Revision,
    popped: Revision,
}

impl PackedRevisions {
    fn push(&mut self, revision: Revision) {
        // Two varints.
        const ENCODED_MAX: usize = 20;
        if self.chunks.back().is_none_or(|chunk| chunk.len() + ENCODED_MAX > CHUNK_BYTES) {
            // Most results are short.
            let capacity = if self.chunks.is_empty() { 0 } else { CHUNK_BYTES };
            self.chunks.push_back(Vec::with_capacity(capacity));
        }
        let Some(chunk) = self.chunks.back_mut() else { return };
        let before = std::mem::replace(&mut self.pushed, revision);
        for delta in [revision.main.wrapping_sub(before.main), revision.sub.wrapping_sub(before.sub)] {
            // Zigzag encoding, so that small negative numbers are short, too.
            encode_varint(((delta << 1) ^ (delta >> 63)) as u64, chunk);
        }
    }

    /// Removes and returns the next revision.
    fn pop(&mut self) -> Option<Revision> {
        let chunk = self.chunks.front()?;
        let mut rest = &chunk[self.at..];
        let mut add_delta = |number: i64| {
            let zigzag = decode_varint(&mut rest).ok()?;
            Some(number.wrapping_add(((zigzag >> 1) ^ (zigzag & 1).wrapping_neg()) as i64))
        };
        self.popped = Revision::new(add_delta(self.popped.main)?, add_delta(self.popped.sub)?);
        self.at = chunk.len() - rest.len();
        if rest.is_empty() {
            self.chunks.pop_front();
            self.at = 0;
        }
        Some(self.popped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_revisions_round_trip() {
        let mut packed = PackedRevisions::default();
        let numbers = [5, 6, 4, 1 << 40, 7, i64::MAX - 1, 1, 1, 300, i64::MAX, 0];
        let revisions: Vec<_> = (0..200).map(|n| Revision::new(numbers[n % 11], numbers[n % 7])).collect();
        revisions.iter().for_each(|revision| packed.push(*revision));
        assert!(packed.chunks.len() > 3);
        let popped: Vec<_> = std::iter::from_fn(|| packed.pop()).collect();
        assert_eq!(popped, revisions);
        assert!(packed.chunks.is_empty());
    }
}
