//! Runs real nodes with the timers of production for ten minutes under a fault that never ends. Writes must soon be
//! committed, and the leadership must come to rest.
//!
//! Disks, links and the store are reduced to their delays, which makes such long runs cheap.

mod fault;
mod member;

use std::collections::{BTreeMap, BTreeSet};

use node::Input;
use raft::{MemberId, Role, Term};

use crate::rng::Rng;
use fault::Fault;
use member::Member;

const TICK_MS: u64 = 100;
/// The fault begins.
const FAULT_MS: u64 = 10_000;
/// In some runs, the leader is stopped or killed.
const EXIT_MS: u64 = 30_000;
/// Two elections with the slowest disks fit into this time.
const GAP_MS_MAX: u64 = 30_000;
/// From here on, the leadership may move at most once, by a precaution.
const REST_MS: u64 = 200_000;
const END_MS: u64 = 600_000;
const WRITE_TICKS: u64 = 7;

/// A run. The seed determines the members and the fault.
pub struct Steady {
    rng: Rng,
    members: Vec<Member>,
    fault: Fault,
    now_ms: u64,
    /// Inputs for members, by time and order of creation.
    events: BTreeMap<(u64, u64), (usize, Input)>,
    event_count: u64,
    /// The terms that had a leader.
    terms: BTreeSet<Term>,
    /// The requests in the log, with their indexes.
    committed: BTreeMap<bytes::Bytes, raft::Index>,
    committed_at_ms: u64,
}

impl Steady {
    /// Prepares the run of a seed. `change` may alter the configuration of all members.
    ///
    /// # Errors
    /// A node does not start.
    pub fn new(seed: u64, change: impl Fn(&mut node::Config)) -> Result<Steady, String> {
        let mut rng = Rng::new(seed);
        let count = *rng.pick(&[3, 3, 5]);
        let is_mixed = rng.once_in(4);
        let members =
            (1..=count).map(|id| Member::new(id, count, is_mixed && id == 1, rng.next() >> 24, &change));
        Ok(Steady {
            members: members.collect::<Result<_, _>>()?,
            rng,
            fault: Fault::default(),
            now_ms: 0,
            events: BTreeMap::new(),
            event_count: 0,
            terms: BTreeSet::new(),
            committed: BTreeMap::new(),
            committed_at_ms: 0,
        })
    }

    /// Executes the run, and returns the number of leaders.
    ///
    /// # Errors
    /// Returns the violation and the fault.
    pub fn execute(mut self) -> Result<usize, String> {
        self.run().map_err(|what| format!("{what}, at {} ms with {:?}", self.now_ms, self.fault))
    }

    fn run(&mut self) -> Result<usize, String> {
        for at in 0..self.members.len() {
            let first_ms = self.rng.below(TICK_MS);
            self.schedule(first_ms, at, Input::Tick);
        }
        self.run_until(FAULT_MS)?;

        let leader = self.leader().ok_or("no first leader")?;
        let before = self.terms.len();
        self.fault = Fault::draw(&mut self.rng, &self.members, leader);
        self.run_until(EXIT_MS)?;

        let leaving = self.leader().filter(|_| self.fault.spares_quorum() && self.rng.once_in(2));
        if let Some(at) = leaving {
            if self.rng.once_in(2) {
                self.schedule(self.now_ms, at, Input::HandOver);
                self.run_until(EXIT_MS + 5 * TICK_MS)?;
                if self.fault.is_unnoticeable() && self.leader().is_none_or(|leader| leader == at) {
                    return Err("a planned stop has found no successor".into());
                }
            }
            self.members[at].is_down = true;
        }

        self.run_until(REST_MS)?;
        let rested = self.terms.len();
        self.run_until(END_MS)?;

        if self.fault.is_harmless() && leaving.is_none() && self.terms.len() > before {
            return Err("the leadership has moved without need".into());
        }
        match self.terms.len() - rested {
            0 | 1 => Ok(self.terms.len()),
            moves => Err(format!("the leadership keeps moving: {moves} times")),
        }
    }

    fn leader(&self) -> Option<usize> {
        let states = self.members.iter().map(|member| member.node.raft().soft_state()).enumerate();
        states
            .filter(|(_, soft)| soft.role == Role::Leader)
            .max_by_key(|(_, soft)| soft.term)
            .map(|(at, _)| at)
    }

    fn schedule(&mut self, due_ms: u64, member: usize, input: Input) {
        self.event_count += 1;
        self.events.insert((due_ms, self.event_count), (member, input));
    }

    fn run_until(&mut self, end_ms: u64) -> Result<(), String> {
        while let Some(event) = self.events.first_entry().filter(|event| event.key().0 < end_ms) {
            let ((now_ms, number), (at, input)) = event.remove_entry();
            self.now_ms = now_ms;
            if self.members[at].is_down {
                continue;
            }
            if matches!(input, Input::Tick) {
                self.schedule(now_ms + TICK_MS, at, Input::Tick);
                if self.rng.once_in(WRITE_TICKS) {
                    self.members[at].propose(number);
                }
            }
            let output = self.members[at].step(input);
            self.carry_out(at, output)?;
            if now_ms > self.committed_at_ms + GAP_MS_MAX {
                return Err("no capable member leads".into());
            }
        }
        Ok(())
    }

    fn carry_out(&mut self, at: usize, output: node::Output) -> Result<(), String> {
        let now_ms = self.now_ms;
        self.terms.extend(output.leadership.filter(|soft| soft.role == Role::Leader).map(|soft| soft.term));
        self.send(at, now_ms, output.send);

        if let Some(write) = output.persist {
            let done_ms =
                self.members[at].write(now_ms, write.must_sync, |ms| self.fault.sync_end_ms(at, ms));
            self.send(at, done_ms, write.send);
            self.schedule(done_ms, at, Input::Persisted { seq: write.seq });
        }

        for entry in output.apply.iter().filter(|entry| !entry.data.is_empty()) {
            match self.committed.insert(entry.data.slice(..8), entry.index) {
                None => self.committed_at_ms = now_ms,
                Some(index) if index != entry.index => return Err("a write was executed twice".into()),
                Some(_) => {}
            }
        }
        if let Some(last) = output.apply.last() {
            self.schedule(now_ms, at, Input::Applied { index: last.index });
        }

        if let Some(peer) = output.check_link {
            self.schedule(
                now_ms + 10 * TICK_MS,
                at,
                Input::LinkChecked { peer, loses_large: self.fault.loses_large(at) },
            );
        }
        Ok(())
    }

    fn send(&mut self, from: usize, sent_ms: u64, messages: Vec<raft::Message>) {
        for message in messages {
            let MemberId(id) = message.to;
            let to = id as usize - 1;
            let is_foreign = self.members[from].is_foreign || self.members[to].is_foreign;
            let Some(message) = (if is_foreign { member::without_hints(message) } else { Some(message) })
            else {
                continue;
            };
            if let Some(delay_ms) = self.fault.delay_ms(from, to, &message) {
                self.schedule(sent_ms + delay_ms, to, Input::Message(message));
            }
        }
    }
}
