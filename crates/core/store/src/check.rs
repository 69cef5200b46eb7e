//! Validation of requests before they are proposed.

mod duplicates;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::request_op::Request as Op;

use crate::ApplyError;

/// Maximum length of user and role names in bytes. They are keys of the database. etcd accepts longer names and then
/// fails to commit them.
const NAME_BYTES_MAX: usize = backend::KEY_BYTES_MAX;

/// Checks the length of a user name.
pub fn check_user_add(r: &pb::AuthUserAddRequest) -> Result<(), ApplyError> {
    if r.name.len() > NAME_BYTES_MAX { Err(ApplyError::UserNameTooLong) } else { Ok(()) }
}

/// Checks the length of a role name.
pub fn check_role_add(r: &pb::AuthRoleAddRequest) -> Result<(), ApplyError> {
    if r.name.len() > NAME_BYTES_MAX { Err(ApplyError::RoleNameTooLong) } else { Ok(()) }
}

/// Returns the permission of a grant, if its range is valid.
pub fn check_grant(r: &pb::AuthRoleGrantPermissionRequest) -> Result<&proto::authpb::Permission, ApplyError> {
    let granted = r.perm.as_ref().ok_or(ApplyError::PermissionNotGiven)?;
    if crate::auth::perms::is_grantable(granted) {
        Ok(granted)
    } else {
        Err(ApplyError::InvalidAuthManagement)
    }
}

/// Default maximum number of operations in a txn (`--max-txn-ops`).
pub const TXN_OPS_MAX: usize = 128;

/// Checks that a range has a key and valid sort options.
pub fn check_range(r: &pb::RangeRequest) -> Result<(), ApplyError> {
    if r.key.is_empty() {
        return Err(ApplyError::EmptyKey);
    }
    if SortOrder::try_from(r.sort_order).is_err() || SortTarget::try_from(r.sort_target).is_err() {
        return Err(ApplyError::InvalidSortOption);
    }
    Ok(())
}

/// Checks that a put has a key, and neither a value with `ignore_value` nor a lease with `ignore_lease`.
pub fn check_put(r: &pb::PutRequest) -> Result<(), ApplyError> {
    if r.key.is_empty() {
        return Err(ApplyError::EmptyKey);
    }
    if r.ignore_value && !r.value.is_empty() {
        return Err(ApplyError::ValueProvided);
    }
    if r.ignore_lease && r.lease != 0 {
        return Err(ApplyError::LeaseProvided);
    }
    Ok(())
}

/// Checks that a delete has a key.
pub fn check_delete_range(r: &pb::DeleteRangeRequest) -> Result<(), ApplyError> {
    if r.key.is_empty() { Err(ApplyError::EmptyKey) } else { Ok(()) }
}

/// Maximum number of key ranges in a txn and its nested txns, per operation allowed by `--max-txn-ops`. Txns without
/// nesting cannot exceed it. etcd limits each branch separately, so nested txns could contain 100,000 ranges, which
/// every member would process for minutes.
const RANGES_PER_OP: usize = 3;

/// Checks the number of operations and ranges of a txn, each operation, and that no key is changed twice.
pub fn check_txn(r: &pb::TxnRequest, ops_max: usize) -> Result<(), ApplyError> {
    check_ops(r, ops_max)?;
    if count_ranges(r) > ops_max.saturating_mul(RANGES_PER_OP) {
        return Err(ApplyError::TooManyOps);
    }
    duplicates::check(&r.success)?;
    duplicates::check(&r.failure)?;
    check_kept_values(r, None).map(|_| ())
}

/// Rejects a put with `ignore_value` or `ignore_lease` if an earlier open-ended delete of the same txn may have deleted
/// the key: etcd panics when it applies such a txn. `deleted` is the start of the lowest open-ended delete so far.
/// Returns the lowest start after this txn.
pub(crate) fn check_kept_values<'a>(
    r: &'a pb::TxnRequest,
    deleted: Option<&'a [u8]>,
) -> Result<Option<&'a [u8]>, ApplyError> {
    let least = |a: Option<&'a [u8]>, b: Option<&'a [u8]>| a.into_iter().chain(b).min();
    let branch = |ops: &'a [pb::RequestOp]| {
        ops.iter().try_fold(deleted, |deleted, op| match &op.request {
            Some(Op::RequestDeleteRange(r)) if r.range_end[..] == [0] => Ok(least(deleted, Some(&r.key))),
            Some(Op::RequestPut(r))
                if (r.ignore_value || r.ignore_lease) && deleted.is_some_and(|from| *from <= r.key[..]) =>
            {
                Err(ApplyError::KeyNotFound)
            }
            Some(Op::RequestTxn(r)) => check_kept_values(r, deleted),
            _ => Ok(deleted),
        })
    };
    Ok(least(branch(&r.success)?, branch(&r.failure)?))
}

/// Returns whether a txn has only range operations and no nested txn. Such a txn is executed without a proposal.
#[must_use]
pub fn is_txn_read_only(r: &pb::TxnRequest) -> bool {
    let is_range = |op: &pb::RequestOp| matches!(op.request, Some(Op::RequestRange(_)));
    r.success.iter().chain(&r.failure).all(is_range)
}

/// Returns whether all operations are serializable ranges. Such a txn needs no linearizable read. Comparisons
/// without operations do need one, because the client has not accepted a stale result.
#[must_use]
pub fn is_txn_serializable(r: &pb::TxnRequest) -> bool {
    let serializable = |op: &pb::RequestOp| match &op.request {
        Some(Op::RequestRange(range)) => range.serializable,
        _ => false,
    };
    let only_compares = !r.compare.is_empty() && r.success.is_empty() && r.failure.is_empty();
    !only_compares && r.success.iter().chain(&r.failure).all(serializable)
}

fn check_ops(r: &pb::TxnRequest, ops_max: usize) -> Result<(), ApplyError> {
    let longest = r.compare.len().max(r.success.len()).max(r.failure.len());
    let left = ops_max.checked_sub(longest).ok_or(ApplyError::TooManyOps)?;
    if r.compare.iter().any(|c| c.key.is_empty()) {
        return Err(ApplyError::EmptyKey);
    }
    for op in r.success.iter().chain(&r.failure) {
        match &op.request {
            Some(Op::RequestRange(r)) => check_range(r)?,
            Some(Op::RequestPut(r)) => check_put(r)?,
            Some(Op::RequestDeleteRange(r)) => check_delete_range(r)?,
            Some(Op::RequestTxn(r)) => check_ops(r, left)?,
            None => return Err(ApplyError::KeyNotFound),
        }
    }
    Ok(())
}

/// Returns the number of key ranges in a txn and its nested txns.
fn count_ranges(r: &pb::TxnRequest) -> usize {
    let in_op = |op: &pb::RequestOp| match &op.request {
        Some(Op::RequestRange(r)) => usize::from(!r.range_end.is_empty()),
        Some(Op::RequestDeleteRange(r)) => usize::from(!r.range_end.is_empty()),
        Some(Op::RequestTxn(r)) => count_ranges(r),
        Some(Op::RequestPut(_)) | None => 0,
    };
    let compared = r.compare.iter().filter(|compare| !compare.range_end.is_empty()).count();
    compared + r.success.iter().chain(&r.failure).map(in_op).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_limit_includes_nested_txns() {
        let compare = pb::Compare { key: "a".into(), range_end: "b".into(), ..Default::default() };
        let range = pb::RangeRequest { key: "a".into(), range_end: "b".into(), ..Default::default() };
        let ops = vec![pb::RequestOp { request: Some(Op::RequestRange(range)) }; 4];
        let flat = pb::TxnRequest { compare: vec![compare; 4], success: ops.clone(), failure: ops };
        assert_eq!(check_txn(&flat, 4), Ok(()));
        let nested = |count| {
            let op = pb::RequestOp { request: Some(Op::RequestTxn(flat.clone())) };
            pb::TxnRequest { success: vec![op; count], ..Default::default() }
        };
        assert_eq!(check_txn(&nested(2), 8), Ok(()));
        assert_eq!(check_txn(&nested(3), 8), Err(ApplyError::TooManyOps));
    }

    #[test]
    fn rejects_put_keeping_values_after_open_ended_delete() {
        let delete = |end: &'static str| {
            let delete = pb::DeleteRangeRequest { key: "b".into(), range_end: end.into(), prev_kv: false };
            pb::RequestOp { request: Some(Op::RequestDeleteRange(delete)) }
        };
        let put = |key: &'static str, ignore_lease| {
            let put = pb::PutRequest { key: key.into(), ignore_lease, ..Default::default() };
            pb::RequestOp { request: Some(Op::RequestPut(put)) }
        };
        let txn = |success, failure| pb::TxnRequest { success, failure, ..Default::default() };
        let nested = |txn| pb::RequestOp { request: Some(Op::RequestTxn(txn)) };
        let table = [
            ("deleted before", txn(vec![delete("\0"), put("c", true)], vec![]), false),
            ("deleted afterwards", txn(vec![put("c", true), delete("\0")], vec![]), true),
            ("not in the range", txn(vec![delete("\0"), put("a", true)], vec![]), true),
            ("keeps no value", txn(vec![delete("\0"), put("c", false)], vec![]), true),
            ("in the other branch", txn(vec![delete("\0")], vec![put("c", true)]), true),
            (
                "deleted in one branch",
                txn(vec![nested(txn(vec![], vec![delete("\0")])), put("c", true)], vec![]),
                false,
            ),
            (
                "put in nested txn",
                txn(vec![delete("\0"), nested(txn(vec![], vec![put("c", true)]))], vec![]),
                false,
            ),
        ];
        for (name, txn, is_valid) in table {
            assert_eq!(check_txn(&txn, TXN_OPS_MAX).is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    fn txn_with_only_comparisons_is_linearizable() {
        let compare = vec![pb::Compare { key: "k".into(), ..Default::default() }];
        let get = pb::RangeRequest { serializable: true, ..Default::default() };
        let get = pb::RequestOp { request: Some(Op::RequestRange(get)) };
        let txn = pb::TxnRequest { compare, ..Default::default() };
        assert!(!is_txn_serializable(&txn));
        assert!(is_txn_serializable(&pb::TxnRequest { failure: vec![get], ..txn }));
        assert!(is_txn_serializable(&pb::TxnRequest::default()));
    }
}
