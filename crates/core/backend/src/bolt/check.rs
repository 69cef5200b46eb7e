//! Traversal of the whole tree, to find the free pages when the file is opened, and to check a file in use.

use super::checksum::Cover;
use super::coverage::Coverage;
use super::meta::Meta;
use super::page::{BUCKET, BUCKET_HEADER, DEPTH_MAX, META_PAGES, Page, PageId, bucket_header};
use super::snapshot::{Pages, stored_freelist};
use crate::error::Error;
use crate::progress::ScanCounter;

/// The check ends after this many problems.
const FINDINGS_MAX: usize = 100;

/// The memory of the mapped file is released after at least this many visited pages, so that the traversal needs little
/// memory. Linux maps up to 16 pages for each visited one.
const RELEASE_PAGES_MIN: u64 = 1024;
/// Maximum number of releases in a traversal. The time of each grows with the size of the file.
const RELEASES_MAX: u64 = 128;

/// Set of pages. It contains all pages from its limit on.
#[derive(Clone)]
pub(crate) struct PageSet {
    bits: Vec<u64>,
    limit: PageId,
}

impl PageSet {
    pub(crate) fn new(limit: PageId) -> PageSet {
        PageSet { bits: vec![0; (limit as usize).div_ceil(64)], limit }
    }

    /// Lowers the limit.
    pub(crate) fn limit(&mut self, limit: PageId) {
        self.limit = self.limit.min(limit);
    }

    /// Adds a page. Returns false if it was already added.
    pub(crate) fn mark(&mut self, page: PageId) -> bool {
        if page >= self.limit {
            return false;
        }
        let word = &mut self.bits[page as usize / 64];
        let bit = 1 << (page % 64);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }

    /// Returns the number of pages that were added.
    pub(crate) fn count(&self) -> u64 {
        self.bits.iter().map(|word| u64::from(word.count_ones())).sum()
    }

    pub(crate) fn contains(&self, page: PageId) -> bool {
        page >= self.limit || self.bits[page as usize / 64] & (1 << (page % 64)) != 0
    }
}

/// Returns the pages that are part of the tree, including a stored freelist. Compares all nodes with their checksums,
/// except the leaves with checksums of records, which are checked when they are read.
///
/// # Errors
/// Returns the first problem: a page that is referenced twice, outside of the file or invalid, or, with `checks_order`,
/// keys that are not in order.
pub(super) fn used_pages(
    pages: &Pages,
    meta: &Meta,
    checks_order: bool,
    coverage: &Coverage,
) -> Result<PageSet, Error> {
    let mut walk = Walk::new(pages, meta, checks_order, None);
    walk.all(meta.root)?;
    walk.freelist(meta)?;
    coverage.record(walk.uncovered_pages);
    Ok(walk.used)
}

/// Returns all problems in the tree, including the order of keys and all checksums, and the number of pages without one.
/// `unused` is the number of pages that are not part of the tree.
pub(crate) fn check(pages: &Pages, meta: &Meta, unused: u64) -> (Vec<Error>, u64) {
    let mut walk = Walk::new(pages, meta, true, Some(Vec::new()));
    let walked = walk.all(meta.root).and_then(|()| walk.freelist(meta));
    let mut findings = walk.findings.unwrap_or_default();
    findings.extend(walked.err());
    if findings.is_empty() && walk.used.count() + unused + META_PAGES != meta.hwm {
        findings.push(Error::damaged(meta.slot(), "pages are neither used nor free"));
    }
    (findings, walk.uncovered_pages)
}

struct Branch<'a> {
    page: Page<'a>,
    depth: usize,
    /// All keys of the subtree are below this one.
    upper: Option<&'a [u8]>,
}

struct Walk<'a> {
    pages: &'a Pages,
    used: PageSet,
    /// Whether the order of keys is checked too.
    checks_order: bool,
    /// Number of elements of inline buckets that may still be visited. In a malicious file, elements can share bytes,
    /// so that the number of nested buckets grows exponentially.
    inline_left: u64,
    /// Branches whose children belong to the next level.
    deferred: Vec<Branch<'a>>,
    /// Number of pages visited since memory was released.
    visited: u64,
    scanned: ScanCounter,
    uncovered_pages: u64,
    /// Problems found so far. With `None`, the traversal ends at the first problem.
    findings: Option<Vec<Error>>,
}

impl<'a> Walk<'a> {
    fn new(pages: &'a Pages, meta: &Meta, checks_order: bool, findings: Option<Vec<Error>>) -> Walk<'a> {
        Walk {
            pages,
            used: PageSet::new(meta.hwm),
            checks_order,
            inline_left: meta.hwm * u64::from(meta.page_size) / 4,
            deferred: Vec::new(),
            visited: 0,
            scanned: ScanCounter::default(),
            uncovered_pages: 0,
            findings,
        }
    }

    fn report_error(&mut self, error: Error) -> Result<(), Error> {
        match &mut self.findings {
            Some(findings) if findings.len() < FINDINGS_MAX => {
                findings.push(error);
                Ok(())
            }
            _ => Err(error),
        }
    }

    fn mark(&mut self, start: PageId, pages: u64) -> Result<(), Error> {
        for page in start..start + pages {
            if !self.used.mark(page) {
                return Err(Error::damaged(page, "page is referenced twice"));
            }
        }
        Ok(())
    }

    /// Traverses the whole tree. Deferred pages are visited in file order, so that one page fault or one read from the
    /// disk serves many of them, however scattered the tree is.
    fn all(&mut self, root: PageId) -> Result<(), Error> {
        self.tree(root, 0, None, None)?;
        while !self.deferred.is_empty() {
            let branches = std::mem::take(&mut self.deferred);
            let mut children = Vec::new();
            for (parent, Branch { page, .. }) in (0_u32..).zip(&branches) {
                let child = |index| Some((page.branch_element(index).ok()?.child, parent, index as u16));
                children.extend((0..page.count).filter_map(child));
            }
            children.sort_unstable();

            for (id, parent, index) in children {
                let Branch { page, depth, upper } = &branches[parent as usize];
                let index = usize::from(index);
                let next = if index + 1 < page.count { page.key_at(index + 1).ok() } else { *upper };
                self.tree(id, depth + 1, page.key_at(index).ok(), next)?;
            }
        }
        Ok(())
    }

    /// Traverses a subtree. Its keys must be at least `lower` and below `upper`.
    fn tree(
        &mut self,
        id: PageId,
        depth: usize,
        lower: Option<&[u8]>,
        upper: Option<&'a [u8]>,
    ) -> Result<(), Error> {
        if depth > DEPTH_MAX {
            return Err(Error::damaged(id, "tree is too deep"));
        }

        let page = self.pages.raw(id).and_then(|(header, bytes)| {
            let page = Page::new(header, bytes)?;
            let count = 1 + u64::from(header.overflow);
            self.mark(id, count)?;
            self.visited += count;
            self.scanned.add(bytes);
            self.uncovered_pages += if page.is_uncovered() { count } else { 0 };
            if self.findings.is_some() || page.cover != Cover::Records {
                page.check_with_values()?;
            }
            Ok(page)
        });

        if self.visited > RELEASE_PAGES_MIN.max(self.pages.hwm / RELEASES_MAX) {
            self.visited = 0;
            self.pages.advise_dont_need();
        }

        match page {
            Ok(page) => self.page(page, depth, lower, upper),
            Err(error) => self.report_error(error),
        }
    }

    fn page(
        &mut self,
        page: Page<'a>,
        depth: usize,
        lower: Option<&[u8]>,
        upper: Option<&'a [u8]>,
    ) -> Result<(), Error> {
        if !page.leaf {
            self.deferred.push(Branch { page, depth, upper });
        }
        if self.checks_order
            && let Err(error) = check_key_order(page, lower, upper)
        {
            self.report_error(error)?;
        }

        for index in 0..page.count {
            let walked = if page.leaf {
                self.record(page, index, depth)
            } else {
                page.branch_element(index).map(drop)
            };
            if let Err(error) = walked {
                self.report_error(error)?;
            }
        }
        Ok(())
    }

    fn record(&mut self, page: Page<'a>, index: usize, depth: usize) -> Result<(), Error> {
        let element = page.leaf_element(index)?;
        if element.flags & BUCKET == 0 {
            return Ok(());
        }

        let (root, _) = bucket_header(page.id, element.value)?;
        if root != 0 {
            return self.tree(root, depth + 1, None, None);
        }

        let image = Page::inline(page.id, &element.value[BUCKET_HEADER..])?;
        self.inline_left = self.inline_left.saturating_sub(image.count as u64);
        if depth > DEPTH_MAX || self.inline_left == 0 {
            return Err(Error::damaged(page.id, "buckets are nested too deeply"));
        }
        self.page(image, depth + 1, None, None)
    }

    fn freelist(&mut self, meta: &Meta) -> Result<(), Error> {
        let Some((ids, own_pages)) = stored_freelist(self.pages, meta)? else { return Ok(()) };
        for id in ids {
            if self.used.contains(id) {
                self.report_error(Error::damaged(id, "page is both used and in the freelist"))?;
            }
        }
        self.mark(meta.freelist, own_pages)
    }
}

fn check_key_order(page: Page<'_>, lower: Option<&[u8]>, upper: Option<&[u8]>) -> Result<(), Error> {
    let mut last: Option<&[u8]> = None;
    for index in 0..page.count {
        let key = page.key_at(index)?;
        if last.is_some_and(|last| super::page::order(last, key).is_ge()) {
            return Err(Error::damaged(page.id, "keys are not in order"));
        }
        if index == 0 && lower.is_some_and(|lower| key < lower) {
            return Err(Error::damaged(page.id, "key is below the key of its branch"));
        }
        if index + 1 == page.count && upper.is_some_and(|upper| key >= upper) {
            return Err(Error::damaged(page.id, "key is above the range of its branch"));
        }
        last = Some(key);
    }
    Ok(())
}
