//! What members tell each other about their health. A note is a heartbeat response without a term, which changes nothing
//! on a follower that does not know notes.

use raft::{Index, MemberId, Message, MessageKind, Raft};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Note {
    /// Asks whether the receiver serves.
    Ask = 1,
    /// The probes of the sender do not show that it serves.
    Unsure,
    /// The sender serves.
    Serving,
    /// The sender moves the leadership as a precaution.
    Precaution = 6,
}

impl Note {
    pub(crate) fn to(self, raft: &Raft, to: MemberId) -> Message {
        Message {
            kind: MessageKind::HeartbeatResp,
            from: raft.id(),
            to,
            log_term: raft.soft_state().term,
            reject_hint: Index(self as u64),
            ..Message::default()
        }
    }

    pub(crate) fn of(message: &Message) -> Option<Note> {
        if message.kind != MessageKind::HeartbeatResp || message.term.0 > 0 {
            return None;
        }
        match message.reject_hint.0 {
            1 => Some(Note::Ask),
            2 => Some(Note::Unsure),
            3 => Some(Note::Serving),
            6 => Some(Note::Precaution),
            _ => None,
        }
    }
}
