//! Logic of a cluster member around the consensus algorithm in [`raft`]: batching of proposals and linearizable reads,
//! validation of peer messages, early elections, resigning, conf changes, and when to take snapshots and compact the
//! log.
//!
//! [`Node`] is a deterministic state machine: the caller passes in an [`Input`] for every event and carries out the
//! resulting [`Output`]. The crate does no I/O, reads no clock and never blocks.
//!
//! Tests: `tests/`; the crate `sim` tests whole clusters.

mod backlog;
mod compaction;
mod contradiction;
mod election;
mod failover;
mod health;
mod holds;
mod inflight;
mod input;
mod leadership;
mod limits;
mod message_filter;
mod node;
mod output;
mod proposals;
mod reads;
mod repetition;
mod stalls;
pub mod steering;

pub use compaction::LogBounds;
pub use contradiction::Contradiction;
pub use health::{Ailment, LARGE_BYTES, Rank, Sickness};
pub use holds::LogHold;
pub use input::{Input, Precondition, Proposal, ReadSet};
pub use leadership::Resignation;
pub use limits::{DiskLimits, LASTING_TIMEOUTS};
pub use message_filter::SuspiciousMessage;
pub use node::{Node, keep_last_ack};
pub use output::{Output, PeerStatus, ProposalError, ReadState, Status};
pub use raft::{Persist, RestoredState, Role, SoftState};
pub use repetition::Waiting;
pub use stalls::Stall;

use raft::{Index, MemberId};

/// Number of turns of an early election in one tick. See [`Input::PeerDown`].
pub const TURNS_PER_TICK: u32 = 5;

/// Configuration of a [`Node`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// Id of this member; not 0.
    pub id: MemberId,
    /// Election timeout in ticks (election-timeout / heartbeat-interval).
    pub election_ticks: u32,
    /// Run a pre-vote before each election, so that a candidate that cannot win does not raise the term.
    pub pre_vote: bool,
    /// Seed of the randomised election timeouts. Must differ between members.
    pub seed: u64,
    /// The stored [`raft::Raft::loss`]. It must be known before the first election.
    pub loss: Option<raft::Loss>,
    /// Index of the latest snapshot on disk, or 0. Must not be before the start of the log.
    pub snapshot_index: Index,
    /// Number of applied entries after which a snapshot is taken.
    pub snapshot_count: u64,
    /// Number of applied entries that compaction keeps in memory for slow followers.
    pub catch_up_entries: u64,
    /// Whether a leader also keeps the entries that a follower lacks: first in memory, and then in its WAL.
    pub keeps_missing_entries: bool,
    /// Limit on the size of the applied entries in memory, and of the entries between two snapshots, which a restart
    /// reads into memory.
    pub log_bytes_max: Option<usize>,
    /// The log in memory is compacted in steps of this many entries.
    pub compaction_step: u64,
    /// The entries after a sent snapshot are held until its receiver has made no progress, or has not been behind, for
    /// this many ticks. A large database extends the time.
    pub held_ticks: u64,
    /// Further ticks for a follower that has fallen behind, and may be down.
    pub absent_ticks: u64,
    /// Limit on the memory of the applied entries during such a hold. Older ones are read from the WAL.
    pub held_bytes_max: usize,
    /// Limit on the proposals that wait for a leader.
    pub waiting_proposals_max: usize,
    /// Number of ticks that a proposal waits for a leader. Must be at least the request timeout of the server.
    pub proposal_ticks: u64,
    /// Whether clients and the leadership move away from a member whose disk or links fail.
    pub avoids_sick_members: bool,
    /// A leader resigns if its WAL makes no progress for this many ticks, or a later [`Stall`] for a multiple of them. It
    /// is at least the election timeout. With 0, no fault of a disk or link moves the leadership.
    pub stall_ticks: u64,
    /// A follower accepts no appends while its committed and unapplied entries are larger than this.
    pub backlog_bytes_max: usize,
    /// Whether this member is an arbiter: it campaigns last, and hands the leadership over as soon as it can.
    pub avoids_leadership: bool,
    /// See [`raft::Config::ahead_bytes_max`].
    pub ahead_bytes_max: usize,
    /// Number of entries that the store can apply without a commit.
    pub ahead_entries_max: usize,
    /// See [`raft::Config::uncommitted_bytes_max`].
    pub uncommitted_bytes_max: usize,
    /// See [`raft::Config::message_bytes_max`].
    pub message_bytes_max: usize,
    /// See [`raft::Config::inflight_count_max`].
    pub inflight_count_max: usize,
    /// See [`raft::Config::applying_bytes_max`].
    pub applying_bytes_max: usize,
    /// Mutation to enable; only for the simulator.
    #[cfg(feature = "mutations")]
    pub mutation: Option<raft::Mutation>,
}

impl Config {
    fn moves_leadership(&self) -> bool {
        self.avoids_sick_members && self.stall_ticks > 0
    }

    /// Returns etcd's default configuration.
    #[must_use]
    pub fn new(id: MemberId, seed: u64) -> Config {
        let raft::Config { message_bytes_max, inflight_count_max, applying_bytes_max, .. } =
            raft::Config::new(id, seed);
        Config {
            id,
            election_ticks: 10,
            pre_vote: true,
            seed,
            loss: None,
            snapshot_index: Index(0),
            snapshot_count: 10_000,
            catch_up_entries: 5000,
            keeps_missing_entries: false,
            log_bytes_max: None,
            compaction_step: 100,
            held_ticks: 300,
            absent_ticks: 9000,
            waiting_proposals_max: 5000,
            held_bytes_max: 64 << 20,
            // 5 s plus two election timeouts, at the default tick of 100 ms.
            proposal_ticks: 70,
            avoids_sick_members: true,
            stall_ticks: 10,
            backlog_bytes_max: 256 << 20,
            avoids_leadership: false,
            ahead_bytes_max: 64 << 20,
            ahead_entries_max: 100_000,
            uncommitted_bytes_max: 2 << 30,
            message_bytes_max,
            inflight_count_max,
            applying_bytes_max,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }
}
