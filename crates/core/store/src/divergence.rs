//! Recognizes the entries to which Go etcd may give a different result. docs/differences.md lists them in numbered
//! classes. A match starts a comparison of the members, during which a Go member applies no writes. Common errors must
//! therefore not match.

use proto::authpb;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::permission::{has_op, may_write};
use crate::request::Kind;
use crate::{ApplyError, AuthState, Outcome, Store, Version};

/// Go sorts longer lists of permissions with an unstable algorithm.
const STABLY_SORTED_MAX: usize = 12;

impl Store {
    /// Returns whether a request that was just applied with this `outcome` belongs to one of the classes.
    pub(crate) fn may_diverge(&self, kind: &Kind, outcome: &Outcome) -> bool {
        let admits_older = || self.members.cluster_version < Some(Version::V3_7);
        let error = outcome.result.as_ref().err();
        let is_denied = error.is_some_and(is_denial);

        // Class 2: a denied request during NOSPACE.
        if is_denied && self.alarms.is_active(pb::AlarmType::Nospace) && admits_older() {
            return true;
        }

        match (kind, error) {
            // Class 1: during NOSPACE, a txn whose puts are all nested.
            (Kind::Txn(r), Some(ApplyError::NoSpace)) => {
                !r.success.iter().chain(&r.failure).filter_map(|op| op.request.as_ref()).any(is_put)
            }
            // Classes 3 and 4: a reversed range or a forbidden get. Also the checks of a release that this member does not
            // emulate.
            (Kind::Txn(r), _) if is_denied => {
                let is_listed = has_reversed_range(r) || has_op(r, is_get) || outcome.is_contested;
                is_listed && may_write(r) && admits_older()
            }
            // Class 4: a txn that writes and has a get at an unavailable revision.
            (Kind::Txn(r), Some(ApplyError::Compacted | ApplyError::FutureRevision)) => {
                may_write(r) && admits_older()
            }
            // Class 3: a reversed range. Class 7: a put into an open-ended delete.
            (Kind::Txn(r), None) => {
                let may_be_denied = self.auth.enabled && admits_older() && has_reversed_range(r);
                may_be_denied || puts_into_open_ended_delete(r)
            }
            // Class 6: a grant for a reversed range.
            (Kind::RoleGrantPermission(r), _) => {
                r.perm.as_ref().is_some_and(|p| is_reversed(&p.key, &p.range_end))
            }
            _ => false,
        }
    }
}

impl AuthState {
    /// Returns whether Go etcd may have other permissions for a role (class 5), so that any write may diverge.
    #[must_use]
    pub fn may_diverge(&self) -> bool {
        let is_ambiguous = |permissions: &[authpb::Permission]| {
            permissions.len() > STABLY_SORTED_MAX
                && permissions.windows(2).any(|pair| pair[0].key == pair[1].key)
        };
        self.roles.values().any(|role| is_ambiguous(&role.key_permission))
    }
}

fn is_put(op: &Op) -> bool {
    matches!(op, Op::RequestPut(_))
}

fn is_get(op: &Op) -> bool {
    matches!(op, Op::RequestRange(_))
}

/// Returns whether a request has failed for a missing permission or login, or an outdated token.
fn is_denial(error: &ApplyError) -> bool {
    matches!(error, ApplyError::PermissionDenied | ApplyError::UserEmpty | ApplyError::AuthOldRevision)
}

fn puts_into_open_ended_delete(r: &pb::TxnRequest) -> bool {
    let puts_from = |start: &[u8]| has_op(r, |op| matches!(op, Op::RequestPut(put) if put.key >= *start));
    has_op(
        r,
        |op| matches!(op, Op::RequestDeleteRange(delete) if delete.range_end == [0][..] && puts_from(&delete.key)),
    )
}

fn is_reversed(key: &[u8], end: &[u8]) -> bool {
    !matches!(end, [] | [0]) && end <= key
}

pub(crate) fn has_reversed_range(r: &pb::TxnRequest) -> bool {
    let is_match = |op: &Op| match op {
        Op::RequestRange(r) => is_reversed(&r.key, &r.range_end),
        Op::RequestDeleteRange(r) => is_reversed(&r.key, &r.range_end),
        Op::RequestTxn(r) => has_reversed_compare(r),
        Op::RequestPut(_) => false,
    };
    has_reversed_compare(r) || has_op(r, is_match)
}

fn has_reversed_compare(r: &pb::TxnRequest) -> bool {
    r.compare.iter().any(|compare| is_reversed(&compare.key, &compare.range_end))
}
