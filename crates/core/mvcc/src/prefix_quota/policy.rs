//! The puts that pass although their prefix is full.

use super::kubernetes::Content;
use super::ledger::Account;

/// An update that adds more bytes than this counts as a creation.
const GROWTH_BYTES_MAX: u64 = 512;
/// The same for a terminating object, whose status still changes.
const TERMINATING_GROWTH_BYTES_MAX: u64 = 4096;
/// A deletion timestamp or a finalizer has at least this size. A counter in the value changes the size by less.
const FIELD_BYTES_MIN: u64 = 8;

/// The effect of a put on its key.
#[derive(Clone, Copy)]
pub(super) struct Change {
    /// 0 if the key does not exist.
    pub old_bytes: u64,
    pub new_bytes: u64,
    /// Number of puts of the key since the prefix became full, or since the compact revision if that is later.
    pub rewrites: u64,
}

/// Whether a put may exceed the limit.
///
/// The more an update looks like a step of a deletion, the more rewrites and space it gets. A runaway writer therefore
/// cannot use up what the deletion of its keys needs.
pub(super) fn is_exempt(account: &Account, change: Change, content: impl FnOnce() -> Content) -> bool {
    let Account { limit_bytes, used_bytes, live_bytes, freed_bytes, .. } = *account;
    let Change { old_bytes, new_bytes, rewrites } = change;
    let growth = new_bytes.saturating_sub(old_bytes);
    let used = used_bytes + new_bytes;
    let live = live_bytes + growth;
    let slack = |percent: u64, records: u64| (limit_bytes / 100 * percent).max(records * new_bytes);

    let content = if old_bytes == 0 { Content::Other } else { content() };
    let growth_max =
        if content == Content::Terminating { TERMINATING_GROWTH_BYTES_MAX } else { GROWTH_BYTES_MAX };
    if old_bytes == 0 || growth > growth_max {
        return growth <= 2 * freed_bytes && live <= limit_bytes && used <= limit_bytes + slack(4, 1);
    }
    if content == Content::Other && growth > 0 && live > limit_bytes + slack(4, 0).max(GROWTH_BYTES_MAX) {
        return false;
    }

    // The keys may be older than the limit, and far above it.
    let full = limit_bytes.max(live_bytes + freed_bytes);
    let earned = full + 2 * freed_bytes;
    let is_resized = old_bytes.abs_diff(new_bytes) >= FIELD_BYTES_MIN;
    let (extra_rewrites, used_max) = match content {
        Content::Terminating if is_resized && growth == 0 => (16, 4 * full),
        Content::Terminating => (8, 3 * full),
        Content::Encrypted if is_resized => (4, earned + full),
        _ if is_resized => (3, earned + slack(4, 6)),
        _ if rewrites == 0 => (0, earned + slack(3, 3)),
        _ => (0, earned + slack(2, 2)),
    };

    // The addend keeps this number nearly constant while a small object grows.
    let common_rewrites = (limit_bytes / 200 / (old_bytes + 4096)).clamp(2, 64);
    used <= used_max && rewrites < common_rewrites + extra_rewrites
}

#[cfg(test)]
mod tests {
    use super::Content::{Encrypted, Other, Terminating};
    use super::*;

    /// Returns an account with a limit of 100 kB, which its live keys had filled before they freed some bytes.
    fn account(used_bytes: u64, freed_bytes: u64) -> Account {
        let mut account = Account::default();
        (account.limit_bytes, account.live_bytes) = (100_000, 100_000 - 2 * freed_bytes);
        (account.used_bytes, account.freed_bytes) = (used_bytes, freed_bytes);
        account
    }

    #[test]
    fn puts_get_more_rewrites_and_space_the_more_they_look_like_a_deletion() {
        // The last size of each row is the most that may be in use before the put.
        for (content, new_bytes, rewrites, used_bytes_max) in [
            (Other, 1000, 2, 101_000),
            (Other, 992, 5, 104_960),
            (Other, 1512, 5, 107_560),
            (Encrypted, 1007, 2, 101_007),
            (Encrypted, 1008, 6, 198_992),
            (Terminating, 1000, 10, 299_000),
            (Terminating, 5096, 10, 294_904),
            (Terminating, 992, 18, 399_008),
        ] {
            let passes = |used_bytes, rewrites| {
                is_exempt(&account(used_bytes, 0), Change { old_bytes: 1000, new_bytes, rewrites }, || {
                    content
                })
            };
            assert!(passes(used_bytes_max, rewrites - 1), "{content:?} {new_bytes}");
            assert!(!passes(used_bytes_max + 1, rewrites - 1), "{content:?} {new_bytes}");
            assert!(!passes(used_bytes_max, rewrites), "{content:?} {new_bytes}");
        }
    }

    #[test]
    fn creation_and_large_growth_only_get_what_was_freed() {
        for (content, old_bytes, growth) in [(Other, 0, 100), (Other, 1000, 514), (Terminating, 1000, 4098)] {
            let change = Change { old_bytes, new_bytes: old_bytes + growth, rewrites: 0 };
            let passes = |freed_bytes| is_exempt(&account(100_000, freed_bytes), change, || content);
            assert!(passes(growth / 2) && !passes(growth / 2 - 1), "{content:?} {old_bytes}");
        }
    }
}
