//! Draws the settings of a process. Most starts have the server's defaults, with sizes so small that a run reaches them.

use std::time::Duration;

use node::Config;
use raft::MemberId;
use replica::{BufferLimits, CompactionPace};

use crate::Mutation;
use crate::rng::Rng;

/// Election timeout. Short, so that a run has many elections.
pub(crate) const ELECTION_TICKS: u32 = 5;
/// Limit on the committed entries that a follower has not applied.
pub(crate) const BACKLOG_BYTES_MAX: usize = 32 << 10;

pub(super) fn buffer_limits(rng: &mut Rng) -> BufferLimits {
    BufferLimits {
        ops: *rng.pick(&[1, 5, 20, 50]),
        bytes: *rng.pick(&[1 << 10, 16 << 10]),
        intervals: *rng.pick(&[50, 50, 50, 3, 1]),
    }
}

pub(super) fn compaction_pace(rng: &mut Rng) -> CompactionPace {
    // `--compaction-sleep-interval`
    let pause_ms = if rng.once_in(4) { 10 } else { 0 };
    CompactionPace::new(*rng.pick(&[3, 8, 20, 1000]), Duration::from_millis(pause_ms))
}

pub(super) fn node_config(member: u64, seed: u64, limits: BufferLimits, rng: &mut Rng) -> Config {
    let defaults = Config::new(MemberId(member), seed);
    let scaled = |ticks| ticks * u64::from(ELECTION_TICKS) / u64::from(defaults.election_ticks);
    let mut config = Config {
        election_ticks: ELECTION_TICKS,
        stall_ticks: scaled(defaults.stall_ticks),
        held_ticks: scaled(defaults.held_ticks),
        absent_ticks: scaled(defaults.absent_ticks),
        snapshot_count: 15,
        catch_up_entries: 5,
        compaction_step: 5,
        held_bytes_max: *rng.pick(&[0, 300, 2000, BACKLOG_BYTES_MAX / 4]),
        backlog_bytes_max: BACKLOG_BYTES_MAX,
        // As in the server, a single append is smaller than the backlog.
        message_bytes_max: BACKLOG_BYTES_MAX / 2,
        uncommitted_bytes_max: 2 * BACKLOG_BYTES_MAX,
        ahead_bytes_max: *rng.pick(&[200, BACKLOG_BYTES_MAX, BACKLOG_BYTES_MAX]),
        ahead_entries_max: limits.ops * replica::OPS_FACTOR_MAX,
        // `--snapshot-catchup-entries` turns this off.
        keeps_missing_entries: !rng.once_in(4),
        // A memory limit sets this.
        log_bytes_max: rng.once_in(4).then_some(4 << 10),
        avoids_leadership: rng.once_in(8),
        ..defaults
    };

    // The default holds outlast most runs.
    if rng.once_in(3) {
        config.held_ticks = 10;
        config.absent_ticks = 20;
    }
    // The few clients of a run reach these limits, as on a server under load.
    if rng.once_in(3) {
        config.applying_bytes_max = *rng.pick(&[1, 200]);
    }
    if rng.once_in(3) {
        config.message_bytes_max = 200;
        config.inflight_count_max = 4;
    }
    config
}

/// Injects a bug of the node or of Raft.
pub(super) fn inject(config: &mut Config, mutation: Option<Mutation>) {
    match mutation {
        Some(Mutation::StalledLeaderStays) => config.stall_ticks = 0,
        Some(Mutation::BacklogUnbounded) => config.backlog_bytes_max = usize::MAX,
        #[cfg(feature = "mutations")]
        Some(other) => config.mutation = to_raft_mutation(other),
        _ => {}
    }
}

/// Returns the mutation to enable in raft.
#[cfg(feature = "mutations")]
fn to_raft_mutation(mutation: Mutation) -> Option<raft::Mutation> {
    match mutation {
        Mutation::OldTermCommitted => Some(raft::Mutation::OldTermCommitted),
        Mutation::ReadBeforeOwnTerm => Some(raft::Mutation::ReadBeforeOwnTerm),
        Mutation::LostLeaderCountedAsVote => Some(raft::Mutation::LostLeaderCountedAsVote),
        Mutation::ReceiptCountedAsSync => Some(raft::Mutation::ReceiptCountedAsSync),
        Mutation::BoundTermIgnored => Some(raft::Mutation::BoundTermIgnored),
        Mutation::RepeatedAfterSnapshot => Some(raft::Mutation::RepeatedAfterSnapshot),
        Mutation::UnboundProposalRepeated => Some(raft::Mutation::UnboundProposalRepeated),
        Mutation::SicknessUnreported => Some(raft::Mutation::SicknessUnreported),
        Mutation::HealthUnchecked => Some(raft::Mutation::HealthUnchecked),
        Mutation::HungLogReadIgnored => Some(raft::Mutation::HungLogReadIgnored),
        _ => None,
    }
}
