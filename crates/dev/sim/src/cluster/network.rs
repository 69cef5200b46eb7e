//! Simulated network: loses, delays, reorders and duplicates messages. Links can be cut in one or both directions,
//! or lose only large messages.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raft::{Message, MessageKind};

use crate::rng::Rng;

/// Size of the entries from which a message is large.
const LARGE_BYTES: usize = 1200;
/// Round trip of a probe on a rerouted link.
const DETOUR_MS: u64 = 200;

/// A message in flight.
#[derive(Clone)]
pub(super) struct Envelope {
    due_ms: u64,
    pub message: Message,
    /// The database that accompanies a snapshot.
    pub db: Option<Bytes>,
}

/// Fault rates and latency of the network.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Conditions {
    /// One in this many messages is lost; 0 disables the fault.
    lose_one_in: u64,
    /// One in this many messages is duplicated; 0 disables the fault.
    duplicate_one_in: u64,
    /// Maximum latency of nine in ten messages. The others take up to four times as long.
    delay_ms: u64,
}

#[derive(Default)]
pub(super) struct Network {
    in_flight: Vec<Envelope>,
    cut: BTreeSet<(u64, u64)>,
    pub loses_large: BTreeSet<(u64, u64)>,
    /// Links that have stopped losing large messages because they take a slower route.
    rerouted: BTreeSet<(u64, u64)>,
    /// The times until which the proxies of members are down.
    refusing: BTreeMap<u64, u64>,
    pub conditions: Conditions,
}

impl Network {
    /// Draws new conditions and returns their description.
    pub fn change_conditions(&mut self, rng: &mut Rng) -> String {
        let lose_one_in = *rng.pick(&[0, 0, 100, 20, 8]);
        let duplicate_one_in = *rng.pick(&[0, 0, 50, 10]);
        let delay_ms = *rng.pick(&[1, 5, 20, 150]);
        self.conditions = Conditions { lose_one_in, duplicate_one_in, delay_ms };
        format!("the network: {:?}", self.conditions)
    }

    /// Stops all faults.
    pub fn stop_faults(&mut self, now_ms: u64) {
        self.in_flight.iter_mut().for_each(|envelope| envelope.due_ms = envelope.due_ms.min(now_ms));
        self.conditions = Conditions { lose_one_in: 0, duplicate_one_in: 0, delay_ms: 2 };
        self.refusing.clear();
        self.reconnect();
    }

    /// Cuts the links between two groups of members, sometimes in one direction only.
    pub fn partition(&mut self, members: &[u64], rng: &mut Rng) -> String {
        self.cut.clear();
        let one_way = rng.once_in(3);
        let isolated = *rng.pick(members);
        let isolate = rng.once_in(2);
        let sides = rng.next();
        let on_first_side = |id: u64| if isolate { id == isolated } else { sides >> (id % 64) & 1 == 1 };
        for &from in members {
            for &to in members {
                if on_first_side(from) && !on_first_side(to) {
                    self.cut.insert((from, to));
                    if !one_way {
                        self.cut.insert((to, from));
                    }
                }
            }
        }
        format!("links cut: {:?}", self.cut)
    }

    /// Ends the partition.
    pub fn reconnect(&mut self) -> String {
        self.cut.clear();
        self.rerouted.append(&mut self.loses_large);
        "partition ends".into()
    }

    pub fn cut_link(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    pub fn lose_large(&mut self, from: u64, to: u64) {
        self.loses_large.insert((from, to));
        self.rerouted.remove(&(from, to));
    }

    pub fn refuse_until(&mut self, id: u64, until_ms: u64) {
        self.refusing.insert(id, until_ms);
    }

    /// Returns whether the proxy of a member is down.
    pub fn refuses(&self, id: u64, now_ms: u64) -> bool {
        self.refusing.get(&id).is_some_and(|until_ms| now_ms < *until_ms)
    }

    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns the time that a small probe takes.
    pub fn round_trip_ms(&self, from: u64, to: u64) -> u64 {
        if self.rerouted.contains(&(from, to)) { DETOUR_MS } else { self.conditions.delay_ms }
    }

    /// Returns whether a message is too large for its link.
    pub fn blocks(&self, message: &Message) -> bool {
        let bytes = || message.entries.iter().map(raft::Entry::size).sum::<usize>();
        self.loses_large.contains(&(message.from.0, message.to.0))
            && (message.kind == MessageKind::Snap || bytes() > LARGE_BYTES)
    }

    /// Draws whether a message or a response is lost.
    pub fn loses(&self, rng: &mut Rng) -> bool {
        self.conditions.lose_one_in > 0 && rng.once_in(self.conditions.lose_one_in)
    }

    /// Sends a message. Returns false if it is lost.
    pub fn send(&mut self, message: Message, db: Option<Bytes>, now_ms: u64, rng: &mut Rng) -> bool {
        if self.loses(rng) || self.blocks(&message) {
            return false;
        }
        let Conditions { duplicate_one_in, delay_ms, .. } = self.conditions;
        let slowdown = if rng.once_in(10) { 4 } else { 1 };
        let envelope = Envelope { due_ms: now_ms + rng.below(1 + slowdown * delay_ms), message, db };
        // Proposals travel on a stream, which never duplicates messages. A duplicated proposal would be executed twice.
        if duplicate_one_in > 0 && envelope.message.kind != MessageKind::Prop && rng.once_in(duplicate_one_in)
        {
            let due_ms = envelope.due_ms + rng.below(1 + 10 * delay_ms);
            self.in_flight.push(Envelope { due_ms, ..envelope.clone() });
        }
        self.in_flight.push(envelope);
        true
    }

    /// Removes and returns a random message that is due.
    pub fn take(&mut self, now_ms: u64, rng: &mut Rng) -> Option<Envelope> {
        let due = |envelope: &Envelope| envelope.due_ms <= now_ms;
        let count = self.in_flight.iter().filter(|envelope| due(envelope)).count();
        if count == 0 {
            return None;
        }
        let nth = rng.below(count as u64) as usize;
        let at = self.in_flight.iter().enumerate().filter(|(_, envelope)| due(envelope)).nth(nth)?.0;
        Some(self.in_flight.remove(at))
    }
}
