//! Quota for the size of the database file.

use mvcc::prefix_quota::Rules;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

/// Default quota of etcd.
pub const QUOTA_DEFAULT_BYTES: u64 = 2 * 1024 * 1024 * 1024;
/// Bytes that a lease is charged against the quota.
const LEASE_COST: u64 = 64;
/// Bytes that a put is charged in addition to its key and value.
const KEY_COST: u64 = 256;

/// A delete whose tombstones are smaller than this always fits, even if the database is full.
const SMALL_DELETE_BYTES: u64 = 1_000_000;
/// Minimum number of bytes by which deletes may exceed the limit of the volumes.
const DELETE_BYTES_MIN: u64 = 8_000_000;
/// The old WAL segments of a member with the default `--max-wals`.
const OLD_LOG_BYTES: u64 = 5 * disk::SEGMENT_BYTES_MAX;

/// The quota in force, and the further limits that keep writes within the volumes (docs/decisions/0050).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quota {
    /// `None` if the quota is disabled.
    pub configured_bytes: Option<u64>,
    /// The largest database that the volumes of a quorum hold, or `None` if that is unknown.
    pub volume_limit_bytes: Option<u64>,
    /// The space that the tombstones of all existing keys will take. It is reserved, because a lease can expire at any
    /// time and the deletion of its keys cannot be refused.
    pub tombstone_bytes: u64,
}

impl Quota {
    /// Returns the quota for a value of `--quota-backend-bytes`: 0 is the default, a negative value disables the quota.
    pub fn new(option_bytes: i64) -> Self {
        let configured_bytes = match option_bytes {
            0 => Some(QUOTA_DEFAULT_BYTES),
            bytes => u64::try_from(bytes).ok(),
        };
        Quota { configured_bytes, volume_limit_bytes: None, tombstone_bytes: 0 }
    }

    /// Returns the quota of an empty database on the same volumes.
    #[must_use]
    pub fn without_keys(self) -> Quota {
        Quota { tombstone_bytes: 0, ..self }
    }

    /// Returns the part of the volumes' limit that puts may fill. Tombstones may use half of the headroom for deletes.
    /// The other half is left for writes in progress.
    pub(crate) fn usable_bytes(self) -> Option<u64> {
        let limit = self.volume_limit_bytes?;
        let reserved_bytes = self.tombstone_bytes.saturating_sub(delete_headroom_bytes(limit) / 2);
        Some(limit.saturating_sub(reserved_bytes))
    }

    /// Returns the quota in force, unless it is disabled.
    pub fn limit(self) -> Option<u64> {
        Some(self.configured_bytes?.min(self.usable_bytes().unwrap_or(u64::MAX)))
    }

    /// Returns whether the volumes hold less than the configured quota.
    pub fn is_lowered(self) -> bool {
        self.limit() != self.configured_bytes
    }

    /// Returns what the user must raise to get a higher quota.
    pub fn setting(self) -> &'static str {
        if self.is_lowered() { usage::VOLUMES_SETTING } else { "--quota-backend-bytes" }
    }

    pub(crate) fn has_space(self, size_bytes: impl FnOnce() -> u64, cost_bytes: u64) -> bool {
        match self.limit() {
            Some(limit) => cost_bytes == 0 || size_bytes().saturating_add(cost_bytes) < limit,
            None => true,
        }
    }

    /// Returns how many bytes of writes a member may have in progress. Each member can exceed the quota by that much.
    pub fn window_bytes_max(self) -> u64 {
        let Some((quota, limit)) = self.without_keys().limit().zip(self.volume_limit_bytes) else {
            return u64::MAX;
        };
        segment_bytes(limit) / 2 + (limit - quota) / 16
    }

    /// Returns how many bytes of tombstones a delete may add to a file of `size_bytes`, which uses `in_use_bytes`.
    pub fn tombstone_bytes_max(self, size_bytes: u64, in_use_bytes: u64) -> u64 {
        let Some(limit) = self.configured_bytes.and(self.volume_limit_bytes) else { return u64::MAX };
        // A delete is written faster than old segments are purged.
        let old_log_bytes = (limit.saturating_sub(size_bytes) / 2).min(OLD_LOG_BYTES);
        let file_bytes_max = limit - old_log_bytes + delete_headroom_bytes(limit);
        file_bytes_max.saturating_sub(in_use_bytes).max(segment_bytes(limit)).max(SMALL_DELETE_BYTES)
    }
}

/// Returns by how much deletes may exceed the limit of the volumes.
fn delete_headroom_bytes(volume_limit_bytes: u64) -> u64 {
    4 * segment_bytes(volume_limit_bytes) + DELETE_BYTES_MIN
}

/// Returns an upper bound for the size of a WAL segment on a volume with this limit.
fn segment_bytes(volume_limit_bytes: u64) -> u64 {
    (volume_limit_bytes / 64).min(disk::SEGMENT_BYTES_MAX)
}

/// Parses the values of `--prefix-quota` for a value of `--quota-backend-bytes`.
///
/// # Errors
/// See [`Rules::parse`].
pub fn prefix_rules(lists: &[String], quota_bytes: i64) -> Result<Rules, String> {
    Rules::parse(lists, Quota::new(quota_bytes).limit())
}

/// Returns the size in bytes that a Put may add to the file.
#[must_use]
pub fn put_cost(r: &pb::PutRequest) -> u64 {
    KEY_COST + r.key.len() as u64 + r.value.len() as u64
}

/// Returns the size in bytes that a LeaseGrant may add to the file.
#[must_use]
pub fn lease_grant_cost() -> u64 {
    LEASE_COST
}

/// Returns the size in bytes that the larger branch of a Txn may add to the file. 0 if and only if the txn contains no
/// put.
#[must_use]
pub fn txn_cost(r: &pb::TxnRequest) -> u64 {
    branch_cost(&r.success).max(branch_cost(&r.failure))
}

/// Returns whether a Txn has puts, and all of them are nested. Some releases of Go etcd do not charge nested puts.
#[must_use]
pub fn has_only_nested_puts(r: &pb::TxnRequest) -> bool {
    let is_put = |op: &pb::RequestOp| matches!(op.request, Some(Op::RequestPut(_)));
    !r.success.iter().chain(&r.failure).any(is_put) && txn_cost(r) > 0
}

fn branch_cost(ops: &[pb::RequestOp]) -> u64 {
    let cost = |op: &pb::RequestOp| match &op.request {
        Some(Op::RequestPut(r)) => put_cost(r),
        Some(Op::RequestTxn(r)) => txn_cost(r),
        _ => 0,
    };
    ops.iter().map(cost).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> pb::RequestOp {
        let put = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        pb::RequestOp { request: Some(Op::RequestPut(put)) }
    }

    #[test]
    fn txn_cost_is_the_larger_branch() {
        let inner = pb::TxnRequest { success: vec![put("a", "b")], ..Default::default() };
        let nested = pb::RequestOp { request: Some(Op::RequestTxn(inner)) };
        let txn = pb::TxnRequest {
            success: vec![put("k", "")],
            failure: vec![put("k", "vv"), nested],
            ..Default::default()
        };
        assert_eq!(txn_cost(&txn), 259 + 258);
        assert_eq!(txn_cost(&pb::TxnRequest::default()), 0);
    }

    #[test]
    fn puts_leave_room_for_the_tombstones_of_all_keys() {
        let limit = |option_bytes, tombstone_bytes| {
            Quota { volume_limit_bytes: Some(64_000_000), tombstone_bytes, ..Quota::new(option_bytes) }
                .limit()
        };
        assert_eq!(
            [0, 6_000_000, 26_000_000].map(|bytes| limit(0, bytes)),
            [64, 64, 44].map(|mb| Some(mb * 1_000_000))
        );
        assert_eq!([40_000_000, -1].map(|option| limit(option, 26_000_000)), [Some(40_000_000), None]);
    }

    #[test]
    fn requests_without_cost_always_fit() {
        let quota = Quota::new(100);
        assert!(quota.has_space(|| 49, 50));
        assert!(!quota.has_space(|| 50, 50));
        assert!(quota.has_space(|| 1000, 0));
        assert!(Quota::new(-1).has_space(|| u64::MAX, u64::MAX));
        assert_eq!(Quota::new(0).limit(), Some(QUOTA_DEFAULT_BYTES));
    }

    #[test]
    fn deletes_leave_half_of_the_space_below_the_volume_limit_to_old_segments() {
        const MB: u64 = 1_000_000;
        let quota = Quota { volume_limit_bytes: Some(640 * MB), ..Quota::new(0) };
        // A delete may exceed the limit by four segments of 10 MB, and by a further 8 MB.
        assert_eq!(quota.tombstone_bytes_max(640 * MB, 400 * MB), 288 * MB);
        assert_eq!(quota.tombstone_bytes_max(440 * MB, 400 * MB), 188 * MB);
    }
}
