//! Three nodes with a network and disks that a test controls.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use node::{Config, Input, Node, Output, ProposalError, RestoredState, Role};
use raft::{ConfState, Index, MemberId, Message, MessageKind};

pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    pub network: VecDeque<Message>,
    pub isolated: Option<u64>,
    /// Two members that do not reach each other.
    pub cut: [u64; 2],
    /// A member whose messages are lost if they carry requests.
    pub loses_large: u64,
    /// Whether the members are like Go etcd, which does not announce that it takes bound proposals.
    pub is_unbound: bool,
    /// Members that complete no write, and members that apply nothing.
    pub hung_logs: Vec<u64>,
    pub hung_stores: Vec<u64>,
    /// All outputs by member.
    pub out: BTreeMap<u64, Vec<Output>>,
}

impl Cluster {
    pub fn new() -> Cluster {
        Cluster::with_catch_up_entries(5000)
    }

    /// Creates members that keep `catch_up_entries` entries for slow followers.
    pub fn with_catch_up_entries(catch_up_entries: u64) -> Cluster {
        Cluster::with_config(|config| Config { catch_up_entries, ..config })
    }

    pub fn with_config(change: impl Fn(Config) -> Config) -> Cluster {
        let conf_state = ConfState { voters: (1..=3).map(MemberId).collect(), ..ConfState::default() };
        let restored = RestoredState { conf_state, ..RestoredState::default() };
        let node = |id| {
            let config = change(Config::new(MemberId(id), id));
            Node::new(config, restored.clone()).expect("an empty log is consistent")
        };
        Cluster {
            nodes: (1..=3).map(|id| (id, node(id))).collect(),
            network: VecDeque::new(),
            isolated: None,
            cut: [0; 2],
            loses_large: 0,
            is_unbound: false,
            hung_logs: Vec::new(),
            hung_stores: Vec::new(),
            out: BTreeMap::new(),
        }
    }

    pub fn feed(&mut self, id: u64, inputs: impl IntoIterator<Item = Input>) {
        let node = self.nodes.get_mut(&id).expect("a member of the cluster");
        inputs.into_iter().for_each(|input| node.step(input));
        self.drain(id);
    }

    pub fn drain(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member of the cluster");
        loop {
            let mut output = node.take_output();
            node.assert_invariants();
            if output.is_empty() {
                return;
            }
            if id == self.loses_large {
                output.send.retain(|message| message.entries.iter().all(|entry| entry.data.len() <= 8));
            }
            if let Some(peer) = output.check_link {
                node.step(Input::LinkChecked { peer, loses_large: id == self.loses_large });
            }
            self.network.extend(std::mem::take(&mut output.send));
            if let Some(persist) = output.persist.take().filter(|_| !self.hung_logs.contains(&id)) {
                self.network.extend(persist.send);
                node.step(Input::Persisted { seq: persist.seq });
            }
            if let Some(last) = output.apply.last().filter(|_| !self.hung_stores.contains(&id)) {
                node.step(Input::Applied { index: last.index });
            }
            self.out.entry(id).or_default().push(output);
        }
    }

    /// Delivers messages until there are none left. Returns the number of messages by kind.
    pub fn settle(&mut self) -> BTreeMap<MessageKind, usize> {
        let mut counts = BTreeMap::new();
        while let Some(mut message) = self.network.pop_front() {
            if self.is_unbound && matches!(message.kind, MessageKind::Vote | MessageKind::Heartbeat) {
                message.reject_hint = Index(0);
            }
            let (from, to) = (message.from.0, message.to.0);
            *counts.entry(message.kind).or_default() += 1;
            if self.isolated != Some(from)
                && self.isolated != Some(to)
                && self.cut != [from.min(to), from.max(to)]
            {
                self.feed(to, [Input::Message(message)]);
            }
        }
        counts
    }

    pub fn tick(&mut self, id: u64, count: usize) {
        for _ in 0..count {
            self.feed(id, [Input::Tick]);
            self.settle();
        }
    }

    pub fn tick_all(&mut self, count: usize) {
        (0..count).for_each(|_| (1..=3).for_each(|id| self.tick(id, 1)));
    }

    pub fn elect(&mut self, id: u64) {
        while self.nodes[&id].status().role != Role::Leader {
            self.tick(id, 1);
        }
    }

    pub fn reads(&mut self, id: u64) -> Vec<(u64, Index)> {
        let reads = self.out.entry(id).or_default().iter_mut().flat_map(|output| output.reads.drain(..));
        reads.map(|read| (read.id, read.index)).collect()
    }

    pub fn failed(&mut self, id: u64) -> Vec<(u64, ProposalError)> {
        self.out.entry(id).or_default().iter_mut().flat_map(|output| output.failed.drain(..)).collect()
    }

    pub fn applied(&self, id: u64) -> Vec<Bytes> {
        let outputs = self.out.get(&id).into_iter().flatten();
        outputs
            .flat_map(|output| &output.apply)
            .map(|entry| entry.data.clone())
            .filter(|data| !data.is_empty())
            .collect()
    }
}
