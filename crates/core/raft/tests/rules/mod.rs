//! Feeds single messages to member 1, to check limits and rare branches that whole clusters seldom reach.

mod elections;
mod follower;
mod leader;
mod reads;

use std::ops::RangeInclusive;

use bytes::Bytes;
use raft::MessageKind::{App, AppResp, VoteResp};
use raft::{
    ConfState, Config, Entry, HardState, Index, MemberId, Message, MessageKind, Raft, Ready, RestoredState,
    Term,
};

/// The term of [`follower`] and [`leader`].
const TERM: Term = Term(2);

fn voters(count: u64) -> ConfState {
    ConfState { voters: (1..=count).map(MemberId).collect(), ..ConfState::default() }
}

fn config() -> Config {
    Config { pre_vote: false, ..Config::new(MemberId(1), 1) }
}

fn entries(indexes: RangeInclusive<u64>, term: Term) -> Vec<Entry> {
    let data = Bytes::from_static(b"0123456789");
    indexes.map(|index| Entry { index: Index(index), term, data: data.clone(), ..Entry::default() }).collect()
}

fn entry_size() -> usize {
    entries(1..=1, TERM)[0].size()
}

fn message(kind: MessageKind, from: u64) -> Message {
    Message { kind, from: MemberId(from), to: MemberId(1), term: TERM, ..Message::default() }
}

fn ack(from: u64, index: u64) -> Message {
    Message { index: Index(index), ..message(AppResp, from) }
}

/// Returns an append of member 2 with the entries in `(after, last]`.
fn append(after: u64, last: u64, commit: u64) -> Message {
    let (log_term, entries) = (if after == 0 { Term(0) } else { TERM }, entries(after + 1..=last, TERM));
    Message { index: Index(after), log_term, entries, commit: Index(commit), ..message(App, 2) }
}

/// Persists and applies everything. Returns the messages and the confirmed reads.
fn settle(raft: &mut Raft) -> Ready {
    let mut all = Ready::default();
    loop {
        let ready = raft.ready();
        raft.assert_invariants();
        if ready == Ready::default() {
            return all;
        }
        all.messages.extend(ready.messages);
        all.reads.extend(ready.reads);
        if let Some(persist) = ready.persist {
            all.messages.extend(persist.send);
            raft.on_persisted(persist.seq);
        }
        ready.apply.iter().for_each(|entry| raft.on_applied(entry.index));
    }
}

fn answers(raft: &mut Raft, message: Message) -> Vec<Message> {
    raft.step(message);
    settle(raft).messages
}

fn kinds(messages: &[Message]) -> Vec<MessageKind> {
    messages.iter().map(|message| message.kind).collect()
}

fn started(count: u64, config: Config) -> Raft {
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let restored = RestoredState { hard_state, conf_state: voters(count), ..RestoredState::default() };
    Raft::new(config, restored).expect("an empty log is consistent")
}

/// Returns a follower of member 2 that has applied entry 1.
fn follower(config: Config) -> Raft {
    let mut raft = started(3, config);
    answers(&mut raft, append(0, 1, 1));
    raft
}

/// Returns a leader whose first entry nobody has acknowledged.
fn elected(count: u64, config: Config) -> Raft {
    let mut raft = started(count, config);
    raft.campaign();
    (2..=count).for_each(|id| drop(answers(&mut raft, message(VoteResp, id))));
    raft
}

/// Returns a leader whose first entry all have acknowledged.
fn leader(count: u64, config: Config) -> Raft {
    let mut raft = elected(count, config);
    (2..=count).for_each(|id| drop(answers(&mut raft, ack(id, 1))));
    raft
}

fn tick(raft: &mut Raft, count: u32) -> Vec<Message> {
    (0..count).for_each(|_| raft.tick());
    settle(raft).messages
}

fn removal(id: u64) -> Entry {
    let (kind, node_id) = (raft::ConfChangeKind::RemoveNode, MemberId(id));
    let data = raft::ConfChange { id: 0, kind, node_id, context: Bytes::new() }.encode();
    Entry { kind: raft::EntryKind::ConfChange, data, ..Entry::default() }
}
