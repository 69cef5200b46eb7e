//! Hierarchical fair queueing: equal shares for clients, within a client for its prefixes, and then for connections.
//!
//! Each level serves the child with the earliest virtual finish time. A child that was idle starts at the current
//! virtual time, so its request overtakes the backlog of the others.

use std::collections::{BTreeMap, VecDeque};

use crate::Demand;

/// Number of children above their share that are compared when a request must be dropped. The largest loses one.
const CANDIDATES: usize = 8;

/// Identifies who waits, by hashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    pub client: u64,
    pub prefix: u64,
    pub connection: u64,
}

pub(crate) struct Waiting<T> {
    /// Position in the order of arrival.
    pub number: u64,
    pub demand: Demand,
    pub item: T,
}

/// A virtual finish time, and a unique number that breaks ties.
type Turn = (u64, u64);

/// A node of the tree. Only leaves have requests, and no child is empty.
pub(crate) struct Queue<T> {
    /// Memory of all requests below this node.
    pub bytes: u64,
    requests: VecDeque<Waiting<T>>,
    children: BTreeMap<u64, (Turn, Box<Queue<T>>)>,
    turns: BTreeMap<Turn, u64>,
    /// The cost that each busy child was entitled to so far.
    time: u64,
    /// The child that has lost the last request.
    victim: u64,
}

impl<T> Queue<T> {
    pub fn new() -> Queue<T> {
        let children = BTreeMap::new();
        let turns = BTreeMap::new();
        Queue { bytes: 0, requests: VecDeque::new(), children, turns, time: 0, victim: 0 }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.children.is_empty() && self.requests.is_empty()
    }

    pub fn push(&mut self, path: &[u64], waiting: Waiting<T>) {
        self.bytes += waiting.demand.bytes;
        let [id, rest @ ..] = path else {
            self.requests.push_back(waiting);
            return;
        };
        let (_, child) = self.children.entry(*id).or_insert_with(|| {
            let turn = (self.time + waiting.demand.cost, waiting.number);
            self.turns.insert(turn, *id);
            (turn, Box::new(Queue::new()))
        });
        child.push(rest, waiting);
    }

    pub fn front(&self) -> Option<&Waiting<T>> {
        let Some((_, id)) = self.turns.first_key_value() else { return self.requests.front() };
        self.children.get(id)?.1.front()
    }

    pub fn pop(&mut self) -> Option<Waiting<T>> {
        let waiting = match self.turns.pop_first() {
            None => self.requests.pop_front()?,
            Some(((finish, _), id)) => {
                // One share is left for a child that is about to arrive.
                let shares = self.children.len() as u64 + 1;
                let (turn, child) = self.children.get_mut(&id)?;
                let waiting = child.pop()?;
                let cost = waiting.demand.cost;
                self.time = (self.time + cost.div_ceil(shares)).max(finish.saturating_sub(cost));
                if child.is_empty() {
                    self.children.remove(&id);
                } else {
                    turn.0 += cost;
                    self.turns.insert(*turn, id);
                }
                waiting
            }
        };

        self.bytes -= waiting.demand.bytes;
        Some(waiting)
    }

    /// Removes the newest request of a flow that holds at least an equal share of the memory, on each level.
    pub fn shed(&mut self) -> Option<Waiting<T>> {
        let waiting = if self.children.is_empty() {
            self.requests.pop_back()?
        } else {
            let share = self.bytes.div_ceil(self.children.len() as u64);
            if self.children.get(&self.victim).is_none_or(|(_, child)| child.bytes < share) {
                let sizes = self.children.iter().map(|(id, (_, child))| (child.bytes, *id));
                self.victim = sizes.filter(|(bytes, _)| *bytes >= share).take(CANDIDATES).max()?.1;
            }
            let (turn, child) = self.children.get_mut(&self.victim)?;
            let waiting = child.shed()?;
            if child.is_empty() {
                self.turns.remove(turn);
                self.children.remove(&self.victim);
            }
            waiting
        };

        self.bytes -= waiting.demand.bytes;
        Some(waiting)
    }
}
