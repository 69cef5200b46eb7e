//! The puts that pass although their prefix is full.

use super::kubernetes::Content;
use super::ledger::Account;

/// An update that adds more counts as a creation.
const GROWTH_BYTES_MAX: u64 = 512;
/// The same for a terminating object, whose status still changes.
const TERMINATING_GROWTH_BYTES_MAX: u64 = 4096;
/// A deletion timestamp or a finalizer has at least this size. A counter in the value changes it by less.
const FIELD_BYTES_MIN: u64 = 8;

/// The effect of a put on its key.
#[derive(Clone, Copy)]
pub(super) struct Change {
    /// 0 if the key does not exist.
    pub old_bytes: u64,
    pub new_bytes: u64,
    /// Puts of the key since the prefix is full, or since the compact revision if that is later.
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
    let (used, live) = (used_bytes + new_bytes, live_bytes + growth);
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
