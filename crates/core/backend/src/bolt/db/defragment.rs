//! Plans a defragmentation, and commits its steps as far as the disk has space for them.

use std::sync::Arc;

use super::Db;
use super::commit::Change;
use super::write::{TRUNCATE_BYTES_MAX, unless_disk_full};
use crate::bolt::defragmentation::{Defragmentation, growth_by_checksums};
use crate::bolt::disk_space::WriteSize;
use crate::bolt::freelist::Extent;
use crate::bolt::meta::Meta;
use crate::bolt::snapshot::Snapshot;
use crate::bolt::tx::{Phase, Tx};
use crate::error::Error;

impl Db {
    /// Commits a defragmentation step. Returns `None` if no defragmentation is running.
    pub(crate) fn commit_defragment_step(
        &mut self,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<Option<Arc<Snapshot>>, Error> {
        if !self.defragment_request.is_running() {
            return Ok(None);
        }
        self.commit(None, phase_done).map(Some)
    }

    /// Plans to move pages only if there is space to move all of them. Moving only some would take space and release none.
    /// Checksums are added only if both the quota and the disk have space for them.
    pub(super) fn plan_defragmentation(&self) -> Defragmentation {
        let hwm = self.snapshot.meta.hwm;
        let page_size = u64::from(self.snapshot.meta.page_size);
        let used = hwm.saturating_sub(self.freelist.unused_pages());
        let uncovered = self.snapshot.coverage.uncovered_pages().unwrap_or(used);
        let mut plan = Defragmentation::plan(hwm, &self.freelist);
        let moved = plan.pages_to_move(&self.freelist);

        let with_checksums = WriteSize {
            added_bytes: growth_by_checksums(uncovered) * page_size,
            overwritten_bytes: (moved + uncovered).min(hwm) * page_size,
        };
        let fits_quota =
            uncovered == 0 || hwm * page_size + with_checksums.added_bytes < self.opts.quota_bytes;
        if fits_quota && self.space.needed_bytes(with_checksums) <= self.space.free_bytes() {
            plan.add_checksums(uncovered);
            return plan;
        }

        let needed_bytes =
            self.space.needed_bytes(WriteSize { added_bytes: 0, overwritten_bytes: moved * page_size });
        if needed_bytes > self.space.free_bytes() {
            plan.give_up(needed_bytes);
        }
        plan
    }

    /// Commits `change` and a step, or nothing if the disk lacks space. Returns whether the defragmentation continues.
    pub(super) fn commit_with_step(
        &mut self,
        change: Option<Change<'_>>,
        defragmentation: &mut Defragmentation,
        phase_done: &mut dyn FnMut(Phase),
    ) -> Result<bool, Error> {
        let Meta { hwm, page_size, .. } = self.snapshot.meta;
        let page_size = u64::from(page_size);
        let pending_before = self.freelist.pending_pages();

        let mut tx = Tx::new(self.snapshot.clone(), &mut self.freelist);
        tx.adds_checksums = defragmentation.adds_checksums || defragmentation.is_draining();
        if let Some(change) = change {
            change(&mut tx)?;
        }
        defragmentation.step(&mut tx)?;
        // `finish` may raise the high-water mark again, which would hide the pages that a rollback must restore.
        let truncated = Extent { start: tx.hwm, pages: hwm - tx.hwm };
        phase_done(Phase::Change);
        let output = tx.finish(None, phase_done)?;

        let written_bytes = (output.page_count() + 1) * page_size;
        let added_bytes = output.meta.hwm.saturating_sub(hwm) * page_size;
        let size = WriteSize { added_bytes, overwritten_bytes: written_bytes - added_bytes };
        let free_bytes = self.space.free_bytes();
        let fits = self.space.needed_bytes(size) <= free_bytes;
        let written = if fits { unless_disk_full(self.write(&output))? } else { None };
        let Some(grew) = written else {
            self.freelist.roll_back(output.extents(), truncated)?;
            debug_assert_eq!(self.freelist.pending_pages(), pending_before, "pages in use stay freed");
            return Ok(defragmentation.give_up(disk::with_reserve(written_bytes)));
        };

        phase_done(Phase::Write);
        self.space.observe(size, free_bytes);
        self.advance(&output, pending_before)?;

        // Both meta pages must stay valid. If this commit grew the file, the new space is kept for the next writes.
        let surplus =
            if grew { 0 } else { self.file_len.saturating_sub(hwm.max(output.meta.hwm) * page_size) };
        if defragmentation.is_draining()
            && surplus > 0
            && unless_disk_full(self.truncate_file(surplus))?.is_none()
        {
            return Ok(defragmentation.give_up(disk::with_reserve(written_bytes)));
        }
        Ok(!defragmentation.is_drained() || surplus > TRUNCATE_BYTES_MAX)
    }
}
