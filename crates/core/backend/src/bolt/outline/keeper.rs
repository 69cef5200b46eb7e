//! Decides when a database has an outline. No error of the outline reaches the caller: the outline is discarded, and a
//! new one is begun later.

use std::io;
use std::sync::Arc;

use disk::{Disk, File};

use super::journal::Journal;
use super::survey::has_large_values;
use super::{Outline, OutlineOptions, OutlineUse, Stamp};
use crate::Error;
use crate::bolt::Snapshot;
use crate::bolt::check::PageSet;
use crate::bolt::meta::Meta;
use crate::bolt::snapshot::Pages;
use crate::bolt::tx::TxOutput;

/// Number of steps in which a start surveys the tree. Each releases the memory of the mapped file.
const BUILD_STEPS: u64 = 64;

pub(in crate::bolt) struct Keeper {
    disk: Arc<dyn Disk>,
    options: Option<OutlineOptions>,
    journal: Option<Journal>,
    /// The [`Snapshot::turnover_bytes`] before which no outline is begun.
    retry_at_bytes: u64,
    /// The summaries from the start, until they are taken or records change.
    pub loaded: Option<Outline>,
    pub at_start: OutlineUse,
    /// Whether the meta page of the last commit refers to the outline.
    pub is_stamped: bool,
}

impl Keeper {
    pub fn new(disk: Arc<dyn Disk>, options: Option<OutlineOptions>) -> Keeper {
        let at_start = OutlineUse::Absent;
        Keeper { disk, options, journal: None, retry_at_bytes: 0, loaded: None, at_start, is_stamped: false }
    }

    /// Loads the outline to which `meta` refers, and returns the used pages.
    ///
    /// # Errors
    /// A node of the last commit contradicts the outline. The next commit would overwrite the tree before it.
    pub fn load(
        &mut self,
        database: &dyn File,
        meta: &Meta,
        pages: &Pages,
    ) -> Result<Option<PageSet>, Error> {
        let Some((options, stamp)) = self.options.as_ref().zip(Stamp::read(database, meta)) else {
            return Ok(None);
        };

        let opened = Journal::open(&*self.disk, options, meta, stamp);
        match opened.and_then(|mut journal| Ok((journal.load(meta)?, journal))) {
            Ok(((outline, used), journal)) => {
                outline.check_last_commit(pages, meta.root, &used, options.summarize)?;
                self.journal = Some(journal);
                self.loaded = Some(outline);
                self.at_start = OutlineUse::Used;
                Ok(Some(used))
            }
            Err(error) => {
                self.at_start = OutlineUse::Refused(error.to_string());
                Ok(None)
            }
        }
    }

    /// Creates the whole outline if none was loaded. This replaces the caller's scan of the records.
    pub fn build(&mut self, base: &Snapshot) {
        let Some(options) = self.options.as_ref().filter(|_| self.journal.is_none()) else { return };
        // Old files only take space.
        let _ = Journal::remove(&*self.disk, options);

        self.begin_if_due(base);
        self.loaded = self.attempt(base, |journal| {
            while !journal.is_complete() {
                journal.survey(base, base.size().div_ceil(BUILD_STEPS))?;
                base.advise_dont_need();
            }
            Ok(journal.load(&base.meta)?.0)
        });
        if self.journal.is_some() && !self.has_space(0) {
            self.give_up(base);
        }
    }

    /// Adds a transaction on `base` before it is written. Returns the stamp for its meta page.
    pub fn prepare(&mut self, base: &Snapshot, tx: &TxOutput) -> Option<Stamp> {
        let is_small = base.size_in_use() < self.options.as_ref()?.database_bytes_min / 2;
        if self.journal.is_none() {
            self.begin_if_due(base);
        } else if is_small || !self.has_space(tx.page_count() * u64::from(tx.meta.page_size)) {
            self.give_up(base);
        }
        let stamp = self.attempt(base, |journal| journal.append(base, tx))?;
        self.is_stamped = stamp.is_some();
        stamp
    }

    /// Reports that the prepared transaction is durable.
    pub fn committed(&mut self, base: &Snapshot, meta: &Meta) {
        self.attempt(base, |journal| journal.committed(meta));
    }

    /// Discards the outline. Returns whether there was one.
    pub fn give_up(&mut self, base: &Snapshot) -> bool {
        let (Some(options), Some(journal)) = (&self.options, self.journal.take()) else { return false };
        self.retry_at_bytes = base.turnover_bytes() + options.database_bytes_min;
        self.is_stamped = false;
        journal.discard();
        true
    }

    fn attempt<T>(&mut self, base: &Snapshot, work: impl FnOnce(&mut Journal) -> io::Result<T>) -> Option<T> {
        let result = work(self.journal.as_mut()?);
        if result.is_err() {
            self.give_up(base);
        }
        result.ok()
    }

    fn begin_if_due(&mut self, base: &Snapshot) {
        let Some(options) = &self.options else { return };
        if base.size_in_use() < options.database_bytes_min || base.turnover_bytes() < self.retry_at_bytes {
            return;
        }

        self.retry_at_bytes = base.turnover_bytes() + options.database_bytes_min;
        if self.has_space(options.database_bytes_min / 2) && has_large_values(base, options).unwrap_or(false)
        {
            self.journal = Journal::create(&*self.disk, options, base).ok();
        }
    }

    fn has_space(&self, bytes: u64) -> bool {
        let options = self.options.as_ref();
        options.is_some_and(|options| {
            disk::can_spare(&*self.disk, &options.dir, bytes + options.database_bytes_min / 2)
        })
    }
}
