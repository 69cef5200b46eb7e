//! Finds the current entries of an outline, which give the used pages and the summaries of all records.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use super::Summarize;
use super::format::frame_txid;
use super::format::{Entry, Link, Stamp};
use super::invalid;
use super::survey::{NodeRef, Owner};
use crate::Error;
use crate::bolt::check::PageSet;
use crate::bolt::page::{META_PAGES, PageId, u32_at};
use crate::bolt::snapshot::Pages;

/// A record of the bucket `key` without its value.
pub struct Summary<'a> {
    /// Key in the bucket.
    pub key: &'a [u8],
    /// Length of the value.
    pub value_bytes: usize,
    /// Output of [`super::Summarize`].
    pub data: &'a [u8],
}

impl<'a> Summary<'a> {
    fn take(bytes: &mut &'a [u8]) -> Option<Summary<'a>> {
        let key_bytes = *bytes.split_off_first()?;
        let key = bytes.split_off(..usize::from(key_bytes))?;
        let lengths = bytes.split_off(..8)?;
        let data = bytes.split_off(..u32_at(lengths, 4)? as usize)?;
        Some(Summary { key, value_bytes: u32_at(lengths, 0)? as usize, data })
    }
}

/// The summaries of all records in the bucket `key`.
pub struct Outline {
    bytes: Vec<u8>,
    /// For each leaf in key order, the beginning of its first key and the position of its summaries.
    leaves: Vec<(u64, Range<usize>)>,
    /// The nodes that the last commit has listed, each with the position of its summaries.
    last_commit: BTreeMap<PageId, Range<usize>>,
}

impl Outline {
    /// Divides the summaries into at most `count` consecutive parts, each in key order.
    pub fn parts(&self, count: usize) -> Vec<impl Iterator<Item = Summary<'_>> + Clone + Sync> {
        let summaries = |(_, range): &(u64, Range<usize>)| {
            let mut rest = &self.bytes[range.clone()];
            std::iter::from_fn(move || Summary::take(&mut rest))
        };
        let parts = self.leaves.chunks(self.leaves.len().div_ceil(count).max(1));
        parts.map(|part| part.iter().flat_map(summaries)).collect()
    }

    /// Compares the nodes of the last commit with their entries.
    pub(super) fn check_last_commit(
        &self,
        pages: &Pages,
        root: PageId,
        used: &PageSet,
        summarize: Summarize,
    ) -> Result<(), Error> {
        let mut nodes = vec![NodeRef::root(root, Owner::RootBucket)];
        let mut summaries = Vec::new();
        let mut visited = PageSet::new(pages.hwm);
        while let Some(node) = nodes.pop() {
            if !used.contains(node.id) || !visited.mark(node.id) {
                return Err(Error::damaged(node.id, "page is free, or referenced twice"));
            }
            let Some(expected) = self.last_commit.get(&node.id) else { continue };
            summaries.clear();
            node.survey(pages.raw(node.id)?.1, summarize, &mut summaries, &mut nodes)?;
            if summaries != self.bytes[expected.clone()] {
                return Err(Error::damaged(node.id, "page is not what the last commit has written"));
            }
        }
        Ok(())
    }

    /// Decodes a file whose last frame has `len` bytes, whatever their checksum is. For the fuzzer.
    #[doc(hidden)]
    pub fn decode_unstamped(file: &[u8], len: u32, hwm: u64) -> Option<Outline> {
        let crc = crc32c::crc32c(&file[file.len().saturating_sub(len as usize)..]);
        let stamp = Stamp { newer: Link { end: file.len() as u64, len, crc }, ..Stamp::default() };
        Some(decode(file.to_vec(), &stamp, hwm).ok()?.outline)
    }
}

/// The content of both files.
pub(super) struct Loaded {
    pub outline: Outline,
    pub used: PageSet,
    /// Pages with an entry in the newer file.
    pub listed: PageSet,
    /// Size of the current entries in the newer file.
    pub live_bytes: u64,
}

/// Decodes `bytes`, which has the frames of the older file and then those of the newer one.
pub(super) fn decode(bytes: Vec<u8>, stamp: &Stamp, hwm: PageId) -> io::Result<Loaded> {
    let last_txid = frame_txid(&bytes);
    let mut rest = &bytes[..];
    let mut used = PageSet::new(hwm);
    let mut leaves = Vec::new();
    let mut last_commit = BTreeMap::new();

    let mut read_file = |mut link: Link, listed: &mut PageSet| {
        let mut live_bytes = 0;
        while link.end > 0 {
            let is_last_commit = frame_txid(rest) == last_txid;
            let mut entries = link.pop(&mut rest)?;
            let frame_end = rest.len() + entries.len();
            while !entries.is_empty() {
                let entry = Entry::take(&mut entries)?;
                let is_newest = listed.mark(entry.id);
                if !is_newest || !entry.is_node() {
                    continue;
                }

                let is_valid = entry.id >= META_PAGES
                    && (entry.id..entry.id + u64::from(entry.pages)).all(|page| used.mark(page));
                if !is_valid {
                    return Err(invalid("nodes of the outline overlap or exceed the database"));
                }

                live_bytes += entry.size();
                let end = frame_end - entries.len();
                let start = end - entry.summaries.len();
                if is_last_commit {
                    last_commit.insert(entry.id, start..end);
                }
                if let Some(key) = sort_key(entry.summaries)? {
                    leaves.push((key, start..end));
                }
            }
        }
        Ok(live_bytes)
    };

    let mut listed = PageSet::new(hwm);
    let live_bytes = read_file(stamp.newer, &mut listed)?;
    listed.limit(stamp.older_hwm);
    read_file(stamp.older, &mut listed.clone())?;

    let first_key = |range: &Range<usize>| Summary::take(&mut &bytes[range.clone()]).map(|first| first.key);
    leaves.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| first_key(&a.1).cmp(&first_key(&b.1))));
    Ok(Loaded { outline: Outline { bytes, leaves, last_commit }, used, listed, live_bytes })
}

/// Checks the summaries of a leaf, and returns the first eight bytes of its first key.
fn sort_key(mut summaries: &[u8]) -> io::Result<Option<u64>> {
    let mut first = None;
    while !summaries.is_empty() {
        let head = Summary::take(&mut summaries).and_then(|summary| summary.key.first_chunk());
        let head = head.ok_or_else(|| invalid("a summary in the outline is malformed"))?;
        first.get_or_insert(u64::from_be_bytes(*head));
    }
    Ok(first)
}
