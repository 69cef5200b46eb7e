//! Bounds what a follower holds in memory while its disk does not keep up, and what its leader spends on it.

use raft::{Entry, Message, MessageKind, Raft};

use crate::Config;
use crate::limits::Limits;
use crate::stalls::{Stall, Stalls};

/// Limit on the writes that wait for the WAL. Each response that depends on an earlier write is one.
const WRITES_MAX: usize = 32_768;
/// A follower whose disk is behind sends a receipt after this many writes, well before the leader's window is full.
const RECEIPT_WRITES: usize = 128;

/// Returns whether a message must be dropped, because it would add to a full backlog. The sender repeats it. Only
/// committed entries count, because uncommitted ones may need a further entry to be committed.
pub(crate) fn refuses(config: &Config, raft: &Raft, message: &Message) -> bool {
    let has_many_writes = || raft.pending_writes().len() >= WRITES_MAX;
    match message.kind {
        MessageKind::App => raft.unapplied_bytes() > config.backlog_bytes_max || has_many_writes(),
        MessageKind::Vote | MessageKind::PreVote => has_many_writes(),
        _ => false,
    }
}

/// Turns heartbeat responses into receipts for the entries in memory, if this member waits for its disk. Go etcd ignores
/// them.
pub(crate) fn mark_receipts(config: &Config, raft: &Raft, messages: &mut [Message]) {
    let is_busy = raft.pending_writes().len() > 0 || raft.unapplied_bytes() > config.backlog_bytes_max;
    if !is_busy {
        return;
    }
    for response in messages.iter_mut().filter(|message| message.kind == MessageKind::HeartbeatResp) {
        response.index = raft.last_index();
        response.log_term = raft.term_at(raft.last_index()).unwrap_or_default();
    }
}

/// Returns the receipt that is due after a new write. [`mark_receipts`] completes it.
pub(crate) fn due_receipt(raft: &Raft) -> Option<Message> {
    let soft = raft.soft_state();
    let is_due = raft.pending_writes().len().is_multiple_of(RECEIPT_WRITES)
        && !soft.leader.is_none()
        && soft.leader != raft.id();
    is_due.then(|| Message {
        kind: MessageKind::HeartbeatResp,
        from: raft.id(),
        to: soft.leader,
        term: soft.term,
        ..Message::default()
    })
}

/// Returns whether the log hangs, and the store will soon be unable to run further ahead of it. The rest of each budget
/// is for the requests that are already on their way.
pub(crate) fn is_nearly_exhausted(
    config: &Config,
    raft: &Raft,
    stalls: &Stalls,
    takes_receipts: bool,
) -> bool {
    if stalls.ticks(Stall::Log) < u64::from(config.election_ticks) {
        return false;
    }

    let writes = raft.pending_writes().len();
    let persisted = raft.persisted_index();
    let appends = writes.min((raft.last_index().0 - persisted.0) as usize);
    let entries_ahead = raft.applied_index().0.saturating_sub(persisted.0) as usize;
    // A conf change is not applied before it is persisted.
    let next_entry = raft.committed_after(persisted.max(raft.applied_index())).next();
    let waits_at_conf_change = next_entry.is_some_and(Entry::changes_members);

    let is_near = |used: usize, limit: usize| used > limit / 4 * 3;
    is_near(raft.ahead_bytes(), config.ahead_bytes_max)
        || is_near(writes, WRITES_MAX)
        || is_near(entries_ahead, config.ahead_entries_max)
        || (!takes_receipts && is_near(appends, config.inflight_count_max))
        || waits_at_conf_change
}

/// Returns whether this member leaves heartbeats unanswered. Each response would make the leader repeat an append, or
/// send a snapshot and hold all later entries. `is_stuck` tells that the store no longer follows the leader.
pub(crate) fn is_silent(config: &Config, raft: &Raft, stalls: &Stalls, is_stuck: bool) -> bool {
    let hangs = |ticks| ticks >= Limits::new(config).election;
    // A leader that has come to need this disk has no quorum, and must notice that.
    let is_stuck = is_stuck || hangs(stalls.quorum.ticks);

    let log_hangs = hangs(stalls.ticks(Stall::Log)) && raft.committed() > raft.persisted_index();
    let apply_hangs = hangs(stalls.apply_halt.ticks) && raft.unapplied_bytes() > config.backlog_bytes_max;
    (log_hangs && is_stuck) || apply_hangs
}
