//! Makes the checksums of an edited file valid again, for tests that must reach the checks behind them.

use super::checksum::{Cover, seal};
use super::meta::{Meta, PAGE_SIZE_SHIFTS};
use super::page::{Header, META_PAGES, Page};

/// Recomputes the checksums of all nodes in a file, whether used or free. Nodes that have none or cannot be parsed stay
/// as they are, and so do the fingerprints in the meta pages.
#[doc(hidden)]
pub fn reseal(file: &mut [u8]) {
    let mut meta_offsets = std::iter::once(0).chain(PAGE_SIZE_SHIFTS.map(|shift| 1_usize << shift));
    let Some(meta) = meta_offsets.find_map(|offset| Meta::parse(file.get(offset..)?)) else { return };
    let page_size = meta.page_size as usize;

    // A node ends before the next one, because the overflow pages of a free node may have been reused.
    let mut end = file.len();
    for id in (META_PAGES as usize..file.len() / page_size).rev() {
        let bytes = &mut file[id * page_size..end];
        let header = Header::parse(bytes).filter(|header| header.id == id as u64);
        let Some(page) = header.and_then(|header| Page::new(header, bytes).ok()) else { continue };
        end = id * page_size;

        let has_checksums =
            matches!(page.cover, Cover::Node | Cover::Records) && page.gap().end <= bytes.len();
        let mut copy = bytes.to_vec();
        if has_checksums && seal(&mut copy, std::iter::repeat_n(None, page.count)).is_ok() {
            bytes.copy_from_slice(&copy);
        }
    }
}
