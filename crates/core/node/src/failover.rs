//! The early election, which does not wait for the election timeout when the leader's process or host is gone
//! (docs/consensus.md). It only decides when an ordinary pre-vote starts, so false evidence cannot make it unsafe.
//! The `Detector` of the crate `link` decides that the leader is gone.

use raft::{MemberId, Message, MessageKind, Raft, Term};

/// Number of turns that a member leaves to a candidate whose pre-vote it has granted. That candidate must sync its log
/// before it asks for votes, and a second candidate could split them.
const YIELDED_TURNS: u32 = 5;

/// The time from the evidence that the leader is down until the store has applied an entry of its successor.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Failover {
    /// The leader that is down, and its term.
    pub(crate) leader: MemberId,
    term: Term,
    /// Number of turns for which this member does not campaign.
    yielded_turns: u32,
}

/// State of a [`Failover`].
pub(crate) enum Progress {
    /// No entry of a successor is applied yet.
    Pending,
    /// The leader is alive.
    Refuted,
    /// All entries that the successor has taken over from the leader are applied.
    Complete,
}

impl Failover {
    /// Starts a failover if `peer` is the leader of this member.
    pub(crate) fn start(raft: &mut Raft, peer: MemberId) -> Option<Failover> {
        let soft = raft.soft_state();
        // After false evidence, the message filter would not accept a leader again that is not known as a voter.
        if soft.leader != peer || peer == raft.id() || !raft.may_be_voter(peer) {
            return None;
        }
        raft.forget_leader();
        Some(Failover { leader: peer, term: soft.term, yielded_turns: 0 })
    }

    /// Returns the failover for evidence that arrives when others have already begun or ended the election.
    pub(crate) fn join(raft: &Raft, peer: MemberId) -> Option<Failover> {
        let soft = raft.soft_state();
        let term = Term(soft.term.0.checked_sub(1)?);
        (soft.leader != peer).then_some(Failover { leader: peer, term, yielded_turns: 0 })
    }

    /// Starts a pre-vote if this member is next. The voters take turns by id, again and again: a voter ignores pre-votes
    /// until it has evidence itself, and rejects those of a shorter log.
    pub(crate) fn take_turn(&mut self, raft: &mut Raft, peer: MemberId, turn: u32) {
        if peer != self.leader || !self.is_undecided(raft) {
            return;
        }
        if self.yielded_turns > 0 {
            self.yielded_turns -= 1;
            return;
        }

        let mut voters = raft.conf_state().voters;
        voters.retain(|id| *id != peer);
        voters.sort_unstable();
        if voters.get(turn as usize % voters.len().max(1)) == Some(&raft.id()) {
            raft.campaign();
        }
    }

    /// Gives way to a candidate whose pre-vote this member is about to grant. Of two pre-votes that cross, that of the
    /// higher id is withdrawn. Its member takes no more turns: on a long link, the late answers to that pre-vote would make
    /// it a second candidate.
    pub(crate) fn observe(&mut self, raft: &mut Raft, message: &Message) {
        let end = (raft.term_at(raft.last_index()).unwrap_or_default(), raft.last_index());
        let candidate_end = (message.log_term, message.index);
        let is_granted =
            message.kind == MessageKind::PreVote && message.term > self.term && candidate_end >= end;
        if is_granted && self.is_undecided(raft) {
            self.yielded_turns = self.yielded_turns.max(YIELDED_TURNS);
            if candidate_end > end || message.from < raft.id() {
                self.yielded_turns = u32::MAX;
                raft.forget_leader();
            }
        }
    }

    /// Returns whether no real election has begun. A real one is never restarted, because it may be waiting for syncs.
    fn is_undecided(&self, raft: &Raft) -> bool {
        let soft = raft.soft_state();
        soft.term == self.term && soft.leader.is_none()
    }

    pub(crate) fn progress(&self, raft: &Raft) -> Progress {
        let soft = raft.soft_state();
        if (soft.leader, soft.term) == (self.leader, self.term) {
            Progress::Refuted
        } else if raft.term_at(raft.applied_index()) > Some(self.term) {
            Progress::Complete
        } else {
            Progress::Pending
        }
    }
}
