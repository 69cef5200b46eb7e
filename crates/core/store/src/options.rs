//! Settings of a store.

use mvcc::prefix_quota::Rules;

use crate::Version;

/// Settings of a [`crate::Store`].
#[derive(Debug, Clone)]
pub struct Options {
    /// Id of this member. Used to detect its own removal.
    pub member_id: u64,
    /// Id of the cluster. Not used by the store itself.
    pub cluster_id: u64,
    /// Minimum TTL of leases in seconds: ceil(1.5 * election ticks * heartbeat), 2 by default.
    pub lease_ttl_min: i64,
    /// `--quota-backend-bytes`: 0 stands for 2 GiB, a negative value for no quota.
    pub quota_bytes: i64,
    /// The prefixes whose space is counted. No result depends on them, so members may differ in them.
    pub prefix_quotas: Rules,
    /// Limit on the ranges in the response of a txn. It does not affect the state, so members may differ in it.
    pub txn_response_bytes: usize,
    /// The etcd version (3.5, 3.6 or 3.7) with which this member stays compatible.
    pub emulated_version: Version,
    /// The patch release that the operator has chosen. It takes effect with [`crate::Store::emulate_from`].
    pub emulated_release: Option<golang::Release>,
    /// Feature gate LeaseCheckpointPersist: store remaining TTLs even if the cluster version is below 3.6.
    pub lease_checkpoint_persist: bool,
    /// `--max-learners`. Must be equal on all members.
    pub learners_max: usize,
    /// Type of tokens that Authenticate returns.
    pub token_kind: TokenKind,
    /// Hashes the plain passwords in entries of etcd 3.4 and older. The hash is salted, so it differs between members,
    /// as in etcd. With `None`, such an entry is rejected.
    pub hash_password: Option<HashPassword>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            member_id: 0,
            cluster_id: 0,
            lease_ttl_min: 2,
            quota_bytes: 0,
            prefix_quotas: Rules::default(),
            txn_response_bytes: 512 << 20,
            emulated_version: Version::V3_7,
            emulated_release: None,
            lease_checkpoint_persist: false,
            learners_max: 1,
            token_kind: TokenKind::Simple,
            hash_password: None,
        }
    }
}

/// Password hash function with its cost.
#[derive(Debug, Clone, Copy)]
pub struct HashPassword {
    /// Returns the salted hash of a password for a given cost.
    pub hash: fn(&str, u32) -> Option<String>,
    /// Cost of the hash (`--bcrypt-cost`).
    pub cost: u32,
}

/// Type of auth tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// Random letters and the index of the entry. Every member stores them.
    Simple,
    /// Signed by the member that responds. The store only returns the user.
    Jwt,
}
