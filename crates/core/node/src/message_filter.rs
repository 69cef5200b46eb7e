//! Rejects messages that no correct member sends, and messages of non-members that could disrupt the cluster. Raft
//! trusts its input, but anyone who can reach the peer port and knows the cluster id can send arbitrary messages
//! (docs/decisions/0018).

use raft::{Index, MemberId, Message, MessageKind, Raft, Role, Term};

/// Number of election timeouts without a leader after which a member accepts a leader or candidate that is not in its
/// configuration.
const NON_MEMBER_TIMEOUTS: u64 = 3;
/// Maximum length of a read or heartbeat context; members send 8 bytes.
const CONTEXT_BYTES_MAX: usize = 64;

/// A rejected message, or one that indicates data loss.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SuspiciousMessage {
    /// Sender according to the message.
    pub from: MemberId,
    /// Kind of the message.
    pub kind: MessageKind,
    /// Term of the message.
    pub term: Term,
    /// Description of the problem.
    pub reason: &'static str,
}

#[derive(Clone, Hash, Debug)]
pub(crate) struct MessageFilter {
    election_ticks: u64,
    /// Until this tick, only voters of the configuration are accepted as leaders and candidates.
    voters_only_until: u64,
    /// Whether one of these voters has led since the start.
    has_had_leader: bool,
    /// Until this tick, no further message is reported.
    next_report: u64,
    report: Option<SuspiciousMessage>,
}

impl MessageFilter {
    pub(crate) fn new(election_ticks: u32) -> MessageFilter {
        let election_ticks = u64::from(election_ticks);
        let voters_only_until = NON_MEMBER_TIMEOUTS * election_ticks;
        MessageFilter {
            election_ticks,
            voters_only_until,
            has_had_leader: false,
            next_report: 0,
            report: None,
        }
    }

    /// Extends the period in which only voters are accepted as leaders and candidates, as long as there is a legitimate
    /// leader.
    pub(crate) fn tick(&mut self, raft: &Raft, now: u64) {
        let soft = raft.soft_state();
        if soft.role == Role::Leader || (raft.has_active_leader() && raft.may_be_voter(soft.leader)) {
            self.has_had_leader = true;
            self.voters_only_until = now + NON_MEMBER_TIMEOUTS * self.election_ticks;
        }
    }

    /// Returns whether the message is passed to Raft.
    pub(crate) fn accept(&mut self, raft: &Raft, message: &Message, now: u64) -> bool {
        let problem = check_malformed(raft, message).or_else(|| self.check_leadership(raft, message, now));
        // Raft ignores the commit index of a leader of an older term.
        let has_lost_entries = message.kind == MessageKind::Heartbeat
            && message.term >= raft.soft_state().term
            && message.commit > raft.last_index();

        if let Some(reason) = problem.or(has_lost_entries.then_some(LOST_LOG))
            && now >= self.next_report
        {
            self.next_report = now + self.election_ticks;
            let Message { from, kind, term, .. } = *message;
            self.report = Some(SuspiciousMessage { from, kind, term, reason });
        }
        problem.is_none()
    }

    /// Returns the message to report, if any, and clears it.
    pub(crate) fn take_report(&mut self) -> Option<SuspiciousMessage> {
        self.report.take()
    }

    /// Checks a message of a leader or candidate. A sender that is not a voter of this member's configuration can be
    /// legitimate: this member may have missed the conf changes that replaced all voters it knows. In that case,
    /// however, this member has no active leader.
    fn check_leadership(&mut self, raft: &Raft, message: &Message, now: u64) -> Option<&'static str> {
        use MessageKind::{App, Heartbeat, PreVote, Snap, Vote};
        let from = message.from;
        let soft = raft.soft_state();
        let from_leader = matches!(message.kind, App | Heartbeat | Snap);
        if !from_leader && !matches!(message.kind, Vote | PreVote) {
            return None;
        }

        let has_our_vote = from_leader && message.term == soft.term && raft.hard_state().vote == from;
        // Raft responds to messages of older terms with the current term, which the sender needs.
        if from == soft.leader || has_our_vote || !raft.has_voters() || message.term < soft.term {
            return None;
        }

        if raft.may_be_voter(from) {
            let conflicts = from_leader
                && message.term == soft.term
                && !soft.leader.is_none()
                && (soft.role == Role::Leader || raft.may_be_voter(soft.leader));
            return conflicts.then_some("another member is the leader of this term");
        }

        // A member that has lost its disk may have forgotten its leader too. It must hear of the loss before it elects
        // another among the members that it remembers.
        let proves_loss = message.kind == Heartbeat && message.commit > raft.last_index();
        if proves_loss && !self.has_had_leader && soft.leader.is_none() {
            return None;
        }

        if soft.role == Role::Leader || now < self.voters_only_until {
            return Some("the sender is not a voter of this cluster");
        }
        if message.kind != PreVote {
            // Gives the known voters time to elect a leader before the next message of a non-member is accepted.
            self.voters_only_until = now + NON_MEMBER_TIMEOUTS * self.election_ticks;
        }
        None
    }
}

const LOST_LOG: &str = "the leader expects entries that are missing here: the log was corrupted, truncated or lost; \
                        this member cannot catch up under this leader";

/// Returns the problem if the message is malformed or comes from a member that may not send it. A message of a correct
/// member only fails this check if the network has delayed it.
fn check_malformed(raft: &Raft, message: &Message) -> Option<&'static str> {
    use MessageKind::*;
    let Message { kind, from, term, log_term, .. } = *message;
    let soft = raft.soft_state();
    // A new member does not know the others yet.
    let is_known = raft.is_member(from) || !raft.has_voters();
    let context_len = message.entries.first().map_or(0, |entry| entry.data.len());

    let problem = match kind {
        _ if kind.is_local() => "local message received from the network",
        _ if from.is_none() => "message without a sender",
        _ if kind.is_response() && !raft.is_member(from) => "response from an unknown member",
        Prop | ReadIndex | TransferLeader if !is_known => "request from an unknown member",
        Prop if term > soft.term => "proposal for a later term",
        ReadIndex if term.0 > 0 => "request with a term",
        ReadIndex if message.entries.len() != 1 || context_len > CONTEXT_BYTES_MAX => {
            "malformed read request"
        }
        // The sender can be this member: a forwarded request returns to it if it has become the leader, and the sender
        // of a transfer request is the transfer target.
        Prop | ReadIndex | TransferLeader => return None,
        _ if from == raft.id() => "message from this member itself",
        _ if [message.index, message.commit, message.reject_hint].iter().any(|index| *index > Index::MAX) => {
            "index out of range"
        }
        App | AppResp if log_term > term => "entry of a later term",
        // Vote requests may have a later log term: a crash can lose the hard state that was written after the entries.
        Heartbeat | HeartbeatResp if message.context.len() > CONTEXT_BYTES_MAX => "context too long",
        TimeoutNow if from != soft.leader => "leadership transfer by a member that is not the leader",
        _ => return None,
    };
    Some(problem)
}
