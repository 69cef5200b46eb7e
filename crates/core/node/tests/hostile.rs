//! Three members receive malformed messages with the id of a member as sender, and arbitrary messages of non-members,
//! between valid ones. Members must not panic and must apply the same entries, and non-members must not be able to
//! depose the leader.
//!
//! `BALSA_SEED=n` runs one seed, `BALSA_LONG=1` runs more seeds.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use fastrand::Rng;
use node::{Config, Input, Node, Proposal, RestoredState, Role};
use raft::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, MemberId, Message,
    MessageKind, Snapshot, Term,
};

const MEMBERS: u64 = 3;

fn pick<T: Clone>(random: &mut Rng, from: &[T]) -> T {
    from[random.usize(..from.len())].clone()
}

/// Returns `value`, a number close to it, or an extreme number.
fn near(random: &mut Rng, value: u64) -> u64 {
    match random.u64(..8) {
        0 => 0,
        1 => u64::MAX,
        2 => random.u64(..),
        3 => value.wrapping_add(1 + random.u64(..3)),
        4 => value.wrapping_sub(1 + random.u64(..3)),
        _ => value,
    }
}

/// Persisted state of a member.
#[derive(Clone, Default)]
struct Disk {
    hard_state: HardState,
    entries: Vec<Entry>,
}

struct Cluster {
    random: Rng,
    nodes: BTreeMap<u64, Node>,
    disks: BTreeMap<u64, Disk>,
    network: VecDeque<Message>,
    /// Applied entries of each member, from the first one on.
    applied: BTreeMap<u64, Vec<Entry>>,
    leaders: BTreeMap<Term, MemberId>,
    proposed: u64,
    contradictions: BTreeMap<u64, node::Contradiction>,
}

fn voters() -> ConfState {
    ConfState { voters: (1..=MEMBERS).map(MemberId).collect(), ..ConfState::default() }
}

fn node(id: u64, seed: u64, disk: &Disk) -> Node {
    node_with_conf_state(id, seed, disk, voters())
}

fn node_with_conf_state(id: u64, seed: u64, disk: &Disk, conf_state: ConfState) -> Node {
    let (hard_state, entries) = (disk.hard_state, disk.entries.clone());
    let restored = RestoredState { hard_state, entries, conf_state, ..RestoredState::default() };
    Node::new(Config::new(MemberId(id), seed), restored).expect("the persisted state is consistent")
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let mut random = Rng::with_seed(seed);
        let nodes = (1..=MEMBERS).map(|id| (id, node(id, random.u64(..) >> 24, &Disk::default()))).collect();
        Cluster {
            random,
            nodes,
            disks: (1..=MEMBERS).map(|id| (id, Disk::default())).collect(),
            network: VecDeque::new(),
            applied: BTreeMap::new(),
            leaders: BTreeMap::new(),
            proposed: 0,
            contradictions: BTreeMap::new(),
        }
    }

    fn feed(&mut self, id: u64, input: Input) {
        let node = self.nodes.get_mut(&id).expect("a member");
        node.step(input);
        loop {
            let output = node.take_output();
            node.assert_invariants();
            self.contradictions.extend(output.contradiction.map(|found| (id, found)));
            if output.is_empty() {
                break;
            }
            self.network.extend(output.send);
            if let Some(persist) = output.persist {
                let disk = self.disks.get_mut(&id).expect("a disk");
                disk.hard_state = persist.hard_state.unwrap_or(disk.hard_state);
                if let Some(first) = persist.entries.first() {
                    disk.entries.truncate(first.index.0 as usize - 1);
                    disk.entries.extend(persist.entries);
                }
                assert!(persist.snapshot.is_none(), "no member needs a snapshot");
                self.network.extend(persist.send);
                node.step(Input::Persisted { seq: persist.seq });
            }
            let log = self.applied.entry(id).or_default();
            for entry in output.apply {
                assert_eq!(entry.index.0, log.len() as u64 + 1, "member {id} applies entries in order");
                if entry.changes_members() {
                    node.step(Input::ConfChangeApplied { index: entry.index, change: None });
                }
                log.push(entry);
            }
            node.step(Input::Applied { index: Index(log.len() as u64) });
        }
        let status = self.nodes[&id].status();
        if status.role == Role::Leader {
            let first = *self.leaders.entry(status.term).or_insert(status.id);
            assert_eq!(first, status.id, "two leaders in term {}", status.term);
        }
    }

    fn deliver(&mut self) {
        for _ in 0..self.network.len() {
            let Some(message) = self.network.pop_front() else { return };
            if self.nodes.contains_key(&message.to.0) {
                self.feed(message.to.0, Input::Message(message));
            }
        }
    }

    /// Simulates a heartbeat interval, in which a client proposes a request and `inject` injects messages.
    fn round(&mut self, inject: &mut dyn FnMut(&mut Cluster)) {
        for id in 1..=MEMBERS {
            self.feed(id, Input::Tick);
        }
        self.proposed += 1;
        let (id, data) = (self.proposed, Bytes::from(format!("request {}", self.proposed)));
        let at = 1 + self.random.u64(..MEMBERS);
        self.feed(at, Input::Propose(Proposal { id, data }));
        for _ in 0..6 {
            inject(self);
            self.deliver();
        }
        self.check();
    }

    fn crash(&mut self, id: u64) {
        let seed = self.random.u64(..) >> 24;
        self.applied.remove(&id);
        self.nodes.insert(id, node(id, seed, &self.disks[&id]));
    }

    /// Checks that all members have applied the same entries, and only those proposed by clients.
    fn check(&self) {
        assert!(self.contradictions.is_empty(), "an intact member ends: {:?}", self.contradictions);
        let longest = self.applied.values().max_by_key(|log| log.len()).map_or(&[][..], Vec::as_slice);
        for (id, log) in &self.applied {
            assert!(longest.starts_with(log), "member {id} has applied different entries");
        }
        for entry in longest.iter().filter(|entry| !entry.data.is_empty()) {
            assert!(entry.data.starts_with(b"request "), "{entry:?} was applied");
        }
    }

    fn leader(&self) -> Option<(MemberId, Term)> {
        let leads = |node: &Node| Some(node.status()).filter(|status| status.role == Role::Leader);
        self.nodes
            .values()
            .filter_map(leads)
            .map(|status| (status.id, status.term))
            .max_by_key(|(_, term)| *term)
    }

    /// Runs without injected messages until all members have applied a new proposal.
    #[allow(clippy::print_stdout, reason = "shown if the test fails")]
    fn converge(&mut self) {
        for round in 0..400 {
            self.round(&mut |_| {});
            let last = format!("request {}", self.proposed);
            if self.applied.len() == MEMBERS as usize
                && self.applied.values().all(|log| log.last().is_some_and(|entry| entry.data == last))
            {
                println!("converged after {round} rounds");
                return;
            }
        }
        for node in self.nodes.values() {
            println!("{:?}", node.status());
        }
        panic!("the members do not converge");
    }
}

fn entry(random: &mut Rng, index: u64, term: u64) -> Entry {
    let kind = pick(random, &[EntryKind::Normal, EntryKind::ConfChange, EntryKind::ConfChangeV2]);
    let change =
        ConfChange { id: 1, kind: ConfChangeKind::RemoveNode, node_id: MemberId(1), context: Bytes::new() };
    let data = if kind == EntryKind::Normal { Bytes::from_static(b"forged") } else { change.encode() };
    Entry { kind, data, index: Index(index), term: Term(term) }
}

/// Returns an arbitrary message with numbers close to those of the receiver.
fn arbitrary_message(cluster: &mut Cluster, from: MemberId, to: MemberId) -> Message {
    let status = cluster.nodes[&to.0].status();
    let random = &mut cluster.random;
    let (term, last) = (status.term.0, status.last_index.0);
    let index = near(random, last);
    let entries = (0..random.u64(..4)).map(|n| {
        let (entry_index, entry_term) = (near(random, index.wrapping_add(1 + n)), near(random, term));
        entry(random, entry_index, entry_term)
    });
    let entries = entries.collect();
    let snapshot = Snapshot {
        index: Index(near(random, last + 100)),
        term: Term(near(random, term)),
        conf_state: pick(random, &[voters(), ConfState::default()]),
        data: Bytes::new(),
    };
    Message {
        kind: pick(random, &MessageKind::ALL),
        to,
        from,
        term: Term(near(random, term)),
        log_term: Term(near(random, term)),
        index: Index(index),
        entries,
        commit: Index(near(random, last)),
        snapshot: (random.u64(..4) > 0).then(|| Box::new(snapshot)),
        reject: random.u64(..2) == 0,
        reject_hint: Index(near(random, last)),
        context: pick(
            random,
            &[
                Bytes::new(),
                Bytes::from_static(raft::CAMPAIGN_TRANSFER),
                Bytes::from_static(&[1, 0, 0, 0, 0, 0, 0, 0]),
                Bytes::from_static(&[0xff; 100]),
            ],
        ),
    }
}

/// Returns a message from the member `from` that no correct member would send.
fn malformed_message(cluster: &mut Cluster, from: MemberId, to: MemberId) -> Message {
    use MessageKind::*;
    let status = cluster.nodes[&to.0].status();
    let random = &mut cluster.random;
    let (term, last) = (status.term, status.last_index);
    let out_of_range = |random: &mut Rng| Index(pick(random, &[u64::MAX, u64::MAX - 1, (1 << 62) + 1]));
    let message = |kind| Message {
        kind,
        from,
        to,
        term,
        index: last,
        log_term: status.last_term,
        ..Message::default()
    };
    let forged = |index: u64, term: u64| Entry {
        index: Index(index),
        term: Term(term),
        data: Bytes::from_static(b"forged"),
        ..Entry::default()
    };
    let (next, own_term) = (last.0 + 1, term.0);
    let snapshot = |snapshot| Message { snapshot: Some(Box::new(snapshot)), ..message(Snap) };
    let state = Snapshot { index: Index(next + 10), term, conf_state: voters(), data: Bytes::new() };
    match random.u64(..25) {
        0 => Message { commit: Index(next + random.u64(..9)), ..message(Heartbeat) },
        1 => Message { commit: out_of_range(random), ..message(Heartbeat) },
        2 => Message { commit: out_of_range(random), ..message(App) },
        3 => Message { entries: vec![forged(next + 1, own_term)], ..message(App) },
        4 => Message { entries: vec![forged(next, own_term), forged(next, own_term)], ..message(App) },
        5 => Message {
            entries: vec![forged(next, own_term), forged(next + 1, own_term.saturating_sub(1))],
            ..message(App)
        },
        6 => Message { entries: vec![forged(next, own_term + 1)], ..message(App) },
        7 => Message { index: out_of_range(random), ..message(AppResp) },
        8 => Message { index: last, reject: true, reject_hint: out_of_range(random), ..message(AppResp) },
        9 => Message { log_term: Term(own_term + 1), reject: true, reject_hint: last, ..message(AppResp) },
        10 => Message { context: Bytes::from(vec![0xff; random.usize(..200)]), ..message(HeartbeatResp) },
        11 => Message { context: Bytes::from(vec![7; 100]), ..message(Heartbeat) },
        12 => snapshot(Snapshot { index: out_of_range(random), ..state }),
        13 => snapshot(Snapshot { conf_state: ConfState::default(), ..state }),
        14 => snapshot(Snapshot { term: Term(own_term + 1), ..state }),
        15 => message(Snap),
        16 => {
            let context = Bytes::from_static(raft::CAMPAIGN_TRANSFER);
            Message { term: Term(own_term + 1), index: Index(u64::MAX), context, ..message(Vote) }
        }
        17 => {
            Message { from: to, ..message(pick(random, &[App, Heartbeat, Snap, Vote, AppResp, TimeoutNow])) }
        }
        18 => Message { from: MemberId::NONE, ..message(pick(random, &[App, Heartbeat, Vote, AppResp])) },
        19 => Message { term: Term(own_term + 5), ..message(pick(random, &[Prop, ReadIndex])) },
        20 => Message { term: Term(0), entries: vec![forged(0, 0); 2], ..message(ReadIndex) },
        21 => message(pick(
            random,
            &[Hup, Beat, Unreachable, SnapStatus, CheckQuorum, ForgetLeader, StorageAppendResp],
        )),
        22 => Message { term: Term(0), ..message(pick(random, &[App, Heartbeat, Vote, AppResp, VoteResp])) },
        23 if !status.leader.is_none() && status.leader != from => {
            Message { entries: vec![forged(next, own_term)], commit: Index(next), ..message(App) }
        }
        _ if status.leader == from => message(HeartbeatResp),
        _ => message(pick(random, &[TimeoutNow, ReadIndexResp])),
    }
}

fn seeds(count: u64) -> Vec<u64> {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    match number("BALSA_SEED") {
        Some(seed) => vec![seed],
        None => (0..count * if number("BALSA_LONG").is_some_and(|n| n > 0) { 20 } else { 1 }).collect(),
    }
}

/// Runs `run` with each seed and reports the seed that fails.
fn each_seed(count: u64, run: impl Fn(&mut Cluster) + std::panic::RefUnwindSafe) {
    for seed in seeds(count) {
        let outcome = std::panic::catch_unwind(|| run(&mut Cluster::new(seed)));
        assert!(outcome.is_ok(), "seed {seed} failed");
    }
}

fn random_member(cluster: &mut Cluster) -> MemberId {
    MemberId(1 + cluster.random.u64(..MEMBERS))
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn non_members_cannot_depose_the_leader() {
    each_seed(40, |cluster| {
        cluster.converge();
        let leader = cluster.leader();
        let before = cluster.proposed;
        for _ in 0..100 {
            cluster.round(&mut |cluster| {
                for _ in 0..3 {
                    let from = MemberId(100 + cluster.random.u64(..3));
                    let to = random_member(cluster);
                    let message = arbitrary_message(cluster, from, to);
                    cluster.feed(to.0, Input::Message(message));
                }
            });
        }
        assert_eq!(cluster.leader(), leader, "the leader was lost");
        // All members have received every proposal but the last.
        let applied_min = cluster.applied.values().map(Vec::len).min().unwrap_or(0) as u64;
        assert!(applied_min >= before + 99, "{applied_min} entries of {} proposals", cluster.proposed);
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn non_members_cannot_prevent_elections() {
    each_seed(30, |cluster| {
        for _ in 0..4 {
            let mut rounds = 0;
            if let Some((leader, _)) = cluster.leader() {
                cluster.crash(leader.0);
            }
            while cluster.leader().is_none() {
                cluster.round(&mut |cluster| {
                    let (from, to) = (MemberId(100 + cluster.random.u64(..3)), random_member(cluster));
                    let message = arbitrary_message(cluster, from, to);
                    cluster.feed(to.0, Input::Message(message));
                });
                rounds += 1;
                assert!(rounds < 300, "no leader after {rounds} ticks");
            }
        }
        cluster.converge();
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn non_members_cannot_prevent_elections_after_a_partition() {
    each_seed(10, |cluster| {
        let mut sender = 100;
        // Each heartbeat looks like that of a new leader.
        let mut disturb = |cluster: &mut Cluster| {
            for to in (1..=MEMBERS).map(MemberId) {
                sender += 1;
                let term = Term(cluster.nodes[&to.0].status().term.0 + 1);
                let from = MemberId(sender);
                let message = Message { kind: MessageKind::Heartbeat, from, to, term, ..Message::default() };
                cluster.feed(to.0, Input::Message(message));
            }
        };
        for _ in 0..50 {
            cluster.round(&mut |cluster| {
                disturb(cluster);
                cluster.network.clear();
            });
        }
        let has_leader_after_round = |_| {
            cluster.round(&mut disturb);
            cluster.leader().is_some()
        };
        assert!((0..300).any(has_leader_after_round), "no leader");
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn malformed_messages_cannot_depose_the_leader() {
    each_seed(40, |cluster| {
        cluster.converge();
        let leader = cluster.leader();
        for _ in 0..100 {
            cluster.round(&mut |cluster| {
                for _ in 0..3 {
                    let (from, to) = (random_member(cluster), random_member(cluster));
                    let message = malformed_message(cluster, from, to);
                    cluster.feed(to.0, Input::Message(message));
                }
            });
        }
        assert_eq!(cluster.leader(), leader, "the leader was lost");
        cluster.converge();
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn messages_cannot_exhaust_the_terms() {
    each_seed(15, |cluster| {
        for _ in 0..20 {
            cluster.round(&mut |cluster| {
                let (from, to) = (random_member(cluster), random_member(cluster));
                let kind = pick(
                    &mut cluster.random,
                    &[MessageKind::Heartbeat, MessageKind::AppResp, MessageKind::Vote],
                );
                let message = Message { kind, from, to, term: Term(u64::MAX), ..Message::default() };
                cluster.feed(to.0, Input::Message(message));
            });
        }
        cluster.converge();
        assert!(cluster.leader().is_some_and(|(_, term)| term.0 < 1 << 40));
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn member_with_outdated_configuration_follows_new_voters() {
    each_seed(20, |cluster| {
        // Member 3 still has the configuration with members 1 and 2, which were removed. Member 5 is down, so member 4
        // needs the vote of member 3. A crash has left member 4 with an entry whose term is missing in its hard state,
        // so that it requests votes for a term below that of the entry.
        let old = Entry { term: Term(2), index: Index(1), data: "request 0".into(), ..Entry::default() };
        let log = Disk { entries: vec![old], ..Disk::default() };
        let hard_state = HardState { term: Term(2), ..HardState::default() };
        cluster.disks.insert(3, Disk { hard_state, ..Disk::default() });
        cluster.crash(3);
        let new_voters = ConfState { voters: (3..=5).map(MemberId).collect(), ..ConfState::default() };
        let node_4 = node_with_conf_state(4, cluster.random.u64(..) >> 24, &log, new_voters);
        cluster.nodes.retain(|id, _| *id == 3);
        cluster.nodes.insert(4, node_4);
        cluster.disks.insert(4, log);
        let tick = |cluster: &mut Cluster| {
            for id in [3, 4] {
                cluster.feed(id, Input::Tick);
            }
            (0..6).for_each(|_| cluster.deliver());
            cluster.nodes[&3].status().leader == MemberId(4)
                && cluster.nodes[&4].status().role == Role::Leader
        };
        let waited = (1..1000).find(|_| tick(cluster)).expect("3 follows 4");
        println!("followed after {waited} ticks");
        let data = Bytes::from_static(b"request 1");
        cluster.feed(4, Input::Propose(Proposal { id: 1, data: data.clone() }));
        assert!((0..200).all(|_| tick(cluster)), "3 continues to follow 4");
        assert!(cluster.applied.values().all(|log| log.last().is_some_and(|entry| entry.data == data)));
        cluster.check();
    });
}

#[test]
fn learner_without_leader_follows_an_unknown_leader() {
    let conf_state = ConfState {
        voters: [1, 2].map(MemberId).into(),
        learners: vec![MemberId(3)],
        ..ConfState::default()
    };
    let mut learner = node_with_conf_state(3, 1, &Disk::default(), conf_state);
    let mut heartbeat = |from, term| {
        let (from, to, term) = (MemberId(from), MemberId(3), Term(term));
        let message = Message { kind: MessageKind::Heartbeat, from, to, term, ..Message::default() };
        learner.step(Input::Message(message));
        learner.step(Input::Tick);
        while !learner.take_output().is_empty() {}
        learner.status().leader
    };
    assert_eq!(heartbeat(1, 1), MemberId(1));
    assert!((0..200).any(|_| heartbeat(4, 2) == MemberId(4)), "the learner never accepts the new leader");
}

#[test]
fn commit_index_of_a_pre_vote_is_only_taken_from_a_voter_and_with_its_term() {
    // A crash has lost the hard state that was written after the entry.
    let entry = Entry { term: Term(2), index: Index(1), ..Entry::default() };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let mut member = node(3, 1, &Disk { hard_state, entries: vec![entry.clone()] });
    // After this time without a leader, vote requests of non-members are accepted.
    (0..100).for_each(|_| member.step(Input::Tick));
    let mut commit_and_term_after_request = |from| {
        let (kind, to, entries) = (MessageKind::PreVote, MemberId(3), vec![entry.clone()]);
        let request =
            Message { kind, from: MemberId(from), to, term: Term(3), entries, ..Message::default() };
        member.step(Input::Message(request));
        (member.status().committed, member.status().term)
    };
    assert_eq!(commit_and_term_after_request(100), (Index(0), Term(1)));
    assert_eq!(commit_and_term_after_request(2), (Index(1), Term(2)));
}

#[test]
fn commit_index_of_a_granted_pre_vote_is_ignored() {
    let entry = Entry { term: Term(1), index: Index(1), ..Entry::default() };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let mut member = node(3, 1, &Disk { hard_state, entries: vec![entry.clone()] });
    (0..100).for_each(|_| member.step(Input::Tick));
    let (kind, from, to) = (MessageKind::PreVoteResp, MemberId(2), MemberId(3));
    let grant = Message { kind, from, to, term: Term(2), entries: vec![entry], ..Message::default() };
    member.step(Input::Message(grant));
    assert_eq!(member.status().term, Term(2), "the pre-vote was not counted");
    assert_eq!(member.status().committed, Index(0));
}

#[test]
fn member_that_lost_acknowledged_entries_does_not_vote_until_it_has_them_again() {
    let mut member = node(3, 1, &Disk::default());
    let mut deliver = |message: Message| {
        member.step(Input::Message(Message { to: MemberId(3), ..message }));
        let mut responses = Vec::new();
        loop {
            let output = member.take_output();
            if output.is_empty() {
                return responses;
            }
            responses.extend(output.send);
            if let Some(persist) = output.persist {
                responses.extend(persist.send);
                member.step(Input::Persisted { seq: persist.seq });
            }
        }
    };
    let sent_by =
        |id, kind, term| Message { kind, from: MemberId(id), term: Term(term), ..Message::default() };
    let grants_vote = |deliver: &mut dyn FnMut(Message) -> Vec<Message>, term| {
        // Vote requests of a leadership transfer are handled although a leader is active.
        let request =
            Message { context: b"CampaignTransfer"[..].into(), ..sent_by(2, MessageKind::Vote, term) };
        let request = Message { index: Index(9), log_term: Term(term - 1), ..request };
        deliver(request).iter().any(|response| response.kind == MessageKind::VoteResp && !response.reject)
    };
    assert!(grants_vote(&mut deliver, 2), "nothing is missing yet");
    deliver(Message { commit: Index(3), ..sent_by(1, MessageKind::Heartbeat, 3) });
    assert!(!grants_vote(&mut deliver, 4), "entries are missing");
    // A later leader has committed an entry of its own term, so the entries after it were never committed.
    let entries = vec![Entry { term: Term(5), index: Index(1), ..Entry::default() }];
    deliver(Message { entries, commit: Index(1), ..sent_by(1, MessageKind::App, 5) });
    assert!(grants_vote(&mut deliver, 6), "the member has all committed entries again");
}

/// Runs without clients and checks. `absent` is cut off.
fn idle(cluster: &mut Cluster, ticks: usize, absent: u64) {
    for _ in 0..ticks {
        (1..=MEMBERS).filter(|id| *id != absent).for_each(|id| cluster.feed(id, Input::Tick));
        for _ in 0..6 {
            cluster.network.retain(|message| message.to.0 != absent && message.from.0 != absent);
            cluster.deliver();
        }
    }
}

#[test]
fn member_with_an_older_disk_ends() {
    each_seed(5, |cluster| {
        cluster.converge();
        let follower = cluster.leader().unwrap().0.0 % MEMBERS + 1;
        let old = cluster.disks[&follower].clone();
        cluster.converge();
        cluster.disks.insert(follower, old);
        cluster.crash(follower);
        idle(cluster, 32, 0);
        assert_eq!(cluster.contradictions, [(follower, node::Contradiction::LostEntries)].into());
    });
}

#[test]
fn member_ends_if_the_majority_has_lost_its_committed_entries() {
    each_seed(5, |cluster| {
        cluster.converge();
        let old = cluster.disks.clone();
        (0..3).for_each(|_| cluster.converge());
        for id in [1, 2] {
            cluster.disks.insert(id, old[&id].clone());
            cluster.crash(id);
        }
        cluster.network.clear();
        idle(cluster, 60, 3);
        let kept = cluster.disks[&3].entries.clone();
        idle(cluster, 15, 0);
        assert_eq!(cluster.contradictions, [(3, node::Contradiction::OtherHistory)].into());
        assert_eq!(cluster.disks[&3].entries, kept);
    });
}

#[test]
fn majority_with_older_disks_catches_up_in_the_next_term() {
    each_seed(5, |cluster| {
        cluster.converge();
        let old = cluster.disks.clone();
        cluster.converge();
        let leader = cluster.leader().unwrap().0.0;
        let committed = cluster.nodes[&leader].raft().committed();
        for id in (1..=MEMBERS).filter(|id| *id != leader) {
            cluster.disks.insert(id, old[&id].clone());
            cluster.crash(id);
        }
        idle(cluster, 100, 0);
        assert_eq!((cluster.contradictions.len(), cluster.leader().unwrap().0.0), (0, leader));
        for node in cluster.nodes.values() {
            assert!(
                node.raft().loss().is_none() && node.raft().committed() > committed,
                "{:?} {:?} {committed}",
                node.raft().loss(),
                node.status()
            );
        }
    });
}

#[test]
fn leader_does_not_resend_entries_to_a_follower_that_denies_acknowledged_ones() {
    let mut cluster = Cluster::new(1);
    cluster.converge();
    let (leader, term) = cluster.leader().unwrap();
    let (from, index) = (MemberId(leader.0 % MEMBERS + 1), cluster.nodes[&leader.0].raft().last_index());
    cluster.feed(leader.0, Input::Propose(Proposal { id: 0, data: "request".into() }));
    idle(&mut cluster, 1, from.0);
    cluster.feed(leader.0, Input::Unreachable { peer: from });
    let response = |kind| Message { kind, from, to: leader, term, ..Message::default() };
    for _ in 0..3 {
        cluster.feed(
            leader.0,
            Input::Message(Message { index, reject: true, ..response(MessageKind::AppResp) }),
        );
        cluster.feed(leader.0, Input::Message(response(MessageKind::HeartbeatResp)));
    }
    assert_eq!(Vec::from_iter(cluster.network.iter().map(|append| append.entries.len())), [0; 3]);
}
