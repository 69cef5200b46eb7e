//! What members tell each other about their health. A note is a heartbeat response without a term, which changes nothing
//! on a follower that does not know notes.

use raft::{Index, MemberId, Message, MessageKind, Raft};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Note {
    /// Do you serve?
    Ask = 1,
    /// My probes do not show it.
    Unsure,
    /// I do.
    Serving,
    /// I do, and could take over from your leader.
    CanLead,
    /// Please do.
    TakeOver,
    /// I move the leadership as a precaution.
    Precaution,
}

impl Note {
    pub(crate) fn to(self, raft: &Raft, to: MemberId) -> Message {
        let (kind, log_term, reject_hint) =
            (MessageKind::HeartbeatResp, raft.soft_state().term, Index(self as u64));
        Message { kind, from: raft.id(), to, log_term, reject_hint, ..Message::default() }
    }

    pub(crate) fn of(message: &Message) -> Option<Note> {
        if message.kind != MessageKind::HeartbeatResp || message.term.0 > 0 {
            return None;
        }
        let notes = [Note::Ask, Note::Unsure, Note::Serving, Note::CanLead, Note::TakeOver, Note::Precaution];
        notes.into_iter().find(|note| *note as u64 == message.reject_hint.0)
    }
}
