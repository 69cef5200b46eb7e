//! Permission checks of requests. Writes are checked when they are applied. Ranges, watches and lease requests are
//! checked when they are served.
//!
//! A check covers everything that a request may access: compares, both branches of nested txns, previous values and the
//! keys attached to a lease.

use bytes::Bytes;
use golang::TxnChecks;
use parking_lot::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::request_op::Request as Op;

use crate::ApplyError;
use crate::auth::perms::KeyRange;
use crate::auth::{AuthState, Identity};
use crate::lease::LeaseTable;

/// Returns whether a txn has a matching operation, in any branch and at any depth.
pub(crate) fn has_op(r: &pb::TxnRequest, is_match: impl Fn(&Op) -> bool + Copy) -> bool {
    let mut ops = r.success.iter().chain(&r.failure).filter_map(|op| op.request.as_ref());
    ops.any(|op| is_match(op) || matches!(op, Op::RequestTxn(nested) if has_op(nested, is_match)))
}

pub(crate) fn may_write(r: &pb::TxnRequest) -> bool {
    has_op(r, |op| matches!(op, Op::RequestPut(_) | Op::RequestDeleteRange(_)))
}

/// Returns whether the releases of Go etcd differ in how they check the permissions for an operation.
fn is_checked_differently(op: &Op) -> bool {
    match op {
        Op::RequestPut(put) => put.prev_kv || put.lease != 0,
        Op::RequestTxn(_) => true,
        Op::RequestRange(_) | Op::RequestDeleteRange(_) => false,
    }
}

/// Checks the permissions of one user against one state of auth and leases.
#[derive(Clone, Copy)]
pub struct PermissionCheck<'a> {
    auth: &'a AuthState,
    leases: &'a Mutex<LeaseTable>,
    identity: Identity<'a>,
}

impl<'a> PermissionCheck<'a> {
    /// Returns a checker for a user.
    #[must_use]
    pub fn new(auth: &'a AuthState, leases: &'a Mutex<LeaseTable>, identity: Identity<'a>) -> Self {
        Self { auth, leases, identity }
    }

    /// Checks a Range request.
    pub fn range(&self, r: &pb::RangeRequest) -> Result<(), ApplyError> {
        self.read(&r.key, &r.range_end)
    }

    /// Checks read access to a range of keys, given as in requests. A watch on all keys uses the key "\0" and the end
    /// "\0".
    pub fn read(&self, key: &[u8], end: &[u8]) -> Result<(), ApplyError> {
        self.auth.check_read(self.identity, KeyRange::new(key, end))
    }

    /// Checks a Put. Also requires write access to all keys attached to its lease, because a lease can be revoked to
    /// delete them, and read access for `prev_kv`.
    pub fn put(&self, r: &pb::PutRequest) -> Result<(), ApplyError> {
        if !self.auth.enabled {
            return Ok(());
        }
        self.auth.check_write(self.identity, KeyRange::point(&r.key))?;
        self.lease_keys_write(r.lease)?;
        if r.prev_kv { self.read(&r.key, b"") } else { Ok(()) }
    }

    /// Checks a DeleteRange.
    pub fn delete_range(&self, r: &pb::DeleteRangeRequest) -> Result<(), ApplyError> {
        if !self.auth.enabled {
            return Ok(());
        }
        self.auth.check_write(self.identity, KeyRange::new(&r.key, &r.range_end))?;
        if r.prev_kv { self.read(&r.key, &r.range_end) } else { Ok(()) }
    }

    /// Checks a Txn with all operations that it may execute.
    pub fn txn(&self, r: &pb::TxnRequest) -> Result<(), ApplyError> {
        if !self.auth.enabled {
            return Ok(());
        }
        self.txn_with(TxnChecks::All, r)
    }

    /// Like [`Self::txn`], but also refuses what Go etcd 3.5 or 3.6 might refuse.
    pub fn txn_for_older_members(&self, r: &pb::TxnRequest) -> Result<(), ApplyError> {
        self.txn(r)?;
        if self.auth.enabled && crate::divergence::has_reversed_range(r) {
            self.auth.check_reversed_range(self.identity)
        } else {
            Ok(())
        }
    }

    /// Returns whether an older release of Go etcd may execute the writes of a Txn that this member refuses.
    #[cold]
    pub(crate) fn is_contested(&self, r: &pb::TxnRequest) -> bool {
        may_write(r) && self.txn_with(TxnChecks::TopLevel, r).is_ok()
    }

    /// Returns whether the releases of Go etcd may have disagreed on the permissions for a Txn that was applied earlier.
    /// Returns false only if the current state proves that the Txn passed the checks of all releases, or of none.
    pub(crate) fn may_have_been_contested(&self, r: &pb::TxnRequest) -> bool {
        if !may_write(r) || !has_op(r, is_checked_differently) {
            return false;
        }
        // The user may have had other permissions.
        if self.identity.revision != self.auth.revision {
            return true;
        }
        if self.admin().is_ok() || self.txn_with(TxnChecks::TopLevel, r).is_err() {
            return false;
        }
        // A lease may have had other keys.
        self.txn(r).is_err() || has_op(r, |op| matches!(op, Op::RequestPut(put) if put.lease != 0))
    }

    /// Checks a Txn as a release of Go etcd with these `checks` does.
    pub(crate) fn txn_with(&self, checks: TxnChecks, r: &pb::TxnRequest) -> Result<(), ApplyError> {
        for compare in &r.compare {
            self.read(&compare.key, &compare.range_end)?;
        }
        for op in r.success.iter().chain(&r.failure) {
            match &op.request {
                Some(Op::RequestRange(r)) => self.range(r)?,
                Some(Op::RequestPut(r)) if checks == TxnChecks::All => self.put(r)?,
                Some(Op::RequestPut(r)) => self.auth.check_write(self.identity, KeyRange::point(&r.key))?,
                Some(Op::RequestDeleteRange(r)) => self.delete_range(r)?,
                Some(Op::RequestTxn(r)) if checks >= TxnChecks::Nested => self.txn_with(checks, r)?,
                Some(Op::RequestTxn(_)) | None => {}
            }
        }
        Ok(())
    }

    /// Checks LeaseRevoke and keep-alives: they require write access to every attached key, or the role root.
    pub fn lease_keys_write(&self, id: i64) -> Result<(), ApplyError> {
        if !self.auth.enabled || self.auth.check_admin(self.identity).is_ok() {
            return Ok(());
        }
        let leases = self.leases.lock();
        leases.keys(id).map_or(Ok(()), |keys| self.auth.check_write_keys(self.identity, keys))
    }

    /// Checks LeaseTimeToLive with keys, and LeaseLeases: they require read access to every key attached to the leases,
    /// or the role root.
    pub fn lease_keys_read(&self, ids: impl IntoIterator<Item = i64>) -> Result<(), ApplyError> {
        if !self.auth.enabled || self.auth.check_admin(self.identity).is_ok() {
            return Ok(());
        }
        // Lock the table for one lease at a time, because the apply thread needs it.
        ids.into_iter().try_for_each(|id| {
            let leases = self.leases.lock();
            leases.keys(id).map_or(Ok(()), |keys| self.auth.check_read_keys(self.identity, keys))
        })
    }

    /// Checks read access to the keys in another member's LeaseTimeToLive response. The role root is always sufficient.
    pub fn keys_read(&self, keys: &[Bytes]) -> Result<(), ApplyError> {
        if self.auth.check_admin(self.identity).is_ok() {
            return Ok(());
        }
        keys.iter().try_for_each(|key| self.read(key, b""))
    }

    /// Checks requests that require the role root: users, roles, members and maintenance.
    pub fn admin(&self) -> Result<(), ApplyError> {
        self.auth.check_admin(self.identity)
    }

    /// Checks requests that any authenticated user may send.
    pub fn user(&self) -> Result<(), ApplyError> {
        if self.auth.enabled && self.identity.revision == 0 { Err(ApplyError::UserEmpty) } else { Ok(()) }
    }

    /// Checks an Alarm request: any user may list alarms, only root may change them. Not used by apply, because members
    /// activate alarms without a user.
    pub fn alarm(&self, r: &pb::AlarmRequest) -> Result<(), ApplyError> {
        if r.action == i32::from(AlarmAction::Get) { self.user() } else { self.admin() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_returned_by_another_member_are_checked() {
        let mut auth = AuthState { enabled: true, revision: 5, ..AuthState::default() };
        for (name, role) in [("u", "none"), ("root", "root")] {
            let (name, roles) = (name.into(), vec![role.to_owned()]);
            auth.put_user(proto::authpb::User { name, roles, ..Default::default() });
        }
        let leases = Mutex::default();
        let permission = |user, revision| PermissionCheck::new(&auth, &leases, Identity { user, revision });
        assert_eq!(permission("u", 5).lease_keys_read([1]), Ok(()), "this member has no such lease");
        assert_eq!(permission("u", 5).keys_read(&["k".into()]), Err(ApplyError::PermissionDenied));
        assert_eq!(permission("u", 5).keys_read(&[]), Ok(()));
        assert_eq!(permission("root", 4).keys_read(&["k".into()]), Ok(()), "root may use an older token");
        assert_eq!(permission("", 0).keys_read(&["k".into()]), Err(ApplyError::UserEmpty));
    }
}
