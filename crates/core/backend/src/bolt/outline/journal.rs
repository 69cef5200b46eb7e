//! The two files of an outline. Commits append to the newer one, together with some of the nodes that it still lacks.
//!
//! A new outline takes these nodes from the tree. When the file has grown by half, the files change roles. The nodes
//! then come from the older file, which is read and truncated from its end.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use disk::{Disk, File, Open};

use super::format::{Entry, FREED, FREED_EARLIER, Link, Stamp, last_txid};
use super::load::{self, Outline};
use super::survey::{NodeRef, Owner};
use super::{OutlineOptions, invalid};
use crate::bolt::Snapshot;
use crate::bolt::check::PageSet;
use crate::bolt::meta::{Meta, NO_FREELIST};
use crate::bolt::page::META_PAGES;
use crate::bolt::tx::TxOutput;
use crate::yield_budget::YieldBudget;

const FILE_MODE: u32 = 0o600;
/// Bytes of the older file that a commit processes for each byte of its own entries.
const COPY_FACTOR: u64 = 8;
/// A commit surveys as many bytes of the tree as it writes, and the size of this many frames.
const SURVEY_FRAMES: u64 = 16;

pub(super) struct Journal {
    options: OutlineOptions,
    files: [Arc<dyn File>; 2],
    stamp: Stamp,
    /// Pages with an entry in the newer file.
    listed: PageSet,
    /// Roots of the subtrees that a new outline lacks. Those that are `listed` by now are skipped.
    unsurveyed: BTreeSet<NodeRef>,
    /// Size of the entries that the newer file has taken from the tree or the older file.
    live_bytes: u64,
    /// Entries that are not written yet, and their transaction.
    frame: Vec<u8>,
    txid: u64,
}

impl Journal {
    fn new(disk: &dyn Disk, options: &OutlineOptions, mode: Open, meta: &Meta) -> io::Result<Journal> {
        let [first, second] = options.paths().map(|path| disk.open(&path, mode));
        Ok(Journal {
            options: options.clone(),
            files: [first?, second?],
            stamp: Stamp::default(),
            listed: PageSet::new(meta.hwm),
            unsurveyed: BTreeSet::new(),
            live_bytes: 0,
            frame: Vec::new(),
            txid: meta.txid,
        })
    }

    /// Begins an outline of `base`. The files are new, because a database that is being replaced may still write to its
    /// own.
    pub fn create(disk: &dyn Disk, options: &OutlineOptions, base: &Snapshot) -> io::Result<Journal> {
        Journal::remove(disk, options)?;
        let mut journal = Journal::new(disk, options, Open::create_new(FILE_MODE), &base.meta)?;
        disk.sync_dir(&options.dir)?;
        journal.stamp.unused_pages = base.unused;
        journal.unsurveyed.insert(NodeRef::root(base.meta.root, Owner::RootBucket));
        if base.meta.freelist != NO_FREELIST {
            journal.unsurveyed.insert(NodeRef::root(base.meta.freelist, Owner::Freelist));
        }
        Ok(journal)
    }

    pub fn remove(disk: &dyn Disk, options: &OutlineOptions) -> io::Result<()> {
        options.paths().iter().filter(|path| disk.exists(path)).try_for_each(|path| disk.remove(path))
    }

    /// Opens the files to which `stamp` refers. [`Journal::load`] must follow.
    pub fn open(disk: &dyn Disk, options: &OutlineOptions, meta: &Meta, stamp: Stamp) -> io::Result<Journal> {
        let journal = Journal { stamp, ..Journal::new(disk, options, Open::write(), meta)? };
        for file in &journal.files {
            // A crash interrupts one commit. After more, the database is a copy, and may have changed while it was made.
            if last_txid(&**file)? > Some(meta.txid.saturating_add(1)) {
                return Err(invalid("the database is older than its outline"));
            }
        }
        Ok(journal)
    }

    /// Reads the files. Returns the summaries and the used pages.
    pub fn load(&mut self, meta: &Meta) -> io::Result<(Outline, PageSet)> {
        let Stamp { newer, older, unused_pages, .. } = self.stamp;
        if newer.end > self.newer_file().len()? || older.end > self.older_file().len()? {
            return Err(invalid("the outline is incomplete"));
        }

        let mut bytes = vec![0; (older.end + newer.end) as usize];
        let (first, second) = bytes.split_at_mut(older.end as usize);
        self.older_file().read_exact_at(first, 0)?;
        self.newer_file().read_exact_at(second, 0)?;

        let loaded = load::decode(bytes, &self.stamp, meta.hwm)?;
        if meta.hwm - META_PAGES - loaded.used.count() != unused_pages {
            return Err(invalid("the outline and the database differ in their free pages"));
        }

        self.listed = loaded.listed;
        self.live_bytes = loaded.live_bytes;
        Ok((loaded.outline, loaded.used))
    }

    fn newer_file(&self) -> &dyn File {
        &*self.files[self.stamp.slot]
    }

    fn older_file(&self) -> &dyn File {
        &*self.files[1 - self.stamp.slot]
    }

    /// Returns whether the files list all nodes.
    pub fn is_complete(&self) -> bool {
        self.unsurveyed.is_empty()
    }

    /// Durably appends a transaction on `base`, whose pages must be sorted. Returns the stamp for its meta page.
    pub fn append(&mut self, base: &Snapshot, tx: &TxOutput) -> io::Result<Option<Stamp>> {
        self.txid = tx.meta.txid;
        self.stamp.unused_pages = tx.unused_pages;
        let start = self.stamp.newer.end;
        let frame_bytes = self.options.frame_bytes as u64;

        for &id in &tx.freed {
            self.push(Entry { id, pages: FREED, summaries: &[] })?;
        }

        let mut nodes = vec![NodeRef::root(tx.meta.root, Owner::RootBucket)];
        let mut summaries = Vec::new();
        let mut yields = YieldBudget::default();
        while let Some(node) = nodes.pop() {
            if let Ok(at) = tx.pages.binary_search_by_key(&node.id, |(id, _)| *id) {
                yields.consume(1);
                self.push_node(base, node, &tx.pages[at].1, &mut summaries, &mut nodes)?;
            } else if !self.is_complete() && !self.listed.contains(node.id) {
                // The former parent of the node may have been freed before the survey has reached it.
                self.unsurveyed.insert(node);
            }
        }

        if self.stamp.older.end > 0 {
            let appended_bytes = self.stamp.newer.end + self.frame.len() as u64 - start;
            self.copy(frame_bytes + COPY_FACTOR * appended_bytes)?;
            let is_copied = self.stamp.older.end == 0;
            if is_copied && self.live_bytes * self.options.ratio_min / 2 > base.size_in_use() {
                return Err(invalid("the values have become too small for an outline"));
            }
        }

        self.survey(base, SURVEY_FRAMES * frame_bytes + tx.page_count() * u64::from(tx.meta.page_size))?;
        if !self.options.unsafe_no_sync {
            self.newer_file().sync()?;
        }
        Ok(self.is_complete().then_some(self.stamp))
    }

    /// Adds missing nodes of about `budget_bytes` from the tree, and ends the frame.
    pub fn survey(&mut self, base: &Snapshot, mut budget_bytes: u64) -> io::Result<()> {
        let mut children = Vec::new();
        let mut summaries = Vec::new();
        let mut yields = YieldBudget::default();
        while budget_bytes > 0
            && let Some(node) = self.unsurveyed.pop_first()
        {
            if !self.listed.contains(node.id) {
                let (_, image) = base.pages.raw(node.id).map_err(io::Error::other)?;
                self.live_bytes += self.push_node(base, node, image, &mut summaries, &mut children)?;
                self.unsurveyed.extend(children.drain(..));
                budget_bytes = budget_bytes.saturating_sub(image.len() as u64);
                yields.consume(1);
            }
        }
        self.end_frame()
    }

    /// Adds the current entries among the last `budget_bytes` of the older file.
    fn copy(&mut self, budget_bytes: u64) -> io::Result<()> {
        let Link { end, len, .. } = self.stamp.older;
        let mut window = vec![0; budget_bytes.max(len.into()).min(end) as usize];
        let offset = end - window.len() as u64;
        self.older_file().read_exact_at(&mut window, offset)?;

        let mut rest = &window[..];
        while self.stamp.older.end > 0 && self.stamp.older.len as usize <= rest.len() {
            let mut entries = self.stamp.older.pop(&mut rest)?;
            while !entries.is_empty() {
                let entry = Entry::take(&mut entries)?;
                match entry.pages {
                    _ if self.listed.contains(entry.id) => {}
                    FREED_EARLIER => {}
                    FREED => self.push(Entry { pages: FREED_EARLIER, ..entry })?,
                    _ => {
                        self.live_bytes += entry.size();
                        self.push(entry)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Releases obsolete entries. `meta` must be durable.
    pub fn committed(&mut self, meta: &Meta) -> io::Result<()> {
        let Stamp { slot, newer, older, .. } = self.stamp;
        if self.older_file().len()? > older.end {
            self.older_file().set_len(older.end)?;
        }
        let bytes_max = self.live_bytes + self.live_bytes / 2 + self.options.frame_bytes as u64;
        if self.is_complete() && older.end == 0 && newer.end > bytes_max {
            self.stamp = Stamp { slot: 1 - slot, older: newer, older_hwm: meta.hwm, ..Stamp::default() };
            self.listed = PageSet::new(meta.hwm);
            self.live_bytes = 0;
        }
        Ok(())
    }

    /// Releases the space of the files. Their names may belong to another database by now.
    pub fn discard(self) {
        for file in self.files {
            // What remains does no harm, because later meta pages do not refer to it.
            let _ = file.set_len(0);
        }
    }

    /// Adds a node and returns the size of its entry. `summaries` is scratch space.
    fn push_node(
        &mut self,
        base: &Snapshot,
        node: NodeRef,
        image: &[u8],
        summaries: &mut Vec<u8>,
        children: &mut Vec<NodeRef>,
    ) -> io::Result<u64> {
        summaries.clear();
        node.survey(image, self.options.summarize, summaries, children).map_err(io::Error::other)?;
        let entry = Entry { id: node.id, pages: (image.len() / base.pages.page_size()) as u32, summaries };
        self.push(entry).map(|()| entry.size())
    }

    fn push(&mut self, entry: Entry<'_>) -> io::Result<()> {
        self.listed.mark(entry.id);
        entry.write(&mut self.frame);
        if self.frame.len() < self.options.frame_bytes { Ok(()) } else { self.end_frame() }
    }

    fn end_frame(&mut self) -> io::Result<()> {
        let previous = self.stamp.newer;
        self.stamp.newer = previous.seal(&mut self.frame, self.txid)?;
        self.newer_file().write_at(&self.frame, previous.end)?;
        self.frame.clear();
        Ok(())
    }
}
