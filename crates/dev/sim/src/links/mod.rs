//! Runs three real nodes over real [`link::Link`]s, whose connections break, stall and deliver late. No write may be
//! executed twice. After the faults, all suspicion must end, and each write must succeed.

mod wire;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use link::{Link, Route};
use node::Input;
use raft::{Index, MemberId};

use crate::rng::Rng;
use crate::steady::member::Member;
use wire::Wire;

const MEMBERS: usize = 3;
const STEP_MS: u64 = 20;
const TICK_MS: u64 = 100;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const FAULTS_END_MS: u64 = 120_000;
/// From here on, the links must be as good as new.
const HEALED_MS: u64 = FAULTS_END_MS + 40_000;
const WRITES_END_MS: u64 = HEALED_MS + 5000;
const END_MS: u64 = WRITES_END_MS + 3000;

/// A run. The seed determines the faults.
pub struct Links {
    rng: Rng,
    members: Vec<Member>,
    /// Both are indexed by [`pair`].
    links: Vec<Link>,
    wires: Vec<Wire>,
    now_ms: u64,
    committed: BTreeMap<u64, Index>,
    /// The writes after the faults.
    expected: BTreeSet<u64>,
}

fn pair(from: usize, to: usize) -> usize {
    from * MEMBERS + to
}

impl Links {
    /// Prepares the run of a seed. `change` may alter each link.
    ///
    /// # Errors
    /// A node does not start.
    pub fn new(seed: u64, change: impl Fn(&mut Link)) -> Result<Links, String> {
        let mut rng = Rng::new(seed);
        let members =
            (1..=MEMBERS as u64).map(|id| Member::new(id, MEMBERS as u64, false, rng.next() >> 24, |_| {}));
        let members = members.collect::<Result<_, _>>()?;
        let mut links = Vec::from_iter((0..MEMBERS * MEMBERS).map(|_| Link::default()));
        links.iter_mut().for_each(change);
        let wires = links.iter().map(|_| Wire::default()).collect();
        Ok(Links {
            rng,
            members,
            links,
            wires,
            now_ms: 0,
            committed: BTreeMap::new(),
            expected: BTreeSet::new(),
        })
    }

    /// Executes the run, and returns the number of committed writes.
    ///
    /// # Errors
    /// Returns the violation.
    pub fn execute(mut self) -> Result<usize, String> {
        while self.now_ms < END_MS {
            self.now_ms += STEP_MS;
            (0..MEMBERS)
                .try_for_each(|at| self.step(at))
                .map_err(|what| format!("{what}, at {} ms", self.now_ms))?;
        }
        match self.expected.iter().find(|id| !self.committed.contains_key(id)) {
            Some(id) => Err(format!("write {id} was lost after the faults")),
            None => Ok(self.committed.len()),
        }
    }

    fn step(&mut self, from: usize) -> Result<(), String> {
        let now_ms = self.now_ms;
        if now_ms.is_multiple_of(TICK_MS) {
            if now_ms < WRITES_END_MS && self.rng.once_in(3) {
                let id = now_ms + from as u64;
                self.members[from].propose(id);
                self.expected.extend((now_ms > HEALED_MS).then_some(id));
            }
            self.feed(from, Input::Tick)?;
        }
        for to in (0..MEMBERS).filter(|to| *to != from) {
            let wire = &mut self.wires[pair(from, to)];
            let [sender, receiver] =
                self.links.get_disjoint_mut([pair(from, to), pair(to, from)]).map_err(|e| e.to_string())?;
            wire.set_faults(now_ms < FAULTS_END_MS, now_ms, &mut self.rng);
            let (delivered, has_lost) = wire.step(sender, receiver, now_ms, &mut self.rng);
            sender.assert_invariants();
            if now_ms > HEALED_MS && sender.is_suspect(Duration::from_millis(now_ms)) {
                return Err(format!("member {} still suspects its link to {}", from + 1, to + 1));
            }
            if has_lost {
                self.feed(from, Input::Unreachable { peer: MemberId(to as u64 + 1) })?;
            }
            delivered.into_iter().try_for_each(|message| self.feed(to, Input::Message(message)))?;
        }
        Ok(())
    }

    /// Steps a node. Its disk and its store take no time.
    fn feed(&mut self, at: usize, input: Input) -> Result<(), String> {
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut output = self.members[at].step(input);
            if let Some(write) = output.persist {
                output.send.extend(write.send);
                inputs.push_back(Input::Persisted { seq: write.seq });
            }
            for message in output.send {
                let peer = message.to;
                let route = self.links[pair(at, peer.0 as usize - 1)]
                    .send(message, Duration::from_millis(self.now_ms));
                inputs.extend((route == Route::Dropped).then_some(Input::Unreachable { peer }));
            }
            for entry in &output.apply {
                let earlier = entry
                    .data
                    .first_chunk()
                    .and_then(|id| self.committed.insert(u64::from_be_bytes(*id), entry.index));
                if earlier.is_some_and(|index| index != entry.index) {
                    return Err("a write was executed twice".into());
                }
            }
            inputs.extend(output.apply.last().map(|last| Input::Applied { index: last.index }));
            inputs.extend(output.check_link.and_then(|peer| self.check_link(at, peer)));
        }
        Ok(())
    }

    fn check_link(&mut self, at: usize, peer: MemberId) -> Option<Input> {
        let pair = pair(at, peer.0 as usize - 1);
        let (contact, Wire { delay_ms, loses_large, .. }) =
            (&mut self.links[pair].contact, &self.wires[pair]);
        contact.tries_large(Duration::from_millis(2 * delay_ms), ELECTION_TIMEOUT).then(|| {
            contact.checked(*loses_large);
            Input::LinkChecked { peer, loses_large: *loses_large }
        })
    }
}
