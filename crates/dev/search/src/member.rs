//! A member: the real node, its disk and store, the work that waits for them, and the writes of its clients.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use node::{Config, Input, Node, Output, Proposal, ProposalError, ReadState};
use raft::{
    ConfChange, ConfChangeKind, Entry, Index, MemberId, Message, MessageKind, Persist, Raft, Role, Snapshot,
    Term, Timeout,
};

use crate::context::Hashed;
use crate::history::{Coverage, Property, Violation};
use crate::scenario::{Crash, Id, MEMBERS_MAX};
use crate::storage::{self, Disk};

/// Enough turns for a member that has yielded to another candidate.
const TURNS_MAX: u32 = 16;

/// The payload of a write: its name, and how often it was repeated.
pub(crate) type Attempt = [u8; 2];

/// One atomic step of a member.
#[derive(Clone, Hash, Debug)]
pub(crate) enum Step {
    Receive(Hashed<Message>),
    Sync,
    Apply,
    Write(char),
    Read(u64),
    Change(ConfChangeKind, Id),
    Transfer(Id),
    Expire(Timeout),
    AgeRequests,
    AcceptUnknownVoters,
    PeerDown(Id),
    TakeTurn(Id),
    Unreachable(Id),
    Compact,
    Restart(Crash),
    RestartAsGo,
}

/// What a step means for the rest of the cluster and for the checks.
#[derive(Debug)]
pub(crate) enum Effect {
    Sent(Hashed<Message>),
    WriteQueued,
    JobQueued,
    Elected,
    Committed(Hashed<Entry>),
    Applied(Hashed<Entry>),
    Read(ReadState),
    Lost(Attempt),
    Covered(Coverage),
    Violated(Violation),
}

#[derive(Clone, Hash, Debug)]
enum Job {
    Entries(Vec<Entry>),
    Restore(Snapshot),
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    config: Config,
    node: Node,
    pub(crate) is_go: bool,
    pub(crate) disk: Disk,
    pub(crate) store: Snapshot,
    writes: VecDeque<Persist>,
    jobs: VecDeque<Job>,
    /// Number of repetitions of each write that has no result yet.
    waiting: BTreeMap<u8, u8>,
}

impl Hash for Member {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.node.hash_untimed(state);
        (self.config.seed, self.is_go, &self.disk, &self.store, &self.jobs, &self.waiting).hash(state);
        for Persist { hard_state, entries, snapshot, must_sync, send, seq: _ } in &self.writes {
            (hard_state, entries, snapshot, must_sync, send).hash(state);
        }
    }
}

impl Member {
    pub(crate) fn start(mut config: Config, is_go: bool, disk: Disk) -> Member {
        if is_go {
            config.ahead_bytes_max = 0;
        }

        let (store, restored) = disk.load();
        let mut node = Node::new(config.clone(), restored).expect("a member can start after a crash");
        if is_go {
            node.accept_unknown_voters();
        }
        Member {
            config,
            node,
            is_go,
            disk,
            store,
            writes: VecDeque::new(),
            jobs: VecDeque::new(),
            waiting: BTreeMap::new(),
        }
    }

    pub(crate) fn raft(&self) -> &Raft {
        self.node.raft()
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft().soft_state().role == Role::Leader
    }

    /// Returns the entries that a torn write would leave on the disk.
    pub(crate) fn torn_entries(&self) -> &[Entry] {
        self.writes.front().filter(|write| write.snapshot.is_none()).map_or(&[], |write| &write.entries)
    }

    pub(crate) fn step(&mut self, step: &Step) -> Vec<Effect> {
        let mut effects = Vec::new();
        let was_leader = self.is_leader();
        let committed = self.raft().committed();
        self.execute(step, &mut effects);

        if self.is_leader() && !was_leader {
            effects.push(Effect::Elected);
        }
        let entries = self.raft().committed_after(committed);
        effects.extend(entries.map(|entry| Effect::Committed(Hashed::new(entry.clone()))));

        loop {
            let output = self.node.take_output();
            let inputs = self.carry_out(output, &mut effects);
            if inputs.is_empty() {
                break;
            }
            for input in inputs {
                self.node.step(input);
            }
        }

        self.node.assert_invariants();
        effects
    }

    fn execute(&mut self, step: &Step, effects: &mut Vec<Effect>) {
        match *step {
            Step::Receive(ref message) => self.receive(Message::clone(message), effects),
            Step::Sync => self.sync(effects),
            Step::Apply => self.apply(effects),
            Step::Write(name) => {
                let input = self.propose([name as u8, 0]);
                self.node.step(input);
            }
            Step::Read(id) => self.node.step(Input::ReadIndex { id }),
            Step::Change(kind, id) => {
                let change = ConfChange { id, kind, node_id: MemberId(id), context: Default::default() };
                self.node.step(Input::ProposeConfChange { id, change });
            }
            Step::Transfer(to) => self.node.step(Input::TransferLeader { to: MemberId(to) }),
            Step::Expire(timeout) => self.node.expire(timeout),
            Step::AgeRequests => self.node.age_requests(),
            Step::AcceptUnknownVoters => self.node.accept_unknown_voters(),
            Step::PeerDown(_) | Step::TakeTurn(_) if self.is_go => {}
            Step::PeerDown(peer) => self.take_turns(peer, 0..1, effects),
            Step::TakeTurn(peer) => self.take_turns(peer, 1..TURNS_MAX, effects),
            Step::Unreachable(peer) => self.node.step(Input::Unreachable { peer: MemberId(peer) }),
            Step::Compact => {
                if (self.disk.snapshot.index..=self.raft().persisted_index()).contains(&self.store.index) {
                    self.disk.compact(&self.store);
                    self.node.step(Input::SnapshotSaved { index: self.store.index });
                }
            }
            Step::Restart(crash) => self.restart(crash, effects),
            Step::RestartAsGo => {
                self.is_go = true;
                self.restart(Crash::Kill, effects);
            }
        }
    }

    fn take_turns(&mut self, peer: Id, turns: std::ops::Range<u32>, effects: &mut Vec<Effect>) {
        let role = self.raft().soft_state().role;
        for turn in turns {
            self.node.step(Input::PeerDown { peer: MemberId(peer), turn });
            if self.raft().soft_state().role == Role::PreCandidate {
                return cover(effects, Coverage::EarlyCampaign, role == Role::Follower);
            }
        }
    }

    fn receive(&mut self, mut message: Message, effects: &mut Vec<Effect>) {
        if self.is_go {
            cover(effects, Coverage::HintIgnored, remove_hints(&mut message));
        }
        let Message { kind, from, term, index, log_term, .. } = message;

        let raft = self.raft();
        let own_term = self.raft().soft_state().term;
        let committed = raft.committed();
        let is_receipt = kind == MessageKind::HeartbeatResp && log_term.0 > 0 && self.is_leader();
        let is_foreign = is_receipt && term == own_term && raft.term_at(index) != Some(log_term);
        cover(effects, Coverage::ReceiptOfOtherEntries, is_foreign);
        cover(effects, Coverage::ReceiptOfOldTerm, is_receipt && term < own_term);
        let is_late_proposal = kind == MessageKind::Prop && term.0 > 0 && term < own_term;
        cover(effects, Coverage::LateBoundProposal, is_late_proposal);

        let progress =
            |raft: &Raft| raft.progress().find(|peer| peer.id == from).map(|peer| (peer.state, peer.next));
        let before = progress(raft);

        self.node.step(Input::Message(message));

        if is_receipt
            && let Some((state_before, next_before)) = before
            && let Some((state, next)) = progress(self.raft())
        {
            cover(effects, Coverage::ReceiptOpenedWindow, next > next_before);
            if is_foreign && (state_before, state) == ("probe", "replicate") {
                violate(
                    effects,
                    Property::Receipt,
                    format!("the receipt for entry {index} of term {log_term} ends a probe"),
                );
            }
        }
        if is_vote(kind) {
            let changes = self.raft().committed_after(committed).any(Entry::changes_members);
            cover(effects, Coverage::CommitFromVote, self.raft().committed() > committed);
            cover(effects, Coverage::ChangeFromVote, changes);
        }
    }

    fn sync(&mut self, effects: &mut Vec<Effect>) {
        let write = self.writes.pop_front().expect("each task has its write");
        let truncates = write.entries.first().is_some_and(|first| first.index <= self.disk.last_index());
        cover(effects, Coverage::Truncation, truncates);
        self.disk.write(&write);
        for message in write.send {
            self.send(message, effects);
        }
        self.node.step(Input::Persisted { seq: write.seq });
    }

    fn apply(&mut self, effects: &mut Vec<Effect>) {
        match self.jobs.pop_front().expect("each task has its job") {
            Job::Entries(entries) => {
                for entry in entries {
                    self.apply_entry(entry, effects);
                }
            }
            Job::Restore(snapshot) => {
                cover(effects, Coverage::SnapshotOverProposal, !self.waiting.is_empty());
                assert!(snapshot.index > self.store.index, "a snapshot is older than the store");
                self.store = snapshot;
            }
        }
        self.node.step(Input::Applied { index: self.store.index });
    }

    fn apply_entry(&mut self, entry: Entry, effects: &mut Vec<Effect>) {
        let index = entry.index;
        let is_ahead = !self.disk.contains(&entry);
        let coverage = if self.is_leader() { Coverage::LeaderAhead } else { Coverage::FollowerAhead };
        cover(effects, coverage, is_ahead);

        let change = storage::apply(&mut self.store, &entry);
        if entry.changes_members() {
            if is_ahead {
                violate(
                    effects,
                    Property::Durability,
                    format!("conf change {index} is applied before it is synced"),
                );
            }
            self.node.step(Input::ConfChangeApplied { index, change });
        } else if let [name, repetitions] = entry.data[..] {
            cover(effects, Coverage::RepetitionApplied, repetitions > 0);
            self.waiting.remove(&name);
        }
        effects.push(Effect::Applied(Hashed::new(entry)));
    }

    fn restart(&mut self, crash: Crash, effects: &mut Vec<Effect>) {
        let mut disk = self.disk.clone();
        if crash == Crash::Kill {
            disk.database_index =
                disk.database_index.max(self.store.index.min(self.raft().persisted_index()));
        } else {
            disk.written = disk.synced;
        }
        if crash == Crash::TornWrite {
            disk.append(self.torn_entries());
        }

        cover(effects, Coverage::AppliedEntryForgotten, self.store.index > disk.last_index());
        let known = disk.written.commit.max(disk.database_index);
        let forgets_change = self.raft().committed_after(known).any(Entry::changes_members);
        cover(effects, Coverage::ChangeForgotten, forgets_change);

        // The numbers of read requests come from the seed, which differs between starts.
        let config = Config { seed: self.config.seed + MEMBERS_MAX, ..self.config.clone() };
        *self = Member::start(config, self.is_go, disk);
    }

    fn propose(&mut self, attempt @ [name, repetitions]: Attempt) -> Input {
        self.waiting.insert(name, repetitions);
        proposal_of(attempt)
    }

    /// Queues the work of an output, and returns the inputs that follow from it at once.
    fn carry_out(&mut self, output: Output, effects: &mut Vec<Effect>) -> Vec<Input> {
        let mut inputs = Vec::new();
        for message in output.send {
            self.send(message, effects);
        }
        for message in output.send_snapshot {
            inputs.push(Input::SnapshotSent { peer: message.to, ok: true });
            self.send(Message { snapshot: Some(Box::new(self.store.clone())), ..message }, effects);
        }

        if let Some(write) = output.persist {
            self.writes.push_back(write);
            effects.push(Effect::WriteQueued);
        }
        let entries = (!output.apply.is_empty()).then_some(Job::Entries(output.apply));
        for job in output.restore.map(Job::Restore).into_iter().chain(entries) {
            self.jobs.push_back(job);
            effects.push(Effect::JobQueued);
        }

        for read in output.reads {
            let coverage = if self.is_leader() { Coverage::LeaderRead } else { Coverage::FollowerRead };
            effects.push(Effect::Covered(coverage));
            effects.push(Effect::Read(read));
        }

        for (id, error) in output.failed {
            let Some((name, repetitions)) = self.waiting.remove_entry(&(id as u8)) else { continue };
            cover(effects, Coverage::OutcomeLeftOpen, error == ProposalError::LeaderLost && !self.is_go);
            let proposal = &proposal_of([name, repetitions]);
            let waiting = node::Waiting { proposal, is_movable: false, is_old: false };
            if !self.is_go && waiting.repeat(error, None).is_ok() {
                effects.push(Effect::Lost([name, repetitions]));
                inputs.push(self.propose([name, repetitions + 1]));
            }
        }
        inputs
    }

    fn send(&self, mut message: Message, effects: &mut Vec<Effect>) {
        if self.is_go {
            remove_hints(&mut message);
        }

        if message.kind == MessageKind::AppResp && !message.reject && message.index > self.disk.last_index() {
            violate(
                effects,
                Property::Durability,
                format!("entry {} is acknowledged before it is synced", message.index),
            );
        }
        effects.push(Effect::Sent(Hashed::new(message)));
    }
}

fn cover(effects: &mut Vec<Effect>, coverage: Coverage, is_reached: bool) {
    effects.extend(is_reached.then_some(Effect::Covered(coverage)));
}

fn violate(effects: &mut Vec<Effect>, property: Property, detail: String) {
    effects.push(Effect::Violated(Violation { property, detail }));
}

fn is_vote(kind: MessageKind) -> bool {
    matches!(
        kind,
        MessageKind::Vote | MessageKind::VoteResp | MessageKind::PreVote | MessageKind::PreVoteResp
    )
}

/// Clears the fields that Go etcd neither sends nor reads. Returns whether one was set.
fn remove_hints(message: &mut Message) -> bool {
    let original = message.clone();
    if message.kind != MessageKind::AppResp {
        message.reject_hint = Index(0);
    }
    if is_vote(message.kind) {
        message.entries.clear();
    }
    if matches!(message.kind, MessageKind::Heartbeat | MessageKind::HeartbeatResp | MessageKind::ReadIndex) {
        message.index = Index(0);
        message.log_term = Term(0);
    }
    *message != original
}

fn proposal_of(attempt: Attempt) -> Input {
    Input::Propose(Proposal { id: attempt[0].into(), data: attempt.to_vec().into() })
}
