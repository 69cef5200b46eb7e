//! Nodes of a bucket's tree that a transaction has loaded. The others remain in the file.
//!
//! Only pages on the path to a change are loaded. Before a commit, nodes that have lost too many records are merged
//! with a neighbour ([`Tree::rebalance`]). Then all loaded nodes are split and written to new pages
//! ([`Tree::spill`]).

use bytes::Bytes;

use super::checksum::{self, Cover};
use super::freelist::Extent;
use super::image::{
    LeafItem, WrittenPage, branch_image, branch_size, covered_prefix, leaf_image, leaf_size, split,
};
use super::packing::{Packer, is_wasteful};
use super::page::{BUCKET, DEPTH_MAX, HEADER, META_PAGES, Page, PageId, order};
use super::snapshot::{Pages, Root};
use crate::error::Error;
use crate::progress::ScanCounter;
use crate::schema::Bucket;
use crate::yield_budget::YieldBudget;

/// Cost of relocating a page, in inspected pages.
pub(crate) const RELOCATION_COST: usize = 8;

/// Limits the work of a defragmentation step, in inspected pages.
pub(crate) struct Budget {
    left: usize,
    yields: YieldBudget,
    scanned: ScanCounter,
}

impl Budget {
    pub(crate) fn new(pages: usize) -> Budget {
        Budget { left: pages, yields: YieldBudget::default(), scanned: ScanCounter::default() }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.left == 0
    }

    pub(crate) fn spend(&mut self, pages: usize) {
        self.left = self.left.saturating_sub(pages);
        self.yields.consume(pages);
    }
}

/// How the items of a tree are divided into pages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fill {
    /// A split leaves half of each page for later inserts.
    Half,
    /// Pages are as full as possible.
    Packed,
}

impl Fill {
    pub(crate) fn of(bucket: Bucket) -> Fill {
        if bucket.is_append_only() { Fill::Packed } else { Fill::Half }
    }

    /// Returns the number of bytes to which a split fills a page.
    fn threshold(self, page_size: usize) -> usize {
        match self {
            Fill::Half => page_size / 2,
            Fill::Packed => page_size,
        }
    }
}

struct BranchItem {
    key: Bytes,
    child: Child,
}

enum Child {
    Page(PageId),
    Loaded(Box<Node>),
}

enum Items {
    Leaf(Vec<LeafItem>),
    Branch(Vec<BranchItem>),
}

struct Node {
    /// Pages from which the node was loaded. They are freed when the node is written.
    origin: Option<Extent>,
    items: Items,
    /// Whether the node has lost items, so that it may have to be merged.
    needs_rebalance: bool,
}

/// Receives written and freed pages.
pub(crate) trait PageStore {
    /// Writes an image of one or more pages. Sets the page number in its header and returns it.
    fn write(&mut self, image: Vec<u8>) -> Result<PageId, Error>;
    /// Returns a mark for [`PageStore::flush_since`].
    fn mark(&self) -> usize;

    /// Lets the images that were written since `mark` leave memory.
    fn flush_since(&mut self, mark: usize) -> Result<(), Error>;

    /// Returns the number of pages in the largest gap, if so many pages are free that the file should not grow.
    fn gap_to_fill(&self) -> Option<usize>;
    /// Returns whether a leaf with much padding is packed with its neighbour, which is then written too.
    fn repacks(&self) -> bool;
    /// Returns whether records without checksums get them even if that takes more pages.
    fn adds_checksums(&self) -> bool;
    /// Frees pages that are no longer part of the tree.
    fn free(&mut self, extent: Extent);
}

/// Records that follow all others of their bucket. They are converted to leaves part by part.
pub(crate) struct Appendix<'a> {
    /// The first record has this key or a later one.
    pub(crate) from: Bytes,
    pub(crate) items: &'a mut dyn Iterator<Item = Result<LeafItem, Error>>,
    pub(crate) part_bytes: usize,
}

impl Node {
    fn load(pages: &Pages, id: PageId) -> Result<Node, Error> {
        let (header, bytes) = pages.raw(id)?;
        let page = Page::new(header, bytes)?;
        let owned = pages.bytes(bytes);
        page.check()?;

        let items = if page.leaf {
            Items::Leaf(leaf_items(page, &|slice| owned.slice_ref(slice))?)
        } else {
            let item = |index| {
                let element = page.branch_element(index)?;
                Ok(BranchItem { key: owned.slice_ref(element.key), child: Child::Page(element.child) })
            };
            Items::Branch((0..page.count).map(item).collect::<Result<_, Error>>()?)
        };

        // The spill frees these pages. A meta page or a page beyond the file must never reach the freelist.
        assert!(id >= META_PAGES && id + u64::from(header.overflow) < pages.hwm);
        let origin = Some(Extent { start: id, pages: 1 + u64::from(header.overflow) });
        let node = Node { origin, items, needs_rebalance: false };

        // With a damaged count, the pages of other nodes would be freed and overwritten.
        if header.overflow > 0
            && header.overflow as usize > (node.size() + page.gap().len()) / pages.page_size()
        {
            return Err(Error::damaged(id, "node has more pages than its content needs"));
        }
        Ok(node)
    }

    fn len(&self) -> usize {
        match &self.items {
            Items::Leaf(items) => items.len(),
            Items::Branch(items) => items.len(),
        }
    }

    fn size(&self) -> usize {
        HEADER
            + match &self.items {
                Items::Leaf(items) => items.iter().map(leaf_size).sum::<usize>(),
                Items::Branch(items) => items.iter().map(|item| branch_size(&item.key)).sum::<usize>(),
            }
    }

    fn is_underfull(&self, fill: Fill, page_size: usize) -> bool {
        let few = match &self.items {
            Items::Leaf(items) if fill == Fill::Packed => {
                return is_wasteful(items, page_size);
            }
            Items::Leaf(items) => items.len() <= 1,
            Items::Branch(items) => items.len() <= 2,
        };
        few || self.size() <= fill.threshold(page_size) / 2
    }

    /// Appends the items of the right neighbour.
    fn merge(&mut self, right: Node) -> Result<(), Error> {
        match (&mut self.items, right.items) {
            (Items::Leaf(items), Items::Leaf(more)) => items.extend(more),
            (Items::Branch(items), Items::Branch(more)) => items.extend(more),
            _ => {
                let page = right.origin.map_or(0, |origin| origin.start);
                return Err(Error::damaged(page, "leaf and branch on the same level"));
            }
        }
        self.needs_rebalance = true;
        Ok(())
    }
}

fn leaf_items(page: Page<'_>, bytes: &dyn Fn(&[u8]) -> Bytes) -> Result<Vec<LeafItem>, Error> {
    let item = |index| {
        let element = page.leaf_element(index)?;
        Ok(LeafItem {
            flags: element.flags,
            key: bytes(element.key),
            value: bytes(element.value),
            checksum: element.stored.seal.checksum,
        })
    };
    (0..page.count).map(item).collect()
}

impl Child {
    /// Returns the node, loading it if necessary.
    fn node(&mut self, pages: &Pages) -> Result<&mut Node, Error> {
        if let Child::Page(id) = self {
            *self = Child::Loaded(Box::new(Node::load(pages, *id)?));
        }
        match self {
            Child::Loaded(node) => Ok(node),
            Child::Page(id) => Err(Error::damaged(*id, "node is not loaded")),
        }
    }
}

fn child_for(items: &[BranchItem], key: &[u8]) -> usize {
    // Most writes append a revision.
    if items.last().is_some_and(|last| order(&last.key, key).is_le()) {
        return items.len() - 1;
    }
    items.partition_point(|item| order(&item.key, key).is_le()).saturating_sub(1)
}

/// Tree of a bucket in a write transaction.
pub(crate) struct Tree {
    root: TreeRoot,
    fill: Fill,
}

enum TreeRoot {
    Stored(Root),
    Node(Box<Node>),
}

/// Whether a spill may store a small tree in the value of its bucket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Inlining {
    Allowed,
    /// The root bucket has no value that could hold it.
    Forbidden,
}

/// Root of a bucket after the spill.
pub(crate) enum Spilled {
    Page(PageId),
    /// Inline page: a single leaf that is small enough for the bucket value.
    Inline(Vec<u8>),
}

impl Tree {
    pub(crate) fn stored(root: Root, fill: Fill) -> Tree {
        Tree { root: TreeRoot::Stored(root), fill }
    }

    pub(crate) fn empty(fill: Fill) -> Tree {
        let node = Node { origin: None, items: Items::Leaf(Vec::new()), needs_rebalance: false };
        Tree { root: TreeRoot::Node(Box::new(node)), fill }
    }

    fn root(&mut self, pages: &Pages) -> Result<&mut Node, Error> {
        if let TreeRoot::Stored(root) = &self.root {
            let node = match root {
                Root::Page(id) => Node::load(pages, *id)?,
                Root::Inline { image, .. } => {
                    let slice = |s: &[u8]| if s.is_empty() { Bytes::new() } else { image.slice_ref(s) };
                    let items = leaf_items(pages.root_page(root)?, &slice)?;
                    Node { origin: None, items: Items::Leaf(items), needs_rebalance: false }
                }
            };
            self.root = TreeRoot::Node(Box::new(node));
        }
        match &mut self.root {
            TreeRoot::Node(node) => Ok(node),
            TreeRoot::Stored(_) => Err(Error::damaged(0, "node is not loaded")),
        }
    }

    /// Returns the leaf for `key`. Loads it and all branches above it.
    fn leaf(&mut self, pages: &Pages, key: &[u8]) -> Result<(&mut Vec<LeafItem>, &mut bool), Error> {
        let mut node = self.root(pages)?;
        for _ in 0..=DEPTH_MAX {
            match &mut node.items {
                Items::Leaf(items) => return Ok((items, &mut node.needs_rebalance)),
                Items::Branch(items) => {
                    let index = child_for(items, key);
                    let item = items.get_mut(index).ok_or(Error::damaged(0, "branch has no children"))?;
                    node = item.child.node(pages)?;
                }
            }
        }
        Err(Error::damaged(node.origin.map_or(0, |o| o.start), "tree is too deep or has a cycle"))
    }

    /// Loads the leaf for `key` and the branches above it, so that the spill writes them to other pages.
    pub(crate) fn load_path(&mut self, pages: &Pages, key: &[u8]) -> Result<(), Error> {
        self.leaf(pages, key).map(drop)
    }

    pub(crate) fn put(&mut self, pages: &Pages, item: LeafItem) -> Result<(), Error> {
        debug_assert!(!item.key.is_empty(), "readers take an empty key for damage");
        let (items, _) = self.leaf(pages, &item.key)?;
        if items.last().is_none_or(|last| last.key < item.key) {
            items.push(item);
            return Ok(());
        }
        match items.binary_search_by(|old| old.key.cmp(&item.key)) {
            Ok(at) if (items[at].flags ^ item.flags) & BUCKET != 0 => return Err(Error::NestedBucket),
            Ok(at) => items[at] = item,
            Err(at) => items.insert(at, item),
        }
        Ok(())
    }

    /// Deletes a record. Loads no pages if the record does not exist.
    pub(crate) fn delete(&mut self, pages: &Pages, key: &[u8]) -> Result<(), Error> {
        if !self.contains(pages, key)? {
            return Ok(());
        }
        let (items, needs_rebalance) = self.leaf(pages, key)?;
        if let Ok(at) = items.binary_search_by(|old| old.key.as_ref().cmp(key)) {
            if items[at].flags & BUCKET != 0 {
                return Err(Error::NestedBucket);
            }
            items.remove(at);
            *needs_rebalance = true;
        }
        Ok(())
    }

    fn contains(&self, pages: &Pages, key: &[u8]) -> Result<bool, Error> {
        // The delete that follows a hit checks the nodes.
        let mut node = match &self.root {
            TreeRoot::Stored(root) => return Ok(pages.find_revision(root, key)?.is_some()),
            TreeRoot::Node(node) => node,
        };
        loop {
            match &node.items {
                Items::Leaf(items) => {
                    return Ok(items.binary_search_by(|old| old.key.as_ref().cmp(key)).is_ok());
                }
                Items::Branch(items) => match items.get(child_for(items, key)).map(|item| &item.child) {
                    None => return Ok(false),
                    Some(Child::Page(id)) => {
                        return Ok(pages.find_revision(&Root::Page(*id), key)?.is_some());
                    }
                    Some(Child::Loaded(child)) => node = child,
                },
            }
        }
    }

    /// Loads the leaves of `selection`, beginning with key `from`, and the branches above them, so that the
    /// spill writes them closer to the beginning of the file. Stops when `budget` is used up. Returns the key to
    /// continue with, or `None` at the end of the tree.
    pub(crate) fn relocate(
        &mut self,
        pages: &Pages,
        from: &[u8],
        selection: Selection,
        budget: &mut Budget,
    ) -> Result<Option<Bytes>, Error> {
        match &self.root {
            TreeRoot::Stored(Root::Inline { .. }) => return Ok(None),
            TreeRoot::Stored(Root::Page(id)) => {
                if stays(pages.page(*id)?, pages, selection) {
                    return Ok(None);
                }
            }
            TreeRoot::Node(_) => {}
        }
        relocate(self.root(pages)?, pages, from, selection, budget, 0)
    }

    /// Merges underfull nodes. Removes the root if it has a single child.
    pub(crate) fn rebalance(&mut self, pages: &Pages, store: &mut dyn PageStore) -> Result<(), Error> {
        let TreeRoot::Node(root) = &mut self.root else { return Ok(()) };
        rebalance(root, pages, self.fill, store)?;
        loop {
            let TreeRoot::Node(root) = &mut self.root else { return Ok(()) };
            let Items::Branch(items) = &mut root.items else { return Ok(()) };
            if items.len() > 1 {
                return Ok(());
            }
            if let Some(origin) = root.origin.take() {
                store.free(origin);
            }
            self.root = match items.pop().map(|item| item.child) {
                Some(Child::Page(id)) => TreeRoot::Stored(Root::Page(id)),
                Some(Child::Loaded(node)) => TreeRoot::Node(node),
                None => Tree::empty(self.fill).root,
            };
        }
    }

    /// Writes all loaded nodes. Returns `None` if the stored inline page is unchanged.
    pub(crate) fn spill(
        self,
        page_size: usize,
        inlining: Inlining,
        store: &mut dyn PageStore,
    ) -> Result<Option<Spilled>, Error> {
        let root = match self.root {
            TreeRoot::Stored(Root::Page(id)) => return Ok(Some(Spilled::Page(id))),
            TreeRoot::Stored(Root::Inline { .. }) => return Ok(None),
            TreeRoot::Node(root) => root,
        };

        let may_be_inline = inlining == Inlining::Allowed;
        debug_assert!(
            !may_be_inline || matches!(root.items, Items::Leaf(_)) || root.len() > 1,
            "a bucket is spilled before it is rebalanced"
        );

        // An inline page has no checksums of records, so a damaged record would pass as intact there.
        if let Items::Leaf(items) = &root.items
            && may_be_inline
            && root.size() <= page_size / 4
            && items.iter().all(|item| item.flags & BUCKET == 0 && item.is_intact())
        {
            if let Some(origin) = root.origin {
                store.free(origin);
            }
            return Ok(Some(Spilled::Inline(leaf_image(items, Cover::None, None)?)));
        }
        Spill { page_size, fill: self.fill, store }.tree(*root, None).map(Some)
    }

    /// Like [`Tree::spill`], and adds `appendix` to the last leaf.
    pub(crate) fn spill_with(
        mut self,
        appendix: Appendix<'_>,
        pages: &Pages,
        store: &mut dyn PageStore,
    ) -> Result<Spilled, Error> {
        self.load_path(pages, &appendix.from)?;
        let TreeRoot::Node(root) = self.root else { return Err(Error::damaged(0, "node is not loaded")) };
        Spill { page_size: pages.page_size(), fill: self.fill, store }.tree(*root, Some(appendix))
    }
}

/// The leaves that a defragmentation rewrites.
#[derive(Clone, Copy)]
pub(crate) struct Selection {
    /// All leaves that reach this page or a later one are rewritten.
    pub(crate) beyond: PageId,
    /// Whether leaves without checksums are rewritten wherever they are.
    pub(crate) includes_uncovered: bool,
}

/// Returns whether a node is a leaf outside of `selection`.
fn stays(page: Page<'_>, pages: &Pages, selection: Selection) -> bool {
    let end = page.id + (page.bytes.len() / pages.page_size()) as u64;
    let needs_checksums = selection.includes_uncovered && page.is_uncovered();
    page.leaf && !needs_checksums && end <= selection.beyond
}

fn relocate(
    node: &mut Node,
    pages: &Pages,
    from: &[u8],
    selection: Selection,
    budget: &mut Budget,
    depth: usize,
) -> Result<Option<Bytes>, Error> {
    let Items::Branch(items) = &mut node.items else { return Ok(None) };
    let first = child_for(items, from);
    for item in &mut items[first..] {
        if budget.is_spent() {
            return Ok(Some(item.key.clone()));
        }
        if let Child::Page(id) = item.child {
            // A damaged node stays where it is. Reads and checks report it.
            let Ok(page) = pages.unchecked_page(id) else { continue };
            budget.scanned.add(page.bytes);
            if depth > DEPTH_MAX {
                return Err(Error::damaged(id, "tree is too deep or has a cycle"));
            }
            if stays(page, pages, selection) {
                budget.spend(1);
                continue;
            }
            budget.spend(RELOCATION_COST * page.bytes.len() / pages.page_size());
        }

        let Ok(child) = item.child.node(pages) else { continue };
        if let Some(rest) = relocate(child, pages, from, selection, budget, depth + 1)? {
            return Ok(Some(rest));
        }
    }
    Ok(None)
}

fn rebalance(node: &mut Node, pages: &Pages, fill: Fill, store: &mut dyn PageStore) -> Result<(), Error> {
    let Items::Branch(items) = &mut node.items else { return Ok(()) };
    // Children go first, because their merges can leave them underfull or empty.
    for item in items.iter_mut() {
        if let Child::Loaded(child) = &mut item.child {
            rebalance(child, pages, fill, store)?;
        }
    }

    if fill == Fill::Packed {
        node.needs_rebalance |= join_loaded_leaves(items, store);
    }

    let mut at = 0;
    while at < items.len() {
        let Child::Loaded(child) = &mut items[at].child else {
            at += 1;
            continue;
        };
        if !child.needs_rebalance || !child.is_underfull(fill, pages.page_size()) {
            at += 1;
        } else if child.len() == 0 {
            if let Some(origin) = child.origin {
                store.free(origin);
            }
            items.remove(at);
            node.needs_rebalance = true;
        } else if fill == Fill::Packed && matches!(child.items, Items::Leaf(_)) && !store.repacks() {
            at += 1;
        } else if items.len() == 1 {
            break;
        } else if fill == Fill::Packed && items[merge_partner(at)].child.node(pages).is_err() {
            // A compaction must get past a damaged neighbour.
            at += 1;
        } else {
            let left = at.saturating_sub(1);
            let mut right = items.remove(left + 1);
            right.child.node(pages)?;
            let Child::Loaded(right) = right.child else { continue };
            if let Some(origin) = right.origin {
                store.free(origin);
            }

            let merged = items[left].child.node(pages)?;
            merged.merge(*right)?;
            // An only child has neighbours now. It must not stay underfull: bbolt panics if it rebalances a node whose
            // parent has a single child.
            rebalance(merged, pages, fill, store)?;
            node.needs_rebalance = true;
            // The merged node may still be underfull. The loop ends because each merge removes an item.
            at = left;
        }
    }
    Ok(())
}

/// Returns the child with which the child `at` is merged: its left neighbour, or the right one for the first child.
fn merge_partner(at: usize) -> usize {
    if at == 0 { 1 } else { at - 1 }
}

/// Joins adjacent loaded leaves, so that the spill packs their records together. Returns whether any were joined.
fn join_loaded_leaves(items: &mut Vec<BranchItem>, store: &mut dyn PageStore) -> bool {
    let count = items.len();
    items.dedup_by(|right, left| {
        let (Child::Loaded(left), Child::Loaded(right)) = (&mut left.child, &mut right.child) else {
            return false;
        };
        let (Items::Leaf(records), Items::Leaf(more)) = (&mut left.items, &mut right.items) else {
            return false;
        };
        records.append(more);
        left.needs_rebalance |= right.needs_rebalance;
        if let Some(origin) = right.origin {
            store.free(origin);
        }
        true
    });
    items.len() < count
}

struct Spill<'a> {
    page_size: usize,
    fill: Fill,
    store: &'a mut dyn PageStore,
}

impl Spill<'_> {
    fn tree(&mut self, root: Node, appendix: Option<Appendix<'_>>) -> Result<Spilled, Error> {
        let mut written = self.node(root, appendix)?;
        while written.len() > 1 {
            written = self.branches(&written)?;
        }
        Ok(Spilled::Page(written.pop().ok_or(Error::damaged(0, "tree has no root"))?.page))
    }

    /// Writes a subtree, whose last leaf gets `appendix`. Returns the pages for its parent.
    fn node(&mut self, node: Node, mut appendix: Option<Appendix<'_>>) -> Result<Vec<WrittenPage>, Error> {
        if let Some(origin) = node.origin {
            self.store.free(origin);
        }
        match node.items {
            Items::Leaf(items) => match appendix {
                Some(appendix) => self.last_leaves(items, appendix),
                None => self.leaves(&items),
            },
            Items::Branch(items) => {
                let count = items.len();
                let mut children = Vec::with_capacity(count);
                for (nth, item) in items.into_iter().enumerate() {
                    match item.child {
                        Child::Page(page) => children.push(WrittenPage { key: item.key, page }),
                        // The key in the branch may be stale after inserts and deletes. The written pages bring their own.
                        Child::Loaded(child) => {
                            children.extend(self.node(*child, appendix.take_if(|_| nth + 1 == count))?);
                        }
                    }
                }
                if appendix.is_some() {
                    return Err(Error::damaged(0, "the last key of a branch is beyond all records"));
                }
                self.branches(&children)
            }
        }
    }

    /// Writes `items` and `appendix`. Only the last part stays in memory, since the fingerprints need the last leaf.
    fn last_leaves(
        &mut self,
        mut items: Vec<LeafItem>,
        appendix: Appendix<'_>,
    ) -> Result<Vec<WrittenPage>, Error> {
        let mut written = Vec::new();
        let mut bytes = 0;
        for item in appendix.items {
            if bytes > appendix.part_bytes {
                let mark = self.store.mark();
                // A key shares its memory with its value.
                let detach =
                    |leaf: WrittenPage| WrittenPage { key: Bytes::copy_from_slice(&leaf.key), ..leaf };
                written.extend(self.leaves(&items)?.into_iter().map(detach));
                self.store.flush_since(mark)?;
                items.clear();
                bytes = 0;
            }

            let item = item?;
            debug_assert!(
                items.last().is_none_or(|last| last.key < item.key),
                "the appendix is out of order"
            );
            bytes += leaf_size(&item);
            items.push(item);
        }
        written.extend(self.leaves(&items)?);
        Ok(written)
    }

    fn leaves(&mut self, items: &[LeafItem]) -> Result<Vec<WrittenPage>, Error> {
        let mut written = Vec::new();
        if self.fill == Fill::Half {
            for part in split(items, self.room(), self.fill.threshold(self.room()), leaf_size) {
                self.leaf(part, Cover::Node, &mut written)?;
            }
            return Ok(written);
        }

        let mut packer = Packer::new(items, self.page_size);
        loop {
            if !self.store.adds_checksums()
                && let Some((part, cover)) = packer.next_uncovered_leaf()
            {
                self.leaf(part, cover, &mut written)?;
            } else if let Some(part) = packer.next_leaf(self.store.gap_to_fill()) {
                self.leaf(part, Cover::Records, &mut written)?;
            } else {
                debug_assert!(!written.is_empty(), "even a leaf without records needs a page");
                return Ok(written);
            }
        }
    }

    /// Returns the size of a page without the checksum of its node.
    fn room(&self) -> usize {
        self.page_size - checksum::NODE_BYTES
    }

    /// Writes one leaf, or several if its checksums would not fit.
    fn leaf(
        &mut self,
        mut items: &[LeafItem],
        cover: Cover,
        written: &mut Vec<WrittenPage>,
    ) -> Result<(), Error> {
        loop {
            let (part, rest) = items.split_at(covered_prefix(items, cover, self.page_size));
            debug_assert!(!part.is_empty() || rest.is_empty(), "the loop would write empty leaves forever");
            let key = part.first().map_or_else(Bytes::new, |item| item.key.clone());
            written.push(WrittenPage {
                key,
                page: self.store.write(leaf_image(part, cover, Some(self.page_size))?)?,
            });
            if rest.is_empty() {
                return Ok(());
            }
            items = rest;
        }
    }

    fn branches(&mut self, children: &[WrittenPage]) -> Result<Vec<WrittenPage>, Error> {
        debug_assert!(!children.is_empty(), "readers take a branch without children for damage");
        let room = self.room();
        let threshold = self.fill.threshold(room);
        let write = |part: &[WrittenPage]| {
            // Each level must have fewer pages than the one below, or `Tree::spill` would never arrive at a root.
            debug_assert!(part.len() >= 2 || children.len() == 1);
            let key = part.first().map_or_else(Bytes::new, |child| child.key.clone());
            Ok(WrittenPage { key, page: self.store.write(branch_image(part, self.page_size)?)? })
        };
        split(children, room, threshold, |part| branch_size(&part.key)).map(write).collect()
    }
}
