//! Checksums of the nodes that the last commit has written, and of the path to the last record of each bucket. They are in
//! the unused part of the meta page (docs/formats/bolt.md).
//!
//! If a disk loses a write, the page often holds an earlier version of the same node, which passes all other checks.
//! Values are left out: they would make commits slower, and a single changed value is no reason to refuse a file.

use std::collections::VecDeque;

use bytes::{Buf, BufMut};
use crc32c::{crc32c, crc32c_append};
use disk::File;

use super::meta::Meta;
use super::page::{BUCKET, BUCKET_HEADER, ELEMENT, HEADER, Header, Page, PageId, bucket_header};
use super::snapshot::Pages;
use super::tx::TxOutput;
use crate::{Error, schema};

const MAGIC: u32 = u32::from_le_bytes(*b"fpr2");
/// The fingerprints follow the stamp of the outline.
const START: usize = 192;
/// Size of the magic number and the count.
const HEAD_BYTES: usize = 8;
pub(super) const ITEM_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;

/// A node that waits for its fingerprint.
struct Queued {
    id: PageId,
    /// Whether the node is on the path to the last record of a bucket.
    is_last: bool,
    /// Whether the node belongs to the root bucket.
    lists_buckets: bool,
}

/// Adds as many fingerprints as fit to the otherwise complete meta page of `tx`. Upper levels and high keys come first,
/// because nothing else reveals that the newest records are missing.
pub(super) fn write(base: &Pages, tx: &TxOutput, meta_page: &mut [u8]) {
    let room_bytes = meta_page.len() - START - HEAD_BYTES - CHECKSUM_BYTES;
    let mut items: Vec<u8> = Vec::new();
    let mut queue = VecDeque::from([Queued { id: tx.meta.root, is_last: true, lists_buckets: true }]);
    while items.len() + ITEM_BYTES <= room_bytes
        && let Some(Queued { id, is_last, lists_buckets }) = queue.pop_front()
    {
        let page = match tx.pages.binary_search_by_key(&id, |(id, _)| *id).map(|at| &tx.pages[at].1) {
            Ok(image) => Header::parse(image).and_then(|header| Page::new(header, image).ok()),
            // A damaged page that the commit does not need must not fail it.
            Err(_) => is_last.then(|| base.page(id).ok()).flatten(),
        };
        let Some(page) = page else { continue };

        let mut is_next_last = is_last;
        // Each node of the root bucket leads to the last record of some bucket.
        let on_child = |child| {
            let is_last = lists_buckets || page.leaf || std::mem::take(&mut is_next_last);
            queue.push_back(Queued { id: child, is_last, lists_buckets: lists_buckets && !page.leaf });
        };
        let Ok(crc) = fingerprint(page, on_child) else { break };
        items.put_u64_le(id);
        items.put_u32_le(crc);
    }

    let (covered, mut checksum) = meta_page.split_at_mut(START + HEAD_BYTES + items.len());
    let mut out = &mut covered[START..];
    out.put_u32_le(MAGIC);
    out.put_u32_le((items.len() / ITEM_BYTES) as u32);
    out.put_slice(&items);
    checksum.put_u32_le(crc32c(covered));
}

/// Compares the nodes with their fingerprints. Returns false if the commit has none, like those of Go etcd.
pub(super) fn verify(file: &dyn File, meta: &Meta, pages: &Pages) -> Result<bool, Error> {
    let mut meta_page = vec![0; pages.page_size()];
    let read = file.read_exact_at(&mut meta_page, meta.slot() * u64::from(meta.page_size));
    read.map_err(Error::disk("read the meta pages"))?;
    let Some(items) = items(&meta_page).filter(|_| Meta::parse(&meta_page) == Some(*meta)) else {
        return Ok(false);
    };

    for item in items.as_chunks::<ITEM_BYTES>().0 {
        let mut item = &item[..];
        let id = item.get_u64_le();
        if fingerprint(pages.page(id)?, drop)? != item.get_u32_le() {
            return Err(Error::damaged(id, "page is not what the last commit has written"));
        }
    }
    Ok(true)
}

/// Returns the encoded fingerprints, unless they are missing or a crash has torn them.
pub(super) fn items(meta_page: &[u8]) -> Option<&[u8]> {
    let mut head = meta_page.get(START..START + HEAD_BYTES)?;
    let magic = head.get_u32_le();
    let count = head.get_u32_le() as usize;
    let (covered, mut rest) = meta_page.split_at_checked(START + HEAD_BYTES + count * ITEM_BYTES)?;
    (magic == MAGIC && rest.try_get_u32_le().ok()? == crc32c(covered)).then(|| &covered[START + HEAD_BYTES..])
}

fn add_record(crc: u32, key: &[u8], value: &[u8]) -> u32 {
    let crc = crc32c_append(crc, key);
    // Two versions of the root page can differ in nothing but values.
    if key == schema::meta::CONSISTENT_INDEX { crc32c_append(crc, value) } else { crc }
}

/// Returns the checksum of a node, and reports its children from the last to the first.
pub(super) fn fingerprint(page: Page<'_>, mut on_child: impl FnMut(PageId)) -> Result<u32, Error> {
    let mut crc = crc32c(&page.bytes[..HEADER + page.count * ELEMENT]);
    for index in (0..page.count).rev() {
        if !page.leaf {
            on_child(page.branch_element(index)?.child);
            continue;
        }

        let element = page.leaf_element(index)?;
        crc = add_record(crc, element.key, element.value);
        if element.flags & BUCKET == 0 {
            continue;
        }

        let (root, _) = bucket_header(page.id, element.value)?;
        crc = crc32c_append(crc, &root.to_le_bytes());
        if root != 0 {
            on_child(root);
            continue;
        }

        let inline = Page::inline(page.id, &element.value[BUCKET_HEADER..])?;
        for at in 0..inline.count {
            let record = inline.leaf_element(at)?;
            crc = add_record(crc, record.key, record.value);
        }
    }
    Ok(crc)
}
