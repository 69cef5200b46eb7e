//! Reference model of one member's log. Tracks what the node asked to persist and what was reported as persisted, and
//! checks sent messages and restarts against it.

use std::collections::VecDeque;

use node::Persist;
use raft::{Entry, HardState, Index, Message, MessageKind, RestoredState, Term};

/// Content of a log.
#[derive(Clone, Default, Debug)]
struct Log {
    hard_state: HardState,
    start: (Index, Term),
    entries: VecDeque<Entry>,
}

impl Log {
    fn last(&self) -> Index {
        Index(self.start.0.0 + self.entries.len() as u64)
    }

    fn term(&self, index: Index) -> Option<Term> {
        if index == self.start.0 {
            return Some(self.start.1);
        }
        let at = index.0.checked_sub(self.start.0.0 + 1)?;
        self.entries.get(at as usize).map(|entry| entry.term)
    }

    fn put(&mut self, entry: &Entry) {
        let keep = entry.index.0.saturating_sub(self.start.0.0 + 1);
        self.entries.truncate(keep as usize);
        self.entries.push_back(entry.clone());
    }

    fn replace(&mut self, snapshot: &raft::Snapshot) {
        self.start = (snapshot.index, snapshot.term);
        self.entries.clear();
    }

    fn compact(&mut self, index: Index) {
        while self.entries.front().is_some_and(|entry| entry.index <= index) {
            if let Some(entry) = self.entries.pop_front() {
                self.start = (entry.index, entry.term);
            }
        }
    }

    /// Like [`Log::matches`], if the snapshot is the copy of a repair. Its term may be new, and the entries after it may
    /// be missing only if this log contradicts it.
    fn matches_after_repair(&self, found: &RestoredState) -> bool {
        let mut log = self.clone();
        let index = found.snapshot_index;
        let term = found.snapshot_term;
        if term > log.hard_state.term {
            log.hard_state = HardState { term, ..HardState::default() };
        }
        if log.term(index) != Some(term) && found.entries.is_empty() {
            (log.start, log.entries) = ((index, term), VecDeque::new());
        }
        log.matches(found)
    }

    /// Returns whether a restart has found this log. Compares only entries that both have not compacted.
    fn matches(&self, found: &RestoredState) -> bool {
        let ours = self.hard_state;
        let theirs = found.hard_state;
        if (ours.term, ours.vote) != (theirs.term, theirs.vote) {
            return false;
        }
        let from = self.start.0.max(found.snapshot_index);
        let last = found.entries.last().map_or(found.snapshot_index, |entry| entry.index);
        let theirs = found.entries.iter().filter(|entry| entry.index > from);
        last.max(from) == self.last().max(from)
            && self.entries.iter().filter(|entry| entry.index > from).eq(theirs)
    }
}

#[derive(Clone, Default, Debug)]
pub(crate) struct LogModel {
    /// Whether the member has started successfully before.
    started: bool,
    /// State reported to the node as persisted.
    persisted: Log,
    /// Later writes that the node has requested, oldest first.
    pending: VecDeque<Persist>,
    /// Positions of the copies that repairs may have installed since the last start.
    repairs: Vec<(Index, Term)>,
}

impl LogModel {
    /// Records a write requested by the node.
    pub fn persist_requested(&mut self, persist: &Persist) {
        let Persist { seq, hard_state, entries, snapshot, .. } = persist.clone();
        self.pending.push_back(Persist { seq, hard_state, entries, snapshot, ..Persist::default() });
    }

    /// Records that a repair may install a copy at this position.
    pub fn repair_begun(&mut self, index: Index, term: Term) {
        self.repairs.push((index, term));
    }

    /// Records that all writes up to `seq` were reported as persisted.
    pub fn record_persisted(&mut self, seq: u64) {
        while self.pending.front().is_some_and(|persist| persist.seq <= seq) {
            if let Some(persist) = self.pending.pop_front() {
                write(&mut self.persisted, &persist, |_| false);
            }
        }
    }

    /// Removes entries up to `index`, which the WAL may have released.
    pub fn compact(&mut self, index: Index) {
        self.persisted.compact(index);
    }

    /// Returns whether the entry, or a snapshot that covers it, was reported as persisted.
    pub fn is_persisted(&self, index: Index, term: Term) -> bool {
        self.persisted.start.0 > index || self.persisted.term(index) == Some(term)
    }

    /// Checks the state found by a restart: it must contain everything reported as persisted, and may contain any
    /// prefix of the pending writes.
    pub fn check_start(&self, found: &RestoredState) -> Result<(), String> {
        let is_repaired = self.repairs.contains(&(found.snapshot_index, found.snapshot_term));
        let matches = |log: &Log| log.matches(found) || is_repaired && log.matches_after_repair(found);
        if !self.started || matches(&self.persisted) {
            return Ok(());
        }
        let mut log = self.persisted.clone();
        if self.pending.iter().any(|persist| write(&mut log, persist, matches)) {
            return Ok(());
        }
        let last = found.entries.last().map_or(found.snapshot_index, |entry| entry.index);
        let persisted = &self.persisted;
        Err(format!(
            "the restart found {:?} and log entries {} to {last}, but {:?} and entries up to {} had been persisted",
            found.hard_state,
            found.snapshot_index,
            persisted.hard_state,
            persisted.last()
        ))
    }

    /// Resets the model to the state found by a restart.
    pub fn reset(&mut self, found: &RestoredState) {
        self.started = true;
        self.pending.clear();
        self.repairs.clear();
        self.persisted = Log {
            hard_state: found.hard_state,
            start: (found.snapshot_index, found.snapshot_term),
            entries: found.entries.iter().cloned().collect(),
        };
    }

    /// Checks that the votes, terms and entries a message refers to are persisted before it is sent.
    pub fn check_message(&self, message: &Message) -> Result<(), String> {
        let HardState { term, vote, .. } = self.persisted.hard_state;
        let last = self.persisted.last();
        match message.kind {
            // The receiver ignores messages of an older term.
            MessageKind::AppResp if !message.reject && message.index > last && term <= message.term => {
                let index = message.index;
                Err(format!("entries up to {index} are acknowledged, the log on disk ends at {last}"))
            }
            MessageKind::VoteResp
                if !message.reject && (term, vote) != (message.term, message.to) && term <= message.term =>
            {
                Err(format!("a vote in term {} is sent before it is persisted", message.term))
            }
            MessageKind::Vote if term < message.term => {
                Err(format!("term {} is sent before it is persisted", message.term))
            }
            _ => Ok(()),
        }
    }
}

/// Applies a write in small steps. Stops and returns true at the first step after which `stop` returns true.
fn write(log: &mut Log, persist: &Persist, stop: impl Fn(&Log) -> bool) -> bool {
    if let Some(snapshot) = &persist.snapshot {
        log.replace(snapshot);
        if stop(log) {
            return true;
        }
    }
    for entry in &persist.entries {
        log.put(entry);
        if stop(log) {
            return true;
        }
    }
    if let Some(hard_state) = persist.hard_state {
        log.hard_state = hard_state;
    }
    stop(log)
}
