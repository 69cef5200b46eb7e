//! Counts the pages of nodes without a checksum. One traversal counts them, and each commit adds its difference.

use std::sync::{Arc, OnceLock};

use super::page::{Header, Page};
use super::snapshot::Pages;
use super::tx::TxOutput;

/// The count for one committed state.
#[derive(Clone, Default)]
pub(super) struct Coverage {
    /// The count when the file was opened, shared by all its states. A start from the outline does not know it.
    initial: Arc<OnceLock<i64>>,
    difference: i64,
}

impl Coverage {
    /// Takes the result of a traversal of this state.
    pub(super) fn record(&self, uncovered_pages: u64) {
        self.initial.get_or_init(|| uncovered_pages.cast_signed() - self.difference);
    }

    pub(super) fn uncovered_pages(&self) -> Option<u64> {
        Some((self.initial.get()? + self.difference).max(0).cast_unsigned())
    }

    /// Returns the count after a transaction on `base`.
    pub(super) fn after(&self, base: &Pages, tx: &TxOutput) -> Coverage {
        let uncovered = |page: Option<Page<'_>>| {
            page.filter(Page::is_uncovered).map_or(0, |page| (page.bytes.len() / base.page_size()) as i64)
        };
        let written = tx.pages.iter().map(|(_, image)| Page::new(Header::parse(image)?, image).ok());
        let freed = tx.freed.iter().map(|id| base.unchecked_page(*id).ok());
        let difference =
            self.difference + written.map(uncovered).sum::<i64>() - freed.map(uncovered).sum::<i64>();
        Coverage { initial: self.initial.clone(), difference }
    }
}
