//! A node with its waiting writes and its disk.

use std::collections::BTreeMap;

use node::{Config, Input, Node, Output, Proposal, Waiting};
use raft::{ConfState, Index, MemberId, Message, MessageKind, RestoredState, Term};

pub(super) struct Member {
    pub node: Node,
    /// Whether it stands for Go etcd: it has no policy, and neither sends nor reads hints.
    pub is_foreign: bool,
    pub is_down: bool,
    waiting: BTreeMap<u64, Input>,
    /// Start and end of the last sync, which may lie ahead.
    sync_ms: (u64, u64),
}

impl Member {
    pub fn new(
        id: u64,
        count: u64,
        is_foreign: bool,
        seed: u64,
        change: impl Fn(&mut Config),
    ) -> Result<Member, String> {
        // No member needs a snapshot.
        let mut config = Config { catch_up_entries: 1 << 20, ..Config::new(MemberId(id), seed) };
        if is_foreign {
            (config.avoids_sick_members, config.ahead_bytes_max) = (false, 0);
        }
        change(&mut config);
        let conf_state = ConfState { voters: (1..=count).map(MemberId).collect(), ..ConfState::default() };
        let node = Node::new(config, RestoredState { conf_state, ..RestoredState::default() })
            .map_err(|error| error.to_string())?;
        Ok(Member { node, is_foreign, is_down: false, waiting: BTreeMap::new(), sync_ms: (0, 0) })
    }

    pub fn propose(&mut self, id: u64) {
        let proposal = Proposal { id, data: id.to_be_bytes().repeat(node::LARGE_BYTES / 8).into() };
        self.waiting.insert(id, Input::Propose(proposal.clone()));
        self.node.step(Input::Propose(proposal));
    }

    pub fn step(&mut self, input: Input) -> Output {
        self.node.step(input);
        let output = self.node.take_output();
        for id in output.apply.iter().filter_map(|entry| entry.data.first_chunk()) {
            self.waiting.remove(&u64::from_be_bytes(*id));
        }
        for (id, error) in &output.failed {
            let Some(proposal) = self.waiting.remove(id) else { continue };
            let waiting = Waiting { proposal: &proposal, is_movable: false, is_old: false };
            if let Ok(again) = waiting.repeat(*error, self.node.sickness()) {
                self.waiting.insert(*id, proposal);
                self.node.step(again);
            }
        }
        output
    }

    /// Returns the time at which a write is complete. Writes that arrive during a sync share the next one.
    pub fn write(&mut self, now_ms: u64, must_sync: bool, end_ms: impl Fn(u64) -> u64) -> u64 {
        if must_sync && self.sync_ms.0 <= now_ms {
            let start_ms = now_ms.max(self.sync_ms.1);
            self.sync_ms = (start_ms, end_ms(start_ms));
        }
        now_ms.max(self.sync_ms.1)
    }
}

/// Returns what Go etcd would send or read of a message.
pub(super) fn without_hints(message: Message) -> Option<Message> {
    use MessageKind::{Heartbeat, HeartbeatResp, PreVote, PreVoteResp, TimeoutNow, Vote, VoteResp};
    let reject_hint = Index(0);
    Some(match message.kind {
        HeartbeatResp if message.term.0 == 0 => return None,
        Heartbeat | HeartbeatResp => Message { reject_hint, index: Index(0), log_term: Term(0), ..message },
        Vote | VoteResp | PreVote | PreVoteResp => Message { reject_hint, entries: Vec::new(), ..message },
        MessageKind::ReadIndex => Message { log_term: Term(0), ..message },
        TimeoutNow => Message { context: Default::default(), ..message },
        _ => message,
    })
}
