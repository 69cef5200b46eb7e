//! Decides whether a write may be proposed, from the ledger and this member's writes in flight.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use proto::etcdserverpb::PutRequest;
use proto::mvccpb::KeyValue;
use usage::QuotaUse;

use super::kubernetes;
use super::ledger::{Account, size};
use super::policy::{self, Change};
use crate::KvReader;

/// A member's writes in flight may take one of this many parts of the room that a prefix has left.
const ROOM_PARTS: u64 = 16;
/// However little room is left, they may take one of this many parts of the prefix's limit.
const LIMIT_PARTS: u64 = 200;

/// The bytes by prefix that this member has admitted, and not yet applied.
#[derive(Default)]
pub struct InFlight(Mutex<BTreeMap<Bytes, u64>>);

/// Counts a write as in flight until it is dropped.
pub struct Reservation<'a> {
    in_flight: &'a InFlight,
    bytes: Vec<(Bytes, u64)>,
}

/// What to do with a write.
pub enum Decision<'a> {
    /// No key has a limit.
    Unlimited,
    /// Propose the write.
    Admit(Reservation<'a>),
    /// Decide again after a [`Reservation`] was dropped.
    Wait,
    /// This prefix has no room.
    Refuse(QuotaUse),
}

impl InFlight {
    /// Decides on a write with `puts`. `has_room` returns whether the file can take a number of bytes beyond a limit.
    pub fn decide(
        &self,
        kv: &KvReader,
        puts: &[&PutRequest],
        has_room: impl Fn(u64) -> bool,
    ) -> Decision<'_> {
        let Some(ledger) = &kv.shared.ledger else { return Decision::Unlimited };
        let mut by_prefix = BTreeMap::<_, Vec<&PutRequest>>::new();
        for put in puts {
            for prefix in ledger.rules.prefixes(&put.key) {
                by_prefix.entry(prefix).or_default().push(put);
            }
        }
        if by_prefix.is_empty() {
            return Decision::Unlimited;
        }

        // A write enters the ledger before it leaves this map, so none is missed while the map is locked.
        let mut pending = self.0.lock();
        let mut bytes = Vec::new();
        let mut must_wait = false;
        for ((prefix, rule), puts) in by_prefix {
            let prefix = &*prefix;
            let account = ledger.account(prefix, rule);
            let room = account.limit_bytes.saturating_sub(account.used_bytes);
            let fits = |cost: &u64| *cost <= room || has_room(cost + pending.values().sum::<u64>());
            let Some(cost) = cost(kv, account, &puts).filter(fits) else {
                return Decision::Refuse(ledger.describe(prefix, &account));
            };

            // The other members fill the same room without this member's knowledge, so each takes only a part of it at a
            // time.
            let part = (room / ROOM_PARTS).max(account.limit_bytes / LIMIT_PARTS);
            must_wait |= pending.get(prefix).is_some_and(|ahead| *ahead >= part || ahead + cost > room);
            bytes.push((Bytes::copy_from_slice(prefix), cost));
        }
        if must_wait {
            return Decision::Wait;
        }

        for (prefix, cost) in &bytes {
            *pending.entry(prefix.clone()).or_default() += cost;
        }
        Decision::Admit(Reservation { in_flight: self, bytes })
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut pending = self.in_flight.0.lock();
        for (prefix, cost) in &self.bytes {
            match pending.get_mut(prefix) {
                Some(bytes) if *bytes > *cost => *bytes -= cost,
                _ => drop(pending.remove(prefix)),
            }
        }
    }
}

/// Returns the bytes that `puts` add to an account, or `None` if one of them is refused.
fn cost(kv: &KvReader, mut account: Account, puts: &[&PutRequest]) -> Option<u64> {
    let before = account.used_bytes;
    for put in puts {
        let change = change(kv, put, account.fitted_at);
        if account.used_bytes + change.new_bytes > account.limit_bytes
            && !policy::is_exempt(&account, change, || kubernetes::content(&put.value))
        {
            return None;
        }
        account.used_bytes += change.new_bytes;
        account.replace(change.old_bytes, change.new_bytes);
    }
    Some(account.used_bytes - before)
}

fn change(kv: &KvReader, put: &PutRequest, fitted_at: i64) -> Change {
    let size_at = |create_revision, mod_revision, version| {
        let key = put.key.clone();
        let value = put.value.clone();
        let lease = put.lease;
        size(KeyValue { key, create_revision, mod_revision, version, value, lease }.encoded_len())
    };
    let index = kv.shared.index.read();
    let Some(old) = index.get(&put.key, i64::MAX) else {
        let next = kv.current_revision() + 1;
        return Change { old_bytes: 0, new_bytes: size_at(next, next, 1), rewrites: 0 };
    };

    let earlier = index.get(&put.key, fitted_at.max(kv.compact_revision()));
    let earlier = earlier.filter(|earlier| earlier.create_revision == old.create_revision);
    let old_bytes = size(old.record_len as usize);
    // With the old revisions, a value of the same length has the same size.
    let new_bytes = if put.ignore_value {
        old_bytes
    } else {
        size_at(old.create_revision, old.modified.main, old.version)
    };
    Change {
        old_bytes,
        new_bytes,
        rewrites: old.version.abs_diff(earlier.map_or(1, |earlier| earlier.version)),
    }
}
