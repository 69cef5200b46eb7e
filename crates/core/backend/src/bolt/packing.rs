//! Division of records into leaves with little padding (docs/decisions/0034-leaves-are-packed.md).
//!
//! A leaf occupies whole pages. It therefore ends after a record that nearly fills its last page.

use super::checksum::{CHECKSUM_BYTES, Cover, NODE_BYTES};
use super::image::{self, LeafItem};
use super::page;

/// A leaf only has more pages if its first record needs them.
const LEAF_PAGES_MAX: usize = 8;
/// A leaf ends as soon as its content is this many times as large as its padding.
const CONTENT_PER_PADDING: usize = 10;
/// Replaces [`CONTENT_PER_PADDING`] if only the checksums keep the next record out of the leaf. Their few bytes would
/// otherwise cost a record on each page.
const CONTENT_PER_PADDING_DISPLACED: usize = 50;
/// A leaf that has lost records is repacked with a neighbour if its ratio of content to padding is lower than this.
const CONTENT_PER_PADDING_MIN: usize = 6;

/// The size of a leaf without its records.
const HEADER: usize = page::HEADER + NODE_BYTES;

/// Returns the size of a record with its checksum.
fn leaf_size(item: &LeafItem) -> usize {
    image::leaf_size(item) + CHECKSUM_BYTES
}

fn padding(size: usize, page_size: usize) -> usize {
    size.next_multiple_of(page_size) - size
}

/// Returns whether a leaf with these items has too much padding.
pub(super) fn is_wasteful(items: &[LeafItem], page_size: usize) -> bool {
    let add = |sum, size| Some(sum + size).filter(|sum| *sum < CONTENT_PER_PADDING_MIN * page_size);
    items
        .iter()
        .map(leaf_size)
        .try_fold(HEADER, add)
        .is_some_and(|size| size < CONTENT_PER_PADDING_MIN * padding(size, page_size))
}

/// Divides items into leaves. Returns one empty leaf if there are no items.
pub(super) struct Packer<'a> {
    rest: Option<&'a [LeafItem]>,
    /// Size of a leaf with all of `rest`.
    rest_size: usize,
    page_size: usize,
}

impl<'a> Packer<'a> {
    pub(super) fn new(items: &'a [LeafItem], page_size: usize) -> Packer<'a> {
        Packer {
            rest: Some(items),
            rest_size: HEADER + items.iter().map(leaf_size).sum::<usize>(),
            page_size,
        }
    }

    /// Returns the items of the next leaf. Shortens it to `gap_pages` if its first item fits: padding in a gap that
    /// would stay free costs no space.
    pub(super) fn next_leaf(&mut self, gap_pages: Option<usize>) -> Option<&'a [LeafItem]> {
        let all = self.rest?;
        let mut leaf = first_leaf(all.iter().map(leaf_size), self.rest_size, Cover::Records, self.page_size);
        if let Some(gap) = gap_pages.map(|pages| pages * self.page_size)
            && all.first().is_some_and(|first| HEADER + leaf_size(first) <= gap)
        {
            while leaf.size > gap {
                leaf.items -= 1;
                leaf.size -= leaf_size(&all[leaf.items]);
            }
        }

        let (part, others) = all.split_at(leaf.items);
        self.rest_size -= leaf.size - HEADER;
        self.rest = (!others.is_empty()).then_some(others);
        Some(part)
    }

    /// Returns the next leaf without reserving space for checksums, and the cover that its padding permits. Returns `None`
    /// if one of its records has a checksum, which must be kept.
    pub(super) fn next_uncovered_leaf(&mut self) -> Option<(&'a [LeafItem], Cover)> {
        let all = self.rest?;
        let total = self.rest_size - Cover::Records.bytes(all.len());
        let leaf = first_leaf(all.iter().map(image::leaf_size), total, Cover::None, self.page_size);
        let (part, others) = all.split_at(leaf.items);
        if part.iter().any(|item| item.checksum.is_some()) {
            return None;
        }
        self.rest_size -= part.iter().map(leaf_size).sum::<usize>();
        self.rest = (!others.is_empty()).then_some(others);

        // A single record gets only those checksums that fit.
        let is_free = leaf.items == 1 || Cover::Records.fits(leaf.items, leaf.size, self.page_size);
        Some((part, if is_free { Cover::Records } else { Cover::None }))
    }
}

#[derive(Clone, Copy)]
struct Leaf {
    items: usize,
    /// Bytes including the header, without padding.
    size: usize,
}

/// Returns the shortest leaf with little padding, or else the one with the lowest share of padding. `total` is the size
/// of a leaf with all items.
fn first_leaf(sizes: impl Iterator<Item = usize>, total: usize, cover: Cover, page_size: usize) -> Leaf {
    let header = page::HEADER + cover.bytes(0);
    let pages = |size: usize| size.div_ceil(page_size);
    let fill = |leaf: Leaf| leaf.size / pages(leaf.size);
    let is_end_near = pages(total) <= LEAF_PAGES_MAX;

    let mut leaf = Leaf { items: 0, size: header };
    let mut best = leaf;
    let mut capacity = 0;
    for size in sizes {
        if leaf.size + size > capacity {
            let adds_page =
                is_end_near && pages(leaf.size) + pages(header + total - leaf.size) > pages(total);
            if leaf.items > 0 && !adds_page {
                let is_displaced = leaf.size + size <= capacity + cover.bytes(leaf.items + 1);
                let ratio = if is_displaced { CONTENT_PER_PADDING_DISPLACED } else { CONTENT_PER_PADDING };
                if leaf.size >= ratio * padding(leaf.size, page_size) {
                    return leaf;
                }
                best = std::cmp::max_by_key(best, leaf, |leaf| fill(*leaf));
                if pages(leaf.size + size) > LEAF_PAGES_MAX {
                    return best;
                }
            }
            capacity = pages(leaf.size + size) * page_size;
        }
        leaf = Leaf { items: leaf.items + 1, size: leaf.size + size };
    }
    leaf
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bolt::page::ELEMENT;

    fn counts(sizes: &[usize]) -> Vec<usize> {
        counts_in_gaps(sizes, None)
    }

    fn counts_in_gaps(sizes: &[usize], gap_pages: Option<usize>) -> Vec<usize> {
        let item = |size: &usize| LeafItem {
            flags: 0,
            key: "k".into(),
            value: vec![0; size - ELEMENT - CHECKSUM_BYTES - 1].into(),
            checksum: None,
        };
        let items: Vec<_> = sizes.iter().map(item).collect();
        let mut packer = Packer::new(&items, 4096);
        std::iter::from_fn(|| packer.next_leaf(gap_pages).map(<[_]>::len)).collect()
    }

    #[test]
    fn leaf_ends_where_its_last_page_is_nearly_full() {
        assert_eq!(counts(&[]), [0]);
        assert_eq!(counts(&[100; 90]), [40, 40, 10]);
        assert_eq!(counts(&[2700; 7]), [3, 3, 1]);
        assert_eq!(counts(&[100, 1 << 20, 1 << 20, 100]), [1, 1, 2]);
    }

    #[test]
    fn last_records_are_not_divided_if_that_takes_another_page() {
        assert_eq!(counts(&[3800, 4200]), [2]);
        assert_eq!(counts(&[3800, 4000]), [1, 1]);
    }

    #[test]
    fn leaf_is_shortened_for_a_gap_that_can_hold_a_record() {
        assert_eq!(counts_in_gaps(&[4200; 4], Some(3)), [2, 2]);
        assert_eq!(counts_in_gaps(&[4200; 4], Some(1)), [4]);
    }

    #[test]
    fn checksums_do_not_cost_a_record_on_each_page() {
        // Without checksums, twelve of these fill a page.
        assert_eq!(counts(&[342; 200])[..2], [47, 47]);
    }
}
