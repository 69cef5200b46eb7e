//! Encoding of pages, and splitting of nodes.

use bytes::Bytes;

use super::checksum::{self, Cover};
use super::page::{BRANCH, ELEMENT, HEADER, Header, LEAF, PageId};
use crate::error::Error;

/// Nodes with up to this number of items are never split.
const SPLIT_MIN: usize = 4;
/// Minimum number of items in a page after a split.
const PER_PAGE_MIN: usize = 2;

/// An item of a leaf: a record or a nested bucket.
#[derive(Clone)]
pub(crate) struct LeafItem {
    pub(crate) flags: u32,
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    /// The checksum that the record had in its last leaf.
    pub(crate) checksum: Option<u32>,
}

impl LeafItem {
    /// Returns false if the record fails its checksum. Only an intact record may be written without its checksum.
    pub(super) fn is_intact(&self) -> bool {
        self.checksum.is_none_or(|checksum| checksum == checksum::of_record(&self.key, &self.value))
    }
}

/// A written page, as referenced by its parent.
pub(super) struct WrittenPage {
    pub(super) key: Bytes,
    pub(super) page: PageId,
}

pub(super) fn leaf_size(item: &LeafItem) -> usize {
    ELEMENT + item.key.len() + item.value.len()
}

pub(super) fn branch_size(key: &Bytes) -> usize {
    ELEMENT + key.len()
}

/// Divides the items of a node into pages. Each page has at least two items, and all pages except the last have at most
/// `threshold` bytes if two items permit it. Items that fit in one page are not divided.
pub(super) fn split<T>(
    items: &[T],
    page_size: usize,
    threshold: usize,
    size: impl Fn(&T) -> usize,
) -> impl Iterator<Item = &[T]> {
    let mut rest = Some(items);
    let mut rest_size = HEADER + items.iter().map(&size).sum::<usize>();
    std::iter::from_fn(move || {
        let all = rest?;
        if all.len() <= SPLIT_MIN || rest_size <= page_size {
            return rest.take();
        }

        let mut end = 0;
        let mut used = HEADER;
        while end < all.len() - PER_PAGE_MIN {
            let next = size(&all[end]);
            if end >= PER_PAGE_MIN && used + next > threshold {
                break;
            }
            used += next;
            end += 1;
        }

        let (part, others) = all.split_at(end);
        rest_size -= used - HEADER;
        rest = Some(others);
        Some(part)
    })
}

/// Creates a buffer with a page header. Its capacity is a multiple of the page size, or exactly `size` for an inline
/// page.
fn image(flags: u16, count: usize, size: usize, page_size: Option<usize>) -> Vec<u8> {
    let len = page_size.map_or(size, |page_size| size.next_multiple_of(page_size));
    let overflow = page_size.map_or(0, |page_size| len / page_size - 1);
    let mut image = Vec::with_capacity(len);
    image.resize(HEADER, 0);
    // The count fits in a u16, because an item has at least 17 bytes and a page at most 64 KiB. Small items fill
    // at most eight pages of a leaf.
    Header { id: 0, flags, count: count as u16, overflow: overflow as u32 }.write(&mut image);
    image
}

/// Returns how many of the first items fit into a leaf together with their checksums. At least one item is taken.
pub(super) fn covered_prefix(items: &[LeafItem], cover: Cover, page_size: usize) -> usize {
    let mut size = HEADER + items.iter().map(leaf_size).sum::<usize>();
    let mut count = items.len();
    while count > 1 && !cover.fits(count, size, page_size) {
        count -= 1;
        size -= leaf_size(&items[count]);
    }
    count
}

/// Encodes a leaf, with those checksums of `cover` that fit. It is inline without a `page_size`.
pub(super) fn leaf_image(
    items: &[LeafItem],
    cover: Cover,
    page_size: Option<usize>,
) -> Result<Vec<u8>, Error> {
    let size = HEADER + items.iter().map(leaf_size).sum::<usize>();
    let fits = |cover: &Cover| page_size.is_some_and(|page_size| cover.fits(items.len(), size, page_size));
    let cover = match [cover, Cover::Node].into_iter().find(fits).unwrap_or(Cover::None) {
        cover if cover == Cover::Records || items.iter().all(LeafItem::is_intact) => cover,
        // A damaged record keeps its checksum even if that takes a page. An error would fail every compaction.
        _ if page_size.is_some() => Cover::Records,
        _ => return Err(checksum::wrong_record(0)),
    };

    let gap = cover.bytes(items.len());
    let mut out = image(LEAF, items.len(), size + gap, page_size);
    let mut data = HEADER + items.len() * ELEMENT + gap;
    for item in items {
        let pos = (data - out.len()) as u32;
        for word in [item.flags, pos, item.key.len() as u32, item.value.len() as u32] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        data += item.key.len() + item.value.len();
    }

    out.resize(out.len() + gap, 0);
    for item in items {
        out.extend_from_slice(&item.key);
        out.extend_from_slice(&item.value);
    }

    checksum::seal(&mut out, items.iter().map(|item| item.checksum))?;
    checksum::assert_sealed(&out, cover, page_size, items.iter().map(|item| item.checksum));
    Ok(pad(out, page_size))
}

pub(super) fn branch_image(children: &[WrittenPage], page_size: usize) -> Result<Vec<u8>, Error> {
    let size = HEADER + children.iter().map(|child| branch_size(&child.key)).sum::<usize>();
    let cover = if Cover::Node.fits(children.len(), size, page_size) { Cover::Node } else { Cover::None };
    let gap = cover.bytes(children.len());
    let mut out = image(BRANCH, children.len(), size, Some(page_size));
    let mut data = HEADER + children.len() * ELEMENT + gap;

    for child in children {
        out.extend_from_slice(&((data - out.len()) as u32).to_le_bytes());
        out.extend_from_slice(&(child.key.len() as u32).to_le_bytes());
        out.extend_from_slice(&child.page.to_le_bytes());
        data += child.key.len();
    }

    out.resize(out.len() + gap, 0);
    for child in children {
        out.extend_from_slice(&child.key);
    }

    checksum::seal(&mut out, std::iter::empty())?;
    checksum::assert_sealed(&out, cover, Some(page_size), std::iter::empty());
    Ok(pad(out, Some(page_size)))
}

fn pad(mut image: Vec<u8>, page_size: Option<usize>) -> Vec<u8> {
    if let Some(page_size) = page_size {
        let len = image.len().next_multiple_of(page_size);
        disk::pad_with_zeros(&mut image, len);
    }
    image
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_inline_page_has_only_a_header() {
        assert_eq!(
            leaf_image(&[], Cover::None, None).unwrap(),
            [0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]
        );
    }

    #[test]
    fn split_fills_pages_and_leaves_at_least_two_items() {
        let sizes =
            |items: &[usize]| -> Vec<usize> { split(items, 100, 90, |s| *s).map(<[usize]>::len).collect() };
        assert_eq!(sizes(&[10; 8]), [8], "fits in one page");
        assert_eq!(sizes(&[10; 20]), [7, 7, 6]);
        assert_eq!(sizes(&[200; 4]), [4], "four items are never split");
        assert_eq!(sizes(&[200; 7]), [2, 2, 3]);
        assert_eq!(sizes(&[10; 9]), [7, 2]);
    }
}
