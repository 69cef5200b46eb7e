//! Recognizes the entries to which Go etcd may give another result. The numbers are those of the classes in
//! docs/differences.md. The tests here are wider than those classes, because a match only leads to a comparison.

use proto::authpb;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::permission::{has_op, may_write};
use crate::request::Kind;
use crate::{ApplyError, AuthState, Store, Version};

/// Go sorts longer lists of permissions with an unstable algorithm.
const STABLY_SORTED_MAX: usize = 12;

impl Store {
    /// Returns whether a request that was just applied with this `error` belongs to one of the classes.
    pub(crate) fn may_diverge(&self, kind: &Kind, error: Option<&ApplyError>) -> bool {
        let admits_older = || self.members.cluster_version < Some(Version::V3_7);
        let is_refused = error.is_some_and(|error| *error != ApplyError::NoSpace);
        // 2
        if is_refused && self.auth.enabled && self.alarms.is_active(pb::AlarmType::Nospace) && admits_older()
        {
            return true;
        }
        match kind {
            // 1
            Kind::Txn(r) if error == Some(&ApplyError::NoSpace) => {
                !r.success.iter().chain(&r.failure).filter_map(|op| op.request.as_ref()).any(is_put)
            }
            // 3 and 4
            Kind::Txn(r) if is_refused => may_write(r) && admits_older(),
            // 3 and 7
            Kind::Txn(r) => {
                self.auth.enabled && admits_older() && has_reversed_range(r)
                    || has_op(r, is_open_ended_delete) && has_op(r, is_put)
            }
            // 6
            Kind::RoleGrantPermission(r) => {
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

fn is_open_ended_delete(op: &Op) -> bool {
    matches!(op, Op::RequestDeleteRange(r) if r.range_end == [0][..])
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
