//! Bounds what a follower holds in memory while its disk does not keep up, and what its leader spends on it.

use raft::{Message, MessageKind, Raft};

use crate::Config;
use crate::stalls::{Stall, Stalls};

/// Limit on the writes that wait for the WAL. Each response that depends on an earlier write is one.
const WRITES_MAX: usize = 8192;
/// Election timeouts without progress after which a follower that the others have left behind stops responding.
const SILENT_TIMEOUTS: u64 = 2;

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

/// Returns whether this member cannot acknowledge an append at once.
pub(crate) fn is_busy(config: &Config, raft: &Raft) -> bool {
    raft.pending_writes().len() > 0 || raft.unapplied_bytes() > config.backlog_bytes_max
}

/// Returns whether this member leaves heartbeats unanswered. Each response would make the leader repeat an append, or
/// send a snapshot and keep all later entries in memory.
pub(crate) fn is_silent(config: &Config, raft: &Raft, stalls: &Stalls) -> bool {
    let hangs = |ticks| ticks >= SILENT_TIMEOUTS * u64::from(config.election_ticks);
    (hangs(stalls.ticks(Stall::Log)) && raft.committed() > raft.persisted_index())
        || (hangs(stalls.apply_halt.ticks) && raft.unapplied_bytes() > config.backlog_bytes_max)
}
