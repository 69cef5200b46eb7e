//! Settings of a member: timeouts in ticks, limits in bytes.

use crate::MemberId;

/// Settings of one [`crate::Raft`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// Id of this member; not 0.
    pub id: MemberId,
    /// A follower starts an election if it receives no message from a leader for this many ticks plus a random number
    /// of ticks, which is less than this value.
    pub election_ticks: u32,
    /// Ticks between heartbeats of the leader.
    pub heartbeat_ticks: u32,
    /// Run a pre-vote before each election, so that a candidate that cannot win does not raise the term.
    pub pre_vote: bool,
    /// The leader steps down if no quorum responds within an election timeout. Followers ignore vote requests while
    /// they receive messages from a leader.
    pub check_quorum: bool,
    /// Maximum size of the entries in one append message ([`crate::Entry::size`]). At least one entry is sent.
    pub message_bytes_max: usize,
    /// Maximum number of append messages in flight to one member.
    pub inflight_count_max: usize,
    /// Maximum number of bytes in flight to one member.
    pub inflight_bytes_max: usize,
    /// Whether a follower omits the response to an append that only advances its commit index.
    pub omits_repeated_acks: bool,
    /// Whether a leader repeats probes without their entries. While its quorum answers late, it also confirms reads with
    /// its regular heartbeats, and repeats appends less often.
    pub spares_slow_links: bool,
    /// Whether a follower puts its term into its read requests, so that they count as its confirmation of the leader.
    pub confirms_own_reads: bool,
    /// Maximum payload size of the proposed and not yet applied entries on the leader. A proposal is always accepted if
    /// no other one is pending.
    pub uncommitted_bytes_max: usize,
    /// Maximum size of the entries passed to the store and not yet applied. At least one entry is passed.
    pub applying_bytes_max: usize,
    /// Maximum size of the committed entries that are passed to the store before this member has persisted them.
    pub ahead_bytes_max: usize,
    /// Seed of the randomised election timeout. Must differ between members.
    pub seed: u64,
    /// Mutation to enable; only for the simulator.
    #[cfg(feature = "mutations")]
    pub mutation: Option<crate::Mutation>,
}

impl Config {
    /// Returns etcd's default settings.
    #[must_use]
    pub fn new(id: MemberId, seed: u64) -> Config {
        Config {
            id,
            election_ticks: 10,
            heartbeat_ticks: 1,
            pre_vote: true,
            check_quorum: true,
            message_bytes_max: 1 << 20,
            inflight_count_max: 512,
            inflight_bytes_max: usize::MAX,
            omits_repeated_acks: false,
            spares_slow_links: false,
            confirms_own_reads: false,
            uncommitted_bytes_max: usize::MAX,
            applying_bytes_max: 16 << 20,
            ahead_bytes_max: 0,
            seed,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }
}
