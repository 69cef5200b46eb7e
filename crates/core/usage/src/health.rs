//! The parts of `/health?detailed=true`, as members write them and tools read them.
//!
//! Fields may be added, but not renamed or removed. A field that an older member lacks has its default.
use serde::{Deserialize, Serialize};

use crate::connections::{FailedHandshakes, Reason};

/// The fields that tools read. The member writes them one by one, between those of its features.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Page {
    pub reason: String,
    pub member_id: String,
    /// The release of Balsa. Empty up to 0.1.7.
    pub release: String,
    pub leader_id: Option<String>,
    pub failed_handshakes: Handshakes,
    pub raft: Raft,
    pub peers: Vec<Peer>,
    pub data: Data,
    pub faults: Vec<Fault>,
    pub syncs: Syncs,
    pub flags: Flags,
    pub membership: Membership,
    /// `None` for a release without `--auto-compaction-minimum`.
    pub history: Option<History>,
    /// Whether the member has a root password in its settings, although authentication is off.
    pub root_password_unused: bool,
    /// Number of watch streams that wait for a revision beyond the next one of the cluster.
    pub watch_streams_ahead: usize,
}

/// The handshakes that have failed recently.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Handshakes {
    pub clients: Vec<FailedHandshakes>,
    pub peers: Vec<FailedHandshakes>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// `--auto-compaction-minimum`, or `None` if it is off.
    pub minimum_s: Option<f64>,
    /// Time since this member last gave up history to stay below the quota.
    pub compacted_early_s_ago: Option<u64>,
}

/// Only a member with `--members-file` has this.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    pub waits_for: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Raft {
    pub committed_index: u64,
    pub applied_index: u64,
    /// The last committed entry that the member's own WAL has synced. `None` up to release 0.2.0.
    pub synced_index: Option<u64>,
    pub lag_entries: u64,
    /// The end of the log, while there is no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_index: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_term: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Peer {
    pub member_id: String,
    pub connected: bool,
    /// Committed entries that the peer has not acknowledged. Only the leader knows this.
    pub lag_entries: Option<u64>,
    /// The median of the last probes, once there are several.
    pub round_trip_ms: Option<f64>,
    /// Why the peer is not reached, while there is no leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Why the member cannot connect to the peer, if TLS is the cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_failure: Option<Reason>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Flags {
    pub peer_urls_differ: bool,
    pub update_peer_urls: bool,
    /// Whether the next start removes all other members, as up to release 0.1.7.
    pub force_new_cluster: bool,
    /// Whether `--force-new-cluster` is set, and has had its effect.
    pub force_is_ignored: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarm {
    pub alarm: String,
    pub member_id: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Database {
    pub size_bytes: u64,
    pub in_use_bytes: u64,
    pub quota_bytes: Option<u64>,
    pub quota_used_percent: Option<f64>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Syncs {
    pub wal: SyncLatency,
    pub database: SyncLatency,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncLatency {
    pub running_ms: Option<f64>,
    pub last_ms: Option<f64>,
    /// The longest of those that have ended in the last ten seconds.
    pub max_of_10_s_ms: Option<f64>,
    pub last_minute: RecentSyncs,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RecentSyncs {
    pub count: u32,
    pub mean_ms: Option<f64>,
    pub max_ms: Option<f64>,
    /// How many have taken longer than these limits of etcd.
    pub above_10_ms: Option<u32>,
    pub above_25_ms: Option<u32>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    pub path: String,
    pub days_left: i64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fault {
    pub advice: String,
    pub cause: String,
    pub is_sick: bool,
    pub peer_id: Option<String>,
    pub problem: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Data {
    pub state: DataState,
    pub compared_index: Option<u64>,
    /// The share of the used pages that have checksums, once it is known.
    pub checksummed_percent: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub go_comparisons: Option<GoComparisons>,
}

/// The comparisons of a learner's keys with those of Go voters, since its start.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GoComparisons {
    /// Number of comparisons with equal hashes.
    pub equal: u64,
    /// The highest revision among them.
    pub revision: i64,
    /// Why the last comparison is not among them.
    pub problem: Option<String>,
}

/// The result of the last comparison with other members.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataState {
    Intact,
    Damaged,
    Disputed,
    #[default]
    #[serde(other)]
    Unknown,
}
