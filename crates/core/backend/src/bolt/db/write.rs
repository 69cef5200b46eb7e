//! Writes transactions to the file, and changes its length.
//!
//! A commit writes and syncs the new pages, then writes and syncs one of the two meta pages. Until the second sync is
//! complete, the other meta page refers to the previous state, whose pages are unchanged.

use std::io::IoSlice;

use super::Db;
use crate::bolt::fingerprint;
use crate::bolt::meta::Meta;
use crate::bolt::outline::Stamp;
use crate::bolt::page::PageId;
use crate::bolt::tx::{NewPage, TxOutput};
use crate::error::Error;
use crate::yield_budget::YieldBudget;

/// Maximum number of bytes truncated in one step. While a file system frees space, it can block other writes and page
/// faults in the mapping (docs/decisions/0015).
pub(super) const TRUNCATE_BYTES_MAX: u64 = 4 << 20;
/// Maximum number of pages in one vectored write.
const RUN_PAGES: usize = 1024;

impl Db {
    /// Writes a finished transaction to the outline and the file. Returns whether the file was extended.
    pub(super) fn write(&mut self, output: &TxOutput) -> Result<bool, Error> {
        assert!(self.poisoned, "a failed write would not stop later commits");
        output.assert_invariants(&self.snapshot.meta, &self.freelist);
        let stamp = self.outline.prepare(&self.snapshot, output);
        let written = self.write_file(output, stamp);
        match &written {
            Ok(_) => self.outline.committed(&self.snapshot, &output.meta),
            // The outline cannot be rolled back, so it is discarded. That may free enough space for another attempt. Other
            // errors end all commits.
            Err(error) if error.is_disk_full() && self.outline.give_up(&self.snapshot) => {
                return self.write_file(output, None);
            }
            Err(_) => {}
        }
        written
    }

    /// Writes a finished transaction: extends the file, writes and syncs the pages, writes and syncs the meta page.
    /// Returns whether the file was extended.
    ///
    /// Another transaction may follow even a failed sync, because it writes all pages again that it depends on.
    pub(super) fn write_file(
        &mut self,
        output @ TxOutput { pages, meta, .. }: &TxOutput,
        stamp: Option<Stamp>,
    ) -> Result<bool, Error> {
        let grows = self.write_pages(pages, meta.hwm)?;
        // Without this sync, the meta page could reach the disk first. After a crash, it would refer to unwritten pages.
        if !pages.is_empty() {
            self.sync("sync the pages of the bolt file")?;
        }

        let mut image = meta.page(meta.slot());
        if let Some(stamp) = stamp {
            stamp.write(&*self.file, &mut image);
        }
        if self.had_fingerprints || !self.opts.keeps_go_mark {
            fingerprint::write(&self.snapshot.pages, output, &mut image);
        }
        self.write_meta(meta.slot(), &image)?;
        Ok(grows)
    }

    /// Writes pages of the next transaction without a sync. Returns whether the file was extended to `hwm`.
    pub(super) fn write_pages(&mut self, pages: &[NewPage], hwm: PageId) -> Result<bool, Error> {
        if self.has_stray_meta {
            // After a crash, the stray meta page would refer to pages that this transaction overwrites.
            let unchanged = Meta { txid: self.snapshot.meta.txid + 1, ..self.snapshot.meta };
            self.write_meta(unchanged.slot(), &unchanged.page(unchanged.slot()))?;
        }

        let page_size = u64::from(self.snapshot.meta.page_size);
        let needed = hwm * page_size;
        let grows = needed > self.file_len;
        if grows {
            let ample = needed + page_size + self.opts.growth_bytes;
            let can_spare = disk::with_reserve(ample - self.file_len) <= self.space.free_bytes();
            if !can_spare || unless_disk_full(self.grow_file(ample))?.is_none() {
                self.grow_file(needed)?;
            }
        }

        let mut yields = YieldBudget::default();
        for run in runs(pages, page_size) {
            yields.consume(run.iter().map(|(_, image)| image.len()).sum::<usize>() / page_size as usize);
            let slices: Vec<IoSlice<'_>> = run.iter().map(|(_, image)| IoSlice::new(image)).collect();
            let offset = run.first().map_or(0, |(id, _)| id * page_size);
            self.file
                .write_vectored_at(&slices, offset)
                .map_err(Error::disk("write pages of the bolt file"))?;
        }
        Ok(grows)
    }

    fn write_meta(&mut self, slot: u64, image: &[u8]) -> Result<(), Error> {
        // If this write is torn, the meta page of the committed state is the only valid one.
        assert!(slot != self.snapshot.meta.slot());
        debug_assert_eq!(image.len(), self.snapshot.pages.page_size(), "the offset depends on the length");
        // The flag is set first, because the page may reach the disk even if the write or the sync fails.
        self.has_stray_meta = true;
        self.file.write_at(image, slot * image.len() as u64).map_err(Error::disk("write the meta page"))?;
        self.sync("sync the meta page")?;
        self.has_stray_meta = false;
        Ok(())
    }

    fn sync(&self, doing: &'static str) -> Result<(), Error> {
        if self.opts.unsafe_no_sync { Ok(()) } else { self.file.sync().map_err(Error::disk(doing)) }
    }

    fn grow_file(&mut self, len: u64) -> Result<(), Error> {
        assert!(len > self.file_len, "growing the file would cut off pages");
        self.file.set_len(len).map_err(Error::disk("grow the bolt file"))?;
        self.sync("sync the grown bolt file")?;
        self.file_len = len;
        Ok(())
    }

    /// Shortens the file by one step of at most `surplus` bytes.
    pub(super) fn truncate_file(&mut self, surplus: u64) -> Result<(), Error> {
        // The length is lowered first. If a failed call shortened the file, the next commit must still grow it.
        self.file_len -= surplus.min(TRUNCATE_BYTES_MAX);
        assert!(self.file_len >= self.snapshot.meta.hwm * u64::from(self.snapshot.meta.page_size));
        self.file.set_len(self.file_len).map_err(Error::disk("truncate the bolt file"))?;
        self.sync("sync the truncated bolt file")
    }
}

/// Converts the error of a full disk to `None`.
pub(super) fn unless_disk_full<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_disk_full() => Ok(None),
        other => other.map(Some),
    }
}

/// Divides sorted pages into runs that are contiguous in the file.
fn runs(pages: &[NewPage], page_size: u64) -> impl Iterator<Item = &[NewPage]> {
    let mut rest = pages;
    std::iter::from_fn(move || {
        let mut end = 1.min(rest.len());
        while end < rest.len().min(RUN_PAGES) {
            let (before, image) = &rest[end - 1];
            if before + image.len() as u64 / page_size != rest[end].0 {
                break;
            }
            end += 1;
        }
        let (run, others) = rest.split_at(end);
        rest = others;
        (!run.is_empty()).then_some(run)
    })
}
