//! Quota for the size of the database file.

use mvcc::prefix_quota::Rules;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

/// Default quota of etcd.
pub const QUOTA_DEFAULT_BYTES: u64 = 2 * 1024 * 1024 * 1024;
const LEASE_COST: u64 = 64;
const KEY_COST: u64 = 256;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Quota(Option<u64>);

impl Quota {
    /// Returns the quota for a value of `--quota-backend-bytes`: 0 is the default, a negative value disables the quota.
    pub fn new(option_bytes: i64) -> Self {
        match option_bytes {
            0 => Self(Some(QUOTA_DEFAULT_BYTES)),
            bytes => Self(u64::try_from(bytes).ok()),
        }
    }

    pub fn limit(self) -> Option<u64> {
        self.0
    }

    pub fn has_space(self, size_bytes: impl FnOnce() -> u64, cost_bytes: u64) -> bool {
        match self.0 {
            Some(limit) => cost_bytes == 0 || size_bytes().saturating_add(cost_bytes) < limit,
            None => true,
        }
    }
}

/// Returns the limit for a value of `--quota-backend-bytes`, unless that disables the quota.
pub fn limit_bytes(quota_bytes: i64) -> Option<u64> {
    Quota::new(quota_bytes).limit()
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

/// Returns whether a Txn has puts, and all of them are nested. Some releases of Go etcd count none of those.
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
    fn requests_without_cost_always_fit() {
        let quota = Quota::new(100);
        assert!(quota.has_space(|| 49, 50));
        assert!(!quota.has_space(|| 50, 50));
        assert!(quota.has_space(|| 1000, 0));
        assert!(Quota::new(-1).has_space(|| u64::MAX, u64::MAX));
        assert_eq!(Quota::new(0).limit(), Some(QUOTA_DEFAULT_BYTES));
    }
}
