//! The checksums of a node, in a gap between its elements and its first key (docs/formats/bolt.md).
//!
//! ```text
//! | header | elements | tag, checksum of the node | a checksum for each record | keys and values | zeros |
//! ```
//!
//! Only leaves of the bucket `key` have checksums of records. Their node's checksum leaves out the clients' values. A get
//! thus checks only its record, and a damaged value does not cast doubt on the keys and revisions of its leaf.

use std::ops::Range;

use crc32c::{crc32c, crc32c_append};

use super::page::{ELEMENT, HEADER, Header, Page, PageId, u32_at};
use crate::error::Error;
use crate::schema;

const TAG: &[u8] = b"cs1";
pub(super) const CHECKSUM_BYTES: usize = 4;
/// The tag and the node's checksum. The odd length keeps a flipped bit, or any wrong count, from hiding the gap.
pub(super) const NODE_BYTES: usize = TAG.len() + CHECKSUM_BYTES;
const _: () = assert!(
    !NODE_BYTES.is_multiple_of(2) && CHECKSUM_BYTES.is_multiple_of(2) && ELEMENT.is_multiple_of(2),
    "a gap with checksums must not look like dropped elements"
);
/// The page number is not covered, because bbolt's tools copy pages. Readers compare it with the position.
const COVERED_FROM: usize = size_of::<PageId>();
/// Most records are shorter than this without the client's value.
const COVERED_BYTES_TYPICAL: usize = 128;

/// Which checksums a node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cover {
    /// No checksums: another program has written the node, the node is inline or empty, or it had no room.
    None,
    /// One checksum for all contents of the node.
    Node,
    /// One checksum for everything except the clients' values, and one for each record.
    Records,
    /// The gap has a size that no program writes.
    Broken,
}

impl Cover {
    /// Reads the size of the gap from the first element.
    pub(super) fn of(bytes: &[u8], is_leaf: bool, count: usize) -> Cover {
        let position = u32_at(bytes, HEADER + if is_leaf { 4 } else { 0 }).unwrap_or(0) as usize;
        match position.checked_sub(count * ELEMENT) {
            // `bbolt surgery` drops elements by lowering the count.
            Some(gap) if gap.is_multiple_of(ELEMENT) => Cover::None,
            Some(gap) if count > 0 && gap == Cover::Node.bytes(count) => Cover::Node,
            Some(gap) if count > 0 && is_leaf && gap == Cover::Records.bytes(count) => Cover::Records,
            Some(_) | None => Cover::Broken,
        }
    }

    /// Returns the size of the gap in a node of `count` elements.
    pub(super) fn bytes(self, count: usize) -> usize {
        match self {
            Cover::None | Cover::Broken => 0,
            Cover::Node => NODE_BYTES,
            Cover::Records => NODE_BYTES + count * CHECKSUM_BYTES,
        }
    }

    /// Returns whether the gap needs no further page in a node of `size` bytes. Balsa 0.1.2 would refuse that page.
    pub(super) fn fits(self, count: usize, size: usize, page_size: usize) -> bool {
        count > 0 && size + self.bytes(count) <= size.next_multiple_of(page_size)
    }
}

/// A record in the file, whose value is not checked yet.
#[derive(Clone, Copy)]
pub struct Stored<'a> {
    /// The key, and then the value.
    pub(super) bytes: &'a [u8],
    pub(super) seal: Seal,
}

/// What the check of a record needs besides its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Seal {
    page: PageId,
    key_len: usize,
    pub(super) checksum: Option<u32>,
}

impl<'a> Stored<'a> {
    /// Returns the value.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if the record does not match its checksum.
    pub fn value(&self) -> Result<&'a [u8], Error> {
        match self.seal.checksum {
            Some(checksum) if checksum != crc32c(self.bytes) => Err(wrong_record(self.seal.page)),
            Some(_) | None => Ok(self.unchecked_value()),
        }
    }

    /// Returns the value. If the node was checked, all of it but the [`schema::client_value`] can be trusted.
    pub fn unchecked_value(&self) -> &'a [u8] {
        &self.bytes[self.seal.key_len..]
    }

    /// Returns the stored CRC-32C of the key and the value, if the leaf has one. Does not compare it with them.
    pub fn checksum(&self) -> Option<u32> {
        self.seal.checksum
    }

    /// Wraps a value of a write buffer.
    pub(crate) fn pending(value: &'a [u8]) -> Stored<'a> {
        Stored { bytes: value, seal: Seal { page: 0, key_len: 0, checksum: None } }
    }
}

pub(super) fn wrong_record(page: PageId) -> Error {
    Error::damaged(page, "a record does not match its checksum")
}

pub(super) fn of_record(key: &[u8], value: &[u8]) -> u32 {
    crc32c_append(crc32c(key), value)
}

impl<'a> Page<'a> {
    /// Returns where the checksums are.
    pub(super) fn gap(&self) -> Range<usize> {
        let start = HEADER + self.count * ELEMENT;
        start..start + self.cover.bytes(self.count)
    }

    /// Returns whether a rewrite may give the node its first checksum.
    pub(super) fn is_uncovered(&self) -> bool {
        self.cover == Cover::None && self.count > 0 && !self.is_filled_by_one_record()
    }

    /// Returns whether a single record leaves no room for checksums. Such a leaf never gets them, because they
    /// [may not add a page](Cover::fits).
    fn is_filled_by_one_record(&self) -> bool {
        let lacks_room = |record: Range<usize>| record.end + Cover::Records.bytes(1) > self.bytes.len();
        self.leaf && self.count == 1 && self.extent(0).is_some_and(lacks_room)
    }

    /// Returns whether a leaf looks like one of another bucket than `key`. A damaged branch can lead to such a leaf.
    pub(super) fn may_be_foreign(&self) -> bool {
        self.cover == Cover::Node
    }

    /// Returns the record that begins with `key` and ends with `value`, the parts of the element `index`.
    #[inline]
    pub(super) fn stored(&self, index: usize, key: Range<usize>, value: Range<usize>) -> Option<Stored<'a>> {
        let checksum = match self.cover {
            Cover::Records => {
                Some(u32_at(self.bytes, self.gap().start + NODE_BYTES + index * CHECKSUM_BYTES)?)
            }
            Cover::None | Cover::Node | Cover::Broken => None,
        };
        let seal = Seal { page: self.id, key_len: key.len(), checksum };
        Some(Stored { bytes: self.bytes.get(key.start..value.end)?, seal })
    }

    /// Checks everything except the clients' values.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let stored = u32_at(self.bytes, self.gap().start + TAG.len());
        match self.cover {
            Cover::None if self.has_plain_layout() => Ok(()),
            Cover::Node | Cover::Records if stored.is_some() && stored == self.checksum() => Ok(()),
            Cover::Node | Cover::Records => Err(Error::damaged(self.id, "node does not match its checksum")),
            Cover::None | Cover::Broken => Err(Error::damaged(self.id, "keys do not follow the elements")),
        }
    }

    /// Checks all contents.
    pub(crate) fn check_with_values(&self) -> Result<(), Error> {
        self.check()?;
        if self.cover == Cover::Records {
            for index in 0..self.count {
                self.leaf_element(index)?.stored.value()?;
            }
        }
        Ok(())
    }

    /// Returns whether a node without a gap really has no checksums. Returns false if a damaged first element hides them.
    fn has_plain_layout(&self) -> bool {
        let data = self.gap().start;
        match self.count {
            0 => true,
            1 => {
                self.extent(0).is_some_and(|only| only.start == data) || !self.bytes[data..].starts_with(TAG)
            }
            _ => self.extent(0).zip(self.extent(1)).is_some_and(|(first, second)| first.end == second.start),
        }
    }

    /// Computes the checksum of the node. Returns `None` if an element exceeds the node.
    fn checksum(&self) -> Option<u32> {
        let gap = self.gap();
        let head = crc32c(self.bytes.get(COVERED_FROM..gap.start + TAG.len())?);
        let end = self.extent(self.count - 1)?.end;
        if self.cover != Cover::Records {
            return Some(crc32c_append(head, self.bytes.get(gap.end..end)?));
        }

        // Copying a short part costs less than a call of the CRC library.
        let mut covered = Vec::with_capacity(self.count * COVERED_BYTES_TYPICAL);
        let mut from = gap.end;
        for index in 0..self.count {
            let (_, _, value) = self.leaf_ranges(index)?;
            if let Some(skipped) = schema::client_value(self.bytes.get(value.clone())?) {
                covered.extend_from_slice(self.bytes.get(from..value.start + skipped.start)?);
                from = value.start + skipped.end;
            }
        }
        covered.extend_from_slice(self.bytes.get(from..end)?);
        Some(crc32c_append(head, &covered))
    }
}

/// Panics unless a node that was just encoded and sealed has the expected checksums. The contents of its records
/// cannot cause a panic.
pub(super) fn assert_sealed(
    image: &[u8],
    cover: Cover,
    page_size: Option<usize>,
    carried: impl Iterator<Item = Option<u32>>,
) {
    let header = Header::parse(image).expect("a sealed node has a header");
    let pages = header.overflow as usize + 1;
    let page = Page::new(header, image).expect("a sealed node has been parsed before");

    assert_eq!(page.cover, cover, "readers would look for other checksums than the node has");
    match page_size {
        Some(page_size) => assert!(image.len() <= pages * page_size, "the checksums overflow their node"),
        None => assert_eq!(cover, Cover::None, "an inline node has checksums"),
    }
    if cover == Cover::Records {
        for (index, carried) in carried.enumerate().filter(|(_, carried)| carried.is_some()) {
            let stored = u32_at(image, page.gap().start + NODE_BYTES + index * CHECKSUM_BYTES);
            assert_eq!(stored, carried, "a rewrite has given a record another checksum");
        }
    }
    debug_assert!(page.check().is_ok(), "a new node fails its own check");
}

/// Fills the gap of a new node, if it has one. `carried` has the checksums of the records that come from another leaf.
/// They are not computed again, so that a damaged record never gets a matching checksum.
pub(super) fn seal(image: &mut [u8], carried: impl Iterator<Item = Option<u32>>) -> Result<(), Error> {
    fn parse(image: &[u8]) -> Result<Page<'_>, Error> {
        Page::new(Header::parse(image).ok_or(Error::BadSize)?, image)
    }

    let page = parse(image)?;
    if page.cover == Cover::None {
        return Ok(());
    }

    let gap = page.gap();
    let mut contents = Vec::with_capacity(gap.len());
    contents.extend_from_slice(TAG);
    contents.resize(NODE_BYTES, 0);
    if page.cover == Cover::Records {
        for (index, carried) in carried.enumerate() {
            let record =
                page.extent(index).and_then(|extent| page.bytes.get(extent)).ok_or(Error::BadSize)?;
            contents.extend_from_slice(&carried.unwrap_or_else(|| crc32c(record)).to_le_bytes());
        }
    }
    assert_eq!(contents.len(), gap.len(), "each record needs exactly one checksum");

    image[gap.clone()].copy_from_slice(&contents);
    let checksum = parse(image)?.checksum().ok_or(Error::BadSize)?;
    image[gap][TAG.len()..NODE_BYTES].copy_from_slice(&checksum.to_le_bytes());
    Ok(())
}
