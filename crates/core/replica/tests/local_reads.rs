//! The only member of a cluster serves linearizable reads without a quorum, but not before it has applied what other
//! members may have acknowledged.

use bytes::Bytes;
use node::{Config, Input, Node, Proposal, RestoredState};
use raft::{ConfChange, ConfChangeKind, Entry, EntryKind, HardState, Index, MemberId, Term};
use replica::{ApplyJob, Consensus, LogJob, Work};

const ID: MemberId = MemberId(1);
const OTHER: MemberId = MemberId(2);

fn conf_change(kind: ConfChangeKind, node_id: MemberId) -> ConfChange {
    ConfChange { id: 0, kind, node_id, context: Bytes::new() }
}

struct Member {
    consensus: Consensus,
    local_reads: Option<Index>,
}

impl Member {
    /// Starts the first member of a new cluster and returns it once it is the leader.
    fn start() -> Member {
        let data = conf_change(ConfChangeKind::AddNode, ID).encode();
        let restored = RestoredState {
            hard_state: HardState { term: Term(1), vote: MemberId::NONE, commit: Index(1) },
            entries: vec![Entry { term: Term(1), index: Index(1), kind: EntryKind::ConfChange, data }],
            ..RestoredState::default()
        };
        let node = Node::new(Config::new(ID, 1), restored).expect("restored state is consistent");
        let mut member = Member { consensus: Consensus::new(node, Default::default()), local_reads: None };
        let committed = member.step(Input::Tick);
        member.conf_change_applied(&committed);
        member
    }

    /// Processes an input, writes the log, and returns the entries to apply.
    fn step(&mut self, input: Input) -> Vec<Entry> {
        let mut committed = Vec::new();
        let mut input = Some(input);
        while let Some(next) = input.take() {
            self.consensus.step(next);
            self.consensus.take_output();
            let mut has_sent = false;
            while let Some(work) = self.consensus.next_work() {
                match work {
                    Work::LocalReads(index) => {
                        assert!(!has_sent, "another member could already acknowledge writes");
                        self.local_reads = index;
                    }
                    Work::Send(_) => has_sent = true,
                    Work::Persist { job: LogJob::Persist(persist), .. } => {
                        input = Some(Input::Persisted { seq: persist.seq });
                    }
                    Work::Apply { job: ApplyJob::Entries(batch), .. } => {
                        committed.extend_from_slice(batch.entries())
                    }
                    _ => {}
                }
            }
        }
        committed
    }

    fn conf_change_applied(&mut self, committed: &[Entry]) {
        let index = committed[0].index;
        self.step(Input::ConfChangeApplied { index, change: ConfChange::decode(&committed[0].data) });
        self.step(Input::Applied { index });
    }

    fn propose_conf_change(&mut self, kind: ConfChangeKind) -> Vec<Entry> {
        self.step(Input::ProposeConfChange { id: 1, change: conf_change(kind, OTHER) })
    }
}

#[test]
fn only_member_reads_locally_after_applying_what_others_acknowledged() {
    let mut member = Member::start();
    assert_eq!(member.local_reads, Some(Index(2)), "the first entry of the leader");
    member.step(Input::Applied { index: Index(2) });
    let added = member.propose_conf_change(ConfChangeKind::AddLearnerNode);
    assert_eq!(member.local_reads, Some(Index(2)), "the other member does not get entries yet");
    member.conf_change_applied(&added);
    assert_eq!(member.local_reads, None);
    let removed = member.propose_conf_change(ConfChangeKind::RemoveNode);
    // The other member may have forwarded this request, and apply it first.
    let put = member.step(Input::Propose(Proposal { id: 2, data: "put".into() }));
    member.conf_change_applied(&removed);
    assert_eq!(member.local_reads, Some(put[0].index));
}
