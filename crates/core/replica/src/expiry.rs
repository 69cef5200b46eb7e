//! Paces the revocation of leases with many keys.
//!
//! A new leader gives each lease its full TTL, so an hour later all events of Kubernetes expire at once. They are deleted in
//! small rounds, between which other writes are applied. Locks and sessions have few keys, and do not wait.

use std::collections::BTreeSet;

/// A lease with at most this many keys is revoked at once.
const FEW_KEYS: usize = 16;
/// A round ends when it has this many keys, which take a few milliseconds to delete.
const ROUND_KEYS: u64 = 1000;
const ROUND_PAUSE_MS: u64 = 20;

/// What the pace depends on.
pub trait LeasedKeys {
    /// Returns the number of keys of a lease.
    fn count(&self, lease: i64) -> usize;
    /// Returns the TTL with which a lease was granted.
    fn ttl(&self, lease: i64) -> i64;
    /// Returns a counter of the keys that were attached to any lease.
    fn attachments(&self) -> u64;
}

impl LeasedKeys for store::StoreReader {
    fn count(&self, lease: i64) -> usize {
        self.lease_key_count(lease)
    }

    fn ttl(&self, lease: i64) -> i64 {
        self.lease(lease).map_or(0, |lease| lease.ttl)
    }

    fn attachments(&self) -> u64 {
        self.lease_attachments()
    }
}

/// Expired leases that wait for their turn.
#[derive(Default)]
pub(crate) struct ExpiryQueue {
    /// TTL, number of keys and id. The lease with the shortest TTL is first, because a delay matters most to its owner.
    waiting: BTreeSet<(i64, usize, i64)>,
    /// The leases whose renewal waits for the revocation, and holds up the other renewals of its stream.
    awaited: BTreeSet<i64>,
    next_round_ms: u64,
    /// [`LeasedKeys::attachments`] at the last round, while leases wait.
    attachments: Option<u64>,
}

impl ExpiryQueue {
    /// Lets an expired lease skip the queue in the next pass.
    pub fn hasten(&mut self, lease: i64) {
        self.awaited.insert(lease);
    }

    /// Takes newly expired leases, and returns those to revoke now.
    pub fn pass(&mut self, mut expired: Vec<i64>, keys: &impl LeasedKeys, now_ms: u64) -> Vec<i64> {
        expired.retain(|&id| {
            let count = keys.count(id);
            if count > FEW_KEYS {
                self.waiting.insert((keys.ttl(id), count, id));
            }
            count <= FEW_KEYS
        });

        let awaited = std::mem::take(&mut self.awaited);
        if !awaited.is_empty() {
            expired.extend(self.waiting.iter().map(|(_, _, id)| *id).filter(|id| awaited.contains(id)));
            self.waiting.retain(|(_, _, id)| !awaited.contains(id));
            if self.waiting.is_empty() {
                self.attachments = None;
            }
        }
        if self.wait_ms(now_ms) != Some(0) {
            return expired;
        }

        // Expiry must outrun creation, however long a round takes.
        let attachments = keys.attachments();
        let mut left =
            ROUND_KEYS + 2 * self.attachments.map_or(0, |before| attachments.saturating_sub(before));
        while left > 0
            && let Some((_, _, id)) = self.waiting.pop_first()
        {
            left = left.saturating_sub(keys.count(id) as u64);
            expired.push(id);
        }
        self.next_round_ms = now_ms + ROUND_PAUSE_MS;
        self.attachments = (!self.waiting.is_empty()).then_some(attachments);
        expired
    }

    /// Returns the time until the next round, if a lease waits.
    pub fn wait_ms(&self, now_ms: u64) -> Option<u64> {
        (!self.waiting.is_empty()).then(|| self.next_round_ms.saturating_sub(now_ms))
    }
}

#[cfg(test)]
pub(crate) mod tests;
