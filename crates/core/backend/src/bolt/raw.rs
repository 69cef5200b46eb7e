//! Reads all that is left of a damaged bolt file. It is not mapped, because a failing disk would end the process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use disk::File;

use super::checksum::{self, Cover, Stored};
use super::fingerprint;
use super::meta::Meta;
use super::page::{self, BRANCH, BUCKET, BUCKET_HEADER, DEPTH_MAX, Header, LEAF, META_PAGES, Page, PageId};
use crate::{Bucket, schema};

const NODE_BYTES_MAX: u64 = 128 << 20;
const SECTOR_BYTES: usize = 512;
const SCAN_BYTES: u64 = 1 << 20;
/// Without a valid meta page, the page size is the one of these with which the most nodes are found.
const PAGE_SIZE_CANDIDATES: [u64; 4] = [65_536, 16_384, 8192, PAGE_BYTES_DEFAULT];
const PAGE_BYTES_DEFAULT: u64 = 4096;
/// The search for the page size reads the pages below this one.
const SEARCHED_PAGES: u64 = 1000;

/// A file that may have been a bolt file.
pub struct RawFile {
    file: Arc<dyn File>,
    page_bytes: u64,
    pages: u64,
}

/// The buckets of one commit.
#[derive(Clone, Default)]
pub struct Root {
    /// Whether both meta pages are valid, and this is the root of the newer one.
    pub is_newest: bool,
    /// Whether a valid meta page names it.
    pub is_stored: bool,
    /// Whether buckets are missing or damaged, or pages differ from their fingerprints.
    pub is_damaged: bool,
    buckets: BTreeMap<Bucket, (Bytes, Integrity)>,
}

impl Root {
    /// Returns whether a checksum confirms the entry of a bucket, which includes the records of an inline one.
    pub fn is_verified(&self, bucket: Bucket) -> bool {
        matches!(self.buckets.get(&bucket), Some((_, Integrity::Verified)))
    }
}

/// The highest node of a bucket.
pub struct Top {
    /// Its page.
    pub page: PageId,
    /// Whether it has children.
    pub is_branch: bool,
    /// Its first key.
    pub first: Vec<u8>,
}

/// How far a record can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integrity {
    /// It matches a checksum. Its page may still be stale.
    Verified,
    /// It has no checksum.
    Unchecked,
    /// It has no checksum, and covers a blank sector or the header of another page, as it does after a lost write.
    Suspect,
    /// It fails its checksum, but that of its node confirms all except the [`schema::client_value`].
    DamagedValue,
    /// Any part of it may be wrong.
    Damaged,
}

impl Integrity {
    /// Returns whether a checksum rejects the record.
    pub fn is_damaged(self) -> bool {
        matches!(self, Integrity::DamagedValue | Integrity::Damaged)
    }
}

/// A key and its value.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The page at which its leaf begins, or 0 in an inline bucket.
    pub leaf: u64,
    /// How far it can be trusted.
    pub integrity: Integrity,
    /// The checksum that its leaf stores for it.
    pub checksum: Option<u32>,
    is_bucket: bool,
}

impl<'a> Record<'a> {
    /// Returns a record outside of any leaf, which the caller has verified.
    pub fn verified(key: &'a [u8], value: &'a [u8]) -> Record<'a> {
        Record { key, value, leaf: 0, integrity: Integrity::Verified, checksum: None, is_bucket: false }
    }
}

/// Returns the checksum that a leaf stores for a record with these contents.
pub fn checksum_of(key: &[u8], value: &[u8]) -> u32 {
    checksum::of_record(key, value)
}

/// The keys of an unreadable part of a tree: from the first on, and before the second.
pub type Hole = (Vec<u8>, Option<Vec<u8>>);
/// Receives records.
pub type Visitor<'a> = &'a mut dyn FnMut(Record<'_>);

impl RawFile {
    /// Finds the size of the pages, without the meta pages if necessary.
    pub fn new(file: Arc<dyn File>) -> RawFile {
        let len = file.len().unwrap_or(0);
        let with_pages =
            |page_bytes: u64| RawFile { file: file.clone(), page_bytes, pages: len / page_bytes };
        let nodes =
            |bytes: &u64| (META_PAGES..SEARCHED_PAGES).filter_map(|id| with_pages(*bytes).node(id)).count();
        let stored = Meta::read(&*file, "".as_ref()).ok().map(|meta| meta.page_size.into());
        let page_bytes = stored.or_else(|| PAGE_SIZE_CANDIDATES.into_iter().max_by_key(nodes));
        with_pages(page_bytes.unwrap_or(PAGE_BYTES_DEFAULT))
    }

    /// Returns the size of all pages.
    pub fn size_bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    fn read(&self, id: PageId, pages: u64) -> Vec<u8> {
        disk::read_what_is_left(&*self.file, id * self.page_bytes, (pages * self.page_bytes) as usize)
    }

    fn node(&self, id: PageId) -> Option<(Header, Vec<u8>)> {
        let first = (META_PAGES..self.pages).contains(&id).then(|| self.read(id, 1))?;
        let header = header_of(&first, id)?;
        let pages =
            (u64::from(header.overflow) + 1).min(self.pages - id).min(NODE_BYTES_MAX / self.page_bytes);
        Some((header, if pages == 1 { first } else { self.read(id, pages) }))
    }

    /// Returns the roots of the valid meta pages, the newer one first.
    pub fn stored_roots(&self) -> Vec<Root> {
        let pages = [0, 1].map(|slot| self.read(slot, 1));
        let mut metas = Vec::from_iter(pages.iter().filter_map(|page| Some((Meta::parse(page)?, page))));
        metas.sort_by_key(|(meta, _)| std::cmp::Reverse(meta.txid));

        let matches = |mut item: &[u8]| {
            let found = self.node(item.get_u64_le()).and_then(|(header, bytes)| {
                fingerprint::fingerprint(Page::new(header, &bytes).ok()?, drop).ok()
            });
            found == Some(item.get_u32_le())
        };

        let root = |(at, (meta, page)): (usize, &(Meta, &Vec<u8>))| {
            let root = self.root(meta.root);
            let is_fresh = fingerprint::items(page)
                .unwrap_or_default()
                .as_chunks::<{ fingerprint::ITEM_BYTES }>()
                .0
                .iter()
                .all(|item| matches(item));
            Root {
                is_stored: true,
                is_newest: at == 0 && metas.len() == 2,
                is_damaged: root.is_damaged || !is_fresh,
                ..root
            }
        };
        metas.iter().enumerate().map(root).collect()
    }

    /// Reads a page as a root.
    pub fn root(&self, id: PageId) -> Root {
        let mut buckets = BTreeMap::new();
        let mut holes = Vec::new();
        self.descend(id, Hole::default(), 0, &mut BTreeSet::new(), &mut holes, &mut |record| {
            let bucket = Bucket::ALL
                .into_iter()
                .find(|bucket| record.is_bucket && bucket.name().as_bytes() == record.key);
            if let Some(bucket) = bucket {
                buckets.insert(bucket, (Bytes::copy_from_slice(record.value), record.integrity));
            }
        });

        Root {
            is_stored: false,
            is_newest: false,
            is_damaged: !holes.is_empty() || buckets.len() < Bucket::ALL.len(),
            buckets,
        }
    }

    /// Returns the highest node of a bucket, unless it is inline or unreadable.
    pub fn top(&self, root: &Root, bucket: Bucket) -> Option<Top> {
        let (id, _) = page::bucket_header(0, &root.buckets.get(&bucket)?.0).ok()?;
        let (header, bytes) = self.node(id)?;
        let page = Page::new(header, &bytes).ok()?;
        Some(Top { page: id, is_branch: !page.leaf, first: page.key_at(0).unwrap_or_default().to_vec() })
    }

    /// Passes on the readable records of a bucket in their order, and returns where others may be missing.
    /// Damaged records are passed on too, so the caller must look at [`Record::integrity`].
    pub fn walk(&self, root: &Root, bucket: Bucket, each: Visitor<'_>) -> Vec<Hole> {
        let Some((value, container)) = root.buckets.get(&bucket) else { return vec![Hole::default()] };
        let mut holes = Vec::new();
        let is_whole = match page::bucket_header(0, value) {
            Ok((0, _)) => self.inline_records(&value[BUCKET_HEADER..], *container, each),
            Ok((id, _)) => {
                self.descend(id, Hole::default(), 0, &mut BTreeSet::new(), &mut holes, each);
                true
            }
            Err(_) => false,
        };
        if !is_whole {
            holes.push(Hole::default());
        }
        holes
    }

    /// Returns whether an inline bucket is whole. Its only checksum is that of the leaf around it.
    fn inline_records(&self, bytes: &[u8], container: Integrity, each: Visitor<'_>) -> bool {
        let Ok(page) = Page::inline(0, bytes) else { return false };
        let mut inherit = |record: Record<'_>| match container {
            Integrity::Unchecked | Integrity::Suspect => each(record),
            integrity => each(Record { integrity, ..record }),
        };
        is_within(page, &Hole::default()) && self.records(page, &mut inherit) && !container.is_damaged()
    }

    fn descend(
        &self,
        id: PageId,
        bounds: Hole,
        depth: usize,
        branches: &mut BTreeSet<PageId>,
        holes: &mut Vec<Hole>,
        each: Visitor<'_>,
    ) {
        let node = self.node(id).filter(|_| depth < DEPTH_MAX);
        let page = node.as_ref().and_then(|(header, bytes)| Page::new(*header, bytes).ok());
        match page.filter(|page| is_within(*page, &bounds)) {
            Some(page) if page.leaf => {
                let is_whole = self.records(page, each);
                if !is_whole {
                    holes.push(bounds);
                }
            }
            Some(page) if branches.insert(id) => {
                let is_damaged = page.check().is_err();
                let before_branch = holes.len();
                for (at, child) in (0..page.count).flat_map(|at| page.branch_element(at)).enumerate() {
                    let end = page.key_at(at + 1).ok().map(<[u8]>::to_vec).or(bounds.1.clone());
                    let before_child = holes.len();
                    self.descend(child.child, (child.key.to_vec(), end), depth + 1, branches, holes, each);
                    // The child may begin before its damaged key.
                    if is_damaged && let Some(hole) = holes.get_mut(before_child) {
                        let previous = at.checked_sub(1).and_then(|at| page.key_at(at).ok());
                        hole.0 = previous.unwrap_or(&bounds.0[..]).to_vec();
                    }
                }

                // A wrong count hides children. Damage that no child reveals may hide some, too.
                if is_damaged && (page.cover != Cover::Node || holes.len() == before_branch) {
                    holes.push(bounds);
                }
            }
            _ => holes.push(bounds),
        }
    }

    /// Passes on the records of one leaf.
    pub fn leaf(&self, id: PageId, each: Visitor<'_>) {
        if let Some((header, bytes)) = self.node(id)
            && let Ok(page) = Page::new(header, &bytes)
        {
            self.records(page, each);
        }
    }

    /// Returns whether the leaf is whole: all its elements are readable, and follow each other without a gap. A leaf
    /// that fails its checksum can only be whole if each record has its own.
    fn records(&self, page: Page<'_>, each: Visitor<'_>) -> bool {
        let is_valid = page.check().is_ok();
        let mut is_whole = is_valid || page.cover == Cover::Records;
        let page = if is_whole { page } else { with_hidden_checksums(page) };
        let mut end = page.gap().end;

        let is_lost = |at: usize| {
            let sector = &page.bytes[at..page.bytes.len().min(at + SECTOR_BYTES)];
            sector == [0; SECTOR_BYTES]
                || sector == [0xff; SECTOR_BYTES]
                || header_of(sector, page.id + at as u64 / self.page_bytes).is_some()
        };

        for element in (0..page.count).map(|at| page.leaf_element(at)) {
            let Ok(page::LeafElement { flags, key, value, stored }) = element else {
                is_whole = false;
                continue;
            };

            let start = key.as_ptr().addr() - page.bytes.as_ptr().addr();
            is_whole &= start == end;
            end = start + key.len() + value.len();

            let mut sectors = (start.max(1).next_multiple_of(SECTOR_BYTES)..end).step_by(SECTOR_BYTES);
            let mut integrity = integrity_of(stored, page.cover, is_valid);
            if integrity == Integrity::Unchecked && sectors.any(is_lost) {
                integrity = Integrity::Suspect;
            }
            let checksum = stored.seal.checksum;
            each(Record { key, value, leaf: page.id, integrity, checksum, is_bucket: flags & BUCKET != 0 });
        }
        is_whole
    }

    /// Passes on the records of all leaves, also of free ones and of all buckets. Returns the pages that look like roots.
    /// `advance` gets each number of bytes that are done.
    pub fn scan(&self, each: Visitor<'_>, advance: &dyn Fn(u64)) -> Vec<PageId> {
        let step = SCAN_BYTES / self.page_bytes;
        let mut roots = Vec::new();
        for first in (0..self.pages).step_by(step as usize) {
            let chunk = self.read(first, step.min(self.pages - first));
            for (id, bytes) in (first..).zip(chunk.chunks(self.page_bytes as usize)) {
                let Some(header) = header_of(bytes, id) else { continue };
                let page = Page::new(header, bytes).ok();
                let first_key = page.and_then(|page| page.key_at(0).ok());
                let is_root = first_key
                    .is_some_and(|key| Bucket::ALL.iter().any(|bucket| bucket.name().as_bytes() == key));
                if is_root {
                    roots.push(id);
                } else if header.flags == LEAF {
                    match page.filter(|_| header.overflow == 0) {
                        Some(page) => _ = self.records(page, each),
                        None => self.leaf(id, each),
                    }
                }
            }
            advance(chunk.len() as u64);
        }
        roots
    }
}

fn header_of(bytes: &[u8], id: PageId) -> Option<Header> {
    Header::parse(bytes).filter(|header| header.id == id && [LEAF, BRANCH].contains(&header.flags))
}

fn integrity_of(record: Stored<'_>, cover: Cover, is_node_valid: bool) -> Integrity {
    match cover {
        // Damage to a node of Go etcd can look like a broken gap.
        Cover::None | Cover::Broken => Integrity::Unchecked,
        Cover::Records if record.value().is_ok() => Integrity::Verified,
        Cover::Node | Cover::Records if !is_node_valid => Integrity::Damaged,
        Cover::Records if schema::client_value(record.unchecked_value()).is_some() => Integrity::DamagedValue,
        // The node's checksum covers the whole record.
        Cover::Node | Cover::Records => Integrity::Verified,
    }
}

/// Returns whether an element of a leaf with [`Cover::Records`] matches its checksum.
fn matches_checksum(page: Page<'_>, index: usize) -> bool {
    page.leaf_element(index).is_ok_and(|element| element.stored.value().is_ok())
}

/// Finds the checksums of a leaf whose first element is damaged, and thus gives a wrong size of the gap.
fn with_hidden_checksums(page: Page<'_>) -> Page<'_> {
    let covered = Page { cover: Cover::Records, ..page };
    if (0..page.count).any(|at| matches_checksum(covered, at)) { covered } else { page }
}

/// Returns whether the keys of a node ascend from exactly the key that its parent has for it. After the first key, those
/// that a checksum rejects do not count.
fn is_within(page: Page<'_>, (from, to): &Hole) -> bool {
    let has_damaged_keys = page.cover == Cover::Records && page.check().is_err();
    let counted = (0..page.count).filter(|at| *at == 0 || !has_damaged_keys || matches_checksum(page, *at));
    let Ok(keys) = counted.map(|at| page.key_at(at)).collect::<Result<Vec<_>, _>>() else {
        return false;
    };
    (from.is_empty() || keys.first() == Some(&&from[..]))
        && keys.iter().copied().chain(to.as_deref()).is_sorted_by(|left, right| left < right)
}
