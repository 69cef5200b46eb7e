//! Notices a leader whose messages cannot be true of this member's log. Go etcd panics at the first such message, or
//! misses it. Here it takes an election timeout of them, so that a single forged one ends nothing (docs/decisions/0018).

use raft::{Message, MessageKind, Raft, Term};

/// Number of election timeouts for which a leader must insist on lost entries.
const LOST_ENTRIES_TIMEOUTS: u32 = 3;

/// What the leader has proved about the log of this member.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Contradiction {
    /// The log lacks entries that this member has acknowledged. It may have lost votes too.
    LostEntries,
    /// The leader has other entries than those that this member has committed.
    OtherHistory,
}

#[derive(Clone, Copy, Hash, Debug)]
struct Doubt {
    contradiction: Contradiction,
    term: Term,
    /// Number of ticks in which the leader has repeated the contradiction.
    ticks: u32,
    /// The last of these ticks.
    last_tick: u64,
}

/// The evidence of the current leader.
#[derive(Clone, Hash, Default, Debug)]
pub(crate) struct Evidence(Option<Doubt>);

impl Evidence {
    /// Returns whether Raft may process the message. In doubt, nothing of this leader is stored, acknowledged or served.
    pub(crate) fn admit(&mut self, raft: &Raft, message: &Message, now: u64) -> bool {
        use MessageKind::{App, Heartbeat, ReadIndexResp, Snap};
        let Message { kind, term, commit, .. } = *message;
        if !matches!(kind, App | Heartbeat | ReadIndexResp | Snap) || term < raft.soft_state().term {
            return true;
        }
        self.0.take_if(|doubt| doubt.term != term);

        let contradiction = match kind {
            Heartbeat if commit > raft.last_index() => Contradiction::LostEntries,
            App if raft.contradicts_committed(message) => Contradiction::OtherHistory,
            Heartbeat => {
                self.0.take_if(|doubt| {
                    doubt.contradiction == Contradiction::LostEntries || commit >= raft.committed()
                });
                return true;
            }
            App if message.index >= raft.committed()
                && raft.term_at(message.index) == Some(message.log_term) =>
            {
                self.0.take_if(|doubt| doubt.contradiction == Contradiction::OtherHistory);
                return self.0.is_none();
            }
            // Raft rejects this append, and the next one goes further back.
            App if message.index > raft.committed() => {
                return self.0.is_none_or(|doubt| doubt.contradiction == Contradiction::OtherHistory);
            }
            _ => return self.0.is_none(),
        };

        let doubt = self.0.get_or_insert(Doubt { contradiction, term, ticks: 0, last_tick: now });
        if doubt.last_tick < now {
            doubt.ticks += 1;
        }
        doubt.last_tick = now;
        kind == Heartbeat
    }

    /// Returns the contradiction once it is proved. An unapplied entry may still remove the leader.
    pub(crate) fn take_proof(&mut self, raft: &Raft, election_ticks: u32) -> Option<Contradiction> {
        let needed_ticks = match self.0?.contradiction {
            // A new term of the old cluster would overwrite the restored data.
            Contradiction::LostEntries if raft.is_just_restored() => 0,
            // A leader that needs this member steps down sooner, and its next term brings the entries back.
            Contradiction::LostEntries => LOST_ENTRIES_TIMEOUTS * election_ticks,
            Contradiction::OtherHistory => election_ticks,
        };

        let is_proved =
            |doubt: &mut Doubt| doubt.ticks >= needed_ticks && raft.applied_index() >= raft.committed();
        let doubt = self.0.take_if(is_proved)?;
        self.0 = Some(Doubt { ticks: 0, ..doubt });
        let leader = raft.soft_state().leader;
        (!leader.is_none() && leader != raft.id()).then_some(doubt.contradiction)
    }
}
