//! Measures how long forwarded writes have been waiting. The leader appends them in order, so two samples are enough.

use bytes::Bytes;
use raft::{Entry, Message, MessageKind, Raft, Term};

#[derive(Clone, Debug)]
struct Sample {
    data: Bytes,
    ticks: u64,
}

#[derive(Clone, Default, Debug)]
pub(crate) struct Forwarded {
    term: Term,
    oldest: Option<Sample>,
    newest: Option<Sample>,
}

impl Forwarded {
    /// Takes note of the messages and the committed entries of an output.
    pub(crate) fn observe(&mut self, raft: &Raft, send: &[Message], apply: &[Entry]) {
        if self.term != raft.soft_state().term {
            *self = Forwarded { term: raft.soft_state().term, ..Forwarded::default() };
        }

        let is_committed = |sample: &mut Sample| apply.iter().any(|entry| entry.data == sample.data);
        // The commit of the newest write implies that of the oldest one.
        let committed = self.newest.take_if(is_committed).or_else(|| self.oldest.take_if(is_committed));
        if committed.is_some() {
            self.oldest = self.newest.take();
        }

        let proposal = send.iter().rfind(|message| message.kind == MessageKind::Prop);
        if let Some(entry) = proposal.and_then(|message| message.entries.last()) {
            let slot = if self.oldest.is_none() { &mut self.oldest } else { &mut self.newest };
            *slot = Some(Sample { data: entry.data.clone(), ticks: 0 });
        }
    }

    /// Returns the ticks for which the oldest write has waited. Its client gives up after `ticks_max`.
    pub(super) fn tick(&mut self, ticks_max: u64) -> u64 {
        for sample in self.oldest.iter_mut().chain(&mut self.newest) {
            sample.ticks += 1;
        }
        if self.is_stuck(ticks_max) {
            self.oldest = self.newest.take();
        }
        self.oldest.as_ref().map_or(0, |sample| sample.ticks)
    }

    fn is_stuck(&self, ticks: u64) -> bool {
        self.oldest.as_ref().is_some_and(|sample| sample.ticks >= ticks)
    }
}
