//! Commits: turns a write buffer into a transaction, and makes the written transaction the committed state.

use std::sync::Arc;

use bytes::Bytes;

use super::Db;
use crate::bolt::node::Appendix;
use crate::bolt::page::PageId;
use crate::bolt::snapshot::{Pages, Snapshot};
use crate::bolt::tx::{NewPage, Phase, Tx, TxOutput, new_item};
use crate::error::Error;
use crate::schema::Bucket;
use crate::write_buffer::WriteBuffer;

/// With less free disk space, a compaction only rewrites the leaves from which it deletes.
const REPACK_FREE_BYTES_MIN: u64 = 64 << 20;
/// A reader that is older than this many commits is a long one, such as a snapshot. Short readers end while a commit runs.
const SHORT_READER_COMMITS: u64 = 2;

/// The changes of a commit. They are made again if the transaction is rolled back.
pub(super) type Change<'a> = &'a dyn Fn(&mut Tx<'_>) -> Result<(), Error>;

impl Db {
    /// Commits all changes of a write buffer, and a step of a running defragmentation. Creates missing buckets.
    pub(crate) fn commit_buffer(
        &mut self,
        buffer: &WriteBuffer,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Arc<Snapshot>, Error> {
        self.outline.loaded = None;
        let repacks = buffer.prune_cost() == 0 || self.space.free_bytes() >= REPACK_FREE_BYTES_MIN;
        let appended_from = self.streamed_from(buffer);

        let change = |tx: &mut Tx<'_>| {
            tx.repacks = repacks;
            Bucket::ALL.into_iter().try_for_each(|bucket| {
                if tx.base.root(bucket).is_none() {
                    tx.bucket(bucket);
                }
                if bucket == Bucket::Key && appended_from.is_some() {
                    return buffer.for_each_delete(|key| tx.delete(bucket, key));
                }
                buffer.for_each_change(bucket, |key, value| match value {
                    Some(value) => tx.put(bucket, key.clone(), value.clone()),
                    None => tx.delete(bucket, key),
                })
            })
        };

        self.release_cycle.count(buffer.scanned_bytes() as u64);
        let Some(from) = appended_from.clone() else { return self.commit(Some(&change), phase_done) };
        let part_bytes = (self.opts.streamed_bytes_min / 8).max(2 * self.snapshot.pages.page_size());
        buffer.with_kept_puts(|puts| {
            let items = &mut puts.map(|(key, value)| new_item(key, value));
            self.commit_streamed(&change, Appendix { from, items, part_bytes }, phase_done)
        })
    }

    /// Returns the first key that `buffer` puts into the bucket `key`, if those puts are many and follow all stored records.
    fn streamed_from(&self, buffer: &WriteBuffer) -> Option<Bytes> {
        let is_large = buffer.batched_bytes() >= self.opts.streamed_bytes_min;
        if !is_large {
            return None;
        }

        let first = buffer.lowest(Bucket::Key)?;
        let follows_all = self.snapshot.range(Bucket::Key, &first, None).next().is_none();
        follows_all.then_some(first)
    }

    /// Commits `change` and `appendix`, whose leaves go to free pages as soon as they are complete. As in any commit, nothing
    /// refers to them before the meta page does. This cannot be rolled back, so it takes no step of a defragmentation.
    fn commit_streamed(
        &mut self,
        change: Change<'_>,
        appendix: Appendix<'_>,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Arc<Snapshot>, Error> {
        self.begin_commit()?;
        // The outline is made from the pages in memory. Later commits build a new one.
        self.outline.give_up(&self.snapshot);

        let base = self.snapshot();
        let mut freelist = std::mem::take(&mut self.freelist);
        let pending_before = freelist.pending_pages();
        let mut write_early = |pages: &[NewPage], hwm| self.write_pages(pages, hwm).map(drop);
        let mut tx = Tx::new(base, &mut freelist);
        tx.early_writer = Some(&mut write_early);
        change(&mut tx)?;
        phase_done(Phase::Change);
        let output = tx.finish(Some(appendix), phase_done)?;
        self.freelist = freelist;

        output.assert_invariants(&self.snapshot.meta, &self.freelist);
        self.write_file(&output, None)?;
        phase_done(Phase::Write);
        self.advance(&output, pending_before)?;
        self.poisoned = false;
        Ok(self.snapshot())
    }

    fn begin_commit(&mut self) -> Result<(), Error> {
        if self.poisoned {
            return Err(Error::Poisoned);
        }
        self.poisoned = true;

        // Pages are released only between transactions. A rollback reverts every free since the last release.
        self.freelist.release(&self.readers.pinned())
    }

    /// Commits `change` together with a step of a running defragmentation, or alone if there is no space for both.
    pub(super) fn commit(
        &mut self,
        change: Option<Change<'_>>,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Arc<Snapshot>, Error> {
        self.begin_commit()?;

        let txid = self.snapshot.meta.txid;
        debug_assert!(self.readers.pinned().contains(&txid), "the committed state is not pinned");
        if self.defragment_request.is_running() {
            let mut defragmentation =
                self.defragmentation.take().unwrap_or_else(|| self.plan_defragmentation());
            if self.commit_with_step(change, &mut defragmentation, phase_done)? {
                self.defragmentation = Some(defragmentation);
            } else {
                self.defragment_request.finish(defragmentation.error(self.snapshot.meta.hwm, &self.freelist));
            }
        }

        // The rollback of a step also reverts the change, which would be lost unless it is made again.
        if let Some(change) = change
            && self.snapshot.meta.txid == txid
        {
            let pending_before = self.freelist.pending_pages();
            let mut tx = Tx::new(self.snapshot.clone(), &mut self.freelist);
            change(&mut tx)?;
            phase_done(Phase::Change);
            let output = tx.finish(None, phase_done)?;
            self.write(&output)?;
            phase_done(Phase::Write);
            self.advance(&output, pending_before)?;
        }

        assert!(change.is_none() || self.snapshot.meta.txid == txid + 1, "not committed exactly once");
        self.poisoned = false;
        Ok(self.snapshot())
    }

    /// Makes a written transaction the committed state.
    pub(super) fn advance(&mut self, output: &TxOutput, pending_before: u64) -> Result<(), Error> {
        let meta = output.meta;
        // Readers see the state from here on, so its meta page must be written and its pages must exist.
        assert!(!self.has_stray_meta);
        assert!(meta.hwm * u64::from(meta.page_size) <= self.file_len);
        self.extend_map(meta.hwm * u64::from(meta.page_size))?;
        let pages = Pages::new(self.map.clone(), &meta, &self.readers);

        let changed =
            output.page_count() + output.early_pages + self.freelist.pending_pages() - pending_before;
        let turnover = self.snapshot.turnover + changed;
        let unused = self.freelist.unused_pages();
        let coverage = self.snapshot.coverage.after(&self.snapshot.pages, output);
        let mut snapshot = Snapshot::new(pages, meta, self.file.clone(), unused, turnover, coverage)?;
        snapshot.pending = self.freelist.pending_pages();
        snapshot.lent = self.lent_pages(meta.hwm).min(unused);
        self.snapshot = Arc::new(snapshot);

        self.release_cycle.count(changed * u64::from(meta.page_size));
        for range in self.release_cycle.advance(self.snapshot.size()) {
            self.map.advise_dont_need(range);
        }
        Ok(())
    }

    /// Returns [`Snapshot::lent`] for the next state, which has this high-water mark.
    fn lent_pages(&self, hwm: PageId) -> u64 {
        let base = &self.snapshot;
        let is_long = |reader| reader + SHORT_READER_COMMITS < base.meta.txid;
        let is_held = self.freelist.oldest_pinning_reader().is_some_and(is_long);
        let grown = if is_held { hwm.saturating_sub(base.meta.hwm) } else { 0 };
        (base.lent + grown).saturating_sub(base.meta.hwm.saturating_sub(hwm))
    }
}
