//! The server's [`Link`] from each running member to each other member, with the connections between them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use link::{LargePackets, Link, Observation, Route};
use raft::Message;

use super::network::Network;
use super::wire::{Env, Wire};
use super::world::TICK_MS;
use crate::Mutation;
use crate::process::ELECTION_TICKS;
use crate::rng::Rng;

/// Interval of the timers of connections. Messages on a working connection do not wait for it.
const STEP_MS: u64 = 40;
const ELECTION_TIMEOUT: Duration = Duration::from_millis(ELECTION_TICKS as u64 * TICK_MS);

/// What one member has for sending to another.
struct Side {
    /// `None` while the member is down.
    link: Option<Link>,
    wire: Wire,
}

impl Side {
    fn transmit(&mut self, receiver: &mut Side, env: &mut Env<'_>) {
        self.wire.transmit(self.link.as_mut(), receiver.link.as_mut(), env);
    }

    fn step(&mut self, receiver: &mut Side, env: &mut Env<'_>) {
        self.transmit(receiver, env);
        if let (Some(sender), Some(receiver)) = (&mut self.link, &mut receiver.link) {
            self.wire.dial(sender, receiver, env);
        }
        self.link.iter().for_each(Link::assert_invariants);
    }
}

#[derive(Default)]
pub(super) struct Transport {
    running: BTreeSet<u64>,
    /// The member with the lower id comes first, in keys and values.
    pairs: BTreeMap<(u64, u64), [Side; 2]>,
    next_step_ms: u64,
    mutation: Option<Mutation>,
}

impl Transport {
    pub fn new(mutation: Option<Mutation>) -> Transport {
        Transport { mutation, ..Transport::default() }
    }

    /// Returns the sides of the sender and of the receiver.
    fn sides(&mut self, from: u64, to: u64) -> (&mut Side, &mut Side) {
        let new_side = |from, to| Side {
            link: self.running.contains(&from).then(|| new_link(self.mutation)),
            wire: Wire::new(from, to),
        };
        let pair = self.pairs.entry((from.min(to), from.max(to)));
        let [low, high] = pair.or_insert_with_key(|&(low, high)| [new_side(low, high), new_side(high, low)]);
        if from < to { (low, high) } else { (high, low) }
    }

    /// Gives a new process its links.
    pub fn start(&mut self, id: u64) {
        for peer in self.running.clone() {
            self.sides(id, peer);
        }
        self.running.insert(id);
        for side in self.pairs.values_mut().flatten().filter(|side| side.wire.from == id) {
            side.link = Some(new_link(self.mutation));
            side.wire.incarnation += 1;
        }
    }

    /// Drops the links of a process. Its peers notice that at `noticed_ms`.
    pub fn end(&mut self, id: u64, noticed_ms: u64) {
        self.running.remove(&id);
        self.pairs.retain(|(low, high), _| self.running.contains(low) || self.running.contains(high));
        for Side { link, wire } in self.pairs.values_mut().flatten() {
            if wire.from == id {
                *link = None;
            }
            if wire.from == id || wire.to == id {
                wire.end_process(id, noticed_ms);
            }
        }
    }

    pub fn send(&mut self, message: Message, env: &mut Env<'_>) {
        let (sender, receiver) = self.sides(message.from.0, message.to.0);
        let Some(link) = &mut sender.link else { return };
        if link.send(message, env.now()) == Route::Dropped {
            env.losses.push((sender.wire.from, sender.wire.to));
        }
        sender.transmit(receiver, env);
    }

    /// Runs the timers of all connections, if they are due.
    pub fn step(&mut self, env: &mut Env<'_>) {
        if env.now_ms < self.next_step_ms {
            return;
        }
        self.next_step_ms = env.now_ms + STEP_MS;
        for [low, high] in self.pairs.values_mut() {
            low.step(high, env);
            high.step(low, env);
        }
    }

    /// Returns whether only small requests reach the peer, or `None` if the link is too slow to tell.
    pub fn check_link(&mut self, from: u64, to: u64, network: &Network) -> Option<bool> {
        let link = self.sides(from, to).0.link.as_mut()?;
        let is_cut = network.is_cut(from, to) || network.is_cut(to, from);
        let round_trip = Duration::from_millis(network.round_trip_ms(from, to));
        if !is_cut && !link.contact.tries_large(round_trip, ELECTION_TIMEOUT) {
            return None;
        }
        let loses_large = !is_cut && network.loses_large.contains(&(from, to));
        link.checked(if loses_large { LargePackets::Lost } else { LargePackets::Pass });
        Some(loses_large)
    }

    fn link(&self, from: u64, to: u64) -> Option<&Link> {
        self.pairs.get(&(from.min(to), from.max(to)))?[usize::from(from > to)].link.as_ref()
    }

    /// Returns whether `from` takes itself to be connected to `to`.
    pub fn is_active(&self, from: u64, to: u64) -> bool {
        self.link(from, to).is_some_and(|link| link.contact.active_since().is_some())
    }

    /// Returns whether member `id` reads a stream from `peer`.
    pub fn has_stream(&self, id: u64, peer: u64) -> bool {
        self.link(id, peer).is_some_and(|link| link.contact.problem().is_none())
    }

    /// Returns what member `id` observes of `peer`.
    pub fn observe(&self, id: u64, peer: u64, now: Duration) -> Option<Observation> {
        Some(self.link(id, peer)?.observe(now))
    }

    /// Returns whether one of these members suspects its link to another one.
    pub fn has_suspicion(&self, members: &[u64], now_ms: u64) -> bool {
        let pairs =
            self.pairs.iter().filter(|((low, high), _)| members.contains(low) && members.contains(high));
        let mut links = pairs.flat_map(|(_, sides)| sides).flat_map(|side| &side.link);
        links.any(|link| link.is_suspect(Duration::from_millis(now_ms)))
    }

    /// Disturbs a stream between two random members, if they have one. Returns a description.
    pub fn inject_fault(&mut self, now_ms: u64, rng: &mut Rng) -> Option<String> {
        let at = rng.below(2 * self.pairs.len().max(1) as u64);
        let side = self.pairs.values_mut().flatten().nth(at as usize)?;
        side.wire.inject_fault(side.link.as_mut()?, now_ms, rng)
    }

    pub fn break_streams(&mut self, from: u64, to: u64) {
        self.sides(from, to).0.wire.break_streams();
    }

    pub fn stop_faults(&mut self, now_ms: u64) {
        self.pairs.values_mut().flatten().for_each(|side| side.wire.stop_faults(now_ms));
    }
}

#[cfg_attr(not(feature = "mutations"), allow(unused_mut, unused_variables))]
fn new_link(mutation: Option<Mutation>) -> Link {
    let mut link = Link::default();
    #[cfg(feature = "mutations")]
    if mutation == Some(Mutation::ProposalsCopiedToNewStream) {
        link.inject_copied_proposals();
    }
    link
}
