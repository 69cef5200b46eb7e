//! Estimates the memory that a read takes, and the space of a delete, without copying a key or a record. The estimate for
//! a query that will fail is 0.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use crate::key_index::KeyMeta;
use crate::select::{self, Sink};
use crate::{Error, KvReader, RangeQuery, View};

/// Memory of a selected or decoded record in addition to its bytes.
const OVERHEAD_BYTES: usize = 96;
/// Space of a tombstone in a leaf in addition to its key.
const TOMBSTONE_BYTES: u64 = 40;
/// From this size on, a record may leave as much of a page unused as it takes. Shorter ones leave less in proportion.
const LONG_RECORD_BYTES: u64 = 2048;

impl KvReader {
    /// Estimates the memory of the result of [`KvReader::range`].
    pub fn result_bytes(&self, query: &RangeQuery) -> usize {
        if query.end.is_empty() && query.revision <= 0 && query.wants_records() {
            let meta = self.shared.index.read().get(&query.key, i64::MAX);
            return meta.map_or(0, |meta| OVERHEAD_BYTES + meta.record_len as usize);
        }
        let measured = if query.wants_records() { Measured::Records } else { Measured::Keys };
        self.measure(query, measured).unwrap_or(0)
    }

    /// Estimates the memory that [`KvReader::maybe_lazy_range`] takes for a query that is not
    /// [streamed](RangeQuery::is_streamed).
    pub fn selection_bytes(&self, query: &RangeQuery) -> usize {
        // The keys are collected, and then sorted or encoded.
        2 * self.measure(query, Measured::Keys).unwrap_or(0)
    }

    /// Estimates the pages that the tombstones for a range of keys take, in bytes.
    pub fn tombstone_bytes(&self, query: &RangeQuery) -> u64 {
        let mut sum = Tombstones { bytes: 0 };
        let query = RangeQuery { skip_count: true, ..query.clone() };
        let walked =
            self.view(0).and_then(|view| select::walk(&self.shared.index, &query, view.revision(), &mut sum));
        walked.map_or(0, |_| sum.bytes)
    }

    /// Returns [`KvReader::tombstone_bytes`] for all keys, from a counter.
    pub fn future_tombstone_bytes(&self) -> u64 {
        self.shared.tombstone_bytes.load(Ordering::Relaxed)
    }

    fn measure(&self, query: &RangeQuery, measured: Measured) -> Result<usize, Error> {
        let view = self.view(query.revision)?;
        let left = select::limit_of(query).unwrap_or(usize::MAX);
        let mut sum = Sum { view: &view, measured, left, bytes: 0, records: Vec::new() };
        let query = RangeQuery { skip_count: true, ..query.clone() };
        select::walk(&self.shared.index, &query, view.revision(), &mut sum)?;
        Ok(sum.bytes)
    }
}

/// Estimates the share of the pages that the tombstone of a key takes.
pub(crate) fn tombstone_bytes(key_len: usize) -> u64 {
    let bytes = key_len as u64 + TOMBSTONE_BYTES;
    bytes + bytes / 16 + bytes * bytes.min(LONG_RECORD_BYTES) / LONG_RECORD_BYTES
}

struct Tombstones {
    bytes: u64,
}

impl Sink for Tombstones {
    fn on_key(&mut self, key: &[u8], _: KeyMeta, _: Option<i64>) -> ControlFlow<()> {
        self.bytes += tombstone_bytes(key.len());
        ControlFlow::Continue(())
    }
}

/// The part of each key-value pair whose length an estimate counts.
#[derive(Clone, Copy)]
enum Measured {
    Keys,
    Records,
}

/// Adds up the first keys of a range, up to the limit. They stand in for the keys that a sort would select.
struct Sum<'a> {
    view: &'a View,
    measured: Measured,
    left: usize,
    bytes: usize,
    /// Records to measure once the index is unlocked.
    records: Vec<KeyMeta>,
}

impl Sink for Sum<'_> {
    fn on_key(&mut self, key: &[u8], meta: KeyMeta, _: Option<i64>) -> ControlFlow<()> {
        self.bytes += OVERHEAD_BYTES;
        match self.measured {
            Measured::Records => self.records.push(meta),
            Measured::Keys => self.bytes += key.len(),
        }
        self.left -= 1;
        if self.left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    fn after_unlock(&mut self) -> Result<(), Error> {
        self.bytes += self.records.drain(..).map(|meta| self.view.record_len(&meta)).sum::<usize>();
        Ok(())
    }
}
