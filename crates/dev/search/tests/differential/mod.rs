//! Differential test against raft-rs 0.7. Two clusters, one of each implementation, get the same inputs. After each
//! input, once all messages are delivered, terms, roles, leaders, commit indexes, memberships and logs must be equal,
//! and no member may have voted for different candidates.
//!
//! Elections are started explicitly, because the two implementations randomise their timeouts differently. Conf change
//! types are mapped by name, because raft-rs numbers them differently. `BALSA_SEED=n` runs one seed, `BALSA_LONG=1`
//! runs more seeds.

mod other;
mod ours;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Settings of both clusters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub pre_vote: bool,
    pub check_quorum: bool,
    pub initial_members: u64,
}

/// Membership change of one member.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Change {
    Voter(u64),
    Learner(u64),
    Remove(u64),
}

/// Input to a member.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Campaign,
    Tick,
    Propose(Vec<u8>),
    /// A single change as `ConfChange`, several as `ConfChangeV2`.
    Change(Vec<Change>),
    Transfer(u64),
    Unreachable(u64),
    SnapshotSent(u64),
    Compact,
    Restart,
}

/// State that must be equal in both implementations. An entry consists of term and payload, without the payload of conf
/// changes.
#[derive(PartialEq, Debug)]
pub(crate) struct State {
    pub term: u64,
    pub vote: u64,
    pub leader: u64,
    pub role: &'static str,
    pub commit: u64,
    pub applied: u64,
    pub voters: Vec<u64>,
    pub outgoing: Vec<u64>,
    pub learners: Vec<u64>,
    pub last: u64,
    pub log: BTreeMap<u64, (u64, Option<Vec<u8>>)>,
}

/// Common interface of the two implementations.
pub(crate) trait Implementation: Sized {
    type Message: Clone;
    fn new(id: u64, settings: Settings) -> Self;
    fn act(&mut self, action: &Action);
    fn step(&mut self, message: Self::Message);
    /// Processes all pending output and returns the messages to send with their receivers.
    fn drain(&mut self) -> Vec<(u64, Self::Message)>;
    fn state(&self) -> State;
}

const ID_MAX: u64 = 6;

struct Cluster<S: Implementation> {
    members: BTreeMap<u64, S>,
}

impl<S: Implementation> Cluster<S> {
    fn new(settings: Settings) -> Self {
        Cluster { members: (1..=ID_MAX).map(|id| (id, S::new(id, settings))).collect() }
    }

    /// Applies an input to a member, then delivers all messages, except on cut links, until none is left.
    fn act(&mut self, id: u64, action: &Action, cut: &BTreeSet<(u64, u64)>) {
        self.member(id).act(action);
        let mut network: VecDeque<(u64, S::Message)> = VecDeque::new();
        for from in 1..=ID_MAX {
            self.send(from, cut, &mut network);
        }
        for delivered in 0.. {
            let Some((to, message)) = network.pop_front() else { return };
            assert!(delivered < 10_000, "the cluster does not stop sending messages");
            self.member(to).step(message);
            self.send(to, cut, &mut network);
        }
    }

    /// Sends the messages of a member, ordered by receiver. raft-rs iterates its peers in the order of a hash map, and
    /// the outcome can depend on that order, for example whether a member learns of its own removal.
    fn send(&mut self, from: u64, cut: &BTreeSet<(u64, u64)>, network: &mut VecDeque<(u64, S::Message)>) {
        let mut sent = self.member(from).drain();
        sent.sort_by_key(|(to, _)| *to);
        network.extend(sent.into_iter().filter(|(to, _)| !cut.contains(&(from, *to))));
    }

    fn member(&mut self, id: u64) -> &mut S {
        self.members.get_mut(&id).expect("an existing id")
    }
}

struct Script {
    random: fastrand::Rng,
    cut: BTreeSet<(u64, u64)>,
    count: u64,
}

impl Script {
    fn below(&mut self, bound: u64) -> u64 {
        self.random.u64(..bound)
    }

    fn random_member(&mut self) -> u64 {
        1 + self.below(ID_MAX)
    }

    fn change(&mut self) -> Change {
        let id = self.random_member();
        match self.below(4) {
            0 | 1 => Change::Voter(id),
            2 => Change::Learner(id),
            _ => Change::Remove(id),
        }
    }

    fn next(&mut self) -> Action {
        match self.below(100) {
            0..=11 => Action::Campaign,
            12..=39 => Action::Tick,
            40..=69 => {
                self.count += 1;
                Action::Propose(format!("request {}", self.count).into_bytes())
            }
            70..=75 => Action::Change(vec![self.change()]),
            76..=77 => Action::Change(vec![self.change(), self.change(), self.change()]),
            78..=82 => Action::Transfer(self.random_member()),
            83..=84 => Action::Unreachable(self.random_member()),
            85..=87 => Action::SnapshotSent(self.random_member()),
            88..=89 => Action::Compact,
            90..=91 => Action::Restart,
            92..=95 => {
                self.cut.clear();
                Action::Tick
            }
            _ => {
                self.split();
                Action::Tick
            }
        }
    }

    fn split(&mut self) {
        let side = self.below(1 << ID_MAX);
        let separated = |a: u64, b: u64| (side >> (a - 1) & 1) != (side >> (b - 1) & 1);
        self.cut = (1..=ID_MAX)
            .flat_map(|a| (1..=ID_MAX).map(move |b| (a, b)))
            .filter(|(a, b)| separated(*a, *b))
            .collect();
    }
}

/// Returns the number of steps that were compared, and the highest commit index.
#[allow(clippy::print_stderr, reason = "shown if the test fails")]
fn compare(seed: u64, steps: usize) -> (usize, u64) {
    let settings = Settings {
        pre_vote: seed.is_multiple_of(2),
        check_quorum: seed.is_multiple_of(3),
        initial_members: 1 + seed % ID_MAX.min(5),
    };
    let mut script = Script { random: fastrand::Rng::with_seed(seed), cut: BTreeSet::new(), count: 0 };
    let mut ours = Cluster::<ours::Member>::new(settings);
    let mut other = Cluster::<other::Member>::new(settings);
    let mut history = Vec::new();
    for _ in 0..steps {
        let (id, action) = (script.random_member(), script.next());
        ours.act(id, &action, &script.cut);
        // Heartbeats trigger retransmission of messages lost on cut links.
        (1..=ID_MAX).for_each(|id| ours.act(id, &Action::Tick, &script.cut));
        let run_other = AssertUnwindSafe(|| {
            other.act(id, &action, &script.cut);
            (1..=ID_MAX).for_each(|id| other.act(id, &Action::Tick, &script.cut));
        });
        // raft-rs panics if a leader is removed before its own entries are persisted.
        if catch_unwind(run_other).is_err() {
            break;
        }
        history.push((id, action, script.cut.clone()));
        for id in 1..=ID_MAX {
            let (mine, theirs) = (ours.member(id).state(), other.member(id).state());
            if !states_match(&mine, &theirs) {
                let recent = &history[history.len().saturating_sub(12)..];
                for (id, action, cut) in recent {
                    eprintln!("{id}: {action:?}, {} links cut", cut.len());
                }
                panic!(
                    "seed {seed}, {settings:?}, step {}: member {id} is\n{mine:?}\nbut\n{theirs:?}",
                    history.len()
                );
            }
        }
    }
    (history.len(), (1..=ID_MAX).map(|id| ours.member(id).state().commit).max().unwrap_or(0))
}

/// Compares two states. Logs may start at different indexes, but the entries that both have must be equal.
fn states_match(a: &State, b: &State) -> bool {
    let agree = a.log.iter().all(|(index, entry)| b.log.get(index).is_none_or(|theirs| theirs == entry));
    let state = |s: &State| {
        let lists = (s.voters.clone(), s.outgoing.clone(), s.learners.clone());
        (s.term, s.leader, s.role, s.commit, s.applied, s.last, lists)
    };
    // Only one of the two implementations may have sent a follower its snapshot yet, so the follower may vote in only
    // one of them.
    let votes = a.vote == b.vote || a.vote == 0 || b.vote == 0;
    agree && votes && state(a) == state(b)
}

#[test]
fn state_equals_raft_rs_after_every_input() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let seeds = match number("BALSA_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..if number("BALSA_LONG").is_some_and(|n| n > 0) { 1500 } else { 60 },
    };
    const STEPS: usize = 200;
    let runs: Vec<_> = seeds.map(|seed| compare(seed, STEPS)).collect();
    assert!(runs.iter().any(|(_, committed)| *committed > 0), "nothing was ever committed");
    let complete = runs.iter().filter(|(compared, _)| *compared == STEPS).count();
    assert!(
        complete >= runs.len() * 3 / 4,
        "raft-rs has panicked in all but {complete} of {} runs",
        runs.len()
    );
}
